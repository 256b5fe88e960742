//! The drafts of a client, by path.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;

use crate::error::ClientError;

use super::draft::Draft;
use super::draft::life::Event;
use super::recovery::rescue;

/// The files that are being written in this client, by their paths in the namespace.
///
/// - A draft is here while it has a handle and a name.
/// - A path has at most one draft. A draft that lost its path to another one remains usable without a name.
#[derive(Debug, Default)]
pub(crate) struct Drafts {
    // The handles own a draft. A strong reference here would keep it and its staged bytes for ever.
    by_path: Mutex<BTreeMap<Box<str>, Weak<Draft>>>,
    /// Number of drafts, readable without the lock.
    count: AtomicUsize,
    /// True if the client is shutting down.
    ending: AtomicBool,
}

impl Drafts {
    /// Reports whether there is no draft.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Reports whether the client is shutting down, so that optional work is skipped.
    pub(crate) fn are_ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    /// Ends all drafts within about `limit`: sends logs and files that were closed, and leaves those that are open in
    /// the staging directory.
    pub(crate) async fn shut_down(&self, limit: Duration) {
        self.ending.store(true, Ordering::Relaxed);
        let drafts = self.in_tree("/").into_iter();
        let ends = drafts.map(|(path, draft)| async move {
            if timeout(limit, draft.handle(Event::ShutDown)).await.is_ok() {
                return;
            }
            let late = ClientError::Timeout {
                action: "sending",
                path: path.into(),
                after: limit,
            };
            match draft.is_recoverable() {
                true => tracing::error!(
                    path = draft.path(),
                    error = &late as &dyn std::error::Error,
                    "a file that was being closed is not in its store yet; the next mount with this \
                     staging directory sends it"
                ),
                false => rescue::keep_unsent(&draft, &late).await,
            }
        });
        futures::future::join_all(ends).await;
    }

    /// Returns the draft of `path`.
    pub(crate) fn get(&self, path: &str) -> Option<Arc<Draft>> {
        if self.is_empty() {
            return None;
        }
        self.by_path.lock().get(path)?.upgrade()
    }

    /// Returns the draft of `path`, if it has changes that the store does not have.
    pub(crate) fn changed(&self, path: &str) -> Option<Arc<Draft>> {
        self.get(path).filter(|draft| draft.is_changed())
    }

    /// Returns the drafts below the directory `dir`, at any depth, with their paths.
    pub(crate) fn in_tree(&self, dir: &str) -> Vec<(Box<str>, Arc<Draft>)> {
        if self.is_empty() {
            return Vec::new();
        }
        let first = below_key(dir);
        let by_path = self.by_path.lock();
        let range = by_path.range::<str, _>((Bound::Excluded(&*first), Bound::Unbounded));
        range
            .take_while(|(path, _)| path.starts_with(&*first))
            .filter_map(|(path, draft)| Some((path.clone(), draft.upgrade()?)))
            .collect()
    }

    /// Returns the draft at `path` and those below it, in the order of their paths.
    pub(crate) fn at_and_below(&self, path: &str) -> Vec<Arc<Draft>> {
        let below = self.in_tree(path).into_iter().map(|(_, draft)| draft);
        self.get(path).into_iter().chain(below).collect()
    }

    /// Returns the draft at `path` if `is_same` accepts it. Otherwise inserts `draft` there and returns it.
    ///
    /// The replaced draft remains usable for its handles, with its own base version. If they change it, it becomes the
    /// file at that path when they close it.
    pub(crate) fn join_or_insert(
        &self,
        path: &str,
        draft: Draft,
        mut is_same: impl FnMut(&Draft) -> bool,
    ) -> Arc<Draft> {
        // All handles of a path have to share one draft, so the check and the insertion happen under one lock.
        // A draft takes the same lock when it is dropped. So an unused `draft` is dropped after the lock, and so is
        // `there`, whose last handle may be closed meanwhile.
        let draft = draft.shared();
        let mut by_path = self.by_path.lock();
        let there = by_path.get(path).and_then(Weak::upgrade);
        if let Some(there) = there.as_ref().filter(|there| is_same(there)) {
            return Arc::clone(there);
        }
        by_path.insert(path.into(), Arc::downgrade(&draft));
        self.count.store(by_path.len(), Ordering::Relaxed);
        drop(by_path);
        draft
    }

