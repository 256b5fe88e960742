"""Unbuffered files over the native readers and writers."""

from __future__ import annotations

import errno
import functools
import io
import logging
import operator
import os
import weakref
from typing import TYPE_CHECKING

from millpond import _native
from millpond._buffers import as_buffer
from millpond._interruption import Watch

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


def abort(writer: _native.Writer, url: str, mode: str, interruption: str) -> _native.Call[object]:
    """Closes a file whose writer was interrupted. Its `close` succeeds, so the log has to tell."""
    if "a" not in mode:
        logging.getLogger("millpond").warning("%s is not stored: its writer was interrupted by %s", url, interruption)
    return writer.abort()


def _end_dropped(writer: _native.Writer, url: str, mode: str, is_raising: bool) -> None:
    """Closes a file that its program has dropped."""
    (abort(writer, url, mode, "an exception") if is_raising else writer.close()).wait()


_reachable: weakref.WeakSet[RawWriter] = weakref.WeakSet()


class RawWriter(_RawFile):
    """Writes a file, which its store gets at `close`, or with `is_deferred` at `commit`."""

    def __init__(self, url: str, mode: str, writer: _native.Writer, is_deferred: bool) -> None:
        super().__init__(url, mode)
        self._writer = writer
        self._is_deferred = is_deferred
        self._failure: BaseException | None = None
        self._watch: Watch | None = Watch()
        self._is_dropped = False
        _reachable.add(self)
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
        watch, self._watch = self._watch, None
        if watch is None or self._is_deferred or self.is_inherited:
            return
        # The garbage collector clears weak references first. It may then close this file before its buffer is flushed.
        if interruption := watch.interruption() if self in _reachable else "the garbage collector":
            abort(self._writer, self.name, self.mode, interruption).wait()
        elif self._is_dropped and not self._failure:
            self._end = _native.OnDrop(functools.partial(_end_dropped, self._writer, self.name, self.mode))
        else:
            self.commit()

    def _dealloc_warn(self, _: object) -> None:
        # The finalizers of buffered and text files call this before they close this one.
        self._is_dropped = True

    def commit(self) -> None:
        """Sends the file to its store. If a write has failed, discards it and raises that error again."""
        if self._failure:
            self._writer.abort().wait()
            raise self._failure
        self._writer.close().wait()

    def abort(self) -> None:
        """Closes the file after an exception. Only a log is sent."""
        super().close()
        self._watch = None
        self._writer.abort().wait()

    def discard(self) -> None:
        """Closes the file without sending it."""
        super().close()
        self._watch = None
        self._writer.discard()
