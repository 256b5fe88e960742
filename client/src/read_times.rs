//! Adds up the time that fetches spend at each hop on the way to the data, for `millpond explain`.

use std::collections::BTreeMap;
use std::time::Duration;

use millpond_proto::NodeId;
use millpond_proto::wire::frame::{NodeEffort, Tier};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A node that takes longer than this for a look-up or a page of a listing has asked the store.
const CACHED_METADATA: Duration = Duration::from_millis(2);

/// The times of a client since its start, in microseconds. Concurrent fetches each count in full.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadTimes {
    /// Time for which readers waited for data.
    pub waited_us: u64,
    /// Time of the fetches of file data, including those ahead of readers.
    pub data: HopTimes,
    /// Time of look-ups and listings that the client's own cache did not answer.
    pub metadata: HopTimes,
    /// The part of `data` that belongs to each cache node, with the delays of its look-ups.
    pub nodes: BTreeMap<NodeId, HopTimes>,
}

/// Microseconds at each hop.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HopTimes {
    /// Waiting for the client's own memory.
    pub client_memory_us: u64,
    /// Reading the client's disk cache.
    pub client_disk_us: u64,
    /// On the way to and from cache nodes, including encryption.
    pub network_us: u64,
    /// At nodes that sent from memory, or were not scheduled.
    pub node_memory_us: u64,
    /// At nodes that read their disks.
    pub node_disk_us: u64,
    /// At stores, whether a node asked them or the client.
    pub store_us: u64,
    /// Waiting for the limits that a mount sets for its store.
    pub limits_us: u64,
}

/// A hop, as the field of [`HopTimes`] that counts it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hop {
    ClientMemory,
    ClientDisk,
    #[default]
    Network,
    NodeMemory,
    NodeDisk,
    Store,
    Limits,
}

/// A node's answer with file data, as the client timed it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimedAnswer {
    pub(crate) tier: Tier,
    pub(crate) effort: NodeEffort,
    /// Time that was first lost on a file of the node, or waiting for the node to open it.
    pub(crate) local_wait: Duration,
    /// Time until the head arrived.
    pub(crate) first: Duration,
    /// Time until the last byte arrived.
    pub(crate) took: Duration,
}

/// Collects [`ReadTimes`].
#[derive(Debug, Default)]
pub(crate) struct HopClock(Mutex<HopClockState>);

#[derive(Debug, Default)]
struct HopClockState {
    times: ReadTimes,
    /// For each node, the hop that took longest in its latest slow answer from its cache.
    slow_hops: BTreeMap<NodeId, (Hop, Duration)>,
}

impl HopTimes {
    fn add(&mut self, hop: Hop, took: Duration) {
        *match hop {
            Hop::ClientMemory => &mut self.client_memory_us,
            Hop::ClientDisk => &mut self.client_disk_us,
            Hop::Network => &mut self.network_us,
            Hop::NodeMemory => &mut self.node_memory_us,
            Hop::NodeDisk => &mut self.node_disk_us,
            Hop::Store => &mut self.store_us,
            Hop::Limits => &mut self.limits_us,
        } += took.as_micros() as u64;
    }
}

impl HopClock {
    /// Counts time of a fetch at a hop in this process.
    pub(crate) fn add(&self, hop: Hop, took: Duration) {
        self.0.lock().times.data.add(hop, took);
    }

    /// Counts a request of this client to a store, of which `limited_percent` were waits for limits.
    pub(crate) fn add_store(&self, took: Duration, limited_percent: u8) {
        let mut state = self.0.lock();
        for (hop, took) in split_store(took, limited_percent) {
            state.times.data.add(hop, took);
        }
    }

    /// Counts an answer of `node` with file data.
    pub(crate) fn add_answer(&self, node: NodeId, answer: TimedAnswer) {
        let parts = answer.split();
        let mut state = self.0.lock();
        for (hop, took) in parts {
            state.add_at_node(node, hop, took);
        }
        if let Some(longest) = parts.into_iter().max_by_key(|(_, took)| *took)
            && answer.tier != Tier::Ufs
        {
            // A slow node also gives quick answers, from memory. They must not hide its slow hop at once.
            let known = state.slow_hops.entry(node).or_default();
            known.1 -= known.1 / 16;
            if longest.1 >= known.1 {
                *known = longest;
            }
        }
    }

    /// Counts time that was lost because `node` was slow or did not answer. `holds_in` is the tier in which the node said
    /// that it has the block.
    pub(crate) fn blame(&self, node: NodeId, holds_in: Tier, took: Duration) {
        let mut state = self.0.lock();
        let hop = match holds_in {
            // The node has answered a probe at once, so the network works.
            Tier::Disk => Hop::NodeDisk,
            _ => state
                .slow_hops
                .get(&node)
                .map(|(hop, _)| *hop)
                .unwrap_or_default(),
        };
        state.add_at_node(node, hop, took);
    }

