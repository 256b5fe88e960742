//! The `millpond status` command: the state of a cluster, or of a mount on this host.

mod memory;
mod mount;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use comfy_table::Table;
use millpond_net::NetError;
use millpond_net::control::{ClusterStatus, ControlClient, NodeStatus};
use millpond_proto::cached::Percent;
use millpond_proto::health::{StoreHealth, StoreState};
use millpond_proto::mount_report::{GoneSnapshot, QuotaUse};
use millpond_proto::pinned_load::{LoadState, PinnedLoad};
use millpond_proto::process::describe_scans;
use millpond_proto::reachability::UNREACHABLE_REMEDY;
use millpond_proto::usage::{Usage, UsageRow};
use millpond_proto::wire::pb;
use millpond_proto::{Member, MemberState, NodeId, NodeStats};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::connect::ClusterArgs;
use crate::coordinators;
use crate::erasure::{self, DiskFlags};
use crate::mounts::MountRow;
use crate::output::{self, PrintArgs, human};

/// Show the state of the cluster, or of a mount or erasure-coded store on this host
///
/// Without an argument, it shows the coordinators, the cache nodes, the cluster mounts and the
/// health of their stores. It also shows the epoch, which is the version number of the cluster's
/// membership.
///
/// For a mount on this host, it shows the settings, the memory usage, and features that do not
/// work.
///
/// For ec://NAME, it shows the disks, and how many more of them may fail.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond status
  millpond status --coordinator 10.0.0.1:7000 -o json
  millpond status ec://pond
  millpond status /mnt/data")]
pub(crate) struct StatusArgs {
    /// Mount point, any path on a mount of this host, or ec://NAME
    dir: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    output: PrintArgs,
    #[command(flatten)]
    disks: DiskFlags,
}

/// Longest wait for the usage of the cluster, which only a leader has.
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that coordinators have to elect a leader, before its absence is an error.
// Commands do not know `--patience`. With its largest value, an election begins after 13 s.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(25);

/// Time without a heartbeat after which a live node is shown as silent, in milliseconds: three heartbeats.
const SILENT_MS: u64 = 3000;

/// The JSON output for a cluster.
#[derive(Debug, Serialize)]
struct ClusterReport {
    cluster: String,
    version: u64,
    epoch: u64,
    block_size: u64,
    leader: String,
    coordinators: Vec<coordinators::CoordinatorRow>,
    nodes: Vec<NodeRow>,
    mounts: Vec<MountRow>,
    /// Paths of the mounts whose clients get the last known state, because the store is down.
    stale_mounts: Vec<String>,
    /// Names of the clients that cache no metadata now, because they have held up writers.
    suspended_clients: Vec<String>,
    /// The nodes that scan their disks after a start.
    #[serde(serialize_with = "as_names")]
    scanning_nodes: Vec<NodeId>,
    /// The state of the store of each mount; empty if no leader has told it.
    stores: Vec<StoreHealth>,
    /// The loads that stand until they are unpinned, with their cached bytes.
    pinned_loads: Vec<PinnedLoad>,
    /// The cluster mounts with a `cache_quota`, and its use.
    quotas: Vec<QuotaUse>,
    /// The cluster mounts whose snapshots are gone.
    gone_snapshots: Vec<GoneSnapshot>,
    /// True if no leader has answered, so that the seven lists above may lack troubles.
    incomplete: bool,
    /// The coordinator's clock, in Unix milliseconds.
    #[serde(skip)]
    now_ms: u64,
}

/// Writes `nodes` by the names that their rows have.
fn as_names<S: serde::Serializer>(nodes: &[NodeId], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(nodes.iter().map(NodeId::to_string))
}

/// A cache node, as it is printed.
#[derive(Debug, Serialize)]
pub(crate) struct NodeRow {
    node: String,
    state: MemberState,
    addr: String,
    admin: String,
    zone: String,
    weight: u32,
    capacity: u64,
    used: u64,
    hit_ratio: Option<f64>,
    heartbeat_age_ms: Option<u64>,
    stats: Option<NodeStats>,
    /// True if the node's memory, and not its disk, keeps it from caching more files.
    limited_by_memory: bool,
    /// A sentence that says who cannot reach the node, and why.
    unreachable: Option<String>,
    version: String,
}

