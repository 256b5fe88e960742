//! Appends whose writer holds a lock between hosts, on whatever file of this mount. They are sent
//! before the lock ends.
//!
//! A writer holds the locks that it or an ancestor has taken, or whose file one of them has opened:
//! in `(flock 9; curl -C - …) 9>lock`, the process that took the lock is gone.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use futures::future::join_all;
use millpond_client::{Draft, Writer};

use super::{MountState, close};
use crate::callers::caller;
use crate::errno::log_failure;
use crate::locks::locked_appends::{GrantedLock, LockedBytes};
use crate::open_files::{FuseFile, logs};

/// Longest time for which the exit of a killed process waits for the appends under one lock.
const KILLED_HOLDER_WAIT: Duration = Duration::from_secs(1);

/// Looks at the locks that the mount has granted, before the thread `tid` appends through `open`.
pub(super) fn note_append(mount: &MountState, open: &FuseFile, writer: &Writer, tid: u32) {
    let appends = &mount.locked_appends;
    if !appends.is_check_due(&open.append_checks, tid) {
        return;
    }
    for lock in held_locks(mount, tid, || is_plain_log(mount, open, writer, tid)) {
        appends.add(lock.bytes, open.ino, writer.draft());
    }
}

/// Returns the locks between hosts that the thread `tid` holds. `is_log` tells whether it
/// writes a plain log.
fn held_locks(mount: &MountState, tid: u32, is_log: impl Fn() -> bool) -> Vec<GrantedLock> {
    let mut granted = mount.locks.granted();
    if granted.is_empty() {
        return granted;
    }
    let lineage = mount.process_ids.lineage(tid);
    granted.retain(|lock| match lineage.is_empty() {
        // A writer that cannot be seen may hold any lock whose holder cannot be seen either.
        true => mount.process_ids.lineage(lock.pid).is_empty() && !is_log(),
        false => {
            let handle = mount.files.get(lock.fh);
            lineage.contains(&lock.pid)
                || handle.is_some_and(|it| lineage.contains(&it.writer_processes.opener()))
        }
    });
    granted
}

fn is_plain_log(mount: &MountState, open: &FuseFile, writer: &Writer, tid: u32) -> bool {
    let find = || logs::is_plain_log(&mount.log_names, writer, open.ino, tid);
    *open.append_checks.is_plain_log.get_or_init(find)
}

/// Puts all unsent appends under all locks, because an earlier process knew whose they are.
pub(super) fn resume(mount: &MountState) {
    let locks = mount.locks.granted();
    if locks.is_empty() {
        return;
    }
    mount.locked_appends.begin_round();
    for open in mount.files.all() {
        if let Some(writer) = open.writer.as_ref().filter(|it| it.has_unsent_appends()) {
            for lock in &locks {
                (mount.locked_appends).add(lock.bytes, open.ino, writer.draft());
            }
        }
    }
}

/// Sends what was appended to other files under the locks on `bytes`, which are about to change.
pub(super) async fn send(mount: &Arc<MountState>, bytes: LockedBytes) -> Result<(), Errno> {
    let appends = &mount.locked_appends;
    let round = appends.begin_round();
    let mut files = appends.unsent(Some(bytes));
    // The caller sends the locked file, and merges it with the changes of other holders.
    files.retain(|(ino, _)| *ino != bytes.ino);
    let sent = send_files(mount, files).await;
    appends.forget(bytes, round);
    sent
}

/// Sends what was appended under any lock, because all are about to end with the mount.
pub(crate) async fn send_all_locked_appends(mount: &Arc<MountState>) {
    // No program waits for the result, and a failure is logged.
    let _ = send_files(mount, mount.locked_appends.unsent(None)).await;
}

/// Sends the drafts of these inodes to their end, also if the caller is dropped.
pub(super) async fn send_files(
    mount: &Arc<MountState>,
    files: Vec<(u64, Arc<Draft>)>,
) -> Result<(), Errno> {
    let send = |(ino, draft): (u64, Arc<Draft>)| {
        let task = Arc::clone(mount);
        mount.tasks.spawn_joinable(async move {
            let sent = close::update_inode(&task, ino, &draft, draft.flush()).await;
            if sent.is_err() && draft.inode().is_none() {
                draft.fix_appends();
            }
            sent.map_err(|error| log_failure("unlock", &error))
        })
    };
    let results = join_all(files.into_iter().map(send)).await;
    (results.into_iter()).try_for_each(|sent| sent.unwrap_or(Err(Errno::EIO)))
}

/// Returns when the `close` by the thread `tid`, which ends the locks on `bytes`, must be answered
/// because its process is killed. The locks still end only after their appends are sent.
pub(super) fn holder_is_killed(
    mount: &MountState,
    bytes: LockedBytes,
    tid: u32,
) -> impl Future<Output = ()> + use<> {
    let files = mount.locked_appends.unsent(Some(bytes));
    let has_appends = files.iter().any(|(ino, _)| *ino != bytes.ino);
    let exits = async move {
        // A short wait lets the parent find the lock free, as it would on a local disk.
        tokio::time::sleep(KILLED_HOLDER_WAIT).await;
        if !has_appends || caller::was_killed(tid).await != Some(true) {
            pending::<()>().await;
        }
    };
    async move {
        tokio::select! {
            () = caller::wait_for_kill(tid) => {}
            () = exits => {}
        }
    }
}
