"""A DataLoader that can be resumed in the middle of an epoch."""

from collections.abc import Iterator, Mapping
from typing import Any

import torch.utils.data

from millpond.torch._sampler import PrefetchSampler
from millpond.torch._stream import IterableDataset
from millpond.torch._subset import AnyDataset


class DataLoader(torch.utils.data.DataLoader[Any]):
    """PyTorch's DataLoader with a `PrefetchSampler`, and with a state that counts the batches it has delivered.

    `dataset` is a data set of this module, or a `Subset` of one. Each complete pass ends an epoch, so the next one has
    another order. All other arguments are PyTorch's. The state holds for any number of workers, and is the same for all
    ranks.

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
        if not arguments.get("in_order", True) or arguments.get("batch_sampler") is not None:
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
        super().__init__(dataset, batch_size, sampler=sampler, **arguments)
        # The epoch, and its samples that the training loop has got.
        self._delivered = (self._source.epoch, 0)
        self._is_resumed = False

    def __repr__(self) -> str:
        epoch, position = self._progress()
        return f"<DataLoader at sample {position:,} of epoch {epoch}, {self.num_workers} workers, of {self.dataset!r}>"

    def __iter__(self) -> Iterator[Any]:  # type: ignore[override]
        epoch, position = self._progress()
        self._delivered, self._is_resumed = (epoch, position if self._is_resumed else 0), False
        self._source.load_state_dict(self.state_dict())
        return self._count(super().__iter__(), *self._delivered)

    def _count(self, batches: Iterator[Any], epoch: int, position: int) -> Iterator[Any]:
        for batch in batches:
            position = min(position + (self.batch_size or 1), len(self._source))
            self._delivered = (epoch, position)
            yield batch
        if self._source.epoch == epoch:
            self.set_epoch(epoch + 1)

    def _progress(self) -> tuple[int, int]:
        # The program may have called `set_epoch` of the sampler or data set itself.
        epoch = self._source.epoch
        return self._delivered if self._delivered[0] == epoch else (epoch, 0)

    @property
    def epoch(self) -> int:
        """The epoch of the present pass, or of the next one."""
        return self._source.epoch

    def set_epoch(self, epoch: int) -> None:
        """Chooses the order of the next pass. A loaded position stays if it belongs to this epoch."""
        self._source.set_epoch(epoch)
        self._delivered = self._progress()

    def state_dict(self) -> dict[str, Any]:
        """Returns the epoch, and how many of its samples were delivered."""
        return self._source._order.state(*self._progress())

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Makes the next pass go on with the batch after the last one that was delivered before `state` was saved."""
        self._source.load_state_dict(state)
        self._delivered, self._is_resumed = (state["epoch"], state["position"]), True
