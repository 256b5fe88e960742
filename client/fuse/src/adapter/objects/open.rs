//! `open` and `create` on objects.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fuser::{Errno, INodeNo, OpenFlags};
use millpond_client::{Attributes, ClientError, Draft, FileHandle, NewEntry, Writer};
use millpond_proto::Refusal;

use super::{same_file, version_switch};
use crate::adapter::attempt::Attempt;
use crate::adapter::entry::{self, KernelEntry};
use crate::adapter::open::{open_draft, open_stored, undo_open};
use crate::adapter::resolve::ObjectIno;
use crate::adapter::{MountState, close, setid_bits, sqlite_wal};
use crate::errno::log_failure;
use crate::inode::Event;
use crate::open_files::FuseFile;

/// Longest time for which the kernel may cache the name and the attributes of a new file.
// It checks the mode as soon as it has the answer, and would request the attributes for that. Each
// write makes it forget size and times, and `close::update_inode` does that for an empty file.
const CHECK_TIME: Duration = Duration::from_millis(10);

/// Opens the stored version of the file, or its draft.
pub(in crate::adapter) async fn open_for_reading(
    mount: &Arc<MountState>,
    object: ObjectIno,
) -> Result<FuseFile, Errno> {
    let ino = INodeNo(object.get());
    let (path, written) = {
        let inodes = mount.inodes.lock();
        (
            inodes.path(ino.0).ok_or(Errno::ESTALE)?,
            inodes.draft(ino.0),
        )
    };
    if let Some(draft) = &written {
        // A file that this mount has removed can be opened again through `/dev/fd`.
        if draft.path().is_none() {
            return open_draft(mount, ino, Arc::clone(draft), None, Event::Opened);
        }
        if Box::pin(same_file::detach_unlinked_draft(mount, ino.0, draft)).await {
            return Err(Errno::ESTALE);
        }
        mount.kernel.report_foreign_changes(ino.0, draft).await;
    } else if mount.lock_policy.is_cluster_wide(&path, false)
        && same_file::detach_unlinked_readers(mount, ino.0, &path).await
    {
        // A lock of this reader would move the earlier ones too.
        return Err(Errno::ESTALE);
    }
    let written = written.filter(|draft| draft.is_changed());
    let written = written.or_else(|| mount.fs.draft(&path));
    if let Some(draft) = written
        && !send_overtaken_appends(mount, ino, &draft).await
    {
        yield_to_writer(mount, ino, &draft).await?;
        return open_draft(mount, ino, draft, None, Event::Opened);
    }
    let failed = |error| log_failure("open", &error);
    let opened = open_latest(mount, &path, || mount.fs.open(&path)).await;
    let mut file = opened.map_err(failed)?;
    for _ in 0..version_switch::ATTEMPTS {
        if let Some(opened) = open_unless_other(mount, ino, &file) {
            return opened;
        }
        let switch = version_switch::switch_or_detach(mount, ino.0, file.file_id());
        let is_current = Box::pin(switch).await;
        if let Some(opened) = open_unless_other(mount, ino, &file) {
            return opened;
        }
        let followed = mount.inodes.lock().draft(ino.0).filter(|_| is_current);
        // The inode has switched to a version that is newer than `file`.
        if let Some(draft) = followed {
            return open_draft(mount, ino, draft, None, Event::Opened);
        }
        file = Box::pin(mount.fs.open(&path)).await.map_err(failed)?;
    }
    open_stored(mount, &mut mount.inodes.lock(), ino, file)
}

/// Opens `file` on `ino`, unless that has another version and may still switch.
fn open_unless_other(
    mount: &MountState,
    ino: INodeNo,
    file: &Arc<FileHandle>,
) -> Option<Result<FuseFile, Errno>> {
    let mut inodes = mount.inodes.lock();
    // An inode that was detached keeps its version, and cannot be opened any more.
    let may_switch =
        inodes.has_other_version(ino.0, file.file_id()) && inodes.current_path(ino.0).is_some();
    (!may_switch).then(|| open_stored(mount, &mut inodes, ino, Arc::clone(file)))
}

