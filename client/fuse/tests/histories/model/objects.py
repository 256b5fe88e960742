"""The descriptors of a mount whose files are objects, with or without write-back."""

from contextlib import suppress
from dataclasses import replace

from model.allowances import Allowance
from model.calls import CallRules
from model.choices import Refusal
from model.copies import Copy
from model.files import Change, Node, is_within
from model.locking import check_mappings_are_locked
from model.locks import range_bits
from model.object_names import ObjectNameRules
from model.world import Descriptor
from steps import Answer, Step


class ObjectRules(ObjectNameRules, CallRules[Copy]):
    def open(self) -> Answer:
        path = self.step.path
        self.may_upload_overtaken_logs(path)
        for copy in self.own_copies():
            if copy.place == path and copy.is_outdated and not copy.is_dirty and self.world.descriptors_of(copy):
                self.may_follow(copy)
        if self.step.has("append") and not self.step.has("excl"):
            self.settle_exclusive_creation(path)
        return self.open_file(path)

    def settle_exclusive_creation(self, path: str) -> None:
        for copy in self.own_copies():
            has_header = copy.is_just_made and any(change.kind != "append" for change in copy.changes)
            if not has_header or copy.place != path:
                continue
            with suppress(Refusal):
                if copy.is_current and not copy.has_mapped_writes:
                    self.upload(copy)
                else:
                    self.may_upload(copy, Allowance.APPENDER_UPLOADS)

    def open_file(self, path: str) -> Answer:
        node = self.find_to_open()
        inode = self.inode_at(path) if node else None
        copy = self.copy_to_change(path) if node else None
        if copy is None:
            shown = replace(node) if node else Node("file")
            copy = Copy(self.situation.number, self.host, path, path, shown, base=node.data if node else None)
        copy.shorter_bases = ()
        self.add_descriptor(copy).keeps_inode = copy.is_current
        copy.is_in_doubt |= self.situation.meets_rename
        copy.has_appender |= self.step.has("append")
        if self.step.has("trunc"):
            self.stage(copy, Change("resize", 0))
        if self.step.has("excl"):
            self.upload(copy)
            copy.is_just_made = True
            self.may_upload_overtaken_logs(path)
        return Answer(inode=inode)

    def before_use(self, descriptor: Descriptor[Copy]) -> None:
        descriptor.file.shorter_bases = ()
        self.may_be_unaware(descriptor.file)
        self.may_take_for_append(descriptor.file)
        self.may_follow(descriptor.file)

    def outlives_base(self, copy: Copy) -> bool:
        """Lets a file that is open for writing move to the stored version. Tells whether it can, and so never fails."""
        stored = self.world.names.get(copy.path)
        is_behind = copy.is_outdated and copy.is_in_place and copy.needs_base and not copy.has_unprotected_changes
        is_log = copy.only_appends
        if stored is None or not is_behind or is_log or copy.has_mapped_writes or not self.is_written(copy):
            return False
        if not self.can_merge(copy, stored):
            return False
        if self.choices.may(Allowance.WRITER_MOVES_ON):
            copy.lay_over(stored)
            # A later open need not share it.
            copy.is_outdated = True
        return not copy.is_in_doubt and not self.world.may_be_untold

    def may_lack_base(self, copy: Copy) -> None:
        """Lets a call fail that needs a version which the store no longer has."""
        if copy.is_abandoned:
            self.choices.may_fail(Allowance.AFTER_A_FAILURE, "ESTALE", "EIO", "ENOENT")
        if not copy.needs_base:
            return
        is_lost = copy.place is None and not copy.is_removed_here
        if is_lost or (copy.is_moved_elsewhere and self.world.may_be_untold):
            self.choices.may_fail(Allowance.DELETED_VERSION_IS_GONE, "ESTALE", "ENOENT")
        elif copy.is_outdated:
            self.choices.may_fail(Allowance.OLD_VERSION_IS_GONE, "ESTALE", "ENOENT")

    def follows_locks(self, copy: Copy) -> bool:
        """Tells whether a lock of its process makes `copy` current. One that was taken on a later version does not."""
        return copy.is_in_place and copy.was_locked and not self.world.may_be_untold

    def is_protected(self, descriptor: Descriptor[Copy], offset: int, length: int) -> bool:
        is_locked = self.holds_lock(descriptor, range_bits(offset, length), exclusively=False)
        return is_locked and self.follows_locks(descriptor.file)

    def read(self, descriptor: Descriptor[Copy], offset: int, length: int) -> str:
        copy = descriptor.file
        if not self.is_protected(descriptor, offset, length):
            # Without unsent changes, a writer may fare as a reader does.
            is_safe = self.outlives_base(copy) and bool(copy.changes)
            if not is_safe:
                self.may_lack_base(copy)
        if copy.is_abandoned:
            return self.situation.seen.text or ""
        return copy.node.data[offset : offset + length]

    def fstat(self, descriptor: Descriptor[Copy]) -> Answer:
        copy = descriptor.file
        if copy.is_abandoned:
            return self.situation.seen
        return Answer(
            kind="file",
            size=len(copy.node.data),
            mode=None if copy.is_outdated else copy.node.mode,
            time=copy.node.time,
            inode=descriptor.inode,
        )

    def reaches(self, descriptor: Descriptor[Copy], end: int) -> bool:
        if descriptor.file.is_abandoned:
            return self.choices.may(Allowance.AFTER_A_FAILURE)
        return super().reaches(descriptor, end)

    def change(self, descriptor: Descriptor[Copy], change: Change) -> None:
        copy = descriptor.file
        if copy.has_lost_lock and self.choices.may(Allowance.LOST_LOCK_STOPS_WRITES):
            self.refuse_write(descriptor)
        if change.kind == "map-write" and copy.place is None:
            # The kernel reads the page first.
            self.may_lack_base(copy)
        is_safe = change.kind != "append" and self.outlives_base(copy)
        if not is_safe and self.may_refuse(copy, change) and self.choices.may(Allowance.OLD_VERSION_IS_GONE):
            self.fail(copy, "ESTALE", "ENOENT", *(["EIO"] if copy.is_abandoned else []))
        if copy.has_foreign_attributes and not copy.is_dirty and self.choices.may(Allowance.WRITER_KEEPS_ATTRIBUTES):
            copy.node.mode = None
        self.stage(copy, change)
        if change.kind == "append" and any(lock.is_exclusive for lock in self.world.locks.of_process(self.step.actor)):
            copy.locked_appenders |= {self.step.actor}

    def may_refuse(self, copy: Copy, change: Change) -> bool:
        """Tells whether a change may fail for lack of the version that it changes."""
        if copy.is_abandoned:
            return True
        # The kernel may still have what was written through a mapping.
        has_base = any(earlier.kind in ("write", "resize") for earlier in copy.changes)
        if change.kind == "append" or has_base:
            return False
        if copy.place is None and not copy.has_appender and change.kind != "map-write":
            return copy.is_outdated or copy.is_moved_elsewhere or self.world.may_be_untold
        return not copy.is_current and not (change.is_locked and self.follows_locks(copy))

    def refuse_write(self, descriptor: Descriptor[Copy]) -> None:
        descriptor.file.is_abandoned |= self.choices.may(Allowance.LOST_LOCK_STOPS_WRITES)
        raise Refusal("EIO")

    def sync(self, descriptor: Descriptor[Copy]) -> None:
        own = descriptor.file
        if self.step.verb == "fsync" and not descriptor.is_writable and not own.is_dirty:
            self.sync_later_versions(own)
        is_taken_over = any(step.verb == "kill" and step.target == self.host for step in self.situation.beside)
        was_dirty = own.is_dirty
        self.upload(own)
        if was_dirty and is_taken_over and self.situation.meets_rename:
            # The next process repeats the call, and finds the file gone.
            self.choices.may_fail(Allowance.FAILED_UPLOAD_COUNTS, "ESTALE")

    def sync_later_versions(self, own: Copy) -> None:
        """Uploads what this host has written to the file of a reader through descriptors that were opened later."""
        is_certain = own.is_in_place and not own.is_in_doubt and not self.world.may_be_untold
        for copy in self.own_copies():
            if copy is own or copy.path != own.path or copy.is_removed_here or own.is_removed_here:
                continue
            if is_certain and copy.is_current:
                self.upload(copy)
            else:
                self.may_upload(copy, Allowance.ANY_FSYNC_UPLOADS)

    def lock_keys(self, descriptor: Descriptor[Copy]) -> tuple[str, ...]:
        copy = descriptor.file
        if copy.is_in_place and not copy.old_names:
            return (copy.path,)
        return (copy.path, *copy.old_names, copy.place or copy.path)

    def before_lock_changes(self, descriptor: Descriptor[Copy], passes_on: bool) -> None:
        own = descriptor.file
        own.has_tried_lock = True
        is_last_lock = passes_on and not self.world.locks.of_process(self.step.actor)
        for copy in self.own_copies():
            if copy is own or not (copy.has_appender or copy.place == own.place):
                continue
            is_due = is_last_lock and self.step.actor in copy.locked_appenders
            if self.step.verb == "close" and copy.changes and (is_due or copy.has_appender):
                # A `flock` ends only after `close` has returned.
                copy.late_appends = len(copy.changes)
                copy.late_lock = own.path if is_due else None
            elif is_due:
                self.upload(copy)
            else:
                self.may_upload(copy, Allowance.APPENDS_UNDER_LOCK)
        if passes_on:
            check_mappings_are_locked(own.changes)
            self.upload(own)
        else:
            self.may_upload(own, Allowance.LOCK_UPLOADS)

    def before_step(self) -> None:
        running = (self.step, *self.situation.beside)
        for step in [step for step in self.world.truncated_contents if step not in running]:
            del self.world.truncated_contents[step]
        for copy in self.world.files():
            if copy.late_appends and self.choices.may(Allowance.APPENDS_UNDER_LOCK):
                counts = range(copy.late_appends, len(copy.changes) + 1)
                self.upload_first_appends(copy, self.choices.pick(Allowance.APPENDS_UNDER_LOCK, counts))
        for copy in self.world.files():
            copy.may_lack_old_bytes |= self.step.verb == "kill" and self.step.target == copy.host
        for step in self.situation.beside:
            self.begin_early(step)

    def begin_early(self, step: Step) -> None:
        """Lets a running call do what comes before its own effect, such as the uploads of a rename or lock."""
        descriptor = self.world.descriptors.get(step.descriptor)
        with suppress(Refusal):
            if step.verb == "rename":
                for copy in self.world.files():
                    if copy.host == step.host and is_within(copy.path, step.path):
                        self.may_upload(copy, Allowance.RENAME_UPLOADS)
            elif step.verb == "truncate":
                self.may_begin_truncation(step)
            elif descriptor and step.verb in ("flock", "fcntl"):
                descriptor.file.has_tried_lock = True
                self.may_upload(descriptor.file, Allowance.LOCK_UPLOADS)

    def close_in_child(self, descriptor: Descriptor[Copy]) -> None:
        # The child's mappings end too, which makes the kernel write their pages.
        for copy in self.own_copies():
            if copy.has_mapped_writes and self.choices.may(Allowance.MAPPING_ENDS):
                self.upload(copy)

    def after_grant(self, descriptor: Descriptor[Copy]) -> None:
        locked = descriptor.file
        if self.step.verb == "flock" and locked.is_in_place and not self.leases_can_end:
            for copy in self.world.files():
                if copy.late_lock == locked.path and copy.host != self.host:
                    self.upload_first_appends(copy, copy.late_appends)
        # The process must see the same through its other descriptors of the file.
        for other in self.world.descriptors.values():
            copy = other.file
            is_same_file = copy is locked or (copy.place == locked.place and locked.is_in_place)
            if other.opening.actor == self.step.actor and is_same_file and not self.stays_behind(other, descriptor):
                copy.was_locked = copy.has_tried_lock = True
                self.catch_up(copy)

    def stays_behind(self, other: Descriptor[Copy], locked: Descriptor[Copy]) -> bool:
        """Tells whether `other` keeps its version when its process locks the file through `locked`."""
        has_own_inode = other.file is not locked.file and other.inode != locked.inode
        return has_own_inode and self.choices.may(Allowance.LOCK_COVERS_ONE_INODE)

    def catch_up(self, copy: Copy) -> None:
        stored = self.world.names.get(copy.path)
        if stored is None or not copy.is_in_place or not self.is_behind(copy):
            return
        if copy.has_unprotected_changes and stored.data != copy.base:
            copy.is_abandoned = True
            return
        has_unsent_twin = copy.is_outdated and any(twin.is_dirty for twin in self.twins(copy))
        if has_unsent_twin and self.choices.may(Allowance.OLD_VERSION_IS_ANOTHER_CLIENT):
            copy.rebase(stored)
            copy.is_outdated = True
        else:
            self.follow(copy, stored)

    def after_loss(self, descriptor: Descriptor[Copy]) -> None:
        descriptor.file.has_lost_lock = True
        descriptor.file.has_unprotected_changes = bool(descriptor.file.changes)
        self.renumber(descriptor.file)
