//! The FUSE call `write`.

use std::sync::Arc;

use bytes::Bytes;
use fuser::{Errno, FileHandle, OpenFlags, WriteFlags};
use millpond_client::{ClientError, Writer};
use tracing::Instrument;

use super::attempt::Attempt;
use super::{fsync, locked_appends, objects, setid_bits};
use crate::callers::caller;
use crate::inode::Event;
use crate::kernel_cache::files;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::{MountState, log_failure};
use crate::open_files::FuseFile;
use crate::open_files::logs;
use crate::quota;
use crate::reply::ReplyWrite;

/// Answers a write through an open handle.
pub(super) fn write(
    mount: &Arc<MountState>,
    fh: FileHandle,
    offset: u64,
    data: &[u8],
    how: (WriteFlags, OpenFlags),
    pid: u32,
    reply: ReplyWrite,
) {
    let timer = mount.metrics.start(FuseOp::Write);
    let open = mount.open.files.get(fh.0);
    let Some(open) = open.filter(|open| open.writer.is_some()) else {
        return timer.fail(reply, Errno::EBADF);
    };
    files::report_write(mount, &open);
    if open
        .writer_processes
        .note_writer(pid, &mount.callers.process_ids)
    {
        open.save();
        if let Some(writer) = open.writer.as_ref().filter(|writer| !writer.is_log()) {
            logs::note_output(writer, open.ino, pid);
        }
    }
    let (write_flags, flags) = how;
    // Writes from the page cache have a fixed position, even if the file was opened with
    // `O_APPEND`.
    let is_mapped = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
    let appends = flags.0 & libc::O_APPEND != 0 && !is_mapped;
    if let Some(writer) = open.writer.as_ref().filter(|_| appends) {
        locked_appends::note_append(mount, &open, writer, pid);
    }
    let attempt = Attempt::current();
    attempt.begin_write(&open);
    let written = data.len() as u32;
    let clears_setid_bits = write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID)
        && (open.writer.as_ref())
            .is_some_and(|writer| writer.mode().and_then(setid_bits::remaining).is_some());
    let end = |writer: &Writer, len: usize| match appends {
        true => writer.size().saturating_add(len as u64),
        false => offset.saturating_add(len as u64),
    };
    let beyond_quota = (open.writer.as_ref())
        .map(|writer| (writer, end(writer, data.len())))
        .and_then(|(writer, end)| (!quota::try_admit(mount, writer, end)).then_some(end));
    // The last page of a mapping cannot be dropped while it is written. The zeros behind its old end
    // would replace appended bytes.
    let lacks_appends = !appends
        && !is_mapped
        && (open.writer.as_ref())
            .is_some_and(|writer| objects::lacks_appends(mount, open.ino, writer));
    // The kernel computes the place of an append from the size that it has cached. If that is
    // outdated, the slow path finds the real end.
    if let Some(writer) = &open.writer
        && beyond_quota.is_none()
        && !clears_setid_bits
        && !lacks_appends
        && !is_mapped
        && !(appends && may_have_grown(writer))
        && write_at_once(mount, writer, (offset, data), appends)
    {
        mount.metrics.add_written_bytes(data.len());
        timer.finish(FuseOutcome::Hit);
        return acknowledge(mount, &open, (offset, written), how, pid, reply);
    }
    // The writes above wait for no more than a disk. The others may have to wait for the store.
    let data = Bytes::copy_from_slice(data);
    let (task, tid) = (Arc::clone(mount), caller::current());
    let request = async move {
        let work = Box::pin(async {
            let writer = open.writer.as_ref()?;
            if lacks_appends {
                objects::take_appends(&task, open.ino, writer.draft()).await;
            }
            if let Some(end) = beyond_quota
                && let Err(error) = quota::admit(&task, writer, end).await
            {
                writer.note_failed_write();
                return Some(Err(error));
            }
            if is_mapped {
                return Some(writer.write_pages(offset, data).await.map(|()| false));
            }
            Some(
                write_to(
                    &task,
                    (open.ino, writer),
                    (offset, data),
                    appends,
                    attempt,
                    clears_setid_bits,
                )
                .await,
            )
        });
        let answer = |done: Option<Option<Result<bool, ClientError>>>| match done.flatten() {
            Some(Ok(elsewhere)) => {
                // The kernel's page cache has the data at the offset that the kernel assumed.
                if elsewhere {
                    files::report(&task, open.ino, Event::PagesOutdated);
                }
                task.metrics.add_written_bytes(written as usize);
                timer.finish(FuseOutcome::Miss);
                acknowledge(&task, &open, (offset, written), how, pid, reply);
            }
            Some(Err(error)) => {
                timer.finish(FuseOutcome::Error);
                let errno = log_failure("write", &error);
                note_refusal(&open, write_flags);
                refuse(
                    &task,
                    open.ino,
                    (offset, written),
                    write_flags,
                    errno,
                    reply,
                );
            }
            None => reply.error(Errno::EINTR),
        };
        caller::answer_when_done(tid, work, answer).await;
    };
    mount.spawn_to_end(request.instrument(tracing::debug_span!("write", offset, bytes = written)));
}

