//! Brings a file up to date when a program has got a cluster lock on it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fuser::Errno;
use millpond_client::ClientError;
use millpond_proto::FileId;

use super::same_file;
use crate::adapter::getattr::open_attributes;
use crate::adapter::{MountState, volume};
use crate::errno::log_failure;
use crate::inode::Event;
use crate::kernel_cache::files;
use crate::open_files::FuseFile;

/// Lets `open`, which was just locked as `path`, show what earlier holders have written.
pub(in crate::adapter) async fn renew(
    mount: &Arc<MountState>,
    open: &FuseFile,
    path: &str,
) -> Result<(), Errno> {
    let failed = |error| log_failure("lock", &error);
    Box::pin(volume::catch_up_all(mount, open.ino))
        .await
        .map_err(failed)?;
    match &open.file {
        Some(file) if mount.passthrough.is_passed_through(open.ino) => {
            check_passed_version(mount, path, file.file_id()).await
        }
        _ => switch_to_stored_version(mount, open).await.map_err(failed),
    }
}

/// Fails with ESTALE if `path` holds another version than the `passed` one, which the kernel reads
/// by itself and cannot leave.
async fn check_passed_version(mount: &MountState, path: &str, passed: FileId) -> Result<(), Errno> {
    let found = mount.fs.look_up(path).await;
    let found = found.map_err(|error| log_failure("lock", &error))?;
    if found.attr.is_none_or(|attr| attr.file_id == Some(passed)) {
        return Ok(());
    }
    mount.locks.expect_writers(path);
    tracing::warn!(
        path,
        "refused a lock, because the file has changed since it was opened with passthrough; \
         open it again, or mount with --passthrough off"
    );
    Err(Errno::ESTALE)
}

/// Switches all handles on the file to the version that the store has now, and has the kernel drop
/// older pages. Leaves them as they are if that is another file.
async fn switch_to_stored_version(mount: &MountState, open: &FuseFile) -> Result<(), ClientError> {
    open.group.was_locked.store(true, Ordering::Relaxed);
    // Until a running switch has ended, the kernel gets the old size.
    let _switching = open.group.switch_lock.lock().await;
    let mut left_size = None;
    let draft = match (open.draft(), &open.file) {
        (Some(draft), _) => draft,
        (None, Some(file)) => {
            let Some(path) = mount.inodes.lock().path(open.ino) else {
                return Ok(());
            };
            let Some(draft) = same_file::later_version(mount, file, &path).await? else {
                return Ok(());
            };
            let (shown, _) = open_attributes(mount, open.ino);
            left_size = Some(shown.map_or(0, |attr| attr.size));
            mount.inodes.lock().switch_to_draft(open.ino, &draft);
            // The pages are of the earlier version, also if the rest fails.
            mount.kernel.report(open.ino, Event::Locked(None));
            draft
        }
        (None, None) => return Ok(()),
    };
    draft.renew().await?;
    mount
        .kernel
        .report(open.ino, Event::Locked(draft.stamp()))
        .done()
        .await;
    if draft.shows_former_file() {
        Box::pin(mount.kernel.report_former_file(open.ino, &draft)).await;
        return Ok(());
    }
    // The kernel asks for the size before a read, but not before it fills a mapping.
    let has_changes = draft.take_foreign_changes();
    let has_grown = files::take_growth(&draft, left_size);
    if has_changes || has_grown {
        Box::pin(mount.kernel.report_rewrite(open.ino, &draft, has_grown)).await;
    }
    Ok(())
}
