//! The drafts of a client: those of objects by path, those of a volume's files by inode.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use millpond_proto::change::is_below;
use millpond_ufs::RenameMode;
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::attr::InodeId;
use crate::error::ClientError;

use super::draft::Draft;
use super::draft::life::Event;
use super::recovery::rescue;

/// The mount and the number of an inode, and the address of one of its drafts.
type InodeKey = (u64, u64, usize);

/// The files that are being written in this client.
///
/// - The draft of an object is here by its path, while it has a handle and a name.
/// - A path leads to at most one draft. Others that were opened there are *unlisted*: a later version has got
///   a draft of its own, or another host has [unlinked](Draft::is_unlinked) their file.
/// - The draft of a file that a volume has is here by its inode, so no change of names concerns it.
#[derive(Debug, Default)]
pub(crate) struct Drafts {
    // The handles own a draft. A strong reference here would keep it and its staged bytes for ever.
    by_path: Mutex<BTreeMap<Box<str>, Weak<Draft>>>,
    /// Number of drafts by path, readable without the lock.
    count: AtomicUsize,
    by_inode: Mutex<BTreeMap<InodeKey, Weak<Draft>>>,
    /// False while `by_inode` is empty.
    has_inodes: AtomicBool,
    unlisted: Mutex<Vec<Weak<Draft>>>,
    /// True if the client is shutting down.
    ending: AtomicBool,
}

impl Drafts {
    /// Returns all drafts.
    pub(crate) fn all(&self) -> Vec<Arc<Draft>> {
        let named = self.in_tree("/").into_iter().map(|(_, draft)| draft);
        let unlisted = self.unlisted.lock().clone();
        named
            .chain(self.of_inodes(..))
            .chain(unlisted.iter().filter_map(Weak::upgrade))
            .collect()
    }

    /// Keeps `draft` among [all](Self::all) drafts, but lets `path` no longer lead to it.
    pub(crate) fn unlist(&self, path: &str, draft: &Arc<Draft>) {
        self.add_unlisted(draft);
        self.forget_path(path, draft);
    }

    fn add_unlisted(&self, draft: &Arc<Draft>) {
        let weak = Arc::downgrade(draft);
        let mut unlisted = self.unlisted.lock();
        unlisted.retain(|it| it.strong_count() > 0 && !it.ptr_eq(&weak));
        unlisted.push(weak);
    }

    /// Lets `path` lead to `draft`, unless it leads to one with changes.
    pub(crate) fn list(&self, path: &str, draft: &Arc<Draft>) {
        if self
            .get(path)
            .is_none_or(|there| !Arc::ptr_eq(&there, draft) && !there.is_changed())
        {
            self.insert(path, draft);
        }
    }

    /// Keeps `displaced` as an unlisted draft, so that it still follows this client's renames and removals.
    fn keep_displaced(&self, displaced: Option<Arc<Draft>>) {
        if let Some(draft) = displaced.filter(|draft| !draft.is_private()) {
            self.add_unlisted(&draft);
        }
    }

    /// Returns the unlisted drafts that belong to `path` or to one below it, with their paths.
    pub(super) fn unlisted_in(&self, path: &str) -> Vec<(String, Arc<Draft>)> {
        // No draft may be dropped under the lock.
        let unlisted = self.unlisted.lock().clone();
        unlisted
            .iter()
            .filter_map(Weak::upgrade)
            .filter_map(|draft| Some((draft.path()?, draft)))
            .filter(|(at, _)| at == path || is_below(at, path))
            .filter(|(_, draft)| {
                draft.check_heard_name();
                draft.belongs_to_path()
            })
            .collect()
    }

