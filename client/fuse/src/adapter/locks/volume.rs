//! Keeps a copy of a file's locks in the database of its volume, under a lease. The database so
//! settles the conflicts between mounts. For a file outside volumes, nothing here has an effect.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use millpond_client::{ClientError, FileRef, LockLease};
use millpond_proto::Lock;
use tokio::time::sleep;

use super::kept_file::KeptFile;
use crate::adapter::resolve::volume_file;
use crate::adapter::{MountState, sqlite_wal, volume};
use crate::errno::log_failure;
use crate::locks::{FileLocks, Lease};
use crate::open_files::FuseFile;

/// A lease is renewed after this fraction of its rest.
const RENEWAL_FRACTION: u32 = 4;

/// Shortest pause between two renewals.
const MIN_RENEWAL_PAUSE: Duration = Duration::from_millis(20);

/// The mount ends a lease earlier than the database does, by this fraction of its length.
const LEASE_MARGIN: u32 = 10;

/// The answer of a volume to a change of locks.
pub(super) enum Answer {
    /// The locks hold under this lease, which may be over already.
    Stored(Option<Lease>),
    /// Another mount is in the way.
    Conflict,
}

/// Makes `locks` those of `ino`, and renews their `lease` or begins one. The caller has the
/// `lock_turn`. After an error it is unknown which locks the volume has.
pub(super) async fn store(
    mount: &MountState,
    ino: u64,
    lease: Option<Lease>,
    locks: &[Lock],
) -> Result<Answer, Errno> {
    let Some(stored) = volume_file(mount, ino) else {
        return Ok(Answer::Stored(lease));
    };
    let client = client_number(lease.as_ref());
    let locks = with_claim(&stored, ino, locks);
    let sent = LockLease::now();
    let Ok(length) = stored.set_locks(client, &locks).await.map_err(no_locks)? else {
        return Ok(Answer::Conflict);
    };
    let end = sent + length - length / LEASE_MARGIN;
    if let Some(Lease::Volume(lease)) = &lease {
        lease.time.move_end(end);
    }
    let lease = lease.unwrap_or_else(|| Lease::of_volume(client, end));
    Ok(Answer::Stored(Some(lease)))
}

/// Returns a lock of another mount that is in the way of `locks`.
pub(super) async fn test(file: &KeptFile<'_>, locks: &[Lock]) -> Result<Option<Lock>, Errno> {
    let Some(stored) = volume_file(file.mount, file.ino) else {
        return Ok(None);
    };
    let client = client_number(file.table.lease(file.ino).as_ref());
    let locks = with_claim(&stored, file.ino, locks);
    match stored.test_locks(client, &locks).await.map_err(no_locks)? {
        Some(found) => check_may_wait(file).map(|()| Some(found)),
        None => Ok(None),
    }
}

/// Fails if the file, on which another mount is in the way, is an [index of SQLite](sqlite_wal).
pub(super) fn check_may_wait(file: &KeptFile<'_>) -> Result<(), Errno> {
    let index = volume_file(file.mount, file.ino).filter(|it| sqlite_wal::is_index(it.path()));
    index.map_or(Ok(()), |index| Err(sqlite_wal::refuse(index.path())))
}

/// Lets all handles of the newly locked file, and of all other files in volumes, read what the
/// database has.
pub(super) async fn show_stored_version(file: &KeptFile<'_>) -> Result<(), Errno> {
    let Some(stored) = volume_file(file.mount, file.ino) else {
        return Ok(());
    };
    let shown = async {
        volume::catch_up_all(file.mount, file.ino).await?;
        volume::catch_up(file.mount, file.ino, &stored.stat_fresh().await?).await
    };
    shown
        .await
        .map(drop)
        .map_err(|error| log_failure("lock", &error))
}

/// Renews the lease of the locks on `open` for as long as there are any.
pub(super) fn keep_renewing(mount: &Arc<MountState>, open: &FuseFile) {
    let ino = open.ino;
    let Some(Lease::Volume(lease)) = mount.locks.lease(ino) else {
        return;
    };
    let task = Arc::clone(mount);
    let group = Arc::clone(&open.group);
    mount.tasks.spawn_service(async move {
        let table = &task.locks;
        loop {
            let rest = lease.time.end().saturating_sub(LockLease::now());
            // A call is never cancelled, because it could then overtake a later one.
            tokio::select! {
                () = sleep((rest / RENEWAL_FRACTION).max(MIN_RENEWAL_PAUSE)) => {}
                () = lease.finished.cancelled() => return,
                () = task.tasks.ending().cancelled() => return,
            }
            let _turn = group.lock_turn.lock().await;
            let held = table.read(ino, FileLocks::clone);
            if lease.finished.is_cancelled() {
                return;
            }
            let present = Some(Lease::Volume(lease.clone()));
            match store(&task, ino, present, held.locks()).await {
                // The next process needs the new end.
                Ok(Answer::Stored(_)) => table.edit(ino, |_| ()).unwrap_or(()),
                Ok(Answer::Conflict) => table.lose(ino),
                // The next renewal may still be in time.
                Err(_) => {}
            }
        }
    });
}

/// Returns `locks` as the volume gets them: those on an index come with a claim.
fn with_claim(stored: &FileRef, ino: u64, locks: &[Lock]) -> Vec<Lock> {
    let is_claimed = sqlite_wal::is_index(stored.path()) && !locks.is_empty();
    let claim = is_claimed.then(|| sqlite_wal::claim(ino));
    locks.iter().cloned().chain(claim).collect()
}

/// Returns the number under which the volume has the locks of `lease`, or a new one.
fn client_number(lease: Option<&Lease>) -> u64 {
    match lease {
        Some(Lease::Volume(lease)) => lease.client,
        _ => RandomState::new().hash_one(0),
    }
}

fn no_locks(error: ClientError) -> Errno {
    log_failure("lock", &error);
    Errno::ENOLCK
}
