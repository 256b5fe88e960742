//! Look-ups in a volume.

use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use millpond_client::{Attr, FileRef, LookupAnswer};
use millpond_proto::ErrorKind;

use super::attributes::{current_attributes, entry_validity};
use super::stale_names;
use crate::adapter::entry::{self, EntryReply, KernelEntry};
use crate::adapter::{MountState, store_outage};
use crate::attr::file_type;
use crate::callers::caller;
use crate::errno::log_failure;
use crate::metrics::FuseOutcome;

/// Answers a look-up of `name` in `parent`, which is `dir`.
pub(in crate::adapter) fn lookup(
    mount: &Arc<MountState>,
    (parent, dir): (u64, FileRef),
    name: &str,
    reply: EntryReply,
) {
    let (task, name, tid) = (Arc::clone(mount), name.to_owned(), caller::current());
    mount.tasks.run(async move {
        match Box::pin(look_up(&task, (parent, &dir), &name, tid))
            .await
            .transpose()
        {
            None => reply.send_absence(Duration::ZERO),
            Some(Err(errno)) if errno != Errno::ESTALE => {
                let entry = store_outage::known_entry(&task, parent, &name, (errno, tid));
                reply.send(&task, entry.ok_or(errno), FuseOutcome::Error);
            }
            Some(entry) => reply.send(&task, entry, FuseOutcome::Miss),
        }
    });
}

/// Counts a look-up of the known inode `ino`, which is `file`, and returns the reply.
pub(in crate::adapter) async fn look_up_inode(
    mount: &Arc<MountState>,
    ino: u64,
    file: &FileRef,
) -> Result<(KernelEntry, Duration), Errno> {
    let (attr, valid) = match file.stat().await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(Errno::ESTALE),
        found => found.map_err(|error| log_failure("lookup", &error))?,
    };
    if attr.nlink == Some(0) && !mount.inodes.lock().is_in_use(ino) {
        return Err(Errno::ESTALE);
    }
    let counted = mount.inodes.lock().lookup_number(ino, attr.file_id);
    counted.ok_or(Errno::ESTALE)?;
    Ok(kernel_entry(mount, ino, &attr, valid).await)
}

/// Counts a look-up of `name` by the thread `tid`, and returns the reply; `None` if it is absent.
async fn look_up(
    mount: &Arc<MountState>,
    (parent, dir): (u64, &FileRef),
    name: &str,
    tid: u32,
) -> Result<Option<(KernelEntry, Duration)>, Errno> {
    let shared = mount.volumes.names.read().await;
    let (LookupAnswer { attr, valid }, stale) = find(mount, (parent, dir), name).await?;
    let is_known = mount.inodes.lock().child(parent, name).is_some();
    let counted = match attr {
        // The kernel would not pass on an error about a name that it knows.
        None if !is_known => {
            drop(shared);
            return stale_names::check_absence(mount, stale, tid)
                .await
                .map(|()| None);
        }
        Some(attr) if attr.is_dir() && mount.inodes.lock().has_plain_directory(parent, name) => {
            return Ok(Some((
                entry::register_lookup(mount, parent, name, &attr)?,
                valid,
            )));
        }
        Some(attr) => register(mount, (parent, name), &attr, false)?.map(|ino| (ino, attr, valid)),
        None => None,
    };
    drop(shared);
    let (ino, attr, valid) = match counted {
        Some(counted) => counted,
        None => {
            // The table or the answer is outdated. While no name changes here, a new answer is not.
            let _alone = mount.volumes.names.write().await;
            let (LookupAnswer { attr, valid }, _) = find(mount, (parent, dir), name).await?;
            let Some(attr) = attr else {
                mount.inodes.lock().unlink(parent, name);
                return Ok(None);
            };
            (register_newest(mount, (parent, name), &attr)?, attr, valid)
        }
    };
    Ok(Some(kernel_entry(mount, ino, &attr, valid).await))
}

/// Looks up `name`. Also returns a directory at or above `parent` that has lost the name under which
/// the kernel knows it.
async fn find(
    mount: &MountState,
    (parent, dir): (u64, &FileRef),
    name: &str,
) -> Result<(LookupAnswer, Option<u64>), Errno> {
    let failed = |error| log_failure("lookup", &error);
    let verified = match dir.misses_changes() {
        true => stale_names::verify(mount, parent, Some(name))
            .await
            .map_err(failed)?,
        false => None,
    };
    match verified {
        Some(Ok(found)) => Ok((found, None)),
        other => Ok((
            dir.look_up(name).await.map_err(failed)?,
            other.and_then(Result::err),
        )),
    }
}

/// Counts a look-up of the name that has `attr`, and returns its inode. Corrects the table, so
/// `attr` must be newer than all that it knows.
pub(super) fn register_newest(
    mount: &MountState,
    name: (u64, &str),
    attr: &Attr,
) -> Result<u64, Errno> {
    register(mount, name, attr, true)?.ok_or(Errno::ESTALE)
}

/// Does the same, but unless `is_newest` returns `None` if `attr` contradicts the table.
fn register(
    mount: &MountState,
    (parent, name): (u64, &str),
    attr: &Attr,
    is_newest: bool,
) -> Result<Option<u64>, Errno> {
    let ino = attr.inode_id().and_then(|id| mount.volumes.numbers.ino(id));
    let (ino, kind) = (ino.ok_or(Errno::EOVERFLOW)?, file_type(attr.kind));
    let mut inodes = mount.inodes.lock();
    if is_newest {
        inodes.bind(
            (parent, name),
            kind,
            ino,
            !attr.is_dir() && attr.nlink > Some(1),
        );
    } else if !inodes.claim(parent, name, kind, ino) {
        return Ok(None);
    }
    if !inodes.is_numbered(ino) {
        return Ok(None);
    }
    Ok(inodes.lookup_number(ino, attr.file_id).map(|_| ino))
}

/// Returns the reply for a look-up of `ino` that was counted, and how long it is valid.
pub(super) async fn kernel_entry(
    mount: &Arc<MountState>,
    ino: u64,
    stored: &Arc<Attr>,
    valid: Duration,
) -> (KernelEntry, Duration) {
    let (attr, valid) = current_attributes(mount, ino, stored, valid).await;
    let inodes = mount.inodes.lock();
    let generation = inodes.generation(ino);
    (
        KernelEntry { attr, generation },
        entry_validity(mount, &inodes, &attr, valid),
    )
}
