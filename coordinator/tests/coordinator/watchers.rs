//! A test with many nodes and watchers: a change reaches all of them, and costs the coordinator little memory.
//!
//! `MILLPOND_TEST_WATCHERS=10000` (with a tenth as many nodes) gives the figures of `docs/reference/benchmarks.md`.

use std::time::{Duration, Instant};

use super::common::{self, Client, connect, csr};
use super::process::Process;
use millpond_proto::wire::pb;
use millpond_test_cluster::ManagedProcess;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Number of watchers if `MILLPOND_TEST_WATCHERS` is not set.
const FEW: usize = 300;

/// Number of streams on one connection. Coordinators allow 256.
const STREAMS: usize = 200;

/// Time limit for every step.
const PATIENCE: Duration = Duration::from_secs(120);

/// Returns the memory that the process uses, in bytes.
fn memory(process: &ManagedProcess) -> u64 {
    let status = format!("/proc/{}/status", process.pid());
    let status = std::fs::read_to_string(status).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.unwrap().trim().trim_end_matches(" kB");
    kib.parse::<u64>().unwrap() << 10
}

/// Lets a node join and become active.
async fn join_node(mut client: Client, number: usize, csr_pem: String) {
    let join = pb::JoinRequest {
        addr: format!("10.{}.{}.1:7100", number / 200, number % 200),
        weight: 100,
        capacity: 1 << 40,
        incarnation: 1,
        csr_pem,
        data_dir_id: (number as u128).to_be_bytes().to_vec(),
        ..pb::JoinRequest::default()
    };
    let joined = client.join(join).await.unwrap().into_inner();
    let beat = pb::HeartbeatRequest {
        clock_ms: 0,
        node_id: joined.node_id,
        incarnation: 1,
        ..pb::HeartbeatRequest::default()
    };
    client.heartbeat(beat).await.unwrap();
}

/// Watches the view until it has a mount, and returns the time at which it had.
async fn follow(mut client: Client, ready: tokio::sync::mpsc::Sender<()>) -> Instant {
    let mut views = client
        .watch(pb::WatchRequest {
            changes: true,
            ..pb::WatchRequest::default()
        })
        .await
        .unwrap()
        .into_inner();
    views.message().await.unwrap().unwrap();
    ready.send(()).await.unwrap();
    loop {
        let view = views.message().await.unwrap().unwrap();
        if !view.mounts.is_empty() {
            return Instant::now();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_reaches_every_watcher() {
    let text = std::env::var_os("MILLPOND_TEST_WATCHERS");
    let watchers = text
        .and_then(|text| text.to_str()?.parse().ok())
        .unwrap_or(FEW);
    let dir = tempfile::tempdir().unwrap();
    // Nobody sends heartbeats for the nodes.
    let coordinator = Process::start(dir.path(), &["--death-timeout", "1h"]);
    let addr = coordinator.listen;
    let mut client = connect(addr).await;

    let mut nodes = JoinSet::new();
    let csr_pem = csr();
    for number in 0..watchers / 10 {
        nodes.spawn(join_node(client.clone(), number, csr_pem.clone()));
        if nodes.len() >= 100 {
            nodes.join_next().await.unwrap().unwrap();
        }
    }
    nodes.join_all().await;
    let (view, _) = common::status(&mut client).await;
    assert_eq!(view.serving().count(), watchers / 10);
    let epochs = view.epoch.0;
    let alone = memory(&coordinator.running);

    let (ready, mut is_ready) = tokio::sync::mpsc::channel(watchers);
    let mut following = JoinSet::new();
    let mut shared = client.clone();
    for number in 0..watchers {
        if number % STREAMS == 0 {
            shared = connect(addr).await;
        }
        following.spawn(follow(shared.clone(), ready.clone()));
    }
    for _ in 0..watchers {
        timeout(PATIENCE, is_ready.recv()).await.unwrap().unwrap();
    }
    let watched = memory(&coordinator.running);

    let changed = Instant::now();
    client.add_mount(common::mount("/data", &[])).await.unwrap();
    let told = timeout(PATIENCE, following.join_all()).await.unwrap();
    let last = told.into_iter().max().unwrap();
    println!(
        "{watchers} watchers, {} nodes that came in {epochs} epochs: a change reaches all within {:?}; \
         the coordinator has {} MiB without watchers, {} MiB with them, {} MiB after the change",
        watchers / 10,
        last.duration_since(changed),
        alone >> 20,
        watched >> 20,
        memory(&coordinator.running) >> 20
    );
}
