//! Brings a file up to date when a program has got a cluster lock on it.

use std::sync::Arc;

use fuser::Errno;
use millpond_client::ClientError;
use millpond_proto::{ErrorKind, FileId};

use super::hard_links;
use crate::adapter::resolve::{self, Stored};
use crate::adapter::volume;
use crate::inode::Event;
use crate::kernel_cache::files;
use crate::mount_state::{MountState, log_failure};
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
        Some(file) if mount.kernel.passthrough.is_passed(open.ino) => {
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
    tracing::warn!(
        path,
        "refused a lock, because the file has changed since it was opened with passthrough; \
         open it again, or mount with --passthrough off"
    );
    Err(Errno::ESTALE)
}

/// Switches all handles on the file to the version that the store has now, and has the kernel drop
/// older pages. Leaves them as they are if that is another file.
async fn switch_to_stored_version(
    mount: &Arc<MountState>,
    open: &FuseFile,
) -> Result<(), ClientError> {
    let draft = match (open.draft(), &open.file) {
        (Some(draft), _) => draft,
        (None, Some(file)) => {
            let Some(path) = mount.inodes.lock().path(open.ino) else {
                return Ok(());
            };
            let found = mount.fs.look_up(&path).await?;
            let version = found.attr.and_then(|attr| attr.file_id);
            if version.is_none_or(|version| version == file.file_id()) {
                return Ok(());
            }
            let draft = match mount.fs.follow(&path).await {
                Ok(draft) => draft,
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                Err(error) => return Err(error),
            };
            if file.was_unlinked(&path).await {
                return Ok(());
            }
            mount.inodes.lock().switch_to_draft(open.ino, &draft);
            draft
        }
        (None, None) => return Ok(()),
    };
    draft.renew().await?;
    files::report(mount, open.ino, Event::Locked(draft.version()))
        .done()
        .await;
    Ok(())
}

/// Uploads what was written through the file, and merges it with what other lock holders wrote.
pub(in crate::adapter) async fn share_written(
    mount: &Arc<MountState>,
    open: &FuseFile,
) -> Result<(), ClientError> {
    let Some(draft) = open.draft() else {
        return Ok(());
    };
    let is_sent = draft.is_changed();
    let others = draft.share().await?;
    if is_sent && let Stored::Object(object) = resolve::stored(mount, open.ino) {
        hard_links::link_after_upload(mount, object).await;
    }
    // The kernel's pages lack what others wrote.
    let version = draft.version().filter(|_| !others);
    files::report(mount, open.ino, Event::Unlocking(version));
    Ok(())
}