/// Records the failure of a write through `open`, if it is one of a mapping. The kernel tells its
/// program of that only at `msync`.
pub(super) fn note_refusal(open: &FuseFile, flags: WriteFlags) {
    if let Some(writer) = &open.writer
        && flags.contains(WriteFlags::FUSE_WRITE_CACHE)
    {
        writer.note_refused_page();
    }
}

/// Fails the write of `bytes`, an offset and a length, to `ino`. First takes them out of the kernel's
/// pages, if the program's call has put them there.
pub(super) fn refuse(
    mount: &Arc<MountState>,
    ino: u64,
    bytes: (u64, u32),
    flags: WriteFlags,
    errno: Errno,
    reply: ReplyWrite,
) {
    if flags.intersects(WriteFlags::FUSE_WRITE_LOCKOWNER | WriteFlags::FUSE_WRITE_CACHE) {
        return reply.error(errno);
    }
    let dropped = files::report_failed_write(mount, ino, bytes);
    mount.spawn_to_end(async move {
        dropped.await;
        reply.error(errno);
    });
}

/// Answers the write of the thread `writer`, whose `len` bytes at `offset` are in the draft. First
/// keeps the kernel's pages current, and honours `O_SYNC`, which the kernel does only for cached writes.
fn acknowledge(
    mount: &Arc<MountState>,
    open: &Arc<FuseFile>,
    (offset, len): (u64, u32),
    (write_flags, flags): (WriteFlags, OpenFlags),
    writer: u32,
    reply: ReplyWrite,
) {
    let is_direct = write_flags.contains(WriteFlags::FUSE_WRITE_LOCKOWNER);
    let reported = is_direct
        .then(|| files::report_direct_write(mount, open, offset, len))
        .flatten();
    let missed = (!is_direct && !write_flags.contains(WriteFlags::FUSE_WRITE_CACHE))
        .then(|| files::report_cached_write(mount, open, (offset, len), writer))
        .flatten();
    let syncs = is_direct && flags.0 & libc::O_DSYNC != 0;
    if reported.is_none() && missed.is_none() && !syncs {
        return reply.written(len);
    }
    let (task, open, tid) = (Arc::clone(mount), Arc::clone(open), caller::current());
    mount.spawn_to_end(async move {
        let work = Box::pin(async {
            if let Some(reported) = reported {
                reported.done().await;
            }
            if let Some(missed) = missed {
                missed.await;
            }
            match syncs {
                true => fsync::make_durable(&task, open.ino, Some(&open)).await,
                false => Ok(()),
            }
        });
        let answer = |done| match done {
            Some(Ok(())) => reply.written(len),
            Some(Err(error)) => reply.error(log_failure("write", &error)),
            None => reply.error(Errno::EINTR),
        };
        caller::answer_when_done(tid, work, answer).await;
    });
}

/// Reports whether another host may have appended to the file in a volume since the last flush.
fn may_have_grown(writer: &Writer) -> bool {
    !writer.is_changed() && writer.inode().is_some()
}

/// Writes `data` to memory or to the staging directory on this thread, without a copy. Reports
/// whether that was possible.
fn write_at_once(
    mount: &MountState,
    writer: &Writer,
    (offset, data): (u64, &[u8]),
    appends: bool,
) -> bool {
    let in_memory = match appends {
        true => writer.try_append(offset, data),
        false => writer.try_write(offset, data),
    };
    let on_disk = || {
        // While a slow disk delays one thread of the session, the others answer reads.
        let _turn = mount.disk_turn.as_ref()?.try_lock()?;
        match appends {
            true => writer.try_append_to_disk(offset, data),
            false => writer.try_write_to_disk(offset, data),
        }
    };
    in_memory.or_else(on_disk).is_some()
}

/// Writes `data` at `offset`, or at the end of the file if `appends`. Reports whether it landed at
/// another offset than the kernel assumed.
async fn write_to(
    mount: &Arc<MountState>,
    (ino, writer): (u64, &Writer),
    (offset, data): (u64, Bytes),
    appends: bool,
    attempt: Attempt,
    clears_setid_bits: bool,
) -> Result<bool, ClientError> {
    if appends
        && !attempt.is_repeated()
        && may_have_grown(writer)
        && let Some(file) = writer.file()
        && let Ok(stored) = file.stat_current().await
    {
        // While the database is down, the bytes are staged behind the last known end.
        let _ = writer.advance(stored).await;
    }
    let at = match appends {
        // The kernel lets nobody else write to the file while an append is unanswered.
        true if attempt.is_repeated() => Box::pin(writer.append_again(offset, data)).await?,
        true => writer.append(data).await?,
        false => {
            writer.write(offset, data).await?;
            offset
        }
    };
    if clears_setid_bits {
        setid_bits::clear(mount, ino, writer.draft()).await?;
    }
    Ok(at != offset)
}
