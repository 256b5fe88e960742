//! Writes fetched data to the disk tier in the background.
//!
//! Ranges wait together with their bytes, which are part of the client's memory limit. When that share is used up,
//! further ranges wait without their bytes, and are written if the memory tier still has them then. A few threads
//! write, in the order in which the ranges came.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millpond_net::clock;
use millpond_proto::FileId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::cached::CachedFile;
use super::index::path_key;
use super::space::footprint;
use super::{Inner, LocalDisk, pages};
use crate::data::DataService;
use crate::data::budget::{MemoryBudget, MemoryPermit};
use crate::data::fetch::OpenFile;
use crate::metrics::disk::{DiskFailure, WriteOutcome};

/// Most threads that write.
const WRITERS: usize = 2;

/// Most jobs that wait, however small they are.
const MOST_WAITING: usize = 4096;

/// The jobs that wait, and the writers at work.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    state: Mutex<WriteQueueState>,
    /// Number of jobs that wait or are being done.
    count: watch::Sender<usize>,
}

/// The waiting jobs, and the number of writers.
#[derive(Debug, Default)]
struct WriteQueueState {
    jobs: VecDeque<DiskJob>,
    writers: usize,
}

/// A job for a writer.
#[derive(Debug)]
enum DiskJob {
    Write(PageWrite),
    /// Write a range whose bytes the memory tier may still have.
    Deferred(DeferredWrite),
    /// Remove a version that was replaced and that nobody reads.
    Replaced(FileId),
}

/// Whole pages of a file, with their bytes.
#[derive(Debug)]
struct PageWrite {
    file: Arc<OpenFile>,
    pages: Range<u64>,
    data: Bytes,
    /// Memory for the buffer that `data` is a part of; `None` if the memory tier accounts for it.
    _permit: Option<MemoryPermit>,
}

/// A range of a file, without its bytes.
// If the disk is too slow, ranges are dropped. Nothing is fetched a second time only to fill the disk.
struct DeferredWrite {
    service: Arc<DataService>,
    file: Arc<OpenFile>,
    range: Range<u64>,
}

millpond_proto::debug_fields!(DeferredWrite as it { file: it.file.id, range });

impl WriteQueue {
    /// Waits until all jobs are done, at most `limit`.
    pub(super) async fn drain(&self, limit: Duration) {
        let mut count = self.count.subscribe();
        let _ = tokio::time::timeout(limit, count.wait_for(|count| *count == 0)).await;
    }

    /// Returns the number of jobs that wait or are being done.
    pub(super) fn len(&self) -> usize {
        *self.count.borrow()
    }

    /// Reports whether too many jobs are waiting.
    fn is_full(&self) -> bool {
        self.len() >= MOST_WAITING
    }

    /// Adds a job. Returns whether another writer is to be started.
    fn push(&self, job: DiskJob) -> bool {
        let mut state = self.state.lock();
        state.jobs.push_back(job);
        self.count.send_modify(|count| *count += 1);
        let more = state.writers < WRITERS;
        state.writers += usize::from(more);
        more
    }

    /// Returns the next job; `None` if the calling writer is to end.
    fn pop(&self) -> Option<DiskJob> {
        let mut state = self.state.lock();
        // A writer leaves under the lock under which jobs are added, so that no job is left without a writer.
        let job = state.jobs.pop_front();
        if job.is_none() {
            state.writers -= 1;
        }
        job
    }

    /// Counts a job as done.
    fn done(&self) {
        self.count.send_modify(|count| *count -= 1);
    }
}

impl LocalDisk {
    /// Writes the whole pages of `data` in the background, unless too many jobs are waiting. `data` starts at `start`
    /// in the file. Never waits.
    pub(crate) fn offer(
        &self,
        service: &Arc<DataService>,
        file: &Arc<OpenFile>,
        start: u64,
        data: &Bytes,
    ) {
        let Some(pages) = self.pages_to_write(file, start, data) else {
            return;
        };
        if self.inner.queue.is_full() {
            self.inner.metrics.count_offer(WriteOutcome::Busy);
        } else if let Some(permit) = service.budget.spill.try_now(data.len() as u32) {
            let write = PageWrite::new(file, pages, start, data, Some(permit));
            self.add_job(DiskJob::Write(write));
        } else {
            self.add_job(DiskJob::Deferred(DeferredWrite {
                service: Arc::clone(service),
                file: Arc::clone(file),
                range: start..start + data.len() as u64,
            }));
        }
    }

    /// Does the same as [`offer`](Self::offer), but waits for memory.
    pub(super) async fn put(
        &self,
        budget: &MemoryBudget,
        file: &Arc<OpenFile>,
        start: u64,
        data: &Bytes,
    ) {
        if let Some(pages) = self.pages_to_write(file, start, data) {
            let permit = budget.spill.wait(data.len() as u32).await;
            let write = PageWrite::new(file, pages, start, data, Some(permit));
            self.add_job(DiskJob::Write(write));
        }
    }

    /// Returns the whole pages of `data`, which starts at `start` in the file. `None` if there are none, they are
    /// stored already, or the disk is not used now.
    fn pages_to_write(&self, file: &OpenFile, start: u64, data: &Bytes) -> Option<Range<u64>> {
        let range = start..start + data.len() as u64;
        let pages = pages::within(&range, file.size);
        if pages.is_empty() {
            self.inner.metrics.count_offer(WriteOutcome::Partial);
            return None;
        }
        if self.holds(file.id, &pages::bytes(&pages, file.size)) || self.inner.is_closed() {
            return None;
        }
        if !self.inner.health.lock().admits(clock::now()) {
            self.inner.metrics.count_offer(WriteOutcome::Failed);
            return None;
        }
        Some(pages)
    }

