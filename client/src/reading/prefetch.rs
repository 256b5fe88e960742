//! Fetches files before they are opened: those of a hint list, and the next ones of a directory that is read in order.
//!
//! | module | holds |
//! |---|---|
//! | `list` | the format of hint lists |
//! | `schedule` | how far ahead of its readers a list is fetched: pure |
//! | `list_run` | the task that fetches a list |
//! | `siblings`, `fetch_ahead` | the order of the files in a directory; the fetch of the next ones |
//! | `next_directories` | the listings ahead of a walk through a tree |
//! | `record` | records of the files that were opened |
//!
//! Prefetching is best effort. A failure is counted, and the file is left to its reader. Prefetched data only uses
//! memory that can be reserved in the memory tier.

mod fetch_ahead;
mod list;
mod list_run;
mod next_directories;
mod record;
mod schedule;
mod siblings;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::data::fetch::OpenFile;
use crate::data::readahead::name_streams::NameLimits;
use crate::data::readahead::record::DirectoryRecord;
use crate::metadata::listing::{FileNames, ListingCause, PAGES_AHEAD, list_ahead};
use crate::reading::ReadService;

pub use list::HintList;
use list_run::ListRun;
use next_directories::NextDirectories;
pub use record::Trace;
pub(crate) use record::TraceRecorder;
use siblings::{Advice, SiblingPredictor};

/// The state of prefetching.
#[derive(Debug)]
pub(crate) struct Prefetch {
    run: Mutex<Option<Arc<ListRun>>>,
    /// The accesses that have to be reported to `run`: [`NONE`], [`OPENS`] or [`READS`].
    pub(crate) watch: AtomicU8,
    siblings: Mutex<SiblingPredictor>,
    next_directories: NextDirectories,
    /// Records which files are opened, for a later hint list.
    pub(crate) recorder: TraceRecorder,
    /// Limits how many files are looked up or fetched at a time.
    gate: Arc<Semaphore>,
    /// The same for files that follow others in their directory.
    sibling_slots: Arc<Semaphore>,
    renewal_slots: Semaphore,
    counts: Counts,
}

/// Counters over the life of the client.
#[derive(Debug, Default)]
struct Counts {
    lists: AtomicU64,
    files: AtomicU64,
    errors: AtomicU64,
    siblings: AtomicU64,
}

/// The progress of prefetching.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrefetchProgress {
    /// Hint lists taken so far.
    pub lists: u64,
    /// True if a list is being fetched.
    pub running: bool,
    /// Entries of the present list.
    pub entries: u64,
    /// Lines of the present list that are not paths.
    pub bad_lines: u64,
    /// Entries that were started or skipped.
    pub passed: u64,
    /// Entries that were read.
    pub read: u64,
    /// Entries that are in memory or in flight, and were not read yet.
    pub files_ahead: u64,
    /// Bytes of these entries.
    pub bytes_ahead: u64,
    /// Files of lists fetched so far.
    pub files: u64,
    /// Files of lists that could not be fetched: removed, not a file, or no source has them.
    pub errors: u64,
    /// Files that were fetched because the ones before them in their directory were opened.
    pub siblings: u64,
    /// The name of the record under way.
    pub recording: Option<String>,
}

/// No hint list is being fetched.
pub(crate) const NONE: u8 = 0;

/// The present list has only whole files, so it follows which ones are opened.
const OPENS: u8 = 1;

/// The present list has parts of files, so it follows every read.
const READS: u8 = 2;

/// Files that are looked up or fetched ahead at a time.
// This hides a latency of 100 ms behind files that take 3 ms to use.
const PARALLEL_FILES: usize = 32;

/// Most files that are fetched ahead of a reader of a directory: a batch of 64 for each of 16 workers.
const MAX_SIBLINGS: u64 = 1024;

/// Most of them that are looked up or fetched at a time.
const PARALLEL_SIBLINGS: usize = 256;

