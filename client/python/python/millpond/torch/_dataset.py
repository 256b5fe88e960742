"""The base of all datasets, and the one whose samples are whole files."""

import abc
import dataclasses
import hashlib
import operator
import os
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch.utils.data

from millpond._file_lists import FileList, Part, Source, find_files
from millpond._options import Options
from millpond._raw_files import TO_THE_END

Sample = dict[str, Any]
Transform = Callable[[Sample], Any]

# The files of a dataset, and the bytes at the start of each, that a saved state has a digest of.
_PROBED_FILES = 8
_PROBED_BYTES = 4096


@dataclasses.dataclass(frozen=True)
class Groups:
    """Samples that are stored together, in shards or row groups."""

    firsts: Sequence[int]
    """The position of each group's first sample among `samples`."""
    at_once: int
    """The number of groups that a shuffle may mix."""
    samples: torch.Tensor | None = None
    """The indexes of all samples in the order of their groups; None if that is their own order."""


class Dataset(torch.utils.data.Dataset[Any], abc.ABC):
    """A map-style dataset whose samples are ranges of files. It reads all samples of a batch at the same time."""

    def __init__(self, source: Source, files: FileList, transform: Transform | None) -> None:
        self.transform = transform
        self._files = files
        self._origin = repr(os.fspath(source)) if isinstance(source, str | os.PathLike) else f"[{files.path(0)!r}, …]"

    @abc.abstractmethod
    def __len__(self) -> int: ...

    def __repr__(self) -> str:
        files = "" if len(self._files) == len(self) else f" in {len(self._files):,} files"
        return f"<{type(self).__name__} of {len(self):,} samples{files} from {self._origin}>"

    def __getitem__(self, index: int) -> Any:
        return self._begin_batch([index])()[0]

    def __getitems__(self, indexes: Sequence[int]) -> list[Any]:
        return self._begin_samples(indexes)()

    def __iter__(self) -> Iterator[Any]:
        return (self[index] for index in range(len(self)))

    @property
    def names(self) -> list[str]:
        """The files in their order: relative to the directory, or as they were given in a list."""
        return list(map(self._files.name, range(len(self._files))))

    def _begin_samples(self, indexes: Sequence[int]) -> Callable[[], list[Any]]:
        """Does the same as `_begin_batch`, but does not skip the `__getitem__` of a subclass."""
        if type(self).__getitem__ is Dataset.__getitem__:
            return self._begin_batch(indexes)
        return lambda: [self[index] for index in indexes]

    def _begin_batch(self, indexes: Sequence[int]) -> Callable[[], list[Any]]:
        """Begins to read samples in the background, and returns the function that waits for them."""
        length = len(self)
        numbers = [operator.index(index) for index in indexes]
        if outside := [number for number in numbers if not -length <= number < length]:
            raise IndexError(f"there is no sample {outside[0]} among {length:,}")
        wait = self._begin_read([number % length for number in numbers])
        return lambda: list(map(self.transform, wait())) if self.transform else wait()

    @abc.abstractmethod
    def _begin_read(self, indexes: list[int]) -> Callable[[], list[Sample]]:
        """Does the same as `_begin_batch` for valid indexes, without the transform."""

    @abc.abstractmethod
    def _part(self, index: int) -> Part:
        """Returns the range that the cache has to hold for a sample. Neighbouring samples may share it."""

    def _groups(self) -> Groups | None:
        """Returns the groups of samples; None if any order costs the same."""
        return None

    def _digests(self) -> tuple[str, str]:
        """Returns digests of the names and sizes of all files, and of the starts of a few; "" if those are unreadable.

        A copy of the files in another place has the same digests, so neither covers directories or versions.
        """
        files, names, listing = self._files, self.names, hashlib.sha256()
        common = os.path.commonprefix(names).rfind("/") + 1  # noqa: RUF071
        last = len(files) - 1
        probed = sorted({last * number // (_PROBED_FILES - 1) for number in range(_PROBED_FILES)})
        for index, name in enumerate(names):
            listing.update(os.fsencode(f"{name[common:]}\0{files.size(index)}\0"))
        try:
            starts = files.begin_read([(index, 0, _PROBED_BYTES) for index in probed])()
        except OSError:
            # That must not keep the model from being saved.
            return listing.hexdigest(), ""
        return listing.hexdigest(), hashlib.sha256(b"".join(starts)).hexdigest()


class FileDataset(Dataset):
    """A dataset with one sample for each file: its ``name`` and ``data``, or what `transform` makes of them.

    `source` is a directory with all files below it, a pattern such as ``…/train/**/*.jpg``, or a list of files. The
    first two are sorted by name, without hidden files. The files are listed once, so an epoch needs no lookups.

    >>> millpond.write(f"{url}/train/cats/1.jpg", b"a cat")
    >>> millpond.write(f"{url}/train/labels.csv", b"")
    >>> dataset = millpond.torch.FileDataset(f"{url}/train/**/*.jpg")
    >>> len(dataset), dataset[0]
    (1, {'name': 'cats/1.jpg', 'data': b'a cat'})
    """

    def __init__(self, source: Source, transform: Transform | None = None, *, options: Options | None = None) -> None:
        super().__init__(source, find_files(source, options), transform)

    def __len__(self) -> int:
        return len(self._files)

    def _begin_read(self, indexes: list[int]) -> Callable[[], list[Sample]]:
        wait, name = self._files.begin_read([self._part(index) for index in indexes]), self._files.name
        return lambda: [{"name": name(index), "data": data} for index, data in zip(indexes, wait(), strict=True)]

    def _part(self, index: int) -> Part:
        return index, 0, TO_THE_END
