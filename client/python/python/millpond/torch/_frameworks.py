"""What Lightning, Accelerate and transformers do with a sampler or a stream.

They wrap it without telling it, and the same program may also use loaders that they have not wrapped. So the only
reliable sign is their code on the call stack. None of them is imported here.
"""

import dataclasses
import inspect
from collections.abc import Iterator
from types import FrameType
from typing import Any

_LIGHTNING_LOOPS = ("lightning.pytorch.loops.", "pytorch_lightning.loops.")
_FABRIC = ("lightning.fabric.wrappers", "lightning_fabric.wrappers")


@dataclasses.dataclass
class Caller:
    """The framework that is calling a sampler or a stream."""

    ranks: tuple[int, int] | None = None
    """The rank and the number of ranks with different data. Ranks that share one model have the same data."""
    divides: bool = False
    """It divides the samples among the ranks itself, so it needs all of them."""
    batch_size: int | None = None
    """The samples that it takes from one worker at a time."""
    epoch: int | None = None
    counts_passes: bool = False
    """Its epoch is the number of passes in this process, whatever state was loaded."""
    copies_loader: bool = False
    """It runs a loader of its own in place of the one that it was given."""


def find_caller() -> Caller:
    caller = Caller()
    for frame in _frames("accelerate.data_loader"):
        owner: Any = frame.f_locals.get("self")
        kind = type(owner).__name__
        if kind in ("BatchSamplerShard", "IterableDatasetShard"):
            caller.divides |= owner.num_processes > 1
            if kind == "IterableDatasetShard":
                caller.batch_size = owner.batch_size * (1 if owner.split_batches else owner.num_processes)
        elif kind in ("DataLoaderShard", "DataLoaderDispatcher"):
            caller.divides |= kind == "DataLoaderDispatcher"
            if vars(owner).get("torch_device_mesh") is not None:
                caller.ranks = (0, 1)
            if frame.f_code.co_name == "__iter__":
                caller.epoch, caller.counts_passes, caller.copies_loader = owner.iteration, True, True
    for frame in _frames("torch.utils.data.dataloader", "torchdata.stateful_dataloader"):
        caller.batch_size = caller.batch_size or getattr(frame.f_locals.get("loader"), "batch_size", None)
    for frame in _frames(*_FABRIC):
        if (passes := getattr(frame.f_locals.get("self"), "_num_iter_calls", None)) is not None:
            caller.epoch, caller.counts_passes = passes - 1, True
    for frame in _frames("transformers.trainer"):
        if caller.epoch is None and "train_dataloader" in frame.f_locals:
            caller.epoch = frame.f_locals.get("epoch")
    if trainer := _lightning_trainer():
        if shares := trainer.distributed_sampler_kwargs:
            caller.ranks = shares["rank"], shares["num_replicas"]
        epochs, batches = trainer.fit_loop.epoch_progress.current, trainer.fit_loop.epoch_loop.batch_progress
        # A checkpoint from the last batch of an epoch is resumed with the next epoch.
        caller.epoch = epochs.processed + (batches.is_last_batch and epochs.started > epochs.processed)
    return caller


def load_lightning_states() -> None:
    """Has Lightning load the states of its loaders. It omits that after a use of `estimated_stepping_batches`."""
    if (trainer := _lightning_trainer()) and getattr(trainer.fit_loop, "_combined_loader_states_to_load", None):
        trainer.fit_loop._load_combined_loader_states()


def tell_lightning(source: object, samples_left: int) -> None:
    """Corrects Lightning's count of the batches in a resumed epoch of a sampler or stream.

    It ends the epoch when that count reaches the length of the loader, which depends on the number of ranks.
    """
    trainer = _lightning_trainer()
    if not trainer or not trainer.fit_loop.restarting or trainer.fit_loop._combined_loader is None:
        return
    loaders, batches = trainer.fit_loop._combined_loader, trainer.fit_loop.epoch_loop.batch_progress
    for loader in loaders.flattened:
        is_its_loader = any(getattr(loader, name, None) is source for name in ("sampler", "dataset"))
        # Otherwise a longer loader or `limit_train_batches` ends the epoch.
        if is_its_loader and len(loader) == max(loaders.limits):
            left = count_batches(samples_left, loader.batch_size or 1, loader.drop_last)
            change = len(loader) - (0 if batches.is_last_batch else left) - batches.current.ready
            for name in ("ready", "started", "processed", "completed"):
                setattr(batches.current, name, getattr(batches.current, name) + change)


def count_batches(samples: int, batch_size: int, drop_last: bool) -> int:
    return samples // batch_size if drop_last else -(-samples // batch_size)


def _lightning_trainer() -> Any:
    trainers = (getattr(frame.f_locals.get("self"), "trainer", None) for frame in _frames(*_LIGHTNING_LOOPS))
    return next(filter(None, trainers), None)


def _frames(*modules: str) -> Iterator[FrameType]:
    """Yields the running calls in modules whose names begin with one of `modules`, from the innermost one."""
    frame = inspect.currentframe()
    while frame:
        if str(frame.f_globals.get("__name__")).startswith(modules):
            yield frame
        frame = frame.f_back
