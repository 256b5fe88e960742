//! How long a call waits for a node in trouble, and who asks the store in its place.

use std::fmt::Write as _;
use std::time::Duration;

use millpond_net::block_client::PeerAddr;
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest};
use millpond_proto::{BlockId, Epoch, MemberState, MountId, NodeId};
use tokio::time::Instant;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::faults::READER;
use super::host::HostState;
use super::network::{HostId, address};
use super::store::Trouble;

/// For each call, the seconds until it ends, and who has asked the store. "next" is the same kind of
/// call right afterwards. A former owner is one that drains.
/// A waiting node is back from the dead, and has no share yet.
const WAITS: &str = "
Read, Dead:                  1.02 node    next 0.01 client
Read, Frozen:                0.56 client  next 0.06 client
Read, CutOff:                0.52 nobody  next 0.02 nobody
Read, Slow:                  0.41 nobody  next 0.41 nobody
Read, Busy:                  3.26 client  next 3.26 client
LookUp, Dead:                0.51 client  next 0.02 node
LookUp, Frozen:              1.81 client  next 0.01 node
LookUp, CutOff:              0.51 client  next 0.01 node
LookUp, Slow:                0.41 nobody  next 0.41 nobody
LookUp, Busy:                2.01 client  next 2.01 client
Fill, Dead:                  0.52 node    next 0.03 node
Fill, Frozen:                0.52 node    next 0.04 node
Fill, CutOff:                0.52 node    next 0.03 node
Fill, Slow:                  0.41 nobody  next 0.41 nobody
Fill, Busy:                  0.03 node    next 0.01 node
FillFromFormerOwner, Dead:   0.52 node    next 0.04 node
FillFromFormerOwner, Frozen: 3.02 node    next 0.01 node
FillFromFormerOwner, CutOff: 0.52 node    next 0.04 node
FillFromFormerOwner, Slow:   0.41 nobody  next 0.41 nobody
FillFromFormerOwner, Busy:   0.03 node    next 0.02 node
FillFromWaitingNode, Dead:   0.52 node    next 0.04 node
FillFromWaitingNode, Frozen: 0.52 node    next 0.04 node
FillFromWaitingNode, CutOff: 0.52 node    next 0.04 node
FillFromWaitingNode, Slow:   0.41 nobody  next 0.41 nobody
FillFromWaitingNode, Busy:   0.03 node    next 0.02 node
";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    /// Its host is gone.
    Dead,
    /// Its process is stopped, so its TCP port accepts.
    Frozen,
    /// The caller does not reach it, but other hosts do.
    CutOff,
    /// Its packets take 0.4 s.
    Slow,
    /// It responds, but lacks what is wanted and gets no answer from the store.
    Busy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Call {
    Read,
    LookUp,
    /// Another node asks the owner for a block.
    Fill,
    FillFromFormerOwner,
    FillFromWaitingNode,
}

/// Returns the keys of three files whose blocks and names `node` owns.
fn files_of(cluster: &mut SimulatedCluster, node: HostId) -> Vec<String> {
    let mut keys = Vec::new();
    for dir in (0..).map(|number: u32| number.to_string()) {
        let key = format!("{dir}/f");
        if cluster.owner_of_directory(&dir) != node {
            continue;
        }
        cluster.store.put(&key, "x");
        let block = request_for(cluster, &key).block;
        if cluster.owner_of(&block) == node {
            keys.push(key);
        }
        if keys.len() == 3 {
            break;
        }
    }
    keys
}

/// Returns the request for the only block of the file `key`.
pub(super) fn request_for(cluster: &mut SimulatedCluster, key: &str) -> NodeRequest {
    let fs = cluster.programs[0].fs.clone();
    let path = format!("/data/{key}");
    let attr = cluster.call(CLIENTS[0], async move { fs.stat(&path).await.unwrap() });
    let source = BlockSource {
        mount: MountId(1),
        path: key.to_owned(),
        version: attr.version.clone().unwrap(),
    };
    let block = BlockId::new(attr.file_id.unwrap(), 0);
    NodeRequest {
        len: 1,
        file_size: 1,
        source: Some(source),
        ..NodeRequest::new(NodeOp::Read, Epoch(1), block)
    }
}

