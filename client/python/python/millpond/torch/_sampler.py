"""The sampler that tells the cache its order."""

from collections.abc import Iterator
from typing import Any

import torch.utils.data

from millpond.torch._ahead import LoadAhead, parse_distance
from millpond.torch._epochs import Epochs
from millpond.torch._frameworks import find_caller
from millpond.torch._order import Order
from millpond.torch._subset import AnyDataset, as_dataset

# Samples between two looks at how far ahead the cache is.
_STEP = 64


# Lightning and Ray divide the samples of any sampler that is no DistributedSampler.
class PrefetchSampler(Epochs, torch.utils.data.DistributedSampler[int]):
    """A `DistributedSampler` that has the cache nodes fetch the next `ahead` bytes of its order before they are read.

    It takes the same arguments, and for a `FileDataset` gives the same order. It can be made before the process
    group, and works without one. Call `set_epoch` before each epoch.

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
        self.shuffle, self.seed, self.drop_last = bool(shuffle), seed, drop_last
        # The constructor of DistributedSampler needs the process group.
        Epochs.__init__(self, Order(self.dataset, self.shuffle, seed, rank, num_replicas, drop_last))
        self._distance = parse_distance(ahead)

    def __repr__(self) -> str:
        return f"<PrefetchSampler of {len(self):,} samples for each of {self.num_replicas} ranks, epoch {self.epoch}>"

    @property
    def num_replicas(self) -> int:  # type: ignore[override]
        return self._order.ranks(find_caller())

    @property
    def rank(self) -> int:  # type: ignore[override]
        return self._order.rank(find_caller())

    @property
    def num_samples(self) -> int:  # type: ignore[override]
        return len(self)

    @property
    def total_size(self) -> int:  # type: ignore[override]
        return len(self) * self.num_replicas

    def __iter__(self) -> Iterator[int]:
        # This runs at the first `next`, since DataLoader makes an iterator that it never uses.
        caller = find_caller()
        rank, start = self._order.rank(caller), self._begin_pass(caller)
        order = self._order.indexes(start, rank)
        ahead = LoadAhead(self._order.dataset, order, self._distance, self._order.ranks(caller))
        for first in range(start.position, len(order), _STEP):
            ahead.advance(first)
            for index in order[first : first + _STEP].tolist():
                self._count += self._pass is start
                yield index

    def state_dict(self) -> dict[str, Any]:
        """Returns the epoch and the samples handed out so far.

        Workers ask for samples ahead of the training loop. `millpond.torch.DataLoader` and torchdata's
        `StatefulDataLoader` count only those that have reached it.
        """
        return self._order.state(self._handed_out(), find_caller())
