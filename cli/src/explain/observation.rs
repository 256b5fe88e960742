//! Divides the time of readers among the hops. Pure.
//!
//! Readers wait for fetches that overlap and run ahead of them. So the time that readers waited is divided in the proportions
//! in which the fetches of the same period spent theirs.

use std::collections::BTreeMap;
use std::time::Duration;

use millpond_client::{ClientStats, HopTimes};
use millpond_proto::NodeId;
use millpond_proto::reachability::UnreachableNode;
use serde::Serialize;

use super::read_ahead::ReadAheadUse;
use crate::node_transport::NodeTransport;

millpond_proto::named_enum! {
    /// A stage on the way from a program to the data.
    #[derive(PartialOrd, Ord, Serialize)]
    #[serde(rename_all = "snake_case")]
    pub(super) enum Hop {
        Kernel = "kernel",
        Mount = "mount",
        Network = "network",
        NodeMemory = "node memory",
        NodeDisk = "node disk",
        Store = "store",
        RateLimits = "rate limits",
    }
}

/// Seconds at each of [`Hop::ALL`].
type Seconds = [f64; Hop::ALL.len()];

/// The reads of one period.
#[derive(Debug, Default, Clone)]
pub(super) struct Observation {
    pub(super) bytes: u64,
    pub(super) elapsed: Duration,
    /// Number of reads that reached the client.
    pub(super) reads: u64,
    /// The bytes that did not come from the caches of this host.
    remote_bytes: u64,
    /// The bytes that were fetched from cache nodes.
    node_bytes: u64,
    /// True if most of those came from a node on this host, without the network.
    pub(super) uses_own_node: bool,
    /// True if the cluster is known to have a node that could take the blocks of another.
    pub(super) has_other_nodes: bool,
    seconds: Seconds,
    by_node: BTreeMap<NodeId, Seconds>,
    /// The part of the time at the store that was for look-ups and listings.
    pub(super) store_metadata: f64,
    /// The parts of the time at the mount that were for its disk cache and for room in its memory.
    pub(super) mount_disk: f64,
    pub(super) mount_memory: f64,
    /// The number of processors that the client has used or waited for.
    pub(super) wanted_cpus: f64,
    /// True if the reads have no cache node to ask.
    pub(super) is_standalone: bool,
    pub(super) read_ahead: Option<ReadAheadUse>,
    /// The transports to the nodes at the end of the period.
    pub(super) transports: Vec<NodeTransport>,
    /// The nodes that the reader could not reach at that time.
    pub(super) unreachable: Vec<UnreachableNode>,
    /// The nodes with sound disks that have as many blocks in memory as there.
    pub(super) nodes_with_all_in_memory: Vec<NodeId>,
}

impl Observation {
    /// Returns the reads of a client between two snapshots. Its calls took `busy` in all.
    pub(super) fn of_client(before: &ClientStats, after: &ClientStats, busy: Duration) -> Self {
        let (earlier, times) = (&before.times, &after.times);
        let (data, metadata) = (
            growth(&earlier.data, &times.data),
            growth(&earlier.metadata, &times.metadata),
        );
        let waited =
            seconds(times.waited_us.saturating_sub(earlier.waited_us)).min(busy.as_secs_f64());
        let looked_up = sum(&metadata).min(busy.as_secs_f64() - waited);
        let (data_scale, metadata_scale) =
            (ratio(waited, sum(&data)), ratio(looked_up, sum(&metadata)));
        let mut hops: Seconds =
            std::array::from_fn(|at| data[at] * data_scale + metadata[at] * metadata_scale);
        hops[Hop::Mount as usize] += (busy.as_secs_f64() - sum(&hops)).max(0.0);
        let remote = |stats: &ClientStats| stats.read_bytes.peer + stats.read_bytes.ufs;
        let by_node = times.nodes.iter().map(|(node, now)| {
            (
                *node,
                growth(&earlier.nodes.get(node).copied().unwrap_or_default(), now),
            )
        });
        Self {
            bytes: after
                .read_bytes
                .total()
                .saturating_sub(before.read_bytes.total()),
            remote_bytes: remote(after).saturating_sub(remote(before)),
            node_bytes: after.peer_bytes.saturating_sub(before.peer_bytes),
            seconds: hops,
            by_node: by_node.collect(),
            unreachable: after.unreachable_nodes.clone(),
            store_metadata: metadata[Hop::Store as usize] * metadata_scale,
            mount_disk: seconds(
                times
                    .data
                    .client_disk_us
                    .saturating_sub(earlier.data.client_disk_us),
            ) * data_scale,
            mount_memory: seconds(
                times
                    .data
                    .client_memory_us
                    .saturating_sub(earlier.data.client_memory_us),
            ) * data_scale,
            ..Self::default()
        }
    }

