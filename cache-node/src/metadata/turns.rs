//! Keeps the node's [`TurnQueue`], and holds the requests that wait in it.

use std::pin::pin;

use millpond_names::{TurnQueue, TurnRequest};
use millpond_net::clock;
use millpond_proto::lease::RENEWAL;
use millpond_proto::timeouts::Timeouts;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

/// The turns of the clients' changes.
#[derive(Debug)]
pub(crate) struct Turns {
    queue: Mutex<TurnQueue>,
    /// Wakes the waiting requests when any has been granted.
    granted: Notify,
}

impl Turns {
    pub(super) fn new(timeouts: Timeouts) -> Self {
        Self {
            queue: Mutex::new(TurnQueue::new(timeouts.pending())),
            granted: Notify::new(),
        }
    }

    /// Queues `request`.
    pub(crate) fn ask(&self, request: TurnRequest) {
        if self.queue.lock().ask(request, clock::now()) {
            self.granted.notify_waiters();
        }
    }

    /// Waits until the call `number` has its turn, but only for a moment: its client may have to
    /// give up what other nodes have granted.
    pub(crate) async fn wait(&self, number: u64) {
        let waiting = async {
            loop {
                let mut granted = pin!(self.granted.notified());
                granted.as_mut().enable();
                if self.is_granted(number) {
                    return;
                }
                granted.await;
            }
        };
        let _ = timeout(RENEWAL, waiting).await;
    }

    pub(crate) fn is_granted(&self, number: u64) -> bool {
        self.queue.lock().is_granted(number)
    }

    /// Passes the turn of the call `number` on.
    pub(crate) fn end(&self, number: u64) {
        if self.queue.lock().end(number) {
            self.granted.notify_waiters();
        }
    }
}
