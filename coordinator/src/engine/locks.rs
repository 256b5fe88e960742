//! Rules for file locks: grants, the queue of waiting requests, deadlocks, and the end of a client's session.
//!
//! File locks are the only data about files that the coordinators keep, and only while a lock is held or requested.

mod releases;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use millpond_proto::{ErrorKind, Lock, LockAnswer, LockCall, LockFamily, LockKind, LockRange};
use serde::{Deserialize, Serialize};

use super::outcome::{CommandAnswer, Effect};
use super::state::ClusterState;
use crate::failure::Failure;
use releases::LockReleases;
use table::{ClusterLockOwner, FileLockTable, GrantedLock};

/// Largest number of locks of one client, held and queued.
pub(crate) const MAX_LOCKS_PER_CLIENT: usize = 4096;

/// Largest number of locks of all clients.
pub(crate) const MAX_LOCKS: usize = 20_000;

/// Largest number of clients that use locks.
pub(crate) const MAX_SESSIONS: usize = 10_000;

/// The refusal if the lock session is not open, or the request has a wrong number.
pub(crate) const LOCKS_ENDED: Failure = Failure::fixed(
    ErrorKind::Stale,
    "this client has lost its locks: its lease was not renewed in time, and other clients may \
     have them now",
);

/// All file locks of the cluster, held and queued.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LockRegistry {
    sessions: BTreeMap<u64, LockSession>,
    /// Locks taken with `flock`, by path. Files without locks are not in the map.
    flock: BTreeMap<String, FileLockTable>,
    /// Locks taken with `fcntl`, by path. The two families do not conflict, as on Linux.
    fcntl: BTreeMap<String, FileLockTable>,
    /// Requests that wait for a lock, in the order of their arrival.
    waiting: Vec<QueuedLock>,
    releases: LockReleases,
}

/// The lock session of one client. It stays open while the client renews its lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LockSession {
    /// The client's name in lists of locks.
    pub client: String,
    /// The length of the client's lease, in milliseconds.
    pub lease_ms: u64,
    /// The number of the last request that was carried out, and its answers. A client repeats a request whose answer
    /// was lost, and it must not be carried out twice.
    // The stored names of these fields are those of existing snapshots.
    #[serde(rename = "number")]
    last_request: u64,
    #[serde(rename = "answers")]
    last_answers: Vec<LockAnswer>,
    /// The number of locks that the client holds and waits for.
    // Counted along, because each call checks the limits, and a client's locks are spread over the tables of many
    // files.
    #[serde(rename = "locks")]
    lock_count: usize,
    /// The count of releases at the time when the client last learned that other clients had released locks.
    #[serde(rename = "seen")]
    seen_releases: u64,
}

/// A request that waits for a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct QueuedLock {
    session: u64,
    ticket: u64,
    lock: Lock,
}

/// One row of the list of locks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LockListEntry<'a> {
    /// The lock.
    pub lock: Lock,
    /// The name of its client.
    pub client: &'a str,
    /// `true` while the request still waits for the lock.
    pub waits: bool,
}

impl ClusterState {
    /// Opens the lock session `session`. An open one stays as it is, so a retry is harmless.
    pub(super) fn open_locks(
        &mut self,
        session: u64,
        client: &str,
        lease_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let sessions = &mut self.locks.sessions;
        if sessions.contains_key(&session) {
            return Ok(CommandAnswer::Done);
        }
        if sessions.len() >= MAX_SESSIONS {
            let message =
                format!("there are {MAX_SESSIONS} clients with file locks, which is the limit");
            return Err(Failure::new(ErrorKind::Busy, message));
        }
        let new = LockSession {
            client: client.to_owned(),
            lease_ms,
            last_request: 0,
            last_answers: Vec::new(),
            lock_count: 0,
            seen_releases: 0,
        };
        sessions.insert(session, new);
        effects.push(Effect::Locks);
        Ok(CommandAnswer::Done)
    }

