//! The steps of locking and unlocking a file, and what each keeper does in them.

use std::sync::Arc;

use fuser::{Errno, FileHandle, INodeNo};
use futures::future::OptionFuture;
use millpond_proto::{Lock, LockFamily, LockKind, LockRange};
use tokio::time::{Instant, sleep_until};

use super::{closing, coordinators, host, volume};
use crate::adapter::objects::lock_renewal;
use crate::adapter::resolve::{self, Resolved};
use crate::adapter::{MountState, close, locked_appends, sqlite_wal};
use crate::callers::caller;
use crate::errno::log_failure;
use crate::inode::Event;
use crate::locks::locked_appends::LockedBytes;
use crate::locks::{Keeper, Lease, LockChange, LockTable};
use crate::open_files::FuseFile;

/// Returns the keeper that has the locks of `ino`, or would get one through the handle `fh`.
pub(super) fn keeper(mount: &MountState, ino: INodeNo, fh: FileHandle) -> Keeper {
    let present = mount.locks.keeper(ino.0);
    present.unwrap_or_else(|| match resolve::inode(mount, ino) {
        Resolved::Volume(_) => Keeper::Volume,
        Resolved::Control | Resolved::Object(_) => {
            let is_writer = (mount.files.get(fh.0)).is_some_and(|it| it.writer.is_some());
            let file = object_path(mount, ino.0)
                .and_then(|path| coordinators::file(mount, path, is_writer));
            file.map_or(Keeper::Host, Keeper::Coordinators)
        }
    })
}

/// Returns the path by which other hosts can open `ino`; `None` if this mount has removed the file.
fn object_path(mount: &MountState, ino: u64) -> Option<String> {
    let inodes = mount.inodes.lock();
    let is_removed = (inodes.draft(ino)).is_some_and(|it| it.path().is_none() && !it.is_unlinked());
    inodes.path(ino).filter(|_| !is_removed)
}

/// The limit of a request's wait for the locks in its way.
#[derive(Debug, Clone, Copy)]
pub(super) enum Patience {
    /// The program does not want to wait.
    Until(Instant),
    /// The program waits until this thread gets a signal.
    UntilSignal(u32),
}

impl Patience {
    /// Returns the thread that wants to wait.
    pub(super) const fn waiter(self) -> Option<u32> {
        match self {
            Self::Until(_) => None,
            Self::UntilSignal(tid) => Some(tid),
        }
    }

    pub(super) fn is_over(self) -> bool {
        matches!(self, Self::Until(deadline) if deadline <= Instant::now())
    }

    pub(super) async fn end(self) {
        match self {
            Self::Until(deadline) => sleep_until(deadline).await,
            Self::UntilSignal(tid) => caller::wait_for_signal(tid).await,
        }
    }
}

/// An open file with the keeper of its locks.
pub(super) struct KeptFile<'a> {
    pub(super) mount: &'a Arc<MountState>,
    pub(super) table: &'a LockTable,
    pub(super) ino: u64,
    pub(super) open: Arc<FuseFile>,
    pub(super) keeper: Keeper,
}

impl<'a> KeptFile<'a> {
    pub(super) fn new(mount: &'a Arc<MountState>, open: Arc<FuseFile>, keeper: Keeper) -> Self {
        Self {
            mount,
            table: &mount.locks,
            ino: open.ino,
            open,
            keeper,
        }
    }

    /// Returns the file of the handle `fh`. Fails if that has lost a lock.
    pub(super) fn open(
        mount: &'a Arc<MountState>,
        fh: FileHandle,
        keeper: Keeper,
    ) -> Result<Self, Errno> {
        let file = Self::new(mount, mount.files.require(fh)?, keeper);
        file.check_not_lost(fh.0).map(|()| file)
    }

    pub(super) fn check_not_lost(&self, fh: u64) -> Result<(), Errno> {
        match self.table.is_lost(self.ino, fh) {
            true => Err(Errno::EIO),
            false => Ok(()),
        }
    }

