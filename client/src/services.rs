//! The services of one client. Each owns its state, and uses only services above it in the table.
//!
//! | service | owns |
//! |---|---|
//! | [`ClusterService`] | the view, connections to nodes, opened stores |
//! | [`MetadataService`] | cached metadata, and the reports of changes |
//! | [`DataService`] | the local tiers, and fetches in flight |
//! | [`ReadService`] | open files and prefetching |
//! | [`ChangeService`] | files being written, renames, and their recovery after a crash |

use std::sync::Arc;
use std::time::Duration;

use crate::changing::ChangeService;
use crate::cluster::ClusterService;
use crate::data::DataService;
use crate::error::ClientError;
use crate::metadata::{MetadataService, remote_changes};
use crate::reading::ReadService;
use crate::reading::prefetch::Prefetch;
use tokio_util::sync::CancellationToken;

/// The services of one client.
#[derive(Debug)]
pub(crate) struct Services {
    pub(crate) cluster: Arc<ClusterService>,
    pub(crate) metadata: Arc<MetadataService>,
    pub(crate) data: Arc<DataService>,
    pub(crate) reading: Arc<ReadService>,
    pub(crate) changing: Arc<ChangeService>,
}

impl Services {
    /// Starts the services of a client that has joined `cluster`.
    ///
    /// # Errors
    /// The errors of [`DataService::open`].
    pub(crate) async fn start(cluster: Arc<ClusterService>) -> Result<Self, ClientError> {
        let prefetch = Arc::new(Prefetch::default());
        let learner = Arc::clone(&prefetch);
        let observer = Box::new(move |dir: &str, names| learner.note_listed(dir, names));
        let metadata = MetadataService::new(Arc::clone(&cluster), observer);
        let data = DataService::open(Arc::clone(&cluster), Arc::clone(&metadata)).await?;
        let reading = ReadService::new(
            Arc::clone(&cluster),
            Arc::clone(&metadata),
            Arc::clone(&data),
            prefetch,
        );
        if cluster.peers.is_some() {
            let follower = remote_changes::follow(Arc::downgrade(&metadata));
            cluster.tasks.start(follower);
        }
        Ok(Self {
            changing: ChangeService::new(Arc::clone(&reading)),
            cluster,
            metadata,
            data,
            reading,
        })
    }

    /// Ends the client: sends the files that were closed, then stops all tasks and closes all connections.
    /// The time for these files is limited once `hurry` is cancelled.
    pub(crate) async fn shutdown(&self, hurry: &CancellationToken) {
        // The disk tier is drained before the tasks are stopped, because its writers are tasks.
        let (cluster, disk) = (&self.cluster, self.data.disk.as_ref());
        let limit = cluster.config.deadline.min(LAST_SENDS);
        self.changing.drafts.shut_down(hurry, limit).await;
        cluster.finish_trials().await;
        if let Some(peers) = &cluster.peers {
            let flushed =
                tokio::time::timeout(LAST_NOTICES, self.metadata.announcements.flush_batches());
            let _ = tokio::join!(flushed, cluster.report_last_usage());
            // The coordinators may shut down next, which is then not reported as a failure.
            peers.watch.stop().await;
        }
        if let Some(disk) = disk {
            // With the limit for the tasks this stays below the second that callers of `shutdown` are promised.
            disk.drain(Duration::from_millis(600)).await;
        }
        cluster.tasks.stop(Duration::from_millis(300)).await;
        let snapshot = cluster.snapshot();
        for mount in snapshot.view().mounts.iter() {
            if let Some(store) = snapshot.store(mount.id)
                && let Some(volume) = store.opened().and_then(|ufs| ufs.inodes())
            {
                volume.close().await;
            }
        }
        if let Some(peers) = &cluster.peers {
            peers.client.clone().shutdown().await;
        }
        if let Some(disk) = disk {
            disk.close();
        }
    }
}

/// Longest time for telling the nodes that the last changes have ended.
const LAST_NOTICES: Duration = Duration::from_millis(100);

/// Longest time for sending closed files when the client ends.
// systemd and Kubernetes kill a process 30 s after they told it to stop.
const LAST_SENDS: Duration = Duration::from_secs(20);