/// Opens an existing file for writing. The kernel truncates it with its next request if that is
/// wanted.
pub(in crate::adapter) async fn open_for_writing(
    mount: &Arc<MountState>,
    object: ObjectIno,
    appends: bool,
) -> Result<FuseFile, Errno> {
    let ino = INodeNo(object.get());
    if appends {
        settle_exclusive_creation(mount, ino.0).await?;
    }
    // Another host has removed the file. After ESTALE the kernel looks the name up again, and
    // creates the file if the program has asked for that.
    let stale_if_gone = |errno| match errno {
        Errno::ENOENT => Errno::ESTALE,
        other => other,
    };
    let writer = open_writer(mount, ino).await.map_err(stale_if_gone)?;
    let draft = Arc::clone(writer.draft());
    super::hard_links::check_names(mount, ino.0, &draft).await?;
    yield_to_writer(mount, ino, &draft).await?;
    if let Some(version) = draft.version() {
        version_switch::switch_or_detach(mount, ino.0, version).await;
    }
    open_draft(mount, ino, draft, Some(writer), Event::Opened)
}

/// Uploads the file of `ino` if it was made with `O_EXCL`, as a rotated log is, and its maker has stored nothing yet.
/// Lines in its draft would be given up with it, or replace those of other hosts. Fails with
/// `ESTALE` if another host has stored its own file first, so that the kernel opens that.
async fn settle_exclusive_creation(mount: &MountState, ino: u64) -> Result<(), Errno> {
    let draft = mount.inodes.lock().draft(ino);
    let Some(draft) = draft.filter(|it| it.awaits_its_maker()) else {
        return Ok(());
    };
    let flushing = async { draft.flush().await.map(drop) };
    match Box::pin(close::update_inode(mount, ino, &draft, flushing)).await {
        Err(_) if draft.is_given_up() => Err(Errno::ESTALE),
        sent => sent.map_err(|error| log_failure("open", &error)),
    }
}

/// Fails with `ESTALE` if the name of `ino` goes back to the inode that is writing `draft`. The
/// kernel then opens that one.
async fn yield_to_writer(
    mount: &MountState,
    ino: INodeNo,
    draft: &Arc<Draft>,
) -> Result<(), Errno> {
    match same_file::nameless_writer(mount, ino.0, draft) {
        Some(writer) if Box::pin(same_file::attach(mount, writer, draft)).await => {
            Err(Errno::ESTALE)
        }
        _ => Ok(()),
    }
}

/// Sends the appends in `draft` if they lie behind another version than `ino` has open, as after another
/// host has emptied a log. Reports whether it did. Opening that draft would take the name from `ino`,
/// whose readers would then never see these lines.
async fn send_overtaken_appends(mount: &MountState, ino: INodeNo, draft: &Arc<Draft>) -> bool {
    let Some(base) = draft.below().filter(|_| draft.has_unsent_appends()) else {
        return false;
    };
    let is_overtaken = {
        let inodes = mount.inodes.lock();
        let is_open = inodes
            .draft(ino.0)
            .is_some_and(|it| Arc::ptr_eq(&it, draft));
        !is_open && inodes.has_other_version(ino.0, base)
    };
    // After a failure the draft keeps its bytes, and its own handles get the error.
    is_overtaken && Box::pin(draft.flush()).await.is_ok()
}

/// Returns a writer for the draft that is open on `ino`, or else for the file that its name holds.
pub(super) async fn open_writer(mount: &Arc<MountState>, ino: INodeNo) -> Result<Writer, Errno> {
    let (path, open) = {
        let inodes = mount.inodes.lock();
        (inodes.path(ino.0), inodes.draft(ino.0))
    };
    let failed = |error| log_failure("open", &error);
    let path = path.ok_or(Errno::ESTALE)?;
    let is_unlinked = match &open {
        Some(draft) => same_file::detach_unlinked_draft(mount, ino.0, draft).await,
        None => same_file::detach_unlinked_readers(mount, ino.0, &path).await,
    };
    if is_unlinked {
        return Err(Errno::ESTALE);
    }
    if let Some(listed) = mount.fs.draft(&path) {
        send_overtaken_appends(mount, ino, &listed).await;
    }
    if let Some(draft) = open {
        // A file that was removed or replaced while it is open can still be written.
        if draft.is_changed() || draft.path().is_none() {
            return Ok(Writer::reopen(&draft));
        }
        // The draft comes up to date first. A later version would get a draft of its own otherwise.
        (mount.fs.flush_earlier_appends(&path).await).map_err(failed)?;
        let found = open_latest(mount, &path, || mount.fs.look_up(&path)).await;
        if let Some(attr) = found.map_err(failed)?.attr
            && let Some(version) = attr.file_id
            && version_switch::switch_or_detach(mount, ino.0, version).await
            && mount.inodes.lock().current_path(ino.0) == draft.path()
        {
            return (mount.fs.changing().reopen(&path, &draft, &attr).await).map_err(failed);
        }
    }
    let opened = open_latest(mount, &path, || mount.fs.open_for_writing(&path, false)).await;
    opened.map_err(failed)
}

