//! `getattr` and `setattr` on objects.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, FileAttr, FileHandle, INodeNo};
use millpond_client::{ClientError, Draft, Writer};
use millpond_proto::ErrorKind;
use tracing::Instrument;

use super::lookup::look_up_path;
use super::unstored::{self, Effect};
use super::{hard_links, open, open_readers, same_file, take_appends, version_switch};
use crate::adapter::getattr::{STORE_WAIT, open_attributes, send};
use crate::adapter::resolve::ObjectIno;
use crate::adapter::setattr::SetattrRequest;
use crate::adapter::{MountState, entry, setid_bits, sqlite_wal, store_outage};
use crate::callers::caller::CallingUser;
use crate::errno::log_failure;
use crate::inode::Event;
use crate::metrics::{FuseOutcome, OpTimer};
use crate::reply::ReplyAttr;

/// Answers with the attributes of `object`.
///
/// - A file that is being written has the attributes of its draft.
/// - An open file has the attributes of its name, as long as that holds the open version or one
///   that continues it. Otherwise it has those from when it was opened.
pub(in crate::adapter) fn getattr(
    mount: &Arc<MountState>,
    object: ObjectIno,
    timer: OpTimer,
    reply: ReplyAttr,
) {
    let ino = object.get();
    let (known, is_written) = open_attributes(mount, ino);
    let may_cache;
    let (known, path) = {
        let mut inodes = mount.inodes.lock();
        if let Some(draft) = inodes.draft(ino).filter(|it| it.has_foreign_changes()) {
            drop(inodes);
            // An upload has moved the appended bytes behind those of another host.
            let task = Arc::clone(mount);
            return mount.tasks.spawn_to_end(async move {
                task.kernel.report_foreign_changes(ino, &draft).await;
                getattr(&task, object, timer, reply);
            });
        }
        may_cache = mount.kernel.report_getattr(&mut inodes, ino);
        match known {
            Some(_) => (
                known.filter(|_| is_written || inodes.is_in_use(ino)),
                inodes.current_path(ino),
            ),
            None => (None, inodes.path(ino)),
        }
    };
    let path = match (path, known) {
        (Some(path), _) if !is_written => path,
        (_, Some(attr)) => {
            timer.finish(FuseOutcome::Hit);
            // The kernel may not cache attributes that change with each write.
            let valid = if is_written || !may_cache {
                Duration::ZERO
            } else {
                mount.kernel.open_ttl()
            };
            return reply.succeed().attr(&valid, &attr);
        }
        (_, None) => return timer.fail(reply, Errno::ESTALE),
    };
    let is_at_hand = mount.fs.look_up_cached(&path).is_some();
    let task = Arc::clone(mount);
    let request = async move {
        let found = match known {
            Some(known) => Ok(refreshed_attributes(&task, ino, &path, known).await),
            None => current_attributes(&task, ino, &path).await,
        };
        let outcome = match is_at_hand {
            true => FuseOutcome::Hit,
            false => FuseOutcome::Miss,
        };
        send(&task, (timer, outcome), found, may_cache, reply);
    };
    mount
        .tasks
        .run(request.instrument(tracing::debug_span!("getattr", ino)));
}

/// Returns the current attributes of `path`, and how long they are valid.
async fn current_attributes(
    mount: &Arc<MountState>,
    ino: u64,
    path: &str,
) -> Result<(FileAttr, Duration), Errno> {
    let is_directory = mount.inodes.lock().is_directory(ino);
    let found = match is_directory {
        true => look_up_path(mount, ino, path, "getattr").await,
        false => (mount.fs.look_up(path).await).map_err(|error| log_failure("getattr", &error)),
    };
    let found = match found {
        Ok(found) => found,
        Err(errno) => {
            let last = mount.inodes.lock().last_directory_attr(ino);
            let last = last.filter(|_| store_outage::is_outage(errno));
            return Ok((last.ok_or(errno)?, store_outage::RETRY_AFTER));
        }
    };
    let attr = found.attr.ok_or_else(|| gone(mount, ino))?;
    let is_current = match attr.file_id {
        Some(version) => version_switch::switch_or_detach(mount, ino, version).await,
        None => false,
    };
    let bound = mount.inodes.lock().bound_version(ino);
    if let Some((_, shown)) = bound.filter(|(version, _)| attr.file_id != Some(*version)) {
        // The inode may have switched to a still later append.
        return is_current
            .then_some((shown, Duration::ZERO))
            .ok_or(Errno::ESTALE);
    }
    Ok((entry::kernel_attr(mount, ino, &attr)?, found.valid))
}