    /// Carries out the lock calls of request `number`, or returns the stored answers if this is a retry. Any other
    /// number means that requests were lost or are late, and is refused.
    pub(super) fn change_locks(
        &mut self,
        session: u64,
        number: u64,
        calls: &[LockCall],
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let known = self.locks.find_session(session)?;
        if number == known.last_request {
            return Ok(CommandAnswer::Locks(known.last_answers.clone()));
        }
        if number != known.last_request + 1 {
            return Err(LOCKS_ENDED);
        }
        let answers = calls.iter().map(|call| self.locks.run_call(session, call));
        let answers: Vec<_> = answers.collect();
        if let Some(known) = self.locks.sessions.get_mut(&session) {
            known.last_request = number;
            known.last_answers.clone_from(&answers);
        }
        effects.push(Effect::Locks);
        Ok(CommandAnswer::Locks(answers))
    }

    /// Closes a lock session, and releases its locks.
    pub(super) fn close_locks(&mut self, session: u64, effects: &mut Vec<Effect>) {
        if self.locks.close_session(session) {
            effects.push(Effect::Locks);
        }
    }
}

impl LockRegistry {
    /// Returns the open lock sessions by id.
    pub(crate) const fn sessions(&self) -> &BTreeMap<u64, LockSession> {
        &self.sessions
    }

    /// Returns the length of every open session's lease.
    pub(crate) fn leases(&self) -> HashMap<u64, Duration> {
        let lease = |session: &LockSession| Duration::from_millis(session.lease_ms);
        let sessions = self.sessions.iter();
        sessions.map(|(id, known)| (*id, lease(known))).collect()
    }

    /// Returns the number of locks, held and queued.
    pub(crate) fn len(&self) -> usize {
        self.sessions
            .values()
            .map(|session| session.lock_count)
            .sum()
    }

    /// Returns those of `tickets` whose request no longer waits: it got its lock, or was given up.
    ///
    /// # Errors
    /// [`LOCKS_ENDED`] when the session is not open.
    pub(crate) fn settled_tickets(
        &self,
        session: u64,
        tickets: &[u64],
    ) -> Result<Vec<u64>, Failure> {
        self.find_session(session)?;
        let waits = |ticket: &&u64| self.queue_position(session, **ticket).is_some();
        Ok(tickets.iter().filter(|t| !waits(t)).copied().collect())
    }

