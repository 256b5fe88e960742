"""Files, their changes, and paths. The root of a history has the path ``."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal


@dataclass(eq=False)
class Node:
    """A file, a directory or a symbolic link. `None` is an attribute that the manual leaves open."""

    kind: Literal["file", "dir", "link"]
    data: str = ""
    mode: str | None = "644"
    time: int | None = 0
    # Tells apart the files of a volume.
    number: int = 0


def new_directory() -> Node:
    return Node("dir", mode="755")


@dataclass(frozen=True)
class Change:
    """A change of a file's content. For `resize`, the offset is the new length."""

    kind: Literal["write", "map-write", "append", "resize"]
    offset: int = 0
    text: str = ""
    # Whether the writer had an exclusive lock on these bytes.
    is_locked: bool = False

    def apply(self, data: str) -> str:
        if self.kind == "append":
            return data + self.text
        start = data[: self.offset].ljust(self.offset, ".")
        return start if self.kind == "resize" else start + self.text + data[self.offset + len(self.text) :]


def apply_all(changes: Iterable[Change], data: str) -> str:
    for change in changes:
        data = change.apply(data)
    return data


def parent_of(path: str) -> str:
    return path.rpartition("/")[0]


def ancestors_of(path: str) -> list[str]:
    """Returns the directories above `path`, from the top, without the root."""
    return [path[:end] for end, letter in enumerate(path) if letter == "/"]


def is_within(path: str | None, top: str) -> bool:
    return path is not None and (path == top or path.startswith(f"{top}/"))


def moved(path: str, old: str, new: str) -> str:
    """Returns what `path` is called after `old` was renamed to `new`."""
    return new + path.removeprefix(old) if is_within(path, old) else path
