"""Finds out whether a file is closed by a `with` block that fails."""

from __future__ import annotations

import dis
import sys
from types import FrameType

_CALLS_EXIT_WITH_ERROR = dis.opmap["WITH_EXCEPT_START"]


def is_failure(error: BaseException, is_new: bool) -> bool:
    """Reports whether a `with` block that ends by `error` leaves its file unfinished."""
    if isinstance(error, GeneratorExit):
        return False
    if isinstance(error, SystemExit):
        return error.code not in (None, 0)
    # Tasks that have done their work are cancelled too, so only a stored file is protected from them.
    asyncio = sys.modules.get("asyncio")
    return not (is_new and asyncio and isinstance(error, asyncio.CancelledError))


def error_of_ending_block() -> BaseException | None:
    """Returns the exception of the `with` block whose end has led to this call, through libraries alone.

    Wrappers such as text mode, gzip, tar and zip close their files without passing that exception on.
    """
    error = sys.exc_info()[1]
    frame: FrameType | None = sys._getframe(1)
    while error is not None and frame is not None:
        if frame.f_code.co_code[frame.f_lasti] == _CALLS_EXIT_WITH_ERROR:
            return error
        frame = frame.f_back if _is_library(frame) else None
    return None


def _is_library(frame: FrameType) -> bool:
    package = frame.f_globals.get("__name__", "").partition(".")[0]
    return package == "millpond" or package in sys.stdlib_module_names or "-packages/" in frame.f_code.co_filename