    /// Lists all locks: the held ones by family and path, then the queued ones in order.
    pub(crate) fn list(&self) -> impl Iterator<Item = LockListEntry<'_>> {
        let held = [
            (LockFamily::Flock, &self.flock),
            (LockFamily::Fcntl, &self.fcntl),
        ];
        let held = held.into_iter().flat_map(move |(family, tables)| {
            tables.iter().flat_map(move |(path, table)| {
                let locks = table.locks().iter();
                locks.map(move |held| {
                    (
                        held.owner.session,
                        held.lock_for_client(path, family),
                        false,
                    )
                })
            })
        });
        let waiting = self.waiting.iter();
        let waiting = waiting.map(|waiting| (waiting.session, waiting.lock.clone(), true));
        held.chain(waiting)
            .map(|(session, lock, waits)| LockListEntry {
                lock,
                client: self.sessions.get(&session).map_or("", |s| &s.client),
                waits,
            })
    }

    /// Returns the open session `session`. A missing one is refused: its lease has expired.
    fn find_session(&self, session: u64) -> Result<&LockSession, Failure> {
        self.sessions.get(&session).ok_or(LOCKS_ENDED)
    }

    /// Returns the position of a waiting request in the queue.
    fn queue_position(&self, session: u64, ticket: u64) -> Option<usize> {
        let is_it = |waiting: &QueuedLock| waiting.session == session && waiting.ticket == ticket;
        self.waiting.iter().position(is_it)
    }

    /// Carries out one call of a client.
    fn run_call(&mut self, session: u64, call: &LockCall) -> LockAnswer {
        const DONE: LockAnswer = LockAnswer::Done { others: false };
        match call {
            LockCall::Take { lock, ticket } => self.take(session, lock, *ticket),
            LockCall::Release {
                path,
                family,
                owner,
                range,
            } => {
                let owner = ClusterLockOwner {
                    session,
                    number: *owner,
                };
                match self.set_range(owner, 0, (*family, path), *range, None) {
                    true => DONE,
                    false => LockAnswer::Full,
                }
            }
            LockCall::Test { lock } => self.first_conflict(session, lock).unwrap_or(DONE),
            LockCall::GiveUp { ticket } => match self.queue_position(session, *ticket) {
                Some(place) => {
                    self.waiting.remove(place);
                    self.adjust_lock_count(session, -1);
                    LockAnswer::GivenUp
                }
                None => DONE,
            },
        }
    }

    /// Grants `lock` if no other owner's lock conflicts. Otherwise the request joins the queue under `ticket`, or is
    /// answered with the conflicting lock if there is no ticket.
    fn take(&mut self, session: u64, lock: &Lock, ticket: Option<u64>) -> LockAnswer {
        let owner = lock_owner(session, lock);
        let Some(first_conflict) = self.first_conflict(session, lock) else {
            let file = (lock.family, &*lock.path);
            return match self.set_range(owner, lock.pid, file, lock.range, Some(lock.kind)) {
                true => LockAnswer::Done {
                    others: self.take_release_notice(session, lock.kind),
                },
                false => LockAnswer::Full,
            };
        };
        let Some(ticket) = ticket else {
            return first_conflict;
        };
        if self.remaining_locks(session) == 0 {
            return LockAnswer::Full;
        }
        match lock.family {
            // As on Linux: converting a `flock` lock releases it first.
            LockFamily::Flock => {
                self.set_range(owner, 0, (lock.family, &lock.path), LockRange::WHOLE, None);
            }
            // Only `fcntl` detects deadlocks, as on Linux.
            LockFamily::Fcntl if self.would_deadlock(owner, lock) => return LockAnswer::Deadlock,
            LockFamily::Fcntl => {}
        }
        self.waiting.push(QueuedLock {
            session,
            ticket,
            lock: lock.clone(),
        });
        self.adjust_lock_count(session, 1);
        LockAnswer::Waits
    }

    /// Returns the answer that names the first conflicting lock; `None` if there is no conflict.
    fn first_conflict(&self, session: u64, lock: &Lock) -> Option<LockAnswer> {
        let held = self.conflicts(session, lock).next()?;
        Some(LockAnswer::Held {
            holder: held.lock_for_client(&lock.path, lock.family),
            same_client: held.owner.session == session,
        })
    }

    /// Returns the locks of other owners that conflict with `lock`.
    fn conflicts(&self, session: u64, lock: &Lock) -> impl Iterator<Item = &GrantedLock> {
        let table = self.tables(lock.family).get(&lock.path);
        let (owner, kind, range) = (lock_owner(session, lock), lock.kind, lock.range);
        let all = table.into_iter();
        all.flat_map(move |table| table.conflicts(owner, kind, range))
    }

    /// Reports whether `owner`, which is about to wait for `lock`, would wait for itself through a chain of waiting
    /// owners.
    fn would_deadlock(&self, owner: ClusterLockOwner, lock: &Lock) -> bool {
        let mut seen = BTreeSet::new();
        let blockers = |session, lock| self.conflicts(session, lock).map(|held| held.owner);
        let mut next: Vec<ClusterLockOwner> = blockers(owner.session, lock).collect();
        while let Some(blocker) = next.pop() {
            if blocker == owner {
                return true;
            }
            if seen.insert(blocker) {
                let waits = self.waiting.iter().filter(|waiting| {
                    let family = waiting.lock.family;
                    family == LockFamily::Fcntl
                        && lock_owner(waiting.session, &waiting.lock) == blocker
                });
                next.extend(waits.flat_map(|w| blockers(w.session, &w.lock)));
            }
        }
        false
    }

    /// Sets the locks of `owner` in `range` to `kind`, or releases them if that is `None`, and grants the released
    /// bytes to waiting requests. Returns `false`, without any change, if the limit of locks would be exceeded.
    fn set_range(
        &mut self,
        owner: ClusterLockOwner,
        pid: u32,
        (family, path): (LockFamily, &str),
        range: LockRange,
        kind: Option<LockKind>,
    ) -> bool {
        let room = self.remaining_locks(owner.session);
        let tables = self.tables_mut(family);
        if kind.is_none() && !tables.contains_key(path) {
            return true;
        }
        let table = tables.entry(path.to_owned()).or_default();
        // A lock can become three at most, so the copy is made only close to the limit.
        let saved = (room < 2).then(|| table.clone());
        let before = table.locks().len();
        let given_up = table.set_range(owner, pid, range, kind);
        let growth = table.locks().len() as isize - before as isize;
        let exceeded = saved.filter(|_| growth > room as isize);
        let is_refused = exceeded.is_some();
        if let Some(saved) = exceeded {
            *table = saved;
        }
        if table.locks().is_empty() {
            tables.remove(path);
        }
        if is_refused {
            return false;
        }
        self.adjust_lock_count(owner.session, growth);
        if let Some(kind) = given_up {
            self.releases.record(owner.session, kind);
            self.grant_waiting(family, path);
        }
        true
    }

    /// Grants the file's freed locks to waiting requests, in order of arrival.
    fn grant_waiting(&mut self, family: LockFamily, path: &str) {
        let mut at = 0;
        while let Some(waiting) = self.waiting.get(at) {
            let lock = &waiting.lock;
            let is_free = lock.family == family
                && lock.path == path
                && self.conflicts(waiting.session, lock).next().is_none();
            if !is_free {
                at += 1;
                continue;
            }
            let QueuedLock { session, lock, .. } = self.waiting.remove(at);
            let table = self.tables_mut(family).entry(path.to_owned()).or_default();
            let before = table.locks().len();
            let owner = lock_owner(session, &lock);
            let given_up = table.set_range(owner, lock.pid, lock.range, Some(lock.kind));
            let growth = table.locks().len() as isize - before as isize;
            self.adjust_lock_count(session, growth - 1);
            self.take_release_notice(session, lock.kind);
            if let Some(kind) = given_up {
                // This lock replaced a stronger one of the same owner. Requests further in front may have waited for
                // that.
                self.releases.record(session, kind);
                at = 0;
            }
        }
    }

    /// Closes `session`, drops its waiting requests, and grants its locks to the next ones. Returns `false` if it was
    /// not open.
    fn close_session(&mut self, session: u64) -> bool {
        if self.sessions.remove(&session).is_none() {
            return false;
        }
        self.waiting.retain(|waiting| waiting.session != session);
        for family in [LockFamily::Flock, LockFamily::Fcntl] {
            let mut given_up = Vec::new();
            self.tables_mut(family).retain(|path, table| {
                let strongest = table.remove_session(session);
                given_up.extend(strongest.map(|kind| (path.clone(), kind)));
                !table.locks().is_empty()
            });
            for (path, kind) in given_up {
                self.releases.record(session, kind);
                self.grant_waiting(family, &path);
            }
        }
        true
    }

    /// Reports whether `session`, which gets a lock of `kind`, must learn that other clients released locks since it
    /// was last told. It counts as told afterwards.
    fn take_release_notice(&mut self, session: u64, kind: LockKind) -> bool {
        let Some(known) = self.sessions.get_mut(&session) else {
            return false;
        };
        let others = self
            .releases
            .released_by_others(session, kind, known.seen_releases);
        if others {
            known.seen_releases = self.releases.count();
        }
        others
    }

    /// Returns how many more locks `session` may have.
    fn remaining_locks(&self, session: u64) -> usize {
        let own = self.sessions.get(&session).map_or(0, |s| s.lock_count);
        let own_room = MAX_LOCKS_PER_CLIENT.saturating_sub(own);
        own_room.min(MAX_LOCKS.saturating_sub(self.len()))
    }

    /// Adds `growth` to the number of locks of `session`.
    fn adjust_lock_count(&mut self, session: u64, growth: isize) {
        if let Some(known) = self.sessions.get_mut(&session) {
            known.lock_count = known.lock_count.saturating_add_signed(growth);
        }
    }

    /// Returns the locked files of one family.
    const fn tables(&self, family: LockFamily) -> &BTreeMap<String, FileLockTable> {
        match family {
            LockFamily::Flock => &self.flock,
            LockFamily::Fcntl => &self.fcntl,
        }
    }

    /// Returns the locked files of one family, to change them.
    const fn tables_mut(&mut self, family: LockFamily) -> &mut BTreeMap<String, FileLockTable> {
        match family {
            LockFamily::Flock => &mut self.flock,
            LockFamily::Fcntl => &mut self.fcntl,
        }
    }
}

impl GrantedLock {
    /// Returns the lock as clients see it.
    fn lock_for_client(&self, path: &str, family: LockFamily) -> Lock {
        Lock {
            path: path.to_owned(),
            family,
            owner: self.owner.number,
            pid: self.pid,
            kind: self.kind,
            range: self.range,
        }
    }
}

/// Returns the owner of `lock`, as requested by `session`.
const fn lock_owner(session: u64, lock: &Lock) -> ClusterLockOwner {
    ClusterLockOwner {
        session,
        number: lock.owner,
    }
}
