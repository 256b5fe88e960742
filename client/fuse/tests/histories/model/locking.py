"""The calls that take, test and end locks."""

from abc import ABC, abstractmethod
from dataclasses import replace

from model.allowances import Allowance
from model.choices import Refusal, Undecided
from model.files import Change
from model.locks import WHOLE_FILE, Lock, range_bits
from model.rules import Rules
from model.world import Descriptor, File
from steps import Answer


def check_mappings_are_locked(changes: list[Change]) -> None:
    """Ends the comparison if the kernel may keep one of the `changes` beyond the end of a lock."""
    if any(change.kind == "map-write" and not change.is_locked for change in changes):
        raise Undecided(Allowance.ONLY_HOLDERS_MAPPINGS)


class LockRules(Rules[File], ABC):
    @abstractmethod
    def lock_keys(self, descriptor: Descriptor[File]) -> tuple[str, ...]:
        """Returns what a lock belongs to: one key, or several if that is uncertain."""

    @abstractmethod
    def before_lock_changes(self, descriptor: Descriptor[File], passes_on: bool) -> None:
        """Stores what the next holder must see."""

    @abstractmethod
    def after_grant(self, descriptor: Descriptor[File]) -> None:
        """Shows what earlier holders have written."""

    @abstractmethod
    def after_loss(self, descriptor: Descriptor[File]) -> None: ...

    def request(self, descriptor: Descriptor[File], family: str, bits: int) -> Lock:
        keys = self.lock_keys(descriptor)
        return Lock(
            family,
            process=self.step.actor,
            descriptor=self.step.descriptor,
            inode=descriptor.inode,
            keys=keys,
            bits=bits,
            is_exclusive=self.step.has("ex"),
            is_certain=len(keys) == 1,
        )

    def call_lock(self, descriptor: Descriptor[File]) -> Answer:
        if self.step.verb == "flock":
            request = self.request(descriptor, "flock", WHOLE_FILE)
        else:
            request = self.request(descriptor, "fcntl", range_bits(self.step.offset, self.step.length))
        if self.leases_can_end:
            self.choices.may_fail(Allowance.NO_COORDINATOR, "ENOLCK")
        if descriptor.has_lost_lock:
            if self.step.verb != "getlk" and not self.step.has("un"):
                raise Refusal("EIO")
            self.choices.may_fail(Allowance.LOST_LOCK_STOPS_WRITES, "EIO")

        if self.step.verb == "getlk":
            return Answer(text="held" if self.is_excluded(request) else "free")
        if self.step.has("un"):
            self.unlock(descriptor, request, is_late=self.situation.is_concurrent)
        else:
            self.lock(descriptor, request)
        return Answer()

    def lock(self, descriptor: Descriptor[File], request: Lock) -> None:
        locks = self.world.locks
        if self.situation.seen.error == "EINTR":
            # The tester has ended the wait, perhaps just as the lock was granted.
            locks.ending.append(request)
            locks.doubt(request)
            raise Refusal("EINTR")
        is_downgrade = not request.is_exclusive and any(lock.is_exclusive for lock in locks.own(request))
        self.before_lock_changes(descriptor, passes_on=is_downgrade)
        if self.is_excluded(request):
            # Linux converts a `flock` by ending it first.
            if request.family == "flock":
                locks.doubt(request)
            raise Refusal("EAGAIN")
        locks.grant(request)
        self.after_grant(descriptor)

    def unlock(self, descriptor: Descriptor[File], request: Lock, is_late: bool) -> None:
        own = self.world.locks.own(request)
        passes_on = any(lock.is_certain and lock.is_exclusive and lock.inode == request.inode for lock in own)
        self.world.locks.release(request, is_late)
        if own or self.step.verb != "close":
            self.before_lock_changes(descriptor, passes_on)

    def unlock_at_close(self, descriptor: Descriptor[File]) -> None:
        # Linux tells a mount of the end of a `flock` only after `close` has returned.
        try:
            self.unlock(descriptor, self.request(descriptor, "flock", WHOLE_FILE), is_late=True)
        finally:
            self.unlock(descriptor, self.request(descriptor, "fcntl", WHOLE_FILE), self.situation.is_concurrent)

    def is_excluded(self, request: Lock) -> bool:
        locks = self.world.locks
        for host in sorted({lock.process[0] for lock in locks.rivals(request)} - {self.host}):
            self.may_lose_locks(host)
        if rivals := locks.rivals(request):
            is_certain = request.is_certain and any(lock.is_certain for lock in rivals)
            return is_certain or self.choices.may(Allowance.LOCK_STAYS_AT_PATH)
        return any(lock.excludes(request) for lock in locks.ending) and self.choices.may(Allowance.LOCK_ENDS_LATE)

    def holds_lock(self, descriptor: Descriptor[File], bits: int, exclusively: bool) -> bool:
        """Tells whether the calling process has locked these letters."""
        covered = 0
        for lock in self.world.locks.of_process(self.step.actor):
            if lock.is_certain and lock.inode == descriptor.inode and (lock.is_exclusive or not exclusively):
                covered |= lock.bits
        return bits & ~covered == 0

    @property
    def leases_can_end(self) -> bool:
        return self.situation.is_hasty

    def may_lose_locks(self, host: str) -> None:
        """A short lease can end at any time, since a busy machine pauses processes too."""
        held = self.world.locks.of_host(host)
        if not (self.leases_can_end and held and self.choices.may(Allowance.LEASE_HAS_ENDED)):
            return
        self.world.locks.expire(host)
        self.world.locks.ending = [replace(lock, process="", descriptor="") for lock in self.world.locks.ending]
        for lock in held:
            if descriptor := self.world.descriptors.get(lock.descriptor):
                descriptor.has_lost_lock |= lock.is_certain or self.choices.may(Allowance.LOST_LOCK_STOPS_WRITES)
                self.after_loss(descriptor)
