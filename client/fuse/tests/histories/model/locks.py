"""The table of `flock` and `fcntl` locks."""

from dataclasses import dataclass, field, replace

from steps import ALL

WHOLE_FILE = -1


def range_bits(offset: int, length: int) -> int:
    """Returns a number with one bit for each letter of a range."""
    return (WHOLE_FILE if length == ALL else (1 << length) - 1) << offset


@dataclass(frozen=True)
class Lock:
    family: str
    process: str
    descriptor: str
    inode: int | None
    # What the lock belongs to. It has several keys if the manual does not say to which.
    keys: tuple[str, ...]
    bits: int
    is_exclusive: bool
    # An uncertain lock may or may not exclude others.
    is_certain: bool

    @property
    def owner(self) -> str:
        return self.descriptor if self.family == "flock" else self.process

    def meets(self, other: "Lock") -> bool:
        is_same_file = not set(self.keys).isdisjoint(other.keys)
        return self.family == other.family and is_same_file and self.bits & other.bits != 0

    def excludes(self, other: "Lock") -> bool:
        return self.meets(other) and (self.is_exclusive or other.is_exclusive)


@dataclass
class LockTable:
    held: list[Lock] = field(default_factory=list)
    # Locks that have ended, but may exclude others for a moment more.
    ending: list[Lock] = field(default_factory=list)

    def rivals(self, request: Lock) -> list[Lock]:
        return [lock for lock in self.held if lock.owner != request.owner and lock.excludes(request)]

    def own(self, request: Lock) -> list[Lock]:
        return [lock for lock in self.held if lock.owner == request.owner and lock.meets(request)]

    def of_process(self, process: str) -> list[Lock]:
        return [lock for lock in self.held if lock.process == process]

    def grant(self, request: Lock) -> None:
        self.release(request, is_late=False)
        self.held.append(request)
        if request.is_certain:
            self.ending = [lock for lock in self.ending if not lock.excludes(request) or lock.owner == request.owner]

    def release(self, request: Lock, is_late: bool) -> None:
        """Ends the owner's locks in the range of `request`."""
        for lock in self.own(request):
            self.held.remove(lock)
            if lock.inode != request.inode:
                # It was taken on another file of the same path.
                self.held.append(replace(lock, is_certain=False))
                continue
            if rest := lock.bits & ~request.bits:
                self.held.append(replace(lock, bits=rest))
            if is_late or lock.keys != request.keys:
                self.ending.append(lock)

    def doubt(self, request: Lock) -> None:
        """Makes the owner's locks in the range of `request` uncertain."""
        doubted = self.own(request)
        self.held = [replace(lock, is_certain=False) if lock in doubted else lock for lock in self.held]

    def of_host(self, host: str) -> list[Lock]:
        return [lock for lock in self.held if lock.process.startswith(host)]

    def expire(self, host: str) -> None:
        expired = self.of_host(host)
        self.held = [lock for lock in self.held if lock not in expired]
        self.ending += expired
