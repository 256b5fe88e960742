//! The locks that the programs of a client have on one file.

use std::sync::{Arc, Weak};

use futures::future::{BoxFuture, join_all};
use millpond_proto::{Lock, LockAnswer, LockCall, LockFamily, LockKind, LockRange};
use parking_lot::Mutex;

use super::delegation::{Announcement, Group, GroupLock};
use super::{CallResult, ClusterLocks, LockError, LockGrant, error_for};

/// The way to the locks of one path. It must be kept for as long as any is held or requested.
pub struct PathLocks {
    cluster: ClusterLocks,
    path: String,
    group: Group,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// True once the coordinators may know a lock of this client on the file. They get all calls then.
    is_reported: bool,
    /// The locks that this client has granted by itself, and not reported.
    own_grants: Vec<Lock>,
    /// The answers to their reports.
    reports: Vec<BoxFuture<'static, CallResult>>,
    /// The delegation under which they hold, until the coordinators have them.
    delegation: Option<Arc<GroupLock>>,
    /// Keeps all clients from granting locks on the file by themselves.
    announcement: Option<Arc<Announcement>>,
}

impl ClusterLocks {
    /// Returns the way to the locks of the normalized `path`.
    pub fn of_path(&self, path: &str) -> Arc<PathLocks> {
        let mut files = self.files.lock();
        if let Some(known) = files.get(path).and_then(Weak::upgrade) {
            return known;
        }
        let file = Arc::new(PathLocks {
            cluster: self.clone(),
            path: path.to_owned(),
            group: self.group_of(path),
            state: Mutex::default(),
        });
        files.insert(path.to_owned(), Arc::downgrade(&file));
        file
    }
}

impl PathLocks {
    /// Waits until the coordinators know all locks on the file, and has them hear of later ones at
    /// once. This must precede each request or test for an exclusive lock on bytes that programs
    /// lock. Returns the lease under which it holds.
    ///
    /// # Errors
    /// [`LockError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn end_delegations(&self) -> Result<u64, LockError> {
        let announcement = self.cluster.announcement(&self.group);
        self.state.lock().announcement = Some(Arc::clone(&announcement));
        announcement.make(&self.cluster, &self.group).await
    }

    /// Takes `lock`, whatever its path is, and replaces what its owner holds of the range. If other
    /// owners hold it, waits until `patience` ends; with `None` it does not wait.
    ///
    /// # Errors
    /// [`LockError`].
    ///
    /// # Cancel safety
    /// None: the lock may be taken, or taken later, and has to be [`release`](Self::release)d.
    pub async fn take(
        self: &Arc<Self>,
        lock: Lock,
        patience: Option<impl Future<Output = ()> + Send>,
    ) -> Result<LockGrant, LockError> {
        let lock = self.with_path(lock);
        let mut grant = match self.grant_here(&lock).await? {
            Some(grant) => grant,
            None => {
                self.report();
                let waits = patience.map(|patience| (self.cluster.new_ticket(), patience));
                self.cluster.take(lock, waits).await?
            }
        };
        grant.others |= self.cluster.delegations.take_release_notice();
        Ok(grant)
    }

    /// Returns a lock that conflicts with `lock`, and whether its owner uses this client; `None` if
    /// there is none.
    ///
    /// # Errors
    /// [`LockError::Unreachable`], [`LockError::Ended`].
    pub async fn test(&self, lock: Lock) -> Result<Option<(Lock, bool)>, LockError> {
        let lock = self.with_path(lock);
        match self.cluster.ask(LockCall::Test { lock }, None).await?.0 {
            LockAnswer::Done { .. } => Ok(None),
            LockAnswer::Held {
                holder,
                same_client,
            } => Ok(Some((holder, same_client))),
            other => Err(error_for(other)),
        }
    }

    /// Releases what `owner` holds of `range`. Other owners can take it when this returns, or at the
    /// latest when the lease ends.
    ///
    /// # Errors
    /// [`LockError::Full`] if more locks than there may be would be left.
    pub async fn release(
        &self,
        family: LockFamily,
        owner: u64,
        range: LockRange,
    ) -> Result<(), LockError> {
        {
            let mut state = self.state.lock();
            if !state.is_reported && range == LockRange::WHOLE {
                (state.own_grants).retain(|it| (it.family, it.owner) != (family, owner));
                return Ok(());
            }
        }
        self.report();
        let release = LockCall::Release {
            path: self.path.clone(),
            family,
            owner,
            range,
        };
        match self.cluster.ask(release, None).await {
            Ok((LockAnswer::Full, _)) => Err(LockError::Full),
            // If the lease ended, the lock is released too.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Grants `lock` without the coordinators, if a delegation allows that.
    async fn grant_here(self: &Arc<Self>, lock: &Lock) -> Result<Option<LockGrant>, LockError> {
        let is_plain = lock.kind == LockKind::Shared && lock.range == LockRange::WHOLE;
        if !is_plain || self.state.lock().is_reported {
            return Ok(None);
        }
        let Some(term) = self.cluster.term(&self.group) else {
            return Ok(None);
        };
        let Some(delegation) = term.delegation(&self.cluster, &self.group).await? else {
            return Ok(None);
        };
        let lease = delegation.lease();
        let is_granted = term.grant(self, || {
            let mut state = self.state.lock();
            let is_same = (state.delegation.as_ref()).is_none_or(|it| Arc::ptr_eq(it, &delegation));
            let may_grant = is_same && !state.is_reported && !self.cluster.is_over(lease);
            if may_grant {
                state.delegation = Some(delegation);
                state.own_grants.push(lock.clone());
            }
            may_grant
        });
        let others = false;
        Ok(is_granted.then_some(LockGrant { lease, others }))
    }

    /// Sends the locks that were granted here to the coordinators, ahead of all later calls.
    fn report(&self) {
        let mut state = self.state.lock();
        state.is_reported = true;
        // After the end of their lease, the locks are lost.
        let is_valid =
            (state.delegation.as_ref()).is_some_and(|it| !self.cluster.is_over(it.lease()));
        for lock in std::mem::take(&mut state.own_grants) {
            if is_valid {
                let take = LockCall::Take { lock, ticket: None };
                state.reports.push(self.cluster.ask(take, None));
            }
        }
    }

    /// Leaves the delegation once the coordinators have the locks that were granted under it. If
    /// they refuse one, as at their limit, it lasts for as long as the file has locks.
    pub(super) async fn leave_delegation(&self) {
        self.report();
        let reports = std::mem::take(&mut self.state.lock().reports);
        let answers = join_all(reports).await;
        if (answers.iter()).all(|it| matches!(it, Ok((LockAnswer::Done { .. }, _)))) {
            self.state.lock().delegation = None;
        }
        for (answer, _) in answers.iter().flatten() {
            self.cluster.delegations.note_answer(answer);
        }
    }

    fn with_path(&self, lock: Lock) -> Lock {
        let path = self.path.clone();
        Lock { path, ..lock }
    }
}

impl Drop for PathLocks {
    fn drop(&mut self) {
        let mut files = self.cluster.files.lock();
        // The path may have got a new one already.
        if (files.get(&self.path)).is_some_and(|it| it.strong_count() == 0) {
            files.remove(&self.path);
        }
    }
}

millpond_proto::debug_fields!(PathLocks { path });
