//! Reports what happens to a file, and carries out what follows for the kernel's cache of it.
//!
//! The rules are in `inode/kernel_file.rs`. Reads and writes report an event only if a flag of their
//! handle says that it can have an effect, so most of them lock nothing for it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use fuser::INodeNo;
use millpond_client::Draft;
use tokio::task::JoinHandle;

use super::KernelCache;
use super::invalidation::NAME_PATIENCE;
use super::page_cache::ReadKind;
use crate::callers::caller;
use crate::inode::{Actions, Event, InodeTable, NewContent, Step};
use crate::open_files::FuseFile;

/// The longest wait for the kernel to drop pages. A read that has one locked may wait long for its
/// store.
const PAGES_WAIT: Duration = Duration::from_secs(5);

/// The longest wait for the pages that have missed a write.
const MISSED_WRITE_WAIT: Duration = Duration::from_millis(20);

/// The same for those that are certain to have wrong bytes, as after a failed write.
const WRONG_BYTES_WAIT: Duration = Duration::from_millis(100);

/// Interval at which a read that is held asks again.
const HOLD_INTERVAL: Duration = Duration::from_millis(5);

/// Actions that are being carried out. They go on if this is dropped.
#[derive(Debug)]
pub(crate) struct Underway {
    task: Option<JoinHandle<()>>,
    /// True if the kernel knows the inode, and has dropped its attributes.
    pub(super) has_dropped_attributes: bool,
}

impl Underway {
    /// Waits for their end. The caller's request must not have locked any page of the file.
    pub(crate) async fn done(self) {
        if let Some(task) = self.task {
            // Fails only when the runtime shuts down.
            let _ = task.await;
        }
    }

    /// Does the same for at most [`PAGES_WAIT`].
    pub(crate) async fn done_or_late(self) {
        let _ = tokio::time::timeout(PAGES_WAIT, self.done()).await;
    }
}

impl KernelCache {
    /// Reports `event` for the file `ino`, and begins what follows from it.
    pub(crate) fn report(self: &Arc<Self>, ino: u64, event: Event) -> Underway {
        let mut inodes = self.inodes.lock();
        let actions = inodes.on(ino, event);
        self.carry_out(&inodes, ino, actions)
    }

    /// Carries out `actions` for `ino`. The table must have stayed locked since it returned them.
    pub(crate) fn carry_out(
        self: &Arc<Self>,
        inodes: &InodeTable,
        ino: u64,
        actions: Actions,
    ) -> Underway {
        let number = INodeNo(ino);
        // Offset -1 stands for "attributes only". That takes no page lock, so it waits for no
        // request.
        let has_dropped_attributes = actions.drop_attributes
            && (self.notifier.get())
                .is_some_and(|to| to.for_attributes().inval_inode(number, -1, 0).is_ok());
        let name = actions
            .expire_name
            .then(|| inodes.owned_name(ino))
            .flatten();
        let expired = name.map(|name| self.expire_names(vec![(name, true)]));
        if actions.steps.is_empty() {
            return Underway {
                task: expired,
                has_dropped_attributes,
            };
        }
        let task = Arc::clone(self);
        let run_steps = move || {
            for step in actions.steps {
                match step {
                    Step::DropPages { offset, len } => task.notify("pages", |to| {
                        to.inval_inode(number, offset.cast_signed(), len.into())
                    }),
                    Step::ShowSize(size) => task.inodes.lock().show_size(ino, size),
                    Step::Extend { offset, byte } => {
                        task.notify("its size", |to| to.store(number, offset, &[byte]));
                    }
                    Step::ReportRenewed => drop(task.report(ino, Event::PagesRenewed)),
                }
            }
        };
        Underway {
            task: Some(self.tasks.spawn_blocking(run_steps)),
            has_dropped_attributes,
        }
    }

    /// Reports that `draft`, which the handles of `ino` read, has got changes of another host.
    ///
    /// If it [has grown](take_growth), its last byte is stored in the kernel. That would undo a
    /// write of that byte which the kernel is about to send. So the caller holds the inode's
    /// `switch_lock`, for which a program waits when it locks the byte.
    pub(crate) async fn report_rewrite(self: &Arc<Self>, ino: u64, draft: &Draft, has_grown: bool) {
        let content = rewritten_content(draft, has_grown).await;
        self.report(ino, Event::Switched(content))
            .done_or_late()
            .await;
    }

    /// Does the same for a `draft` that has grown during an unanswered change, which may have a
    /// page locked. The rest is then done after its answer.
    pub(crate) async fn report_growth(self: &Arc<Self>, ino: u64, draft: &Draft) {
        let content = rewritten_content(draft, true).await;
        let renewed = self.report(ino, Event::Switched(content)).done();
        let _ = tokio::time::timeout(WRONG_BYTES_WAIT, renewed).await;
    }

    /// Calls [`Self::report_rewrite`] if `draft` has got such changes since they were last
    /// reported, and takes the `switch_lock` for that. Takes the name from `ino` instead if that
    /// holds another file.
    pub(crate) async fn report_foreign_changes(self: &Arc<Self>, ino: u64, draft: &Draft) {
        if draft.shows_former_file() {
            Box::pin(self.report_former_file(ino, draft)).await;
        } else if draft.has_foreign_changes() {
            let group = self.inodes.lock().handle_group(ino);
            Box::pin(async {
                // A switch may wait for pages that the kernel holds until the caller's request
                // ends.
                let _switching = tokio::time::timeout(PAGES_WAIT, group.switch_lock.lock()).await;
                if draft.take_foreign_changes() {
                    self.report_rewrite(ino, draft, take_growth(draft, None))
                        .await;
                }
            })
            .await;
        }
    }

