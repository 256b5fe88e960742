//! The call `WriteBack`: rights, changes of a log, and the wait for news.

mod closing;
mod metrics;
mod mount_checks;
mod queue;

use std::time::Duration;

use futures::future::try_join_all;
use millpond_proto::wire::pb::Document;
use millpond_proto::{ErrorKind, MountId};
use millpond_write_log::{
    BatchAnswer, LogAnswer, LogCall, LogOp, LogPosition, LogRefusal, LogStatus, ShipperReport,
    WriteLog,
};
use serde::Serialize;
use tokio::time::timeout;
use tonic::Request;

use super::audit::{audited, caller_name};
use super::caller_limits::CallerLimits;
use super::rights::{Right, now_ms};
use super::{ControlService, CoordinatorContext};
use crate::engine::write_back::{LogChange, writes_back};
use crate::engine::{ClusterCommand, ClusterOp, CommandAnswer, is_live};
use crate::failure::Failure;

pub(crate) use metrics::BacklogCollector;
pub(crate) use queue::LogQueue;
pub(crate) use queue::maintain_logs;

/// Longest time for which a call waits for a log to change.
const MAX_WAIT: Duration = Duration::from_secs(2);

impl ControlService {
    /// Checks that the sender of `request` may make `call`.
    pub(super) fn authorize_log_call(
        &self,
        request: &Request<Document>,
        call: &LogCall,
    ) -> Result<(), Failure> {
        let (mount, ops) = match call {
            LogCall::Sync { mount, op, .. } => (mount, op.as_slice()),
            LogCall::Batch { mount, ops, .. } => (mount, ops.as_slice()),
            LogCall::Status => return self.authorize(request, Right::SeeBacklog).map(drop),
        };
        let mut rights: Vec<_> = ops.iter().map(right_for).collect();
        rights.extend(ops.is_empty().then_some(Right::WriteBack));
        rights.dedup();
        for right in rights {
            self.authorize(request, right)?;
        }
        let view = self.view()?;
        let path = view.mounts.by_id(*mount).map(|it| it.path.as_str());
        if CallerLimits::for_request(request).may_use(path.unwrap_or("/")) {
            return Ok(());
        }
        // A follower may not have heard of a new mount yet.
        let kind = match path {
            None if !self.context.consensus.is_leader() => ErrorKind::Unavailable,
            _ => ErrorKind::Denied,
        };
        Err(Failure::new(
            kind,
            "the mount is gone, or the client's token was made for other mounts",
        ))
    }

    /// Answers `call` as the leader.
    pub(super) async fn answer_log_call(
        &self,
        request: &Request<Document>,
        call: LogCall,
    ) -> Result<Document, Failure> {
        match call {
            LogCall::Status => {
                self.context.consensus.catch_up().await?;
                Ok(Document::of(&self.context.backlogs()))
            }
            LogCall::Sync {
                mount,
                known,
                op,
                wait_ms,
            } => {
                let change = LogChange { mount, known, op };
                let refusal = self.change_log(request, change).await?;
                let wait = Duration::from_millis(wait_ms);
                let answer = LogAnswer {
                    refusal,
                    ..self.await_news(mount, known, wait).await
                };
                encode(answer.delta.is_whole(), answer).await
            }
            LogCall::Batch { mount, known, ops } => {
                let changes = ops.into_iter().map(|op| LogChange {
                    mount,
                    known,
                    op: Some(op),
                });
                let refusals = self.change_log_often(request, changes.collect()).await?;
                let answer = self.await_news(mount, known, Duration::ZERO).await;
                encode(answer.delta.is_whole(), BatchAnswer { refusals, answer }).await
            }
        }
    }

    /// Keeps `report` as the leader, and returns the answer.
    pub(super) fn take_shipper_report(&self, report: ShipperReport) -> Document {
        self.context.log_queue.reports.lock().add(report, now_ms());
        Document::of(&())
    }

    /// Makes `changes`, and returns the refusal of each.
    async fn change_log_often(
        &self,
        request: &Request<Document>,
        changes: Vec<LogChange>,
    ) -> Result<Vec<Option<LogRefusal>>, Failure> {
        let is_discard = |change: &LogChange| matches!(change.op, Some(LogOp::Discard(_)));
        if changes.is_empty() || changes.iter().any(is_discard) {
            return Err(Failure::invalid(
                "a batch must have changes, and none that discards records",
            ));
        }
        changes.iter().try_for_each(|it| self.check_change(it))?;
        let bytes = request.get_ref().json.len() / changes.len();
        let queue = |change| self.context.queue_log_change(change, bytes);
        try_join_all(changes.into_iter().map(queue)).await
    }

    /// Refuses a change that is malformed, or would fail the Raft entry that it shares with others.
    fn check_change(&self, change: &LogChange) -> Result<(), Failure> {
        if let Some(op) = &change.op {
            op.validate().map_err(Failure::invalid)?;
        }
        self.context.check_understood(change.first_format())
    }