/// Runs `millpond status`.
pub(crate) async fn run(args: StatusArgs) -> anyhow::Result<()> {
    let target = args.dir.as_ref().and_then(|dir| dir.to_str());
    if let Some(uri) = target.filter(|text| erasure::is_uri(text)) {
        return erasure::status(uri, &args.disks, args.output).await;
    }
    erasure::refuse_flags(&args.disks)?;
    if let Some(dir) = &args.dir {
        return mount::show(dir, args.output);
    }
    let control = args.cluster.control()?;
    let coordinators = group_after_election(&control).await?;
    let status = control.status().await?;
    let view = &status.view;
    // Only a leader has these tables, and the rest is worth showing without one.
    let (usage, stores, jobs) = match is_led(&coordinators) {
        true => tokio::join!(
            if_answered(control.usage()),
            if_answered(control.store_health()),
            if_answered(control.jobs(None))
        ),
        false => (None, None, None),
    };
    let incomplete = usage.is_none() || stores.is_none() || jobs.is_none();
    let usage = usage.unwrap_or_default();
    let jobs = jobs.unwrap_or_default();
    let report = ClusterReport {
        cluster: view.cluster.to_string(),
        version: view.version,
        epoch: view.epoch.0,
        block_size: view.block_size.bytes(),
        leader: status.leader.clone(),
        coordinators: coordinators.into_iter().map(Into::into).collect(),
        nodes: NodeRow::all(&status),
        mounts: view.mounts.iter().map(MountRow::new).collect(),
        stale_mounts: names_where(usage.mounts, |now| now.stale_answers > 0),
        suspended_clients: names_where(usage.clients, |now| now.suspended_seconds > 0),
        scanning_nodes: usage.scanning,
        stores: stores.unwrap_or_default(),
        pinned_loads: jobs.pinned_loads,
        quotas: jobs.quotas,
        gone_snapshots: jobs.gone_snapshots,
        incomplete,
        now_ms: status.clock_ms,
    };
    if args.output.is_json() {
        return output::json(&report);
    }
    report.print()
}

/// Returns the table that `call` asks for, which is empty if it is refused; `None` without an answer.
async fn if_answered<T: Default>(call: impl Future<Output = Result<T, NetError>>) -> Option<T> {
    match timeout(USAGE_TIMEOUT, call).await.ok()? {
        Err(error) if error.kind().is_transient() => None,
        answer => Some(answer.unwrap_or_default()),
    }
}

fn is_led(group: &[pb::Coordinator]) -> bool {
    group.iter().any(|one| one.leads && !one.silent)
}

