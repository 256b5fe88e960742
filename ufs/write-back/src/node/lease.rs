//! A shipper's claim on one record.

use std::time::Duration;

use millpond_proto::{ErrorKind, NodeId};
use millpond_write_log::{LEASE_MS, LogOp, Record};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::LogCopy;
use crate::failure::{Failure, Result};

/// Time for which a shipper trusts its lease. The rest is for requests that are in flight.
const TRUSTED: Duration = Duration::from_millis(LEASE_MS * 4 / 5);

#[derive(Debug)]
pub(super) struct Lease<'a> {
    log: &'a LogCopy,
    record: &'a Record,
    node: NodeId,
    /// The id of the upload that a successor has to abort.
    pub(super) upload: Mutex<Option<String>>,
    until: Mutex<Instant>,
}

impl<'a> Lease<'a> {
    /// Returns a lease that begins with the first [`renew`](Self::renew).
    pub(super) fn new(log: &'a LogCopy, record: &'a Record, node: NodeId) -> Self {
        let upload = record.claim().and_then(|claim| claim.upload.clone());
        Self {
            log,
            record,
            node,
            upload: Mutex::new(upload),
            until: Mutex::new(Instant::now()),
        }
    }

    pub(super) async fn renew(&self) -> Result<()> {
        // Counted from the sending, the lease ends here before it does at the leader.
        let (asked, upload) = (Instant::now(), self.upload.lock().clone());
        self.log
            .change(LogOp::Claim {
                number: self.record.number,
                revision: self.record.revision,
                node: self.node,
                upload,
            })
            .await?;
        *self.until.lock() = asked + TRUSTED;
        Ok(())
    }

    /// Renews the lease until the log refuses. Parts may be sent while no coordinator answers.
    pub(super) async fn keep(&self) -> Failure {
        loop {
            sleep(TRUSTED / 4).await;
            if let Err(refusal @ Failure::Log(_)) = self.renew().await {
                return refusal;
            }
        }
    }

    /// Runs a visible `change` of the store, but no longer than the lease lasts.
    pub(super) async fn within<T, E: Into<Failure>>(
        &self,
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T> {
        let until = || *self.until.lock();
        if until() < Instant::now() + TRUSTED / 2 {
            self.renew().await?;
        }
        let expired = async {
            while Instant::now() < until() {
                sleep_until(until()).await;
            }
        };
        tokio::select! {
            biased;
            () = expired => Err(Failure::new(ErrorKind::Timeout, "the lease on shipping has ended")),
            result = change => result.map_err(Into::into),
        }
    }
}
