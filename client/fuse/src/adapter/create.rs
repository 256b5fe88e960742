//! The FUSE call `create`: makes a file and opens it for writing.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, INodeNo, OpenFlags};
use millpond_client::{Attributes, Writer};
use tracing::Instrument;

use super::attempt::Attempt;
use super::entry::KernelEntry;
use super::{entry, open, setid_bits, volume};
use crate::callers::caller;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::{MountState, log_failure};
use crate::mounting::session;
use crate::open_files::FuseFile;
use crate::reply::ReplyCreate;
use crate::takeover;

/// Longest time for which the kernel may cache the name and the attributes of a new file.
// It checks the mode as soon as it has the answer, and would request the attributes for that. Each
// write makes it forget size and times, and `close::update_inode` does that for an empty file.
const CHECK_TIME: Duration = Duration::from_millis(10);

/// Answers a `create` with the new file and an open handle on it.
pub(super) fn create(
    mount: &Arc<MountState>,
    (parent, name): (INodeNo, String),
    attributes: Attributes,
    how: (i32, bool),
    reply: ReplyCreate,
) {
    let timer = mount.metrics.start(FuseOp::Open);
    let (task, attempt) = (Arc::clone(mount), Attempt::opening(mount));
    let (pid, flags) = (caller::current(), OpenFlags(how.0));
    let request = async move {
        match create_file(&task, (parent, name), attributes, how, attempt).await {
            Ok((entry, valid, mut opened)) => {
                open::note_opener(&task, &mut opened, (flags, pid));
                timer.finish(FuseOutcome::Miss);
                let is_direct = open::choose_for_draft(&task, &opened, flags, None);
                let fh = takeover::add_file(&task, opened, attempt.0, None);
                let flags = session::open_flags(false, true) | session::direct_flag(is_direct);
                reply.created(&valid, &entry.attr, entry.generation, fh, flags);
            }
            Err(errno) => timer.fail(reply, errno),
        }
    };
    mount.run(request.instrument(tracing::debug_span!("create")));
}

/// Makes the file and opens it for writing. Also returns how long the kernel may cache its name and
/// attributes.
///
/// With `clears_setid_bits`, an existing file loses its set-user-ID and set-group-ID bits when it
/// is truncated.
async fn create_file(
    mount: &Arc<MountState>,
    (parent, name): (INodeNo, String),
    attributes: Attributes,
    (flags, clears_setid_bits): (i32, bool),
    attempt: Attempt,
) -> Result<(KernelEntry, Duration, FuseFile), Errno> {
    if let Some(dir) = volume::parent_of(mount, parent.0, &name) {
        let (new, how) = ((parent.0, &dir, &*name), (flags, clears_setid_bits));
        return Box::pin(volume::create(mount, new, attributes, how, attempt)).await;
    }
    let path = mount.inodes.lock().child_path(parent.0, &name);
    let path = path.ok_or(Errno::ESTALE)?;
    let mut exclusive = attempt.is_exclusive(mount, &path, flags);
    if exclusive && mount.open.locks.is_some() {
        // Programs that share lock files between hosts must know at once who has made one.
        let made = mount.fs.make_file(&path, &attributes).await;
        let made = attempt.made(mount, &path, made).await;
        made.map_err(|error| log_failure("create", &error))?;
        exclusive = false;
    }
    let user = attributes.uid;
    let created = mount.fs.create(&path, attributes, exclusive).await;
    let writer = created.map_err(|error| log_failure("create", &error))?;
    mount.note_entry_change(parent.0);
    // The kernel takes every file that `create` opens for a new one, and does not truncate it
    // itself.
    if flags & libc::O_TRUNC != 0 {
        let emptied = writer.truncate(0).await;
        emptied.map_err(|error| log_failure("create", &error))?;
        if clears_setid_bits {
            let ended = setid_bits::clear_unannounced(mount, writer.draft()).await;
            ended.map_err(|error| log_failure("create", &error))?;
        }
    }
    let valid = mount.kernel_ttl(mount.fs.trust(&path).presence());
    let valid = valid.min(CHECK_TIME);
    let draft = writer.draft();
    // The name may have an inode on which another version is open, or which is passed through. Then
    // it is detached, and the second attempt gets a new inode. `writer` stays until the end,
    // because a file whose last writer is gone is uploaded.
    for _ in 0..2 {
        let entry = entry::register_created(mount, (parent.0, &name), &draft.attr(), user)?;
        let ino = entry.attr.ino;
        let handle = Some(Writer::reopen(draft));
        if let Ok((opened, _)) = open::register_draft_open(mount, ino, Arc::clone(draft), handle) {
            let passed = mount.kernel.passthrough.count_open(ino.0, || None);
            if passed.is_none() {
                return Ok((entry, valid, opened));
            }
            mount.inodes.lock().detach(ino.0);
            open::undo_open(mount, opened);
        }
        // The kernel gets no reply with this inode, so it will never take the look-up back.
        mount.inodes.lock().forget(ino.0, 1);
    }
    Err(Errno::ESTALE)
}