    /// Returns a lock that is in the way of `wanted`.
    pub(super) async fn test(&self, wanted: LockChange) -> Result<Option<Lock>, Errno> {
        // `flock` has no such query.
        let lock = wanted.lock(LockFamily::Fcntl).ok_or(Errno::EINVAL)?;
        closing::wait_for_closed_holder(self, &lock).await;
        let found = match &self.keeper {
            Keeper::Coordinators(at) => coordinators::test(self, at, lock).await?,
            _ => match (self.table).read(self.ino, |held| held.conflict(&lock).cloned()) {
                Some(found) => Some((found, true)),
                None => volume::test(self, &[lock]).await?.map(|it| (it, false)),
            },
        };
        Ok(
            found.map(|(lock, is_on_this_mount)| match is_on_this_mount {
                true => lock,
                // On this host the same number belongs to another process.
                false => Lock { pid: 0, ..lock },
            }),
        )
    }

    /// Sends what was written, takes the `wanted` lock, and brings the file up to date. `waiter` is
    /// the thread that waits for conflicting locks; `None` to fail instead.
    pub(super) async fn lock(
        mut self,
        mut wanted: LockChange,
        waiter: Option<u32>,
    ) -> Result<(), Errno> {
        let is_exclusive = wanted.kind == Some(LockKind::Exclusive);
        if is_exclusive && let Some(path) = object_path(self.mount, self.ino) {
            self.mount
                .lock_policy
                .check_exclusive(&path, self.open.writer.is_some())?;
        }
        self.keeper = (self.table.register(self.ino, &self.keeper, &mut wanted)).await;
        // The remaining kind of lock is that with which HDF5 reads a file.
        let expects_writers = is_exclusive || waiter.is_some() || wanted.range != LockRange::WHOLE;
        if let Some(path) = self.keeper.path().filter(|_| expects_writers) {
            self.table.expect_writers(path);
        }
        let is_flock_test = waiter.is_none() && wanted.families.contains(LockFamily::Flock);
        let has_rival_here = (self.table).read(self.ino, |held| held.has_rival(wanted));
        let size_before = OptionFuture::from(is_flock_test.then(|| self.present_size())).await;
        // The new lock may be weaker than one that it replaces.
        self.send_appends(wanted).await?;
        self.send_written("lock").await?;
        let patience = match waiter {
            Some(tid) => Patience::UntilSignal(tid),
            None => Patience::Until(closing::wait_for_closes(&self, wanted).await),
        };
        let taken = match &self.keeper {
            Keeper::Coordinators(at) => {
                Box::pin(coordinators::take(&self, at, wanted, patience)).await
            }
            _ => (Box::pin(host::take(&self, wanted, patience)).await).map(|()| false),
        };
        let follows_others = taken.map_err(|errno| match errno {
            Errno::EINTR if waiter.is_none() => Errno::EAGAIN,
            errno => errno,
        })?;
        self.mount.locked_appends.begin_round();
        if let Some(lease) = self.table.lease(self.ino) {
            let mut shown = self.show_stored_version().await;
            // The holder was still writing when the call came, so a local disk would have refused
            // it. HDF5 has read the size by then, and would take the file for damaged.
            if let Some(before) = size_before.flatten()
                && (has_rival_here || follows_others)
                && self.present_size().await.is_some_and(|size| size != before)
            {
                shown = shown.and(Err(Errno::EAGAIN));
            }
            if let Err(errno) = shown {
                // The program is told that it has no lock, so it would not release this one.
                wanted.kind = None;
                return self.release(wanted).await.and(Err(errno));
            }
            // The reader of an object has a draft by now if there is a later version.
            if self.keeper.path().is_none() || self.open.draft().is_some() {
                self.mount.kernel.report(self.ino, Event::AttributesChanged);
            }
            self.limit_draft(&lease);
        }
        // The lease may have ended since the keeper answered, if this process was suspended.
        self.check_not_lost(wanted.fh)
    }

    /// Sends what was written under the locks that `unlock` ends, and releases them also if that
    /// fails. If the keeper does not hear of it, they end with their lease.
    pub(super) async fn unlock(&self, unlock: LockChange) -> Result<(), Errno> {
        let appended = self.send_appends(unlock).await;
        let guarded = Box::pin(self.send_guarded_files(unlock)).await;
        let sent = self.send_written("unlock").await;
        if sent.is_err() {
            // A later flush must not overwrite the next holder.
            self.limit_draft(&Lease::ended());
        }
        self.release(unlock).await?;
        appended.and(sent).and(guarded)
    }

