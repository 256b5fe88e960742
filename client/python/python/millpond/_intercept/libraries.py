"""Adapts libraries that open files in C, C++ or Rust, or that have a table of URL schemes."""

import functools
from typing import IO, Any

from millpond import _file, _names, _whole_files
from millpond._intercept import arrays, models, tables
from millpond._intercept.import_hook import after_import
from millpond._intercept.local_copies import reading_copies, writing_copy
from millpond._intercept.redirect import redirected, refusing, replace_everywhere, url_of
from millpond._urls import AnyPath

_SCHEMES = ("millpond", "millpond+s3", "millpond+gs", "millpond+az")


def install() -> None:
    after_import(
        {
            "torch": _adapt_torch,
            "torchvision.io.image": _adapt_torchvision,
            "safetensors": models.adapt_safetensors,
            "safetensors.torch": models.adapt_safetensors_torch,
            "tokenizers": models.adapt_tokenizers,
            "transformers.tokenization_utils_base": models.adapt_pretrained_tokenizers,
            "numpy": arrays.adapt_numpy,
            "pandas.io.parquet": tables.adapt_pandas_parquet,
            "pandas.io.pytables": tables.adapt_pandas_hdf,
            "pyarrow.fs": tables.adapt_pyarrow,
            "pyarrow.dataset": tables.adapt_pyarrow_dataset,
            **dict.fromkeys(("pyarrow.csv", "pyarrow.json", "pyarrow.feather"), tables.adapt_pyarrow_format),
            "polars": tables.adapt_polars,
            "h5py": _adapt_h5py,
            "webdataset": _adapt_webdataset,
            "sqlite3": _adapt_sqlite,
        }
    )


def _adapt_torch(torch: Any) -> None:
    original_save, original_load = torch.save, torch.load

    def save(obj: object, f: AnyPath, *given: Any, **named: Any) -> None:
        with _file.all_or_nothing(f) as file:
            original_save(obj, file, *given, **named)

    def load(f: AnyPath, *given: Any, **named: Any) -> Any:
        with _file.open(f, "rb") as file:
            return original_load(file, *given, **{**named, "mmap": False})

    replace_everywhere(
        {
            torch.save: redirected(torch.save, save, {1: "f"}),
            torch.load: redirected(torch.load, load, {0: "f"}),
            torch.jit.save: writing_copy(torch.jit.save, 1, "f"),
            torch.jit.load: reading_copies(torch.jit.load, {0: "f"}),
        }
    )
    torch.from_file = refusing(torch.from_file, {0: "filename"})
    torch.jit.RecursiveScriptModule.save = writing_copy(torch.jit.RecursiveScriptModule.save, 1, "f")


def _adapt_torchvision(image: Any) -> None:
    def read_file(path: AnyPath) -> Any:
        import torch

        data = bytearray(_whole_files.read(path))
        return torch.frombuffer(data, dtype=torch.uint8) if data else torch.empty(0, dtype=torch.uint8, device="cpu")

    def write_file(filename: AnyPath, data: Any) -> None:
        _whole_files.write(filename, data)

    replace_everywhere(
        {
            image.read_file: redirected(image.read_file, read_file, {0: "path"}),
            image.write_file: redirected(image.write_file, write_file, {0: "filename"}),
        }
    )


def _adapt_sqlite(sqlite3: Any) -> None:
    replace_everywhere({sqlite3.connect: refusing(sqlite3.connect, {0: "database"})})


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


def _adapt_webdataset(webdataset: Any) -> None:
    def open_shard(url: str, mode: str = "rb", bufsize: int = 0, **_: object) -> IO[Any]:
        return _file.open(url, mode)

    webdataset.gopen_schemes.update(dict.fromkeys(_SCHEMES, open_shard))
