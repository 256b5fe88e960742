//! The calls that make a directory entry: `mkdir`, `mknod`, `symlink` and `link`.
//!
//! The kernel holds the locks of the directory until it gets the reply, and then updates its own
//! caches. So no invalidation is sent.

use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, FileType, INodeNo, Mode, Owner};
use millpond_client::{Attributes, NewEntry};
use millpond_proto::SpecialFile;
use tracing::Instrument;

use super::attempt::Attempt;
use super::entry::{EntryReply, KernelEntry};
use super::resolve::{self, Resolved, Stored};
use super::target_entry::TargetEntry;
use super::{MountState, objects, read_only, volume};
use crate::callers::caller;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::reply::ReplyEntry;

/// Returns the attributes of a new file or directory. The kernel has already applied the umask.
pub(super) fn new_attributes(owner: Owner, mode: Mode) -> Attributes {
    Attributes {
        mode: Some(mode.bits().into()),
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

/// Makes an empty file, a pipe, a socket or a device. The kernel has checked that the caller may
/// make a device.
pub(super) fn mknod(
    mount: &Arc<MountState>,
    (parent, name): (INodeNo, &OsStr),
    kind: FileType,
    rdev: u32,
    attributes: Attributes,
    reply: ReplyEntry,
) {
    let device = u64::from(rdev);
    let special = match kind {
        FileType::RegularFile => None,
        FileType::NamedPipe => Some(SpecialFile::Pipe),
        FileType::Socket => Some(SpecialFile::Socket),
        FileType::BlockDevice => Some(SpecialFile::BlockDevice(device)),
        FileType::CharDevice => Some(SpecialFile::CharDevice(device)),
        _ => return reply.error(Errno::EINVAL),
    };
    let entry = special.map_or(NewEntry::File, NewEntry::Special);
    let wanted = Wanted::New(entry, attributes);
    make_entry(mount, "mknod", (parent, name), wanted, reply);
}

/// Makes a symbolic link to `target`.
pub(super) fn symlink(
    mount: &Arc<MountState>,
    owner: Owner,
    (parent, name): (INodeNo, &OsStr),
    target: &Path,
    reply: ReplyEntry,
) {
    let attributes = Attributes {
        // Linux ignores the mode of a symbolic link.
        mode: None,
        ..new_attributes(owner, Mode::empty())
    };
    // Millpond serves no names that are not UTF-8.
    let Some(target) = target.to_str() else {
        return reply.error(if mount.read_only {
            Errno::EROFS
        } else {
            Errno::EINVAL
        });
    };
    let wanted = Wanted::New(NewEntry::Symlink(target.to_owned()), attributes);
    make_entry(mount, "symlink", (parent, name), wanted, reply);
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
        return read_only::refuse(mount, reply);
    }
    let reply = EntryReply::new(mount, FuseOp::Write, reply);
    let target = match TargetEntry::new(mount, parent, name) {
        Ok(target) => target,
        Err(errno) => return reply.fail(errno),
    };
    let (task, tid) = (Arc::clone(mount), caller::current());
    let attempt = Attempt::current();
    let request = async move {
        let work = make(&task, op, &target, wanted, attempt);
        let answer = |made: Option<_>| {
            reply.send(&task, made.unwrap_or(Err(Errno::EINTR)), FuseOutcome::Miss)
        };
        caller::answer_when_done(tid, work, answer).await;
    };
    mount
        .tasks
        .run_to_end(request.instrument(tracing::debug_span!("make", op)));
}

/// Makes `target`. Counts a look-up of it, and returns the reply with its validity.
async fn make(
    mount: &Arc<MountState>,
    op: &'static str,
    target: &TargetEntry,
    wanted: Wanted,
    attempt: Attempt,
) -> Result<(KernelEntry, Duration), Errno> {
    let by_path = |wanted| Box::pin(objects::make(mount, op, target, wanted, attempt));
    match (&target.dir, wanted) {
        (Stored::Object(_), wanted) => by_path(wanted).await,
        (Stored::Volume(dir), Wanted::New(entry, attributes)) => {
            Box::pin(volume::make(
                mount,
                (target, dir),
                (entry, attributes),
                attempt,
            ))
            .await
        }
        (Stored::Volume(dir), Wanted::Link(ino)) => match resolve::inode(mount, ino) {
            Resolved::Volume(file) => {
                Box::pin(volume::link(mount, (target, dir), &file, attempt)).await
            }
            // The client refuses a link between two stores.
            Resolved::Control | Resolved::Object(_) => by_path(Wanted::Link(ino)).await,
        },
    }
}
