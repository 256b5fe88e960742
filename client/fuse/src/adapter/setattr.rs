//! The FUSE call `setattr`: `chmod`, `chown`, `utimens` and `truncate`.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fuser::{Errno, FileAttr, FileHandle, INodeNo, TimeOrNow};
use millpond_client::{AttributeChange, ClientError, Draft, Writer};
use tracing::Instrument;

use super::{entry, hard_links, open, open_readers, read_only, setid_bits, volume};
use crate::callers::caller;
use crate::callers::caller::CallingUser;
use crate::control;
use crate::metrics::FuseOp;
use crate::mount_state::{MountState, log_failure};
use crate::quota;
use crate::reply::ReplyAttr;

/// The attributes to change.
#[derive(Debug)]
pub(super) struct SetattrRequest {
    /// The new size, for `truncate`.
    pub(super) size: Option<u64>,
    /// True if the file loses its set-user-ID and set-group-ID bits.
    pub(super) clears_setid_bits: bool,
    /// Mode, owner and times to set.
    pub(super) attributes: AttributeChange,
}

/// Returns the time to set.
pub(super) fn requested_time(time: TimeOrNow) -> SystemTime {
    match time {
        TimeOrNow::SpecificTime(time) => time,
        TimeOrNow::Now => SystemTime::now(),
    }
}

/// Changes attributes and answers with the new ones.
pub(super) fn setattr(
    mount: &Arc<MountState>,
    ino: INodeNo,
    fh: Option<FileHandle>,
    wanted: SetattrRequest,
    reply: ReplyAttr,
) {
    if control::is_control(ino) {
        return reply.error(Errno::EPERM);
    }
    if mount.read_only {
        return read_only::refuse(mount, reply);
    }
    let timer = mount.metrics.start(FuseOp::Write);
    let (task, tid, user) = (Arc::clone(mount), caller::current(), CallingUser::current());
    let truncated = wanted.size.map(|_| mount.inodes.lock().handle_group(ino.0));
    if let Some(group) = &truncated {
        group.truncation.begin(tid);
    }
    let request = async move {
        let answer = |changed: Option<_>| {
            if let Some(group) = truncated {
                group.truncation.note_answer();
            }
            match changed.map(|result| timer.count(result)) {
                Some(Ok((attr, valid))) => reply.attr(&task.kernel_ttl(valid), &attr),
                Some(Err(errno)) => reply.error(errno),
                None => reply.error(Errno::EINTR),
            }
        };
        let work = async {
            let Some(file) = volume::file_of(&task, ino.0) else {
                return Box::pin(change_attributes(&task, ino, fh, wanted, user)).await;
            };
            let (by, change) = ((ino.0, fh, tid), (wanted.size, wanted.attributes));
            Box::pin(volume::set_attributes(
                &task,
                by,
                &file,
                change,
                wanted.clears_setid_bits,
            ))
            .await
        };
        caller::answer_when_done(tid, work, answer).await;
    };
    mount.run_to_end(request.instrument(tracing::debug_span!("setattr", ino = ino.0)));
}

/// Changes the attributes and returns the new ones, and how long they are valid.
///
/// - Changes of a file with a draft go into the draft, and are uploaded with it. If the file was
///   removed, they stay here.
/// - Other changes are made in the store.
async fn change_attributes(
    mount: &Arc<MountState>,
    ino: INodeNo,
    fh: Option<FileHandle>,
    mut wanted: SetattrRequest,
    user: CallingUser,
) -> Result<(FileAttr, Duration), Errno> {
    let failed = |error| log_failure("setattr", &error);
    let draft = match wanted.size {
        Some(size) => Some(truncate(mount, ino, fh, size).await?),
        None => mount.inodes.lock().draft(ino.0),
    };
    if let (Some(0), Some(draft)) = (wanted.size, &draft) {
        mount
            .attr_defaults
            .creators
            .note(ino.0, &draft.attr(), || user.uid());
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
    let own = draft.filter(|draft| draft.is_changed() || draft.path().is_none());
    if let Some(draft) = own
        && draft.attributes_changed(&wanted.attributes)
    {
        let attr = mount.attr_defaults.file_attr(ino.0, &draft.attr());
        return Ok((attr, Duration::ZERO));
    }
    let path = mount.inodes.lock().current_path(ino.0);
    let path = path.ok_or(Errno::ESTALE)?;
    if !wanted.attributes.is_empty() {
        open_readers::attach_draft(mount, ino.0).await;
        let set = mount.fs.set_attributes(&path, &wanted.attributes).await;
        let attr = set.map_err(failed)?;
        if attr.is_dir() && wanted.attributes.mtime.is_some() {
            mount.attr_defaults.directory_times.note_set_time(ino.0);
        }
        let fresh = mount.attr_defaults.file_attr(ino.0, &attr);
        mount.inodes.lock().update_open_attr(ino.0, &fresh);
    }
    hard_links::forget_names(mount, ino.0);
    let found = mount.fs.look_up(&path).await.map_err(failed)?;
    let attr = found.attr.ok_or(Errno::ENOENT)?;
    Ok((entry::kernel_attr(mount, ino.0, &attr)?, found.valid))
}

/// Sets the size of the file `ino`, through the handle `fh` if there is one. Extends it with zeros.
/// If nobody has the file open for writing, it is uploaded before this returns.
async fn truncate(
    mount: &Arc<MountState>,
    ino: INodeNo,
    fh: Option<FileHandle>,
    size: u64,
) -> Result<Arc<Draft>, Errno> {
    let failed = |error: ClientError| log_failure("truncate", &error);
    if fh.is_some_and(|fh| mount.is_lost(fh)) {
        return Err(Errno::EIO);
    }
    let open = fh.and_then(|fh| mount.open.files.get(fh.0));
    if let Some(open) = &open
        && let Some(writer) = &open.writer
    {
        let admitted = quota::admit(mount, writer, size).await;
        admitted
            .inspect_err(|_| writer.note_failed_resize())
            .map_err(failed)?;
        writer.truncate(size).await.map_err(failed)?;
        return Ok(Arc::clone(writer.draft()));
    }
    // `O_TRUNC` comes without the handle that was just opened. Its draft is meant, even if another
    // host has replaced the file since: a draft of its own would store an empty file.
    let opened = mount.inodes.lock().draft(ino.0);
    let writer = match opened
        .map(|draft| Writer::reopen(&draft))
        .filter(Writer::is_shared)
    {
        Some(writer) => writer,
        None => open::open_writer(mount, ino).await?,
    };
    mount.inodes.lock().join_draft(ino.0, writer.draft());
    let draft = Arc::clone(writer.draft());
    quota::admit(mount, &draft, size).await.map_err(failed)?;
    writer.truncate(size).await.map_err(failed)?;
    if !writer.is_shared() {
        writer.close().await.map_err(failed)?;
        hard_links::link_again(mount, ino.0).await;
    }
    Ok(draft)
}
