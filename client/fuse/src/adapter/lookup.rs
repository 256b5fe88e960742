//! The FUSE call `lookup`: finds the inode of a name.

use std::ffi::OsStr;
use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, INodeNo};
use millpond_client::LookupAnswer;
use millpond_proto::FileId;

use super::entry::{self, EntryReply, KernelEntry, Registered};
use super::{store_outage, version_switch, volume};
use crate::callers::caller;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::{MountState, log_failure};
use crate::reply::ReplyEntry;

/// Answers a look-up of `name` in the directory `parent`.
pub(super) fn lookup(mount: &Arc<MountState>, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
    let reply = EntryReply::new(mount, FuseOp::Lookup, reply);
    if let Some(name) = name.to_str()
        && let Some(dir) = volume::parent_of(mount, parent.0, name)
    {
        return volume::lookup(mount, (parent.0, dir), name, reply);
    }
    let path = name.to_str().ok_or(Errno::ENOENT).and_then(|name| {
        let inodes = mount.inodes.lock();
        let path = inodes.child_path(parent.0, name).ok_or(Errno::ESTALE)?;
        if inodes.is_hard_linked(parent.0, name) {
            // The cached metadata may predate a change that was made through another name of the
            // file.
            mount.fs.forget(std::slice::from_ref(&path));
        }
        Ok((name, path))
    });
    let (name, path) = match path {
        Ok(path) => path,
        Err(errno) => return reply.fail(errno),
    };
    if let Some(found) = mount.fs.look_up_cached(&path) {
        return reply_found(mount, parent.0, name, found, reply, FuseOutcome::Hit);
    }
    let (task, name, tid) = (Arc::clone(mount), name.to_owned(), caller::current());
    mount.run(async move {
        let ino = task.inodes.lock().peek(parent.0, &name);
        match store_outage::look_up(&task, ino, &path, "lookup").await {
            Ok(found) => reply_found(&task, parent.0, &name, found, reply, FuseOutcome::Miss),
            Err(errno) => {
                let entry = store_outage::known_entry(&task, parent.0, &name, (errno, tid));
                reply.send(&task, entry.ok_or(errno), FuseOutcome::Error);
            }
        }
    });
}

/// Answers a look-up with what the client found, and counts it. If the inode has another version of
/// the file, decides first whether it switches to the new one.
fn reply_found(
    mount: &Arc<MountState>,
    parent: u64,
    name: &str,
    LookupAnswer { attr, valid }: LookupAnswer,
    reply: EntryReply,
    outcome: FuseOutcome,
) {
    let Some(attr) = attr else {
        return reply.send_absence(match mount.kernel_caches_absence() {
            true => valid.min(MAX_NEGATIVE_TTL),
            false => Duration::ZERO,
        });
    };
    match entry::register_or_conflict(mount, parent, name, &attr) {
        Ok(Registered::Entry(entry)) => reply.send(mount, Ok((entry, valid)), outcome),
        Ok(Registered::Conflict { ino, version }) => {
            let (task, name) = (Arc::clone(mount), name.to_owned());
            // To compare the versions, data may have to be read from the store. The session's
            // thread must not wait for that.
            mount.spawn(async move {
                let entry = switch_and_register(&task, parent, &name, (ino, version)).await;
                reply.send(&task, entry, FuseOutcome::Miss);
            });
        }
        Err(errno) => reply.fail(errno),
    }
}

/// Decides whether an inode switches to the version that was found, and registers `name` with its
/// current attributes. Also returns how long they are valid.
async fn switch_and_register(
    mount: &Arc<MountState>,
    parent: u64,
    name: &str,
    (mut ino, mut version): (u64, FileId),
) -> Result<(KernelEntry, Duration), Errno> {
    let mut attempts = version_switch::ATTEMPTS;
    loop {
        version_switch::switch_or_detach(mount, ino, version).await;
        attempts -= 1;
        // The inode may have switched to a version that is newer than the one found first.
        let path = mount.inodes.lock().child_path(parent, name);
        let found = mount.fs.look_up(&path.ok_or(Errno::ESTALE)?).await;
        let found = found.map_err(|error| log_failure("lookup", &error))?;
        let attr = found.attr.ok_or(Errno::ENOENT)?;
        if attempts == 0 {
            let entry = entry::register_lookup(mount, parent, name, &attr)?;
            return Ok((entry, found.valid));
        }
        match entry::register_or_conflict(mount, parent, name, &attr)? {
            Registered::Entry(entry) => return Ok((entry, found.valid)),
            // The file has yet another version by now, as when somebody appends to it all the time.
            Registered::Conflict {
                ino: same,
                version: newer,
            } => (ino, version) = (same, newer),
        }
    }
}

/// The longest time that the kernel may cache the absence of a name. Short, because the kernel does
/// not tell for which names it does so. They cannot be invalidated when everything below a
/// directory changes.
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(1);
