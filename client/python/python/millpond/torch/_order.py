"""The order of the samples in an epoch. It depends on the seed, the epoch and the rank, and never on the workers."""

import dataclasses
from collections.abc import Mapping
from typing import Any

import torch
import torch.distributed

from millpond.torch._dataset import Dataset, Groups


@dataclasses.dataclass(frozen=True)
class Order:
    """The rule for the order of all epochs of one rank."""

    length: int
    shuffle: bool
    seed: int
    rank: int
    num_replicas: int
    drop_last: bool

    @classmethod
    def of(
        cls, dataset: Dataset, shuffle: bool, seed: int, rank: int | None, num_replicas: int | None, drop_last: bool
    ) -> "Order":
        """Returns the rule for `dataset`. By default, the ranks are those of the process group, if there is one."""
        is_distributed = torch.distributed.is_available() and torch.distributed.is_initialized()
        if num_replicas is None:
            num_replicas = torch.distributed.get_world_size() if is_distributed else 1
        if rank is None:
            rank = torch.distributed.get_rank() if is_distributed and num_replicas > 1 else 0
        if not 0 <= rank < num_replicas:
            raise ValueError(f"rank must be from 0 to {num_replicas - 1}, not {rank}")
        return cls(len(dataset), bool(shuffle), seed, rank, num_replicas, drop_last)

    def __len__(self) -> int:
        """Returns the samples of each rank. All ranks have as many, so that none waits for another at the end."""
        return self.length // self.num_replicas if self.drop_last else -(-self.length // self.num_replicas)

    def indexes(self, epoch: int, groups: Groups | None) -> torch.Tensor:
        """Returns the samples of this rank. Without `groups` they are those of PyTorch's `DistributedSampler`."""
        generator = torch.Generator().manual_seed(self.seed + epoch)
        if not self.shuffle:
            order = torch.arange(self.length)
        elif groups is None:
            order = torch.randperm(self.length, generator=generator)
        else:
            order = self._mix_groups(groups, generator)
        total = len(self) * self.num_replicas
        if total > self.length:
            order = order.repeat(-(-total // self.length))
        if groups is None:
            return order[self.rank : total : self.num_replicas].contiguous()
        # A rank gets a run of the order, so that it needs only its own groups.
        return order[self.rank * len(self) : (self.rank + 1) * len(self)].clone()

    def _mix_groups(self, groups: Groups, generator: torch.Generator) -> torch.Tensor:
        """Shuffles the groups, and then the samples of each few of them."""
        bounds, windows = [*groups.firsts, self.length], [torch.arange(0)]
        shuffled = torch.randperm(len(groups.firsts), generator=generator).tolist()
        for first in range(0, len(shuffled), groups.at_once):
            mixed = shuffled[first : first + groups.at_once]
            positions = torch.cat([torch.arange(bounds[group], bounds[group + 1]) for group in mixed])
            windows.append(positions[torch.randperm(len(positions), generator=generator)])
        return torch.cat(windows) if groups.samples is None else groups.samples[torch.cat(windows)]

    def state(self, epoch: int, position: int) -> dict[str, Any]:
        """Returns the state after `position` samples of `epoch`. It is the same for all ranks."""
        rule = {name: value for name, value in dataclasses.asdict(self).items() if name != "rank"}
        return {"epoch": epoch, "position": position, **rule}

    def check(self, state: Mapping[str, Any]) -> tuple[int, int]:
        """Returns the epoch and position of `state`, if it was saved under the same rule."""
        for name, value in self.state(state["epoch"], state["position"]).items():
            if state[name] != value:
                raise ValueError(
                    f"the state was saved with {name}={state[name]}, but it is {value} now, so the order would differ; "
                    f"use the same {name}, or begin a new epoch with set_epoch"
                )
        return state["epoch"], state["position"]
