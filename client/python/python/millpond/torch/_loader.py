"""A DataLoader that can be resumed in the middle of an epoch."""

import contextlib
import itertools
from collections.abc import Iterator, Mapping
from typing import Any

import torch.utils.data

from millpond.torch._frameworks import count_batches, find_caller
from millpond.torch._order import Progress
from millpond.torch._sampler import PrefetchSampler
from millpond.torch._stream import IterableDataset
from millpond.torch._subset import AnyDataset


class DataLoader(torch.utils.data.DataLoader[Any]):
    """PyTorch's DataLoader with a `PrefetchSampler`, and with a state that counts the batches it has delivered.

    `dataset` is a dataset of this module, or a `Subset` of one. Each pass is an epoch with another order. All other
    arguments are PyTorch's. The state is the same for all ranks, and holds for any number of ranks and workers.

    >>> for number in range(6):
    ...     millpond.write(f"{url}/train/{number}.txt", b"text")
    >>> dataset = millpond.torch.FileDataset(f"{url}/train")
    >>> loader = millpond.torch.DataLoader(dataset, batch_size=2, shuffle=True, seed=7)
    >>> next(iter(loader))["name"]
    ['3.txt', '0.txt']
    >>> resumed = millpond.torch.DataLoader(dataset, batch_size=2, shuffle=True, seed=7)
    >>> resumed.load_state_dict(loader.state_dict())
    >>> [batch["name"] for batch in resumed]
    [['1.txt', '5.txt'], ['2.txt', '4.txt']]
    """

    def __init__(
        self,
        dataset: AnyDataset | IterableDataset,
        batch_size: int | None = 1,
        shuffle: bool = False,
        sampler: PrefetchSampler | None = None,
        *,
        seed: int = 0,
        **arguments: Any,
    ) -> None:
        # To predict, Lightning makes the loader again, with a wrapper around its BatchSampler.
        batches = arguments.get("batch_sampler")
        inner = getattr(batches, "_batch_sampler", None)
        if type(inner) is torch.utils.data.BatchSampler and isinstance(inner.sampler, PrefetchSampler):
            sampler, seed, self._step, self._drops = inner.sampler, 0, inner.batch_size, inner.drop_last
        elif batches is None and arguments.get("in_order", True):
            self._step, self._drops = batch_size or 1, bool(arguments.get("drop_last"))
        else:
            raise ValueError("a resumable loader needs its own order; use PyTorch's for batch_sampler and in_order")
        if (shuffle or seed) and (sampler is not None or isinstance(dataset, IterableDataset)):
            raise ValueError("the sampler or the IterableDataset sets the order, so pass shuffle and seed to that")
        self._source: PrefetchSampler | IterableDataset
        if isinstance(dataset, IterableDataset):
            if dataset.batch_size != (batch_size or 1):
                raise ValueError(f"batch_size is {batch_size}, but that of the IterableDataset is {dataset.batch_size}")
            self._source = dataset
        elif sampler is None:
            self._source = sampler = PrefetchSampler(dataset, shuffle=shuffle, seed=seed)
        elif isinstance(sampler, PrefetchSampler):
            self._source = sampler
        else:
            raise TypeError(f"the sampler must be a PrefetchSampler, not a {type(sampler).__name__}")
        super().__init__(dataset, batch_size, sampler=sampler if batches is None else None, **arguments)
        if isinstance(dataset, IterableDataset):
            # Lightning tells the epoch only to the sampler.
            self.sampler.set_epoch = dataset.set_epoch  # type: ignore[attr-defined]
        # The samples and the batches that the training loop has got in this pass, and whether that was all.
        self._delivered: Progress | None = None
        self._batches, self._is_complete = 0, False
        # The choices of an epoch until this pass began.
        self._choices = 0

    def __repr__(self) -> str:
        at = self._progress()
        place = f"sample {at.position:,} of epoch {at.epoch}"
        return f"<DataLoader at {place}, {self.num_workers} workers, of {self.dataset!r}>"

    def __iter__(self) -> Iterator[Any]:  # type: ignore[override]
        return self._count(*self._begin_pass())

    def _begin_pass(self) -> tuple[Progress, Iterator[Any]]:
        source, caller = self._source, find_caller()
        # An unknown share is reported here, and not by a worker.
        source._order.rank(caller)
        source._follow(caller)
        # A loop that leaves each pass early must not get the same samples again. A look at one batch is no epoch.
        is_abandoned = self._batches > 1 and not self._is_complete and self._choices == source._choices
        start = source._start if source._loaded else Progress(source.epoch + is_abandoned)
        start = start.with_ranks(source._order.ranks(caller))
        source._loaded, source._is_in_copied_loader = None, False
        self._choices = source._choices = source._choices + 1
        source._begin_at(start)
        self._delivered, self._batches, self._is_complete = start, 0, False
        # PyTorch draws the seed of the workers on the default device. On `meta` it would have no value.
        with torch.device("cpu") if torch.empty(()).is_meta else contextlib.nullcontext():
            return start, super().__iter__()

    def _count(self, start: Progress, batches: Iterator[Any]) -> Iterator[Any]:
        source = self._source
        # Lightning makes the iterator before it sets the epoch.
        if source._loaded or source.epoch != start.epoch:
            start, batches = self._begin_pass()
        end = source._order.end(start)
        left = count_batches(max(end - start.position, 0), self._step, self._drops)
        for number, batch in enumerate(itertools.islice(batches, left), 1):
            self._batches, self._is_complete = number, number == left
            self._delivered = start.at(end if self._is_complete else start.position + number * self._step)
            # A loop that counts the batches never asks for one more.
            if self._is_complete and source.epoch == start.epoch:
                source._begin_at(Progress(start.epoch + 1))
            yield batch
        if not left and source.epoch == start.epoch:
            source._begin_at(Progress(start.epoch + 1))
        self._delivered = None

    def _progress(self) -> Progress:
        source, delivered = self._source, self._delivered
        if source._loaded or not delivered:
            return source._loaded or Progress(source.epoch)
        # The program may have called `set_epoch` of the sampler or dataset itself.
        is_current = self._choices == source._choices if self._is_complete else delivered.epoch == source.epoch
        return delivered if is_current else Progress(source.epoch)

    @property
    def epoch(self) -> int:
        """The epoch of the next batch."""
        return self._source.epoch

    def set_epoch(self, epoch: int) -> None:
        """Chooses the order of the next pass. A loaded position stays if it belongs to this epoch."""
        self._source.set_epoch(epoch)

    def state_dict(self) -> dict[str, Any]:
        """Returns the epoch, and how many of its samples were delivered."""
        if self._source._is_in_copied_loader:
            raise RuntimeError(
                "Accelerate runs a copy of this loader, so this one has counted no batches; do not pass it to "
                "prepare(), since it divides the samples itself, or resume with Accelerate's skip_first_batches"
            )
        return self._source._order.state(self._progress(), find_caller())

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Makes the next pass go on with the samples that no rank had got when `state` was saved."""
        source = self._source
        source.load_state_dict(state)
        if source._start.position and source._start.position >= source._order.end(source._start):
            source._begin_at(Progress(source.epoch + 1))
