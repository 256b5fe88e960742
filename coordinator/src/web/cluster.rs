//! The routes about the cluster, its nodes, mounts and ring. Like `millpond status`, they need no token to look.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use millpond_net::control::ClusterStatus;
use millpond_proto::health::{StoreHealth, StoreState};
use millpond_proto::job::JobList;
use millpond_proto::mount_report::GoneSnapshot;
use millpond_proto::process::describe_scans;
use millpond_proto::reachability::UNREACHABLE_REMEDY;
use millpond_proto::usage::UsageTables;
use millpond_proto::wire::pb;
use millpond_proto::wire::pb::cache_server::Cache as _;
use millpond_proto::wire::pb::change_node_request::Change;
use millpond_proto::wire::pb::control_server::Control as _;
use millpond_proto::wire::pb::monitor_server::Monitor as _;
use millpond_proto::{
    BlockId, ClusterView, Epoch, FileId, MemberState, MountPath, NodeId, NodeStats, Ring,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use utoipa::ToSchema;

use super::Website;
use super::caller::WebCaller;
use super::reply::{ApiError, ApiResult, PathParts, json, parse};
use crate::service::hide_credentials;

/// Number of blocks per node whose owners are looked up to estimate the shares of the ring.
const SAMPLES_PER_NODE: u64 = 2000;

/// The share of the blocks that each node owns, for the last epoch that was asked for. Building a ring takes time.
#[derive(Debug, Default)]
pub(super) struct RingShares(Mutex<Option<(Epoch, Shares)>>);

type Shares = Arc<BTreeMap<NodeId, f64>>;

/// The health and the sums of the cluster. Sums cover active and draining nodes.
#[derive(Serialize, ToSchema)]
pub(super) struct Cluster {
    /// The id of the cluster.
    cluster: String,
    /// The release of the coordinator that answers.
    release: &'static str,
    /// The version of block placement.
    epoch: u64,
    /// Bytes of a block.
    block_size: u64,
    /// True if there are no problems.
    healthy: bool,
    /// A sentence for each fault that an operator should look into.
    problems: Vec<String>,
    /// A sentence for each setting or passing state that makes the cache slow.
    advice: Vec<String>,
    coordinators: Vec<Coordinator>,
    /// Number of cache nodes, in any state.
    nodes: usize,
    /// Number of nodes that own blocks.
    serving_nodes: usize,
    /// Number of mounts.
    mounts: usize,
    /// Bytes in the memory tiers.
    memory_used: u64,
    /// Limit of the memory tiers in bytes.
    memory_capacity: u64,
    /// Bytes in the disk tiers.
    disk_used: u64,
    /// Limit of the disk tiers in bytes.
    disk_capacity: u64,
}

/// A member of the group of coordinators.
#[derive(Serialize, ToSchema)]
struct Coordinator {
    /// Its id. It is text, because JavaScript's numbers cannot hold it.
    id: String,
    /// Its gRPC address.
    address: String,
    /// True for the leader.
    leads: bool,
    /// False while it catches up.
    votes: bool,
    /// True if it does not answer.
    silent: bool,
    /// Its release; empty if unknown.
    release: String,
}

/// A cache node, as of its last heartbeat.
#[derive(Serialize, ToSchema)]
pub(super) struct Node {
    id: NodeId,
    /// The address at which it serves blocks.
    address: String,
    /// The zone; empty if the node has none.
    zone: String,
    /// Only active nodes own blocks. A cordoned node is `draining`, too.
    state: MemberState,
    /// The weight in the ring.
    weight: u32,
    /// Its release; empty if unknown.
    release: String,
    /// Milliseconds since its last heartbeat; `None` if the leader has had none.
    heartbeat_age_ms: Option<u64>,
    /// Hits of both tiers divided by all block requests; `None` before the first.
    hit_ratio: Option<f64>,
    /// A sentence that says who cannot reach the node, and why; `None` if nobody reports that.
    unreachable: Option<String>,
    stats: NodeStats,
    /// In the answer to a change: false if the node had that setting already. `None` in lists.
    changed: Option<bool>,
}

/// A store at a path of the namespace.
#[derive(Serialize, ToSchema)]
pub(super) struct Mount<'a> {
    path: &'a MountPath,
    /// The URI of the store.
    ufs: &'a str,
    /// Its options. The values of credentials are `***`.
    options: &'a BTreeMap<String, String>,
}

/// The nodes that own blocks.
#[derive(Serialize, ToSchema)]
#[schema(as = Ring)]
pub(super) struct RingOwners {
    /// The version of block placement.
    epoch: u64,
    nodes: Vec<RingNode>,
}

/// A node that owns blocks.
#[derive(Serialize, ToSchema)]
struct RingNode {
    id: NodeId,
    /// The zone; empty if the node has none.
    zone: String,
    /// The weight in the ring.
    weight: u32,
    /// The share of all blocks that it owns, estimated from 2,000 blocks per node. The shares add up to 1.
    share: f64,
}