/// Returns the error for `ino`, whose path has nothing any more. After ESTALE the kernel looks the
/// name up again, and so can create a file there. A removed working directory has no name to look up.
fn gone(mount: &MountState, ino: u64) -> Errno {
    match mount.inodes.lock().is_directory(ino) {
        true => Errno::ENOENT,
        false => Errno::ESTALE,
    }
}

/// Returns the current size of the open file `object`, whose last attributes are `known`.
pub(in crate::adapter) async fn refreshed_size(
    mount: &Arc<MountState>,
    object: ObjectIno,
    known: FileAttr,
) -> u64 {
    let Some(path) = mount.inodes.lock().current_path(object.get()) else {
        return known.size;
    };
    let (attr, _) = refreshed_attributes(mount, object.get(), &path, known).await;
    attr.size
}

/// Returns the current attributes of the open file `ino` with the name `path`. Falls back to
/// `known` if the store does not answer in time.
async fn refreshed_attributes(
    mount: &Arc<MountState>,
    ino: u64,
    path: &str,
    known: FileAttr,
) -> (FileAttr, Duration) {
    let found = tokio::time::timeout(STORE_WAIT, mount.fs.look_up(path)).await;
    let Ok(Ok(found)) = found else {
        return (known, mount.kernel.open_ttl());
    };
    let version = found.attr.as_ref().and_then(|attr| attr.file_id);
    let (Some(attr), Some(version)) = (found.attr, version) else {
        return (known, mount.kernel.open_ttl());
    };
    // The kernel must not learn the new size while it has pages of the old version, so the inode
    // switches first.
    version_switch::switch_or_detach(mount, ino, version).await;
    if mount.inodes.lock().pinned_version(ino) == Some(version)
        && let Ok(attr) = entry::kernel_attr(mount, ino, &attr)
    {
        return (attr, found.valid);
    }
    let is_detached = mount.inodes.lock().current_path(ino).is_none();
    if is_detached {
        // The kernel's name still leads to this inode, which later changes of the path do not find.
        mount.kernel.report(ino, Event::NameLost);
    }
    let (now, _) = open_attributes(mount, ino);
    // The inode of a busy log may have yet to follow.
    let valid = if is_detached {
        found.valid
    } else {
        Duration::ZERO
    };
    (now.unwrap_or(known), valid)
}

/// Changes the attributes and returns the new ones, and how long they are valid.
///
/// - Changes of a file with a draft go into the draft, and are uploaded with it. If the file was
///   removed, they stay here.
/// - Other changes are made in the store.
pub(in crate::adapter) async fn set_attributes(
    mount: &Arc<MountState>,
    object: ObjectIno,
    fh: Option<FileHandle>,
    mut wanted: SetattrRequest,
    user: CallingUser,
) -> Result<(FileAttr, Duration), Errno> {
    let ino = INodeNo(object.get());
    let failed = |error| log_failure("setattr", &error);
    let draft = match wanted.size {
        Some(size) => Some(truncate(mount, object, fh, size).await?),
        None => mount.inodes.lock().draft(ino.0),
    };
    if let (Some(0), Some(draft)) = (wanted.size, &draft) {
        mount
            .attr_defaults
            .creators
            .note(ino.0, &draft.attr(), || user.uid());
    }
    let effect = unstored::decide(mount, ino.0, draft.as_deref(), &wanted, user.tid()).await?;
    if let (Effect::Touch, Some(draft)) = (effect, draft.as_ref().filter(|it| it.is_changed())) {
        draft.touch();
    }
    if wanted.clears_setid_bits && wanted.attributes.mode.is_none() {
        let mode = match &draft {
            Some(draft) => draft.mode(),
            None => {
                let path = mount.path(ino)?;
                let found = mount.fs.look_up(&path).await.map_err(failed)?;
                found.attr.and_then(|attr| attr.mode)
            }
        };
        wanted.attributes.mode = mode.and_then(setid_bits::remaining);
    }
    let in_draft = || set_in_draft(mount, ino.0, draft.as_deref(), &wanted);
    if let Some(answer) = in_draft().await {
        return Ok(answer);
    }
    let path = mount.inodes.lock().current_path(ino.0);
    let path = path.ok_or(Errno::ESTALE)?;
    let change = &wanted.attributes;
    if !change.is_empty() && !sqlite_wal::keeps_owner(mount, ino.0, &path, change) {
        open_readers::attach_draft(mount, ino.0).await;
        if !mount.inodes.lock().is_attached(ino.0) {
            // The path has another file, which the kernel finds when it repeats the call.
            return Err(Errno::ESTALE);
        }
        let changing = match effect {
            Effect::Touch => mount.fs.touch(&path),
            Effect::Stored | Effect::DirectoryTime(_) => mount.fs.set_attributes(&path, change),
        };
        let attr = match changing.await {
            // Another host has just taken the name away.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return in_draft().await.ok_or_else(|| gone(mount, ino.0));
            }
            set => set.map_err(failed)?,
        };
        let times = &mount.attr_defaults.directory_times;
        if let Effect::DirectoryTime(time) = effect {
            times.note_unstored_time(ino.0, time);
        } else if attr.is_dir() && wanted.attributes.mtime.is_some() {
            times.note_set_time(ino.0);
        }
        let fresh = mount.attr_defaults.file_attr(ino.0, &attr);
        mount.inodes.lock().update_open_attr(ino.0, &fresh);
    }
    hard_links::forget_names(mount, ino.0);
    let found = mount.fs.look_up(&path).await.map_err(failed)?;
    match (found.attr, draft.filter(|_| fh.is_some())) {
        (Some(attr), _) => Ok((entry::kernel_attr(mount, ino.0, &attr)?, found.valid)),
        // Another host has just taken the name away. The descriptor still has its file.
        (None, Some(draft)) => {
            let attr = mount.attr_defaults.file_attr(ino.0, &draft.attr());
            Ok((attr, Duration::ZERO))
        }
        (None, None) => Err(gone(mount, ino.0)),
    }
}

