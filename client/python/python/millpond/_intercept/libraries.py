"""Adapts libraries that open files in C, C++ or Rust, or that have a table of URL schemes."""

import functools
from collections.abc import Callable
from typing import IO, Any

from millpond import _file, _names, _whole_files
from millpond._file_lists import find_files
from millpond._intercept.import_hook import after_import
from millpond._intercept.redirect import Redirect, url_of
from millpond._urls import AnyPath

_SCHEMES = ("millpond", "millpond+s3", "millpond+gs", "millpond+az")


def install() -> None:
    after_import(
        {
            "torch": _adapt_torch,
            "safetensors.torch": _adapt_safetensors,
            "h5py": _adapt_h5py,
            "polars": _adapt_polars,
            "webdataset": _adapt_webdataset,
        }
    )


def _redirect(module: Any, name: str, for_urls: Callable[..., Any], position: int, parameter: str) -> None:
    """Replaces a function of `module` by one that pickle and `inspect` take for the original."""
    redirect = Redirect(getattr(module, name), for_urls, {position: parameter})
    setattr(module, name, functools.wraps(getattr(module, name))(lambda *given, **named: redirect(*given, **named)))


def _adapt_torch(torch: Any) -> None:
    original_save, original_load = torch.save, torch.load

    def save(obj: object, f: AnyPath, *given: Any, **named: Any) -> None:
        with _file.open(f, "wb") as file:
            original_save(obj, file, *given, **named)

    def load(f: AnyPath, *given: Any, **named: Any) -> Any:
        with _file.open(f, "rb") as file:
            return original_load(file, *given, **{**named, "mmap": False})

    _redirect(torch, "save", save, 1, "f")
    _redirect(torch, "load", load, 0, "f")
    torch.serialization.save, torch.serialization.load = torch.save, torch.load


def _adapt_safetensors(module: Any) -> None:
    def save_file(tensors: Any, filename: AnyPath, metadata: Any = None) -> None:
        from millpond.torch import save_safetensors

        save_safetensors(tensors, filename, metadata)

    def load_file(filename: AnyPath, device: Any = "cpu", **_: object) -> Any:
        from millpond.torch import load_safetensors

        return load_safetensors(filename, device)

    _redirect(module, "save_file", save_file, 1, "filename")
    _redirect(module, "load_file", load_file, 0, "filename")


def _adapt_h5py(h5py: Any) -> None:
    original_init, original_close = h5py.File.__init__, h5py.File.close
    modes = {"r": "rb", "r+": "r+b", "w": "w+b", "w-": "x+b", "x": "x+b"}

    @functools.wraps(original_init)
    def init(self: Any, name: Any, mode: str = "r", *given: Any, **named: Any) -> None:
        if url_of(name) is None:
            return original_init(self, name, mode, *given, **named)  # type: ignore[no-any-return]
        if mode == "a":
            mode = "r+" if _names.exists(name) else "x"
        if mode not in modes:
            raise ValueError(f"invalid mode: {mode!r}")
        file: Any = _file.open(name, modes[mode])
        try:
            original_init(self, file, "w" if modes[mode] == "x+b" else mode, *given, **named)
        except BaseException:
            getattr(file, "discard", file.close)()
            raise
        self._millpond_file = file

    @functools.wraps(original_close)
    def close(self: Any) -> None:
        original_close(self)
        if file := vars(self).pop("_millpond_file", None):
            file.close()

    h5py.File.__init__, h5py.File.close = init, close


def _adapt_polars(polars: Any) -> None:
    def reading(original: Callable[..., Any], suffixes: tuple[str, ...]) -> Callable[..., Any]:
        def read(source: AnyPath, **named: Any) -> Any:
            # polars reads a Python file whole. A view of cached blocks would be copied all the same.
            files = find_files(source, None, suffixes)
            contents = _whole_files.read_many(map(files.path, range(len(files))))
            return original(contents[0] if len(contents) == 1 else contents, **named)

        return read

    def writing(original: Callable[..., Any]) -> Callable[..., Any]:
        def write(frame: Any, file: AnyPath, **named: Any) -> Any:
            with _file.open(file, "wb") as opened:
                return original(frame, opened, **named)

        return write

    formats = {"parquet": (".parquet",), "csv": (".csv",), "ipc": (".arrow", ".ipc"), "ndjson": (".jsonl", ".ndjson")}
    for name, suffixes in formats.items():
        for function in (f"read_{name}", f"scan_{name}"):
            _redirect(polars, function, reading(getattr(polars, function), suffixes), 0, "source")
        _redirect(polars.DataFrame, f"write_{name}", writing(getattr(polars.DataFrame, f"write_{name}")), 1, "file")


def _adapt_webdataset(webdataset: Any) -> None:
    def open_shard(url: str, mode: str = "rb", bufsize: int = 0, **_: object) -> IO[Any]:
        return _file.open(url, mode)

    webdataset.gopen_schemes.update(dict.fromkeys(_SCHEMES, open_shard))