    /// Takes the name from `ino`, whose `draft` shows a file that its path has lost.
    pub(crate) async fn report_former_file(self: &Arc<Self>, ino: u64, draft: &Draft) {
        self.inodes.lock().detach(ino);
        if draft.take_foreign_changes() {
            let expired = self.report(ino, Event::NameLost).done();
            let _ = tokio::time::timeout(NAME_PATIENCE, expired).await;
        }
    }

    /// Reports that a `getattr` of `ino` has arrived. Returns whether the kernel may cache the
    /// answer.
    pub(crate) fn report_getattr(&self, inodes: &mut InodeTable, ino: u64) -> bool {
        inodes.on(ino, Event::AttributesAsked).cache_answer && !self.awaits_first_use()
    }

    /// Reports that a read of `bytes` has arrived through `open`.
    pub(crate) fn report_read(&self, open: &FuseFile, bytes: Range<u64>, kind: ReadKind) {
        self.report_request(open);
        if kind == ReadKind::Pages {
            open.group.page_fills.note(bytes, caller::current());
        }
        // Before the data are read, so that a direct write which comes too late for them finds it
        // set.
        let has_filled = &open.group.has_filled_pages;
        if kind == ReadKind::Pages && !has_filled.load(Ordering::SeqCst) {
            has_filled.store(true, Ordering::SeqCst);
        }
    }

    /// Reports that a write has arrived through `open`.
    pub(crate) fn report_write(self: &Arc<Self>, open: &FuseFile) {
        self.report_request(open);
        if open.group.is_truncating.load(Ordering::SeqCst) {
            self.report(open.ino, Event::Written);
        }
    }

    /// Reports that `len` bytes at `offset` were written past the pages. `None` if there are no
    /// pages.
    pub(crate) fn report_direct_write(
        self: &Arc<Self>,
        open: &FuseFile,
        offset: u64,
        len: u32,
    ) -> Option<Underway> {
        let has_pages = open.group.has_filled_pages.load(Ordering::SeqCst);
        has_pages.then(|| self.report(open.ino, Event::WrittenPastPages { offset, len }))
    }

    /// Reports that the thread `tid` has written `len` bytes at `offset` through the pages. Returns
    /// what its answer has to wait for.
    pub(crate) fn report_cached_write(
        self: &Arc<Self>,
        open: &FuseFile,
        (offset, len): (u64, u32),
        tid: u32,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let bytes = offset..offset.saturating_add(len.into());
        let has_missed = open.group.page_fills.may_have_missed(&bytes, tid);
        has_missed.then(|| self.drop_written_pages(open.ino, (offset, len), MISSED_WRITE_WAIT))
    }

    /// Drops the pages of `ino` that have wrong `bytes`, an offset and a length, during an
    /// unanswered change. Returns what its answer has to wait for.
    pub(crate) fn drop_wrong_pages(
        self: &Arc<Self>,
        ino: u64,
        bytes: (u64, u32),
    ) -> impl Future<Output = ()> + use<> {
        self.drop_written_pages(ino, bytes, WRONG_BYTES_WAIT)
    }

    /// Drops the pages of an unanswered write, and waits for that up to `patience`. The write
    /// itself may have one locked.
    fn drop_written_pages(
        self: &Arc<Self>,
        ino: u64,
        (offset, len): (u64, u32),
        patience: Duration,
    ) -> impl Future<Output = ()> + use<> {
        let task = Arc::clone(self);
        let dropping = self.report(ino, Event::WrittenPastPages { offset, len });
        async move {
            if tokio::time::timeout(patience, dropping.done())
                .await
                .is_err()
            {
                task.report(ino, Event::DropIsLate);
            }
        }
    }

    /// Reports that a read of the thread `tid` ends within the kernel's pages. Returns what its
    /// answer has to wait for.
    pub(crate) fn report_short_read(
        &self,
        open: &FuseFile,
        tid: u32,
    ) -> Option<impl Future<Output = ()> + use<>> {
        if !open.group.is_truncating.load(Ordering::SeqCst) {
            return None;
        }
        let inodes = Arc::clone(&self.inodes);
        let ino = open.ino;
        let hold = move |tid| {
            let event = Event::ReadEndsEarly {
                tid,
                now: Instant::now(),
            };
            inodes.lock().on(ino, event).hold_reply
        };
        let truncation = hold(tid)?;
        Some(async move {
            // This read has come before the truncation's end, so its thread proves nothing.
            while hold(0) == Some(truncation) {
                tokio::time::sleep(HOLD_INTERVAL).await;
            }
        })
    }

    /// Reports the first request through `open`, which shows that the kernel has handled the open.
    fn report_request(&self, open: &FuseFile) {
        if open.confirms_pages() {
            let version = open.file.as_ref().map(|file| file.file_id());
            self.inodes.lock().confirm_pages_dropped(open.ino, version);
        }
    }
}

/// Reports whether the kernel's size may be below that of `draft`, because other hosts have extended
/// it since the last call, or because its inode has just left a version of `left_size` bytes for it.
/// The caller must [report](KernelCache::report_rewrite) that.
pub(crate) fn take_growth(draft: &Draft, left_size: Option<u64>) -> bool {
    draft.take_foreign_growth() || left_size.is_some_and(|left| draft.size() > left)
}

async fn rewritten_content(draft: &Draft, has_grown: bool) -> NewContent {
    let size = draft.attr().size;
    let mut last_byte = None;
    if has_grown && size > 0 {
        let read = Box::pin(draft.read(size - 1, 1)).await;
        last_byte = read.ok().and_then(|read| read.first().copied());
    }
    NewContent {
        size,
        last_byte,
        old_end: None,
        continues: false,
    }
}
