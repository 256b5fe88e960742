//! Passes changes that others made on to the caches in front of this client, such as a mount's kernel.

use std::sync::atomic::{AtomicU64, Ordering};

use millpond_proto::{ChangeLog, PathChange};
use parking_lot::Mutex;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{broadcast, watch};

use crate::coherence::reader::Event;
use crate::metadata::MetadataService;

/// Most changes that a follower may lag behind. After that, everything counts as changed for it.
// As many as a node reports at once.
const BEHIND: usize = 4096;

/// The changes that a client learns of. Its cache forgets them before they appear here.
#[derive(Debug)]
pub struct Changes {
    receiver: broadcast::Receiver<PathChange>,
    /// Number of the last change that was returned.
    received: u64,
    confirmed: watch::Sender<u64>,
}

impl Changes {
    /// Returns the next change; `None` when the client ends. A follower that is too far behind gets
    /// [`PathChange::everything`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<PathChange> {
        match self.receiver.recv().await {
            Ok(change) => Some(self.count(change, 1)),
            Err(RecvError::Lagged(missed)) => Some(self.count(PathChange::everything(), missed)),
            Err(RecvError::Closed) => None,
        }
    }

    /// Returns the next change if there is one already.
    pub fn try_next(&mut self) -> Option<PathChange> {
        match self.receiver.try_recv() {
            Ok(change) => Some(self.count(change, 1)),
            Err(TryRecvError::Lagged(missed)) => Some(self.count(PathChange::everything(), missed)),
            Err(TryRecvError::Empty | TryRecvError::Closed) => None,
        }
    }

    /// Says that the follower has forgotten the old state of all changes that were returned. Writers wait for this if
    /// the value comes from [`FileSystem::changes_to_confirm`](crate::FileSystem::changes_to_confirm).
    pub fn confirm(&self) {
        self.confirmed.send_replace(self.received);
    }

    /// Returns `change`, which stands for `count` changes.
    const fn count(&mut self, change: PathChange, count: u64) -> PathChange {
        self.received += count;
        change
    }
}

/// A moment in the sequence of the changes that a client knows.
#[derive(Debug, Clone, Copy)]
pub struct ChangeMark {
    /// Number of the last change that followers were given.
    published: u64,
    /// Number of the last change that the cache forgot, the client's own included.
    forgotten: u64,
}

/// The recent changes of others, and their followers.
#[derive(Debug)]
pub(crate) struct ChangeFeed {
    changes: broadcast::Sender<PathChange>,
    log: Mutex<ChangeLog>,
    /// Number of the last change in `log`.
    seq: AtomicU64,
    /// Number of the last change that each follower has confirmed, of those that writers wait for.
    confirmations: Mutex<Vec<watch::Receiver<u64>>>,
}

impl ChangeFeed {
    /// Returns a feed without followers.
    pub(crate) fn new() -> Self {
        Self {
            changes: broadcast::Sender::new(BEHIND),
            log: Mutex::new(ChangeLog::new(BEHIND)),
            seq: AtomicU64::new(0),
            confirmations: Mutex::default(),
        }
    }

    /// Adds a follower, which gets all changes from now on.
    pub(crate) fn follow(&self) -> Changes {
        let log = self.log.lock();
        Changes {
            receiver: self.changes.subscribe(),
            received: log.seq(),
            confirmed: watch::Sender::new(log.seq()),
        }
    }

    /// Adds a follower for which [`wait_for_followers`](Self::wait_for_followers) waits.
    pub(crate) fn follow_and_confirm(&self) -> Changes {
        let changes = self.follow();
        let mut confirmations = self.confirmations.lock();
        confirmations.retain(|follower| follower.has_changed().is_ok());
        confirmations.push(changes.confirmed.subscribe());
        changes
    }

    /// Waits until all changes so far are confirmed.
    pub(crate) async fn wait_for_followers(&self) {
        let seq = self.seq.load(Ordering::Acquire);
        let followers = self.confirmations.lock().clone();
        for mut follower in followers {
            // A follower that has ended caches nothing.
            let _ = follower.wait_for(|confirmed| *confirmed >= seq).await;
        }
    }

    /// Reports whether a change after number `seq` fulfils `concerned`, or there were too many to tell.
    fn changed_since(&self, seq: u64, concerned: impl Fn(&PathChange) -> bool) -> bool {
        self.seq.load(Ordering::Acquire) != seq
            && (self.log.lock().since(seq)).is_none_or(|mut news| news.any(concerned))
    }
}

impl MetadataService {
    /// Forgets everything that `change` concerns, and passes it on to the followers.
    pub(crate) fn publish(&self, change: PathChange) {
        self.coherence.on(Event::Found(change.clone()));
        self.publish_logged(change);
    }

    /// Does the same as [`publish`](Self::publish) for a change that the reader has logged.
    pub(super) fn publish_logged(&self, change: PathChange) {
        // The cache forgets first: whoever knows of the change must not find the old state.
        self.cache.remove(&change);
        self.marked.forget(&change);
        let mut log = self.feed.log.lock();
        self.feed
            .seq
            .store(log.push(change.clone()), Ordering::Release);
        // It is no error if there is no follower.
        let _ = self.feed.changes.send(change);
    }

    /// Returns the present moment, to ask later whether an answer was overtaken by a change.
    pub fn change_mark(&self) -> ChangeMark {
        ChangeMark {
            published: self.feed.seq.load(Ordering::Acquire),
            forgotten: self.coherence.seq(),
        }
    }

    /// Reports whether [the feed](crate::FileSystem::changes_to_confirm) has had a change since `mark` that concerns a path. `path` is called
    /// only if there was any change; its `None` counts as concerned.
    pub fn has_changed_since(
        &self,
        mark: ChangeMark,
        path: impl FnOnce() -> Option<String>,
    ) -> bool {
        self.feed.seq.load(Ordering::Acquire) != mark.published
            && path().is_none_or(|path| {
                self.feed
                    .changed_since(mark.published, |change| change.concerns(&path))
            })
    }

    /// Reports whether this client or another one has changed an entry of the directory `path` since `mark`.
    pub fn has_listing_changed_since(&self, mark: ChangeMark, path: &str) -> bool {
        self.coherence.is_listing_outdated(path, mark.forgotten)
            || self
                .feed
                .changed_since(mark.published, |change| change.concerns_listing(path))
    }
}
