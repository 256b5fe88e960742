//! Removes a directory with everything in it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::stream::{FuturesUnordered, StreamExt as _};
use millpond_names::{UnlinkNote, UnlinkOutcome};
use millpond_proto::{ErrorKind, PathChange, Refusal};
use millpond_ufs::move_file::{ignore_missing, remove_surely};
use millpond_ufs::object_call::ObjectCall;
use millpond_ufs::{RemoveMode, Ufs, UfsError};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::entry_changes;
use super::remove::hides_data;
use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::error::ClientError;
use crate::metadata::turns::Turn;
use crate::metadata::unlinks::outcome_note;

/// The outcome for one entry that was to be removed.
#[derive(Debug)]
pub struct Removal {
    /// Its path in the namespace.
    pub path: String,
    /// True if it was a directory.
    pub is_dir: bool,
    /// The reason if it still exists.
    pub result: Result<(), ClientError>,
}

/// The fate of the objects with data in a tree that no listing shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HiddenData {
    /// They are removed too.
    Remove,
    /// They stay with their directories, which are reported as failures.
    Keep,
}

impl ChangeService {
    /// Removes the directory `path` with everything below it, with at most `at_once` removals in flight. Calls `report`
    /// with the outcome for each entry.
    pub(crate) async fn remove_all(
        self: &Arc<Self>,
        path: &str,
        at_once: usize,
        hidden: HiddenData,
        report: impl Fn(Removal) + Send + Sync,
    ) -> Result<(), ClientError> {
        let path = namespace::normalize(path)?;
        let target = self.existing_target("remove", path).await?;
        if self.has_draft_below(path) {
            return Err(ClientError::refused("remove", path, Refusal::NotEmpty));
        }
        // This stops the rename first, which would otherwise go on and remove its originals.
        Box::pin(self.discard_unfinished(&target)).await?;
        let removal = TreeRemoval {
            ufs: &*target.ufs,
            removes_hidden: hidden == HiddenData::Remove && !target.abilities.atomic_rename,
            top: &target.below,
            path,
            permits: Semaphore::new(at_once.max(1)),
            on_outcome: &report,
            dirs: Mutex::default(),
            failed: AtomicBool::new(false),
        };
        let mut changes = entry_changes(&target);
        changes.push(PathChange {
            path: path.to_owned(),
            recursive: true,
        });
        let note = self.metadata.unlink_note(&target);
        changes.extend(note.map(UnlinkNote::to_change));
        let removing = async {
            removal.remove_files().await;
            removal.remove_dirs().await;
        };
        let report = |(): &()| {
            let outcome = match removal.failed.load(Ordering::Relaxed) {
                true => UnlinkOutcome::Unknown,
                false => UnlinkOutcome::TreeRemoved,
            };
            Vec::from_iter(outcome_note(note, outcome))
        };
        self.metadata
            .change_and_report(&changes, Turn::Exclusive, Box::pin(removing), report)
            .await;
        self.metadata.marked.remove(path);
        self.keep_empty_parent(&target, None).await;
        Ok(())
    }
}

/// A directory that is being removed.
struct TreeRemoval<'a, F> {
    ufs: &'a dyn Ufs,
    /// True if it is in an object store, and the keys that no listing shows go with it.
    removes_hidden: bool,
    /// Its path in the store.
    top: &'a str,
    path: &'a str,
    /// Limits the number of requests in flight.
    permits: Semaphore,
    on_outcome: &'a F,
    /// The directories found so far, each after its parent, as paths in the store.
    dirs: Mutex<Vec<String>>,
    /// True if an entry could not be removed.
    failed: AtomicBool,
}

/// Most directories that are listed at a time.
const LISTINGS: usize = 16;

impl<F: Fn(Removal) + Send + Sync> TreeRemoval<'_, F> {
    /// Removes all files, and collects the directories.
    async fn remove_files(&self) {
        let mut ahead = vec![self.top.to_owned()];
        let mut open = FuturesUnordered::new();
        loop {
            while open.len() < LISTINGS
                && let Some(dir) = ahead.pop()
            {
                self.dirs.lock().push(dir.clone());
                open.push(self.remove_files_of(dir));
            }
            match open.next().await {
                Some(found) => ahead.extend(found),
                None => return,
            }
        }
    }

    /// Removes the files in `dir`, and returns its subdirectories.
    async fn remove_files_of(&self, dir: String) -> Vec<String> {
        let mut dirs = Vec::new();
        let mut pages = self.ufs.list(&dir);
        while let Some(page) = pages.next().await {
            let page = match page {
                Ok(page) => page,
                Err(error) => {
                    if error.kind() != ErrorKind::NotFound {
                        self.report(&dir, true, Err(error));
                    }
                    break;
                }
            };
            let removing = FuturesUnordered::new();
            for entry in page {
                let path = format!("{dir}/{}", entry.name);
                match entry.metadata.is_directory() {
                    true => dirs.push(path),
                    false => removing.push(self.remove_file(path)),
                }
            }
            removing.collect::<()>().await;
        }
        dirs
    }

    /// Removes the file `path`, and reports the outcome.
    async fn remove_file(&self, path: String) {
        // The semaphore is never closed.
        let _permit = self.permits.acquire().await;
        let removed = remove_surely(|| self.ufs.remove(&path, RemoveMode::Member)).await;
        self.report(&path, false, removed);
    }

    /// Removes the collected directories, the deepest first.
    async fn remove_dirs(&self) {
        let mut levels: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        for dir in std::mem::take(&mut *self.dirs.lock()) {
            levels
                .entry(dir.matches('/').count())
                .or_default()
                .push(dir);
        }
        // A store refuses to remove a directory that still has subdirectories, so one level is removed completely
        // before the next one above it.
        while let Some((_, level)) = levels.pop_last() {
            let removing = FuturesUnordered::new();
            for dir in level {
                removing.push(self.remove_dir(dir));
            }
            removing.collect::<()>().await;
        }
    }

    /// Removes the directory `dir`, and reports the outcome. It is not reported if it remains only because of an entry
    /// that was reported.
    async fn remove_dir(&self, dir: String) {
        let _permit = self.permits.acquire().await;
        let mut removed = self.ufs.remove_dir(&dir).await;
        if self.removes_hidden && removed.as_ref().is_err_and(hides_data) {
            removed = match self.ufs.object_call(&dir, &ObjectCall::RemoveHidden).await {
                Ok(_) => self.ufs.remove_dir(&dir).await,
                Err(error) => Err(error),
            };
        }
        let removed = match removed {
            // The directory has gone with its last file, and has hidden an object of its name.
            Err(error)
                if self.removes_hidden && error.refusal() == Some(Refusal::NotADirectory) =>
            {
                self.ufs.remove(&dir, RemoveMode::Member).await
            }
            removed => removed,
        };
        let removed = ignore_missing(removed);
        let is_not_empty =
            |error: &UfsError| error.refusal() == Some(Refusal::NotEmpty) && !hides_data(error);
        let is_explained =
            self.failed.load(Ordering::Relaxed) && removed.as_ref().is_err_and(is_not_empty);
        if !is_explained {
            self.report(&dir, true, removed);
        }
    }

    /// Reports the outcome for `below`, a path in the store.
    fn report(&self, below: &str, is_dir: bool, result: Result<(), UfsError>) {
        if result.is_err() {
            self.failed.store(true, Ordering::Relaxed);
        }
        (self.on_outcome)(Removal {
            path: format!("{}{}", self.path, &below[self.top.len()..]),
            is_dir,
            result: result.map_err(ClientError::from),
        });
    }
}
