//! The FUSE call `write`: makes a [`plan`], and carries it out.

mod plan;

use std::sync::Arc;

use bytes::Bytes;
use fuser::{Errno, FileHandle, INodeNo, OpenFlags, WriteFlags};
use millpond_client::{ClientError, Writer};
use tracing::Instrument;

use super::attempt::Attempt;
use super::{MountState, fsync, locked_appends, objects, setid_bits};
use crate::callers::caller;
use crate::errno::log_failure;
use crate::inode::Event;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::open_files::{FuseFile, logs};
use crate::reply::ReplyWrite;
use plan::{Question, Route, WriteKind, WritePlan};

/// Answers a write through an open handle.
pub(super) fn write(
    mount: &Arc<MountState>,
    (ino, fh): (INodeNo, FileHandle),
    offset: u64,
    data: &[u8],
    (write_flags, open_flags): (WriteFlags, OpenFlags),
    reply: ReplyWrite,
) {
    let write = Write {
        ino: ino.0,
        offset,
        len: data.len() as u32,
        kind: WriteKind::new(write_flags, open_flags),
        tid: caller::current(),
        attempt: Attempt::current(),
    };
    let open = mount.files.get(fh.0);
    if mount.files.is_lost(fh) || mount.locks.is_lost(ino.0, fh.0) {
        if let Some(draft) = open.as_ref().and_then(|open| open.draft()) {
            draft.note_lost_lock();
        }
        return write.refuse(mount, open.as_deref(), Errno::EIO, reply);
    }
    let timer = mount.metrics.start(FuseOp::Write);
    let Some((open, writer)) = open.as_ref().and_then(|it| Some((it, it.writer.as_ref()?))) else {
        return timer.fail(reply, Errno::EBADF);
    };
    write.note_arrival(mount, open, writer);
    let start = match write.kind.appends {
        true => writer.size(),
        false => offset,
    };
    let end = start.saturating_add(write.len.into());
    let plan = write.kind.plan(|question| match question {
        Question::HasSetidBits => writer.mode().and_then(setid_bits::remaining).is_some(),
        Question::NeedsQuota => !mount.quota.try_admit(writer, end),
        Question::LacksAppends => objects::lacks_appends(mount, ino.0, writer),
        Question::MayHaveGrown => may_have_grown(writer),
    });
    if plan.is_at_once && write.store_at_once(mount, writer, data) {
        timer.finish(FuseOutcome::Hit);
        return write.acknowledge(mount, open, reply);
    }
    let data = Bytes::copy_from_slice(data);
    let (task, open) = (Arc::clone(mount), Arc::clone(open));
    let request = async move {
        let work = Box::pin(async {
            let writer = open.writer.as_ref()?;
            Some(write.carry_out(&task, writer, plan, end, data).await)
        });
        let answer = |done: Option<Option<_>>| match done.flatten().map(|it| timer.count(it)) {
            Some(Ok(at)) => {
                // The kernel's page cache has the data at the offset that the kernel assumed.
                if at != offset {
                    task.kernel.report(ino.0, Event::PagesOutdated);
                }
                write.acknowledge(&task, &open, reply);
            }
            Some(Err(error)) => {
                let errno = log_failure("write", &error);
                write.refuse(&task, Some(&open), errno, reply);
            }
            None => reply.error(Errno::EINTR),
        };
        caller::answer_when_done(write.tid, work, answer).await;
    };
    let span = tracing::debug_span!("write", offset, bytes = write.len);
    mount.tasks.spawn_to_end(request.instrument(span));
}

/// Reports whether another host may have appended to the file in a volume since the last flush.
fn may_have_grown(writer: &Writer) -> bool {
    !writer.is_changed() && writer.inode().is_some()
}

/// A write request, without its bytes.
#[derive(Clone, Copy)]
struct Write {
    ino: u64,
    offset: u64,
    len: u32,
    kind: WriteKind,
    /// The calling thread.
    tid: u32,
    attempt: Attempt,
}

impl Write {
    /// Records who writes through `open`, and under which locks.
    fn note_arrival(self, mount: &MountState, open: &FuseFile, writer: &Writer) {
        mount.kernel.report_write(open);
        if (open.writer_processes).note_writer(self.tid, &mount.process_ids) {
            open.save();
            if !writer.is_log() {
                logs::note_output(writer, self.ino, self.tid);
            }
        }
        if self.kind.appends {
            locked_appends::note_append(mount, open, writer, self.tid);
        }
        self.attempt.begin_write(open);
    }

