//! Settles the conflicts between the programs of this mount. A [`volume`] has to agree to each
//! change, so the locks of a file change only under its `lock_turn`.

use std::pin::pin;
use std::time::Duration;

use fuser::Errno;
use millpond_proto::LockFamily;
use millpond_proto::backoff::Backoff;
use tokio::time::sleep;

use super::kept_file::{KeptFile, Patience};
use super::volume::{self, Answer};
use crate::locks::{FileLocks, LockChange};

/// Most separate locks of one file.
const MAX_LOCKS: usize = 4096;

/// Shortest and longest pause before a volume is asked again for a lock of another mount.
const POLL_PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));

/// Takes and records the `wanted` lock. Fails with EINTR when `patience` ends.
pub(super) async fn take(
    file: &KeptFile<'_>,
    wanted: LockChange,
    patience: Patience,
) -> Result<(), Errno> {
    let waits = matches!(patience, Patience::UntilSignal(_));
    let taken = async {
        let mut interrupted = pin!(patience.end());
        let mut pauses = Backoff::new(POLL_PAUSES.0, POLL_PAUSES.1);
        let mut is_first = true;
        loop {
            let changed = file.table.changed();
            if Box::pin(try_take(file, wanted, std::mem::take(&mut is_first))).await? {
                return Ok(());
            }
            if let Some(lock) = wanted.lock(LockFamily::Fcntl) {
                if waits && !file.table.begin_wait(file.ino, &lock) {
                    return Err(Errno::EDEADLK);
                }
            } else if file.table.read(file.ino, |held| held.holds(wanted.owner)) {
                // As in Linux, a `flock` that is converted goes first, so that two cannot wait for
                // each other.
                let mut unlock = wanted;
                unlock.kind = None;
                Box::pin(release(file, unlock)).await?;
            }
            if patience.is_over() {
                return Err(Errno::EINTR);
            }
            tokio::select! {
                () = changed => {}
                () = sleep(pauses.fail()) => {}
                () = &mut interrupted, if waits => return Err(Errno::EINTR),
                () = file.mount.tasks.ending().cancelled() => return Err(Errno::ENOLCK),
            }
        }
    };
    let taken = taken.await;
    file.table.end_wait(wanted.owner);
    if taken.is_err() {
        (file.table).edit(file.ino, |held| held.forget_unless_holder(wanted.owner));
    }
    taken
}

/// Takes the `wanted` lock if it is free, and reports whether it was. Unless `is_first`, it is
/// probably not, which is found out without a commit.
async fn try_take(file: &KeptFile<'_>, wanted: LockChange, is_first: bool) -> Result<bool, Errno> {
    let _turn = file.open.group.lock_turn.lock().await;
    let lease = file.table.lease(file.ino);
    let held = file.table.read(file.ino, FileLocks::clone);
    file.check_not_lost(wanted.fh)?;
    let locks = wanted.locks();
    if locks.iter().any(|lock| held.conflict(lock).is_some())
        || (!is_first && volume::test(file, &locks).await?.is_some())
    {
        return Ok(false);
    }
    let held = changed(held, wanted)?;
    let answer = volume::store(file.mount, file.ino, lease.clone(), held.locks()).await;
    let Answer::Stored(granted) = answer.inspect_err(|_| file.table.lose(file.ino))? else {
        return volume::check_may_wait(file).map(|()| false);
    };
    if !file.table.grant(file.ino, &file.keeper, granted, wanted) {
        return Err(Errno::ENOLCK);
    }
    if lease.is_none() {
        volume::keep_renewing(file.mount, &file.open);
    }
    Ok(true)
}

pub(super) async fn release(file: &KeptFile<'_>, unlock: LockChange) -> Result<(), Errno> {
    let _turn = file.open.group.lock_turn.lock().await;
    let lease = file.table.lease(file.ino);
    let before = file.table.read(file.ino, FileLocks::clone);
    let held = changed(before.clone(), unlock)?;
    let is_stored = held.locks() == before.locks() || {
        let answer = volume::store(file.mount, file.ino, lease, held.locks()).await;
        matches!(answer, Ok(Answer::Stored(_)))
    };
    // First, because an owner that has nothing left loses nothing.
    file.table.edit(file.ino, |held| held.apply(unlock));
    if !is_stored {
        file.table.lose(file.ino);
    }
    Ok(())
}

/// Returns `held` after `change`. Fails if that leaves too many locks.
fn changed(mut held: FileLocks, change: LockChange) -> Result<FileLocks, Errno> {
    held.apply(change);
    (held.locks().len() <= MAX_LOCKS)
        .then_some(held)
        .ok_or(Errno::ENOLCK)
}
