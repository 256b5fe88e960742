//! The locks that the programs of this mount have on one file.

use std::collections::BTreeMap;
use std::time::Duration;

use millpond_client::locks_conflict;
use millpond_proto::{Lock, LockFamily, LockKind, LockRange};
use tokio::time::Instant;

/// The families that a request applies to: both, if its system call could not be seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Families {
    One(LockFamily),
    Both,
}

impl Families {
    pub(crate) const FCNTL: Self = Self::One(LockFamily::Fcntl);

    pub(crate) fn contains(self, family: LockFamily) -> bool {
        self == Self::Both || self == Self::One(family)
    }

    /// `fcntl` comes first: waiting for it detects deadlocks, and keeps a lock that is converted.
    pub(crate) fn iter(self) -> impl Iterator<Item = LockFamily> {
        let all = [LockFamily::Fcntl, LockFamily::Flock].into_iter();
        all.filter(move |family| self.contains(*family))
    }
}

/// Replaces what `owner` has of `range` by a lock of `kind`, or by none.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockChange {
    pub(crate) owner: u64,
    pub(crate) fh: u64,
    pub(crate) pid: u32,
    pub(crate) families: Families,
    pub(crate) range: LockRange,
    pub(crate) kind: Option<LockKind>,
}

impl LockChange {
    pub(crate) const fn unlock_all(owner: u64) -> Self {
        Self {
            owner,
            fh: 0,
            pid: 0,
            families: Families::Both,
            range: LockRange::WHOLE,
            kind: None,
        }
    }

    /// Returns the new lock in `family`, if there is one.
    pub(crate) fn lock(self, family: LockFamily) -> Option<Lock> {
        Some(Lock {
            path: String::new(),
            family,
            owner: self.owner,
            pid: self.pid,
            kind: self.kind.filter(|_| self.families.contains(family))?,
            range: self.range,
        })
    }

    /// Returns the new lock once for each of its families.
    pub(crate) fn locks(self) -> Vec<Lock> {
        (self.families.iter().filter_map(|it| self.lock(it))).collect()
    }
}

/// The locks of one file, and those who have asked for any.
#[derive(Debug, Clone, Default)]
pub(crate) struct FileLocks {
    locks: Vec<Lock>,
    owners: BTreeMap<u64, Owner>,
}

/// One who has asked for a lock. The keeper may have one for it, even without an answer, until it
/// unlocks the whole file or closes it.
#[derive(Debug, Clone)]
struct Owner {
    /// The handle of its last request.
    fh: u64,
    /// The families in which it has asked. `flock` and `F_OFD_SETLK` on one descriptor have one owner.
    families: Families,
    /// True if it has asked in both families only because its system call could not be seen.
    is_undecided: bool,
    /// Set if the handle may just have lost its last descriptor: the time by which that is known.
    closing_until: Option<Instant>,
}

impl FileLocks {
    /// Returns `locks`, whose owners have used these `handles`.
    pub(super) fn restore(locks: &[Lock], handles: &[(u64, u64)], undecided: &[u64]) -> Self {
        let mut held = Self::default();
        for &(owner, fh) in handles {
            held.add_owner(owner, fh, Families::Both).is_undecided = undecided.contains(&owner);
        }
        held.locks = locks.to_vec();
        held
    }

    pub(crate) fn locks(&self) -> &[Lock] {
        &self.locks
    }

    pub(crate) fn locks_of(&self, owner: u64) -> impl Iterator<Item = &Lock> {
        self.locks.iter().filter(move |lock| lock.owner == owner)
    }

    pub(crate) fn holds(&self, owner: u64) -> bool {
        self.locks_of(owner).next().is_some()
    }

    /// Returns each owner that has asked for a lock, with its handle.
    pub(super) fn owners(&self) -> impl Iterator<Item = (u64, u64)> {
        self.owners.iter().map(|(owner, it)| (*owner, it.fh))
    }

    /// Returns those of the [`owners`](Self::owners) that have a lock.
    pub(crate) fn holders(&self) -> impl Iterator<Item = (u64, u64)> {
        self.owners().filter(|(owner, _)| self.holds(*owner))
    }

    pub(super) fn undecided_owners(&self) -> impl Iterator<Item = u64> {
        (self.owners.iter()).filter_map(|(owner, it)| it.is_undecided.then_some(*owner))
    }

    pub(crate) fn has_asked(&self, owner: u64, family: LockFamily) -> bool {
        (self.owners.get(&owner)).is_some_and(|it| it.families.contains(family))
    }

