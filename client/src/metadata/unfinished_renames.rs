//! Keeps programs from taking a directory for complete while a rename is still copying to it.
//!
//! Such a rename keeps a *mark* in each new directory, which listings show, and a *flag* beside the
//! top one, which its look-up and the listing of its parent show. Either makes the directory a
//! *suspect*. Only for a suspect is the store asked for the mark, so other calls cost no request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use millpond_proto::change::parent;
use millpond_proto::path::join;
use millpond_proto::{PathChange, compiled_once};
use millpond_ufs::name::{UNFINISHED_RENAME, is_rename_mark};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::attr::DirEntry;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::PathState;
use crate::retry::StoreRetries;

/// Most suspects that are remembered. The next look-up finds a forgotten one again.
const MAX_SUSPECTS: usize = 1024;

/// The directories whose rename may be unfinished.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    by_path: Mutex<BTreeMap<Box<str>, Option<SeenMark>>>,
    /// False while there is none, so that look-ups need no lock.
    has_any: AtomicBool,
}

/// A mark that the store has shown.
#[derive(Debug, Clone, Copy)]
struct SeenMark {
    /// Tells it from the mark of a later rename.
    written: Option<SystemTime>,
    first_seen: Instant,
    is_logged: bool,
}

impl Suspects {
    fn add(&self, dir: &str) {
        let mut suspects = self.by_path.lock();
        if !suspects.contains_key(dir) {
            if suspects.len() == MAX_SUSPECTS {
                suspects.pop_first();
            }
            suspects.insert(dir.into(), None);
            self.has_any.store(true, Ordering::Release);
        }
    }

    pub(crate) fn remove(&self, dir: &str) {
        let mut suspects = self.by_path.lock();
        suspects.remove(dir);
        self.has_any.store(!suspects.is_empty(), Ordering::Release);
    }

    pub(crate) fn contains(&self, dir: &str) -> bool {
        self.by_path.lock().contains_key(dir)
    }

    /// Adds `path` if its `state` is that of a flagged directory.
    pub(super) fn note_state(&self, path: &str, state: &PathState) {
        if matches!(state, PathState::Present(attr) if attr.is_flagged()) {
            self.add(path);
        }
    }

    /// Adds the flagged ones among the `entries` of `dir`. Reports whether these include a mark.
    pub(super) fn note_entries(&self, dir: &str, entries: &[DirEntry]) -> bool {
        for entry in entries.iter().filter(|entry| entry.attr.is_flagged()) {
            self.add(&join(dir, &entry.name));
        }
        entries.iter().any(|it| &*it.name == UNFINISHED_RENAME)
    }

    /// Returns the outermost suspect above `path`. A mark has none, so that it can be looked up.
    pub(super) fn above<'a>(&self, path: &'a str) -> Option<&'a str> {
        if !self.has_any.load(Ordering::Acquire) || is_rename_mark(path) {
            return None;
        }
        let suspects = self.by_path.lock();
        let dirs = std::iter::successors(parent(path), |dir| parent(dir));
        dirs.filter(|dir| suspects.contains_key(*dir)).last()
    }

    /// Returns the time since which `dir` is known to have the mark that was `written` then.
    fn first_seen(&self, dir: &str, written: Option<SystemTime>) -> Instant {
        self.add(dir);
        let mut suspects = self.by_path.lock();
        let seen = suspects.entry(dir.into()).or_default();
        seen.take_if(|it| it.written != written);
        let new = SeenMark {
            written,
            first_seen: Instant::now(),
            is_logged: false,
        };
        seen.get_or_insert(new).first_seen
    }

    /// Returns the error for `dir`, and logs it once for each mark: a program sees only `EBUSY`.
    fn refuse(&self, dir: &str) -> ClientError {
        let path = dir.to_owned();
        let error = ClientError::UnfinishedRename { path };
        if let Some(Some(seen)) = self.by_path.lock().get_mut(dir)
            && !std::mem::replace(&mut seen.is_logged, true)
        {
            tracing::warn!("{error}");
        }
        error
    }
}

impl MetadataService {
    /// Waits for the unfinished renames that are known of the directories above `path`.
    pub(crate) async fn check_renames_above(
        self: &Arc<Self>,
        path: &str,
    ) -> Result<(), ClientError> {
        match self.suspects.above(path) {
            Some(dir) => self.check_suspect(dir).await,
            None => Ok(()),
        }
    }

    #[compiled_once]
    async fn check_suspect(self: &Arc<Self>, dir: &str) -> Result<(), ClientError> {
        // A flag can outlast its mark, or come before it.
        if self.shows_mark(dir).await? {
            return self.await_rename(dir).await;
        }
        self.suspects.remove(dir);
        Ok(())
    }

    /// Reports whether `dir` has a mark, as far as the caches tell.
    async fn shows_mark(self: &Arc<Self>, dir: &str) -> Result<bool, ClientError> {
        let found = self.find(&join(dir, UNFINISHED_RENAME)).await?;
        Ok(matches!(found.known, PathState::Present(_)))
    }

    /// Waits until the mark has gone that was seen in `dir`, and forgets what was cached beside it.
    ///
    /// # Errors
    /// [`ClientError::UnfinishedRename`] once it has been there for so long that its writer may be dead.
    pub(super) async fn await_rename(self: &Arc<Self>, dir: &str) -> Result<(), ClientError> {
        let patience = (self.cluster.timeouts().pending()).min(self.cluster.config.deadline / 2);
        let target = (self.cluster.mounted_target(&join(dir, UNFINISHED_RENAME))).await?;
        let mut retries = None;
        while let Some(mark) = target.stat(None).await? {
            let since = self.suspects.first_seen(dir, mark.mtime);
            let retries = retries.get_or_insert_with(|| StoreRetries::until(since + patience));
            sleep(
                retries
                    .next_pause()
                    .ok_or_else(|| self.suspects.refuse(dir))?,
            )
            .await;
        }
        let tree = [PathChange {
            path: dir.to_owned(),
            recursive: true,
        }];
        self.forget_here(&tree);
        // The nodes hear nothing of a rename outside the cluster.
        if self.shows_mark(dir).await? {
            self.announce(&tree).await;
            self.forget_here(&tree);
        }
        self.suspects.remove(dir);
        Ok(())
    }
}