    /// Makes `change`. Afterwards the published log has all that was acknowledged before the call.
    async fn change_log(
        &self,
        request: &Request<Document>,
        change: LogChange,
    ) -> Result<Option<LogRefusal>, Failure> {
        let context = &self.context;
        if change.op.is_some() {
            self.check_change(&change)?;
        } else {
            context.consensus.catch_up().await?;
            if !self.needs_identity(&change)? {
                return Ok(None);
            }
        }
        let Some(LogOp::Discard(numbers)) = &change.op else {
            return context
                .queue_log_change(change, request.get_ref().json.len())
                .await;
        };
        let view = self.view()?;
        let Some(mount) = view.mounts.by_id(change.mount) else {
            return Ok(Some(LogRefusal::Closed));
        };
        let what = format!(
            "write-back records of {} discarded: {}",
            mount.path,
            numbers.len()
        );
        let command = audited(log_entry(vec![change]), caller_name(request), what);
        Ok(context.propose_log_changes(command).await?.pop().flatten())
    }

    /// Reports whether the reader behind `change` is a log's first, or knows lost changes of it.
    fn needs_identity(&self, change: &LogChange) -> Result<bool, Failure> {
        let view = self.view()?;
        Ok(
            match self
                .context
                .consensus
                .write_logs()
                .borrow()
                .get(&change.mount)
            {
                Some(log) => log.needs_identity(change.known),
                None => view.mounts.by_id(change.mount).is_some_and(writes_back),
            },
        )
    }

    /// Returns the changes of a log since `known`, once there are any or `wait` is over.
    async fn await_news(&self, mount: MountId, known: LogPosition, wait: Duration) -> LogAnswer {
        let mut logs = self.context.consensus.write_logs();
        let none = WriteLog::default();
        if !wait.is_zero() {
            let news =
                logs.wait_for(|logs| logs.get(&mount).unwrap_or(&none).header().position != known);
            let news = timeout(wait.min(MAX_WAIT), async { news.await.is_ok() });
            self.context.stop.run_until_cancelled(news).await;
        }
        let mut delta = logs.borrow().get(&mount).unwrap_or(&none).delta(known);
        let reports = &self.context.log_queue.reports;
        delta.refused = reports.lock().refused(mount, now_ms());
        LogAnswer {
            refusal: None,
            delta,
            now_ms: now_ms(),
        }
    }
}

impl CoordinatorContext {
    /// Sums up the log of each write-back mount.
    fn backlogs(&self) -> Vec<LogStatus> {
        let Ok(view) = self.consensus.view() else {
            return Vec::new();
        };
        let is_running = |node| view.member(node).is_some_and(|it| is_live(it.state));
        let (logs, unused) = (self.consensus.write_logs(), WriteLog::default());
        let mounts = view.mounts.iter().filter(|mount| writes_back(mount));
        let reports = self.log_queue.reports.lock();
        mounts
            .map(|mount| {
                logs.borrow().get(&mount.id).unwrap_or(&unused).status(
                    mount,
                    is_running,
                    &reports,
                    now_ms(),
                )
            })
            .collect()
    }

    /// Commits a [`log_entry`], and returns the refusal of each change.
    async fn propose_log_changes(
        &self,
        entry: ClusterCommand,
    ) -> Result<Vec<Option<LogRefusal>>, Failure> {
        match self.propose(entry).await? {
            CommandAnswer::WriteBack(refusals) => Ok(refusals),
            _ => Err(Failure::internal(
                "changes of a write-back log were answered with something else",
            )),
        }
    }
}

/// Encodes `answer`. A whole log can have megabytes, and heartbeats need this thread.
async fn encode(
    is_whole: bool,
    answer: impl Serialize + Send + 'static,
) -> Result<Document, Failure> {
    if !is_whole {
        return Ok(Document::of(&answer));
    }
    let encoded = tokio::task::spawn_blocking(move || Document::of(&answer)).await;
    encoded.map_err(|error| Failure::internal(error.to_string()))
}

/// Returns the Raft entry that makes `changes` now.
fn log_entry(changes: Vec<LogChange>) -> ClusterOp {
    ClusterOp::WriteBack {
        changes,
        now_ms: now_ms(),
    }
}

const fn right_for(op: &LogOp) -> Right {
    match op {
        LogOp::Commit(_)
        | LogOp::Append(_)
        | LogOp::Note(_)
        | LogOp::MarkStore(_)
        | LogOp::Amend { .. }
        | LogOp::Hurry(_)
        | LogOp::Tidy { .. } => Right::WriteBack,
        LogOp::Claim { node, .. }
        | LogOp::Shipped { node, .. }
        | LogOp::GiveUp { node, .. }
        | LogOp::Refused { node, .. }
        | LogOp::Adopt { node, .. } => Right::ActAsNode(*node),
        LogOp::Failed { .. } | LogOp::Moved { .. } => Right::Ship,
        LogOp::Discard(_) => Right::Change,
    }
}
