//! Shared by the calls that make a directory entry: `mkdir`, `mknod`, `symlink` and `link`.
//!
//! The kernel holds the locks of the directory until it gets the reply, and then updates its own
//! caches. So no invalidation is sent.

use std::ffi::OsStr;
use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, INodeNo, Owner};
use millpond_client::{Attributes, NewEntry};
use tracing::Instrument;

use super::attempt::Attempt;
use super::entry::{EntryReply, KernelEntry};
use super::target_entry::TargetEntry;
use super::{entry, link, read_only, volume};
use crate::callers::caller;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::{MountState, log_failure};
use crate::reply::ReplyEntry;

/// Returns the attributes of a new file or directory. The kernel has already applied the umask.
pub(super) fn new_attributes(owner: Owner, mode: u32) -> Attributes {
    Attributes {
        mode: Some(mode & PERMISSIONS),
        uid: Some(owner.uid),
        gid: Some(owner.gid),
        ..Attributes::default()
    }
}

/// The entry that a request makes.
#[derive(Debug)]
pub(super) enum Wanted {
    /// A new inode with these attributes.
    New(NewEntry, Attributes),
    /// Another name of this file.
    Link(INodeNo),
}

/// Makes the entry `name` in `parent` for the call `op`, and answers with it.
pub(super) fn make_entry(
    mount: &Arc<MountState>,
    op: &'static str,
    (parent, name): (INodeNo, &OsStr),
    wanted: Wanted,
    reply: ReplyEntry,
) {
    if mount.read_only {
        return read_only::refuse(mount, |errno| reply.error(errno));
    }
    let reply = EntryReply::new(mount, FuseOp::Write, reply);
    let target = match TargetEntry::new(mount, parent, name) {
        Ok(target) => target,
        Err(errno) => return reply.fail(errno),
    };
    let (task, tid) = (Arc::clone(mount), caller::current());
    let attempt = Attempt::current();
    let request = async move {
        let work = async {
            let linked = match wanted {
                Wanted::Link(ino) => volume::file_of(&task, ino.0),
                Wanted::New(..) => None,
            };
            match (&target.dir, wanted, linked) {
                (Some(dir), Wanted::New(entry, attributes), _) => {
                    let made = Box::pin(volume::make(
                        &task,
                        (&target, dir),
                        (entry, attributes),
                        attempt,
                    ))
                    .await;
                    task.volumes.note_making(tid, target.parent, made.is_ok());
                    made
                }
                (Some(dir), _, Some(file)) => {
                    Box::pin(volume::link(&task, (&target, dir), &file, attempt)).await
                }
                (_, wanted, _) => Box::pin(make_by_path(&task, op, &target, wanted, attempt)).await,
            }
        };
        let answer = |made: Option<_>| {
            reply.send(&task, made.unwrap_or(Err(Errno::EINTR)), FuseOutcome::Miss)
        };
        caller::answer_when_done(tid, work, answer).await;
    };
    mount.run_to_end(request.instrument(tracing::debug_span!("make", op)));
}

/// Makes `target` outside of volumes. Counts a look-up of it, and returns the reply with its
/// validity.
async fn make_by_path(
    mount: &Arc<MountState>,
    op: &'static str,
    target: &TargetEntry,
    wanted: Wanted,
    attempt: Attempt,
) -> Result<(KernelEntry, Duration), Errno> {
    let (fs, path) = (&mount.fs, &target.path);
    let made = match &wanted {
        Wanted::New(NewEntry::Directory, attributes) => fs.mkdir(path, attributes).await,
        Wanted::New(NewEntry::Symlink(to), attributes) => fs.symlink(path, to, attributes).await,
        Wanted::New(NewEntry::Special(kind), attributes) => {
            fs.make_special(path, *kind, attributes).await
        }
        Wanted::New(_, attributes) => fs.make_file(path, attributes).await,
        Wanted::Link(ino) => link::link_by_path(mount, *ino, target, attempt).await,
    };
    let attr = attempt.made(mount, path, made).await;
    let attr = attr.map_err(|error| log_failure(op, &error))?;
    mount.note_entry_change(target.parent);
    let valid = fs.look_up_cached(path).map(|found| found.valid);
    let creator = match wanted {
        Wanted::New(_, attributes) => attributes.uid,
        Wanted::Link(_) => None,
    };
    let entry = entry::register_created(mount, (target.parent, &target.name), &attr, creator)?;
    Ok((entry, valid.unwrap_or_default()))
}

/// The bits of a mode that are not the file type.
const PERMISSIONS: u32 = 0o7777;