    /// Sends the appends of the unlisted drafts at `path`. A new writer cannot share their draft,
    /// and its lines would otherwise overtake theirs.
    pub(crate) async fn flush_unlisted(&self, path: &str) -> Result<(), ClientError> {
        for (_, draft) in self.unlisted_in(path) {
            if draft.has_moving_appends()
                && let Err(error) = draft.flush().await
                // Its bytes are kept, and its own handles get the error.
                && !draft.is_given_up()
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Does the same as [`mark_removed`](Self::mark_removed), for unlisted drafts only.
    pub(crate) fn mark_unlisted_removed(&self, path: &str) {
        for (at, draft) in self.unlisted_in(path) {
            if at == path {
                draft.set_path(None);
            }
        }
    }

    /// Reports whether any file of a volume has a draft.
    pub(crate) fn has_inodes(&self) -> bool {
        self.has_inodes.load(Ordering::Relaxed)
    }

    /// Returns a draft of the inode `id` that has changes which its volume does not have.
    pub(crate) fn changed_inode(&self, id: InodeId) -> Option<Arc<Draft>> {
        self.of_inodes(keys_of(id))
            .into_iter()
            .find(|draft| draft.is_changed() && draft.path().is_some())
    }

    /// Returns the draft that the handles of the inode `id` share. Inserts and returns `draft` if
    /// there is none, or if that is private.
    pub(crate) fn join_inode(&self, id: InodeId, draft: Draft) -> Arc<Draft> {
        // As in `join_or_insert`, no draft is dropped under the lock.
        let draft = draft.shared();
        let mut by_inode = self.by_inode.lock();
        let there: Vec<_> = by_inode
            .range(keys_of(id))
            .filter_map(|(_, it)| it.upgrade())
            .collect();
        let may_join = |there: &&Arc<Draft>| !there.is_private() && there.path().is_some();
        let shared = there.iter().find(may_join).filter(|_| !draft.is_private());
        if shared.is_none() {
            by_inode.insert(key_of(id, &draft), Arc::downgrade(&draft));
            self.has_inodes.store(true, Ordering::Relaxed);
        }
        drop(by_inode);
        Arc::clone(shared.unwrap_or(&draft))
    }

    /// Records that `from` was renamed to `to`, in the drafts of a volume's files. They use their
    /// last paths in messages, and to announce their flushes.
    pub(crate) fn move_last_paths(&self, from: &str, to: &str, mode: RenameMode) {
        for draft in self.of_inodes(..) {
            let Some(path) = draft.path() else { continue };
            let moved = |from: &str, to: &str| {
                (path == from || is_below(&path, from))
                    .then(|| format!("{to}{}", &path[from.len()..]))
            };
            let back = || moved(to, from).filter(|_| mode == RenameMode::Exchange);
            if let Some(path) = moved(from, to).or_else(back) {
                draft.set_last_path(path);
            }
        }
    }

    fn of_inodes(&self, keys: impl RangeBounds<InodeKey>) -> Vec<Arc<Draft>> {
        if !self.has_inodes() {
            return Vec::new();
        }
        let by_inode = self.by_inode.lock();
        by_inode
            .range(keys)
            .filter_map(|(_, draft)| draft.upgrade())
            .collect()
    }

    /// Reports whether there is no draft by path.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Reports whether the client is shutting down, so that optional work is skipped.
    pub(crate) fn are_ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    /// Ends all drafts: sends logs and files that were closed, and leaves those that are open in the
    /// staging directory. Gives up about `limit` after `hurry` is cancelled.
    pub(crate) async fn shut_down(&self, hurry: &CancellationToken, limit: Duration) {
        self.ending.store(true, Ordering::Relaxed);
        let ends = self.all().into_iter().map(|draft| async move {
            let too_late = async {
                hurry.cancelled().await;
                sleep(limit).await;
            };
            tokio::select! {
                biased;
                _ = draft.handle(Event::ShutDown) => return,
                () = too_late => {}
            }
            let path = draft.path().unwrap_or_default();
            let late = ClientError::Timeout {
                action: "sending",
                path: path.clone(),
                after: limit,
            };
            if !draft.io().content().is_recoverable() {
                return rescue::keep_unsent(&draft, &late).await;
            }
            draft.note_not_stored(&late.to_string(), None);
            tracing::error!(
                path,
                error = &late as &dyn std::error::Error,
                "a file that was being closed is not in its store yet; the next mount with this \
                 staging directory sends it"
            );
        });
        futures::future::join_all(ends).await;
    }

    /// Returns the draft of `path`.
    pub(crate) fn get(&self, path: &str) -> Option<Arc<Draft>> {
        if self.is_empty() {
            return None;
        }
        let draft = self.by_path.lock().get(path)?.upgrade();
        draft.filter(|draft| has_name(draft))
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
        let mut drafts: Vec<_> = range
            .take_while(|(path, _)| path.starts_with(&*first))
            .filter_map(|(path, draft)| Some((path.clone(), draft.upgrade()?)))
            .collect();
        drop(by_path);
        drafts.retain(|(_, draft)| has_name(draft));
        drafts
    }

    /// Returns the draft at `path` and those below it, in the order of their paths.
    pub(crate) fn at_and_below(&self, path: &str) -> Vec<Arc<Draft>> {
        let below = self.in_tree(path).into_iter().map(|(_, draft)| draft);
        let mut drafts: Vec<_> = self.get(path).into_iter().chain(below).collect();
        for (_, draft) in self.unlisted_in(path) {
            // It may have been unlisted just now.
            if !drafts.iter().any(|it| Arc::ptr_eq(it, &draft)) {
                drafts.push(draft);
            }
        }
        drafts.sort_by_cached_key(|draft| (draft.path(), Arc::as_ptr(draft).addr()));
        drafts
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
        self.keep_displaced(there);
        draft
    }

    /// Adds `draft`: by its inode if a volume has the file, and otherwise as the one of `path`, in
    /// place of any other.
    pub(crate) fn insert(&self, path: &str, draft: &Arc<Draft>) {
        if let Some(id) = draft.inode_id() {
            let mut by_inode = self.by_inode.lock();
            by_inode.insert(key_of(id, draft), Arc::downgrade(draft));
            self.has_inodes.store(true, Ordering::Relaxed);
            drop(by_inode);
            return self.forget_path(path, draft);
        }
        let mut by_path = self.by_path.lock();
        let there = by_path.insert(path.into(), Arc::downgrade(draft));
        self.count.store(by_path.len(), Ordering::Relaxed);
        drop(by_path);
        self.keep_displaced(there.as_ref().and_then(Weak::upgrade));
        self.forget_unlisted(draft);
    }

    fn forget_unlisted(&self, draft: &Draft) {
        let mut unlisted = self.unlisted.lock();
        unlisted.retain(|it| !std::ptr::eq(it.as_ptr(), draft));
    }

    /// Removes `draft`, whose path is `path`. Other drafts and the file stay as they are.
    pub(crate) fn forget(&self, path: &str, draft: &Draft) {
        self.forget_unlisted(draft);
        if let Some(id) = draft.inode_id() {
            let mut by_inode = self.by_inode.lock();
            by_inode.remove(&key_of(id, draft));
            self.has_inodes
                .store(!by_inode.is_empty(), Ordering::Relaxed);
        }
        self.forget_path(path, draft);
    }

    /// Removes the entry of `path`, if it is `draft`.
    fn forget_path(&self, path: &str, draft: &Draft) {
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
        self.mark_removed(to);
        self.move_paths(from, to);
    }

    /// Gives the drafts at `from` and below it their new paths under `to`.
    pub(crate) fn move_paths(&self, from: &str, to: &str) {
        for (path, draft) in self.unlisted_in(from) {
            draft.set_path(Some(format!("{to}{}", &path[from.len()..])));
        }
        let moved: Vec<(String, Arc<Draft>)> = {
            let mut by_path = self.by_path.lock();
            let first = below_key(from);
            // `0` is the character after the slash.
            let nearby = Box::<str>::from(from)..format!("{from}0").into_boxed_str();
            let taken = by_path.extract_if(nearby, |path, _| {
                **path == *from || path.starts_with(&*first)
            });
            let taken: Vec<_> = taken.collect();
            let mut moved = Vec::new();
            for (path, draft) in taken {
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
        self.mark_unlisted_removed(path);
        // Another host may have renamed the draft's file while this call waited for its turn.
        if self.get(path).is_none() {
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

/// Reports whether the file of a listed `draft` has its name, as far as this client has heard.
/// Otherwise the draft unlists itself, so the caller must hold no lock of [`Drafts`].
fn has_name(draft: &Draft) -> bool {
    draft.check_heard_name();
    !draft.is_unlinked()
}

fn key_of((mount, number): InodeId, draft: &Draft) -> InodeKey {
    (mount.0, number, std::ptr::from_ref(draft).addr())
}

const fn keys_of((mount, number): InodeId) -> RangeInclusive<InodeKey> {
    (mount.0, number, 0)..=(mount.0, number, usize::MAX)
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
