//! Keeps what is said now apart from changes that the coordinators have lost.
//!
//! A coordinator cannot tell that its data directory was restored from a backup. It finds out from a watcher that has a
//! later view, but must not give the number of a lost mount to another store even before that.

use millpond_proto::wire::pb;
use millpond_proto::{ClusterView, ErrorKind};

use super::ControlService;
use super::rights::now_ms;
use crate::engine::ClusterOp;
use crate::failure::Failure;

impl ControlService {
    /// Makes sure that the sender of `watch` will accept this coordinator's views. Begins a new history if the watcher has a
    /// view that the group has lost.
    ///
    /// # Errors
    /// `Unavailable` if the watcher is ahead and this coordinator does not lead: it may merely lag behind.
    pub(super) async fn overtake_watcher(&self, watch: &pb::WatchRequest) -> Result<(), Failure> {
        let is_ahead = || {
            self.view().is_ok_and(|view| {
                watch.cluster_id == view.cluster.0 && watch.version > view.version
            })
        };
        if !is_ahead() {
            return Ok(());
        }
        if self.context.consensus.catch_up().await.is_err() {
            let message = "this coordinator has an earlier view than the caller, and does not lead";
            return Err(Failure::new(ErrorKind::Unavailable, message));
        }
        let now_ms = now_ms();
        if watch.version > ClusterView::first_version(now_ms / 1000) && is_ahead() {
            let message = "the caller has a view from the future: check the coordinator's clock";
            return Err(Failure::new(ErrorKind::Unavailable, message));
        }
        if is_ahead() {
            tracing::warn!(
                version = watch.version,
                "a running process has a later view, so changes were lost: a new history begins"
            );
            self.context
                .propose(ClusterOp::NewHistory { now_ms })
                .await?;
        }
        Ok(())
    }

    /// Makes sure that the next mount gets a number that no other mount ever had.
    pub(super) async fn skip_lost_mount_numbers(&self) -> Result<(), Failure> {
        if self.context.consensus.has_founded_cluster() {
            return Ok(());
        }
        let skip = ClusterOp::SkipMountNumbers { now_ms: now_ms() };
        self.context.propose(skip).await.map(drop)
    }
}
