//! Look-ups of objects.

use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use millpond_client::LookupAnswer;
use millpond_proto::{ErrorKind, FileId};

use super::{hard_links, same_file, version_switch};
use crate::adapter::entry::{self, EntryReply, KernelEntry, Registered};
use crate::adapter::resolve::ObjectIno;
use crate::adapter::{MountState, store_outage};
use crate::callers::caller;
use crate::errno::log_failure;
use crate::metrics::FuseOutcome;

/// Answers a look-up of `name` in the directory `parent`.
pub(in crate::adapter) fn lookup(
    mount: &Arc<MountState>,
    parent: ObjectIno,
    name: &str,
    reply: EntryReply,
) {
    let parent = parent.get();
    let (path, is_linked) = {
        let inodes = mount.inodes.lock();
        (
            inodes.child_path(parent, name),
            inodes.is_hard_linked(parent, name),
        )
    };
    let Some(path) = path else {
        return reply.fail(Errno::ESTALE);
    };
    if is_linked {
        // The cached metadata may predate a change that was made through another name of the file.
        mount.fs.forget(std::slice::from_ref(&path));
    }
    let writer = mount.fs.draft(&path).and_then(|draft| {
        let ino = mount.inodes.lock().peek(parent, name);
        Some((same_file::nameless_writer(mount, ino, &draft)?, draft))
    });
    if writer.is_none()
        && !is_linked
        && let Some(found) = mount.fs.look_up_cached(&path)
    {
        return reply_found(mount, parent, name, found, reply, FuseOutcome::Hit);
    }
    let (task, name, tid) = (Arc::clone(mount), name.to_owned(), caller::current());
    mount.tasks.run(async move {
        if let Some((writer, draft)) = writer {
            Box::pin(same_file::attach(&task, writer, &draft)).await;
        }
        let ino = task.inodes.lock().peek(parent, &name);
        let linked = match is_linked {
            true => Box::pin(hard_links::look_up_link(&task, ino, &path)).await,
            false => Ok(None),
        };
        let found = match linked
            .map_err(|error| log_failure("lookup", &error))
            .transpose()
        {
            Some(found) => found,
            None => look_up_path(&task, ino, &path, "lookup").await,
        };
        match found {
            Ok(found) => reply_found(&task, parent, &name, found, reply, FuseOutcome::Miss),
            Err(errno) => {
                let entry = store_outage::known_entry(&task, parent, &name, (errno, tid));
                reply.send(&task, entry.ok_or(errno), FuseOutcome::Error);
            }
        }
    });
}

/// Counts a look-up of the known inode `object`, and returns the reply and how long it is valid.
pub(in crate::adapter) async fn look_up_inode(
    mount: &MountState,
    object: ObjectIno,
) -> Result<(KernelEntry, Duration), Errno> {
    let path = mount.inodes.lock().current_path(object.get());
    let path = path.ok_or(Errno::ESTALE)?;
    let found = match mount.fs.look_up(&path).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(Errno::ESTALE),
        found => found.map_err(|error| log_failure("lookup", &error))?,
    };
    let attr = found.attr.ok_or(Errno::ESTALE)?;
    let entry = entry::register_inode_lookup(mount, object.get(), &attr)?;
    Ok((entry, found.valid))
}

/// Looks up `path` for the call `op`. Gives up early if it is the known directory `ino`.
pub(super) async fn look_up_path(
    mount: &MountState,
    ino: u64,
    path: &str,
    op: &'static str,
) -> Result<LookupAnswer, Errno> {
    let failed = |error| log_failure(op, &error);
    if mount.inodes.lock().last_directory_attr(ino).is_none() {
        return mount.fs.look_up_on_path(path).await.map_err(failed);
    }
    let found = tokio::time::timeout(DIRECTORY_TIMEOUT, mount.fs.look_up_on_path(path)).await;
    found.map_err(|_| Errno::ETIMEDOUT)?.map_err(failed)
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
        return reply.send_absence(match mount.kernel.caches_absence() {
            true => valid.min(MAX_NEGATIVE_TTL),
            false => Duration::ZERO,
        });
    };
    match entry::register_or_conflict(mount, parent, name, &attr) {
        Ok(Registered::Entry { entry, may_cache }) => {
            let valid = if may_cache { valid } else { Duration::ZERO };
            reply.send(mount, Ok((entry, valid)), outcome);
        }
        Ok(Registered::Conflict { ino, version }) => {
            let (task, name) = (Arc::clone(mount), name.to_owned());
            // To compare the versions, data may have to be read from the store. The session's
            // thread must not wait for that.
            mount.tasks.spawn(async move {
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
        // A busy log has a still later version by now, which this look-up need not show.
        if version_switch::switch_or_detach(mount, ino, version).await
            && let Some(entry) = entry::register_own_version(mount, parent, name, ino)
        {
            return Ok((entry, Duration::ZERO));
        }
        attempts -= 1;
        let path = mount.inodes.lock().child_path(parent, name);
        let found = mount.fs.look_up(&path.ok_or(Errno::ESTALE)?).await;
        let found = found.map_err(|error| log_failure("lookup", &error))?;
        let attr = found.attr.ok_or(Errno::ENOENT)?;
        if attempts == 0 {
            let entry = entry::register_lookup(mount, parent, name, &attr)?;
            return Ok((entry, found.valid));
        }
        match entry::register_or_conflict(mount, parent, name, &attr)? {
            Registered::Entry { entry, may_cache } => {
                let valid = if may_cache {
                    found.valid
                } else {
                    Duration::ZERO
                };
                return Ok((entry, valid));
            }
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

/// Longest wait for the attributes of a directory that has earlier ones.
// Longer than a hanging node delays a look-up.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);
