"""Ends the clients of this process."""

import atexit
import logging

from millpond import _native, _state_dir
from millpond._file import open_writers


def disconnect() -> None:
    """Closes all connections of this process and frees their memory. The next call connects again.

    Files that are open cannot be used afterwards. This happens by itself when the program ends.

    >>> millpond.disconnect()
    >>> millpond.exists(url)
    True
    """
    if call := _native.disconnect():
        call.wait()


@atexit.register
def _finish() -> None:
    """Closes the files that the program has left open, as the system does with local ones, and disconnects."""
    for file in open_writers():
        try:
            file.close()
        except OSError as error:
            logging.getLogger("millpond").error("a file that was left open cannot be stored: %s", error)
    disconnect()
    _state_dir.release()
