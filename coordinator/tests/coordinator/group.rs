//! Tests of groups of real coordinator processes: kills, restarts, new members, and coordinators with another secret.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::common::{self, PATIENCE};
use millpond_net::control::{ClusterStatus, ControlClient, ControlConfig};
use millpond_net::tls::KeyRequest;
use millpond_proto::wire::pb;
use millpond_proto::wire::pb::group_client::GroupClient;
use millpond_proto::{ClusterView, ErrorKind, MountPath, NodeId};
use millpond_test_cluster::{Binaries, CoordinatorGroup, CoordinatorPlace, ManagedProcess};
use tempfile::TempDir;
use tokio_util::task::TaskTracker;

/// Coordinator processes with one secret. They restart without `--peers`, unless a test gives it.
pub(crate) struct Group {
    running: CoordinatorGroup,
    /// The addresses of the members, and a spare one.
    pub(crate) addrs: Vec<String>,
    pub(crate) dir: TempDir,
}

impl Group {
    /// Starts `n` coordinators at the same time: none is ready before all run.
    pub(crate) fn start(n: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let binaries = Binaries::beside(env!("CARGO_BIN_EXE_coordinator"));
        let places = CoordinatorPlace::on_loopback(n + 1, dir.path());
        let running =
            CoordinatorGroup::new(&binaries, dir.path(), places, &["--admin", "none"]).unwrap();
        let addrs = running.addrs();
        let peers = addrs[..n].join(",");
        let mut group = Self {
            running,
            addrs,
            dir,
        };
        for i in 0..n {
            group.spawn_with(i, &["--peers", &peers]);
        }
        (0..n).for_each(|i| group.wait_ready(i).unwrap());
        group
    }

    /// Returns the command that starts coordinator `i` with `args` and the usual log level.
    pub(crate) fn command_with(&self, i: usize, args: &[&str]) -> Command {
        let mut command = self.command(i);
        command.args(args).env_remove("MILLPOND_LOG");
        command
    }

    /// Starts coordinator `i` with `args`, without waiting for it.
    pub(crate) fn spawn_with(&mut self, i: usize, args: &[&str]) -> &mut ManagedProcess {
        let command = self.command_with(i, args);
        self.spawn(i, command).unwrap()
    }

    /// Starts coordinator `i` with `args`, and waits until it serves.
    pub(crate) fn restart_with(&mut self, i: usize, args: &[&str]) {
        self.spawn_with(i, args).wait_ready(PATIENCE).unwrap();
    }

    /// Returns a client that knows all coordinators, and retries.
    pub(crate) fn client(&self) -> ControlClient {
        let config = ControlConfig {
            patience: PATIENCE,
            ..ControlConfig::default()
        };
        ControlClient::with_access(self.addrs.clone(), config, Default::default()).unwrap()
    }
}

impl Deref for Group {
    type Target = CoordinatorGroup;

    fn deref(&self) -> &CoordinatorGroup {
        &self.running
    }
}

impl DerefMut for Group {
    fn deref_mut(&mut self) -> &mut CoordinatorGroup {
        &mut self.running
    }
}