/// Most of their lookups that are renewed at a time. The first ones then earn a listing for the others.
const PARALLEL_RENEWALS: usize = 32;

/// Number of readers of directories that are followed at a time.
const READERS: usize = 32;

impl Default for Prefetch {
    fn default() -> Self {
        Self {
            run: Mutex::default(),
            watch: AtomicU8::new(NONE),
            siblings: Mutex::new(SiblingPredictor::new(READERS)),
            next_directories: NextDirectories::new(),
            recorder: TraceRecorder::default(),
            gate: Arc::new(Semaphore::new(PARALLEL_FILES)),
            sibling_slots: Arc::new(Semaphore::new(PARALLEL_SIBLINGS)),
            renewal_slots: Semaphore::new(PARALLEL_RENEWALS),
            counts: Counts::default(),
        }
    }
}

impl Prefetch {
    /// Returns the progress of prefetching.
    pub(crate) fn progress(&self) -> PrefetchProgress {
        let count = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let mut progress = PrefetchProgress {
            lists: count(&self.counts.lists),
            files: count(&self.counts.files),
            errors: count(&self.counts.errors),
            siblings: count(&self.counts.siblings),
            recording: self.recorder.current().map(|name| name.to_string()),
            ..PrefetchProgress::default()
        };
        if let Some(run) = &*self.run.lock() {
            run.describe(&mut progress);
        }
        progress
    }

    /// Records that `dir` was listed to its end, and has the files `names`.
    pub(crate) fn note_listed(&self, dir: &str, names: FileNames) {
        self.next_directories.forget(dir);
        self.learn(dir, names);
    }

    /// Remembers `names`, the files of the directory `dir` in the order of its listing, to predict which is opened
    /// next.
    fn learn(&self, dir: &str, names: FileNames) {
        // The root is "" here, like the part of a path before its last `/`.
        let dir = dir.trim_end_matches('/');
        // Nothing can be fetched ahead in a shorter one.
        if names.len() >= 3 {
            self.siblings.lock().learn(dir, names);
        }
    }
}

impl ReadService {
    /// Fetches the files of `list` ahead of their readers, in its order. Replaces the previous list; an empty one only
    /// ends that.
    ///
    /// A bounded number of files and bytes is fetched ahead of those that were opened here. Files that were opened
    /// already are left out. Failures are counted in [`PrefetchProgress::errors`](crate::PrefetchProgress::errors).
    pub fn start_list(self: &Arc<Self>, list: HintList) {
        let prefetch = &self.prefetch;
        prefetch.watch.store(NONE, Ordering::Relaxed);
        let mut present = prefetch.run.lock();
        if let Some(before) = present.take() {
            before.cancel();
        }
        if list.is_empty() && list.bad_lines() == 0 {
            return;
        }
        prefetch.counts.lists.fetch_add(1, Ordering::Relaxed);
        if list.bad_lines() > 0 {
            tracing::warn!(
                lines = list.bad_lines(),
                "some lines of a hint list are not paths"
            );
        }
        let watch = if list.has_parts() { READS } else { OPENS };
        let run = ListRun::start(self, list);
        *present = Some(run);
        prefetch.watch.store(watch, Ordering::Relaxed);
    }

    /// Records that a reader opened the file `path` of `size` bytes, and fetches the files that come next.
    /// `record` is that of its directory.
    pub(crate) fn note_open(self: &Arc<Self>, path: &str, size: u64, record: &DirectoryRecord) {
        self.prefetch.recorder.opened(path);
        if self.prefetch.watch.load(Ordering::Relaxed) != NONE {
            self.prefetch.report_access(path, None);
        } else {
            self.fetch_siblings(path, size, record);
        }
    }

    /// Records that a program lists the directory at the normalized `path`, and lists the ones that come next.
    pub(crate) fn note_listing(&self, path: &str) {
        (self.prefetch.next_directories).note_visit(self, path, ListingCause::AheadOfWalk);
    }

