//! Divides the time of readers among the hops. Pure.
//!
//! Readers wait for fetches that overlap and run ahead of them. So the time that readers waited is divided in the proportions
//! in which the fetches of the same period spent theirs.

use std::collections::BTreeMap;
use std::time::Duration;

use millpond_client::{ClientStats, HopTimes};
use millpond_proto::NodeId;
use serde::Serialize;

use crate::node_transport::NodeTransport;

/// A stage on the way from a program to the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Hop {
    Kernel,
    Mount,
    Network,
    NodeMemory,
    NodeDisk,
    Store,
    RateLimits,
}

const HOPS: [Hop; 7] = [
    Hop::Kernel,
    Hop::Mount,
    Hop::Network,
    Hop::NodeMemory,
    Hop::NodeDisk,
    Hop::Store,
    Hop::RateLimits,
];

/// Seconds at each of [`HOPS`].
type Seconds = [f64; HOPS.len()];

impl Hop {
    /// Returns the hop's name in text.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Kernel => "kernel",
            Self::Mount => "mount",
            Self::Network => "network",
            Self::NodeMemory => "node memory",
            Self::NodeDisk => "node disk",
            Self::Store => "store",
            Self::RateLimits => "rate limits",
        }
    }
}

/// The reads of one period.
#[derive(Debug, Default, Clone)]
pub(super) struct Observation {
    pub(super) bytes: u64,
    pub(super) elapsed: Duration,
    /// Number of reads that reached the client.
    pub(super) reads: u64,
    /// The bytes that did not come from the caches of this host.
    remote_bytes: u64,
    seconds: Seconds,
    by_node: BTreeMap<NodeId, Seconds>,
    /// The part of the time at the store that was for look-ups and listings.
    pub(super) store_metadata: f64,
    /// The parts of the time at the mount that were for its disk cache and for room in its memory.
    pub(super) mount_disk: f64,
    pub(super) mount_memory: f64,
    /// True if the reads have no cache node to ask.
    pub(super) is_standalone: bool,
    /// The transports to the nodes at the end of the period.
    pub(super) transports: Vec<NodeTransport>,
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
            seconds: hops,
            by_node: by_node.collect(),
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
    pub(super) fn blame_bypassed_disk(&mut self, node: Option<NodeId>) {
        let Some(at_node) = node.and_then(|node| self.by_node.get_mut(&node)) else {
            return;
        };
        let own = std::mem::take(&mut at_node[Hop::Store as usize]);
        at_node[Hop::NodeDisk as usize] += own;
        let others: f64 = self
            .by_node
            .values()
            .map(|seconds| seconds[Hop::Store as usize])
            .sum();
        let moved = (self.at(Hop::Store) - self.store_metadata).max(0.0) * ratio(own, own + others);
        self.seconds[Hop::Store as usize] -= moved;
        self.seconds[Hop::NodeDisk as usize] += moved;
    }

    /// Reports whether the caches of this host had nearly all bytes.
    pub(super) const fn is_local(&self) -> bool {
        self.remote_bytes <= self.bytes / 10
    }

    /// Adds the hops behind the mount from `remote`, as if the same bytes had been fetched that way.
    pub(super) fn extend_to(&mut self, remote: &Self) {
        let scale = ratio(self.bytes as f64, remote.bytes as f64);
        for hop in HOPS.into_iter().filter(|hop| *hop > Hop::Mount) {
            self.seconds[hop as usize] += remote.at(hop) * scale;
        }
        self.elapsed += remote.elapsed.mul_f64(scale);
        self.store_metadata += remote.store_metadata * scale;
        self.by_node.clone_from(&remote.by_node);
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
        HOPS.into_iter()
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
        HOPS.into_iter()
            .max_by(|a, b| self.at(*a).total_cmp(&self.at(*b)))
            .unwrap_or(Hop::Kernel)
    }

    /// Returns the node that has two thirds of the time at `hop`; `None` if the nodes are alike, or the hop is not theirs.
    pub(super) fn slowest_node(&self, hop: Hop) -> Option<NodeId> {
        let all: f64 = self
            .by_node
            .values()
            .map(|seconds| seconds[hop as usize])
            .sum();
        let slow = self
            .by_node
            .iter()
            .find(|(_, seconds)| seconds[hop as usize] > all * 2.0 / 3.0);
        slow.filter(|_| matches!(hop, Hop::Network | Hop::NodeMemory | Hop::NodeDisk))
            .map(|(node, _)| *node)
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
    fn a_store_that_stands_in_for_a_failing_disk_is_not_the_cause() {
        let mut observed = cold_reads();
        observed.blame_bypassed_disk(Some(NodeId(2)));
        assert_eq!(
            (observed.slowest(), observed.slowest_node(Hop::NodeDisk)),
            (Hop::NodeDisk, Some(NodeId(2)))
        );
    }
}
