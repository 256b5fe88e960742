//! The task that fetches one hint list.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use millpond_proto::ErrorKind;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::PrefetchProgress;
use super::list::HintList;
use super::schedule::{AheadLimits, Schedule};
use crate::data::fetch::{FetchMode, OpenFile};
use crate::error::ClientError;
use crate::reading::ReadService;

/// Most files that a list is fetched ahead of its readers.
const FILES_AHEAD: usize = 256;

/// Most bytes that a list is fetched ahead of its readers.
const MOST_AHEAD: u64 = 1 << 30;

/// A hint list that is being fetched, or was.
#[derive(Debug)]
pub(super) struct ListRun {
    list: HintList,
    bounds: AheadLimits,
    schedule: Mutex<Schedule>,
    /// Wakes the task when a reader has moved on.
    moved: Notify,
    token: CancellationToken,
    read: AtomicU64,
}

/// The outcome of one of the task's futures.
enum RunEvent {
    Found(u32, Result<Arc<OpenFile>, ClientError>),
    Fetched(Result<(), ClientError>),
}

/// The look-ups and fetches in progress.
type Work = FuturesUnordered<BoxFuture<'static, RunEvent>>;

impl ListRun {
    /// Starts a task that fetches `list`.
    pub(super) fn start(service: &Arc<ReadService>, list: HintList) -> Arc<Self> {
        let bounds = AheadLimits {
            files: FILES_AHEAD,
            // This is as much as all sequential readers together may have ahead of them.
            bytes: (service.data.memory.capacity() / 4).min(MOST_AHEAD),
        };
        let run = Arc::new(Self {
            bounds,
            schedule: Mutex::new(Schedule::new(list.len(), bounds)),
            list,
            moved: Notify::new(),
            token: CancellationToken::new(),
            read: AtomicU64::new(0),
        });
        let task = run_list(Arc::clone(&run), Arc::downgrade(service));
        service.cluster.tasks.start(task);
        run
    }

    /// Ends the task. Fetches in flight still complete.
    pub(super) fn cancel(&self) {
        self.token.cancel();
    }

    /// Records that a reader opened `path`, or read it at `offset`, so that fetching goes on behind it.
    pub(super) fn record_access(&self, path: &str, offset: Option<u64>) {
        let fitting = self.list.find(path, offset);
        if self.schedule.lock().read(fitting).is_some() {
            self.read.fetch_add(1, Ordering::Relaxed);
            self.moved.notify_one();
        }
    }

    /// Fills in the fields of `progress` that are about this list.
    pub(super) fn describe(&self, progress: &mut PrefetchProgress) {
        let schedule = self.schedule.lock();
        let (files, bytes) = schedule.ahead();
        progress.running = !schedule.is_done();
        progress.entries = self.list.len().into();
        progress.bad_lines = self.list.bad_lines();
        progress.passed = schedule.passed().into();
        progress.read = self.read.load(Ordering::Relaxed);
        progress.files_ahead = files as u64;
        progress.bytes_ahead = bytes;
    }
}

/// Fetches the list, until it is complete or replaced, or the client ends.
async fn run_list(run: Arc<ListRun>, service: Weak<ReadService>) {
    let mut work = Work::new();
    // Files that were looked up and wait for memory, by entry.
    let mut waiting = HashMap::new();
    loop {
        // The task must not keep the client alive while it waits for readers.
        let Some(held) = service.upgrade() else {
            return;
        };
        run.start_work(&held, &mut waiting, &mut work);
        drop(held);
        if work.is_empty() && run.schedule.lock().is_done() {
            return;
        }
        tokio::select! {
            () = run.token.cancelled() => return,
            () = run.moved.notified() => {}
            Some(event) = work.next() => {
                let Some(service) = service.upgrade() else { return };
                run.handle(&service, event, &mut waiting);
            }
        }
    }
}

impl ListRun {
    /// Starts the look-ups and fetches that the schedule allows, as part of `work`. `waiting` has the files that were
    /// found.
    fn start_work(
        &self,
        service: &Arc<ReadService>,
        waiting: &mut HashMap<u32, Arc<OpenFile>>,
        work: &mut Work,
    ) {
        let mut schedule = self.schedule.lock();
        while let Some(index) = schedule.begin() {
            work.push(Box::pin(look_up(
                Arc::clone(service),
                self.list.path(index).to_owned(),
                index,
            )));
        }
        while let Some(index) = schedule.admit() {
            match waiting.remove(&index) {
                Some(file) => {
                    let range = self.range(index, &file);
                    work.push(Box::pin(fetch(Arc::clone(service), file, range)));
                }
                None => schedule.release(index),
            }
        }
        // Readers may have reached some entries before there was memory for them.
        waiting.retain(|index, _| schedule.needs(*index));
    }

    /// Handles the outcome of a look-up or a fetch. Files that were found are added to `waiting`.
    fn handle(
        &self,
        service: &ReadService,
        event: RunEvent,
        waiting: &mut HashMap<u32, Arc<OpenFile>>,
    ) {
        let counts = &service.prefetch.counts;
        let failed = |error: ClientError| {
            tracing::debug!(%error, "not fetched ahead");
            counts.errors.fetch_add(1, Ordering::Relaxed);
        };
        match event {
            RunEvent::Found(index, Ok(file)) => {
                let Range { start, end } = self.range(index, &file);
                let mut schedule = self.schedule.lock();
                if schedule.needs(index) {
                    schedule.found(index, end - start);
                    waiting.insert(index, file);
                }
            }
            RunEvent::Found(index, Err(error)) => {
                self.schedule.lock().release(index);
                failed(error);
            }
            RunEvent::Fetched(Ok(())) => {
                counts.files.fetch_add(1, Ordering::Relaxed);
            }
            RunEvent::Fetched(Err(error)) => failed(error),
        }
    }

    /// Returns the range that is fetched for entry `index`. Of a large one it is the beginning.
    fn range(&self, index: u32, file: &OpenFile) -> Range<u64> {
        // The rest comes by the read-ahead of the reader's own stream.
        let part = self.list.part(index);
        let start = part.start.min(file.size);
        let end = part.end.min(file.size);
        start..end.min(start + self.bounds.bytes / 4)
    }
}

/// Looks up the file of an entry.
async fn look_up(service: Arc<ReadService>, path: String, index: u32) -> RunEvent {
    let _turn = service.prefetch.gate.acquire().await;
    let mut file = service.open_file(&path).await;
    // Trailing blanks are rarely part of the name, but may be.
    let trimmed = path.trim_end();
    if trimmed.len() < path.len()
        && matches!(&file, Err(error) if error.kind() == ErrorKind::NotFound)
    {
        file = service.open_file(trimmed).await;
    }
    RunEvent::Found(index, file.map(|(file, _)| Arc::new(file)))
}

/// Fetches a range of an entry's file.
async fn fetch(service: Arc<ReadService>, file: Arc<OpenFile>, range: Range<u64>) -> RunEvent {
    let _turn = service.prefetch.gate.acquire().await;
    RunEvent::Fetched(
        service
            .data
            .fetch_ahead_in_turn(&file, range, FetchMode::HINT)
            .await,
    )
}
