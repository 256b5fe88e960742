"""Fills the cache nodes before files are read."""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Iterable, Iterator

from millpond import _native
from millpond._file_lists import FileList, Part, Source, find_files
from millpond._options import Options
from millpond._progress import progress_bar

# A request to the nodes covers at most so many files and bytes.
_BATCH_FILES = 512
_BATCH_BYTES = 256 << 20
# Requests that are started before the oldest is waited for.
_BATCHES_AHEAD = 3


@dataclasses.dataclass(frozen=True)
class LoadSummary:
    """The result of `load`."""

    files: int
    bytes: int
    fetched_blocks: int
    """Blocks that the nodes have read from the store. They had the others already."""
    blocks_without_room: int
    """Blocks that were fetched and not kept, because their node has no room for them."""


def load(source: Source, *, progress: bool = False, options: Options | None = None) -> LoadSummary:
    """Makes the cache nodes fetch a file, a directory, the files of a pattern, or a list of files, and waits for that.

    The data does not pass through this process. Hidden files of a directory are left out, as in a dataset. Local
    files are only counted.

    >>> millpond.write(f"{url}/train/a", b"0123456789")
    >>> millpond.load(f"{url}/train")
    LoadSummary(files=1, bytes=10, fetched_blocks=1, blocks_without_room=0)
    """
    files = find_files(source, options)
    total, fetched, without_room = sum(map(files.size, range(len(files)))), 0, 0
    with progress_bar(progress, "Loading", total, "B") as advance:
        for call, size in _started_ahead(files, _batches(files)):
            _, batch_fetched, batch_without_room = call.wait() if call else (0, 0, 0)
            fetched += batch_fetched
            without_room += batch_without_room
            advance(size)
    return LoadSummary(len(files), total, fetched, without_room)


def _batches(files: FileList) -> Iterator[list[Part]]:
    batch: list[Part] = []
    batch_size = 0
    for index in range(len(files)):
        size = files.size(index)
        for offset in range(0, size, _BATCH_BYTES):
            batch.append((index, offset, min(size - offset, _BATCH_BYTES)))
            batch_size += batch[-1][2]
            if len(batch) == _BATCH_FILES or batch_size >= _BATCH_BYTES:
                yield batch
                batch, batch_size = [], 0
    yield batch


def _started_ahead(
    files: FileList, batches: Iterable[list[Part]]
) -> Iterator[tuple[_native.Call[tuple[int, int, int]] | None, int]]:
    """Yields the call and the bytes of each batch, while the next few are under way."""
    started: collections.deque[tuple[_native.Call[tuple[int, int, int]] | None, int]] = collections.deque()
    for batch in batches:
        started.append((files.begin_load(batch), sum(length for _, _, length in batch)))
        if len(started) > _BATCHES_AHEAD:
            yield started.popleft()
    yield from started
