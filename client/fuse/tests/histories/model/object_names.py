"""The names of an object store: those that it has, and the new files that only one host shows."""

from functools import cached_property

from model.allowances import Allowance
from model.choices import Refusal, Undecided
from model.copies import Copy
from model.files import Change, Node, is_within, moved, parent_of
from model.names import NameRules
from model.uploads import UploadRules
from steps import Answer, Step


class ObjectNameRules(UploadRules, NameRules[Copy]):
    @cached_property
    def drafts(self) -> dict[str, Copy | None]:
        """The answers of `draft_at`, which stay the same during one call."""
        return {}

    def draft_at(self, path: str) -> Copy | None:
        """Returns the copy with unsent changes that this host shows at `path`."""
        if path not in self.drafts:
            self.drafts[path] = self.choose_draft(path)
        return self.drafts[path]

    def choose_draft(self, path: str) -> Copy | None:
        dirty = [copy for copy in self.own_copies() if copy.is_dirty and not copy.is_removed_here]
        for copy in sorted(dirty, key=lambda copy: not copy.is_current):
            if copy.path == path:
                self.may_be_unaware(copy)
            if copy.place == path and copy.is_current:
                return copy
            # The promise that all hosts see a change contradicts the one that a mount shows its own writes.
            is_candidate = copy.place == path or (copy.path == path and copy.only_appends)
            if is_candidate and self.choices.may(Allowance.OWN_DATA_OR_THEIRS):
                return self.may_follow(copy)
        return None

    def entry(self, path: str) -> Node | None:
        stored = self.world.names.get(path)
        draft = self.draft_at(path)
        if draft and stored and stored.kind != "file":
            raise Undecided(Allowance.DIRECTORY_HIDES_FILE)
        return draft.node if draft else stored

    def paths(self) -> set[str]:
        own = (path for copy in self.own_copies() for path in (copy.path, copy.place) if path)
        return {*self.world.names, *own}

    def inode_at(self, path: str) -> int | None:
        """Returns the number that `path` must have on this host, because a descriptor has it."""
        draft = self.drafts.get(path)
        if draft and not draft.is_current and not draft.only_appends:
            # The name shows the changes of an old version, and may have gone back to its inode.
            return None
        for descriptor in self.world.descriptors.values():
            copy = descriptor.file
            if copy.host == self.host and copy.place == path and copy.is_in_place and descriptor.keeps_inode:
                return descriptor.inode
        return None

    def describe(self, path: str, node: Node) -> Answer:
        return Answer(kind="file", size=len(node.data), mode=node.mode, time=node.time, inode=self.inode_at(path))

    def copy_to_change(self, path: str) -> Copy | None:
        """Returns the copy that a new descriptor of `path` shares."""
        current = (copy for copy in self.own_copies() if copy.place == path and copy.is_current)
        return self.draft_at(path) or next(current, None)

    def may_upload_overtaken_logs(self, path: str) -> None:
        """Lets the host send its appends to `path` whose file has been changed or replaced there."""
        for log in self.own_copies():
            is_overtaken = log.path == path and log.only_appends and log.is_dirty and not log.is_current
            if is_overtaken and self.choices.may(Allowance.LOG_UPLOADS):
                self.upload(log)

    def may_begin_truncation(self, step: Step) -> None:
        """Lets the running truncation `step` take the content that the store has now."""
        stored = self.world.names.get(step.path)
        has_begun = step in self.world.truncated_contents
        if stored and stored.kind == "file" and not has_begun and self.choices.may(Allowance.UPLOAD_HAS_CONDITION):
            self.world.truncated_contents[step] = stored.data

    def change_missing_file(self, path: str) -> None:
        is_emptying = self.step in self.world.truncated_contents and self.step.length == 0
        if not (is_emptying and self.choices.may(Allowance.EMPTYING_COMES_LATER)):
            super().change_missing_file(path)
        self.store(path, Node("file", mode=None, time=None), None)

    def truncate(self, path: str, node: Node) -> None:
        change = Change("resize", self.step.length)
        self.may_upload_overtaken_logs(path)
        copy = self.copy_to_change(path) or self.outdated_writer(path)
        if copy is None:
            content = self.world.names.get(path, node).data
            found = self.world.truncated_contents.get(self.step, content)
            if found != content and self.step.length > 0:
                if self.step.length < len(found) or len(content) < len(found):
                    raise Refusal("ESTALE")
                change = Change("resize", max(self.step.length, len(content)))
            self.store(path, Node("file", change.apply(content), node.mode, time=None), None)
            return
        if not copy.is_current:
            self.choices.may_fail(Allowance.OLD_VERSION_IS_GONE, "ESTALE")
        self.stage(copy, change)
        if not (self.is_written(copy) and self.choices.may(Allowance.TRUNCATE_IS_STAGED)):
            self.upload(copy)

    def is_written(self, copy: Copy) -> bool:
        return any(descriptor.is_writable for descriptor in self.world.descriptors_of(copy))

    def outdated_writer(self, path: str) -> Copy | None:
        for copy in self.own_copies():
            if copy.place == path and self.is_written(copy) and self.choices.may(Allowance.TRUNCATE_IS_STAGED):
                return self.may_follow(copy)
        return None

    def stage(self, copy: Copy, change: Change) -> None:
        copy.is_emptied |= change.kind == "resize" and change.offset == 0
        # A truncation that keeps the length need not count as a write.
        is_idle = change.kind == "resize" and change.offset == len(copy.node.data)
        if is_idle and self.choices.may(Allowance.RANGES_ARE_MERGED):
            copy.node.time = None
            return
        copy.add(change)
        # Neither need one that only takes back the host's writes to an empty file.
        if not (is_idle or copy.base or copy.node.data) and self.choices.may(Allowance.RANGES_ARE_MERGED):
            copy.changes = []

    def set_attribute(self, path: str, node: Node) -> None:
        draft = self.draft_at(path)
        if draft and not draft.is_current and self.setup.keeps_attributes:
            self.choices.may_fail(Allowance.OLD_VERSION_IS_GONE, "ESTALE")
        has_writer = any(copy.path == path and self.is_written(copy) for copy in self.own_copies())
        if (
            self.step.verb == "utime"
            and has_writer
            and not self.setup.keeps_attributes
            and not (draft and draft.written)
        ):
            self.choices.may_fail(Allowance.TIME_IS_REFUSED, "EPERM")
        self.apply_attribute(node, is_certain=True)
        if draft is None or not self.choices.may(Allowance.ATTRIBUTES_ARE_STAGED):
            self.store_attribute(path, draft)
        if draft:
            self.may_upload(draft, Allowance.RENAME_UPLOADS)

    def store_attribute(self, path: str, draft: Copy | None) -> None:
        if stored := self.world.names.get(path):
            self.apply_attribute(stored, is_certain=draft is None or draft.is_current)
        for copy in self.copies_at(path):
            if copy is draft:
                continue
            self.apply_attribute(copy.node, is_certain=copy.is_current and not copy.is_dirty)
            copy.has_foreign_attributes |= copy.host != self.host
            # With write-back, new attributes count as a replacement.
            if self.setup.is_write_back and copy.host != self.host:
                copy.node.mode = None
                self.outdate(copy)

    def apply_attribute(self, node: Node, is_certain: bool) -> None:
        if self.step.verb == "utime":
            node.time = self.step.time if is_certain and self.setup.keeps_attributes else None
        elif self.setup.keeps_attributes:
            node.mode = self.step.mode if is_certain else None

    def add(self, path: str, node: Node) -> None:
        if self.copies_at(path):
            raise Undecided(Allowance.DIRECTORY_HIDES_FILE)
        super().add(path, node)

    def put(self, path: str, text: str) -> None:
        self.store(path, Node("file", text), None)

    def remove(self, path: str) -> None:
        self.before_version_goes(path)
        for copy in self.world.files():
            if self.goes_with(copy, path):
                copy.is_removed_here = True
            if self.is_affected(copy, path, is_rename=False):
                if copy.has_foreign_attributes:
                    # The host may not have asked for them while the store had the file.
                    copy.node.mode = copy.node.time = None
                if copy.host != self.host:
                    self.may_miss_appends(copy)
                copy.place = None
        super().remove(path)

    def rename(self, old: str, new: str) -> None:
        for copy in self.own_copies():
            if is_within(copy.path, old):
                self.may_upload(copy, Allowance.RENAME_UPLOADS)
        has_new_file = any(copy.is_dirty and is_within(parent_of(copy.path), new) for copy in self.own_copies())
        if has_new_file and new not in self.world.names and self.entry(old):
            # Its upload would make the directory again that another host has removed.
            self.choices.may_fail(Allowance.NEW_FILE_IS_NOT_STORED, "ENOTEMPTY", "EISDIR")
        super().rename(old, new)

    def move(self, old: str, new: str) -> None:
        super().move(old, new)
        for copy in self.world.files():
            goes_along = self.goes_with(copy, old)
            if self.is_affected(copy, old, is_rename=True):
                copy.old_names += (copy.place or "",)
                copy.place = moved(copy.place or "", old, new)
                copy.is_moved_elsewhere |= not goes_along
                if not goes_along:
                    self.renumber(copy)
                    self.may_miss_appends(copy)
            if goes_along:
                copy.old_names += (copy.path,)
                copy.path = moved(copy.path, old, new)

    def may_miss_appends(self, copy: Copy) -> None:
        """Lets a reader whose file loses its name keep a version from before appends that it has not seen."""
        if copy.shorter_bases and self.choices.may(Allowance.RENAME_HIDES_APPEND):
            self.outdate(copy)

    def is_affected(self, copy: Copy, path: str, is_rename: bool) -> bool:
        """Tells whether a removal or rename of `path` takes the file of `copy` along."""
        if not is_within(copy.place, path):
            return False
        if copy.host == self.host:
            return True
        copy.is_in_doubt |= self.situation.is_disturbed or self.world.may_be_untold
        if copy.base is not None or (is_rename and copy.place != path):
            return True
        # The calling host has not seen this new file.
        if copy.place != path:
            copy.is_in_doubt = True
            return False
        may_have_seen = copy.is_in_doubt and copy.is_outdated
        if may_have_seen and self.choices.may(Allowance.NAME_HAD_ANOTHER_FILE):
            # The host has seen the file that goes now, and its changes have had no place since.
            copy.is_moved_elsewhere, copy.is_in_doubt = True, False
            return False
        if is_rename:
            return False
        if self.step.verb == "rename":
            # The calling host may only have replaced a new file of its own, which nobody hears of.
            return path in self.world.names or not self.choices.may(Allowance.NEW_FILE_IS_NOT_STORED)
        # It has removed a file of its own. Only a new file without bytes has nothing to keep.
        copy.is_in_doubt = True
        return not copy.node.data and self.choices.may(Allowance.NEW_FILE_IS_NOT_STORED)

    def goes_with(self, copy: Copy, path: str) -> bool:
        """Tells whether the calling host's removal or rename of `path` changes its name for `copy`."""
        if copy.host != self.host or copy.is_removed_here or not is_within(copy.path, path):
            return False
        if copy.is_in_doubt and copy.is_outdated and self.choices.may(Allowance.FILE_IN_DOUBT):
            # The host has seen the store's other version, so it takes the name for another file's.
            copy.is_moved_elsewhere = True
        if copy.place == copy.path and not copy.is_moved_elsewhere and not (copy.has_appender and copy.is_outdated):
            return True
        # The path may have another file by now, which an appender follows.
        return copy.has_appender and self.choices.may(Allowance.APPENDS_FOLLOW_PATH)