    /// Removes a version that was replaced, in the background.
    pub(crate) fn drop_replaced(&self, id: FileId) {
        self.add_job(DiskJob::Replaced(id));
    }

    /// Adds a job, and starts another writer if one is needed.
    fn add_job(&self, job: DiskJob) {
        if self.inner.queue.push(job) {
            let this = self.clone();
            self.inner.tasks.start(async move {
                // If a writer panics, the remaining ones go on. It is not replaced.
                let _ = tokio::task::spawn_blocking(move || this.run_jobs()).await;
            });
        }
    }

    /// Does jobs until none is waiting.
    fn run_jobs(&self) {
        while let Some(job) = self.inner.queue.pop() {
            match job {
                DiskJob::Write(write) => {
                    let outcome = self.write_pages(&write);
                    self.inner.metrics.count_offer(outcome);
                }
                DiskJob::Deferred(deferred) => self.write_deferred(&deferred),
                DiskJob::Replaced(id) => {
                    if self.inner.remove(id) {
                        self.inner.metrics.replaced_files.inc();
                    }
                }
            }
            self.inner.update_gauges();
            self.inner.queue.done();
        }
    }

    /// Writes the parts of a deferred range that the memory tier still has.
    fn write_deferred(&self, deferred: &DeferredWrite) {
        let DeferredWrite {
            service,
            file,
            range,
        } = deferred;
        for part in service.parts_of(file, range) {
            let Some(parts) = service.memory.peek(&part.piece.id, part.range.clone()) else {
                self.inner.metrics.count_offer(WriteOutcome::Busy);
                continue;
            };
            let (start, data) = (part.in_file().start, parts.unread());
            if let Some(pages) = self.pages_to_write(file, start, &data) {
                let outcome = self.write_pages(&PageWrite::new(file, pages, start, &data, None));
                self.inner.metrics.count_offer(outcome);
            }
        }
    }

    /// Writes pages, and removes the version of the file that they replace. Returns the outcome for the metrics.
    fn write_pages(&self, write: &PageWrite) -> WriteOutcome {
        let inner = &self.inner;
        if inner.is_closed() || !inner.health.lock().admits(clock::now()) {
            return WriteOutcome::Failed;
        }
        let file = match inner.load_or_create(write.file.id, write.file.size) {
            Ok(Some(file)) => file,
            Ok(None) => return WriteOutcome::Full,
            Err(error) => return inner.record_failure(write.file.id, &error),
        };
        let key = path_key(&write.file.path);
        let replaced = inner.index.lock().note_path(key, file.id);
        if let Some(old) = replaced
            && inner.remove(old)
        {
            inner.metrics.replaced_files.inc();
        }
        let outcome = match inner.write_absent(&file, write) {
            Ok(outcome) => outcome,
            Err(error) => return inner.record_failure(file.id, &error),
        };
        if inner.health.lock().succeeded() {
            tracing::info!(dir = %inner.layout.dir().path().display(), "the cache directory works again");
        }
        if file.missing() == 0 {
            self.settle_if_large(&file);
        }
        outcome
    }
}

impl PageWrite {
    /// Returns the job that writes `pages` of `data`, which starts at `start` in the file.
    fn new(
        file: &Arc<OpenFile>,
        pages: Range<u64>,
        start: u64,
        data: &Bytes,
        permit: Option<MemoryPermit>,
    ) -> Self {
        let bytes = pages::bytes(&pages, file.size);
        Self {
            file: Arc::clone(file),
            pages,
            data: data.slice((bytes.start - start) as usize..(bytes.end - start) as usize),
            _permit: permit,
        }
    }
}

impl Inner {
    /// Writes the pages that are missing, and accounts for their disk space.
    fn write_absent(&self, file: &CachedFile, write: &PageWrite) -> io::Result<WriteOutcome> {
        // One thread at a time writes to a file, so that no page is accounted for twice. The kernel does not write to
        // one file from two threads either.
        let _writing = file.writing.lock();
        let first = pages::bytes(&write.pages, file.size).start;
        let mut rest = write.pages.clone();
        while let Some(run) = file.first_absent(&rest) {
            let bytes = pages::bytes(&run, file.size);
            let room = footprint(bytes.end - bytes.start);
            if file.is_gone() || !self.charge_space(&file.charge, room, file.id) {
                return Ok(WriteOutcome::Full);
            }
            let data = &write.data[(bytes.start - first) as usize..(bytes.end - first) as usize];
            if let Err(error) = file.write(&run, data) {
                file.charge.sub(room);
                return Err(error);
            }
            self.metrics.written_bytes.inc_by(data.len() as u64);
            rest.start = run.end;
        }
        Ok(WriteOutcome::Stored)
    }

    /// Counts a failed write. The disk is then not used for a while.
    fn record_failure(&self, id: FileId, error: &io::Error) -> WriteOutcome {
        self.metrics.count_failure(DiskFailure::Write);
        if self.health.lock().failed(clock::now()) {
            let dir = self.layout.dir().path().display();
            tracing::warn!(%dir, %error, "cannot write to the cache directory, pausing");
        }
        // Other programs fill the disk too. The least recently used files make room for what is being read now.
        if millpond_disk::is_full(error) {
            self.evict_one(Some(&id));
        }
        WriteOutcome::Failed
    }
}