/// Makes `call` for the file of `request` on the reader's host. A fill is asked of `other`.
fn make(
    cluster: &mut SimulatedCluster,
    call: Call,
    request: &NodeRequest,
    other: HostId,
) -> Duration {
    let fs = cluster.programs[2].fs.clone();
    let request = request.clone();
    cluster.time_call(READER, async move {
        let source = request.source.clone().unwrap();
        let path = format!("/data/{}", source.path);
        match call {
            Call::Read => {
                let file = fs
                    .reading()
                    .open_listed(&path, source.version, 1)
                    .await
                    .unwrap();
                assert_eq!(file.read(0, 1).await.unwrap(), "x");
            }
            Call::LookUp => assert!(
                fs.look_up(&format!("{path}2"))
                    .await
                    .unwrap()
                    .attr
                    .is_none()
            ),
            Call::Fill | Call::FillFromFormerOwner | Call::FillFromWaitingNode => {
                let peer = PeerAddr {
                    id: NodeId(other.into()),
                    addr: address(other).to_string(),
                };
                let client = &fs.services.cluster.peers.as_ref().unwrap().client;
                let deadline = Instant::now() + Duration::from_secs(20);
                client.fetch(&peer, request, deadline).await.unwrap();
            }
        }
    })
}

/// Returns the two cells of the table for `call` to a node in `condition`.
fn measure(condition: Condition, call: Call) -> [(Duration, &'static str); 2] {
    let mut cluster = SimulatedCluster::start(7);
    // The lease would find the trouble first.
    let other = cluster.lease_node(2);
    let node = other % 3 + 1;
    let keys = files_of(&mut cluster, node);
    let requests: Vec<_> = keys
        .iter()
        .map(|it| request_for(&mut cluster, it))
        .collect();
    let cached = if condition == Condition::Busy { 1 } else { 3 };
    for request in &requests[..cached] {
        make(&mut cluster, Call::Fill, request, node);
    }
    // It connects the caller. Then the node has not delivered for a while.
    make(&mut cluster, call, &requests[0], other);
    cluster.run_ms(4000);
    // A short pause of all nodes, for which no call has waited, must not make any call more patient.
    for (state, millis) in [(HostState::Frozen, 400), (HostState::Running, 1000)] {
        (1..=3).for_each(|id| cluster.host(id).state = state);
        cluster.run_ms(millis);
    }
    let state = match call {
        Call::FillFromFormerOwner => Some(MemberState::Draining),
        Call::FillFromWaitingNode => Some(MemberState::Joining),
        Call::Read | Call::LookUp | Call::Fill => None,
    };
    if let Some(state) = state {
        cluster.set_state(node, state);
        cluster.host(node).next_view = None;
        cluster.spread_view();
    }
    let caller = match call {
        Call::Read | Call::LookUp => READER,
        Call::Fill | Call::FillFromFormerOwner | Call::FillFromWaitingNode => other,
    };
    match condition {
        Condition::Dead => drop(cluster.hosts.remove(&node)),
        Condition::Frozen => cluster.host(node).state = HostState::Frozen,
        Condition::CutOff => cluster.network.lock().blocked = vec![(caller, node), (node, caller)],
        Condition::Slow => {
            cluster.network.lock().delays = [(node, Duration::from_millis(400))].into();
        }
        Condition::Busy => cluster.store.set_trouble(Some(Trouble::SilentFor(node))),
    }
    [&requests[1], &requests[2]].map(|request| {
        cluster.store.forget_requests();
        let took = make(&mut cluster, call, request, other);
        let asked = cluster.store.requests();
        let source = match asked.iter().find(|it| it.host != node) {
            None => "nobody",
            Some(request) if request.host == READER => "client",
            Some(_) => "node",
        };
        (took, source)
    })
}

#[test]
fn each_call_waits_as_long_as_the_table_says() {
    use Condition::{Busy, CutOff, Dead, Frozen, Slow};

    let mut table = String::new();
    for call in [
        Call::Read,
        Call::LookUp,
        Call::Fill,
        Call::FillFromFormerOwner,
        Call::FillFromWaitingNode,
    ] {
        for condition in [Dead, Frozen, CutOff, Slow, Busy] {
            let [(first, source), (next, next_source)] = measure(condition, call);
            let (first, next) = (first.as_secs_f64(), next.as_secs_f64());
            let case = format!("{call:?}, {condition:?}:");
            writeln!(
                table,
                "{case:28} {first:.2} {source:6}  next {next:.2} {next_source}"
            )
            .unwrap();
        }
    }
    // Hosts take turns, and each packet on the way can cost one.
    let is_alike =
        |(found, wanted): (&str, &str)| match (found.parse::<f64>(), wanted.parse::<f64>()) {
            (Ok(found), Ok(wanted)) => (found - wanted).abs() < 0.055,
            _ => found == wanted,
        };
    let (found, wanted) = (table.split_whitespace(), WAITS.split_whitespace());
    let is_whole = found.clone().count() == wanted.clone().count();
    assert!(is_whole && found.zip(wanted).all(is_alike), "\n{table}");
}
