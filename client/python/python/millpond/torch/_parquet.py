"""Data sets in Parquet files."""

import array
import bisect
import errno
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from millpond._file_lists import Part, Source, find_files
from millpond._options import Options
from millpond._progress import progress_bar
from millpond.torch._dataset import Dataset, Groups, Sample, Transform
from millpond.torch._group_cache import GroupCache

# Files whose footers are read at a time.
_AT_ONCE = 16


class ParquetDataset(Dataset):
    """A data set of the rows of Parquet files: each a dict of its `columns`, or what `transform` makes of it.

    `source` is a directory, a pattern, or a list of files. Only the chosen columns are read. A shuffle mixes the rows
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
        super().__init__(source, find_files(source, options, (".parquet", ".parq", ".pq")), transform)
        self.columns = None if columns is None else [columns] if isinstance(columns, str) else list(columns)
        # For each row group: the number of rows before it, its number in its file, and the range of its chosen columns.
        self._firsts, self._numbers = array.array("q", [0]), array.array("q")
        self._parts: list[Part] = []
        threads = ThreadPoolExecutor(_AT_ONCE, "millpond-index")
        try:
            with progress_bar(progress, "Indexing", len(self._files), "file") as advance:
                for row_groups in threads.map(self._row_groups, range(len(self._files))):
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
                taken = self._tables.get(group, self._decode).take([index - self._firsts[group] for index in members])
                rows.update(zip(members, taken.to_pylist(), strict=True))
            return [dict(rows[index]) for index in indexes]

        return finish

    def _part(self, index: int) -> Part:
        return self._parts[self._group(index)]

    def _groups(self) -> Groups:
        return Groups(self._firsts[:-1], self._tables.shuffle_groups)

    def _group(self, index: int) -> int:
        return bisect.bisect_right(self._firsts, index) - 1

    def _decode(self, group: int) -> Any:
        import pyarrow.parquet

        with self._files.open(self._parts[group][0]) as file:
            # pyarrow's threads would compete with the other workers.
            reader = pyarrow.parquet.ParquetFile(file, pre_buffer=False)
            return reader.read_row_group(self._numbers[group], self.columns, use_threads=False)

    def _row_groups(self, index: int) -> list[tuple[int, int, Part]]:
        """Returns the number, the rows and the range of each row group of a file that has rows."""
        import pyarrow.parquet

        path = self._files.path(index)
        try:
            with self._files.open(index) as file:
                footer = pyarrow.parquet.read_metadata(file)
        except pyarrow.ArrowInvalid as error:
            raise OSError(errno.EBADMSG, f"this is no complete Parquet file ({error})", path) from error
        names = footer.schema.to_arrow_schema().names
        if missing := [column for column in self.columns or () if column not in names]:
            raise ValueError(f"{path} has no column {missing[0]!r}; it has {', '.join(names)}")
        groups = ((number, footer.row_group(number)) for number in range(footer.num_row_groups))
        return [(number, group.num_rows, (index, *self._range(group))) for number, group in groups if group.num_rows]

    def _range(self, row_group: Any) -> tuple[int, int]:
        """Returns the offset and length of the range that holds the chosen columns of a row group."""
        starts, ends = [], []
        for chunk in map(row_group.column, range(row_group.num_columns)):
            if self.columns is None or any(f"{chunk.path_in_schema}.".startswith(f"{name}.") for name in self.columns):
                starts.append(chunk.dictionary_page_offset or chunk.data_page_offset)
                ends.append(starts[-1] + chunk.total_compressed_size)
        return (min(starts), max(ends) - min(starts)) if starts else (0, 0)
