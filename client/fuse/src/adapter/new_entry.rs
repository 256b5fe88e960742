//! Shared by the calls that make a directory entry: `mkdir`, `mknod`, `symlink` and `link`.
//!
//! The kernel holds the locks of the directory until it gets the reply, and then updates its own
//! caches. So no invalidation is sent.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::{Errno, INodeNo, Owner};
use millpond_client::{Attr, Attributes, ClientError};
use tracing::Instrument;

use super::attempt::Attempt;
use super::entry::EntryReply;
use super::target_entry::TargetEntry;
use super::{entry, read_only, volume};
use crate::caller;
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

/// Runs `call`, which makes the entry `name` in `parent`, and answers with the new entry. `user`
/// is the creator of its inode, if that is new.
pub(super) fn make_entry<F>(
    mount: &Arc<MountState>,
    parent: INodeNo,
    name: &OsStr,
    reply: ReplyEntry,
    (op, user): (&'static str, Option<u32>),
    call: impl FnOnce(Arc<MountState>, TargetEntry) -> F + Send + 'static,
) where
    F: Future<Output = Result<Attr, ClientError>> + Send,
{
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
        let _paths = volume::keep_paths(&task).await;
        let target = target.renewed(&task);
        let work = async {
            let made = call(Arc::clone(&task), target.clone()).await;
            attempt.made(&task, &target.path, made).await
        };
        let answer = |made| match made {
            Some(Ok(attr)) => reply_created(&task, &target, &attr, user, reply),
            Some(Err(error)) => reply.fail(log_failure(op, &error)),
            None => reply.fail(Errno::EINTR),
        };
        caller::answer_when_done(tid, work, answer).await;
    };
    mount.run_to_end(request.instrument(tracing::debug_span!("make", op)));
}

/// Answers with the entry that was made.
fn reply_created(
    mount: &MountState,
    target: &TargetEntry,
    attr: &Attr,
    user: Option<u32>,
    reply: EntryReply,
) {
    mount.note_entry_change(target.parent);
    let cached = mount.fs.look_up_cached(&target.path);
    let valid = cached.map(|found| found.valid).unwrap_or_default();
    let entry = entry::register_created(mount, (target.parent, &target.name), attr, user);
    let entry = entry.map(|entry| (entry, valid));
    reply.send(mount, entry, FuseOutcome::Miss);
}

/// The bits of a mode that are not the file type.
const PERMISSIONS: u32 = 0o7777;