    /// Makes `draft` the one of `path`, in place of any other.
    pub(crate) fn insert(&self, path: &str, draft: &Arc<Draft>) {
        let mut by_path = self.by_path.lock();
        by_path.insert(path.into(), Arc::downgrade(draft));
        self.count.store(by_path.len(), Ordering::Relaxed);
    }

    /// Removes the entry of `path`, if it is `draft`. Other drafts and the file stay as they are.
    pub(crate) fn forget(&self, path: &str, draft: &Draft) {
        let mut by_path = self.by_path.lock();
        let is_it = |at: &Weak<Draft>| std::ptr::eq(at.as_ptr(), draft);
        if by_path.get(path).is_some_and(is_it) {
            by_path.remove(path);
        }
        self.count.store(by_path.len(), Ordering::Relaxed);
    }

    /// Gives the drafts at `from` and below it their new paths under `to`. The draft that was at `to` loses its name.
    ///
    /// The caller must have locked and flushed them with
    /// [`ChangeService::lock_drafts`](crate::changing::ChangeService::lock_drafts).
    pub(crate) fn rename(&self, from: &str, to: &str) {
        if self.is_empty() {
            return;
        }
        self.mark_removed(to);
        self.move_paths(from, to);
    }

    /// Gives the drafts at `from` and below it their new paths under `to`.
    pub(crate) fn move_paths(&self, from: &str, to: &str) {
        let moved: Vec<(String, Arc<Draft>)> = {
            let mut by_path = self.by_path.lock();
            let first = below_key(from);
            let paths: Vec<Box<str>> = by_path
                .range::<str, _>((Bound::Included(from), Bound::Unbounded))
                .map(|(path, _)| path)
                .take_while(|path| path.starts_with(from))
                // `/a-b` sorts between `/a` and `/a/b`.
                .filter(|path| ***path == *from || path.starts_with(&*first))
                .cloned()
                .collect();
            let mut moved = Vec::new();
            for path in paths {
                let Some(draft) = by_path.remove(&*path) else {
                    continue;
                };
                let new = format!("{to}{}", &path[from.len()..]);
                if let Some(live) = draft.upgrade() {
                    by_path.insert(new.as_str().into(), draft);
                    moved.push((new, live));
                }
            }
            self.count.store(by_path.len(), Ordering::Relaxed);
            moved
        };
        for (path, draft) in moved {
            draft.set_path(Some(path));
        }
    }

    /// Takes the name of the draft at `path` away, since the path was removed. The draft remains usable for its
    /// handles, and is never sent.
    pub(crate) fn mark_removed(&self, path: &str) {
        if self.is_empty() {
            return;
        }
        let removed = {
            let mut by_path = self.by_path.lock();
            let removed = by_path.remove(path);
            self.count.store(by_path.len(), Ordering::Relaxed);
            removed
        };
        if let Some(draft) = removed.and_then(|draft| draft.upgrade()) {
            draft.set_path(None);
        }
    }
}

/// Returns the prefix of all paths below `dir`.
fn below_key(dir: &str) -> String {
    if dir.ends_with('/') {
        dir.to_owned()
    } else {
        format!("{dir}/")
    }
}

#[cfg(test)]
mod tests {
    use millpond_ufs::Attributes;

    use super::*;
    use crate::tests::{fresh_store, small, standalone};

    // If the replaced draft were dropped under the lock of the paths, this test would block for ever.
    #[tokio::test]
    async fn a_draft_can_lose_its_last_handle_while_it_is_replaced() {
        let (_store, uri) = fresh_store();
        let fs = standalone(&uri, small()).await;
        let service = &fs.services.changing;
        let target = service.cluster.writable_target("create", "/f").await;
        let target = target.unwrap();
        let new_draft = || Draft::new_file(service, &target, Attributes::default(), false);
        let mut handle = Some(service.drafts.join_or_insert("/f", new_draft(), |_| true));
        let replaced = Arc::downgrade(handle.as_ref().unwrap());
        let draft = service.drafts.join_or_insert("/f", new_draft(), |_| {
            drop(handle.take());
            false
        });
        assert!(replaced.upgrade().is_none());
        assert!(Arc::ptr_eq(&service.drafts.get("/f").unwrap(), &draft));
    }
}
