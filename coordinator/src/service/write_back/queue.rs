//! Puts the changes that arrive during one Raft entry into the next, so they share a disk sync.
//!
//! A task proposes them, so a caller that gives up takes no other change with it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::ErrorKind;
use millpond_write_log::{LogOp, LogRefusal, ShipperReports};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::closing::HeldCommits;
use super::log_entry;
use crate::engine::write_back::LogChange;
use crate::failure::Failure;
use crate::service::CoordinatorContext;
use crate::service::rights::now_ms;

/// Bytes of waiting changes from which further ones are refused as busy.
const MAX_QUEUED_BYTES: usize = 32 << 20;

/// Bytes of changes from which an entry takes no further one.
const ENTRY_BYTES: usize = 64 << 10;

/// Interval at which the leader looks for records that can be released.
const TIDY_INTERVAL: Duration = Duration::from_secs(1);

type Reply = oneshot::Sender<Result<Option<LogRefusal>, Failure>>;

/// The changes of write-back logs that wait for their Raft entry, and all else about these logs
/// that only the leader knows.
#[derive(Debug, Default)]
pub(crate) struct LogQueue {
    waiting: Mutex<Waiting>,
    arrived: Notify,
    pub(super) held_commits: HeldCommits,
    pub(super) reports: Mutex<ShipperReports>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// Each change with the length of its request.
    changes: VecDeque<(LogChange, usize, Reply)>,
    bytes: usize,
}

impl LogQueue {
    fn push(&self, change: LogChange, bytes: usize, reply: Reply) -> Result<(), Failure> {
        let mut waiting = self.waiting.lock();
        if waiting.bytes >= MAX_QUEUED_BYTES {
            let message = "too many changes of write-back logs are waiting; try again";
            return Err(Failure::new(ErrorKind::Busy, message));
        }
        waiting.bytes += bytes;
        waiting.changes.push_back((change, bytes, reply));
        self.arrived.notify_one();
        Ok(())
    }

    /// Takes the changes for one entry, without those whose callers have given up.
    fn take_batch(&self) -> (Vec<LogChange>, Vec<Reply>) {
        let mut waiting = self.waiting.lock();
        let (mut changes, mut replies, mut taken) = (Vec::new(), Vec::new(), 0);
        while taken < ENTRY_BYTES
            && let Some((change, bytes, reply)) = waiting.changes.pop_front()
        {
            waiting.bytes -= bytes;
            if !reply.is_closed() {
                taken += bytes;
                changes.push(change);
                replies.push(reply);
            }
        }
        (changes, replies)
    }
}

impl CoordinatorContext {
    /// Commits `change`, whose request has `bytes`, with the next entry. Returns its refusal.
    pub(super) async fn queue_log_change(
        &self,
        change: LogChange,
        bytes: usize,
    ) -> Result<Option<LogRefusal>, Failure> {
        if matches!(change.op, Some(LogOp::Commit(_) | LogOp::Append(_))) {
            self.log_queue.held_commits.pass(change.mount).await;
        }
        let (reply, answer) = oneshot::channel();
        self.log_queue.push(change, bytes, reply)?;
        match self.stop.run_until_cancelled(answer).await {
            Some(Ok(answer)) => answer,
            _ => Err(Failure::new(
                ErrorKind::Unavailable,
                "this coordinator is stopping; try again",
            )),
        }
    }
}

/// Proposes the queued changes, and the release of shipped records, until the coordinator stops.
pub(crate) async fn maintain_logs(context: Arc<CoordinatorContext>) {
    tokio::select! {
        () = context.stop.cancelled() => {}
        () = propose_queued(&context) => {}
        () = release_shipped(&context) => {}
    }
}

async fn propose_queued(context: &CoordinatorContext) {
    loop {
        let (changes, replies) = context.log_queue.take_batch();
        if changes.is_empty() {
            context.log_queue.arrived.notified().await;
            continue;
        }
        let refusals = context.propose_log_changes(log_entry(changes).into()).await;
        for (index, reply) in replies.into_iter().enumerate() {
            // The caller may have given up.
            let _ = reply.send(
                refusals
                    .as_ref()
                    .map(|all| all[index])
                    .map_err(Clone::clone),
            );
        }
    }
}

async fn release_shipped(context: &CoordinatorContext) {
    let logs = context.consensus.write_logs();
    loop {
        tokio::time::sleep(TIDY_INTERVAL).await;
        let due: Vec<_> = logs
            .borrow()
            .iter()
            .filter(|(_, log)| log.can_release(false, now_ms()))
            .map(|(mount, log)| LogChange {
                mount: *mount,
                known: log.header().position,
                op: Some(LogOp::Tidy { is_short: false }),
            })
            .collect();
        if !due.is_empty()
            && context.consensus.is_leader()
            && let Err(error) = context.propose(log_entry(due)).await
        {
            tracing::debug!(%error, "shipped records are not released yet, will try again");
        }
    }
}
