"""Hands each step to its rule, and has what descriptors do in every kind of store."""

from abc import abstractmethod

from model.allowances import Allowance
from model.choices import Refusal, Undecided
from model.files import Change, parent_of
from model.locking import LockRules
from model.locks import WHOLE_FILE, range_bits
from model.names import NameRules
from model.world import Descriptor, File
from steps import Answer


class CallRules(NameRules[File], LockRules[File]):
    @abstractmethod
    def open(self) -> Answer: ...

    @abstractmethod
    def before_use(self, descriptor: Descriptor[File]) -> None:
        """Applies what may have happened to the file since the host's last call on it."""

    @abstractmethod
    def read(self, descriptor: Descriptor[File], offset: int, length: int) -> str: ...

    @abstractmethod
    def fstat(self, descriptor: Descriptor[File]) -> Answer: ...

    @abstractmethod
    def change(self, descriptor: Descriptor[File], change: Change) -> None: ...

    @abstractmethod
    def sync(self, descriptor: Descriptor[File]) -> None: ...

    @abstractmethod
    def put(self, path: str, text: str) -> None: ...

    def before_step(self) -> None:
        """Applies what mounts may have done in the background."""

    def answer(self) -> Answer:
        try:
            return self.dispatch()
        except Refusal as refusal:
            is_fault = self.step.verb.startswith("map-") and self.situation.seen.error == "EFAULT"
            return Answer("EFAULT" if is_fault else refusal.args[0])

    def dispatch(self) -> Answer:
        step = self.step
        self.before_step()
        if step.verb == "look":
            return self.survey(with_modes=False)
        if step.actor in ("store", "cluster"):
            self.world.awaits_refresh &= step.verb != "refresh"
            self.world.may_be_untold |= step.target.startswith("node")
            return Answer()
        if self.world.awaits_refresh:
            raise Undecided(Allowance.CHANGED_OUTSIDE)
        if step.actor in ("gateway", "outside"):
            return self.call_bucket()
        self.may_lose_locks(self.host)
        if step.verb == "open":
            return self.open()
        return self.call_descriptor(self.world.descriptors[step.descriptor]) if step.fd else self.call_path()

    def call_bucket(self) -> Answer:
        if self.step.actor == "outside":
            self.world.awaits_refresh = self.world.may_be_untold = True
        node = self.entry(self.step.path)
        if self.step.verb == "put":
            self.put(self.step.path, self.step.text)
            return Answer()
        if node is None or node.kind != "dir":
            self.remove(self.step.path)
        parent = parent_of(self.step.path)
        is_empty = parent in self.world.names and self.world.names[parent].kind == "dir" and not self.children(parent)
        if is_empty and self.choices.may(Allowance.PREFIX_DISAPPEARS):
            del self.world.names[parent]
        return Answer()

    def call_descriptor(self, descriptor: Descriptor[File]) -> Answer:
        step = self.step
        self.before_use(descriptor)
        match step.verb:
            case "read":
                return Answer(text=self.read(descriptor, step.offset, step.length))
            case "map-read":
                # Beyond the end of a file, the rest of its last page has zeros.
                letter = self.read(descriptor, step.offset, 1)
                return Answer("EFAULT") if not letter and self.situation.seen.error else Answer(text=letter or ".")
            case "fstat":
                return self.fstat(descriptor)
            case "flock" | "fcntl" | "getlk":
                return self.call_lock(descriptor)
            case "fsync":
                self.sync(descriptor)
            case "close":
                self.close(descriptor)
            case "close-in-child":
                self.close_in_child(descriptor)
            case _:
                return self.call_write(descriptor)
        return Answer()

    def call_write(self, descriptor: Descriptor[File]) -> Answer:
        step = self.step
        if step.verb == "map-write" and not self.reaches(descriptor, step.offset + len(step.text)):
            return Answer(size=0)
        if descriptor.has_lost_lock and step.verb != "map-write":
            self.refuse_write(descriptor)
        is_locked = self.holds_lock(descriptor, WHOLE_FILE, exclusively=True)
        if step.verb == "ftruncate":
            self.change(descriptor, Change("resize", step.length, is_locked=is_locked))
            return Answer()
        # On Linux, even `pwrite` appends to a descriptor with `O_APPEND`.
        if descriptor.opening.has("append") and step.verb != "map-write":
            self.change(descriptor, Change("append", text=step.text, is_locked=is_locked))
        else:
            is_locked = self.holds_lock(descriptor, range_bits(step.offset, len(step.text)), exclusively=True)
            is_mapped = step.verb == "map-write"
            self.change(descriptor, Change("map-write" if is_mapped else "write", step.offset, step.text, is_locked))
        return Answer(size=len(step.text))

    def reaches(self, descriptor: Descriptor[File], end: int) -> bool:
        return (self.fstat(descriptor).size or 0) >= end

    def refuse_write(self, descriptor: Descriptor[File]) -> None:
        raise Refusal("EIO")

    def close_in_child(self, descriptor: Descriptor[File]) -> None:
        """The child has neither opened nor written the file, and has none of its parent's `fcntl` locks."""

    def close(self, descriptor: Descriptor[File]) -> None:
        try:
            if descriptor.is_writable or self.choices.may(Allowance.ANY_CLOSE_UPLOADS):
                self.sync(descriptor)
        finally:
            try:
                self.unlock_at_close(descriptor)
            finally:
                del self.world.descriptors[self.step.descriptor]

    def add_descriptor(self, file: File) -> Descriptor[File]:
        descriptor = Descriptor(self.step, file, self.situation.seen.inode)
        self.world.descriptors[self.step.descriptor] = descriptor
        return descriptor
