"""The file that tensors are loaded from: behind a URL, or on this host."""

from __future__ import annotations

import errno
import mmap
import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from millpond._options import Options, client_for
from millpond.torch._safetensors_format import LENGTH_BYTES, MAX_HEADER, StoredTensor, parse_header

if TYPE_CHECKING:
    from typing_extensions import Buffer


class CachedFile:
    """One version of a file behind a URL."""

    def __init__(self, url: str, options: Options | None) -> None:
        self.name = url
        self._reader = client_for(options).open(url).wait()
        self.size = self._reader.size

    def begin_read(self, offset: int, buffers: Sequence[Buffer]) -> Callable[[], object]:
        return self._reader.read_range_into(offset, buffers).start().wait

    def map(self, offset: int, length: int) -> memoryview | None:
        """Returns a range as a private mapping; None unless nodes on this host have all of it on their disks."""
        return self._reader.map(offset, length, True).wait()


class LocalFile:
    """A file of this host."""

    def __init__(self, path: str) -> None:
        self.name = path
        self._file = open(path, "rb")  # noqa: SIM115
        self.size = os.fstat(self._file.fileno()).st_size

    def __del__(self) -> None:
        if hasattr(self, "_file"):
            self._file.close()

    def begin_read(self, offset: int, buffers: Sequence[Buffer]) -> Callable[[], object]:
        self._file.seek(offset)
        if any(self._file.readinto(buffer) != memoryview(buffer).nbytes for buffer in buffers):
            raise OSError(errno.ESTALE, "the file became shorter while it was read", self.name)
        return lambda: None

    def map(self, offset: int, length: int) -> memoryview | None:
        skipped = offset % mmap.ALLOCATIONGRANULARITY
        mapping = mmap.mmap(self._file.fileno(), skipped + length, access=mmap.ACCESS_COPY, offset=offset - skipped)
        return memoryview(mapping)[skipped:]


def read_header(file: CachedFile | LocalFile) -> tuple[int, list[StoredTensor], dict[str, str] | None]:
    """Returns the position of the data, the tensors, and the metadata."""
    try:
        prefix = bytearray(min(LENGTH_BYTES, file.size))
        file.begin_read(0, [prefix])()
        length = int.from_bytes(prefix, "little")
        if not 0 < length <= min(MAX_HEADER, file.size - LENGTH_BYTES):
            raise ValueError("it does not begin with the length of a header")
        header = bytearray(length)
        file.begin_read(LENGTH_BYTES, [header])()
        return LENGTH_BYTES + length, *parse_header(bytes(header), file.size - LENGTH_BYTES - length)
    except ValueError as error:
        raise ValueError(f"{file.name} is no complete safetensors file: {error}") from error