    /// Reports whether another owner has a lock in the way of `wanted`, or has asked for any if that
    /// is exclusive.
    pub(crate) fn has_rival(&self, wanted: LockChange) -> bool {
        match wanted.kind {
            Some(LockKind::Exclusive) => self.owners.keys().any(|other| *other != wanted.owner),
            _ => (wanted.locks().iter()).any(|lock| self.conflict(lock).is_some()),
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        self.owners.is_empty()
    }

    /// Returns a lock of another owner that is in the way of `wanted`.
    pub(crate) fn conflict(&self, wanted: &Lock) -> Option<&Lock> {
        let mut others = self.locks.iter().filter(|held| held.owner != wanted.owner);
        others.find(|held| locks_conflict(held, wanted))
    }

    /// Returns the time by which a lock in the way of `wanted` ends, if its file is closed already.
    pub(crate) fn conflict_end(&self, wanted: &Lock) -> Option<Instant> {
        let holder = self.owners.get(&self.conflict(wanted)?.owner)?;
        holder.closing_until.filter(|until| *until > Instant::now())
    }

    /// Records the request for `wanted`. If its call was not seen, it is taken for one of the
    /// family in which its owner has locks.
    pub(super) fn register(&mut self, wanted: &mut LockChange) {
        if wanted.families == Families::Both
            && let Some(family) = self.locks_of(wanted.owner).next().map(|it| it.family)
            && self.locks_of(wanted.owner).all(|it| it.family == family)
        {
            wanted.families = Families::One(family);
        }
        self.add_owner(wanted.owner, wanted.fh, wanted.families);
    }

    /// If `change` shows which family an undecided owner uses, removes its lock in the other one,
    /// and returns that family.
    pub(crate) fn decide(&mut self, change: LockChange) -> Option<LockFamily> {
        let other = (Families::Both.iter()).find(|it| !change.families.contains(*it))?;
        let owner = (self.owners.get_mut(&change.owner)).filter(|it| it.is_undecided)?;
        owner.is_undecided = false;
        owner.families = change.families;
        self.cut(change.owner, other, LockRange::WHOLE);
        Some(other)
    }

    /// Makes `change`, whatever other owners have.
    pub(crate) fn apply(&mut self, change: LockChange) {
        self.decide(change);
        if change.kind.is_some() {
            self.add_owner(change.owner, change.fh, change.families);
        }
        for family in change.families.iter() {
            self.cut(change.owner, family, change.range);
        }
        if change.kind.is_none() && change.range == LockRange::WHOLE {
            self.forget_unless_holder(change.owner);
        }
        for mut lock in change.locks() {
            let joins = |held: &mut Lock| {
                (held.owner, held.family, held.kind) == (lock.owner, lock.family, lock.kind)
                    && held.range.touches(lock.range)
            };
            let joined = self.locks.extract_if(.., joins);
            lock.range = joined.fold(change.range, |all, held| all.union(held.range));
            self.locks.push(lock);
        }
    }

    pub(crate) fn forget_unless_holder(&mut self, owner: u64) {
        if !self.holds(owner) {
            self.owners.remove(&owner);
        }
    }

    /// Removes all locks. Their owners stay, because requests may still be on their way.
    pub(super) fn lose_locks(&mut self) {
        self.locks.clear();
    }

    pub(super) fn note_closing(&mut self, fh: u64, within: Duration) {
        for owner in self.owners.values_mut().filter(|it| it.fh == fh) {
            owner.closing_until = Some(Instant::now() + within);
        }
    }

    fn add_owner(&mut self, number: u64, fh: u64, families: Families) -> &mut Owner {
        let mut owner = Owner {
            fh,
            families,
            is_undecided: families == Families::Both && !self.holds(number),
            closing_until: None,
        };
        if let Some(known) = self.owners.remove(&number) {
            owner.is_undecided |= known.is_undecided;
            if known.families != families {
                owner.families = Families::Both;
            }
        }
        self.owners.entry(number).or_insert(owner)
    }

    /// Removes what `owner` holds of `range` in `family`.
    fn cut(&mut self, owner: u64, family: LockFamily, range: LockRange) {
        let is_cut = |held: &mut Lock| {
            (held.owner, held.family) == (owner, family) && held.range.overlaps(range)
        };
        for held in self.locks.extract_if(.., is_cut).collect::<Vec<_>>() {
            let rests = held.range.subtract(range).into_iter().flatten();
            self.locks.extend(rests.map(|range| Lock {
                range,
                ..held.clone()
            }));
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn whole(owner: u64, families: Families) -> LockChange {
        LockChange {
            fh: owner + 10,
            families,
            kind: Some(LockKind::Exclusive),
            ..LockChange::unlock_all(owner)
        }
    }

    #[test]
    fn the_ranges_of_one_owner_are_split_and_joined() {
        let part = |owner, kind, first, last| LockChange {
            kind: Some(kind),
            range: LockRange { first, last },
            ..whole(owner, Families::FCNTL)
        };
        let mut held = FileLocks::default();
        held.apply(part(1, LockKind::Shared, 0, 29));
        held.apply(part(1, LockKind::Exclusive, 10, 19));
        assert_eq!(held.locks.len(), 3);
        let conflict = |last| held.conflict(&part(2, LockKind::Shared, 0, last).locks()[0]);
        assert!(conflict(9).is_none() && conflict(10).is_some());
        held.apply(part(1, LockKind::Shared, 10, 19));
        assert_eq!(held.locks, part(1, LockKind::Shared, 0, 29).locks());
    }

    #[test]
    fn an_unlock_releases_its_own_family_and_what_was_taken_in_doubt() {
        let [flock, fcntl] =
            [LockFamily::Flock, LockFamily::Fcntl].map(|it| whole(1, Families::One(it)));
        for (mut released, kept) in [(flock, fcntl), (fcntl, flock)] {
            let mut seen = FileLocks::default();
            seen.apply(released);
            seen.apply(kept);
            let mut unseen = FileLocks::default();
            unseen.apply(whole(1, Families::Both));
            released.kind = None;
            seen.apply(released);
            unseen.apply(released);
            assert_eq!(seen.locks, kept.locks());
            assert!(unseen.locks.is_empty() && unseen.is_unused());
        }
    }
}
