"""Has the cache nodes fetch the samples of an epoch ahead of their readers."""

from __future__ import annotations

import collections
import dataclasses

import torch

from millpond import _native
from millpond._file_lists import Part
from millpond.torch._dataset import Dataset

# A request to the nodes covers at most so many samples, and about so many bytes.
_STEP_SAMPLES = 256
_STEP_BYTES = 64 << 20
# Most samples ahead of the reader. Finding their parts takes its time too.
_MOST_SAMPLES = 16384
# Parts that are remembered as requested, because the next samples may share them.
_REMEMBERED = 4096


def parse_distance(ahead: int | str) -> int:
    return _native.parse_size("ahead", str(ahead))


@dataclasses.dataclass
class _Request:
    end: int
    """The position in the order behind its last sample."""
    size: int
    call: _native.Call[tuple[int, int, int]] | None
    """The nodes fetch for as long as this is kept. Its failures are left to the reader, who meets them too."""


class LoadAhead:
    """Keeps about `distance` bytes of `order` requested ahead of its reader, but no more than fits into the cache."""

    def __init__(self, dataset: Dataset, order: torch.Tensor, distance: int, readers: int) -> None:
        self._dataset = dataset
        self._order = order
        # Blocks that are fetched too early would evict each other before they are read.
        self._distance = min(distance, dataset._files.cache_capacity() // (4 * readers)) if distance else 0
        self._ahead: collections.deque[_Request] = collections.deque()
        # Workers are a few batches behind the sampler, so these are still of use.
        self._passed: collections.deque[_Request] = collections.deque(maxlen=8)
        self._known: dict[Part, None] = {}
        self._requested = 0

    def advance(self, position: int) -> None:
        """Records that the reader has come to `position`, and requests what is within the distance now."""
        while self._ahead and self._ahead[0].end <= position:
            self._passed.append(self._ahead.popleft())
        self._requested = max(self._requested, position)
        limit = min(len(self._order), position + _MOST_SAMPLES)
        while self._requested < limit and sum(request.size for request in self._ahead) < self._distance:
            self._ahead.append(self._request())

    def _request(self) -> _Request:
        files, parts, size = self._dataset._files, [], 0
        for index in self._order[self._requested : self._requested + _STEP_SAMPLES].tolist():
            self._requested += 1
            part = self._dataset._part(index)
            if part in self._known:
                continue
            self._known[part] = None
            file, offset, length = part
            length = min(length, files.size(file) - offset, self._distance)
            parts.append((file, offset, length))
            size += length
            if size >= min(_STEP_BYTES, self._distance):
                break
        if len(self._known) > 2 * _REMEMBERED:
            self._known = dict.fromkeys(list(self._known)[-_REMEMBERED:])
        return _Request(self._requested, size, files.begin_load(parts) if parts else None)
