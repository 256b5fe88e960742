"""Data sets in tar shards, in the layout of WebDataset."""

import bisect
import io
import tarfile
from collections.abc import Callable

from millpond._file_lists import Part, Source, find_files
from millpond._options import Options
from millpond._raw_files import TO_THE_END
from millpond._urls import AnyPath
from millpond.torch._dataset import Dataset, Groups, Sample, Transform
from millpond.torch._group_cache import GroupCache
from millpond.torch._tar_index import load_or_scan, split_name

_SUFFIXES = (".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tar.xz")


class TarDataset(Dataset):
    """A data set in tar shards. Neighbouring members such as ``7.jpg`` and ``7.cls`` are one sample:
    ``{"__key__": "7", "jpg": b"…", "cls": b"…"}``, or what `transform` makes of it.

    `source` is a directory, a pattern such as ``…/train-{000..127}.tar``, or a list of shards. They are scanned once to
    find the samples. With `index`, the result is saved in that file, and used again while the shards stay the same.

    A shuffle mixes the samples of `shuffle_groups` shards at a time. So many compressed shards stay in the memory of
    each worker; of other shards, only the samples themselves are read.

    >>> import io, tarfile
    >>> with millpond.open(f"{url}/shards/0.tar", "wb") as file, tarfile.open(fileobj=file, mode="w") as shard:
    ...     for name, data in {"7.jpg": b"a cat", "7.cls": b"3"}.items():
    ...         member = tarfile.TarInfo(name)
    ...         member.size = len(data)
    ...         shard.addfile(member, io.BytesIO(data))
    >>> millpond.torch.TarDataset(f"{url}/shards", index=f"{url}/shards.index")[0]
    {'__key__': '7', 'jpg': b'a cat', 'cls': b'3'}
    """

    def __init__(
        self,
        source: Source,
        transform: Transform | None = None,
        *,
        index: AnyPath | None = None,
        shuffle_groups: int = 8,
        progress: bool = False,
        options: Options | None = None,
    ) -> None:
        self._decompressed: GroupCache[bytes] = GroupCache(shuffle_groups)
        super().__init__(source, find_files(source, options, _SUFFIXES), transform)
        self._index = load_or_scan(self._files, index, progress, options)

    def __len__(self) -> int:
        return len(self._index.starts)

    def _begin_read(self, indexes: list[int]) -> Callable[[], list[Sample]]:
        positions = self._index
        ranges = [(self._shard(index), positions.starts[index], positions.ends[index]) for index in indexes]
        plain = [(shard, start, end - start) for shard, start, end in ranges if not positions.compressed[shard]]
        wait = self._files.begin_read(plain)

        def finish() -> list[Sample]:
            contents, samples = iter(wait()), []
            for shard, start, end in ranges:
                if positions.compressed[shard]:
                    samples.append(_parse(self._decompressed.get(shard, self._decompress)[start:end]))
                else:
                    samples.append(_parse(next(contents)))
            return samples

        return finish

    def _part(self, index: int) -> Part:
        return self._shard(index), 0, TO_THE_END

    def _groups(self) -> Groups:
        return Groups(self._index.firsts[:-1], self._decompressed.shuffle_groups)

    def _shard(self, index: int) -> int:
        return bisect.bisect_right(self._index.firsts, index) - 1

    def _decompress(self, shard: int) -> bytes:
        with self._files.open(shard) as file, tarfile.open(fileobj=file) as archive:
            archive.fileobj.seek(0)
            return archive.fileobj.read(self._index.ends[self._index.firsts[shard + 1] - 1])


def _parse(content: bytes) -> Sample:
    """Returns the sample whose members, with their headers, are `content`."""
    sample: Sample = {}
    with tarfile.TarFile(fileobj=io.BytesIO(content)) as archive:
        for member in archive:
            if (name := split_name(member)) and (file := archive.extractfile(member)):
                sample["__key__"], sample[name[1]] = name[0], file.read()
    return sample
