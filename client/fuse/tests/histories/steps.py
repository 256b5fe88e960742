"""Steps, their answers, and the text of a history.

A step's actor is a process such as `B2` (the second one of host B), or else `store`, `cluster`,
`gateway`, `outside` or `tool`. Contents are letters, each of which stands for `unit` equal bytes.
So offsets and sizes count letters. A dot stands for zeros.
"""

from dataclasses import dataclass, fields
from typing import Any

HOSTS = "ABC"
PROCESSES = tuple(f"{host}{number}" for host in HOSTS for number in (1, 2))
# Symbolic links point to these names, which never exist.
LINK_TARGETS = ("p", "q")
# The length of a read or lock that reaches beyond the end of every file.
ALL = 99

# The arguments of each verb, in the order of its text.
ARGUMENTS = {
    # Calls with a path.
    "open": "fd path flags",
    "stat": "path",
    "list": "path",
    "readlink": "path",
    "truncate": "path length",
    "chmod": "path mode",
    "utime": "path time",
    "mkdir": "path",
    "rmdir": "path",
    "unlink": "path",
    "rename": "path target",
    "link": "path target",
    "symlink": "path target",
    "survey": "",
    # Calls with a descriptor.
    "read": "fd offset length",
    "write": "fd offset text",
    "append": "fd text",
    "map-read": "fd offset",
    "map-write": "fd offset text",
    "ftruncate": "fd length",
    "fstat": "fd",
    "fsync": "fd",
    "close": "fd",
    "close-in-child": "fd",
    "flock": "fd flags",
    "fcntl": "fd offset length flags",
    "getlk": "fd offset length flags",
    # Requests of a gateway's client, or of a tool outside.
    "put": "path text",
    "delete": "path",
    # Events of the store.
    "trap": "nth flags",
    "release": "",
    "look": "",
    "refuse": "",
    "accept": "",
    # Events of the cluster.
    "refresh": "",
    "ship": "",
    "pause": "target",
    "resume": "",
    "kill": "target",
}


def arguments_of(verb: str) -> list[str]:
    """A verb with a dot is a command or function, such as `fs.mv` or `shutil.move`."""
    return ("path target flags" if "." in verb else ARGUMENTS[verb]).split()


@dataclass(frozen=True)
class Step:
    actor: str
    verb: str
    fd: str = ""
    path: str = ""
    target: str = ""
    flags: str = ""
    text: str = ""
    offset: int = 0
    length: int = 0
    mode: str = ""
    time: int = 0
    nth: int = 0

    @property
    def host(self) -> str:
        return self.actor[0] if self.actor in PROCESSES else self.actor

    @property
    def descriptor(self) -> str:
        """The name of the descriptor among those of all processes."""
        return f"{self.actor}.{self.fd}"

    def has(self, flag: str) -> bool:
        return flag in self.flags.split(",")

    def __str__(self) -> str:
        words = [str(getattr(self, name)) or "-" for name in arguments_of(self.verb)]
        return " ".join([self.actor, self.verb, *words])

    @staticmethod
    def parse(line: str) -> "Step":
        actor, verb, *words = line.split()
        types = {field.name: field.type for field in fields(Step)}
        arguments: dict[str, Any] = {}
        for name, word in zip(arguments_of(verb), words, strict=True):
            arguments[name] = int(word) if types[name] is int else word.removeprefix("-")
        return Step(actor, verb, **arguments)


@dataclass(frozen=True)
class Answer:
    """The result of a step. In an answer of the model, `None` stands for any value."""

    error: str = ""
    text: str | None = None
    kind: str | None = None
    size: int | None = None
    mode: str | None = None
    # 0 stands for a time that no `utime` has set.
    time: int | None = None
    links: int | None = None
    inode: int | None = None

    def stated(self) -> dict[str, object]:
        return {name: value for name, value in vars(self).items() if value is not None}

    def admits(self, seen: "Answer") -> bool:
        return self.stated().items() <= vars(seen).items()

    def __str__(self) -> str:
        values = [f"{name}={value!r}" for name, value in self.stated().items() if name != "error"]
        return self.error or " ".join(values) or "ok"


@dataclass
class Call:
    """A step that was made. `began` and `ended` count the beginnings and ends of all calls."""

    step: Step
    began: int
    ended: int | None = None
    answer: Answer = Answer("no answer")

    def overlaps(self, other: "Call") -> bool:
        first, second = sorted((self, other), key=lambda call: call.began)
        return first is not second and (first.ended is None or second.began < first.ended)


@dataclass(frozen=True)
class History:
    setup: str
    # Whether the cluster has short timeouts, so that processes can be paused and killed.
    is_hasty: bool
    unit: int
    steps: tuple[Step, ...]

    @property
    def heading(self) -> str:
        return f"history {self.setup} {'hasty' if self.is_hasty else 'patient'} unit {self.unit}"

    @staticmethod
    def parse(text: str) -> "History":
        heading, *lines = filter(None, (line.partition("#")[0].strip() for line in text.splitlines()))
        _, setup, timeouts, _, unit = heading.split()
        return History(setup, timeouts == "hasty", int(unit), tuple(map(Step.parse, lines)))


def to_bytes(text: str, unit: int) -> bytes:
    return b"".join(letter.encode() * unit for letter in text.replace(".", "\0"))


def to_letters(data: bytes, unit: int) -> str:
    """Returns the letters of `data`, with a question mark for each unit that is torn or damaged."""
    pieces = (data[offset : offset + unit] for offset in range(0, len(data), unit))
    letters = (chr(piece[0]) if piece == piece[:1] * unit else "?" for piece in pieces)
    return "".join(letters).replace("\0", ".")


def describe_entry(path: str, kind: str, text: str, mode: str | None) -> str:
    """Returns one word of a survey, which lists a whole tree."""
    word = {"file": f"{path}={text}", "link": f"{path}={text}", "dir": f"{path}/"}[kind]
    if mode is None:
        return word
    return f"{word}:{'link' if kind == 'link' else mode}"