    /// Has the kernel send the pages that the holder of an exclusive lock has changed through a
    /// mapping. It drops all pages for that, so only callers that map the file pay the cost.
    pub(super) async fn collect_mapped_writes(&self, owner: u64, tid: u32) {
        let Self { mount, ino, .. } = *self;
        let is_exclusive = |lock: &Lock| lock.kind == LockKind::Exclusive;
        // An index of SQLite would be uploaded for each transaction, and no other host reads it.
        if self.open.draft().is_none()
            || self.table.lease(ino).is_none()
            || self.keeper.path().is_some_and(sqlite_wal::is_index)
            || !(self.table).read(ino, |held| held.locks_of(owner).any(is_exclusive))
        {
            return;
        }
        let maps = mount
            .tasks
            .spawn_blocking(move || caller::maps_for_writing(tid, ino));
        if maps.await.unwrap_or(false) {
            // The kernel waits for its writes, which need nothing that a lock request holds here.
            let dropped = mount.kernel.report(ino, Event::MappingNeeded).done();
            let _ = mount.tasks.ending().run_until_cancelled(dropped).await;
        }
    }

    /// Returns the size that a new `open` would see, if the coordinators keep the locks.
    async fn present_size(&self) -> Option<u64> {
        let path = self.keeper.path()?;
        match self.open.draft().filter(|draft| draft.is_changed()) {
            Some(draft) => Some(draft.size()),
            None => Some(Box::pin(self.mount.fs.stat(path)).await.ok()?.size),
        }
    }

    async fn send_appends(&self, change: LockChange) -> Result<(), Errno> {
        let bytes = LockedBytes::new(self.ino, change.owner, change.range);
        locked_appends::send(self.mount, bytes).await
    }

    /// Sends the files that an [index](sqlite_wal) guards, if `unlock` ends the last lock of its
    /// owner there. Any owner that leaves may turn out to be the last one.
    async fn send_guarded_files(&self, unlock: LockChange) -> Result<(), Errno> {
        let path = match &self.keeper {
            Keeper::Coordinators(at) => Some(at.path.clone()),
            _ => resolve::volume_file(self.mount, self.ino).map(|file| file.path().to_owned()),
        };
        let Some(path) = path.filter(|path| sqlite_wal::is_index(path)) else {
            return Ok(());
        };
        let mut held = self.table.read(self.ino, Clone::clone);
        let was_holder = held.holds(unlock.owner);
        held.apply(unlock);
        match was_holder && !held.holds(unlock.owner) {
            true => sqlite_wal::send_guarded_files(self.mount, &path).await,
            false => Ok(()),
        }
    }

    /// Sends what was written to the file, and merges it with what other holders wrote.
    async fn send_written(&self, op: &'static str) -> Result<(), Errno> {
        if matches!(self.keeper, Keeper::Host) {
            return Ok(());
        }
        let Some(draft) = self.open.draft() else {
            return Ok(());
        };
        let sharing = async { draft.share().await.map(drop) };
        let sent = Box::pin(close::update_inode(self.mount, self.ino, &draft, sharing)).await;
        sent.map_err(|error| log_failure(op, &error))
    }

    async fn show_stored_version(&self) -> Result<(), Errno> {
        match self.keeper.path() {
            Some(path) => Box::pin(lock_renewal::renew(self.mount, &self.open, path)).await,
            None => Box::pin(volume::show_stored_version(self)).await,
        }
    }

    async fn release(&self, unlock: LockChange) -> Result<(), Errno> {
        match &self.keeper {
            Keeper::Coordinators(at) => Box::pin(coordinators::release(self, at, unlock)).await,
            _ => Box::pin(host::release(self, unlock)).await,
        }
    }

    fn limit_draft(&self, lease: &Lease) {
        if let Some(draft) = self.open.draft() {
            lease.limit(&draft);
        }
    }
}
