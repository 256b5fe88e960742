//! `getattr` and `setattr` on a volume, and the time for which the kernel may cache its answers.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, FileAttr, FileHandle, FileType};
use millpond_client::{Attr, AttributeChange, Draft, FileRef, LocationReport, Writer};
use millpond_proto::ErrorKind;
use tokio::time::timeout;

use super::versions::catch_up;
use super::{is_in_cluster, stale_names};
use crate::adapter::getattr::{STORE_WAIT, open_attributes};
use crate::adapter::store_outage::RETRY_AFTER;
use crate::adapter::{MountState, setid_bits, xattr};
use crate::attr::file_type;
use crate::errno::log_failure;
use crate::inode::InodeTable;

/// Longest wait for the attributes of an open file or a directory, which have earlier ones.
const STAT_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the attributes of `ino`, which is `file`, and how long they are valid.
pub(in crate::adapter) async fn get_attributes(
    mount: &Arc<MountState>,
    ino: u64,
    file: &FileRef,
) -> Result<(FileAttr, Duration), Errno> {
    // The kernel asks after each write. Changes of other hosts show with `follow_open_files`.
    if let (Some(written), true) = open_attributes(mount, ino)
        && file.misses_changes()
    {
        return Ok((written, Duration::ZERO));
    }
    let known = || {
        let last = mount.inodes.lock().last_directory_attr(ino);
        last.or_else(|| open_attributes(mount, ino).0)
    };
    let found = match known() {
        Some(_) => timeout(STAT_TIMEOUT, file.stat()).await.ok(),
        None => Some(file.stat().await),
    };
    let error = match found {
        Some(Ok((attr, valid))) => return Ok(current_attributes(mount, ino, &attr, valid).await),
        Some(Err(error)) => Some(error),
        None => None,
    };
    let is_gone = error
        .as_ref()
        .is_some_and(|error| error.kind() == ErrorKind::NotFound);
    match (known(), error) {
        (Some(known), _) if is_gone => Ok((FileAttr { nlink: 0, ..known }, Duration::ZERO)),
        (Some(known), _) if open_attributes(mount, ino).1 => Ok((known, Duration::ZERO)),
        (Some(known), _) => Ok((known, RETRY_AFTER)),
        (None, Some(error)) if !is_gone => Err(log_failure("getattr", &error)),
        // The kernel then looks the name up again.
        (None, _) => Err(Errno::ESTALE),
    }
}

/// Returns the current size of the open file `ino`, which is `file`, after its handles have caught
/// up. Falls back to the `known` attributes if the volume does not answer in time.
pub(in crate::adapter) async fn refreshed_size(
    mount: &Arc<MountState>,
    ino: u64,
    file: &FileRef,
    known: FileAttr,
) -> u64 {
    match timeout(STORE_WAIT, get_attributes(mount, ino, file)).await {
        Ok(Ok((attr, _))) => attr.size,
        Ok(Err(_)) | Err(_) => known.size,
    }
}

/// Returns where the `blocks` of `ino`, which is `file`, are. The client reports that only by path,
/// so this fails with ESTALE if another file has taken the path. The kernel then repeats a call
/// that has come by a name. That does not help a hard link whose first known name was removed.
pub(in crate::adapter) async fn location_report(
    mount: &MountState,
    ino: u64,
    file: &FileRef,
    blocks: Range<u64>,
) -> Result<LocationReport, Errno> {
    let report = mount.fs.reading().locate(file.path(), blocks).await;
    let report = report.map_err(xattr::failure)?;
    let named = mount.fs.stat(file.path()).await.map_err(xattr::failure)?;
    match named.inode_id() {
        Some(id) if mount.volumes.numbers.ino(id) != Some(ino) => Err(Errno::ESTALE),
        _ => Ok(report),
    }
}

