//! `open` and `create` on a volume.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, INodeNo, OpenFlags};
use millpond_client::{Attr, Attributes, EntryKind, FileRef, NewEntry, Writer};
use millpond_proto::Refusal;

use super::lookup::register_newest;
use super::versions::catch_up;
use super::{child_path, names, stale_names};
use crate::adapter::attempt::Attempt;
use crate::adapter::entry::KernelEntry;
use crate::adapter::open::{open_draft, open_stored};
use crate::adapter::resolve::volume_file;
use crate::adapter::{MountState, setid_bits};
use crate::errno::log_failure;
use crate::inode::Event;
use crate::kernel_cache::files;
use crate::open_files::FuseFile;

/// Most times that `create` finds a name taken, and then free again.
const MAX_CREATE_ATTEMPTS: u32 = 8;

/// Opens `ino`, which is `file`, for the thread `tid`.
pub(in crate::adapter) async fn open(
    mount: &Arc<MountState>,
    (ino, file): (u64, &FileRef),
    writes: bool,
    tid: u32,
) -> Result<FuseFile, Errno> {
    let attr = stale_names::verified_attributes(mount, ino, file, tid).await?;
    open_version(mount, (ino, file), attr, writes).await
}

/// Opens the version `attr` of `ino`, or a later one.
async fn open_version(
    mount: &Arc<MountState>,
    (ino, file): (u64, &FileRef),
    attr: Arc<Attr>,
    writes: bool,
) -> Result<FuseFile, Errno> {
    let failed = |error| log_failure("open", &error);
    // A draft that fails here fails below too, unless it was given up.
    let _ = catch_up(mount, ino, &attr).await;
    if !writes && mount.inodes.lock().draft(ino).is_none() && file.draft().is_none() {
        let stored = file.open(Arc::clone(&attr)).await.map_err(failed)?;
        if let Ok(opened) = open_stored(mount, &mut mount.inodes.lock(), INodeNo(ino), stored) {
            return Ok(opened);
        }
    }
    let (draft, writer) = match writes {
        true => {
            let writer = file.open_for_writing(attr).await.map_err(failed)?;
            (Arc::clone(writer.draft()), Some(writer))
        }
        false => (file.follow(attr).await.map_err(failed)?, None),
    };
    let handle = || writer.as_ref().map(|writer| Writer::reopen(writer.draft()));
    if let Ok(opened) = open_draft(
        mount,
        INodeNo(ino),
        Arc::clone(&draft),
        handle(),
        Event::Opened,
    ) {
        mount.kernel.report_foreign_changes(ino, &draft).await;
        return Ok(opened);
    }
    // The open handles read an older version, or a draft that was given up.
    let group = mount.inodes.lock().handle_group(ino);
    let _switching = group.switch_lock.lock().await;
    mount.inodes.lock().switch_to_draft(ino, &draft);
    mount
        .kernel
        .report_rewrite(ino, &draft, files::take_growth(&draft, Some(0)))
        .await;
    open_draft(mount, INodeNo(ino), draft, handle(), Event::Opened)
}

/// Makes the file `name` in `parent`, which is `dir`, or finds the one that another host has just
/// made. Opens it for writing, with `flags`.
pub(in crate::adapter) async fn create(
    mount: &Arc<MountState>,
    (parent, dir, name): (u64, &FileRef, &str),
    attributes: Attributes,
    (flags, clears_setid_bits): (OpenFlags, bool),
    attempt: Attempt,
) -> Result<(KernelEntry, Duration, FuseFile), Errno> {
    let failed = |error| log_failure("create", &error);
    let mark = mount.fs.metadata().change_mark();
    let is_exclusive = flags.0 & libc::O_EXCL != 0 && !attempt.is_repeated();
    let attributes = names::inherit(mount, (parent, dir), attributes, false)
        .await
        .map_err(failed)?;
    let shared = mount.volumes.names.read().await;
    let mut found = None;
    for _ in 0..MAX_CREATE_ATTEMPTS {
        found = match dir.make(name, &NewEntry::File, &attributes).await {
            Ok(attr) => Some((attr, true)),
            Err(error) if is_exclusive || error.refusal() != Some(Refusal::Exists) => {
                return Err(failed(error));
            }
            Err(_) => dir
                .look_up(name)
                .await
                .map_err(failed)?
                .attr
                .map(|attr| (attr, false)),
        };
        if found.is_some() {
            break;
        }
    }
    let (attr, is_new) = found.ok_or(Errno::ESTALE)?;
    if !is_new && !attempt.is_repeated() {
        check_existing(&attr, attributes.uid)?;
    }
    let ino = register_newest(mount, (parent, name), &attr)?;
    drop(shared);
    let opening = async {
        let file = volume_file(mount, ino).ok_or(Errno::ESTALE)?;
        let opened = open_version(mount, (ino, &file), Arc::clone(&attr), true).await?;
        // The kernel takes every file that `create` opens for a new one, and does not truncate it.
        if let Some(writer) = opened
            .writer
            .as_ref()
            .filter(|_| !is_new && flags.0 & libc::O_TRUNC != 0)
        {
            writer.make_log();
            let mut emptied = writer.truncate(0).await;
            if emptied.is_ok() && clears_setid_bits {
                emptied = setid_bits::clear_unannounced(mount, writer.draft()).await;
            }
            if let Err(error) = emptied {
                mount.inodes.lock().release(ino);
                return Err(failed(error));
            }
        }
        Ok::<_, Errno>(opened)
    };
    // After a failure the kernel gets no reply with this inode, and never takes the look-up back.
    let opened = Box::pin(opening).await.inspect_err(|_| {
        mount.inodes.lock().forget(ino, 1);
    })?;
    mount.passthrough.count_open(ino, || None);
    let (entry, mut valid) = names::new_entry(mount, ino, &child_path(dir, name), &attr).await;
    if mount
        .fs
        .metadata()
        .has_changed_since(mark, || mount.inodes.lock().path(ino))
    {
        valid = Duration::ZERO;
    }
    Ok((entry, mount.kernel.ttl(valid), opened))
}

/// Checks that `create` may open the existing `attr` for `user`. The kernel checks nothing for it,
/// but does so when it repeats the call after ESTALE.
fn check_existing(attr: &Attr, user: Option<u32>) -> Result<(), Errno> {
    let is_own = attr.uid == user && attr.mode.is_some_and(|mode| mode & 0o600 == 0o600);
    match attr.kind {
        EntryKind::Directory => Err(Errno::EISDIR),
        EntryKind::File if is_own || user == Some(0) => Ok(()),
        _ => Err(Errno::ESTALE),
    }
}
