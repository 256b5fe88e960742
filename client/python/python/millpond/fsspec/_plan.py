"""The sources and targets of one copy or move, which are all worked on at once."""

import dataclasses
from collections.abc import Iterator, Mapping

# A source and its target.
Pair = tuple[str, str]


@dataclasses.dataclass(frozen=True)
class Plan:
    files: list[Pair]
    directories: list[Pair]
    # All paths of one file or directory have the same identity.
    identities: Mapping[str, str]

    def check(self) -> None:
        """Refuses pairs that would destroy a source, or the result of another pair."""
        sources = {self.identities[source] for source, _ in self.files}
        needed = self._needed_directories()
        writers: dict[str, str] = {}
        for source, target in self.files:
            origin, place = self.identities[source], self.identities[target]
            if writers.setdefault(place, origin) != origin or place in needed:
                raise ValueError(f"{source} and another source would both go to {target}")
            if place != origin and place in sources:
                raise ValueError(f"{source} would replace another source, {target}")

    def emptied_directories(self) -> list[str]:
        """Returns the directories that a move leaves behind. Refuses the move of one into itself."""
        for source, target in self.directories:
            if self.identities[source] in above(self.identities[target]):
                raise ValueError(f"cannot move {source} into itself, to {target}")
        needed = self._needed_directories()
        return list({source for source, _ in self.directories if self.identities[source] not in needed})

    def _needed_directories(self) -> set[str]:
        parents = {path for _, target in self.files + self.directories for path in above(self.identities[target])}
        return parents | {self.identities[target] for _, target in self.directories}


def above(path: str) -> Iterator[str]:
    """Yields the directories above `path`."""
    return (path[:at] for at, character in enumerate(path) if character == "/")
