"""Python runs this at its start, while `python -m millpond` has put the directory on PYTHONPATH."""

import importlib
import importlib.util
import os
import sys


def _start() -> None:
    here = os.path.dirname(__file__)
    sys.path[:] = [directory for directory in sys.path if directory != here]
    # A child process may be another Python, without the package.
    if importlib.util.find_spec("millpond"):
        importlib.import_module("millpond").intercept()
    # This module hides the one that the system may have.
    this = sys.modules.pop(__name__)
    if importlib.util.find_spec(__name__):
        importlib.import_module(__name__)
    sys.modules.setdefault(__name__, this)


_start()
