"""Ends the clients of this process."""

import atexit

from millpond import _native, _state_dir
from millpond._left_open import close_all


def disconnect() -> None:
    """Closes all connections of this process and frees their memory. The next call connects again.

    Files that are open cannot be used afterwards. This happens by itself when the program ends.

    >>> millpond.disconnect()
    >>> millpond.exists(url)
    True
    """
    if call := _native.disconnect():
        call.wait()


class _Finish:
    """Closes the files that the program has left open, as the system does with local ones, and disconnects.

    `atexit` calls its functions from the last to the first, and then drops them. The work waits until then, because
    functions that were registered before this package was imported may still write.
    """

    is_due = False

    def __call__(self) -> None:
        self.is_due = True

    def __del__(self) -> None:
        if self.is_due:
            close_all()
            disconnect()
            _state_dir.release()


atexit.register(_Finish())
