"""Makes functions that take only local paths take URLs too."""

import threading

_lock = threading.Lock()
_is_installed = False


def intercept() -> None:
    """Makes Python's own functions for files take URLs of Millpond, in this process and its forks.

    That covers `open`, `os`, `pathlib`, `glob` and `shutil`, and so libraries that read through them. It also covers
    numpy, pandas, polars, PyTorch, torchvision, safetensors, transformers, h5py and webdataset. Local paths work as
    before. ``python -m millpond SCRIPT`` does this before the script starts, and also in spawned workers.

    >>> import pathlib
    >>> millpond.intercept()
    >>> directory = pathlib.Path(url)
    >>> (directory / "a.txt").write_text("first")
    5
    >>> [path.name for path in directory.glob("*.txt")]
    ['a.txt']
    """
    global _is_installed
    from millpond._intercept import libraries, standard_library

    with _lock:
        if not _is_installed:
            _is_installed = True
            standard_library.install()
            libraries.install()
