"""What a sampler and a stream have in common: the point at which their next pass begins."""

from collections.abc import Mapping
from typing import Any

from millpond.torch._frameworks import Caller, find_caller, load_lightning_states, tell_lightning
from millpond.torch._order import Order, Progress


class Epochs:
    def __init__(self, order: Order) -> None:
        self._order = order
        # The starts of the next pass and of the present one, and the samples that this one has handed out.
        self._start = self._pass = Progress()
        self._count = 0
        # A loaded state that no pass has used yet.
        self._loaded: Progress | None = None
        # No framework that counts passes has set the epoch since then.
        self._loaded_anew = False
        # How often the epoch was chosen. Until then it is that of the framework, if there is one.
        self._choices = 0
        # The epochs before the first pass of a framework that counts passes.
        self._earlier_epochs = 0
        self._is_in_copied_loader = False

    def __len__(self) -> int:
        return self._order.share(self._order.ranks(find_caller()))

    @property
    def epoch(self) -> int:
        return self._start.epoch

    @epoch.setter
    def epoch(self, epoch: int) -> None:
        self.set_epoch(epoch)

    def set_epoch(self, epoch: int) -> None:
        """Chooses the order of the next pass. A loaded position stays if it belongs to this epoch."""
        load_lightning_states()
        caller = find_caller()
        self._is_in_copied_loader |= caller.copies_loader
        if not caller.counts_passes:
            self._earlier_epochs = 0
        elif self._loaded and self._loaded_anew:
            self._earlier_epochs = self.epoch - epoch
        epoch += self._earlier_epochs
        self._choices += 1
        self._loaded_anew &= not caller.counts_passes
        if self._loaded and self._loaded.epoch == epoch:
            self._begin_at(self._loaded)
        elif epoch != self.epoch:
            self._loaded = None
            self._begin_at(Progress(epoch))

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Makes the next pass go on where `state` was saved, with any number of ranks."""
        self._loaded, self._loaded_anew = self._order.check(state), True
        self._choices += 1
        self._begin_at(self._loaded)
        start = self._loaded.with_ranks(self._order.ranks(find_caller()))
        tell_lightning(self, self._order.end(start) - start.position)

    def _follow(self, caller: Caller) -> None:
        """Takes the epoch of the framework, whose calls of `set_epoch` may come too late or not at all."""
        if caller.epoch is not None and caller.copies_loader:
            self.set_epoch(caller.epoch)
        elif caller.epoch is not None and not self._choices:
            self._begin_at(Progress(caller.epoch))

    def _begin_pass(self, caller: Caller) -> Progress:
        """Returns the start of a pass in this process. The next pass begins with the first sample again."""
        self._follow(caller)
        start, self._loaded = self._start.with_ranks(self._order.ranks(caller)), None
        self._begin_at(Progress(start.epoch))
        self._pass = start
        return start

    def _begin_at(self, start: Progress) -> None:
        self._start, self._pass, self._count = start, start, 0

    def _handed_out(self) -> Progress:
        return self._pass.at(self._pass.position + self._count) if self._count else self._pass
