"""Closes the files that a program has left open for writing when it ends."""

from __future__ import annotations

import _io
import contextlib
import functools
import gc
import logging
import os
import sys
import threading
import weakref
from typing import Any

from millpond._raw_files import RawWriter

# The attributes in which buffered and text files, gzip, bz2, lzma, zip and tar keep the file below them.
_INNER = ("raw", "buffer", "fileobj", "_fp", "fp")

# Each file with the one below it. This keeps the garbage collector from closing that one first, which would lose the
# bytes in the buffer above it.
_files: weakref.WeakKeyDictionary[object, object] = weakref.WeakKeyDictionary()


def track(file: object, inner: object) -> None:
    """Records a file that is open for writing, and the file that it writes to."""
    _files[file] = inner
    _close_at_end_of_worker(os.getpid())


def close_all() -> None:
    """Stores the open files of this process, except those that are known to be unfinished."""
    # An interactive session goes on after an exception.
    has_crashed = hasattr(sys, "last_value") and not hasattr(sys, "ps1")
    files = [raw for raw in list(_files.values()) if isinstance(raw, RawWriter)]
    files = [raw for raw in files if not raw.closed and not raw.is_inherited]
    wrappers = _wrappers() if files else {}
    # The newest first, since it overtakes earlier saves of its path.
    for raw in reversed(files):
        raw.leave_open(raw.thread.daemon and raw.thread.is_alive(), has_crashed)
        if not raw.closed:
            _close(raw, wrappers, raw.name)


def _close(file: Any, wrappers: dict[int, list[object]], url: str) -> None:
    """Closes a file after its wrappers, which have bytes that it has not got yet."""
    for wrapper in wrappers.pop(id(file), ()):
        _close(wrapper, wrappers, url)
    try:
        file.close()
    except (OSError, ValueError) as error:
        logging.getLogger("millpond").error("%s was left open, and cannot be closed: %s", url, error)


def _wrappers() -> dict[int, list[object]]:
    """Returns the objects that write to each file, by the `id` of that file."""
    archives = (("zipfile", "ZipFile"), ("tarfile", "TarFile"))
    # `io.IOBase` is an abstract class, for which the test of each object would take much longer.
    kinds = (_io._IOBase, *(getattr(sys.modules[module], name) for module, name in archives if module in sys.modules))
    found: dict[int, list[object]] = {}
    for wrapper in gc.get_objects():
        if issubclass(type(wrapper), kinds):
            for name in _INNER:
                with contextlib.suppress(Exception):
                    found.setdefault(id(getattr(wrapper, name)), []).append(wrapper)
    return found


@functools.cache
def _close_at_end_of_worker(_pid: int) -> None:
    """A forked worker of `multiprocessing` ends without `atexit`."""
    if (util := sys.modules.get("multiprocessing.util")) and sys.modules["multiprocessing"].parent_process():
        util.Finalize(None, _close_if_last_thread, exitpriority=-sys.maxsize)


def _close_if_last_thread() -> None:
    if all(thread.daemon or thread is threading.main_thread() for thread in threading.enumerate()):
        close_all()