    /// Notes that nodes on this host have given `bytes` without the network.
    pub(super) const fn note_own_host(&mut self, bytes: u64) {
        self.uses_own_node = bytes > self.node_bytes / 2;
    }

    /// Adds time in the kernel.
    pub(super) fn add_kernel(&mut self, time: Duration) {
        self.seconds[Hop::Kernel as usize] += time.as_secs_f64();
    }

    /// Moves the `share` of all time to the mount, for which its process stood still. Every hop's clock ran on meanwhile.
    pub(super) fn blame_stalled_mount(&mut self, share: f64) {
        let stalled = self.total() * share;
        self.seconds = self.seconds.map(|seconds| seconds * (1.0 - share));
        self.seconds[Hop::Mount as usize] += stalled;
    }

    /// Moves the time for data at the store to the disk of `node`, which reads the store because its disk fails.
    pub(super) fn blame_bypassed_disk(&mut self, node: NodeId) {
        self.reassign(node, Hop::Store, Hop::NodeDisk, 1.0);
    }

    /// Moves time to the processor of `node`, which stood still for the `share` of the period. A
    /// pause in the middle of an answer looks like a slow network or disk to the reader.
    pub(super) fn blame_starved_node(&mut self, node: NodeId, share: f64) {
        for hop in [Hop::Network, Hop::NodeDisk] {
            self.reassign(node, hop, Hop::NodeMemory, share);
        }
    }

    /// Moves the `share` of the time that `node` has at one hop to another one.
    fn reassign(&mut self, node: NodeId, from: Hop, to: Hop, share: f64) {
        let of_readers = match from {
            Hop::Store => (self.at(from) - self.store_metadata).max(0.0),
            _ => self.at(from),
        };
        let (from, to) = (from as usize, to as usize);
        let of_nodes = self.by_node.values().map(|seconds| seconds[from]).sum();
        let Some(at_node) = self.by_node.get_mut(&node) else {
            return;
        };
        let own = at_node[from] * share;
        for (seconds, moved) in [
            (at_node, own),
            (&mut self.seconds, of_readers * ratio(own, of_nodes)),
        ] {
            seconds[from] -= moved;
            seconds[to] += moved;
        }
    }

    /// Reports whether the caches of this host had nearly all bytes.
    pub(super) const fn is_local(&self) -> bool {
        self.remote_bytes <= self.bytes / 10
    }

    /// Adds the hops behind the mount from `remote`, as if the same bytes had been fetched that way.
    pub(super) fn extend_to(&mut self, remote: &Self) {
        let scale = ratio(self.bytes as f64, remote.bytes as f64);
        for hop in Hop::ALL.into_iter().filter(|hop| *hop > Hop::Mount) {
            self.seconds[hop as usize] += remote.at(hop) * scale;
        }
        self.elapsed += remote.elapsed.mul_f64(scale);
        self.store_metadata += remote.store_metadata * scale;
        self.by_node.clone_from(&remote.by_node);
        self.unreachable.clone_from(&remote.unreachable);
        if self.transports.is_empty() {
            self.transports.clone_from(&remote.transports);
        }
        self.wanted_cpus = remote.wanted_cpus;
        self.uses_own_node = remote.uses_own_node;
    }

    /// Returns the seconds at `hop`.
    pub(super) const fn at(&self, hop: Hop) -> f64 {
        self.seconds[hop as usize]
    }

    /// Returns the seconds at all hops.
    pub(super) fn total(&self) -> f64 {
        sum(&self.seconds)
    }

    /// Returns the share of each hop.
    pub(super) fn shares(&self) -> BTreeMap<Hop, f64> {
        Hop::ALL
            .into_iter()
            .map(|hop| {
                (
                    hop,
                    (1000.0 * ratio(self.at(hop), self.total())).round() / 1000.0,
                )
            })
            .collect()
    }

