"""Unbuffered files over the native readers and writers."""

from __future__ import annotations

import errno
import io
import logging
import operator
import os
import sys
import threading
from typing import TYPE_CHECKING

from millpond import _native
from millpond._buffers import as_buffer
from millpond._interruption import error_of_ending_block, is_failure
from millpond._urls import needs_mount

if TYPE_CHECKING:
    from typing_extensions import Buffer

# Stands for "to the end of the file".
TO_THE_END = 2**64 - 1

_OVERTAKEN = "a later save has replaced the file"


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

    def fileno(self) -> int:
        raise needs_mount("a file descriptor, as for mmap, fsync or locks,", self.name)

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
    """Writes a file, which its store gets at `close`, or with `is_deferred` at `commit`.

    Only a file that is known to be unfinished is not stored. A log is stored in any case.
    """

    def __init__(self, url: str, mode: str, writer: _native.Writer, is_deferred: bool = False) -> None:
        super().__init__(url, mode)
        self._writer = writer
        self._is_deferred = is_deferred
        self._is_log = "a" in mode and not is_deferred
        self._failure: BaseException | None = None
        self.thread = threading.current_thread()
        # A library may write a whole file at the end of a block that fails.
        self._earlier_error = error_of_ending_block()
        self._is_in_block = False
        self._is_dropped = False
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

    def begin_block(self) -> None:
        """Records the start of the file's own `with` block."""
        self._check_open()
        self._is_in_block = True

    def end_block(self, error: BaseException | None) -> None:
        """Discards the file if the end of a `with` block by `error` leaves it unfinished."""
        self._is_in_block, self._earlier_error = False, sys.exc_info()[1]
        if error is not None and is_failure(error, self._writer.is_new):
            self.give_up(error)
        elif self._writer.is_overtaken:
            self.give_up(_OVERTAKEN)

    def leave_open(self, is_cut_off: bool = False, has_crashed: bool = False) -> None:
        """Discards a file that the program will not close, if it is unfinished. `is_cut_off` is for daemon threads."""
        # At the end of a program, a block may also stand in a generator or task that waits for more.
        if self._is_in_block and (is_cut_off or not self._writer.is_new):
            self.give_up("its with block never ended")
        elif (is_cut_off or has_crashed) and not self._writer.is_new:
            self.give_up("the program ended while it was being written")
        elif self._writer.is_overtaken:
            self.give_up(_OVERTAKEN)

    def _dealloc_warn(self, _: object) -> None:
        # The finalizers of buffered and text files call this before they close this one.
        self._is_dropped = True

    def close(self) -> None:
        if call := self.begin_close():
            call.wait()

    def begin_close(self) -> _native.Call[object] | None:
        """Closes the file, and returns the call that stores it; None if it is not to be stored now."""
        if (error := error_of_ending_block()) is not None and error is not self._earlier_error:
            self.end_block(error)
        self._earlier_error = None
        if self._is_dropped:
            self.leave_open()
        if self.closed:
            return None
        super().close()
        return None if self._is_deferred or self.is_inherited else self.begin_commit()

    def begin_commit(self) -> _native.Call[object]:
        """Returns the call that sends the file. Raises the error of a failed write again, and discards the file."""
        failure = None if self._is_log else self._failure
        if self._writer.is_overtaken:
            failure = OSError(errno.ESTALE, _OVERTAKEN, self.name)
        if failure:
            # Finalizers may hide the exception.
            self._warn(_OVERTAKEN if self._writer.is_overtaken else failure)
            self.discard()
            raise failure
        return self._writer.close()

    def give_up(self, why: str | BaseException) -> None:
        """Discards an unfinished file, unless it is a log. No call fails for that, so a warning has to tell."""
        if not (self.closed or self._is_log or self.is_inherited):
            self._warn(why)
            self.discard()

    def discard(self) -> None:
        """Closes the file without sending it."""
        super().close()
        self._writer.discard()

    def _warn(self, why: str | BaseException) -> None:
        if isinstance(why, BaseException):
            why = f"its writer was interrupted by {type(why).__name__}"
        logging.getLogger("millpond").warning("%s is not stored: %s", self.name, why)
