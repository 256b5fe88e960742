"""Runs histories on real clusters, and judges them."""

import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

from generator.schedule import Schedule
from model.allowances import Allowance
from model.oracle import Oracle, Verdict
from rig.player import Hang, Player
from rig.testbed import Testbed
from setups import SETUPS
from steps import Answer, Call, History
from ways import WAYS
from ways.way import Mismatch, Way

# Seconds within which hosts must see a change that was made outside. The manual says one.
EXPIRY_DEADLINE = 20


@dataclass(frozen=True)
class Difference:
    # Equal for differences that probably have the same cause.
    kind: str
    details: str


@dataclass(frozen=True)
class Trial:
    history: History
    calls: list[Call]
    verdict: Verdict
    difference: Difference | None
    # The directory of the history, and what the hosts showed there at rest.
    directory: str
    tree: str | None

    def __str__(self) -> str:
        """Returns the history with its answers as comments. `History.parse` reads it."""
        calls = {id(call.step): call for call in self.calls}
        lines = [self.history.heading]
        for step in self.history.steps:
            call = calls.get(id(step))
            if call is None or step.actor in ("store", "cluster"):
                lines.append(str(step))
            else:
                lines.append(f"{step!s:40}# {call.answer}{'  <- wrong' if call is self.verdict.wrong else ''}")
        if self.difference:
            lines += [f"# {line}" for line in self.difference.details.splitlines()]
        return "\n".join(lines) + "\n"


def wrong_answer(calls: list[Call], wrong: Call, expected: tuple[str, ...]) -> Difference:
    what = f"`{wrong.step}`"
    kind = f"{wrong.step.verb} gives {wrong.answer.error or 'a wrong answer'}"
    if wrong.step.verb == "look":
        before = [call for call in calls if call.began < wrong.began and call.step.actor != "store"]
        cause = max(before, key=lambda call: call.ended or 0).step
        what, kind = f"the store after `{cause}`", f"the store is wrong after {cause.verb}"
    elif wrong.answer.inode is not None and not any(f"inode={wrong.answer.inode}" in text for text in expected):
        kind += " or inode number" * any("inode=" in text for text in expected)
    return Difference(kind, f"{what}\n  seen:     {wrong.answer}\n  expected: {' | '.join(expected)}")


class Bench:
    """Keeps one cluster running for as long as histories need the same kind."""

    def __init__(self, log_directory: Path | None = None) -> None:
        self.log_directory = log_directory
        self.cleanup = ExitStack()
        self.testbed: Testbed | None = None
        self.way: Way | None = None

    def close(self) -> None:
        self.testbed = self.way = None
        self.cleanup.close()

    def testbed_for(self, setup: str, is_hasty: bool) -> Testbed:
        if self.testbed is None or (self.testbed.setup.name, self.testbed.is_hasty) != (setup, is_hasty):
            self.testbed = Testbed(self.cleanup, self.begin_anew(setup), SETUPS[setup], is_hasty)
        return self.testbed

    def way_for(self, setup: str) -> Way:
        if not isinstance(self.way, WAYS[setup]):
            self.way = WAYS[setup](self.cleanup, self.begin_anew(setup))
        return self.way

    def begin_anew(self, setup: str) -> Path:
        """Ends the present cluster, and returns a directory for the next one."""
        self.close()
        if self.log_directory:
            return Path(tempfile.mkdtemp(prefix=f"{setup}-", dir=self.log_directory)).resolve()
        return Path(self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="histories-"))).resolve()

    def generate(self, setup: str, is_hasty: bool, seed: int) -> Trial:
        if setup in WAYS:
            way = self.way_for(setup)
            return self.run_way(History(setup, is_hasty, way.unit, tuple(way.choose_steps(Random(seed)))))
        schedule = Schedule(SETUPS[setup], seed)
        trial = self.run(History(setup, is_hasty, schedule.unit, ()), schedule.run)
        # What follows a wrong answer is of no interest.
        wrong = trial.verdict.wrong
        later = {id(call.step) for call in trial.calls if wrong and call.began > (wrong.ended or 0)}
        dropped = later | set(map(id, schedule.player.idle_traps))
        steps = tuple(step for step in schedule.played if id(step) not in dropped)
        return replace(trial, history=replace(trial.history, steps=steps))

    def replay(self, history: History) -> Trial:
        def play_all(player: Player) -> None:
            for step in history.steps:
                player.play(step)

        return self.run_way(history) if history.setup in WAYS else self.run(history, play_all)

    def run_way(self, history: History) -> Trial:
        way = self.way_for(history.setup)
        name = next(way.history_names)
        calls: list[Call] = []
        try:
            way.play(history, name, calls)
        except Mismatch as mismatch:
            played = replace(history, steps=tuple(call.step for call in calls))
            return Trial(played, calls, Verdict(), Difference(*mismatch.args), name, None)
        return Trial(history, calls, Verdict(), None, name, None)

    def run(self, history: History, play: Callable[[Player], None]) -> Trial:
        testbed = self.testbed_for(history.setup, history.is_hasty)
        player = Player(testbed, history.unit)
        tree = None
        try:
            play(player)
            player.finish()
            tree, difference = compare_at_rest(player)
            if testbed.setup.has_large_files:
                testbed.empty_store(player.directory)
        except Hang:
            hanging = [call.step for call in player.calls if call.ended is None]
            difference = Difference(f"{hanging[0].verb} hangs", "\n".join(f"`{step}` hangs" for step in hanging))
            self.close()
        verdict = Oracle(testbed.setup, history.is_hasty, player.calls, history.unit).judge()
        if verdict.wrong:
            difference = wrong_answer(player.calls, verdict.wrong, verdict.expected)
        return Trial(history, player.calls, verdict, difference, player.directory, tree)

    def check_shipped(self, trials: list[Trial]) -> list[Trial]:
        """Returns those of the trials for which write-back has shipped other files than the hosts showed.

        Shipping takes seconds, so this is done for many trials at once.
        """
        if self.testbed is None or not self.testbed.setup.is_write_back:
            return []
        self.testbed.ship()
        failed = []
        for trial in trials:
            is_comparable = not trial.difference and trial.verdict.undecided != Allowance.DIRECTORY_HIDES_FILE
            stored = self.testbed.survey_store(trial.directory, trial.history.unit, with_modes=True)
            if is_comparable and stored != trial.tree:
                details = f"after shipping\n  the store: {stored}\n  the hosts: {trial.tree}"
                failed.append(replace(trial, difference=Difference("the shipped files differ", details)))
        return failed


def compare_at_rest(player: Player) -> tuple[str | None, Difference | None]:
    """Returns the tree that host A shows, and a difference unless all hosts and the store agree."""
    testbed = player.testbed
    is_changed_outside = any(call.step.actor == "outside" for call in player.calls)
    deadline = time.monotonic() + (EXPIRY_DEADLINE if is_changed_outside else 0)
    while True:
        trees = {f"host {host}": answer for host, answer in player.survey().items()}
        if testbed.setup.writes_through:
            trees["the store"] = Answer(text=testbed.survey_store(player.directory, player.unit, with_modes=True))
        if len(set(trees.values())) == 1 and not trees["host A"].error:
            return trees["host A"].text, None
        if time.monotonic() >= deadline:
            details = "".join(f"\n  {name}: {answer}" for name, answer in trees.items())
            return None, Difference("hosts differ at rest", f"at rest{details}")
        time.sleep(0.2)
