"""The iterable form of a data set."""

from collections.abc import Iterator, Mapping
from typing import Any

import torch.utils.data

from millpond.torch._ahead import LoadAhead, parse_distance
from millpond.torch._order import Order
from millpond.torch._subset import AnyDataset, as_dataset

# Samples that a worker reads at a time, whatever the size of a batch.
_STEP = 64


class IterableDataset(torch.utils.data.IterableDataset[Any]):
    """The samples of a `FileDataset`, `TarDataset` or `ParquetDataset` as a stream, divided among ranks and workers.

    `batch_size` must be that of the DataLoader, or 1 if it has none. The workers then take whole batches in turn, and
    the order is that of a `PrefetchSampler` with the other arguments, for any number of workers.

    >>> for number in range(6):
    ...     millpond.write(f"{url}/train/{number}.txt", b"text")
    >>> files = millpond.torch.FileDataset(f"{url}/train")
    >>> stream = millpond.torch.IterableDataset(files, batch_size=4, shuffle=True, seed=7)
    >>> [batch["name"] for batch in torch.utils.data.DataLoader(stream, batch_size=4)]
    [['3.txt', '0.txt', '1.txt', '5.txt'], ['2.txt', '4.txt']]
    """

    def __init__(
        self,
        dataset: AnyDataset,
        *,
        batch_size: int,
        shuffle: bool = False,
        seed: int = 0,
        num_replicas: int | None = None,
        rank: int | None = None,
        drop_last: bool = False,
        ahead: int | str = "1GiB",
    ) -> None:
        if batch_size < 1:
            raise ValueError(f"batch_size must be at least 1, not {batch_size}")
        self.dataset = as_dataset(dataset)
        self.batch_size = batch_size
        self._order = Order.of(self.dataset, shuffle, seed, rank, num_replicas, drop_last)
        self._distance = parse_distance(ahead)
        # The epoch, and the position at which its batches begin. Shared, so that persistent workers see changes.
        self._shared = torch.zeros(2, dtype=torch.int64).share_memory_()
        # The position behind the last sample that this process has handed out.
        self._position = 0
        # A state that was loaded into a worker, for its next pass alone.
        self._worker_state: tuple[int, int, int] | None = None
        self._pass = (0, 0)

    def __repr__(self) -> str:
        return f"<IterableDataset in batches of {self.batch_size}, epoch {self.epoch}, of {self.dataset!r}>"

    def __len__(self) -> int:
        return len(self._order)

    @property
    def epoch(self) -> int:
        return int(self._shared[0])

    def __iter__(self) -> Iterator[Any]:
        epoch, start = self._shared.tolist()
        epoch, start, self._position = self._worker_state or (epoch, start, start)
        self._worker_state, self._pass = None, (epoch, start)
        worker = torch.utils.data.get_worker_info()
        number, workers = (worker.id, worker.num_workers) if worker else (0, 1)
        if not worker:
            self._shared[1] = 0
        order = self._order.indexes(epoch, self.dataset._groups())
        positions = torch.arange(self._position, len(order))
        positions = positions[(positions - start) // self.batch_size % workers == number]
        return self._samples(order[positions], positions, workers)

    def _samples(self, order: torch.Tensor, positions: torch.Tensor, workers: int) -> Iterator[Any]:
        ahead = LoadAhead(self.dataset, order, self._distance // workers, self._order.num_replicas * workers)
        step = min(_STEP, max(self.batch_size, 8))
        following = self.dataset._begin_samples(order[:step].tolist())
        for first in range(0, len(order), step):
            ahead.advance(first)
            samples = following()
            following = self.dataset._begin_samples(order[first + step : first + 2 * step].tolist())
            for position, sample in zip(positions[first : first + step].tolist(), samples, strict=True):
                self._position = position + 1
                yield sample

    def set_epoch(self, epoch: int) -> None:
        """Chooses the order of the next pass. A loaded position stays if it belongs to this epoch."""
        if epoch != self.epoch:
            self._begin_at(epoch, 0)

    def state_dict(self) -> dict[str, Any]:
        """Returns the epoch and the samples that this process has handed out.

        With workers, use the state of `millpond.torch.DataLoader` or of torchdata's `StatefulDataLoader`.
        """
        epoch, start = self._pass
        return {**self._order.state(epoch, self._position), "start": start}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Makes the next pass go on where `state` was saved. With workers, every pass does until the epoch changes."""
        epoch, position = self._order.check(state)
        if torch.utils.data.get_worker_info():
            # The other workers have states of their own, and the turns of all are counted from the same start.
            self._worker_state = (epoch, state["start"], position)
        else:
            self._begin_at(epoch, position)

    def _begin_at(self, epoch: int, position: int) -> None:
        self._shared.copy_(torch.tensor([epoch, position]))
        self._pass, self._position = (epoch, position), position
