"""Makes a failed history shorter."""

import time
from collections.abc import Callable, Collection
from dataclasses import replace

from steps import History, Step
from trials import Trial


class Shrinker:
    """Drops steps for as long as the same kind of difference remains. Each attempt is a real run."""

    def __init__(self, failed: Trial, replay: Callable[[History], Trial], seconds: float) -> None:
        self.best = failed
        self.replay = replay
        self.deadline = time.monotonic() + seconds

    @property
    def steps(self) -> tuple[Step, ...]:
        return self.best.history.steps

    def shrink(self) -> Trial:
        # Large groups come first, since they save the most.
        self.attempt(replace(self.best.history, unit=1))
        self.drop([call.step for call in self.best.calls if call.answer.error and call is not self.best.verdict.wrong])
        self.drop_groups(lambda step: step.actor)
        self.drop_groups(lambda step: step.verb if step.verb not in ("open", "close") else "")
        for opening in [step for step in reversed(self.steps) if step.verb == "open"]:
            self.drop(self.lifetime(opening))
        length = 0
        while length != len(self.steps):
            length = len(self.steps)
            for step in reversed(self.steps):
                self.drop([step])
        return self.best

    def lifetime(self, opening: Step) -> list[Step]:
        """Returns the steps of a descriptor from `opening` to its `close`."""
        found: list[Step] = []
        for step in self.steps:
            if step is opening or (found and step.descriptor == opening.descriptor):
                found.append(step)
                if step.verb == "close":
                    break
        return found

    def drop_groups(self, group_of: Callable[[Step], str]) -> None:
        for group in filter(None, dict.fromkeys(map(group_of, self.steps))):
            self.drop([step for step in self.steps if group_of(step) == group])

    def drop(self, steps: Collection[Step]) -> bool:
        # Equal steps are told apart by their identity.
        dropped = set(map(id, steps))
        return self.attempt(replace(self.best.history, steps=tuple(s for s in self.steps if id(s) not in dropped)))

    def attempt(self, history: History) -> bool:
        if time.monotonic() > self.deadline or history == self.best.history:
            return False
        trial = self.replay(history)
        if not (trial.difference and self.best.difference and trial.difference.kind == self.best.difference.kind):
            return False
        played = {id(call.step) for call in trial.calls}
        self.best = replace(trial, history=replace(history, steps=tuple(s for s in history.steps if id(s) in played)))
        return True


def shrink(failed: Trial, replay: Callable[[History], Trial], seconds: float) -> Trial:
    return Shrinker(failed, replay, seconds).shrink()