    /// Writes `data` to memory or to the staging directory on this thread, without a copy. Reports
    /// whether that was possible.
    fn store_at_once(self, mount: &MountState, writer: &Writer, data: &[u8]) -> bool {
        let in_memory = match self.kind.appends {
            true => writer.try_append(self.offset, data),
            false => writer.try_write(self.offset, data),
        };
        let on_disk = || {
            // While a slow disk delays one thread of the session, the others answer reads.
            let _turn = mount.disk_turn.as_ref()?.try_lock()?;
            match self.kind.appends {
                true => writer.try_append_to_disk(self.offset, data),
                false => writer.try_write_to_disk(self.offset, data),
            }
        };
        in_memory.or_else(on_disk).is_some()
    }

    /// Takes the steps of `plan` for `data`, which are expected to reach to `end`. Returns the
    /// offset at which they have landed.
    async fn carry_out(
        self,
        mount: &MountState,
        writer: &Writer,
        plan: WritePlan,
        end: u64,
        data: Bytes,
    ) -> Result<u64, ClientError> {
        let offset = self.offset;
        if plan.takes_appends {
            objects::take_appends(mount, self.ino, writer.draft()).await;
        }
        if plan.awaits_quota {
            let admitted = mount.quota.admit(writer, end).await;
            admitted.inspect_err(|_| writer.note_failed_write())?;
        }
        let at = match self.kind.route {
            Route::Mapped => writer.write_pages(offset, data).await.map(|()| offset)?,
            _ if self.kind.appends => self.append(writer, data).await?,
            _ => writer.write(offset, data).await.map(|()| offset)?,
        };
        if plan.clears_setid_bits {
            setid_bits::clear(mount, self.ino, writer.draft()).await?;
        }
        Ok(at)
    }

    /// Writes `data` at the real end of the file, and returns where that was.
    async fn append(self, writer: &Writer, data: Bytes) -> Result<u64, ClientError> {
        if self.attempt.is_repeated() {
            // The kernel lets nobody else write to the file while an append is unanswered.
            return Box::pin(writer.append_again(self.offset, data)).await;
        }
        if may_have_grown(writer)
            && let Some(file) = writer.file()
            && let Ok(stored) = file.stat_current().await
        {
            // While the database is down, the bytes are staged behind the last known end.
            let _ = writer.advance(stored).await;
        }
        writer.append(data).await
    }

    /// Answers with success, once the kernel's pages are current and `O_SYNC` is honoured.
    fn acknowledge(self, mount: &Arc<MountState>, open: &Arc<FuseFile>, reply: ReplyWrite) {
        let Self { offset, len, .. } = self;
        let kernel = &mount.kernel;
        mount.metrics.add_written_bytes(len as usize);
        let (mut bypassed, mut missed) = (None, None);
        match self.kind.route {
            Route::Direct => bypassed = kernel.report_direct_write(open, offset, len),
            Route::Cached => missed = kernel.report_cached_write(open, (offset, len), self.tid),
            Route::Mapped => {}
        }
        if bypassed.is_none() && missed.is_none() && !self.kind.syncs {
            return reply.written(len);
        }
        let (task, open, tid) = (Arc::clone(mount), Arc::clone(open), caller::current());
        mount.tasks.spawn_to_end(async move {
            let work = Box::pin(async {
                if let Some(bypassed) = bypassed {
                    bypassed.done().await;
                }
                if let Some(missed) = missed {
                    missed.await;
                }
                match self.kind.syncs {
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

    /// Answers with `errno`. First takes the bytes out of the kernel's pages, if the program's call
    /// has put them there.
    fn refuse(self, mount: &MountState, open: Option<&FuseFile>, errno: Errno, reply: ReplyWrite) {
        match self.kind.route {
            Route::Direct => reply.error(errno),
            Route::Mapped => {
                if let Some(writer) = open.and_then(|open| open.writer.as_ref()) {
                    writer.note_refused_page();
                }
                reply.error(errno);
            }
            Route::Cached => {
                // Some kernels would keep the bytes of a failed write.
                let dropped = (mount.kernel).drop_wrong_pages(self.ino, (self.offset, self.len));
                mount.tasks.spawn_to_end(async move {
                    dropped.await;
                    reply.error(errno);
                });
            }
        }
    }
}
