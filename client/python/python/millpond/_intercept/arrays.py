"""Adapts the functions of numpy that do not go through `open`, or that ask for a descriptor."""

import contextlib
import gc
import os
from typing import IO, Any

from millpond import _file
from millpond._intercept.local_copies import reading_copies, writing_copy
from millpond._intercept.redirect import redirected, replace_everywhere, url_of
from millpond._urls import AnyPath


def adapt_numpy(numpy: Any) -> None:
    import ctypes

    _adapt_text_files(numpy.lib._datasource)
    read_text = reading_copies(numpy.fromfile, {0: "file"})
    write_text = writing_copy(numpy.ndarray.tofile, 1, "file")

    def fromfile(file: Any, dtype: Any = float, count: int = -1, sep: str = "", offset: int = 0) -> Any:
        if sep:
            return read_text(file, dtype, count, sep, offset)
        opened: Any
        with _file.open(file, "rb") if url_of(file) else contextlib.nullcontext(file) as opened:
            start = opened.seek(offset, os.SEEK_CUR)
            most = max(0, opened.raw.size - start) // numpy.dtype(dtype).itemsize
            array = numpy.empty(most if count < 0 else min(count, most), dtype)
            opened.readinto(array.reshape(-1).view("uint8"))
            return array

    def tofile(array: Any, file: Any, sep: str = "", format: str = "%s") -> None:
        if sep:
            write_text(array, file, sep, format)
            return
        with _file.all_or_nothing(file) if url_of(file) else contextlib.nullcontext(file) as opened:
            opened.write(numpy.ascontiguousarray(array).reshape(-1).view("uint8"))

    replace_everywhere({numpy.fromfile: redirected(numpy.fromfile, fromfile, {0: "file"}, _is_ours)})
    # Python does not let the class be changed. Its own `tofile` would empty the file, and then fail.
    gc.get_referents(vars(numpy.ndarray))[0]["tofile"] = redirected(numpy.ndarray.tofile, tofile, {1: "file"}, _is_ours)
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(numpy.ndarray))


def _adapt_text_files(datasource: Any) -> None:
    """`loadtxt`, `savetxt` and `genfromtxt` would try to download the URL."""

    def open_text(path: AnyPath, mode: str = "r", _: object = None, **named: Any) -> IO[Any]:
        openers, suffix = datasource._file_openers, os.path.splitext(path)[1]
        opener = openers[suffix] if suffix in openers.keys() else _file.open  # noqa: SIM118
        return opener(path, mode, **named)

    datasource.open = redirected(datasource.open, open_text, {0: "path"})


def _is_ours(file: object) -> bool:
    return isinstance(file, _file.FileReader | _file.FileWriter | _file.FileUpdater) or url_of(file) is not None
