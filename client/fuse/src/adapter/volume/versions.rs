//! Moves the open files of a volume to the versions that other hosts make. All handles of a file
//! then read its draft, whose base is that version.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_client::{Attr, ClientError, FileRef};

use tokio::time::sleep;

use super::is_in_cluster;
use crate::adapter::MountState;
use crate::adapter::getattr::open_attributes;
use crate::adapter::resolve::volume_file;
use crate::inode::Event;
use crate::kernel_cache::files;

/// Pause between two rounds over all open files.
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// Pause after each file. It limits the queries of a mount with many open files.
const FILE_PAUSE: Duration = Duration::from_millis(5);

/// Lets the open handles of `ino` read the version `stored` or a later one, and has the kernel drop
/// older pages. The caller's request must not have locked any page of the file.
pub(in crate::adapter) async fn catch_up(
    mount: &Arc<MountState>,
    ino: u64,
    stored: &Arc<Attr>,
) -> Result<(), ClientError> {
    let group = {
        let mut inodes = mount.inodes.lock();
        if !inodes.is_in_use(ino) {
            return Ok(());
        }
        inodes.handle_group(ino)
    };
    if group
        .switch_lock
        .try_lock()
        .is_ok_and(|_switching| is_current(mount, ino, stored))
    {
        return Ok(());
    }
    let (task, stored) = (Arc::clone(mount), Arc::clone(stored));
    let switched = mount.tasks.spawn_joinable(async move {
        let _switching = group.switch_lock.lock().await;
        Box::pin(switch(&task, ino, stored)).await
    });
    switched.await.unwrap_or(Err(ClientError::ShutDown))
}

/// Lets all open files of volumes show what their databases have now, because a lock on `locked`
/// was granted, which may guard any of them. That file itself is left to the caller.
pub(in crate::adapter) async fn catch_up_all(
    mount: &Arc<MountState>,
    locked: u64,
) -> Result<(), ClientError> {
    if !mount.volumes.is_used() {
        return Ok(());
    }
    let others = open_inodes(mount).into_iter().filter(|ino| *ino != locked);
    let (inos, files): (Vec<_>, Vec<_>) = others
        .filter_map(|ino| Some((ino, volume_file(mount, ino)?)))
        .unzip();
    for (ino, stored) in inos.into_iter().zip(FileRef::stat_all_fresh(&files).await?) {
        if let Some(stored) = stored.filter(|it| !is_current(mount, ino, it)) {
            catch_up(mount, ino, &stored).await?;
            mount.kernel.report(ino, Event::AttributesChanged);
        }
    }
    Ok(())
}

fn open_inodes(mount: &MountState) -> HashSet<u64> {
    mount.files.all().iter().map(|file| file.ino).collect()
}

/// Reports whether the handles of `ino` and the kernel's pages are at least as new as `stored`.
fn is_current(mount: &MountState, ino: u64, stored: &Attr) -> bool {
    let inodes = mount.inodes.lock();
    match inodes.draft(ino) {
        Some(draft) => draft.note_attributes(stored) && !draft.has_foreign_changes(),
        None => inodes
            .pinned_version(ino)
            .is_none_or(|open| stored.file_id == Some(open)),
    }
}

async fn switch(mount: &MountState, ino: u64, stored: Arc<Attr>) -> Result<(), ClientError> {
    let Some(file) = volume_file(mount, ino).filter(|_| !is_current(mount, ino, &stored)) else {
        return Ok(());
    };
    let (shown, _) = open_attributes(mount, ino);
    let (open, pinned) = {
        let inodes = mount.inodes.lock();
        (inodes.draft(ino), inodes.pinned_version(ino))
    };
    let left_size = shown.filter(|_| open.is_none()).map(|attr| attr.size);
    let (draft, left) = match open {
        Some(draft) => (Arc::clone(&draft), draft.below()),
        None => {
            // `stored` may be older than the version that is open.
            let fresh = file.stat_fresh().await?;
            if fresh.file_id == pinned {
                return Ok(());
            }
            (file.follow(fresh).await?, pinned)
        }
    };
    let Some((left, shown)) = left.zip(shown) else {
        return Ok(());
    };
    let has_other_pages = draft.below() != Some(left);
    // The kernel fills the last page with zeros, and has to drop it before it learns a new size.
    mount.inodes.lock().begin_rewrite(ino, &draft, left, shown);
    let advanced = draft.advance(stored).await;
    if draft.take_foreign_changes() || has_other_pages {
        mount
            .kernel
            .report_rewrite(ino, &draft, files::take_growth(&draft, left_size))
            .await;
    }
    mount.inodes.lock().finish_switch(ino);
    advanced
}

/// Keeps all open files of volumes up to date. The kernel reads cached pages without asking whether
/// their file has changed.
pub(crate) async fn follow_open_files(mount: Arc<MountState>) {
    let rounds = async {
        let mut valid_until = HashMap::new();
        loop {
            sleep(ROUND_PAUSE).await;
            if mount.volumes.is_used() {
                Box::pin(check_open_files(&mount, &mut valid_until)).await;
            }
        }
    };
    mount.tasks.ending().run_until_cancelled(rounds).await;
}

/// Catches up with each open file whose last answer has expired, according to `valid_until`.
async fn check_open_files(mount: &Arc<MountState>, valid_until: &mut HashMap<u64, Instant>) {
    let open = open_inodes(mount);
    valid_until.retain(|ino, until| open.contains(ino) && *until > Instant::now());
    for ino in open {
        let Some(file) = volume_file(mount, ino).filter(|_| !valid_until.contains_key(&ino)) else {
            continue;
        };
        // A program hears of a failure at its next call that needs the volume.
        if let Ok((attr, valid)) = file.stat().await
            && catch_up(mount, ino, &attr).await.is_ok()
            // The cache of a cluster answers for free, and may hear of a change before that.
            && !is_in_cluster(mount)
            && let Some(until) = Instant::now().checked_add(valid / 2)
        {
            valid_until.insert(ino, until);
        }
        sleep(FILE_PAUSE).await;
    }
}
