"""The ways in beside a plain mount. Their oracle is a local directory that gets the same calls."""

from ways.fs import FsCommands
from ways.job import Job
from ways.python import PythonCalls
from ways.way import Way

WAYS: dict[str, type[Way]] = {"run": Job, "python": PythonCalls, "fs": FsCommands}
