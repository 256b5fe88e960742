"""The order of the samples in an epoch. It depends on the seed, the epoch and the rank, and never on the workers."""

import dataclasses
import functools
import os
from collections.abc import Mapping
from typing import Any

import torch
import torch.distributed

from millpond.torch._dataset import Dataset, Groups
from millpond.torch._frameworks import Caller


@dataclasses.dataclass(frozen=True)
class Progress:
    """A point in an epoch. It is the same for all ranks."""

    epoch: int = 0
    stages: tuple[tuple[int, int], ...] = ()
    """A number of ranks, and the samples that each has had. The next stage divides the samples that are left."""

    @property
    def position(self) -> int:
        return self.stages[-1][1] if self.stages else 0

    def with_ranks(self, ranks: int) -> "Progress":
        """Returns the same point, with a last stage of so many ranks."""
        stages = tuple(stage for stage in self.stages if stage[1])
        return Progress(self.epoch, stages if stages and stages[-1][0] == ranks else (*stages, (ranks, 0)))

    def at(self, position: int) -> "Progress":
        """Returns another point of the last stage."""
        return Progress(self.epoch, (*self.stages[:-1], (self.stages[-1][0], position)))


def job_ranks() -> tuple[int, int] | None:
    """Returns the rank and the size of the process group, or else those that a launcher such as torchrun has set."""
    if torch.distributed.is_available() and torch.distributed.is_initialized():
        return torch.distributed.get_rank(), torch.distributed.get_world_size()
    if os.environ.get("RANK", "").isdigit() and _launched_ranks():
        return int(os.environ["RANK"]), _launched_ranks()
    return None


def _launched_ranks() -> int:
    size = os.environ.get("WORLD_SIZE", "")
    return int(size) if size.isdigit() else 0


