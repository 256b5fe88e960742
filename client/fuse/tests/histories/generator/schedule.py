"""Chooses who acts next, and when an event comes. The seed and the answers decide every step."""

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass

from generator import jobs
from generator.mixes import MIXES
from generator.programs import Program, Steps, Vocabulary
from rig.player import Player
from setups import Setup
from steps import Call, Step

TEXTS = (("XX",), ("XX", "YY"), ("XX", "YY"), ("X", "XY", "YY", "XYZ"))
FAMILIES = (("flock",), ("fcntl",), ("fcntl",), ("flock", "fcntl"))
TRAPS = ("hold", "hold", "hold", "hold,fail", "fail")
# The calls that can reach the store, and the most requests that each is expected to make.
REQUESTS = {"open": 2, "close": 2, "fsync": 2, "rename": 5, "flock": 1, "fcntl": 1, "stat": 2, "read": 1}
REQUESTS |= dict.fromkeys(("truncate", "chmod", "utime", "unlink", "symlink", "mkdir", "rmdir"), 2)
# The calls that make a change visible to other hosts. Races lie around them.
PUBLISHING = ("close", "fsync", "rename", "unlink", "chmod", "utime", "truncate", "mkdir", "symlink")
STEPS = 50


@dataclass
class Process:
    """A program, with its next step or the call whose answer it waits for."""

    program: Program
    steps: Steps[None]
    upcoming: Step
    call: Call | None = None
    has_failed: bool = False

    @property
    def is_about_to_publish(self) -> bool:
        step = self.upcoming
        if step.verb == "close":
            return step.fd in self.program.written
        return step.verb in PUBLISHING or step.has("excl") or step.has("un")

    def is_ready(self) -> bool:
        if self.call and self.call.ended is not None:
            self.upcoming = self.steps.send(self.call.answer)
            self.has_failed = bool(self.call.answer.error)
            self.call = None
        return self.call is None


