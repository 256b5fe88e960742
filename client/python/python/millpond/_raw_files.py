"""Unbuffered files over the native readers and writers."""

from __future__ import annotations

import errno
import io
import operator
import os
from typing import TYPE_CHECKING

from millpond import _native
from millpond._buffers import as_buffer

if TYPE_CHECKING:
    from typing_extensions import Buffer

# Stands for "to the end of the file".
TO_THE_END = 2**64 - 1


class _RawFile(io.RawIOBase):
    """A position in a file."""

    def __init__(self, url: str, mode: str) -> None:
        self.name = url
        self.mode = mode
        self._position = 0

    def __repr__(self) -> str:
        return f"<millpond raw file {self.name!r} mode={self.mode!r}>"

    @property
    def size(self) -> int:
        raise NotImplementedError

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        self._check_open()
        return self._position

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._check_open()
        if whence not in (os.SEEK_SET, os.SEEK_CUR, os.SEEK_END):
            raise ValueError(f"whence must be 0, 1 or 2, not {whence}")
        position = operator.index(offset) + (0, self._position, self.size)[whence]
        if not 0 <= position < 2**63:
            raise OSError(errno.EINVAL, f"cannot seek to {position}", self.name)
        self._position = position
        return position

    def _check_open(self) -> None:
        if self.closed:
            raise ValueError(f"I/O operation on closed file {self.name!r}")


class RawReader(_RawFile):
    """Reads one version of a file."""

    def __init__(self, url: str, reader: _native.Reader) -> None:
        super().__init__(url, "rb")
        self._reader = reader
        self._size = reader.size

    @property
    def size(self) -> int:
        return self._size

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer) -> int:
        self._check_open()
        if self._position >= self._size:
            return 0
        count = self._reader.read_into(self._position, as_buffer(buffer)).wait()
        self._position += count
        return count

    def readall(self) -> bytes:
        self._check_open()
        data = self._reader.read_range(self._position, TO_THE_END).wait()
        self._position += len(data)
        return data

    def close(self) -> None:
        super().close()
        # This ends the read-ahead.
        self.__dict__.pop("_reader", None)


class RawWriter(_RawFile):
    """Writes a file, which its store gets at `close`, or with `is_deferred` at `commit`."""

    def __init__(self, url: str, mode: str, writer: _native.Writer, is_deferred: bool) -> None:
        super().__init__(url, mode)
        self._writer = writer
        self._is_deferred = is_deferred
        self._failure: BaseException | None = None
        if "a" in mode:
            self._position = writer.size

    @property
    def size(self) -> int:
        return self._writer.size

    @property
    def is_inherited(self) -> bool:
        """True in a forked child. Only the parent can write and store the file."""
        return self._writer.is_inherited

    def readable(self) -> bool:
        return "+" in self.mode

    def writable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer) -> int:
        self._check_open()
        count = self._writer.read_into(self._position, as_buffer(buffer)).wait()
        self._position += count
        return count

    def write(self, data: Buffer) -> int:
        self._check_open()
        if "a" in self.mode:
            self._position = self.size
        call = self._writer.write(self._position, data)
        try:
            count = call.wait()
        except BaseException as failure:
            # The buffered file above closes this one even if its last flush fails.
            self._failure = failure
            raise
        self._position += count
        return count

    def truncate(self, size: int | None = None) -> int:
        self._check_open()
        size = self._position if size is None else size
        self._writer.truncate(size).wait()
        return size

    def close(self) -> None:
        if self.closed:
            return
        super().close()
        if not self._is_deferred and not self.is_inherited:
            self.commit()

    def commit(self) -> None:
        """Sends the file to its store. If a write has failed, discards it and raises that error again."""
        if self._failure:
            self._writer.discard()
            raise self._failure
        self._writer.close().wait()

    def discard(self) -> None:
        """Closes the file without sending it."""
        super().close()
        self._writer.discard()
