"""Reads and writes a data lake through a Millpond cache, without a mount.

Files are named by URLs: ``millpond://HOST:7000/PATH`` in the namespace of a cluster, or ``millpond+s3://BUCKET/KEY``.
Every function also takes local paths, so a program changes over by changing a path.

>>> with millpond.open(f"{url}/hello.txt", "w") as file:
...     print("Hello", file=file)
>>> millpond.read(f"{url}/hello.txt")
b'Hello\\n'

fsspec knows these URLs once the package is installed, and `millpond.torch` has datasets and checkpoints. In all
examples, ``url`` is a directory such as ``millpond://127.0.0.1:7000/data``.
"""

from millpond._exit import disconnect
from millpond._file import open
from millpond._intercept import intercept
from millpond._loading import LoadSummary, load
from millpond._names import exists, listdir, makedirs, remove, rename, stat
from millpond._native import VERSION as __version__
from millpond._options import Options, configure
from millpond._whole_files import ReadStats, read, read_many, readinto, stats, view, write

__all__ = [
    "LoadSummary",
    "Options",
    "ReadStats",
    "__version__",
    "configure",
    "disconnect",
    "exists",
    "intercept",
    "listdir",
    "load",
    "makedirs",
    "open",
    "read",
    "read_many",
    "readinto",
    "remove",
    "rename",
    "stat",
    "stats",
    "view",
    "write",
]
