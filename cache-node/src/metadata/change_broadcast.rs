//! Reports changes of paths to the clients that watch.

use std::collections::VecDeque;

use parking_lot::Mutex;

use millpond_proto::wire::query::{WatchAnswer, WatchPosition};
use millpond_proto::{ChangeLog, PathChange};

/// Number of changes that are remembered. A client that has missed more of them must distrust all that it has cached.
const REMEMBERED: usize = 4096;

/// The changes that this node has published.
#[derive(Debug)]
pub(super) struct ChangeBroadcast {
    /// Random id of this process's broadcast. It changes with each start, when the numbers begin at 0 again.
    id: u64,
    /// The changes that clients are told.
    published: Mutex<PublishedChanges>,
}

/// The published changes with their origins.
#[derive(Debug)]
struct PublishedChanges {
    log: ChangeLog,
    /// Client that made each change. As long as the changes that `log` remembers.
    origins: VecDeque<u64>,
}

impl ChangeBroadcast {
    pub(super) fn new() -> Self {
        Self {
            id: rand::random(),
            published: Mutex::new(PublishedChanges {
                log: ChangeLog::new(REMEMBERED),
                origins: VecDeque::new(),
            }),
        }
    }

    /// Returns the position of the latest change that clients are told.
    pub(super) fn position(&self) -> WatchPosition {
        WatchPosition {
            log: self.id,
            seq: self.published.lock().log.seq(),
        }
    }

    /// Tells the clients of a change that `origin` made.
    pub(super) fn publish(&self, change: PathChange, origin: u64) {
        let mut published = self.published.lock();
        published.log.push(change);
        published.origins.push_back(origin);
        if published.origins.len() > REMEMBERED {
            published.origins.pop_front();
        }
    }

    /// Returns the changes after `seen` that the client `origin` did not make. Without `seen`,
    /// returns only the present position.
    pub(super) fn news(&self, seen: Option<WatchPosition>, origin: u64) -> WatchAnswer {
        match seen {
            Some(seen) if seen.log == self.id => self.since(seen.seq, origin),
            // The position belongs to another node or to an earlier process.
            Some(_) => self.answer(self.position().seq, None),
            None => self.answer(self.position().seq, Some(Vec::new())),
        }
    }

    /// Returns the published changes after number `seq` that the client `origin` did not make.
    pub(super) fn since(&self, seq: u64, origin: u64) -> WatchAnswer {
        let published = self.published.lock();
        let changes = published.log.since(seq).map(|changes| {
            let changes: Vec<&PathChange> = changes.collect();
            // The log and `origins` both end with the latest change.
            let first = published.origins.len() - changes.len();
            let origins = published.origins.range(first..);
            let others = changes.into_iter().zip(origins);
            let others = others.filter(|(_, by)| **by != origin);
            others.map(|(change, _)| change.clone()).collect()
        });
        self.answer(published.log.seq(), changes)
    }

    /// Returns an answer with the position `seq` of this node. `None` for `changes` tells the client to distrust all
    /// that it has cached.
    const fn answer(&self, seq: u64, changes: Option<Vec<PathChange>>) -> WatchAnswer {
        let seen = WatchPosition { log: self.id, seq };
        WatchAnswer { seen, changes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(path: &str) -> PathChange {
        PathChange {
            path: path.to_owned(),
            recursive: false,
        }
    }

    #[test]
    fn a_client_hears_of_each_change_of_others_once() {
        let broadcast = ChangeBroadcast::new();
        broadcast.publish(change("/before"), 1);
        let start = broadcast.news(None, 7);
        assert_eq!(start.changes, Some(vec![]));
        broadcast.publish(change("/own"), 7);
        broadcast.publish(change("/other"), 8);
        let news = broadcast.news(Some(start.seen), 7);
        assert_eq!(news.changes, Some(vec![change("/other")]));
        let none = broadcast.news(Some(news.seen), 7);
        assert_eq!(none.changes, Some(vec![]));
        assert_eq!(none.seen, news.seen);
    }

    #[test]
    fn a_client_must_distrust_its_cache_after_a_gap_or_a_restart() {
        let broadcast = ChangeBroadcast::new();
        let start = broadcast.news(None, 7);
        let other = ChangeBroadcast::new();
        assert_eq!(other.news(Some(start.seen), 7).changes, None);
        for i in 0..=REMEMBERED {
            broadcast.publish(change(&format!("/{i}")), 1);
        }
        let news = broadcast.news(Some(start.seen), 7);
        assert_eq!(news.changes, None);
        assert_eq!(news.seen.seq, REMEMBERED as u64 + 1);
    }
}