/// `GET /cluster`: returns the health and the sums of the cluster.
pub(super) async fn overview(caller: WebCaller) -> ApiResult {
    let status = status(&caller).await?;
    let group = caller
        .service
        .coordinators(caller.as_coordinator(pb::CoordinatorsRequest {}))
        .await?
        .into_inner()
        .coordinators;
    let view = &status.view;
    let is_live = |node: NodeId| {
        view.member(node).is_some_and(|member| {
            matches!(member.state, MemberState::Active | MemberState::Draining)
        })
    };
    let live = || {
        status
            .nodes
            .iter()
            .filter(|node| is_live(node.node))
            .map(|node| &node.stats)
    };
    let coordinators = group.iter().map(|member| Coordinator {
        id: member.id.to_string(),
        address: member.addr.clone(),
        leads: member.leads,
        votes: member.votes,
        silent: member.silent,
        release: member.release.clone(),
    });
    let request = || caller.as_coordinator(pb::UsageRequest {});
    let stores: Vec<StoreHealth> = from_leader(&status, caller.service.stores(request())).await;
    let usage: UsageTables = from_leader(&status, caller.service.usage(request())).await;
    let request = caller.as_coordinator(pb::ListJobsRequest { id: 0 });
    let jobs: JobList = from_leader(&status, caller.service.list_jobs(request)).await;
    let advice = stores.iter().filter_map(|store| store.advice(true));
    let advice = advice.map(|(finding, remedy)| format!("The {finding}: {remedy}."));
    let scans = describe_scans(&usage.scanning);
    let advice = advice.chain(scans.map(|nodes| format!("Jobs wait for {nodes}.")));
    let mut problems = store_problems(&stores, &status);
    problems.extend(cluster_problems(&status, &group));
    problems.extend(data_problems(jobs, caller.may_inspect()));
    json(&Cluster {
        cluster: view.cluster.to_string(),
        release: env!("CARGO_PKG_VERSION"),
        epoch: view.epoch.0,
        block_size: view.block_size.bytes(),
        healthy: problems.is_empty(),
        problems,
        advice: advice.collect(),
        coordinators: coordinators.collect(),
        nodes: view.members.len(),
        serving_nodes: view.serving().count(),
        mounts: view.mounts.iter().len(),
        memory_used: live().map(|stats| stats.memory_used).sum(),
        memory_capacity: live().map(|stats| stats.memory_capacity).sum(),
        disk_used: live().map(|stats| stats.disk_used).sum(),
        disk_capacity: live().map(|stats| stats.disk_capacity).sum(),
    })
}

/// `GET /nodes`: returns the cache nodes with their counters.
pub(super) async fn nodes(caller: WebCaller) -> ApiResult {
    json(&node_list(&status(&caller).await?))
}

/// `POST /nodes/{id}/cordon`, `/uncordon` and `/drain`: returns the node after the change.
pub(super) async fn change_node(caller: WebCaller, path: PathParts<(String, String)>) -> ApiResult {
    let (id, action) = path?.0;
    let change = match action.as_str() {
        "cordon" => Change::Cordoned(true),
        "uncordon" => Change::Cordoned(false),
        "drain" => Change::Drained(true),
        _ => return Err(ApiError::no_route()),
    };
    let node: NodeId = id.parse().map_err(ApiError::invalid)?;
    let request = caller.change(pb::ChangeNodeRequest {
        node_id: node.0,
        change: Some(change),
    })?;
    let answer = caller.service.change_node(request).await?;
    let changed = Some(!answer.get_ref().unchanged);
    let nodes = node_list(&status(&caller).await?);
    let shown = nodes.into_iter().find(|shown| shown.id == node);
    json(&shown.map(|shown| Node { changed, ..shown }))
}

/// `GET /mounts`: returns the mount table without credentials.
pub(super) async fn mounts(caller: WebCaller) -> ApiResult {
    let status = status(&caller).await?;
    let mounts = status.view.mounts.iter().map(|mount| Mount {
        path: &mount.path,
        ufs: &mount.ufs,
        options: &mount.options,
    });
    json(&mounts.collect::<Vec<_>>())
}

/// `GET /ring`: returns the share of the blocks that each node owns.
pub(super) async fn ring(State(website): State<Website>, caller: WebCaller) -> ApiResult {
    let view = status(&caller).await?.view;
    let shares = website.ring.of(&view).await?;
    let nodes = view.serving().map(|member| {
        let share = shares.get(&member.id).copied().unwrap_or_default();
        RingNode {
            id: member.id,
            zone: member.zone.clone(),
            weight: member.weight,
            share,
        }
    });
    json(&RingOwners {
        epoch: view.epoch.0,
        nodes: nodes.collect(),
    })
}

/// Returns the leader's status without credentials. Only the leader has the nodes' counters.
async fn status(caller: &WebCaller) -> Result<ClusterStatus, ApiError> {
    let mut status = caller
        .service
        .status(caller.as_coordinator(pb::StatusRequest {}))
        .await?
        .into_inner();
    if let Some(view) = &mut status.view {
        hide_credentials(&mut view.mounts);
    }
    status.try_into().map_err(ApiError::internal)
}

