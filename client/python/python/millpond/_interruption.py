"""Finds out whether a file is closed only because an exception has interrupted its writer.

Wrappers such as text mode, gzip, tar and zip close their files after an exception too, and so do finalizers. None of
them passes the exception on, so `close` has to look for it.
"""

from __future__ import annotations

import dis
import sys
import threading
from collections.abc import Iterator
from types import FrameType

# The instructions with which Python drops an exception and the variable of `except … as`, after `POP_EXCEPT`.
_CLEAN_UP = ("LOAD_CONST", "LOAD_COMMON_CONSTANT", "STORE_", "DELETE_", "POP_TOP", "EXTENDED_ARG", "CACHE")


class Watch:
    """Watches for exceptions from the opening of a file on."""

    def __init__(self) -> None:
        # A program may save in the handler of an earlier exception, such as `KeyboardInterrupt`.
        self._earlier = list(_exceptions_in_flight())
        # Only the outermost frame: others would keep their variables alive, and with them the file.
        self._program: FrameType | None = None
        for frame in _stack(sys._current_frames().get(threading.main_thread().ident or 0)):
            self._program = frame

    def interruption(self) -> str | None:
        """Returns what has interrupted the writer; None if nothing has."""
        error = sys.exc_info()[1]
        if error is not None and all(error is not earlier for earlier in self._earlier):
            return type(error).__name__
        stack = list(_stack(sys._getframe(1)))
        # An exception keeps the variables of the functions that it has ended, until it is dropped.
        if any(_drops_exception(frame) for frame in stack):
            return "an exception"
        # Other threads outlive the program, and those of compiled libraries have no frames of their own.
        if threading.get_ident() != threading.main_thread().ident:
            return None
        if threading.main_thread().is_alive():
            # Without a program below it, a finalizer runs because `sys.exit` has ended all functions.
            return "SystemExit" if stack[-1].f_code.co_name in ("close", "__del__") else None
        if hasattr(sys, "ps1") or not self._program:
            return None
        has_returned = next(_instructions_backwards(self._program), "").startswith("RETURN_")
        return None if has_returned else "the exception that ended the program"


def _exceptions_in_flight() -> Iterator[BaseException]:
    """Yields the exception that is being handled, and those in whose handlers it was raised."""
    error, seen = sys.exc_info()[1], set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__context__


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _instructions_backwards(frame: FrameType) -> Iterator[str]:
    """Yields the name of the instruction that `frame` has run last, and of those before it."""
    code = frame.f_code.co_code
    return (dis.opname[code[at]] for at in range(frame.f_lasti, -1, -2))


def _drops_exception(frame: FrameType) -> bool:
    """Reports whether `frame` is at the end of a handler."""
    others = (name for name in _instructions_backwards(frame) if not name.startswith(_CLEAN_UP))
    return next(others, "") == "POP_EXCEPT"
