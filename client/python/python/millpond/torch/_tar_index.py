"""Finds the samples in tar shards, and saves their positions so that the shards are scanned only once."""

import array
import contextlib
import dataclasses
import errno
import gzip
import hashlib
import logging
import lzma
import tarfile
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import IO, Any

from millpond._file_lists import FileList
from millpond._options import Options
from millpond._progress import progress_bar
from millpond._urls import AnyPath
from millpond._whole_files import read, write

# The start of a saved index. The number is that of its format.
_MAGIC = b"millpond tar index 1\n"
# Shards that are scanned at a time, to hide the latency of a store.
_AT_ONCE = 8

DAMAGED = (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile, lzma.LZMAError)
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


def repeated_name(path: str, member: tarfile.TarInfo) -> ValueError:
    return ValueError(f"{path} has {member.name!r} twice in one sample; give each sample a key of its own")


@contextlib.contextmanager
def open_shard(files: FileList, shard: int) -> Iterator[tuple[IO[bytes], bool]]:
    """Opens the tar file in a shard, and tells whether it is compressed. It may be unable to seek backwards."""
    with files.open(shard) as file:
        start = file.read(4)
        file.seek(0)
        # pzstd begins with a frame that is skipped.
        if start not in (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18"):
            with tarfile.open(fileobj=file) as archive:
                content: Any = archive.fileobj
                content.seek(0)
                yield content, content is not file
            return
        try:
            import zstandard
        except ImportError as error:
            raise ImportError(f"{files.path(shard)} is compressed with Zstandard: pip install zstandard") from error
        # The limit of the window permits `zstd --long`.
        reader = zstandard.ZstdDecompressor(max_window_size=1 << 31).stream_reader(file, read_across_frames=True)
        try:
            yield reader, True
        except zstandard.ZstdError as error:
            raise damaged_shard(files.path(shard), error) from error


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
            with open_shard(files, shard) as (content, is_compressed):
                ranges = []
                for found in _sample_ranges(content, files.path(shard)):
                    if is_stopped:
                        break
                    ranges.append(found)
                return is_compressed, ranges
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


class _Header(tarfile.TarInfo):
    """Reports a missing or damaged header, which tarfile would take for the end of the archive."""

    @classmethod
    def fromtarfile(cls, archive: tarfile.TarFile) -> "_Header":
        try:
            return super().fromtarfile(archive)
        except tarfile.HeaderError as error:
            if type(error).__name__ == "EOFHeaderError":
                raise
            raise tarfile.ReadError("a header or the mark of its end is missing") from error


def _sample_ranges(content: IO[bytes], path: str) -> Iterator[tuple[int, int]]:
    """Yields the range of each run of members with the same key. Reads and seeks only forwards."""
    key, start, end = None, 0, 0
    fields: set[str] = set()
    left_out = []
    archive = tarfile.TarFile(fileobj=content, tarinfo=_Header)
    for member in archive:
        if name := split_name(member):
            if name[0] != key:
                if key is not None:
                    yield start, end
                key, start, fields = name[0], member.offset, set()
            if name[1] in fields:
                raise repeated_name(path, member)
            fields.add(name[1])
            end = archive.offset
        elif not member.isdir() and not member.name.rpartition("/")[2].startswith("."):
            left_out.append(member.name)
    while rest := content.read(1 << 20):
        if b"ustar" in rest:
            raise OSError(
                errno.EBADMSG, "another tar file follows the end of this one; join shards with `tar -A`", path
            )
    if left_out:
        logging.getLogger("millpond").warning(
            "%s: %d members such as %r are in no sample, since they are links or have no suffix",
            *(path, len(left_out), left_out[0]),
        )
    if key is not None:
        yield start, end
