"""When a host's copy of a file keeps its version, and when it moves on to the stored one."""

from model.allowances import Allowance
from model.choices import Undecided
from model.copies import Copy
from model.files import Node
from model.rules import Rules
from setups import MAX_SMALL_FILE


class VersionRules(Rules[Copy]):
    def copies_at(self, path: str) -> list[Copy]:
        return [copy for copy in self.world.files() if copy.place == path and not copy.is_abandoned]

    def own_copies(self) -> list[Copy]:
        return [copy for copy in self.world.files() if copy.host == self.host and not copy.is_abandoned]

    def may_be_unaware(self, copy: Copy) -> None:
        """Lets a host that was not told of a removal or rename take the path for its file."""
        is_gone = copy.place != copy.path and not copy.is_removed_here
        if is_gone and self.world.may_be_untold and self.choices.may(Allowance.NOBODY_HAS_HEARD):
            copy.place = copy.path
            copy.is_moved_elsewhere = False
            self.outdate(copy)

    def may_take_for_append(self, copy: Copy) -> None:
        """Lets a reader take another file at its path for its own, if that is longer and begins with its bytes."""
        stored = self.world.names.get(copy.path)
        is_read_only = not any(descriptor.is_writable for descriptor in self.world.descriptors_of(copy))
        if copy.is_in_place or copy.is_removed_here or copy.is_dirty or not is_read_only or stored is None:
            return
        has_grown = stored.data != copy.base and stored.data.startswith(copy.base or "")
        if stored.kind == "file" and has_grown and self.choices.may(Allowance.FOLLOWS_GROWTH):
            copy.place = copy.path
            copy.is_moved_elsewhere = False
            self.follow(copy, stored)

    def may_follow(self, copy: Copy) -> Copy:
        """Moves an outdated copy to the stored version, where the manual allows that."""
        stored = self.world.names.get(copy.place or "")
        if stored is None or stored.kind != "file" or copy.is_abandoned or not self.is_behind(copy):
            return copy
        has_grown = stored.data.startswith(copy.base or "")
        if copy.has_unprotected_changes and stored.data != copy.base:
            return copy
        if copy.has_tried_lock:
            allowance = Allowance.FOLLOWS_LOCKED_FILE
        elif copy.only_appends:
            allowance = Allowance.OWN_LINES_MOVE
        elif has_grown and copy.seems_unchanged:
            allowance = Allowance.FOLLOWS_GROWTH
        else:
            return copy
        return self.follow(copy, stored) if self.choices.may(allowance) else copy

    def can_merge(self, copy: Copy, stored: Node | None) -> bool:
        """Tells whether what was written without a lock can be laid over the version `stored`."""
        base = copy.base or ""
        if stored is None or copy.is_emptied or copy.is_cut or len(stored.data) < len(base):
            return False
        if copy.has_mapped_writes:
            raise Undecided(Allowance.MAPPINGS_WRITE_PAGES)
        overlaps = copy.overlaps(stored)
        if not overlaps:
            return True
        may_be_blind = copy.may_lack_old_bytes or len(base) * self.situation.unit > MAX_SMALL_FILE
        return may_be_blind and max(overlaps) < len(base) and self.choices.may(Allowance.OVERLAP_IS_NOT_SEEN)

    def is_behind(self, copy: Copy) -> bool:
        """Tells whether the store or another copy of the same host has more of the file."""
        return copy.is_outdated or bool(self.twins(copy))

    def twins(self, copy: Copy) -> list[Copy]:
        others = (other for other in self.copies_at(copy.place or "") if other is not copy)
        return [
            other for other in others if other.host == copy.host and not (other.is_outdated or other.is_moved_elsewhere)
        ]

    def follow(self, copy: Copy, stored: Node) -> Copy:
        """Moves `copy` to the stored version, and joins it with the host's other copy of that."""
        if copy.is_outdated and copy.has_mapped_writes:
            raise Undecided(Allowance.MAPPINGS_WRITE_PAGES)
        for twin in self.twins(copy):
            if self.stays_apart(twin, copy):
                self.renumber(copy)
                self.renumber(twin)
                continue
            copy.changes += twin.changes
            copy.has_appender |= twin.has_appender
            copy.was_locked |= twin.was_locked
            copy.has_tried_lock |= twin.has_tried_lock
            copy.is_emptied |= twin.is_emptied
            for descriptor in self.world.descriptors_of(twin):
                descriptor.file = copy
        copy.rebase(stored)
        return copy

    def stays_apart(self, twin: Copy, locked: Copy) -> bool:
        """Tells whether the unchanged `twin` keeps an inode of its own when `locked` moves to its version."""
        own, theirs = ({it.inode for it in self.world.descriptors_of(copy)} for copy in (locked, twin))
        may_stay = locked.has_tried_lock and not twin.is_dirty and own.isdisjoint(theirs)
        return may_stay and self.choices.may(Allowance.LOCK_COVERS_ONE_INODE)

    def before_version_goes(self, path: str, writer: Copy | None = None) -> None:
        """Any host may have moved on to the stored version, though no call has shown that."""
        for copy in self.world.files():
            if copy.path == path:
                if copy.has_tried_lock:
                    self.may_be_unaware(copy)
                self.may_take_for_append(copy)
            is_writers_twin = writer is not None and copy.host == writer.host
            if copy.place == path and copy.is_outdated and not is_writers_twin and self.world.descriptors_of(copy):
                self.may_follow(copy)

    def outdate(self, copy: Copy) -> None:
        if copy.shorter_bases and not copy.is_dirty:
            copy.base = self.choices.pick(Allowance.OLD_VERSION_IS_GONE, (copy.node.data, *copy.shorter_bases))
            copy.node.data = copy.base
        copy.shorter_bases = ()
        copy.is_outdated = True
        copy.node.time = None
        if not copy.was_locked or self.world.may_be_untold:
            self.renumber(copy)

    def renumber(self, copy: Copy) -> None:
        """Lets the path show another inode number than the descriptors of `copy`."""
        for descriptor in self.world.descriptors_of(copy):
            descriptor.keeps_inode = False