class Schedule:
    def __init__(self, setup: Setup, seed: int) -> None:
        self.random = random.Random(seed)
        # Consecutive seeds go through all mixes.
        self.mix = MIXES[seed % len(MIXES)]
        self.unit = self.random.choice(setup.units)
        choose = self.random.choice
        self.words = Vocabulary(choose(self.mix.files), self.mix.directories, choose(TEXTS), choose(FAMILIES))
        # The chance that the same process makes the next call too.
        self.persistence = choose((0.5, 0.7, 0.9))
        self.trap_rate = choose((0, 1, 1)) * self.mix.trap_rate
        self.seeks_races = self.random.random() < 2 * self.trap_rate
        actors = choose((("A1", "B1"), ("A1", "A2", "B1"), ("A1", "A2", "B1", "B2"), ("A1", "A2", "B1", "C1")))
        self.processes = [self.start(actor) for actor in actors]
        self.last = self.processes[0]
        self.played: list[Step] = []

    def start(self, actor: str) -> Process:
        program = Program(actor, self.words, random.Random(self.random.random()))
        steps = self.work(program)
        return Process(program, steps, next(steps))

    def work(self, program: Program) -> Steps[None]:
        while True:
            [job] = program.random.choices(list(self.mix.jobs), list(self.mix.jobs.values()))
            yield from job(program)

    def run(self, player: Player) -> None:
        """Plays the history. Its steps are in `played`, also after an exception."""
        self.player = player
        self.prepare()
        crash_at = self.random.randrange(STEPS // 4, STEPS * 3 // 4) if player.testbed.is_hasty else None
        while len(self.played) < STEPS:
            if crash_at is not None and len(self.played) >= crash_at and self.is_in_mid_job():
                crash_at = None
                self.crash()
            elif self.random.random() < self.mix.bucket_rate:
                self.change_bucket()
            elif process := self.choose_process():
                self.advance_with_trap(process)
            else:
                return

    def play(self, step: Step) -> Call | None:
        self.played.append(step)
        return self.player.play(step)

    def prepare(self) -> None:
        """Most histories begin with a file."""
        first = self.words.files[0]
        if "/" in first:
            self.play(Step("A1", "mkdir", path=first.partition("/")[0]))
        if not {jobs.download, jobs.claim} & self.mix.jobs.keys() and self.random.random() < 0.8:
            self.play(Step("A1", "open", fd="f", path=first, flags="wronly,creat"))
            self.play(Step("A1", "write", fd="f", text=self.words.texts[0]))
            self.play(Step("A1", "close", fd="f"))

    def choose_process(self) -> Process | None:
        ready = [process for process in self.processes if process.is_ready()]
        ready = [process for process in ready if self.player.can_act(process.program.actor)]
        if self.seeks_races and not self.player.is_holding:
            ready = self.until_two_hosts_publish(ready)
        others = [process for process in ready if process is not self.last]
        # After a refusal, the same process would most often be refused again.
        persistence = min(self.persistence, 0.5) if self.last.is_about_to_publish else self.persistence
        moves_on = self.last not in ready or self.last.has_failed or self.random.random() > persistence
        if others and moves_on:
            self.last = self.random.choice(others)
        return self.last if ready else None

    def until_two_hosts_publish(self, ready: list[Process]) -> list[Process]:
        """Keeps a process that is about to publish waiting, until one on another host is so too."""
        hosts = {process.upcoming.host for process in ready if process.is_about_to_publish}
        if len(hosts) != 1 or self.random.random() < 0.1:
            return ready
        return [process for process in ready if process.upcoming.host not in hosts] or ready

    def advance(self, process: Process) -> None:
        process.call = self.play(process.upcoming)

    def meanwhile(self, fewest: int, most: int) -> Iterator[Process]:
        for _ in range(self.random.randint(fewest, most)):
            if process := self.choose_process():
                yield process

    def advance_with_trap(self, process: Process) -> None:
        step = process.upcoming
        others = (other for other in self.processes if other.upcoming.host != step.host and other.is_ready())
        rival = next((other for other in others if other.is_about_to_publish), None)
        rate = self.trap_rate * (2 if rival else 0.4)
        if step.verb not in REQUESTS or step.has("wait") or self.random.random() >= rate:
            self.advance(process)
            return
        trap = self.choose_trap(process)
        if not trap.has("change") and self.random.random() < 0.3:
            # A lookup reaches the store only if no cache has the answer.
            self.play(Step("cluster", "refresh"))
        self.play(trap)
        self.advance(process)
        if not self.player.is_holding:
            return
        self.race(rival)
        if self.player.testbed.is_hasty and self.random.random() < 0.1:
            self.play(Step("cluster", "kill", target=step.host))
        self.play(Step("store", "release"))

    def race(self, rival: Process | None) -> None:
        """Lets other hosts act while a request is held. One of their calls may meet a second trap."""
        has_second_trap = False
        others = self.meanwhile(0 if rival else 1, 4)
        for other in itertools.chain([rival] if rival else [], others):
            verb = other.upcoming.verb
            if not has_second_trap and verb in REQUESTS and self.random.random() < 0.5:
                has_second_trap = True
                if other.is_about_to_publish and self.random.random() < 0.7:
                    flags = self.random.choice(("fail,before,change", "fail,after,change", "hold,before,change"))
                    self.play(Step("store", "trap", nth=1, flags=flags))
                else:
                    self.play(Step("store", "trap", nth=self.random.randint(1, 3), flags="hold,after"))
            self.advance(other)

    def choose_trap(self, process: Process) -> Step:
        verb = process.upcoming.verb
        flags = [self.random.choice(TRAPS), self.random.choice(("before", "before", "after"))]
        nth = self.random.randint(1, REQUESTS[verb])
        if process.is_about_to_publish and self.random.random() < 0.75:
            flags.append("change")
            nth = self.random.randint(1, 3) if verb == "rename" else 1
            if self.player.testbed.setup.has_large_files:
                # An upload has a beginning, its parts and an end.
                nth = self.random.randint(nth, 4)
        return Step("store", "trap", nth=nth, flags=",".join(flags))

    def change_bucket(self) -> None:
        setup = self.player.testbed.setup
        actor = "outside" if setup.writes_through and self.random.random() < 0.3 else "gateway"
        path = self.random.choice(self.words.files)
        if setup.is_write_back and self.random.random() < 0.1:
            self.play(Step("cluster", "ship"))
        elif self.random.random() < 0.7:
            self.play(Step(actor, "put", path=path, text=self.random.choice([*self.words.texts, ""])))
        else:
            self.play(Step(actor, "delete", path=path))
        if actor == "outside" and self.random.random() < 0.8:
            self.play(Step("cluster", "refresh"))

    def is_in_mid_job(self) -> bool:
        """Tells whether the last process has just written, or it is time for a crash anyway."""
        return self.played[-1].verb in ("write", "append") or len(self.played) > STEPS * 3 // 4

    def crash(self) -> None:
        host = self.last.program.actor[0]
        node = self.random.choice(sorted(self.player.testbed.nodes))
        target = self.random.choice((host, host, host, node, "coordinator"))
        if self.random.random() < 0.5:
            self.play(Step("cluster", "kill", target=target))
            return
        self.play(Step("cluster", "pause", target=target))
        for other in self.meanwhile(4, 16):
            self.advance(other)
        self.play(Step("cluster", "resume"))