/// Runs `open`, which looks `path` up, and once more if a change of the path has overtaken it. That
/// change has found the file unused, so its writer has not waited for the name to expire, and `stat`
/// would show the opened version again.
async fn open_latest<T, F>(
    mount: &MountState,
    path: &str,
    open: impl Fn() -> F,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mark = mount.fs.metadata().change_mark();
    let opened = open().await?;
    if !mount
        .fs
        .metadata()
        .has_changed_since(mark, || Some(path.to_owned()))
    {
        return Ok(opened);
    }
    drop(opened);
    open().await
}

/// Makes the file and opens it for writing. Also returns how long the kernel may cache its name and
/// attributes.
///
/// With `clears_setid_bits`, an existing file loses its set-user-ID and set-group-ID bits when it
/// is truncated.
pub(in crate::adapter) async fn create(
    mount: &MountState,
    parent: ObjectIno,
    name: &str,
    attributes: Attributes,
    (flags, clears_setid_bits): (OpenFlags, bool),
    attempt: Attempt,
) -> Result<(KernelEntry, Duration, FuseFile), Errno> {
    let parent = parent.get();
    let path = mount.inodes.lock().child_path(parent, name);
    let path = path.ok_or(Errno::ESTALE)?;
    let exclusive = attempt.is_exclusive(mount, &path, flags.0);
    let began = Instant::now();
    let mut own_file = None;
    if exclusive {
        // Programs that share lock files between hosts must know at once who has made one.
        let made = mount.fs.changing().make_file(&path, &attributes).await;
        let made = attempt
            .made(mount, &path, Some(&NewEntry::File), made)
            .await;
        own_file = Some(made.map_err(|error| log_failure("create", &error))?);
    } else if sqlite_wal::is_index_or_log(&path) && mount.lock_policy.is_cluster_wide(&path, true) {
        // Two hosts may make it at once. The one that is then refused must not replace it with an
        // empty file at its `close`.
        match mount.fs.changing().make_file(&path, &attributes).await {
            Err(error) if error.refusal() != Some(Refusal::Exists) => {
                return Err(log_failure("create", &error));
            }
            _ => {}
        }
    }
    let (user, is_stored) = (attributes.uid, own_file.is_some());
    let created = match own_file {
        Some(attr) => mount.fs.changing().open_made(&path, attr, began).await,
        None => (mount.fs.create_looked_up(&path, attributes)).await,
    };
    let writer = created.map_err(|error| log_failure("create", &error))?;
    mount.note_entry_change(parent);
    // The kernel takes every file that `create` opens for a new one, and does not truncate it
    // itself.
    if flags.0 & libc::O_TRUNC != 0 {
        let emptied = writer.truncate(0).await;
        emptied.map_err(|error| log_failure("create", &error))?;
        if clears_setid_bits {
            let ended = setid_bits::clear_unannounced(mount, writer.draft()).await;
            ended.map_err(|error| log_failure("create", &error))?;
        }
    }
    let valid = mount
        .kernel
        .ttl(mount.fs.metadata().trust_of(&path).presence());
    let valid = valid.min(CHECK_TIME);
    let draft = writer.draft();
    // The name may have an inode on which another version is open, or which is passed through. Then
    // it is detached, and the second attempt gets a new inode. `writer` stays until the end,
    // because a file whose last writer is gone is uploaded.
    for _ in 0..2 {
        let entry = entry::register_created(mount, (parent, name), &draft.attr(), user)?;
        let ino = entry.attr.ino;
        let handle = Some(Writer::reopen(draft));
        if let Ok(opened) = open_draft(mount, ino, Arc::clone(draft), handle, Event::Created) {
            let passed = mount.passthrough.count_open(ino.0, || None);
            if passed.is_none() {
                // Only now, because a removed file gets no inode, and the kernel would make it again.
                if is_stored {
                    Box::pin(draft.check_creation()).await;
                }
                return Ok((entry, valid, opened));
            }
            mount.inodes.lock().detach(ino.0);
            undo_open(mount, opened);
        }
        // The kernel gets no reply with this inode, so it will never take the look-up back.
        mount.inodes.lock().forget(ino.0, 1);
    }
    Err(Errno::ESTALE)
}
