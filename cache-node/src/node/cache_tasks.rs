//! Starts the tasks that manage the cached blocks and report on them, each with the parts that it uses.

use std::sync::Arc;

use millpond_net::block_client::BlockClient;
use millpond_net::control::ControlClient;
use millpond_proto::work::NodePlan;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

use crate::config::NodeConfig;
use crate::hand_over::HandOver;
use crate::jobs::{JobHost, JobNodes, JobWorker};
use crate::memory::{self, MemoryPlan};
use crate::quotas::QuotaKeeper;
use crate::reconcile::Reconciler;
use crate::renames::BlockMover;
use crate::retention::RetentionKeeper;
use crate::server::NodeService;
use crate::snapshot_watch::SnapshotWatch;
use crate::usage::NodeReporter;

/// Starts the tasks. They run until `end` is cancelled.
pub(super) fn start(
    service: &Arc<NodeService>,
    peers: &BlockClient,
    control: &ControlClient,
    plan: watch::Sender<NodePlan>,
    config: &NodeConfig,
    tasks: &TaskTracker,
    end: &CancellationToken,
) {
    let warming = service.blocks();
    let tier = MemoryPlan::new(config.memory).tier;
    tasks.spawn(end.clone().run_until_cancelled_owned(async move {
        warming.warmed_up().await;
        let blocks = warming.store.stats().disk_blocks;
        info!(blocks, "the cached files are known");
        memory::limit_blocks(&warming.store, &warming.quotas, tier).await;
    }));
    let quotas = QuotaKeeper {
        quotas: Arc::clone(&service.quotas),
        view: Arc::clone(&service.view),
        me: service.me,
        store: service.store.clone(),
        dir: config.data_dir.clone(),
    };
    tasks.spawn(quotas.run(end.child_token()));
    let retention = RetentionKeeper {
        me: service.me,
        blocks: service.blocks(),
        pins: service.pins.clone(),
        dir: config.data_dir.clone(),
    };
    tasks.spawn(retention.run(end.child_token()));
    tasks.spawn(reconciler(service, peers).run(end.child_token()));
    let mover = BlockMover {
        blocks: service.blocks(),
        renames: service.renames.clone(),
        metadata: Arc::clone(&service.metadata),
        ufs: Arc::clone(&service.ufs),
        peers: peers.clone(),
    };
    tasks.spawn(mover.run(end.child_token()));
    // Slower than a drain, for which somebody waits.
    let (rate, crosses_zones) = (config.drain_rate.0 / 2, config.cross_zone_fills);
    let hand_over = HandOver::new(Arc::clone(service), peers.clone(), rate, crosses_zones);
    tasks.spawn(hand_over.run(end.child_token()));
    let snapshots = SnapshotWatch {
        me: service.me,
        view: Arc::clone(&service.view),
        ufs: Arc::clone(&service.ufs),
        gone: Arc::default(),
    };
    let host = JobHost {
        me: service.me,
        view: Arc::clone(&service.view),
        pins: service.pins.clone(),
        ufs: Arc::clone(&service.ufs),
        lists: service.lists.clone(),
        quotas: Arc::clone(&service.quotas),
        gone_snapshots: Arc::clone(&snapshots.gone),
    };
    tasks.spawn(snapshots.run(end.child_token()));
    let jobs = JobWorker::new(host, peers.clone(), control.clone(), plan, config.clone());
    tasks.spawn(jobs.run(end.child_token()));
    if let Some(node) = service.ufs.write_back.clone() {
        let hooks = Arc::clone(service);
        tasks.spawn(end.clone().run_until_cancelled_owned(node.run(hooks)));
    }
    let reporter = NodeReporter {
        me: service.me,
        view: Arc::clone(&service.view),
        usage: service.usage.clone(),
        ufs: Arc::clone(&service.ufs),
        store: service.store.clone(),
        peers: peers.clone(),
        control: control.clone(),
    };
    tasks.spawn(reporter.run(end.child_token()));
}

/// Returns the task that keeps the cached files of `service` in line with their stores.
pub(crate) fn reconciler(service: &NodeService, peers: &BlockClient) -> Reconciler {
    Reconciler {
        blocks: service.blocks(),
        renames: service.renames.clone(),
        metadata: Arc::clone(&service.metadata),
        ufs: Arc::clone(&service.ufs),
        nodes: JobNodes::new(peers.clone(), Arc::clone(&service.view)),
        released: Mutex::default(),
    }
}
