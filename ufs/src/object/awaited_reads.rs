//! Hands the description of an object to those who wait for its next read. The response to a GET
//! has all that a HEAD would tell.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::object_call::ObjectInfo;

/// The paths whose next read is awaited. Each has one waiter at most.
#[derive(Debug, Default)]
pub(super) struct AwaitedReads {
    waiters: Mutex<HashMap<String, oneshot::Sender<ObjectInfo>>>,
    /// Their number. While there are none, reads take no lock.
    count: AtomicUsize,
}

/// The description that the next read of a path will bring.
#[derive(Debug)]
pub struct NextDescription {
    reads: Arc<AwaitedReads>,
    path: String,
    receiver: oneshot::Receiver<ObjectInfo>,
}

impl AwaitedReads {
    /// Awaits the next read of `path`. An earlier waiter gets no description.
    pub(super) fn add(self: &Arc<Self>, path: &str) -> NextDescription {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = self.waiters.lock();
        waiters.insert(path.to_owned(), sender);
        self.count.store(waiters.len(), Ordering::Release);
        NextDescription {
            reads: Arc::clone(self),
            path: path.to_owned(),
            receiver,
        }
    }

    /// Returns the waiter for a read of `path` that is yet to be sent.
    pub(super) fn take(&self, path: &str) -> Option<oneshot::Sender<ObjectInfo>> {
        self.take_if(path, |_| true)
    }

    fn take_if(
        &self,
        path: &str,
        is_taken: impl FnOnce(&oneshot::Sender<ObjectInfo>) -> bool,
    ) -> Option<oneshot::Sender<ObjectInfo>> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let mut waiters = self.waiters.lock();
        waiters.get(path).filter(|it| is_taken(it))?;
        let waiter = waiters.remove(path);
        self.count.store(waiters.len(), Ordering::Release);
        waiter
    }
}

impl NextDescription {
    /// Waits until the store begins to answer a read that was sent after this value was made.
    /// Returns `None` if that read fails, or does not prove which object is the latest.
    pub async fn arrived(mut self) -> Option<ObjectInfo> {
        (&mut self.receiver).await.ok()
    }
}

impl Drop for NextDescription {
    fn drop(&mut self) {
        self.receiver.close();
        self.reads.take_if(&self.path, oneshot::Sender::is_closed);
    }
}
