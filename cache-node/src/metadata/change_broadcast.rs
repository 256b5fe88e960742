//! Reports changes of paths to the clients that watch.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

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
    /// Number of the latest published change.
    latest: watch::Sender<u64>,
    /// Cancelled when no call may wait any more.
    closed: CancellationToken,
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
            latest: watch::Sender::new(0),
            closed: CancellationToken::new(),
        }
    }

    /// Returns the position of the latest change that clients are told.
    pub(super) fn position(&self) -> WatchPosition {
        WatchPosition {
            log: self.id,
            seq: *self.latest.borrow(),
        }
    }

    /// Tells the clients of a change that `origin` made.
    pub(super) fn publish(&self, change: PathChange, origin: u64) {
        let mut published = self.published.lock();
        let seq = published.log.push(change);
        published.origins.push_back(origin);
        if published.origins.len() > REMEMBERED {
            published.origins.pop_front();
        }
        // Sent with the log locked. Otherwise an earlier number could replace a later one, and watchers would hear late
        // of a change.
        self.latest.send_replace(seq);
    }

    /// Ends all running calls of [`watch`](Self::watch), and lets no later one wait.
    pub(super) fn close(&self) {
        self.closed.cancel();
    }

    /// Returns the changes after `seen` that the client `origin` did not make. If there are none, waits for one at most
    /// for `patience`. Without `seen`, returns only the present position.
    pub(super) async fn watch(
        &self,
        seen: Option<WatchPosition>,
        origin: u64,
        patience: Duration,
    ) -> WatchAnswer {
        let Some(seen) = seen else {
            return self.answer(*self.latest.borrow(), Some(Vec::new()));
        };
        // The position belongs to another node or to an earlier process.
        if seen.log != self.id {
            return self.answer(*self.latest.borrow(), None);
        }
        let mut latest = self.latest.subscribe();
        // The sender is a field of `self`, so the wait ends only with a change, the time limit or `close`.
        let news = timeout(patience, latest.wait_for(|seq| *seq != seen.seq));
        // Even a timer of no length waits for the next tick of the clock.
        if !patience.is_zero() {
            let _ = self.closed.run_until_cancelled(news).await;
        }
        self.since(seen.seq, origin)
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

    const NOW: Duration = Duration::ZERO;

    #[tokio::test]
    async fn a_client_hears_of_each_change_of_others_once() {
        let broadcast = ChangeBroadcast::new();
        broadcast.publish(change("/before"), 1);
        let start = broadcast.watch(None, 7, NOW).await;
        assert_eq!(start.changes, Some(vec![]));
        broadcast.publish(change("/own"), 7);
        broadcast.publish(change("/other"), 8);
        let news = broadcast.watch(Some(start.seen), 7, NOW).await;
        assert_eq!(news.changes, Some(vec![change("/other")]));
        let none = broadcast.watch(Some(news.seen), 7, NOW).await;
        assert_eq!(none.changes, Some(vec![]));
        assert_eq!(none.seen, news.seen);
    }

    #[tokio::test]
    async fn a_change_ends_the_wait_of_a_client() {
        let broadcast = ChangeBroadcast::new();
        let start = broadcast.watch(None, 7, NOW).await;
        let waiting = broadcast.watch(Some(start.seen), 7, Duration::from_secs(3600));
        let publishing = async { broadcast.publish(change("/x"), 1) };
        let (news, ()) = tokio::join!(waiting, publishing);
        assert_eq!(news.changes, Some(vec![change("/x")]));
    }

    #[tokio::test]
    async fn a_shutdown_ends_the_wait_of_a_client() {
        let broadcast = ChangeBroadcast::new();
        let start = broadcast.watch(None, 7, NOW).await;
        let waiting = broadcast.watch(Some(start.seen), 7, Duration::from_secs(3600));
        let (news, ()) = tokio::join!(waiting, async { broadcast.close() });
        assert_eq!(news.changes, Some(vec![]));
    }

    #[tokio::test]
    async fn a_client_must_distrust_its_cache_after_a_gap_or_a_restart() {
        let broadcast = ChangeBroadcast::new();
        let start = broadcast.watch(None, 7, NOW).await;
        let other = ChangeBroadcast::new();
        assert_eq!(other.watch(Some(start.seen), 7, NOW).await.changes, None);
        for i in 0..=REMEMBERED {
            broadcast.publish(change(&format!("/{i}")), 1);
        }
        let news = broadcast.watch(Some(start.seen), 7, NOW).await;
        assert_eq!(news.changes, None);
        assert_eq!(news.seen.seq, REMEMBERED as u64 + 1);
    }
}
