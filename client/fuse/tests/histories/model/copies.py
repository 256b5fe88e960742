"""What one host has of an open file of an object store."""

from dataclasses import dataclass, field

from model.files import Change, Node, apply_all


@dataclass(eq=False)
class Copy:
    number: int
    host: str
    # The name that this host has for the file.
    path: str
    # The name that the file has now, which differs after another host's rename. `None` after a removal.
    place: str | None
    # The file as this host shows it.
    node: Node
    # The stored content that `changes` apply to. `None` for a file that was never stored.
    base: str | None
    changes: list[Change] = field(default_factory=list)
    # Its contents before those appends of other hosts that no call of this host has seen yet.
    shorter_bases: tuple[str, ...] = ()
    # The names that it had earlier.
    old_names: tuple[str, ...] = ()
    # Whether a program has truncated it to nothing since its last upload, also if it had no bytes.
    is_emptied: bool = False
    # Whether a merge or a takeover may have cost the host its own copy of `base`.
    may_lack_old_bytes: bool = False
    # Whether the store has it only as the empty file that `O_EXCL` has made at `open`.
    is_just_made: bool = False
    is_removed_here: bool = False
    is_moved_elsewhere: bool = False
    # Whether somebody else has stored the file since `base`, if only with the same bytes.
    is_outdated: bool = False
    # Whether the host cannot tell if the file still has its name.
    is_in_doubt: bool = False
    # Whether another host has given it a mode or time.
    has_foreign_attributes: bool = False
    has_appender: bool = False
    # Whether it was ever granted a lock.
    was_locked: bool = False
    # Whether it has seen any call for a lock, if only one that failed.
    has_tried_lock: bool = False
    has_lost_lock: bool = False
    # Whether `changes` has some that were made before the loss of a lock.
    has_unprotected_changes: bool = False
    # Whether the mount has given up the file after an error.
    is_abandoned: bool = False
    # The processes that have unsent appends from a time when they held a lock.
    locked_appenders: frozenset[str] = frozenset()
    # The number of appends that are uploaded in the background, before the lock on `late_lock` ends.
    late_appends: int = 0
    late_lock: str | None = None

    @property
    def is_dirty(self) -> bool:
        return bool(self.changes) or self.base is None

    @property
    def seems_unchanged(self) -> bool:
        """Tells whether the mount may have got no change, because the kernel keeps what a mapping has written."""
        return self.base is not None and all(change.kind == "map-write" for change in self.changes)

    @property
    def is_in_place(self) -> bool:
        return self.place == self.path and not self.is_moved_elsewhere and not self.is_abandoned

    @property
    def is_current(self) -> bool:
        return self.is_in_place and not self.is_outdated

    @property
    def only_appends(self) -> bool:
        return self.has_appender and all(change.kind == "append" for change in self.changes)

    @property
    def has_mapped_writes(self) -> bool:
        return any(change.kind == "map-write" for change in self.changes)

    @property
    def needs_base(self) -> bool:
        is_emptied = any(change.kind == "resize" and change.offset == 0 for change in self.changes)
        return self.base is not None and not is_emptied

    @property
    def written(self) -> set[int]:
        """The offsets of the letters that this host has written since `base`."""
        offsets: set[int] = set()
        data = self.base or ""
        for change in self.changes:
            start = len(data) if change.kind == "append" else change.offset
            data = change.apply(data)
            offsets = {it for it in offsets.union(range(start, start + len(change.text))) if it < len(data)}
        return offsets

    @property
    def is_cut(self) -> bool:
        return any(change.kind == "resize" and change.offset < len(self.base or "") for change in self.changes)

    def overlaps(self, stored: Node) -> list[int]:
        """Returns the written offsets that `stored` has changed too, and to other letters."""
        old = (self.base or "").ljust(len(stored.data), ".")
        common = (offset for offset in self.written if offset < len(stored.data))
        return [offset for offset in common if stored.data[offset] not in (old[offset], self.node.data[offset])]

    def lay_over(self, stored: Node) -> None:
        """Moves to the version `stored`. What was written keeps its offsets, and the longer file gives the length."""
        ranges = [Change("write", offset, self.node.data[offset]) for offset in sorted(self.written)]
        if self.changes and len(self.node.data) >= len(stored.data):
            ranges.append(Change("resize", len(self.node.data)))
        self.may_lack_old_bytes |= bool(self.changes)
        self.changes = ranges
        self.rebase(stored)

    def add(self, change: Change) -> None:
        self.changes.append(change)
        self.node.data = change.apply(self.node.data)
        # Linux may date a write through a mapping late, and a truncation that changes nothing not at all.
        self.node.time = 0 if change.text and change.kind != "map-write" else None

    def rebase(self, stored: Node) -> None:
        self.is_emptied &= self.base is None or not self.needs_base
        self.base = stored.data
        self.node.data = apply_all(self.changes, stored.data)
        self.node.mode = stored.mode
        self.node.time = None if self.changes else stored.time
        self.is_outdated = False

    def mark_stored(self) -> None:
        self.base = self.node.data
        self.changes = []
        self.is_just_made = self.is_emptied = self.may_lack_old_bytes = False
        self.late_appends = 0
        self.late_lock = None
        self.locked_appenders = frozenset()
        self.has_unprotected_changes = False