/// Lists the coordinators until `wanted` returns `true`. `what` names the condition in the failure.
pub(crate) async fn group_where(
    client: &ControlClient,
    what: &str,
    wanted: impl Fn(&[pb::Coordinator]) -> bool,
) -> Vec<pb::Coordinator> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let group = client.coordinators().await.unwrap();
        if wanted(&group) {
            return group;
        }
        assert!(Instant::now() < deadline, "not {what}: {group:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the cluster's status from a leader.
pub(crate) async fn fresh_status(client: &ControlClient) -> ClusterStatus {
    let deadline = Instant::now() + PATIENCE;
    loop {
        // A coordinator that does not lead answers without the name of a leader.
        match client.status().await {
            Ok(status) if !status.leader.is_empty() => return status,
            other => assert!(Instant::now() < deadline, "no leader: {other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Adds a mount at `path`, and returns once that is acknowledged.
pub(crate) async fn add_mount(client: &ControlClient, path: &str) -> MountPath {
    let path = MountPath::parse(path).unwrap();
    let added = client.add_mount(&path, "s3://bucket", BTreeMap::new(), Default::default());
    // The client retries. If the answer to its first request was lost, the mount exists already.
    if let Err(error) = added.await {
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    }
    path
}

fn leader(group: &[pb::Coordinator]) -> Option<&pb::Coordinator> {
    group.iter().find(|member| member.leads)
}

/// Acknowledged changes: for each mount whether it exists, and for each node its last incarnation.
#[derive(Debug, Default)]
struct AcknowledgedChanges {
    mounts: BTreeMap<String, bool>,
    nodes: BTreeMap<NodeId, u64>,
}

impl AcknowledgedChanges {
    /// Lists the acknowledged changes that `view` lacks.
    fn lost_in(&self, view: &ClusterView) -> Vec<String> {
        let is_there = |path: &str| view.mounts.iter().any(|m| m.path.as_str() == path);
        let mounts = self
            .mounts
            .iter()
            .filter(|(path, there)| is_there(path) != **there);
        let incarnation = |node: &NodeId| view.member(*node).map_or(0, |m| m.incarnation);
        let nodes = self
            .nodes
            .iter()
            .filter(|(node, at)| incarnation(node) < **at);
        let mounts = mounts.map(|(path, there)| format!("{path}: {there}"));
        mounts
            .chain(nodes.map(|(node, at)| format!("{node}: {at}")))
            .collect()
    }
}

/// Number of mounts that exist at a time, and number of nodes.
const MOUNTS: u64 = 50;
const NODES: u64 = 10;

/// Adds and removes mounts, and lets nodes join, until `stop` is set.
async fn change(client: ControlClient, round: u64, stop: Arc<AtomicBool>) -> AcknowledgedChanges {
    let mut acknowledged = AcknowledgedChanges::default();
    let key = KeyRequest::generate().unwrap();
    let path = |n| MountPath::parse(&format!("/r{round}/m{n}")).unwrap();
    for n in 0_u64.. {
        let new = path(n);
        let added = client.add_mount(&new, "s3://bucket", BTreeMap::new(), Default::default());
        if added.await.is_ok() {
            acknowledged.mounts.insert(new.to_string(), true);
        }
        if let Some(old) = n.checked_sub(MOUNTS).map(path)
            && acknowledged.mounts.remove(old.as_str()).is_some()
            && client.remove_mount(&old).await.is_ok()
        {
            acknowledged.mounts.insert(old.to_string(), false);
        }
        let incarnation = round << 32 | n;
        let join = pb::JoinRequest {
            cluster_id: Vec::new(),
            node_id: 0,
            addr: format!("10.0.0.{}:7100", n % NODES),
            admin: String::new(),
            zone: String::new(),
            weight: 100,
            capacity: 0,
            incarnation,
            csr_pem: key.csr_pem.clone(),
            data_dir_id: vec![(n % NODES) as u8; 16],
        };
        if let Ok(joined) = client.join(&join).await {
            acknowledged.nodes.insert(joined.node, incarnation);
        }
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
    acknowledged
}

/// Returns how long coordinators are killed, from `MILLPOND_TEST_KILL_SECONDS`. There are at least three rounds.
fn kill_time() -> Duration {
    let text = std::env::var_os("MILLPOND_TEST_KILL_SECONDS");
    let seconds = text.and_then(|text| text.to_str()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_keeps_acknowledged_changes_when_coordinators_are_killed() {
    let mut group = Group::start(3);
    let client = group.client();
    let tasks = TaskTracker::new();
    let mut cluster = None;
    let mut repaired = Vec::new();
    let began = Instant::now();
    for round in 1.. {
        let stop = Arc::new(AtomicBool::new(false));
        let changing = tasks.spawn(change(client.clone(), round, Arc::clone(&stop)));
        let members = group_where(&client, "led", |g| leader(g).is_some()).await;
        let victim = match round % 3 {
            // First a follower, then leaders.
            1 => members.iter().find(|m| !m.leads).unwrap().addr.clone(),
            _ => leader(&members).unwrap().addr.clone(),
        };
        let victim = group.index_at(&victim).unwrap();
        group.kill(victim);
        // Another coordinator leads, and accepts changes.
        let killed = Instant::now();
        add_mount(&client, &format!("/after{round}")).await;
        repaired.push(killed.elapsed());
        stop.store(true, Ordering::Relaxed);
        let acknowledged = changing.await.unwrap();
        group.restart_with(victim, &[]);

        let status = fresh_status(&client).await;
        let known = *cluster.get_or_insert(status.view.cluster);
        assert_eq!(known, status.view.cluster);
        let lost = acknowledged.lost_in(&status.view);
        assert!(lost.is_empty(), "round {round}: {lost:?}");
        if round >= 3 && began.elapsed() >= kill_time() {
            break;
        }
        // The next round expects a group without them.
        for (path, _) in acknowledged.mounts.iter().filter(|(_, there)| **there) {
            let path = MountPath::parse(path).unwrap();
            drop(client.remove_mount(&path).await);
        }
    }
    repaired.sort_unstable();
    println!(
        "{} coordinators killed; changes were taken again after {:?}, at most {:?}",
        repaired.len(),
        repaired[repaired.len() / 2],
        repaired[repaired.len() - 1]
    );
    // Each coordinator alone knows everything, because it forwards the question to the leader.
    let all = fresh_status(&client).await.view;
    for addr in &group.addrs[..3] {
        let one = ControlClient::new(vec![addr.clone()]).unwrap();
        let view = fresh_status(&one).await.view;
        assert_eq!(view.mounts, all.mounts, "{addr}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coordinators_enter_lead_and_leave_and_need_the_secret() {
    let mut group = Group::start(1);
    let client = group.client();
    let mount = MountPath::parse("/data").unwrap();
    let options = [("secret_access_key".to_owned(), "hush".to_owned())];
    let added = client.add_mount(&mount, "s3://bucket", options.into(), Default::default());
    added.await.unwrap();

    // The second waits until it is added. Both sign with the same authority.
    let first = group.addrs[0].clone();
    group.spawn_with(1, &["--wait"]);
    let added = async {
        while client.add_coordinator(&group.addrs[1]).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(PATIENCE, added).await.unwrap();
    group.wait_ready(1).unwrap();
    let members = group_where(&client, "two voters", |g| {
        g.iter().filter(|m| m.votes).count() == 2
    })
    .await;
    let other = members.iter().find(|m| m.addr == group.addrs[1]).unwrap();
    let certified = |addr: &str| {
        let one = ControlClient::new(vec![addr.to_owned()]).unwrap();
        async move { one.certify(&common::csr()).await.unwrap() }
    };
    let (a, b) = (certified(&first).await, certified(&other.addr).await);
    assert_eq!(a.ca_pem, b.ca_pem);

    // The second leads after a transfer.
    let after = client.transfer_lead(other.id).await.unwrap();
    assert_eq!(leader(&after).unwrap().id, other.id);
    group_where(&client, "led by the second", |g| {
        leader(g).is_some_and(|l| l.id == other.id)
    })
    .await;

    // The first is removed. The second has all changes.
    let left = client
        .remove_coordinator(members[0].id.min(members[1].id))
        .await
        .unwrap();
    assert_eq!(left.len(), 1);
    group.kill(0);
    let status = fresh_status(&client).await;
    assert!(status.view.mounts.at(&mount).is_some());
    let last = client.remove_coordinator(other.id).await.unwrap_err();
    assert_eq!(last.kind(), ErrorKind::Invalid, "{last}");
    let unknown = client.remove_coordinator(77).await.unwrap_err();
    assert_eq!(unknown.kind(), ErrorKind::NotFound, "{unknown}");

    // Nobody without the secret takes part, neither in plain text nor with another secret.
    let clear = format!("http://{}", group.addrs[1]);
    let mut stranger = GroupClient::connect(clear).await.unwrap();
    let refused = stranger.lead(pb::LeadRequest {}).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied);
    group.change_secret("other", &"another-".repeat(8)).unwrap();
    // Its log is sealed with the group's secret.
    std::fs::remove_dir_all(group.data_dir(0)).unwrap();
    let member = group.addrs[1].clone();
    let stranger = group.spawn_with(0, &["--join", &member]);
    let refusal = stranger
        .wait_for_log("not in the group yet", 1, PATIENCE)
        .unwrap();
    assert!(refusal.contains(&group.addrs[1]), "{refusal}");
    let members = client.coordinators().await.unwrap();
    assert_eq!(members.len(), 1, "{members:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_secret_can_be_changed_while_the_group_works() {
    let mut group = Group::start(3);
    let client = group.client();
    let mut mounts = 0;
    let mut works = async || {
        mounts += 1;
        add_mount(&client, &format!("/m{mounts}")).await;
        let status = fresh_status(&client).await;
        assert_eq!(status.view.mounts.iter().count(), mounts);
    };
    works().await;
    let old = group.secret_file.as_ref().unwrap().display().to_string();
    group.change_secret("new", &"another-".repeat(8)).unwrap();
    // In turn, coordinators know only the old secret, both, and only the new one.
    for with_old in [&["--old-secret-file", &old][..], &[]] {
        for i in 0..3 {
            group.kill(i);
            group.restart_with(i, with_old);
            group_where(&client, "led", |g| leader(g).is_some()).await;
            works().await;
        }
    }

    // The old secret opens nothing any more.
    group.kill(0);
    group.secret_file = Some(old.into());
    let refused = group.spawn_with(0, &[]);
    assert!(refused.wait_ready(PATIENCE).is_err() && !refused.is_running());
}
