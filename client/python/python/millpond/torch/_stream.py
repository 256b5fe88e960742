"""The iterable form of a dataset."""

import os
import weakref
from collections.abc import Iterator, Mapping
from typing import Any

import torch.utils.data

from millpond.torch._ahead import LoadAhead, parse_distance
from millpond.torch._epochs import Epochs
from millpond.torch._frameworks import Caller, find_caller
from millpond.torch._order import Order, Progress, job_ranks
from millpond.torch._subset import AnyDataset, as_dataset

# Samples that a worker reads at a time, whatever the size of a batch.
_STEP = 64
# Changes of the number of ranks within one epoch.
_MAX_STAGES = 1024


class IterableDataset(Epochs, torch.utils.data.IterableDataset[Any]):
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
        super().__init__(Order(self.dataset, bool(shuffle), seed, rank, num_replicas, drop_last))
        self._distance = parse_distance(ahead)
        # The start of the next pass for workers. Shared, so that persistent workers see changes.
        self._shared, self._owner = torch.empty(0, device="cpu"), 0
        # What the process that started this worker knew at that time, and the passes since then.
        self._parent, self._passes = Caller(), 0
        # The start of the pass in a state that was loaded into a worker, and the count of that worker.
        self._worker_state: tuple[Progress, int] | None = None
        self._publish()
        _streams[id(self)] = self

    def __getstate__(self) -> dict[str, Any]:
        self._prepare_workers()
        return vars(self)

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, _owner=0)
        _streams[id(self)] = self

    def __repr__(self) -> str:
        return f"<IterableDataset in batches of {self.batch_size}, epoch {self.epoch}, of {self.dataset!r}>"

    def __len__(self) -> int:
        return self._order.share(self._order.ranks(self._caller()))

    def __iter__(self) -> Iterator[Any]:
        caller, worker = self._caller(), torch.utils.data.get_worker_info()
        number, workers = (worker.id, worker.num_workers) if worker else (0, 1)
        rank, ranks = self._order.rank(caller), self._order.ranks(caller)
        if worker:
            self._begin_worker_pass(caller)
        else:
            self._begin_pass(caller)
        order = self._order.indexes(self._pass, rank)
        # The turns of all workers are counted from the same start.
        counts = torch.arange(self._count, max(len(order) - self._pass.position, self._count), device="cpu")
        counts = counts[counts // (caller.batch_size or self.batch_size) % workers == number]
        order = order[self._pass.position + counts]
        return self._samples(order, counts, LoadAhead(self.dataset, order, self._distance // workers, ranks * workers))

    def _samples(self, order: torch.Tensor, counts: torch.Tensor, ahead: LoadAhead) -> Iterator[Any]:
        step = min(_STEP, max(self.batch_size, 8))
        following = self.dataset._begin_samples(order[:step].tolist())
        for first in range(0, len(order), step):
            ahead.advance(first)
            samples = following()
            following = self.dataset._begin_samples(order[first + step : first + 2 * step].tolist())
            for count, sample in zip(counts[first : first + step].tolist(), samples, strict=True):
                if self._pass.stages:
                    self._count = count + 1
                yield sample

    def state_dict(self) -> dict[str, Any]:
        """Returns the epoch and the samples that this process has handed out.

        With workers, use the state of `millpond.torch.DataLoader` or of torchdata's `StatefulDataLoader`.
        """
        return {**self._order.state(self._handed_out(), self._caller()), "start": self._pass.position}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Makes the next pass go on where `state` was saved. With workers, every pass does until the epoch changes."""
        if not torch.utils.data.get_worker_info():
            super().load_state_dict(state)
            return
        reached, ranks = self._order.check(state), self._order.ranks(self._caller())
        if state["num_replicas"] != ranks:
            raise ValueError(
                f"the state was saved with num_replicas={state['num_replicas']}, but it is {ranks} now, and a worker "
                "does not know how far the others had come; use millpond.torch.DataLoader to change the ranks"
            )
        self._worker_state = (reached.at(state["start"]), reached.position - state["start"])

    def _caller(self) -> Caller:
        caller = find_caller()
        # Accelerate divides a stream either in the workers or in the process that starts them.
        is_in_parent = torch.utils.data.get_worker_info() and not (caller.divides and caller.batch_size)
        return self._parent if is_in_parent else caller

    def _begin_worker_pass(self, caller: Caller) -> None:
        is_chosen, epoch, stages = self._shared[0].tolist()
        start = Progress(
            epoch, tuple((ranks, position) for ranks, position, _ in self._shared[1 : 1 + stages].tolist())
        )
        if not is_chosen and caller.epoch is not None:
            start = Progress(caller.epoch + self._passes)
        self._pass, self._count = self._worker_state or (start.with_ranks(self._order.ranks(caller)), 0)
        self._worker_state, self._passes = None, self._passes + 1

    def set_epoch(self, epoch: int) -> None:
        """Chooses the order of the next pass. A loaded position stays if it belongs to this epoch."""
        super().set_epoch(epoch)
        self._publish()

    def _begin_at(self, start: Progress) -> None:
        super()._begin_at(start)
        self._publish()

    def _publish(self) -> None:
        if self._owner != os.getpid():
            # Ranks that were forked or spawned from one process must not share the memory.
            self._shared = torch.zeros(1 + _MAX_STAGES, 3, dtype=torch.int64, device="cpu").share_memory_()
            self._owner = os.getpid()
        start = self._start
        rows = [(self._choices > 0, start.epoch, len(start.stages)), *((*stage, 0) for stage in start.stages)]
        self._shared[: len(rows)] = torch.tensor(rows, device="cpu")

    def _prepare_workers(self) -> None:
        """Records what a new worker cannot find out. It may have neither the process group nor the call stack."""
        if not torch.utils.data.get_worker_info():
            self._parent = find_caller()
            self._parent.ranks = self._parent.ranks or job_ranks()
            self._publish()


def _prepare_fork() -> None:
    for stream in list(_streams.values()):
        stream._prepare_workers()


_streams: "weakref.WeakValueDictionary[int, IterableDataset]" = weakref.WeakValueDictionary()
os.register_at_fork(before=_prepare_fork)
