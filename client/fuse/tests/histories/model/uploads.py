"""What an upload puts into an object store, and what that means for the other hosts."""

from contextlib import suppress
from dataclasses import replace
from typing import NoReturn

from model.allowances import Allowance
from model.choices import Refusal, Undecided
from model.copies import Copy
from model.files import Change, Node, ancestors_of, apply_all, new_directory
from model.versions import VersionRules

# The calls with which a program asks for an upload.
SAVING = ("close", "fsync", "rename", "truncate")


class UploadRules(VersionRules):
    def upload(self, copy: Copy) -> None:
        if copy.is_abandoned:
            self.choices.may_fail(Allowance.AFTER_A_FAILURE, "ESTALE", "EIO", "ENOENT")
            return
        # Only a changed file excuses the loss of what was written before the lock was lost.
        may_refuse = copy.has_lost_lock and not (copy.is_current and copy.is_dirty)
        if may_refuse and self.choices.may(Allowance.LOST_LOCK_STOPS_WRITES):
            self.fail(copy, "ESTALE", "EIO")
        if not copy.is_dirty or copy.is_removed_here:
            copy.is_emptied = False
            return
        if copy.only_appends and (copy.changes or self.choices.may(Allowance.APPENDS_FOLLOW_PATH)):
            self.upload_appends(copy)
            return
        if copy.is_in_doubt and self.choices.may(Allowance.FILE_IN_DOUBT):
            stored = self.world.names.get(copy.path)
            if stored and copy.base is None and not copy.node.data and self.choices.may(Allowance.NOTHING_TO_KEEP):
                copy.place = None
                return
            if (stored.data if stored else None) != copy.base:
                self.fail(copy, "ESTALE")
            copy.place = copy.path
            copy.is_moved_elsewhere = False
        # What happens to the file after its rename is no longer the host's concern.
        if copy.is_moved_elsewhere:
            self.fail(copy, "ESTALE")
        if copy.place is not None:
            self.upload_file(copy, copy.place)

    def may_upload(self, copy: Copy, allowance: Allowance) -> None:
        """Lets a call upload that need not. The kernel may still have what was written through a mapping."""
        if copy.is_dirty and self.choices.may(allowance):
            if copy.has_mapped_writes:
                raise Undecided(Allowance.MAPPINGS_WRITE_PAGES)
            self.upload(copy)

    def upload_first_appends(self, copy: Copy, count: int) -> None:
        """Uploads in the background, so that later appends stay behind and no call gets an error."""
        later = copy.changes[count:]
        copy.changes = copy.changes[:count]
        copy.node.data = apply_all(copy.changes, copy.base or "")
        with suppress(Refusal):
            self.upload(copy)
        for change in later:
            copy.add(change)

    def fail(self, copy: Copy, *errors: str) -> NoReturn:
        copy.is_abandoned = self.choices.may(Allowance.AFTER_A_FAILURE)
        raise Refusal(self.choices.pick(Allowance.AFTER_A_FAILURE, errors))

    def upload_file(self, copy: Copy, path: str) -> None:
        stored = self.world.names.get(path)
        if stored and copy.is_outdated and copy.has_unprotected_changes and stored.data != copy.base:
            self.fail(copy, "ESTALE", "EIO")
        if stored and not copy.changes:
            # A file that was only created leaves that of another host as it is.
            copy.mark_stored()
            return
        if copy.is_outdated:
            self.resolve_conflict(copy, stored)
        self.store(path, copy.node, copy)
        copy.mark_stored()
        copy.is_outdated = False

    def resolve_conflict(self, copy: Copy, stored: Node | None) -> None:
        """Makes an outdated copy what its upload stores, or fails."""
        if self.merges_under_lock(copy):
            if stored:
                self.may_keep_longer_end(copy, stored)
                copy.rebase(stored)
        elif copy.is_emptied and (self.step.verb in SAVING or self.choices.may(Allowance.SAVE_REPLACES)):
            return
        elif stored and self.can_merge(copy, stored):
            copy.lay_over(stored)
        elif not self.may_have_base_again(copy, stored):
            self.strand(copy)
            self.fail(copy, "ESTALE")

    def may_have_base_again(self, copy: Copy, stored: Node | None) -> bool:
        """An upload of the same bytes need not make another version."""
        return (stored.data if stored else None) == copy.base and self.choices.may(Allowance.VERSION_IS_ETAG)

    def strand(self, copy: Copy) -> None:
        """Leaves the changes of `copy` without a place, as after another host's rename."""
        copy.place = None
        copy.is_moved_elsewhere = True
        copy.is_in_doubt = False
        self.renumber(copy)

    def merges_under_lock(self, copy: Copy) -> bool:
        """Tells whether the changes of an outdated copy are applied to the stored file, whatever that has."""
        if not copy.has_tried_lock:
            return False
        if copy.has_mapped_writes:
            raise Undecided(Allowance.MAPPINGS_WRITE_PAGES)
        if all(change.is_locked and change.kind != "resize" for change in copy.changes):
            return True
        return self.choices.may(Allowance.FOLLOWS_LOCKED_FILE)

    def may_keep_longer_end(self, copy: Copy, stored: Node) -> None:
        """Lets a merge drop the truncations that have only extended the copy, to less than the stored size."""
        data = copy.base or ""
        kept: list[Change] = []
        for change in copy.changes:
            was_cut = any(earlier.kind == "resize" for earlier in kept)
            extends = change.kind == "resize" and not was_cut and len(data) <= change.offset < len(stored.data)
            if not (extends and not change.is_locked and self.choices.may(Allowance.EXTENSION_CUTS_NOTHING)):
                kept.append(change)
            data = change.apply(data)
        copy.changes = kept

    def upload_appends(self, copy: Copy) -> None:
        stored = self.world.names.get(copy.path)
        if not copy.is_current and self.situation.is_disturbed and self.choices.may(Allowance.PLACE_IS_UNKNOWN):
            # The request without an answer may have taken effect.
            raise Undecided(Allowance.PLACE_IS_UNKNOWN)
        old = stored.data if stored else ""
        data = apply_all(copy.changes, old)
        if stored is None or data != old:
            self.store(copy.path, replace(copy.node, data=data), copy, is_append=True)
        if not copy.is_in_place or data != copy.node.data:
            self.outdate(copy)
        copy.mark_stored()
        copy.place = copy.path
        copy.is_moved_elsewhere = False
        if copy.is_outdated and self.choices.may(Allowance.OWN_LINES_MOVE):
            copy.rebase(self.world.names[copy.path])
            # A later open need not share it.
            copy.is_outdated = True

    def store(self, path: str, node: Node, writer: Copy | None, is_append: bool = False) -> None:
        """Saves `node` at `path`, in place of the file that is there."""
        names = self.world.names
        old = names.get(path)
        parents = [names.setdefault(ancestor, new_directory()) for ancestor in ancestors_of(path)]
        if (old and old.kind != node.kind) or any(parent.kind != "dir" for parent in parents):
            raise Undecided(Allowance.DIRECTORY_HIDES_FILE)
        self.before_version_goes(path, writer)
        names[path] = replace(node)
        if old and old.mode != node.mode:
            names[path].mode = node.mode = None

        for copy in self.copies_at(path):
            if copy is writer:
                continue
            is_told = is_append and old is not None and not self.world.may_be_untold
            follows = is_told and copy.is_current and not copy.is_dirty and not copy.has_appender
            if follows and writer and writer.host == copy.host and not writer.is_in_place:
                follows = not self.choices.may(Allowance.ONLY_OTHERS_ANNOUNCE)
            if follows:
                copy.shorter_bases += (copy.base or "",)
                copy.rebase(names[path])
            else:
                self.outdate(copy)
