"""A process that makes random calls, and remembers its descriptors."""

import random
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, TypeVar

from steps import Answer, Step

T = TypeVar("T")
# A job yields steps, and is sent their answers.
Steps = Generator[Step, Answer, T]

DESCRIPTORS = ("f", "g", "h")


@dataclass(frozen=True)
class Vocabulary:
    """The few names and contents of one history."""

    files: tuple[str, ...]
    directories: tuple[str, ...]
    texts: tuple[str, ...]
    # The kinds of lock: `flock`, `fcntl`, or both.
    families: tuple[str, ...]


class Program:
    def __init__(self, actor: str, words: Vocabulary, numbers: random.Random) -> None:
        self.actor = actor
        self.words = words
        self.random = numbers
        self.open_files: dict[str, Step] = {}
        # The descriptors through which it may hold a lock.
        self.locked: set[str] = set()
        # The descriptors through which it has written.
        self.written: set[str] = set()

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def file(self) -> str:
        return self.random.choice(self.words.files)

    def directory(self) -> str:
        return self.random.choice(self.words.directories)

    def text(self) -> str:
        return self.random.choice(self.words.texts)

    def letter(self) -> str:
        return self.random.choice("XYZ")

    def call(self, verb: str, **arguments: Any) -> Steps[Answer]:
        step = Step(self.actor, verb, **arguments)
        if step.text:
            self.written.add(step.fd)
        return (yield step)

    def open(self, path: str, flags: str) -> Steps[str]:
        """Returns the descriptor, or `` if the call has failed."""
        if len(self.open_files) == len(DESCRIPTORS):
            yield from self.close(self.random.choice(DESCRIPTORS))
        fd = next(name for name in DESCRIPTORS if name not in self.open_files)
        step = Step(self.actor, "open", fd=fd, path=path, flags=flags)
        if (yield step).error:
            return ""
        self.open_files[fd] = step
        self.written.discard(fd)
        return fd

    def reuse_or_open(self, path: str, flags: str) -> Steps[str]:
        same = [fd for fd, step in self.open_files.items() if (step.path, step.flags) == (path, flags)]
        if same and self.chance(0.8):
            return self.random.choice(same)
        return (yield from self.open(path, flags))

    def close(self, fd: str) -> Steps[Answer]:
        del self.open_files[fd]
        self.locked.discard(fd)
        return (yield from self.call("close", fd=fd))

    def lock(self, family: str, fd: str, kind: str, offset: int, length: int) -> Steps[bool]:
        # Only a process without locks waits, so none waits for ever.
        waits = kind != "un" and not self.locked and self.chance(0.15)
        flags = f"{kind},wait" if waits else kind
        bounds = {"offset": offset, "length": length} if family == "fcntl" else {}
        answer = yield from self.call(family, fd=fd, flags=flags, **bounds)
        if answer.error == "EIO":
            # It has lost a lock.
            yield from self.close(fd)
        elif kind != "un" and not answer.error:
            self.locked.add(fd)
        return not answer.error