    /// Returns the hop with the most time.
    pub(super) fn slowest(&self) -> Hop {
        Hop::ALL
            .into_iter()
            .max_by(|a, b| self.at(*a).total_cmp(&self.at(*b)))
            .unwrap_or(Hop::Kernel)
    }

    /// Returns the node that has twice the time of any other at `hop`; `None` if the nodes are
    /// alike, or the hop is not theirs.
    pub(super) fn slowest_node(&self, hop: Hop) -> Option<NodeId> {
        let times = || {
            self.by_node
                .iter()
                .map(|(node, seconds)| (*node, seconds[hop as usize]))
        };
        let (slowest, most) = times().max_by(|a, b| a.1.total_cmp(&b.1))?;
        let stands_out =
            most > 0.0 && times().all(|(node, time)| node == slowest || most > 2.0 * time);
        (stands_out && matches!(hop, Hop::Network | Hop::NodeMemory | Hop::NodeDisk))
            .then_some(slowest)
    }
}

/// Returns the seconds that were added to `before` at each hop.
fn growth(before: &HopTimes, after: &HopTimes) -> Seconds {
    let by_hop = |times: &HopTimes| {
        let mount = times.client_memory_us + times.client_disk_us;
        [
            0,
            mount,
            times.network_us,
            times.node_memory_us,
            times.node_disk_us,
            times.store_us,
            times.limits_us,
        ]
    };
    let (before, after) = (by_hop(before), by_hop(after));
    std::array::from_fn(|at| seconds(after[at].saturating_sub(before[at])))
}

fn seconds(microseconds: u64) -> f64 {
    microseconds as f64 / 1e6
}

fn sum(seconds: &Seconds) -> f64 {
    seconds.iter().sum()
}

/// Returns `part / whole`; 0 if `whole` is.
fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 10 s of calls, of which readers waited 8 s for fetches that took 40 s: three quarters at the store.
    fn cold_reads() -> Observation {
        let mut after = ClientStats::default();
        let data = HopTimes {
            network_us: 10_000_000,
            store_us: 30_000_000,
            ..HopTimes::default()
        };
        (after.times.waited_us, after.times.data, after.times.nodes) =
            (8_000_000, data, [(NodeId(2), data)].into());
        Observation::of_client(&ClientStats::default(), &after, Duration::from_secs(10))
    }

    #[test]
    fn the_wait_of_readers_is_divided_like_the_time_of_the_fetches() {
        let shares = cold_reads().shares();
        assert_eq!(
            [
                shares[&Hop::Mount],
                shares[&Hop::Network],
                shares[&Hop::Store]
            ],
            [0.2, 0.2, 0.6]
        );
    }

    #[test]
    fn one_slow_node_among_many_is_named_for_its_link_or_its_processor() {
        let network = |network_us| HopTimes {
            network_us,
            ..HopTimes::default()
        };
        let mut after = ClientStats::default();
        (after.times.waited_us, after.times.data) = (2000, network(2000));
        after.times.nodes = (1..=8).map(|id| (NodeId(id), network(100))).collect();
        let observe = |after: &_| {
            Observation::of_client(&ClientStats::default(), after, Duration::from_millis(2))
        };
        assert_eq!(observe(&after).slowest_node(Hop::Network), None);
        after.times.nodes.insert(NodeId(3), network(1300));
        let mut observed = observe(&after);
        assert_eq!(observed.slowest_node(Hop::Network), Some(NodeId(3)));
        observed.blame_starved_node(NodeId(3), 0.9);
        assert_eq!(observed.slowest(), Hop::NodeMemory);
        assert_eq!(observed.slowest_node(Hop::NodeMemory), Some(NodeId(3)));
    }

    #[test]
    fn a_store_that_stands_in_for_a_failing_disk_is_not_the_cause() {
        let mut observed = cold_reads();
        observed.blame_bypassed_disk(NodeId(2));
        assert_eq!(
            (observed.slowest(), observed.slowest_node(Hop::NodeDisk)),
            (Hop::NodeDisk, Some(NodeId(2)))
        );
    }
}
