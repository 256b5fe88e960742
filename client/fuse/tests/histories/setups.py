"""The kinds of cluster mount that are tested, with what the manual says about each."""

from dataclasses import dataclass, field

MIB = 1 << 20
# A longer file is uploaded in parts, and a mount that changes it does not copy all its bytes.
MAX_SMALL_FILE = 8 * MIB


@dataclass(frozen=True)
class Setup:
    name: str
    options: dict[str, str] = field(default_factory=dict)
    nodes: int = 2
    keeps_attributes: bool = False
    # A history has one of these numbers of bytes for each letter. With the larger ones, a file has several pages.
    units: tuple[int, ...] = (1, 1, 3000, 40_000)
    is_write_back: bool = False
    is_volume: bool = False

    @property
    def writes_through(self) -> bool:
        """Whether the bucket has each file as an object as soon as it is closed."""
        return not self.is_write_back and not self.is_volume

    @property
    def has_large_files(self) -> bool:
        return 2 * min(self.units) > MAX_SMALL_FILE


SETUPS = {
    setup.name: setup
    for setup in (
        Setup("default"),
        Setup("shared", {"shared": "true"}, keeps_attributes=True),
        # The store can copy one letter as a part, and two are too long for a single request.
        Setup("multipart", units=(5 * MIB + 3000,)),
        Setup(
            "write-back",
            {"write_back": "2", "posix_attributes": "full"},
            nodes=3,
            keeps_attributes=True,
            is_write_back=True,
        ),
        Setup("volume", keeps_attributes=True, is_volume=True),
    )
}
