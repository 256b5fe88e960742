//! Empties a log that writers keep busy, so that write-back can be turned off.

use std::collections::BTreeSet;
use std::time::Duration;

use millpond_proto::MountId;
use millpond_write_log::{LogOp, LogPosition, WriteLog};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::engine::write_back::LogChange;
use crate::service::CoordinatorContext;

/// Longest time for which new commits wait at a stretch. Their calls time out after five seconds.
const HOLD_TIMEOUT: Duration = Duration::from_secs(4);

/// Most times that commits are held. Each writer adds only one in between, so shipping catches up.
const MAX_HOLDS: usize = 5;

/// Time between two holds, in which the waiting commits enter the log.
const RELEASE_TIME: Duration = Duration::from_millis(20);

/// The mounts whose new commits have to wait.
#[derive(Debug, Default)]
pub(super) struct HeldCommits(watch::Sender<BTreeSet<MountId>>);

/// Holds the commits of one mount back until it is dropped.
#[derive(Debug)]
pub(in crate::service) struct CommitHold<'a>(&'a HeldCommits, MountId);

impl HeldCommits {
    /// Waits until commits of `mount` may enter its log.
    pub(super) async fn pass(&self, mount: MountId) {
        if self.0.borrow().contains(&mount) {
            let mut held = self.0.subscribe();
            let _ = held.wait_for(|held| !held.contains(&mount)).await;
        }
    }

    fn hold(&self, mount: MountId) -> CommitHold<'_> {
        self.0.send_modify(|held| _ = held.insert(mount));
        CommitHold(self, mount)
    }
}

impl Drop for CommitHold<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|held| _ = held.remove(&self.1));
    }
}

impl CoordinatorContext {
    /// Has the backlog of `mount` shipped, and keeps its log empty until the result is dropped.
    /// Returns `None` if shipping is blocked, stands still or is far behind.
    pub(in crate::service) async fn empty_log(&self, mount: MountId) -> Option<CommitHold<'_>> {
        let logs = self.consensus.write_logs();
        for _ in 0..MAX_HOLDS {
            let hold = self.log_queue.held_commits.hold(mount);
            let backlog = logs.borrow().get(&mount).map(WriteLog::backlog);
            if let Ok(shipped) = timeout(HOLD_TIMEOUT, self.ship_backlog(mount)).await {
                return shipped.map(|()| hold);
            }
            let is_shipping = |log: &WriteLog| {
                Some(log.backlog()) != backlog || log.pending().any(|it| it.claim().is_some())
            };
            if !logs.borrow().get(&mount).is_some_and(is_shipping) {
                break;
            }
            drop(hold);
            sleep(RELEASE_TIME).await;
        }
        None
    }

    /// Waits until the store has all commits that were queued before the call. Returns `None` if
    /// shipping is blocked.
    async fn ship_backlog(&self, mount: MountId) -> Option<()> {
        let hurry = LogChange {
            mount,
            known: LogPosition::default(),
            op: Some(LogOp::Hurry(u64::MAX)),
        };
        self.queue_log_change(hurry, 0).await.ok()?;
        let mut logs = self.consensus.write_logs();
        let head = logs.borrow().get(&mount)?.header().head;
        let is_over = |log: &WriteLog| log.has_shipped(head) || log.header().blocked.is_some();
        let over = logs.wait_for(|logs| logs.get(&mount).is_none_or(is_over));
        let logs = over.await.ok()?;
        logs.get(&mount)?.has_shipped(head).then_some(())
    }
}
