"""The temporary directory with the certificates and the last views, which a program shares with its workers.

They have the credentials of stores, so the directory must not outlast the program. Workers start from the saved view
while no coordinator answers.
"""

import contextlib
import fcntl
import functools
import glob
import os
import shutil
import tempfile
import time

# Names the directory for child processes.
_VARIABLE = "_MILLPOND_INHERITED_STATE"
_PREFIX = "millpond-python-"
# A user's own directory may well begin with the prefix.
_SUFFIX = ".temporary-state"
# A younger directory may not be locked yet.
_SECONDS_TO_LOCK = 60

# The directory, with the descriptor that holds its lock.
_held: dict[str, int] = {}


@functools.cache
def shared_state_dir() -> str:
    """Returns the directory of this program. A shared lock marks it as used until this process ends."""
    directory = os.environ.get(_VARIABLE, "")
    if not _is_own(directory):
        _remove_abandoned()
        directory = os.environ[_VARIABLE] = tempfile.mkdtemp(prefix=_PREFIX, suffix=_SUFFIX)
    _held[directory] = os.open(directory, os.O_RDONLY)
    # Some network file systems cannot lock a directory. Nobody removes it there.
    with contextlib.suppress(OSError):
        fcntl.flock(_held[directory], fcntl.LOCK_SH)
    return directory


def release() -> None:
    """Removes the directory, unless another process still uses it."""
    while _held:
        directory, descriptor = _held.popitem()
        os.close(descriptor)
        _remove_if_unused(directory)


def _is_own(directory: str) -> bool:
    try:
        return os.lstat(directory).st_uid == os.getuid()
    except OSError:
        return False


def _remove_abandoned() -> None:
    """Removes the directories of programs that were killed."""
    for directory in glob.glob(os.path.join(glob.escape(tempfile.gettempdir()), f"{_PREFIX}*{_SUFFIX}")):
        with contextlib.suppress(OSError):
            if _is_own(directory) and os.lstat(directory).st_mtime < time.time() - _SECONDS_TO_LOCK:
                _remove_if_unused(directory)


def _remove_if_unused(directory: str) -> None:
    with contextlib.suppress(OSError):
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(directory)
        finally:
            os.close(descriptor)
