//! The blocks that stay cached while nodes come, go or starve.

use std::sync::Arc;
use std::time::Duration;

use millpond_cache_node::drain::Drain;
use millpond_proto::{MemberState, MountPath};

use super::cluster::{CLIENTS, SimulatedCluster, TRANSFER_RATE};
use super::faults::READER;
use super::host::HostState;
use crate::ClientConfig;
use crate::tests::node::BLOCK;
use crate::tests::read_costs::files::safetensors;
use crate::tests::{pattern, small};

const FILES: u64 = 8;
const SIZE: u64 = 4 * BLOCK;

fn path_of(file: u64) -> String {
    format!("/data/{file}/f")
}

/// Returns a cluster whose nodes have all files, and whose reader has seen none.
fn loaded_cluster() -> SimulatedCluster {
    // Near its deadline, a read would need no budget.
    let config = ClientConfig {
        deadline: Duration::from_secs(120),
        ..small()
    };
    let mut cluster = SimulatedCluster::start_with(6, &[], &config);
    for host in cluster.hosts.values() {
        if let Some((service, _)) = &host.node {
            service.pins.replace(&[MountPath::parse("/data").unwrap()]);
        }
    }
    for file in 0..FILES {
        cluster.store.put(&path_of(file)[6..], pattern(file, SIZE));
        let loader = cluster.programs[0].fs.clone();
        let loading = async move { loader.load(&path_of(file), |_| {}).await.unwrap() };
        cluster.call(CLIENTS[0], loading);
    }
    cluster.store.forget_requests();
    cluster
}

/// Reads all files, and returns the bytes that the store has sent since they were loaded.
fn read_all(cluster: &mut SimulatedCluster) -> u64 {
    read_files(cluster, FILES)
}

/// Does the same for the first `count` files.
fn read_files(cluster: &mut SimulatedCluster, count: u64) -> u64 {
    let fs = cluster.programs[2].fs.clone();
    cluster.call(READER, async move {
        fs.services.data.memory.clear();
        for number in 0..count {
            let file = fs.open(&path_of(number)).await.unwrap();
            let content = pattern(number, SIZE);
            for (block, wanted) in (0..).zip(content.chunks(BLOCK as usize)) {
                assert!(file.read(block * BLOCK, BLOCK as u32).await.unwrap() == wanted);
            }
        }
    });
    cluster.store.bytes_read()
}

#[test]
fn joins_and_drains_lose_no_pinned_block() {
    let mut cluster = loaded_cluster();
    cluster.start_node(4);
    cluster.run_ms(500);
    for node in [1, 2] {
        cluster.set_state(node, MemberState::Draining);
        let (service, peers) = cluster.host(node).node.as_ref().unwrap();
        let drain = Drain {
            service: Arc::clone(service),
            peers: peers.clone(),
            rate: TRANSFER_RATE,
        };
        cluster.call(node, async move { drain.run().await });
        cluster.hosts.remove(&node);
        cluster.set_state(node, MemberState::Dead);
        cluster.spread_view();
    }
    assert_eq!(read_all(&mut cluster), 0);
}

#[test]
fn a_node_that_waits_for_its_share_is_asked_before_the_store() {
    let mut cluster = loaded_cluster();
    for state in [MemberState::Dead, MemberState::Joining] {
        cluster.set_state(1, state);
        cluster.spread_view();
    }
    assert_eq!(read_all(&mut cluster), 0);
}

/// Lets each node run only for a moment after each pause of about `pause_ms`.
fn starve_nodes(cluster: &mut SimulatedCluster, pause_ms: u64) {
    for node in 1..=3 {
        let pause = Duration::from_millis(pause_ms + 35 * u64::from(node));
        cluster.host(node).state = HostState::Starved(pause);
    }
}

#[test]
fn short_stalls_cost_the_store_nothing() {
    let bytes = [150, 400].map(|pause_ms| {
        let mut cluster = loaded_cluster();
        starve_nodes(&mut cluster, pause_ms);
        read_all(&mut cluster)
    });
    assert_eq!(bytes, [0; 2]);
}

#[test]
fn only_the_first_long_stall_of_a_node_costs_the_store_anything() {
    let bytes = [700, 2000, 2700].map(|pause_ms| {
        let mut cluster = loaded_cluster();
        assert_eq!(read_all(&mut cluster), 0);
        starve_nodes(&mut cluster, pause_ms);
        read_all(&mut cluster);
        cluster.run_ms(pause_ms);
        cluster.store.forget_requests();
        read_all(&mut cluster)
    });
    assert_eq!(bytes, [0; 3]);
}

#[test]
fn a_node_that_has_come_back_from_a_stall_is_waited_for_beyond_three_seconds() {
    let mut cluster = loaded_cluster();
    assert_eq!(read_all(&mut cluster), 0);
    // A first stall of over three seconds would count as a failure.
    starve_nodes(&mut cluster, 2000);
    read_all(&mut cluster);
    cluster.run_ms(2000);
    cluster.store.forget_requests();
    starve_nodes(&mut cluster, 4500);
    // Only one file, since a recovery is remembered for a minute.
    assert_eq!(read_files(&mut cluster, 1), 0);
}

#[test]
fn nodes_fill_the_next_shards_of_a_model_beyond_the_memory_of_its_reader() {
    let fetched_mib = ["true", "false"].map(|value| {
        let options = [("prefetch_models", value)];
        let mut cluster = SimulatedCluster::start_with(6, &options, &small());
        // The third shard is missing, which only its own reader may notice.
        for shard in [1, 2, 4] {
            let path = format!("/model-{shard}-of-4.safetensors");
            safetensors(&cluster.store, path, &[2, 2]);
        }
        let fs = cluster.programs[2].fs.clone();
        let _open = cluster.call(READER, async move {
            let file = fs.open("/data/model-1-of-4.safetensors").await.unwrap();
            file.read(0, 1 << 18).await.unwrap();
            let file = fs.open("/data/model-1-of-4.safetensors").await.unwrap();
            for step in 8..15 {
                file.read(step << 18, 1 << 18).await.unwrap();
            }
            file
        });
        cluster.run_ms(1000);
        cluster.store.bytes_read() >> 20
    });
    // Two shards have 8 MiB. Near the end of the last one, these small nodes have no more room.
    assert!(matches!(fetched_mib, [9..=12, ..=4]), "{fetched_mib:?}");
}