@dataclasses.dataclass(frozen=True)
class Order:
    """The rule for the order of all epochs. Ranks that were not given are found at each use."""

    dataset: Dataset
    shuffle: bool
    seed: int
    given_rank: int | None
    given_ranks: int | None
    drop_last: bool

    def __post_init__(self) -> None:
        if self.given_ranks is not None:
            _check_rank(self.given_rank or 0, self.given_ranks)

    def ranks(self, caller: Caller) -> int:
        """Returns the number of shares."""
        if not caller.divides:
            return self.given_ranks or (caller.ranks or job_ranks() or (0, 1))[1]
        if (self.given_ranks or 1) > 1:
            raise ValueError(
                "Accelerate would divide the share of this rank again; leave out num_replicas and rank, "
                "or do not pass the loader to prepare()"
            )
        return 1

    def rank(self, caller: Caller) -> int:
        """Returns the share of this process."""
        ranks, job = self.ranks(caller), caller.ranks or job_ranks()
        if caller.divides or self.given_ranks == 1:
            return 0
        is_given = self.given_rank is not None and self.given_ranks is not None
        if not is_given and not job and (expected := max(ranks, _launched_ranks())) > 1:
            raise RuntimeError(
                f"this process is one of {expected} ranks, but its share is unknown; "
                "call torch.distributed.init_process_group before the first batch, or pass num_replicas and rank"
            )
        return _check_rank((job or (0, 1))[0] if self.given_rank is None else self.given_rank, ranks)

    def share(self, ranks: int, samples: int | None = None) -> int:
        """Returns the samples of each rank. All ranks have as many, so that none waits for another at the end."""
        samples = len(self.dataset) if samples is None else samples
        return samples // ranks if self.drop_last else -(-samples // ranks)

    def end(self, progress: Progress) -> int:
        """Returns the position at which the last stage ends."""
        samples = len(self._rest(_range(len(self.dataset)), progress)) if progress.stages[:-1] else None
        return self.share(progress.stages[-1][0], samples)

    def indexes(self, progress: Progress, rank: int) -> torch.Tensor:
        """Returns the samples of a rank in the last stage. For files, a first stage is as in `DistributedSampler`."""
        generator, groups = torch.Generator().manual_seed(self.seed + progress.epoch), self.dataset._groups()
        if not self.shuffle:
            order = _range(len(self.dataset))
        elif groups is None:
            order = _shuffled(len(self.dataset), generator)
        else:
            order = self._mix_groups(groups, generator)
        order = self._rest(order, progress)
        return order[self._places(len(order), progress.stages[-1][0])[rank] % max(len(order), 1)]

    def _places(self, samples: int, ranks: int) -> torch.Tensor:
        """Returns a row for each rank with its places in an order. Places behind the end are padding."""
        share = self.share(ranks, samples)
        places = _range(share * ranks)
        # With groups, a rank gets a run of the order, so that it needs only its own groups.
        return places.view(share, ranks).T if self.dataset._groups() is None else places.view(ranks, share)

    def _rest(self, order: torch.Tensor, progress: Progress) -> torch.Tensor:
        """Returns `order` without the samples of the stages before the last one."""
        for ranks, position in progress.stages[:-1]:
            taken = self._places(len(order), ranks)[:, :position]
            is_left = torch.ones(len(order), dtype=torch.bool, device="cpu")
            is_left[taken[taken < len(order)]] = False
            order = order[is_left]
        return order

    def _mix_groups(self, groups: Groups, generator: torch.Generator) -> torch.Tensor:
        """Shuffles the groups, and then the samples of each few of them."""
        bounds, windows = [*groups.firsts, len(self.dataset)], [_range(0)]
        shuffled = _shuffled(len(groups.firsts), generator).tolist()
        for first in range(0, len(shuffled), groups.at_once):
            mixed = shuffled[first : first + groups.at_once]
            positions = torch.cat([torch.arange(bounds[group], bounds[group + 1], device="cpu") for group in mixed])
            windows.append(positions[_shuffled(len(positions), generator)])
        return torch.cat(windows) if groups.samples is None else groups.samples[torch.cat(windows)]

    def state(self, progress: Progress, caller: Caller) -> dict[str, Any]:
        """Returns `progress` with all that the order depends on."""
        stages = progress.stages or ((self.ranks(caller), 0),)
        # No key may be added: torch.distributed.checkpoint refuses a checkpoint that lacks one. So "length", which is
        # only a number in states of version 0.2, has all that describes the samples of the last stage.
        length = (len(self.dataset), *self._digests, stages[:-1])
        point = {"epoch": progress.epoch, "position": progress.position, "num_replicas": stages[-1][0]}
        return {**point, "length": length, **self._settings()}

    def check(self, state: Mapping[str, Any]) -> Progress:
        """Returns the progress in `state`, if that was saved for the same order."""
        saved = state["length"]
        length, listing, content, earlier = (saved, "", "", ()) if isinstance(saved, int) else saved
        before = {**state, "length": length}
        for name, value in {"length": len(self.dataset), **self._settings()}.items():
            if before[name] != value:
                raise ValueError(
                    f"the state was saved with {name}={before[name]}, but it is {value} now, so the order would "
                    f"differ; use the same {'files' if name == 'length' else name}, or begin a new epoch with set_epoch"
                )
        if any(old and new and old != new for old, new in zip((listing, content), self._digests, strict=True)):
            raise ValueError(
                f"the state was saved for other files than those of {self.dataset!r}, for another split of them, or "
                "with other shuffle_groups; use the same ones, or begin a new epoch with set_epoch"
            )
        return Progress(state["epoch"], (*map(tuple, earlier), (state["num_replicas"], state["position"])))

    def _settings(self) -> dict[str, Any]:
        return {"shuffle": self.shuffle, "seed": self.seed, "drop_last": self.drop_last}

    @functools.cached_property
    def _digests(self) -> tuple[str, str]:
        listing, content = self.dataset._digests()
        groups = self.dataset._groups() if self.shuffle else None
        return f"{listing}/{groups.at_once}" if groups else listing, content


def _range(count: int) -> torch.Tensor:
    # An order is on the CPU, whichever default device the program has set.
    return torch.arange(count, device="cpu")


def _shuffled(count: int, generator: torch.Generator) -> torch.Tensor:
    return torch.randperm(count, generator=generator, device="cpu")


def _check_rank(rank: int, ranks: int) -> int:
    if not 0 <= rank < ranks:
        raise ValueError(f"rank must be from 0 to {ranks - 1}, not {rank}")
    return rank
