"""A job under `millpond run`, with a small staging disk, a store that refuses uploads, and takeovers.

Its program goes on after errors, as a shell does. The oracle gets each call that has succeeded. At
status 0, the store must have all files of the oracle.
"""

import os
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from random import Random
from string import ascii_uppercase

from testkit.processes import program, wait_until

from rig.actors import Actor
from rig.relay import Relay
from rig.testbed import is_taken_over, mount_process
from rig.worker import Worker
from steps import Answer, Call, History, Step
from ways.way import Mismatch, Way, describe, files_of, local_tree

# Runs a command with a disk of 4 MiB as its TMPDIR, which is the first argument.
SMALL_DISK = 'mount -t tmpfs -o size=4m none "$0" && TMPDIR=$0 exec "$@"'
# In letters. A small file stays in memory, and a large one exceeds the disk.
SMALL = (1, 1, 2, 6)
LARGE = 18


class Program:
    """Chooses steps. Most saves go to one path, and few meet a fault, so that a status of 0 is common."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.publishes = random.random() < 0.3
        self.letters = iter(ascii_uppercase)
        self.paths = [random.choice(["a", "d/a", "d/a"])] * 6 + ["a", "b", "d/a", "d/b", "e/a"]

    def steps(self) -> Iterator[Step]:
        faults = self.random.sample(range(3), self.random.choice([1, 1, 1, 2]))
        for number in range(self.random.randint(5, 8)):
            if number in faults:
                yield from self.random.choice([self.refused_save, self.large_save])()
            elif number < min(faults):
                yield from self.save()
            else:
                yield from self.random.choice([self.save, self.change])()

    def refused_save(self) -> Iterator[Step]:
        yield Step("store", "refuse")
        yield from self.save()
        yield Step("store", "accept")

    def large_save(self) -> Iterator[Step]:
        return self.save(LARGE)

    def save(self, length: int = 0) -> Iterator[Step]:
        letter = next(self.letters)
        path, fd, text = self.random.choice(self.paths), letter.lower(), letter * (length or self.random.choice(SMALL))
        if "/" in path:
            yield Step("A1", "mkdir", path=path[0])
        match self.random.choice(["anew", "anew", "anew", "mapped", "mapped", "appended", "in place"]):
            case "mapped":
                yield Step("A1", "open", fd, path, flags="rdwr,creat,trunc")
                yield Step("A1", "ftruncate", fd, length=len(text))
                yield Step("A1", "map-write", fd, text=text)
            case "appended":
                yield Step("A1", "open", fd, path, flags="wronly,creat,append")
                yield Step("A1", "append", fd, text=text)
            case manner:
                yield Step("A1", "open", fd, path, flags="wronly,creat" + ",trunc" * (manner == "anew"))
                yield Step("A1", "write", fd, text=text)
        if self.random.random() < 0.1:
            yield Step("A1", "fsync", fd)
        if self.random.random() < 0.2:
            yield from self.change()
        yield Step("A1", "close", fd)
        # The manual advises to write under a temporary name.
        if self.publishes:
            yield Step("A1", "rename", path=path.partition("/")[0], target=f"step-{fd}")

    def change(self) -> Iterator[Step]:
        path, other = self.random.choice(self.paths), self.random.choice(self.paths[-5:])
        yield self.random.choice(
            [
                *[Step("cluster", "kill", target="A")] * 3,
                *[Step("A1", "rename", path="d", target="e")] * 3,
                Step("A1", "rename", path="e", target="d"),
                Step("A1", "rename", path=path, target=other),
                Step("A1", "rename", path=other, target=path),
                Step("A1", "unlink", path=path),
                Step("A1", "rmdir", path="d"),
            ]
        )


class Job(Way):
    # The kernel hands a letter to the mount in one request, so its write succeeds or fails whole.
    unit = 256 << 10

    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        super().__init__(cleanup, directory)
        self.relay = Relay(self.store.address)
        cleanup.callback(self.relay.close)
        self.may_fail = False
        for name in ("mnt", "tmp"):
            (directory / name).mkdir()

    def choose_steps(self, random: Random) -> list[Step]:
        return list(Program(random).steps())

    def play(self, history: History, name: str, calls: list[Call]) -> None:
        oracle = Worker()
        oracle.root, oracle.unit = self.directory / name, history.unit
        oracle.root.mkdir()
        self.store.request("PUT", f"{name}/")
        self.relay.refuses_uploads = self.may_fail = False
        log = self.directory / f"{name}.log"
        with ExitStack() as cleanup:
            cleanup.callback(self.store.remove_all, f"{name}/")
            cleanup.callback(shutil.rmtree, oracle.root)
            job = self.start(name, log)
            cleanup.callback(job.child.kill)
            for step in history.steps:
                if not step.fd or (step.verb == "open") != (step.fd in oracle.fds):
                    calls.append(Call(step, len(calls), answer=self.make(step, job, oracle)))
            for fd in list(oracle.fds):
                self.make(Step("A1", "close", fd), job, oracle)
            job.child.communicate(timeout=120)
            written = files_of(local_tree(oracle.root, history.unit))
            stored = self.stored_tree(name, history.unit)
        details = describe(stored=stored, oracle=written) + "".join(
            f"\n  {line[:300]}" for line in log.read_text().splitlines()
        )
        if job.child.returncode == 0 and not written.items() <= stored.items():
            raise Mismatch(f"a save is lost {circumstances(calls)}", f"status 0{details}")
        if job.child.returncode != 0 and written == files_of(stored) and not self.may_fail:
            raise Mismatch("run fails without a loss", f"status {job.child.returncode}{details}")

    def start(self, name: str, log: Path) -> Actor:
        options = {**self.cluster.store.options, "endpoint": self.relay.endpoint, "max_retries": 0}
        point = self.directory / "mnt"
        namespace = ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
        flags = ["--log-interval=0s", *(f"--option={key}={value}" for key, value in options.items())]
        run = [program("millpond"), "run", f"s3://data/{name}", point, *flags, "--"]
        with log.open("w") as file:
            return Actor(point, *map(str, [*namespace, "sh", "-c", SMALL_DISK, self.directory / "tmp", *run]), log=file)

    def make(self, step: Step, job: Actor, oracle: Worker) -> Answer:
        match step.verb:
            case "refuse":
                self.relay.refuses_uploads = True
            case "accept":
                # After a failed `close`, the mount tries once more. The pause chooses the order, and never the verdict.
                time.sleep(0.3)
                self.relay.refuses_uploads = False
            case "kill":
                # The next process cannot tell whether an open new file replaces a longer lost one.
                self.may_fail |= bool(oracle.fds)
                # An answer shows that the mount serves.
                job.call("", 1, Step("A1", "stat"))
                point = Path(f"/proc/{job.child.pid}/root{job.mount_point}")
                os.kill(killed := mount_process(point), signal.SIGKILL)
                wait_until(lambda: is_taken_over(point, killed), "a takeover")
            case "write" | "append":
                for offset, letter in enumerate(step.text, step.offset):
                    if (answer := self.call_both(replace(step, offset=offset, text=letter), job, oracle)).error:
                        return answer
            case _:
                return self.call_both(step, job, oracle)
        return Answer()

    def call_both(self, step: Step, job: Actor, oracle: Worker) -> Answer:
        answer = job.call("", oracle.unit, step)
        # A directory seems empty if its file was not stored. The job may or may not have meant to remove that.
        if not answer.error and step.verb in ("rmdir", "rename") and step.path != step.target:
            removed = oracle.root / (step.target or step.path)
            self.may_fail |= removed.is_dir() and any(removed.iterdir())
            shutil.rmtree(removed, ignore_errors=True)
        if not answer.error or step.verb == "close":
            oracle.answer(step)
        return Answer(answer.error)


def circumstances(calls: list[Call]) -> str:
    """Tells losses with different causes apart."""
    errors = [call.answer.error for call in calls if call.step.fd and call.answer.error]
    verbs = {call.step.verb for call in calls if not call.answer.error} & {"kill", "rename"}
    return f"with {', '.join([*errors[:1], *sorted(verbs)]) or 'no error'}"
