"""Adapts pandas, pyarrow and polars."""

import functools
import io
import tempfile
from collections.abc import Callable
from typing import Any

from millpond import _file, _whole_files
from millpond._file_lists import find_files
from millpond._intercept.local_copies import download, local_name, reading_copies, writing_copy
from millpond._intercept.redirect import redirected, refusing, replace_everywhere, url_of
from millpond._urls import AnyPath, needs_mount

# The formats of polars, with the endings of the files that count in a directory.
_FORMATS = {
    "parquet": (".parquet",),
    "csv": (".csv",),
    "ipc": (".arrow", ".ipc"),
    "ndjson": (".jsonl", ".ndjson"),
    **dict.fromkeys(("json", "avro", "ipc_stream", "ipc_schema", "parquet_metadata", "lines", "excel", "ods"), ("",)),
}


def adapt_pandas_parquet(module: Any) -> None:
    original = module._get_path_or_handle

    def resolve(path: AnyPath, *given: Any, **named: Any) -> Any:
        # pandas would not know the URL in a `pathlib.Path`, which has lost a slash.
        return original(url_of(path), *given, **named)

    module._get_path_or_handle = redirected(original, resolve, {0: "path"}, url_of)


def adapt_pandas_hdf(module: Any) -> None:
    module.HDFStore.__init__ = refusing(module.HDFStore.__init__, {1: "path"})


def adapt_pyarrow(module: Any) -> None:
    original = module._resolve_filesystem_and_path

    def resolve(path: AnyPath, filesystem: Any = None, **named: Any) -> Any:
        import fsspec

        ours, inner = fsspec.url_to_fs(url_of(path))
        return original(inner, ours, **named) if filesystem is None else original(path, filesystem, **named)

    replace_everywhere({original: redirected(original, resolve, {0: "path"}, url_of)})


def adapt_pyarrow_dataset(module: Any) -> None:
    original = module._ensure_multiple_sources

    def resolve(paths: list[AnyPath], filesystem: Any = None) -> Any:
        import fsspec

        if filesystem is None:
            urls = [url_of(path) for path in paths]
            if None in urls:
                raise ValueError("the list has both URLs and local paths; use one list for each kind")
            filesystem = fsspec.url_to_fs(urls[0])[0]
            paths = [filesystem._strip_protocol(url) for url in urls]
        return original(paths, filesystem)

    module._ensure_multiple_sources = redirected(original, resolve, {0: "paths"})


def adapt_pyarrow_format(module: Any) -> None:
    """Adapts `pyarrow.csv`, `json` or `feather`, which take no file system."""
    readers = {"read_csv": "input_file", "read_json": "input_file", "read_table": "source", "read_feather": "source"}
    for name in readers.keys() & vars(module).keys():
        setattr(module, name, reading_copies(getattr(module, name), {0: readers[name]}))
    writers = {"write_csv": "output_file", "write_feather": "dest"}
    for name in writers.keys() & vars(module).keys():
        setattr(module, name, writing_copy(getattr(module, name), 1, writers[name]))


def adapt_polars(polars: Any) -> None:
    readers = {}
    for name, suffixes in _FORMATS.items():
        for function in filter(None, (getattr(polars, f"{verb}_{name}", None) for verb in ("read", "scan"))):
            readers[function] = redirected(
                function, functools.partial(_read, polars, function, suffixes), {0: "source"}
            )
        for frame, verb in ((polars.DataFrame, "write"), (polars.LazyFrame, "sink")):
            if method := getattr(frame, f"{verb}_{name}", None):
                parameter = "workbook" if name == "excel" else "file" if verb == "write" else "path"
                setattr(frame, f"{verb}_{name}", _writing(method, parameter))
    for function in (polars.read_delta, polars.scan_delta):
        readers[function] = refusing(function, {0: "source"})
    replace_everywhere(readers)
    polars.DataFrame.write_delta = refusing(polars.DataFrame.write_delta, {1: "target"})
    if hasattr(polars, "PartitionBy"):
        polars.PartitionBy.__init__ = refusing(polars.PartitionBy.__init__, {1: "base_path"})


def _read(polars: Any, original: Callable[..., Any], suffixes: tuple[str, ...], source: Any, **named: Any) -> Any:
    is_list = isinstance(source, list | tuple)
    lists = [find_files(each, None, suffixes) for each in (source if is_list else [source])]
    paths = [files.path(index) for files in lists for index in range(len(files))]
    column = named.get("include_file_paths")
    if not column and not any("=" in path.rpartition("/")[0] for path in paths):
        # polars reads a Python file whole. A view of cached blocks would be copied all the same.
        contents = list(map(io.BytesIO, _whole_files.read_many(paths)))
        return original(contents[0] if len(contents) == 1 else contents, **named)
    # Columns come from the paths, as those of partitions do, so polars has to see them.
    with tempfile.TemporaryDirectory(prefix="millpond-copy-") as directory:
        copies = download(paths, directory)
        result = original(copies if is_list else local_name(str(url_of(source)), directory), **named)
        if column:
            result = result.with_columns(polars.col(column).replace(copies, paths))
        return result.collect().lazy() if isinstance(result, polars.LazyFrame) else result


def _writing(original: Callable[..., Any], parameter: str) -> Callable[..., Any]:
    write_tree = writing_copy(original, 1, parameter)

    def write(frame: Any, *given: Any, **named: Any) -> Any:
        target, *others = given or [named.pop(parameter)]
        if named.get("lazy"):
            raise needs_mount(f"{original.__name__} with lazy=True", url_of(target))
        if named.get("partition_by") or (named.get("pyarrow_options") or {}).get("partition_cols"):
            return write_tree(frame, target, **named)
        with _file.all_or_nothing(target) as file:
            return original(frame, file, *others, **named)

    return redirected(original, write, {1: parameter})
