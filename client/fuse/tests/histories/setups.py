"""The kinds of cluster mount that are tested, with what the manual says about each."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Setup:
    name: str
    options: dict[str, str] = field(default_factory=dict)
    nodes: int = 2
    keeps_attributes: bool = False
    locks_between_hosts: bool = False
    is_write_back: bool = False
    is_volume: bool = False

    @property
    def writes_through(self) -> bool:
        """Whether the bucket has each file as an object as soon as it is closed."""
        return not self.is_write_back and not self.is_volume


SETUPS = {
    setup.name: setup
    for setup in (
        Setup("default"),
        Setup("shared", {"shared": "true"}, keeps_attributes=True, locks_between_hosts=True),
        Setup(
            "write-back",
            {"write_back": "2", "posix_attributes": "full"},
            nodes=3,
            keeps_attributes=True,
            is_write_back=True,
        ),
        Setup("volume", keeps_attributes=True, locks_between_hosts=True, is_volume=True),
    )
}