/// Makes the `wanted` changes in the `draft` of `ino`, if that is to be uploaded or has lost its
/// name. Returns the answer then.
async fn set_in_draft(
    mount: &MountState,
    ino: u64,
    draft: Option<&Draft>,
    wanted: &SetattrRequest,
) -> Option<(FileAttr, Duration)> {
    let draft = draft?;
    same_file::detach_unlinked_draft(mount, ino, draft).await;
    let is_own = draft.is_changed() || draft.is_removed();
    (is_own && draft.attributes_changed(&wanted.attributes)).then(|| {
        (
            mount.attr_defaults.file_attr(ino, &draft.attr()),
            Duration::ZERO,
        )
    })
}

/// Sets the size of `object`, through the handle `fh` if there is one. Extends it with zeros.
/// If nobody has the file open for writing, it is uploaded before this returns.
async fn truncate(
    mount: &Arc<MountState>,
    object: ObjectIno,
    fh: Option<FileHandle>,
    size: u64,
) -> Result<Arc<Draft>, Errno> {
    let ino = INodeNo(object.get());
    let failed = |error: ClientError| log_failure("truncate", &error);
    if fh.is_some_and(|fh| mount.files.is_lost(fh)) {
        return Err(Errno::EIO);
    }
    let open = fh.and_then(|fh| mount.files.get(fh.0));
    if let Some(open) = &open
        && let Some(writer) = &open.writer
    {
        if size > 0 {
            take_appends(mount, ino.0, writer.draft()).await;
        }
        let admitted = mount.quota.admit(writer, size).await;
        admitted
            .inspect_err(|_| writer.note_failed_resize())
            .map_err(failed)?;
        writer.truncate(size).await.map_err(failed)?;
        return Ok(Arc::clone(writer.draft()));
    }
    // `O_TRUNC` comes without the handle that was just opened. Its draft is meant, even if another
    // host has rewritten the file since: a draft of its own would store an empty file.
    let opened = mount.inodes.lock().draft(ino.0);
    if let Some(draft) = &opened
        && same_file::detach_unlinked_draft(mount, ino.0, draft).await
    {
        // The kernel begins the call again, and makes a new file if the program has asked for that.
        return Err(Errno::ESTALE);
    }
    let writer = match opened
        .map(|draft| Writer::reopen(&draft))
        .filter(Writer::is_shared)
    {
        Some(writer) => writer,
        None => open::open_writer(mount, ino).await?,
    };
    hard_links::check_names(mount, ino.0, writer.draft()).await?;
    let draft = Arc::clone(writer.draft());
    mount.inodes.lock().join_draft_or_detach(ino.0, &draft);
    if size > 0 {
        take_appends(mount, ino.0, &draft).await;
    }
    mount.quota.admit(&draft, size).await.map_err(failed)?;
    writer.truncate(size).await.map_err(failed)?;
    if !writer.is_shared() {
        writer.close().await.map_err(failed)?;
        (hard_links::link_after_upload(mount, object, &draft).await).map_err(failed)?;
    }
    Ok(draft)
}