/// Returns all members with their last heartbeats.
fn node_list(status: &ClusterStatus) -> Vec<Node> {
    let nodes = status.nodes.iter().filter_map(|node| {
        let member = status.view.member(node.node)?;
        Some(Node {
            id: member.id,
            address: member.addr.clone(),
            zone: member.zone.clone(),
            state: member.state,
            weight: member.weight,
            release: node.release.clone(),
            heartbeat_age_ms: node.heartbeat_age.map(|age| age.as_millis() as u64),
            hit_ratio: node.stats.hit_ratio(),
            unreachable: node.unreachable.clone(),
            stats: node.stats,
            changed: None,
        })
    });
    nodes.collect()
}

/// Returns the answer to a `call` that only a leader can answer; an empty one if there is none.
async fn from_leader<T: DeserializeOwned + Default>(
    status: &ClusterStatus,
    call: impl Future<Output = Result<tonic::Response<pb::Document>, tonic::Status>>,
) -> T {
    if status.leader.is_empty() {
        return T::default();
    }
    let answer = call.await.ok().and_then(|answer| parse(&answer).ok());
    answer.unwrap_or_default()
}

/// Returns a sentence for each of `stores` that is in trouble.
fn store_problems(stores: &[StoreHealth], status: &ClusterStatus) -> Vec<String> {
    // A user's private model goes past the cache of a sound cluster too.
    let faulty = stores
        .iter()
        .filter(|store| StoreState::FAULTS.contains(&store.state));
    let sentences = faulty.filter_map(|store| {
        let trouble = store.describe(status.clock_ms)?;
        Some(format!("The {trouble}: {}.", store.state.remedy()?))
    });
    sentences.collect()
}

/// Returns a sentence for each snapshot that is gone, and each pinned load that lacks copies. Paths
/// below mounts and the errors of stores are only for a caller who `may_inspect`.
fn data_problems(jobs: JobList, may_inspect: bool) -> Vec<String> {
    let mut problems = Vec::new();
    for gone in jobs.gone_snapshots {
        let finding = match may_inspect {
            true => gone.describe(),
            false => format!("snapshot of {} is gone", gone.mount),
        };
        problems.push(format!("The {finding}: {}.", GoneSnapshot::REMEDY));
    }
    for mut load in jobs.pinned_loads {
        if !load.is_incomplete() {
            continue;
        }
        let finding = if may_inspect {
            load.describe()
        } else {
            load.failure = None;
            format!("A pinned load: {}", load.describe_state())
        };
        problems.push(format!("{finding}: {}.", load.remedy()));
    }
    problems
}

/// Returns a sentence for each fault of coordinators and nodes.
fn cluster_problems(status: &ClusterStatus, group: &[pb::Coordinator]) -> Vec<String> {
    let mut problems = Vec::new();
    if status.leader.is_empty() {
        problems
            .push("No coordinator leads: nothing can be changed, and no job starts.".to_owned());
    }
    problems.extend(
        group
            .iter()
            .filter(|member| member.silent)
            .map(|member| format!("The coordinator at {} does not answer.", member.addr)),
    );
    if status.view.serving().next().is_none() {
        problems.push("No cache node is in service: clients read the stores directly.".to_owned());
    }
    for node in &status.nodes {
        if let Some(sentence) = &node.unreachable {
            problems.push(format!("{sentence}: {UNREACHABLE_REMEDY}."));
        }
        match status.view.member(node.node).map(|member| member.state) {
            Some(MemberState::Dead) => problems.push(format!(
                "{0} is dead: start it again, or run `millpond node rm {0}`.",
                node.node
            )),
            Some(MemberState::Active)
                if node.stats.disks_not_read + node.stats.disks_not_written > 0 =>
            {
                problems.push(format!("A disk of {} fails, and is bypassed.", node.node));
            }
            _ => {}
        }
    }
    problems
}

impl RingShares {
    /// Returns the shares in the epoch of `view`.
    async fn of(&self, view: &ClusterView) -> Result<Shares, ApiError> {
        let mut known = self.0.lock().await;
        if let Some((_, shares)) = known.as_ref().filter(|(epoch, _)| *epoch == view.epoch) {
            return Ok(Arc::clone(shares));
        }
        let (epoch, members) = (view.epoch, view.members.clone());
        let shares = tokio::task::spawn_blocking(move || {
            let ring = Ring::new(epoch, &members);
            let (samples, mut shares) = (SAMPLES_PER_NODE * ring.len() as u64, BTreeMap::new());
            for owner in
                (0..samples).filter_map(|index| ring.owner(&BlockId::new(FileId([0; 16]), index)))
            {
                *shares.entry(owner).or_default() += 1.0 / samples as f64;
            }
            Arc::new(shares)
        });
        Ok(Arc::clone(
            &known
                .insert((epoch, shares.await.map_err(ApiError::internal)?))
                .1,
        ))
    }
}