    /// Counts time that was lost because `node` cannot be reached.
    pub(crate) fn blame_network(&self, node: NodeId, took: Duration) {
        self.0.lock().add_at_node(node, Hop::Network, took);
    }

    /// Counts a look-up or a page of a listing that `node` answered.
    pub(crate) fn add_metadata(&self, node: NodeId, took: Duration, effort: NodeEffort) {
        let (stalled, busy) = at_node(effort, took);
        let ReadTimes {
            metadata, nodes, ..
        } = &mut self.0.lock().times;
        metadata.add(
            if busy > CACHED_METADATA {
                Hop::Store
            } else {
                Hop::NodeMemory
            },
            busy,
        );
        for times in [metadata, nodes.entry(node).or_default()] {
            times.add(Hop::NodeMemory, stalled);
            times.add(Hop::Network, took - busy - stalled);
        }
    }

    /// Returns the times so far, without those that others count.
    pub(crate) fn times(&self) -> ReadTimes {
        self.0.lock().times.clone()
    }
}

impl HopClockState {
    fn add_at_node(&mut self, node: NodeId, hop: Hop, took: Duration) {
        self.times.data.add(hop, took);
        self.times.nodes.entry(node).or_default().add(hop, took);
    }
}

impl TimedAnswer {
    /// Divides the time of the answer among the hops.
    fn split(self) -> [(Hop, Duration); 5] {
        let local_wait = self.local_wait.min(self.first);
        let (stalled, busy) = at_node(self.effort, self.first - local_wait);
        // A node that stands still does not answer at its socket either.
        let local_hop = if self.effort.stalled_us == 0 {
            Hop::NodeDisk
        } else {
            Hop::NodeMemory
        };
        let none = (Hop::Limits, Duration::ZERO);
        let [first, second] = match self.tier {
            // The body arrives as fast as the store sends it.
            Tier::Ufs => split_store(busy + (self.took - self.first), self.effort.limited_percent),
            Tier::Disk => [(Hop::NodeDisk, busy), none],
            Tier::Peer => [(Hop::Network, busy), none],
            Tier::Memory | Tier::None => [(Hop::NodeMemory, busy), none],
        };
        let network = self.took - local_wait - stalled - first.1 - second.1;
        [
            first,
            second,
            (Hop::NodeMemory, stalled),
            (Hop::Network, network),
            (local_hop, local_wait),
        ]
    }
}

/// Returns the times for which a node was stalled and busy. Together they are at most `within`, as the client measured it.
fn at_node(effort: NodeEffort, within: Duration) -> (Duration, Duration) {
    let busy = Duration::from_micros(effort.busy_us.into()).min(within);
    (
        Duration::from_micros(effort.stalled_us.into()).min(within - busy),
        busy,
    )
}

/// Divides the time of a request to a store between the store and the limits.
fn split_store(took: Duration, limited_percent: u8) -> [(Hop, Duration); 2] {
    let limited = took / 100 * u32::from(limited_percent.min(100));
    [(Hop::Store, took - limited), (Hop::Limits, limited)]
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);

    fn answer(tier: Tier, busy_ms: u32, took_ms: u64) -> TimedAnswer {
        let effort = NodeEffort {
            busy_us: busy_ms * 1000,
            limited_percent: 25,
            ..NodeEffort::default()
        };
        let took = Duration::from_millis(took_ms);
        TimedAnswer {
            tier,
            effort,
            local_wait: Duration::ZERO,
            first: took,
            took,
        }
    }

    #[test]
    fn an_answer_is_divided_by_the_account_of_its_node() {
        let clock = HopClock::default();
        clock.add_answer(NODE, answer(Tier::Disk, 30, 32));
        clock.add_answer(NODE, answer(Tier::Ufs, 80, 81));
        // A node's clock may run faster than the client's.
        clock.add_answer(NODE, answer(Tier::Memory, 9, 5));
        let expected = HopTimes {
            network_us: 3000,
            node_memory_us: 5000,
            node_disk_us: 30_000,
            store_us: 60_000,
            limits_us: 20_000,
            ..HopTimes::default()
        };
        assert_eq!(clock.times().data, expected);
    }

    #[test]
    fn the_time_of_a_bypass_counts_for_the_hop_that_made_the_node_slow() {
        let clock = HopClock::default();
        clock.add_answer(NODE, answer(Tier::Disk, 100, 101));
        clock.add_answer(NODE, answer(Tier::Memory, 0, 1));
        clock.blame(NODE, Tier::None, Duration::from_secs(1));
        assert_eq!(clock.times().nodes[&NODE].node_disk_us, 1_100_000);
    }
}