/// Commits a new `size` and `change` of `ino`, which is `file`, for the thread `tid`. Returns the new
/// attributes.
pub(in crate::adapter) async fn set_attributes(
    mount: &Arc<MountState>,
    (ino, fh, tid): (u64, Option<FileHandle>, u32),
    file: &FileRef,
    (size, mut change): (Option<u64>, AttributeChange),
    clears_setid_bits: bool,
) -> Result<(FileAttr, Duration), Errno> {
    let failed = |error| log_failure("setattr", &error);
    let (draft, is_by_name) = {
        let inodes = mount.inodes.lock();
        (
            inodes.draft(ino),
            !inodes.is_in_use(ino) && inodes.is_regular_file(ino),
        )
    };
    // A call on a file that nobody has open has come by a path, and the kernel can repeat it.
    let mut attr = match (is_by_name, &draft) {
        (true, _) => stale_names::verified_attributes(mount, ino, file, tid).await?,
        (false, Some(draft)) => Arc::new(draft.attr()),
        (false, None) => file.stat().await.map_err(failed)?.0,
    };
    if let Some(size) = size {
        if fh.is_some_and(|fh| mount.files.is_lost(fh) || mount.locks.is_lost(ino, fh.0)) {
            return Err(Errno::EIO);
        }
        let writer = match &draft {
            Some(draft) => Writer::reopen(draft),
            None => file.open_for_writing(attr).await.map_err(failed)?,
        };
        mount.quota.admit(&writer, size).await.map_err(failed)?;
        writer.make_log();
        writer.truncate(size).await.map_err(failed)?;
        attr = Arc::new(writer.attr());
    }
    if clears_setid_bits && change.mode.is_none() {
        change.mode = attr.mode.and_then(setid_bits::remaining);
    }
    if !change.is_empty() {
        attr = file.set_attributes(&change).await.map_err(failed)?;
    }
    let is_new = size.is_some() || !change.is_empty();
    let valid = match is_new && !is_in_cluster(mount) {
        true => mount.fs.metadata().trust_of(file.path()).presence(),
        false => Duration::ZERO,
    };
    Ok(current_attributes(mount, ino, &attr, valid).await)
}

/// Brings `ino` up to date with `stored`, which may be believed for `valid`. Returns the attributes
/// for the kernel, and how long it may cache them.
pub(super) async fn current_attributes(
    mount: &Arc<MountState>,
    ino: u64,
    stored: &Arc<Attr>,
    valid: Duration,
) -> (FileAttr, Duration) {
    // After a failure the file shows the version that it has, and the next request tries again.
    let is_current = catch_up(mount, ino, stored).await.is_ok();
    let fresh = mount.attr_defaults.file_attr(ino, stored);
    let mut inodes = mount.inodes.lock();
    inodes.update_attr(ino, stored.file_id, &fresh);
    inodes.keep_attr(ino, &fresh);
    let pinned = inodes.note_attributes(ino, file_type(stored.kind), stored.file_id);
    let draft = inodes.draft(ino);
    let is_written = draft.as_deref().is_some_and(Draft::is_changed);
    let shown = match (pinned, draft) {
        (Ok(Some(pinned)), _) if !is_written => pinned,
        (_, Some(draft)) => mount.attr_defaults.file_attr(ino, &draft.attr()),
        _ => fresh,
    };
    let may_cache =
        is_current && !is_written && shown == fresh && hears_changes(mount, &inodes, ino);
    (shown, if may_cache { valid } else { Duration::ZERO })
}

/// Returns how long the kernel may trust a name of `ino` that the client believes for `valid`.
pub(in crate::adapter) fn entry_validity(
    mount: &MountState,
    inodes: &InodeTable,
    attr: &FileAttr,
    valid: Duration,
) -> Duration {
    let is_trusted = match attr.kind {
        FileType::Directory => mount.volumes.expires_directories || !is_in_cluster(mount),
        // Changes are announced under one name only.
        _ if attr.nlink > 1 => false,
        // No `open` follows that could verify the name.
        FileType::Symlink => is_in_cluster(mount),
        _ => true,
    };
    match is_trusted && hears_changes(mount, inodes, attr.ino.0) {
        true => valid,
        false => Duration::ZERO,
    }
}

/// Reports whether a change that the cluster announces would reach what the kernel has of `ino`.
fn hears_changes(mount: &MountState, inodes: &InodeTable, ino: u64) -> bool {
    !is_in_cluster(mount) || (inodes.is_attached(ino) && !inodes.awaits_size(ino))
}
