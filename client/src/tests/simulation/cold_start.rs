//! Ten hosts for each node begin to read at once, and nothing is cached.

use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use millpond_net::block_client::PeerAddr;
use millpond_net::block_server::ServerLimits;
use millpond_proto::NodeId;
use millpond_proto::wire::frame::{NodeOp, NodeRequest};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::faults::READER;
use super::network::{HostId, address};
use super::store::Trouble;
use super::waits::request_for;
use crate::tests::{pattern, small};

const HOSTS: Range<HostId> = CLIENTS[0]..CLIENTS[0] + 30;
const SIZE: u64 = 1000;

/// Returns a cluster with all [`HOSTS`], whose three nodes take so many `requests` at a time.
fn crowded_cluster(requests: usize, options: &[(&str, &str)]) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::start_with(3, options, &small());
    for node in 1..=3 {
        cluster.hosts.remove(&node);
        let limits = ServerLimits {
            requests,
            ..ServerLimits::default()
        };
        cluster.start_limited_node(node, limits);
    }
    // Clients would be patient with a node that they have met while it was starting.
    cluster.run_ms(5000);
    for host in HOSTS.skip(CLIENTS.len()) {
        cluster.start_client(host, small());
    }
    cluster.run_ms(500);
    cluster
}

/// Stores the files that `files_of` gives for the number of each host, and starts to read them all.
fn start_reads(
    cluster: &mut SimulatedCluster,
    files_of: impl Fn(u64) -> Range<u64>,
) -> Vec<(HostId, JoinHandle<()>)> {
    let mut versions = Vec::new();
    for file in 0..files_of(HOSTS.len() as u64 - 1).end {
        let key = format!("{file}/f");
        cluster.store.put(&key, pattern(file, SIZE));
        versions.push(request_for(cluster, &key).source.unwrap().version);
    }
    cluster.store.forget_requests();
    let start = |(number, host): (usize, HostId)| {
        let reads = join_all(files_of(number as u64).map(|file| {
            let fs = cluster.programs[number].fs.clone();
            let version = versions[file as usize].clone();
            async move {
                let path = format!("/data/{file}/f");
                let opened = fs
                    .reading()
                    .open_listed(&path, version, SIZE)
                    .await
                    .unwrap();
                assert!(opened.read(0, SIZE as u32).await.unwrap() == pattern(file, SIZE));
            }
        }));
        (
            host,
            cluster.hosts[&host].spawn(async { drop(reads.await) }),
        )
    };
    HOSTS.enumerate().map(start).collect()
}

/// Waits for `reads`. Returns the number of files that the store has sent to nodes, and to clients.
fn finish(cluster: &mut SimulatedCluster, reads: Vec<(HostId, JoinHandle<()>)>) -> [u64; 2] {
    for (host, read) in reads {
        cluster.call(host, read).unwrap();
    }
    let mut files = [0; 2];
    for request in cluster.store.requests() {
        files[usize::from(HOSTS.contains(&request.host))] += request.len / SIZE;
    }
    files
}

#[test]
fn full_nodes_answer_look_ups_and_fetch_each_block_once() {
    // Each node gets about 240 reads.
    let mut cluster = crowded_cluster(32, &[]);
    let reads = start_reads(&mut cluster, |_| 0..24);
    cluster.store.set_trouble(Some(Trouble::Silent));
    cluster.run_ms(500);
    let fs = cluster.programs[2].fs.clone();
    assert!(
        fs.services.cluster.metrics.retries.get() > 0,
        "no read was refused"
    );
    let took = cluster.time_call(READER, async move {
        let fs = &fs;
        let look_up = |file| async move { fs.stat(&format!("/data/{file}/f")).await.unwrap() };
        join_all((0..24).map(look_up)).await;
    });
    assert!(took < Duration::from_millis(100), "{took:?}");
    cluster.store.set_trouble(None);
    assert_eq!(finish(&mut cluster, reads), [24, 0]);
}

#[test]
fn a_read_waits_while_its_node_fetches_for_other_hosts() {
    let mut cluster = crowded_cluster(4096, &[("concurrency", "1")]);
    let reads = start_reads(&mut cluster, |host| 4 * host..4 * host + 4);
    cluster.store.set_round_trip_ms(120);
    let began = cluster.now();
    assert_eq!(finish(&mut cluster, reads), [120, 0]);
    // An idle node is left after 3.3 s.
    assert!(cluster.now() - began > Duration::from_millis(4500));
}

#[test]
fn a_replica_copies_a_popular_block_but_leaves_the_store_to_the_owner() {
    let mut cluster = SimulatedCluster::start(3);
    cluster.store.put("0/f", "x");
    let peek = NodeRequest {
        op: NodeOp::Peek,
        ..request_for(&mut cluster, "0/f")
    };
    let owner = cluster.owner_of(&peek.block);
    let replica = owner % 3 + 1;
    let is_served = [replica, owner, replica].map(|node| {
        let fs = cluster.programs[2].fs.clone();
        let peek = peek.clone();
        cluster.call(READER, async move {
            let client = &fs.services.cluster.peers.as_ref().unwrap().client;
            let peer = PeerAddr {
                id: NodeId(node.into()),
                addr: address(node).to_string(),
            };
            let deadline = Instant::now() + Duration::from_secs(20);
            let peeks = (0..10).map(|_| client.fetch(&peer, peek.clone(), deadline));
            join_all(peeks).await.iter().any(Result::is_ok)
        })
    });
    assert_eq!(is_served, [false, true, true]);
    assert_eq!(cluster.store.bytes_read(), 1);
}
