"""Finds the samples in tar shards, and saves their positions so that the shards are scanned only once."""

import array
import dataclasses
import errno
import hashlib
import logging
import tarfile
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from millpond._file_lists import FileList
from millpond._options import Options
from millpond._progress import progress_bar
from millpond._urls import AnyPath
from millpond._whole_files import read, write

# The start of a saved index. The number is that of its format.
_MAGIC = b"millpond tar index 1\n"
# Shards that are scanned at a time, to hide the latency of a store.
_AT_ONCE = 8

DAMAGED = (tarfile.TarError, EOFError, zlib.error)
"""The errors of a shard that is no complete tar file."""


@dataclasses.dataclass
class TarIndex:
    """The positions of all samples. Arrays, because forked workers would each copy a list of numbers."""

    # For each shard, the number of samples before it; then that of all samples.
    firsts: "array.array[int]"
    # For each shard, 1 if it is compressed. Its positions then count decompressed bytes.
    compressed: "array.array[int]"
    # For each sample, the position of its first header, and the end of its last member.
    starts: "array.array[int]"
    ends: "array.array[int]"

    @classmethod
    def empty(cls) -> "TarIndex":
        return cls(array.array("q", [0]), array.array("q"), array.array("q"), array.array("q"))

    def _arrays(self) -> "tuple[array.array[int], ...]":
        return self.firsts, self.compressed, self.starts, self.ends


def split_name(member: tarfile.TarInfo) -> tuple[str, str] | None:
    """Returns the key of a member's sample and the name of its field, as WebDataset does; None for other members."""
    directory, slash, name = member.name.rpartition("/")
    stem, _, field = name.partition(".")
    return (directory + slash + stem, field.lower()) if member.isreg() and stem and field else None


def damaged_shard(path: str, error: Exception) -> OSError:
    return OSError(errno.EBADMSG, f"this is no complete tar file ({str(error).splitlines()[0].rstrip(':')})", path)


def load_or_scan(files: FileList, saved: AnyPath | None, progress: bool, options: Options | None) -> TarIndex:
    """Returns the index of `files`. It is read from `saved` if that has these versions, and else written there."""
    if saved is None:
        return _scan(files, progress)
    head = _MAGIC + _fingerprint(files)
    try:
        content = read(saved, options=options)
    except FileNotFoundError:
        content = b""
    if content and not content.startswith(_MAGIC[: -len("1\n")]):
        raise FileExistsError(errno.EEXIST, "this file is no index of shards; name another one", str(saved))
    index = _decode(content[len(head) :], len(files)) if content.startswith(head) else None
    if index is None:
        index = _scan(files, progress)
        try:
            write(saved, head + zlib.compress(b"".join(index._arrays()), 1), options=options)
        except OSError as error:
            logging.getLogger("millpond").warning("the index of the shards cannot be saved: %s", error)
    return index


def _fingerprint(files: FileList) -> bytes:
    versions = [(files.name(shard), files.size(shard), files.version(shard)) for shard in range(len(files))]
    return hashlib.sha256(repr(versions).encode()).digest()


def _decode(content: bytes, shards: int) -> TarIndex | None:
    """Returns a saved index; None if it is cut off or damaged."""
    try:
        numbers = array.array("q", zlib.decompress(content))
    except zlib.error:
        return None
    starts = 2 * shards + 1
    ends = starts + numbers[shards]
    return TarIndex(numbers[: shards + 1], numbers[shards + 1 : starts], numbers[starts:ends], numbers[ends:])


def _scan(files: FileList, progress: bool) -> TarIndex:
    index, is_stopped = TarIndex.empty(), False

    def scan_shard(shard: int) -> tuple[bool, list[tuple[int, int]]]:
        try:
            with files.open(shard) as file, tarfile.open(fileobj=file) as archive:
                ranges = []
                for found in _sample_ranges(archive):
                    if is_stopped:
                        break
                    ranges.append(found)
                return archive.fileobj is not file, ranges
        except DAMAGED as error:
            raise damaged_shard(files.path(shard), error) from error

    threads = ThreadPoolExecutor(_AT_ONCE, "millpond-index")
    try:
        with progress_bar(progress, "Indexing", len(files), "shard") as advance:
            for is_compressed, ranges in threads.map(scan_shard, range(len(files))):
                index.compressed.append(is_compressed)
                index.starts.extend(start for start, _ in ranges)
                index.ends.extend(end for _, end in ranges)
                index.firsts.append(len(index.starts))
                advance(1)
    finally:
        # After Ctrl-C or an error, the other shards are not waited for.
        is_stopped = True
        threads.shutdown(wait=False, cancel_futures=True)
    return index


def _sample_ranges(archive: tarfile.TarFile) -> Iterator[tuple[int, int]]:
    """Yields the range of each run of members with the same key."""
    key, start, end = None, 0, 0
    for member in archive:
        if name := split_name(member):
            if name[0] != key:
                if key is not None:
                    yield start, end
                key, start = name[0], member.offset
            end = archive.offset
    # tarfile takes a file that is cut off at a header for a complete one.
    archive.fileobj.seek(archive.offset)
    if archive.fileobj.read(tarfile.BLOCKSIZE) != bytes(tarfile.BLOCKSIZE):
        raise tarfile.ReadError("the mark of its end is missing")
    if key is not None:
        yield start, end
