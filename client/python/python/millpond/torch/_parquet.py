"""Datasets in Parquet files."""

import array
import bisect
import errno
import re
import urllib.parse
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from millpond._file_lists import FileList, Part, Source, find_files
from millpond._options import Options
from millpond._progress import progress_bar
from millpond.torch._dataset import Dataset, Groups, Sample, Transform
from millpond.torch._group_cache import GroupCache

# Files whose footers are read at a time.
_AT_ONCE = 16
# Stored bytes of the footers that stay parsed. Parsed footers are several times as large.
_MAX_FOOTER_BYTES = 64 << 20
_SUFFIXES = (".parquet", ".parq", ".pq")


class ParquetDataset(Dataset):
    """A dataset of the rows of Parquet files: each a dict of its `columns`, or what `transform` makes of it.

    `source` is a directory, a pattern, or a list of files. As in pyarrow, names that begin with ``_`` or ``.`` are left
    out, and directories such as ``year=2024`` are columns. Only the chosen columns are read. A shuffle mixes the rows
    of `shuffle_groups` row groups at a time, and so many stay in the memory of each worker. Needs pyarrow.

    >>> import pyarrow, pyarrow.parquet
    >>> with millpond.open(f"{url}/table/0.parquet", "wb") as file:
    ...     pyarrow.parquet.write_table(pyarrow.table({"text": ["yes", "no"], "label": [1, 0]}), file)
    >>> list(millpond.torch.ParquetDataset(f"{url}/table", columns=["label"]))
    [{'label': 1}, {'label': 0}]
    """

    def __init__(
        self,
        source: Source,
        transform: Transform | None = None,
        *,
        columns: Sequence[str] | None = None,
        shuffle_groups: int = 4,
        progress: bool = False,
        options: Options | None = None,
    ) -> None:
        self._tables: GroupCache[Any] = GroupCache(shuffle_groups)
        super().__init__(source, find_files(source, options, _SUFFIXES, "_", _parquet_files), transform)
        self.columns = None if columns is None else [columns] if isinstance(columns, str) else list(columns)
        # For each row group: the number of rows before it, its number in its file, and the range of its chosen columns.
        self._firsts, self._numbers = array.array("q", [0]), array.array("q")
        self._parts: list[Part] = []
        self._partitions = _partitions(self.names)
        self._footers: dict[int, Any] = {}
        self._other_footers: GroupCache[Any] = GroupCache(shuffle_groups)
        self._readers: GroupCache[Any] = GroupCache(1)
        footer_bytes = 0
        threads = ThreadPoolExecutor(_AT_ONCE, "millpond-index")
        try:
            with progress_bar(progress, "Indexing", len(self._files), "file") as advance:
                for index, (footer, row_groups) in enumerate(threads.map(self._row_groups, range(len(self._files)))):
                    footer_bytes += footer.serialized_size
                    if footer_bytes <= _MAX_FOOTER_BYTES:
                        self._footers[index] = footer
                    for number, rows, part in row_groups:
                        self._firsts.append(self._firsts[-1] + rows)
                        self._numbers.append(number)
                        self._parts.append(part)
                    advance(1)
        finally:
            threads.shutdown(wait=False, cancel_futures=True)

    def __len__(self) -> int:
        return self._firsts[-1]

    def _begin_read(self, indexes: list[int]) -> Callable[[], list[Sample]]:
        def finish() -> list[Sample]:
            by_group: dict[int, list[int]] = {}
            for index in indexes:
                by_group.setdefault(self._group(index), []).append(index)
            rows: dict[int, Sample] = {}
            for group, members in by_group.items():
                table = self._tables.get(group, self._decode)
                places = [index - self._firsts[group] for index in members]
                taken: list[Sample] = table.take(places).to_pylist() if table.num_columns else [{}] * len(places)
                partition = {name: values[self._parts[group][0]] for name, values in self._partitions.items()}
                for index, row in zip(members, taken, strict=True):
                    rows[index] = self._with_partition(row, partition) if partition else row
            return [dict(rows[index]) for index in indexes]

        return finish

    def _with_partition(self, row: Sample, partition: Sample) -> Sample:
        """Returns the chosen columns of a row and its directories. A column of the file comes before a directory."""
        names = [*row, *partition] if self.columns is None else self.columns
        return {name: row[name] if name in row else partition[name] for name in names}

    def _part(self, index: int) -> Part:
        return self._parts[self._group(index)]

    def _groups(self) -> Groups:
        return Groups(self._firsts[:-1], self._tables.shuffle_groups)

    def _group(self, index: int) -> int:
        return bisect.bisect_right(self._firsts, index) - 1

    def _decode(self, group: int) -> Any:
        index, _, length = self._parts[group]
        # A file that was opened for each row group would get no read-ahead, and cost a request for each.
        reader = self._readers.get(index, lambda _: self._open(index, length))
        # pyarrow's threads would compete with the other workers.
        return reader.read_row_group(self._numbers[group], self.columns, use_threads=False)

    def _open(self, index: int, group_length: int) -> Any:
        import pyarrow.parquet

        footer = self._footers.get(index) or self._other_footers.get(index, self._read_footer)
        file = self._files.open(index, group_length)
        reader = pyarrow.parquet.ParquetFile(file, metadata=footer, pre_buffer=False)
        weakref.finalize(reader, file.close)
        return reader

    def _read_footer(self, index: int) -> Any:
        import pyarrow.parquet

        try:
            with self._files.open(index) as file:
                return pyarrow.parquet.read_metadata(file)
        except pyarrow.ArrowInvalid as error:
            path = self._files.path(index)
            raise OSError(errno.EBADMSG, f"this is no complete Parquet file ({error})", path) from error

    def _row_groups(self, index: int) -> tuple[Any, list[tuple[int, int, Part]]]:
        """Returns the footer of a file, and the number, the rows and the range of each row group that has rows."""
        footer = self._read_footer(index)
        names = [*footer.schema.to_arrow_schema().names, *self._partitions]
        if missing := [column for column in self.columns or () if column not in names]:
            raise ValueError(f"{self._files.path(index)} has no column {missing[0]!r}; it has {', '.join(names)}")
        groups = ((number, footer.row_group(number)) for number in range(footer.num_row_groups))
        return footer, [(at, group.num_rows, (index, *self._range(group))) for at, group in groups if group.num_rows]

    def _range(self, row_group: Any) -> tuple[int, int]:
        """Returns the offset and length of the range that holds the chosen columns of a row group."""
        starts, ends = [], []
        for chunk in map(row_group.column, range(row_group.num_columns)):
            if self.columns is None or any(f"{chunk.path_in_schema}.".startswith(f"{name}.") for name in self.columns):
                starts.append(chunk.dictionary_page_offset or chunk.data_page_offset)
                ends.append(starts[-1] + chunk.total_compressed_size)
        return (min(starts), max(ends) - min(starts)) if starts else (0, 0)


def _parquet_files(files: FileList, others: list[int]) -> list[int]:
    """Returns the Parquet files among those without a known suffix. Hive and Trino write none."""
    starts = files.begin_read([(index, 0, 4) for index in others])()
    return [index for index, start in zip(others, starts, strict=True) if start == b"PAR1"]


def _partitions(names: list[str]) -> dict[str, list[Any]]:
    """Returns the columns that directories such as `year=2024` stand for, each with its value for each file."""
    columns: dict[str, list[Any]] = {}
    for index, name in enumerate(names):
        for directory in name.split("/")[:-1]:
            key, is_partition, value = map(urllib.parse.unquote, directory.partition("="))
            if is_partition:
                if key not in columns:
                    columns[key] = [None] * len(names)
                columns[key][index] = None if value == "__HIVE_DEFAULT_PARTITION__" else value
    for values in columns.values():
        # pyarrow takes a column for numbers if all its values fit into 32 bits.
        if all(re.fullmatch(r"-?[0-9]+", text) and -(2**31) <= int(text) < 2**31 for text in set(values) - {None}):
            values[:] = [text and int(text) for text in values]
    return columns