    /// Records that a reader reads `file` at `offset`. Costs one atomic load, unless a list with parts of files is
    /// being fetched.
    pub(crate) fn note_read(&self, file: &OpenFile, offset: u64) {
        if self.prefetch.watch.load(Ordering::Relaxed) == READS {
            self.prefetch.report_access(&file.path, Some(offset));
        }
    }

    /// Fetches the files that follow the one at `path`, which has `size` bytes, if their directory is read in order.
    fn fetch_siblings(self: &Arc<Self>, path: &str, size: u64, record: &DirectoryRecord) {
        let Some((dir, name)) = path.rsplit_once('/') else {
            return;
        };
        // The next files are assumed to be like this one. They may take an eighth of the tier.
        let each = fetch_ahead::expected_len(record, size).max(1);
        let slots = &self.prefetch.sibling_slots;
        let free = slots.available_permits();
        // Those on their way may not be paid for yet.
        let affordable =
            (record.pool.balance() / each).saturating_sub((PARALLEL_SIBLINGS - free) as u64);
        let lifetime = self.metadata.trust_of(path).presence();
        let limits = NameLimits {
            window: (self.data.memory.capacity() / 8 / each).clamp(1, MAX_SIBLINGS) as u32,
            more: affordable
                .min(fetch_ahead::MAX_AT_ONCE / each)
                .min(free as u64) as u32,
            // If no lookup is cached, the bytes still help.
            lifetime: if lifetime.is_zero() {
                Duration::MAX
            } else {
                lifetime
            },
            is_announced: false,
        };
        let mut siblings = self.prefetch.siblings.lock();
        let was_entered = siblings.was_entered(dir);
        let advice = siblings.opened(dir, name, limits);
        drop(siblings);
        if !was_entered {
            (self.prefetch.next_directories).note_visit(self, dir, ListingCause::AheadOfOpens);
        }
        match advice {
            Advice::Nothing => {}
            Advice::List => {
                let service = Arc::clone(self);
                let dir = dir.to_owned();
                self.cluster
                    .tasks
                    .start(async move { learn_order(&service, dir).await });
            }
            // Their look-ups could not be cached, and would double those of the reader.
            Advice::Fetch { .. } if self.metadata.is_immutable_without_lease(path) => {}
            Advice::Fetch {
                names,
                is_confirmed,
            } => {
                // If no slot is free, the reader is faster than prefetching.
                let count = names.len().min(slots.available_permits());
                let Ok(taken) = Arc::clone(slots).try_acquire_many_owned(count as u32) else {
                    return;
                };
                let paths = names[..count].iter().map(|name| format!("{dir}/{name}"));
                let paths: Vec<_> = paths.collect();
                let service = Arc::clone(self);
                self.cluster.tasks.start(async move {
                    let fetched = Box::pin(fetch_ahead::fetch_siblings(&service, &paths)).await;
                    let counts = &service.prefetch.counts;
                    counts.siblings.fetch_add(fetched, Ordering::Relaxed);
                    drop(taken);
                    if !lifetime.is_zero() {
                        fetch_ahead::renew_lookups(&service, &paths, is_confirmed).await;
                    }
                });
            }
        }
    }
}

impl Prefetch {
    /// Reports an open, or a read at `offset`, to the present list.
    fn report_access(&self, path: &str, offset: Option<u64>) {
        let run = self.run.lock().as_ref().map(Arc::clone);
        if let Some(run) = run {
            run.record_access(path, offset);
        }
    }
}

/// Lists a few pages of `dir` to learn the order of its files.
async fn learn_order(service: &Arc<ReadService>, dir: String) {
    let path = if dir.is_empty() { "/" } else { &dir };
    let names = list_ahead(
        &service.metadata,
        path,
        ListingCause::AheadOfOpens,
        PAGES_AHEAD,
    )
    .await;
    service.prefetch.learn(&dir, names);
}
