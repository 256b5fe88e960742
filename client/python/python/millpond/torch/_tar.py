"""Datasets in tar shards, in the layout of WebDataset."""

import bisect
import io
import logging
import tarfile
from collections.abc import Callable

from millpond._file_lists import FileList, Part, Source, find_files
from millpond._options import Options
from millpond._raw_files import TO_THE_END
from millpond._urls import AnyPath
from millpond.torch._dataset import Dataset, Groups, Sample, Transform
from millpond.torch._group_cache import GroupCache
from millpond.torch._tar_index import load_or_scan, open_shard, repeated_name, split_name

_SUFFIXES = (".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz2", ".tar.xz", ".txz", ".tar.zst", ".tar.zstd", ".tzst")
# Compressions that cannot be read.
_OTHER_SHARDS = (".tar.lz4", ".tar.lz", ".tar.lzo", ".tar.br", ".tar.z", ".tar.sz", ".tar.zip", ".tar.7z")
# Files that are often stored beside shards.
_NO_SHARDS = (".json", ".yaml", ".txt", ".md", ".csv", ".parquet", ".idx", "index", ".md5", ".sha256", "_success")


class TarDataset(Dataset):
    """A dataset in tar shards. Neighbouring members such as ``7.jpg`` and ``7.cls`` are one sample:
    ``{"__key__": "7", "jpg": b"…", "cls": b"…"}``, or what `transform` makes of it.

    `source` is a directory, a pattern such as ``…/train-{000..127}.tar``, or a list of shards. They are scanned once to
    find the samples. With `index`, the result is saved in that file, and used again while the shards stay the same.

    A shuffle mixes the samples of `shuffle_groups` shards at a time. So many compressed shards stay in the memory of
    each worker; of other shards, only the samples themselves are read. Zstandard needs the package `zstandard`.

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
        super().__init__(source, find_files(source, options, _SUFFIXES, "_temporary/", _report_others), transform)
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
                    samples.append(self._parse(shard, self._decompressed.get(shard, self._decompress)[start:end]))
                else:
                    samples.append(self._parse(shard, next(contents)))
            return samples

        return finish

    def _part(self, index: int) -> Part:
        return self._shard(index), 0, TO_THE_END

    def _groups(self) -> Groups:
        return Groups(self._index.firsts[:-1], self._decompressed.shuffle_groups)

    def _shard(self, index: int) -> int:
        return bisect.bisect_right(self._index.firsts, index) - 1

    def _decompress(self, shard: int) -> bytes:
        with open_shard(self._files, shard) as (content, _):
            return content.read(self._index.ends[self._index.firsts[shard + 1] - 1])

    def _parse(self, shard: int, content: bytes) -> Sample:
        """Returns the sample whose members, with their headers, are `content`."""
        sample: Sample = {}
        with tarfile.TarFile(fileobj=io.BytesIO(content)) as archive:
            for member in archive:
                if (name := split_name(member)) and (file := archive.extractfile(member)):
                    # An index of version 0.2 was made without this check.
                    if name[1] in sample:
                        raise repeated_name(self._files.path(shard), member)
                    sample["__key__"], sample[name[1]] = name[0], file.read()
        return sample


def _report_others(files: FileList, others: list[int]) -> list[int]:
    """Reports the files of a directory that may be shards but are left out, and chooses none."""
    paths = [files.path(index) for index in others if not files.name(index).lower().endswith(_NO_SHARDS)]
    if unreadable := [path for path in paths if path.lower().endswith(_OTHER_SHARDS)]:
        raise ValueError(f"{unreadable[0]} has an unknown compression; use gzip, bzip2, xz, Zstandard or none")
    if paths:
        logging.getLogger("millpond").warning(
            "%d files such as %s are left out for their suffix; if they are shards, use a pattern", len(paths), paths[0]
        )
    return []
