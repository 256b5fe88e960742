"""The sampler that tells the cache its order."""

from collections.abc import Iterator, Mapping
from typing import Any

import torch.utils.data

from millpond.torch._ahead import LoadAhead, parse_distance
from millpond.torch._order import Order
from millpond.torch._subset import AnyDataset, as_dataset

# Samples between two looks at how far ahead the cache is.
_STEP = 64


class PrefetchSampler(torch.utils.data.Sampler[int]):
    """A `DistributedSampler` that has the cache nodes fetch the next `ahead` bytes of its order before they are read.

    It takes the same arguments, and for a `FileDataset` gives the same order. It also works without a process group.
    Call `set_epoch` before each epoch.

    >>> for number in range(6):
    ...     millpond.write(f"{url}/train/{number}.txt", b"text")
    >>> sampler = millpond.torch.PrefetchSampler(millpond.torch.FileDataset(f"{url}/train"), seed=7)
    >>> list(sampler)
    [3, 0, 1, 5, 2, 4]
    >>> sampler.set_epoch(1)
    >>> list(sampler)
    [3, 4, 0, 2, 5, 1]
    """

    def __init__(
        self,
        dataset: AnyDataset,
        num_replicas: int | None = None,
        rank: int | None = None,
        shuffle: bool = True,
        seed: int = 0,
        drop_last: bool = False,
        *,
        ahead: int | str = "1GiB",
    ) -> None:
        self.dataset = as_dataset(dataset)
        self.epoch = 0
        self._order = Order.of(self.dataset, shuffle, seed, rank, num_replicas, drop_last)
        self._distance = parse_distance(ahead)
        # The position at which the next pass begins, and that of the present pass.
        self._start = 0
        self._position = 0

    def __repr__(self) -> str:
        order = self._order
        return (
            f"<PrefetchSampler of {len(self):,} samples, epoch {self.epoch}, rank {order.rank} of {order.num_replicas}>"
        )

    def __len__(self) -> int:
        return len(self._order)

    def __iter__(self) -> Iterator[int]:
        # This runs at the first `next`, since DataLoader makes an iterator that it never uses.
        start, self._start = self._start, 0
        self._position = start
        order = self._order.indexes(self.epoch, self.dataset._groups())
        ahead = LoadAhead(self.dataset, order, self._distance, self._order.num_replicas)
        for first in range(start, len(order), _STEP):
            ahead.advance(first)
            for index in order[first : first + _STEP].tolist():
                self._position += 1
                yield index

    def set_epoch(self, epoch: int) -> None:
        """Chooses the order of the next pass. A loaded position stays if it belongs to this epoch."""
        if epoch != self.epoch:
            self.epoch, self._start, self._position = epoch, 0, 0

    def state_dict(self) -> dict[str, Any]:
        """Returns the epoch and the samples handed out so far.

        Workers ask for samples ahead of the training loop. `millpond.torch.DataLoader` and torchdata's
        `StatefulDataLoader` count only those that have reached it.
        """
        return self._order.state(self.epoch, self._position)

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Makes the next pass go on where `state` was saved."""
        self.epoch, self._start = self._order.check(state)
        self._position = self._start