/// Lists the coordinators. If enough of them answer to elect a leader, waits until they have.
async fn group_after_election(control: &ControlClient) -> Result<Vec<pb::Coordinator>, NetError> {
    let start = Instant::now();
    loop {
        let group = control.coordinators().await?;
        let voters = || group.iter().filter(|one| one.votes);
        let can_elect = 2 * voters().filter(|one| !one.silent).count() > voters().count();
        if is_led(&group) || !can_elect || start.elapsed() >= ELECTION_TIMEOUT {
            return Ok(group);
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the names of the `rows` whose present growth fulfils `condition`.
fn names_where(rows: Vec<UsageRow>, condition: impl Fn(&Usage) -> bool) -> Vec<String> {
    let rows = rows.into_iter().filter(|row| condition(&row.per_minute));
    rows.map(|row| row.name).collect()
}

/// Returns the cluster's status once a coordinator leads.
///
/// # Errors
/// If no leader is elected in time.
// Without a leader, the status may lack acknowledged changes.
pub(crate) async fn status_with_leader(control: &ControlClient) -> anyhow::Result<ClusterStatus> {
    let start = Instant::now();
    loop {
        let status = control.status().await?;
        if !status.leader.is_empty() {
            return Ok(status);
        }
        // Viewers are not told the leader's address, so it is empty for them.
        let group = control.coordinators().await?;
        if is_led(&group) {
            // Asked again, because the first answer may be older than the election.
            return Ok(control.status().await?);
        }
        if start.elapsed() >= ELECTION_TIMEOUT {
            anyhow::bail!(
                "no coordinator leads, so the mount table may be out of date: start the coordinators that \
                 `millpond coordinators ls` shows as dead (`millpond status` shows the last known state)"
            );
        }
        sleep(Duration::from_millis(200)).await;
    }
}

impl NodeRow {
    /// Returns a row for each node of the cluster.
    pub(crate) fn all(status: &ClusterStatus) -> Vec<Self> {
        let row = |member: &Member| {
            let node = status.nodes.iter().find(|n| n.node == member.id);
            Self::new(member, node)
        };
        status.view.members.iter().map(row).collect()
    }

    /// Returns a table of the nodes.
    pub(crate) fn table(rows: &[Self]) -> Table {
        let mut table = output::table(&[
            "node",
            "state",
            "address",
            "zone",
            ">weight",
            ">capacity",
            ">used",
            ">hits",
            "disk",
            ">scrub",
            ">heard",
            "version",
        ]);
        table.add_rows(rows.iter().map(Self::cells));
        table
    }

    /// Combines the member's place in the cluster with the counters that it last sent.
    fn new(member: &Member, status: Option<&NodeStatus>) -> Self {
        let heartbeat_age = status.and_then(|status| status.heartbeat_age);
        // Without a heartbeat, all counters are zero, which would look like an empty node.
        let stats = heartbeat_age.and(status).map(|status| status.stats);
        Self {
            node: member.id.to_string(),
            state: member.state,
            addr: member.addr.clone(),
            admin: member.admin.clone(),
            zone: member.zone.clone(),
            weight: member.weight,
            capacity: member.capacity,
            used: stats.map_or(0, |s| s.used()),
            hit_ratio: stats.and_then(|s| s.hit_ratio()),
            heartbeat_age_ms: heartbeat_age.map(|age| age.as_millis() as u64),
            stats,
            limited_by_memory: stats
                .as_ref()
                .is_some_and(millpond_cache_node::memory::limits_disks),
            unreachable: status.and_then(|status| status.unreachable.clone()),
            version: status.map_or_else(String::new, |status| status.release.clone()),
        }
    }

    /// Returns the node's state, with the progress of a drain or a hand-over.
    fn state_and_progress(&self) -> String {
        let has_blocks_left = self.stats.is_some_and(|it| it.drain_left > 0);
        let name = match self.state {
            MemberState::Draining if !has_blocks_left => "cordoned".to_owned(),
            state => state.name().to_owned(),
        };
        // Dead and departed nodes send no heartbeats, so they are not called silent.
        let is_live = matches!(
            self.state,
            MemberState::Joining | MemberState::Active | MemberState::Draining
        );
        match self.stats {
            _ if is_live && self.heartbeat_age_ms.is_some_and(|age| age >= SILENT_MS) => {
                format!("{name}, silent")
            }
            _ if self.unreachable.is_some() => format!("{name}, unreachable"),
            Some(NodeStats { drain_left, .. }) if is_live && drain_left > 0 => match self.state {
                MemberState::Active => format!("{name}, {drain_left} blocks to move"),
                _ => format!("{name}, {drain_left} blocks left"),
            },
            _ => name,
        }
    }

    /// Returns the table cells of the node.
    fn cells(&self) -> [String; 12] {
        let percent = |ratio: f64| format!("{:.1} %", ratio * 100.0);
        let seconds = |ms: u64| format!("{:.1} s", ms as f64 / 1000.0);
        let dash = || "-".to_owned();
        [
            self.node.clone(),
            self.state_and_progress(),
            self.addr.clone(),
            self.zone.clone(),
            self.weight.to_string(),
            human(self.capacity),
            self.stats.map_or_else(dash, |_| human(self.used)),
            self.hit_ratio.map_or_else(dash, percent),
            self.stats.map_or_else(dash, disk_health),
            self.stats.map_or_else(dash, scrub_progress),
            self.heartbeat_age_ms.map_or_else(dash, seconds),
            output::or_dash(&self.version),
        ]
    }
}

impl ClusterReport {
    /// Prints the state of the cluster as text.
    fn print(&self) -> anyhow::Result<()> {
        output::line(format!(
            "cluster {}  epoch {}  block size {}  leader {}",
            self.cluster,
            self.epoch,
            human(self.block_size),
            output::or_dash(&self.leader),
        ))?;
        if !self
            .coordinators
            .iter()
            .any(coordinators::CoordinatorRow::is_leader)
        {
            output::line(
                "No coordinator leads, because fewer than a majority answer in time. The state below may be out of date.",
            )?;
        }
        output::line("")?;
        output::line(coordinators::CoordinatorRow::table(&self.coordinators).trim_fmt())?;
        output::line("")?;
        output::line(NodeRow::table(&self.nodes).trim_fmt())?;
        for sentence in self
            .nodes
            .iter()
            .filter_map(|node| node.unreachable.as_ref())
        {
            output::line(format!(
                "{}: {UNREACHABLE_REMEDY}.",
                output::printable(sentence)
            ))?;
        }
        if let Some(nodes) = describe_scans(&self.scanning_nodes) {
            output::line(format!("Jobs wait for {nodes}."))?;
        }
        let limited = self.nodes.iter().filter(|row| row.limited_by_memory);
        let limited: Vec<_> = limited.map(|row| row.node.as_str()).collect();
        if !limited.is_empty() {
            output::line(format!(
                "Memory, and not the disk, limits the number of cached files at {}: raise --memory there.",
                limited.join(", ")
            ))?;
        }
        output::line("")?;
        output::line(MountRow::table(&self.mounts).trim_fmt())?;
        self.print_stores()?;
        for gone in &self.gone_snapshots {
            let sentence = format!("The {}: {}.", gone.describe(), GoneSnapshot::REMEDY);
            output::line(output::printable(&sentence))?;
        }
        for quota in &self.quotas {
            output::line(output::printable(&format!(
                "Quota of {}: {} of {} used ({}).",
                quota.mount,
                human(quota.used_bytes),
                human(quota.quota_bytes),
                Percent::of(quota.used_bytes, quota.quota_bytes),
            )))?;
        }
        self.print_pinned_loads()?;
        if self.incomplete {
            output::line(
                "No leader has answered, so the health of stores and clients is unknown.",
            )?;
        }
        for client in &self.suspended_clients {
            output::line(format!(
                "The client {} is late again and again, which holds up writers, and caches no metadata for now: give its host more CPU time.",
                output::printable(client)
            ))?;
        }
        for path in &self.stale_mounts {
            output::line(format!(
                "The store of {path} cannot be reached: cached files are served in their last known version (stale_if_error)."
            ))?;
        }
        Ok(())
    }

    /// Prints how many pinned loads are complete, and the state of each other one.
    fn print_pinned_loads(&self) -> anyhow::Result<()> {
        let loads = &self.pinned_loads;
        let others = Vec::from_iter(loads.iter().filter(|it| it.state != LoadState::Complete));
        if !loads.is_empty() {
            let complete = loads.len() - others.len();
            output::line(format!(
                "Pinned loads: {complete} of {} complete.",
                loads.len()
            ))?;
        }
        for load in others {
            let sentence = match load.is_incomplete() {
                true => format!("{}: {}.", load.describe(), load.remedy()),
                false => format!("{}.", load.describe()),
            };
            output::line(output::printable(&sentence))?;
        }
        Ok(())
    }

    /// Prints how many stores are in each state, and the trouble of each.
    fn print_stores(&self) -> anyhow::Result<()> {
        let counts = StoreState::ALL.into_iter().rev().filter_map(|state| {
            let count = self.stores.iter().filter(|it| it.state == state).count();
            (count > 0).then(|| format!("{count} {}", state.name()))
        });
        let counts: Vec<_> = counts.collect();
        if !counts.is_empty() {
            output::line(format!("\nStores: {}.", counts.join(", ")))?;
        }
        print_troubles(&self.stores, self.now_ms, true)
    }
}

/// Prints what is wrong with each of `stores` at `now_ms`, the remedy, and the last error.
fn print_troubles(stores: &[StoreHealth], now_ms: u64, is_in_cluster: bool) -> anyhow::Result<()> {
    for store in stores {
        if let Some((finding, remedy)) = store.advice(is_in_cluster) {
            let sentence = format!("The {finding}: {remedy}.");
            output::line(output::printable(&sentence))?;
        }
        let (Some(trouble), Some(remedy)) = (store.describe(now_ms), store.state.remedy()) else {
            continue;
        };
        output::line(format!("The {}: {remedy}.", output::printable(&trouble)))?;
        let error = store.last_error.as_deref().unwrap_or_default();
        output::line(format!("  Last error: {}", output::printable(error)))?;
    }
    Ok(())
}

/// Describes the health of a node's disks.
fn disk_health(stats: NodeStats) -> String {
    let text = match (stats.disks_not_read > 0, stats.disks_not_written > 0) {
        _ if stats.disk_capacity == 0 => "-",
        (false, false) if stats.disks_full > 0 => "full",
        (false, false) => "ok",
        (false, true) => "not written",
        (true, false) => "not read",
        (true, true) => "out",
    };
    text.to_owned()
}

/// Returns the progress of the disk scrub, and the number of bad blocks that it found.
fn scrub_progress(stats: NodeStats) -> String {
    let progress = match (stats.scrub_permille, stats.scrub_passes) {
        (0, 0) => "-".to_owned(),
        (0, _) => "done".to_owned(),
        (permille, _) => format!("{:.0} %", permille as f64 / 10.0),
    };
    match stats.scrub_bad_blocks {
        0 => progress,
        bad => format!("{progress}, {bad} bad"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_health_and_scrub_progress_are_described() {
        let none = NodeStats::default();
        let well = NodeStats {
            disk_capacity: 1,
            ..none
        };
        let full = NodeStats {
            disks_not_written: 1,
            scrub_permille: 123,
            ..well
        };
        let out = NodeStats {
            disks_not_read: 1,
            scrub_passes: 1,
            scrub_bad_blocks: 2,
            ..full
        };
        let all = [none, well, full, out];
        assert_eq!(all.map(disk_health), ["-", "ok", "not written", "out"]);
        assert_eq!(all.map(scrub_progress), ["-", "-", "12 %", "12 %, 2 bad"]);
        let between = NodeStats {
            scrub_permille: 0,
            ..out
        };
        assert_eq!(scrub_progress(between), "done, 2 bad");
    }
}
