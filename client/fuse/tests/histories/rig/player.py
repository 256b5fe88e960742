"""Makes the steps of one history on a testbed, and records the calls."""

import itertools
import threading
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass, replace
from typing import Any

from rig.relay import Trap
from rig.testbed import NAME, Testbed
from steps import HOSTS, PROCESSES, Answer, Call, Step, to_bytes

# Seconds after which a call hangs. The manual allows 30 for each request.
DEADLINE = 120
# Seconds after which a call that may be blocked is left running. This chooses the order of calls,
# and never the verdict.
BLOCKED_AFTER = 0.25


class Hang(Exception):
    """A call has not ended. The testbed is of no more use."""


@dataclass
class Running:
    call: Call
    answer: Future[Answer]

    @property
    def waits_for_lock(self) -> bool:
        return self.call.step.has("wait")


def in_background(function: Callable[[], Answer]) -> Future[Answer]:
    """Unlike that of an executor, this thread does not keep the tester from ending."""
    future: Future[Answer] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 - the future raises it again
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


class Player:
    """Plays any list of steps, so that a history can be shrunk: it skips those that make no sense."""

    def __init__(self, testbed: Testbed, unit: int) -> None:
        self.testbed = testbed
        self.unit = unit
        self.directory = testbed.new_directory()
        self.calls: list[Call] = []
        self.clock = itertools.count()
        self.running: dict[str, Running] = {}
        self.descriptors: dict[str, Step] = {}
        # Short numbers stand for the real inode numbers.
        self.inodes: dict[int, int] = {}
        self.paused = ""
        # The traps since the last release.
        self.traps: dict[Trap, Step] = {}
        # Traps that have caught nothing, and so had no effect.
        self.idle_traps: list[Step] = []
        self.store_changes = -1
        self.store_tree = ""

    @property
    def is_holding(self) -> bool:
        return any(trap.is_holding for trap in self.traps)

    def can_act(self, actor: str) -> bool:
        """Tells whether a step of `actor` would begin without ending a hold, a pause or a wait."""
        host = Step(actor, "").host
        is_host_busy = any(run.call.step.host == host and not run.waits_for_lock for run in self.running.values())
        return actor not in self.running and not is_host_busy and host != self.paused

    def play(self, step: Step) -> Call | None:
        """Returns the call, which may still be running, or `None` if the step was skipped."""
        if step.actor in ("store", "cluster"):
            return self.cause(step)
        self.make_way(step)
        if step.fd and (step.descriptor in self.descriptors) == (step.verb == "open"):
            return None
        was_holding = self.is_holding
        catches: list[Future[Any]] = [trap.caught for trap in self.traps if trap.holds and not trap.is_holding]
        call = self.begin(step)
        running = self.running[step.actor] = Running(call, in_background(lambda: self.send(step)))
        if was_holding or running.waits_for_lock:
            wait([running.answer, *catches], BLOCKED_AFTER, FIRST_COMPLETED)
        else:
            self.await_any(running.answer, *catches)
        self.collect()
        if not self.is_holding:
            self.release()
        return call

    def finish(self) -> None:
        """Brings all hosts to rest: no call runs, and no file is open."""
        self.resume()
        self.release()
        while self.descriptors:
            idle = [step for step in self.descriptors.values() if step.actor not in self.running]
            if idle:
                self.play(Step(idle[0].actor, "close", fd=idle[0].fd))
            else:
                self.await_any(*(running.answer for running in self.running.values()))
                self.collect()

    def survey(self) -> dict[str, Answer]:
        """Returns the tree that each host shows."""
        calls = {host: self.play(Step(f"{host}1", "survey")) for host in HOSTS}
        return {host: call.answer for host, call in calls.items() if call}

    def send(self, step: Step) -> Answer:
        if step.actor in PROCESSES:
            return self.testbed.actors[step.actor].call(self.directory, self.unit, step)
        key = f"{self.directory}/{step.path}"
        data = to_bytes(step.text, self.unit)
        if step.actor == "gateway":
            response = self.testbed.gateway.request(step.verb.upper(), key, data)
        else:
            response = self.testbed.store.request(step.verb.upper(), f"{NAME}/{key}", data)
            self.store_changes = -1
        return Answer("" if response.status < 300 else f"HTTP {response.status}")

    def cause(self, step: Step) -> Call:
        if step.verb != "resume" and step.verb != "release":
            self.resume()
        if step.verb in ("release", "refresh", "ship"):
            self.release()
        call = self.begin(step)
        match step.verb:
            case "trap":
                trap = Trap(step.nth, step.has("change"), step.has("after"), step.has("hold"), step.has("fail"))
                self.traps[trap] = step
                self.testbed.relay.add_trap(trap)
            case "refresh":
                self.testbed.refresh(self.directory)
            case "ship":
                self.testbed.ship()
            case "pause":
                self.paused = step.target
                self.testbed.pause(step.target)
            case "resume":
                self.resume()
            case "kill":
                self.testbed.kill(step.target)
        self.end(call, Answer())
        if step.verb == "kill":
            self.release()
        return call

    def make_way(self, step: Step) -> None:
        """Ends whatever keeps the step from beginning."""
        self.collect()
        if self.paused == step.host:
            self.resume()
        waiter = self.running.get(step.actor)
        if not self.can_act(step.actor):
            self.release()
        if waiter and waiter.waits_for_lock:
            deadline = time.monotonic() + DEADLINE
            while not wait([waiter.answer], 2 * BLOCKED_AFTER).done:
                if time.monotonic() > deadline:
                    raise Hang
                self.testbed.actors[step.actor].interrupt()
            self.collect()

    def resume(self) -> None:
        self.paused = ""
        self.testbed.resume()

    def release(self) -> None:
        """Ends the holds in their order, and waits for all calls but those that wait for a lock."""
        blocked = [run for run in self.running.values() if not run.waits_for_lock and run.call.step.host != self.paused]
        for index, trap in enumerate(self.traps):
            if index > 0 and trap.is_holding:
                wait([run.answer for run in blocked[:index]], 2 * BLOCKED_AFTER)
            trap.released.set()
        for running in blocked:
            self.await_any(running.answer)
        self.testbed.relay.remove_traps()
        self.idle_traps += [step for trap, step in self.traps.items() if trap.nth > 0]
        self.traps.clear()
        self.collect()
        self.look_into_store()

    def await_any(self, *futures: Future[Any]) -> None:
        # Some calls need the process that is paused.
        if self.paused and not wait(futures, 16 * BLOCKED_AFTER, FIRST_COMPLETED).done:
            self.resume()
        if not wait(futures, DEADLINE, FIRST_COMPLETED).done:
            raise Hang

    def collect(self) -> None:
        for actor, running in list(self.running.items()):
            if not running.answer.done():
                continue
            del self.running[actor]
            self.end(running.call, running.answer.result())
            step = running.call.step
            if step.verb == "open" and not running.call.answer.error:
                self.descriptors[step.descriptor] = step
            elif step.verb == "close":
                del self.descriptors[step.descriptor]

    def look_into_store(self) -> None:
        """Records what the bucket has. No cache notices that, and it shows a wrong upload at once."""
        if not self.testbed.setup.writes_through or self.running:
            return
        if self.store_changes != self.testbed.relay.changes:
            self.store_changes = self.testbed.relay.changes
            self.store_tree = self.testbed.survey_store(self.directory, self.unit, with_modes=False)
        self.end(self.begin(Step("store", "look")), Answer(text=self.store_tree))

    def begin(self, step: Step) -> Call:
        self.calls.append(Call(step, next(self.clock)))
        return self.calls[-1]

    def end(self, call: Call, answer: Answer) -> None:
        call.ended = next(self.clock)
        if answer.inode is not None:
            answer = replace(answer, inode=self.inodes.setdefault(answer.inode, len(self.inodes) + 1))
        call.answer = answer
