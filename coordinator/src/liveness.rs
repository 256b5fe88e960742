//! Heartbeats of cache nodes, and the decision which nodes are dead. Only the leader keeps them, in memory; they are
//! not in the replicated log.
//!
//! This module reads no clock: each call gets the time. A background task in `coordinator/deaths.rs` asks for overdue
//! nodes at short intervals, and proposes their deaths.

mod death_history;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millpond_proto::{ClusterView, NodeId, NodeStats};

use crate::engine::is_live;

use death_history::DeathHistory;

/// Number of death timeouts for which nodes may be silent while they seem overloaded.
const OVERLOAD_PATIENCE: u32 = 6;

/// Number of death timeouts for which a leader that hears no node at all blames itself.
const DEAFNESS_PATIENCE: u32 = 60;

/// Thousandths of its time in stalls from which on a node is starved of CPU time.
const STARVED_PERMILLE: u64 = 600;

/// The last heartbeat of every node, and the time since which silence counts.
///
/// - A node is overdue when it has been silent for the death timeout, and this coordinator has listened for the grace
///   period.
/// - Listening begins anew when this process was stopped or starved for longer than half the death timeout: it cannot
///   tell whether the nodes fell silent or whether it did not hear them.
#[derive(Debug)]
pub(crate) struct NodeLiveness {
    death_timeout: Duration,
    last_heartbeats: HashMap<NodeId, LastHeartbeat>,
    /// The release that each node runs.
    releases: HashMap<NodeId, String>,
    /// Milliseconds by which each node's clock is ahead of this one.
    clocks: HashMap<NodeId, i64>,
    /// The time since which this coordinator leads and listens. `None` while it does not lead.
    listening_since: Option<Instant>,
    last_sweep: Option<Instant>,
    deaths: DeathHistory,
}

/// The last sign of life of a node: a join or a heartbeat.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastHeartbeat {
    /// The incarnation of the process that sent it.
    pub incarnation: u64,
    /// The time at which it arrived.
    pub at: Instant,
    /// The node's statistics. `None` before the first heartbeat after a join.
    pub stats: Option<NodeStats>,
}

impl NodeLiveness {
    /// Returns a record without any heartbeat. A node is dead after `death_timeout` of silence.
    pub(crate) fn new(death_timeout: Duration) -> Self {
        Self {
            death_timeout,
            last_heartbeats: HashMap::new(),
            releases: HashMap::new(),
            clocks: HashMap::new(),
            listening_since: None,
            last_sweep: None,
            deaths: DeathHistory::default(),
        }
    }

    pub(crate) const fn set_death_timeout(&mut self, death_timeout: Duration) {
        self.death_timeout = death_timeout;
    }

    /// Returns the time after the start of listening in which no node is declared dead. Nodes that lost their
    /// connection to a restarted coordinator reconnect with a backoff, so they need longer than the death timeout.
    pub(crate) fn grace_period(&self) -> Duration {
        self.death_timeout * 2
    }

    /// Records a sign of life of the process `incarnation` of `node`. One of an earlier process is ignored. `stats` is
    /// `None` for a join; the last statistics of the same process are then kept.
    pub(crate) fn record_heartbeat(
        &mut self,
        node: NodeId,
        incarnation: u64,
        stats: Option<NodeStats>,
        now: Instant,
    ) {
        let before = self.last_heartbeats.get(&node);
        // A process that was replaced may still send heartbeats. If one took the place of the current process's
        // heartbeat, that process would seem silent, and could be declared dead.
        if before.is_some_and(|h| h.incarnation > incarnation) {
            return;
        }
        let same_process = before.filter(|h| h.incarnation == incarnation);
        let stats = stats.or_else(|| same_process.and_then(|h| h.stats));
        let heard = LastHeartbeat {
            incarnation,
            at: now,
            stats,
        };
        self.last_heartbeats.insert(node, heard);
    }

    /// Records the release that `node` runs.
    pub(crate) fn record_release(&mut self, node: NodeId, release: &str) {
        // Every heartbeat comes through here, and only a new release is worth a copy.
        if self
            .releases
            .get(&node)
            .is_none_or(|known| known != release)
        {
            self.releases.insert(node, release.to_owned());
        }
    }

    /// Returns the release that `node` runs; empty if the node did not say.
    pub(crate) fn release(&self, node: NodeId) -> &str {
        self.releases.get(&node).map_or("", String::as_str)
    }

    /// Records by how many milliseconds the clock of `node` is ahead of this coordinator's.
    pub(crate) fn record_clock(&mut self, node: NodeId, ahead_ms: i64) {
        self.clocks.insert(node, ahead_ms);
    }

    /// Returns by how many milliseconds the clock of `node` is ahead; `None` if the node did not say.
    pub(crate) fn clock_ahead_ms(&self, node: NodeId) -> Option<i64> {
        self.clocks.get(&node).copied()
    }

    /// Returns the last sign of life of `node`.
    pub(crate) fn last_heartbeat(&self, node: NodeId) -> Option<&LastHeartbeat> {
        self.last_heartbeats.get(&node)
    }

    /// Forgets everything. Called while this coordinator does not lead, because nodes then report to the leader.
    pub(crate) fn reset(&mut self) {
        self.listening_since = None;
        self.last_sweep = None;
        self.last_heartbeats.clear();
        self.releases.clear();
        self.deaths = DeathHistory::default();
    }

    /// Counts a death of `node`, which was declared dead at `now`.
    pub(crate) fn record_death(&mut self, node: NodeId, now: Instant) {
        self.deaths.record_death(node, now);
    }

    /// Returns how long `node`, which is back, must still wait before it owns blocks. Zero unless it died repeatedly.
    pub(crate) fn rejoin_delay(&mut self, node: NodeId, now: Instant) -> Duration {
        self.deaths.rejoin_delay(node, self.death_timeout, now)
    }

    /// Returns the live members of `view` that are overdue, with the incarnation of the silent process. Nodes that are
    /// not in the view are forgotten. Call it at intervals well below half the death timeout while this coordinator
    /// leads.
    pub(crate) fn sweep(&mut self, view: &ClusterView, now: Instant) -> Vec<(NodeId, u64)> {
        let late = |last: Instant| now.saturating_duration_since(last) > self.death_timeout / 2;
        if self.last_sweep.is_none_or(late) {
            self.listening_since = Some(now);
        }
        self.last_sweep = Some(now);
        let since = self.listening_since.unwrap_or(now);
        let grace_over = now.saturating_duration_since(since) >= self.grace_period();

        self.last_heartbeats
            .retain(|node, _| view.member(*node).is_some());
        self.releases.retain(|node, _| view.member(*node).is_some());
        let live = view.members.iter().filter(|m| is_live(m.state));
        live.filter(|member| {
            let heard = self.last_heartbeats.get(&member.id);
            // A process that was replaced may still send heartbeats. They do not show that the current one lives.
            let heard = heard.filter(|h| h.incarnation >= member.incarnation);
            // The silence of a node that joined under an earlier leader counts from the start of listening.
            let silent_since = heard.map_or(since, |h| h.at.max(since));
            let silence = now.saturating_duration_since(silent_since);
            grace_over && silence >= self.death_timeout
        })
        .map(|member| (member.id, member.incarnation))
        .collect()
    }

    /// Reports whether the silence of the overdue `node` may be due to overload: it is not long, and
    /// most nodes are late too, or this one was starved at its last heartbeat. Such nodes still
    /// deliver, and without them their clients would turn to the store.
    pub(crate) fn may_be_overloaded(&self, view: &ClusterView, node: NodeId, now: Instant) -> bool {
        let silence =
            |node| Some(now.saturating_duration_since(self.last_heartbeats.get(&node)?.at));
        let live = || view.members.iter().filter(|member| is_live(member.state));
        let late = live().filter(|it| silence(it.id).is_none_or(|it| it > self.death_timeout / 2));
        let stats = self.last_heartbeats.get(&node).and_then(|last| last.stats);
        let is_starved = stats.is_some_and(|stats| stats.stalled_permille >= STARVED_PERMILLE);
        (is_starved || late.count() > (live().count() / 2).max(1))
            && silence(node).is_some_and(|it| it < self.death_timeout * OVERLOAD_PATIENCE)
    }

    /// Reports whether all nodes are late, and have not been for long. The likelier cause is then
    /// that heartbeats do not reach this coordinator.
    pub(crate) fn may_be_deaf(&self, view: &ClusterView, now: Instant) -> bool {
        let live = view.members.iter().filter(|member| is_live(member.state));
        let heard = live.filter_map(|member| Some(self.last_heartbeats.get(&member.id)?.at));
        let doubtful = self.death_timeout / 2..self.death_timeout * DEAFNESS_PATIENCE;
        let last = heard.chain(self.listening_since).max();
        last.is_some_and(|last| doubtful.contains(&now.saturating_duration_since(last)))
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::{BlockSize, ClusterId, Epoch, Member, MemberState, MountTable};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a view with these members, each given as id, state and incarnation.
    fn view(members: &[(u64, MemberState, u64)]) -> ClusterView {
        let member = |&(id, state, incarnation): &(u64, MemberState, u64)| Member {
            id: NodeId(id),
            addr: "127.0.0.1:7100".into(),
            admin: String::new(),
            zone: String::new(),
            weight: 100,
            capacity: 0,
            state,
            incarnation,
        };
        ClusterView {
            cluster: ClusterId([1; 16]),
            version: 1,
            epoch: Epoch(1),
            block_size: BlockSize::DEFAULT,
            members: members.iter().map(member).collect(),
            mounts: MountTable::default(),
            revoked: Vec::new(),
        }
    }

    /// Sweeps once in each of `seconds`, and calls `beat` before each sweep. Returns the overdue nodes with their
    /// seconds.
    fn run(
        liveness: &mut NodeLiveness,
        view: &ClusterView,
        start: Instant,
        seconds: std::ops::Range<u32>,
        mut beat: impl FnMut(&mut NodeLiveness, u32, Instant),
    ) -> Vec<(u32, NodeId)> {
        let mut dead = Vec::new();
        for second in seconds {
            let now = start + second * SECOND;
            beat(liveness, second, now);
            let overdue = liveness.sweep(view, now);
            dead.extend(overdue.into_iter().map(|(node, _)| (second, node)));
        }
        dead
    }

    #[test]
    fn the_silence_of_most_nodes_may_be_overload_but_not_that_of_one() {
        let (mut liveness, start) = (NodeLiveness::new(5 * SECOND), Instant::now());
        let view = view(&[1, 2, 3].map(|id| (id, MemberState::Active, 1)));
        for (id, second) in [(1, 0), (2, 4), (3, 5)] {
            liveness.record_heartbeat(NodeId(id), 1, None, start + second * SECOND);
        }
        let may_be = |second| liveness.may_be_overloaded(&view, NodeId(1), start + second * SECOND);
        assert_eq!([5, 7, 29, 30].map(may_be), [false, true, true, false]);
    }

    #[test]
    fn a_leader_doubts_itself_for_a_while_if_it_hears_no_node_at_all() {
        let mut liveness = NodeLiveness::new(5 * SECOND);
        let start = Instant::now();
        let view = view(&[1, 2].map(|id| (id, MemberState::Active, 1)));
        liveness.sweep(&view, start);
        let doubts = |second| liveness.may_be_deaf(&view, start + second * SECOND);
        assert_eq!([10, 299, 300].map(doubts), [true, true, false]);
        liveness.record_heartbeat(NodeId(2), 1, None, start + 9 * SECOND);
        assert!(!liveness.may_be_deaf(&view, start + 10 * SECOND));
    }

    #[test]
    fn only_a_silent_node_is_overdue_after_the_death_timeout() {
        let mut liveness = NodeLiveness::new(5 * SECOND);
        let view = view(&[(1, MemberState::Active, 1), (2, MemberState::Active, 1)]);
        let start = Instant::now();
        let dead = run(&mut liveness, &view, start, 0..30, |l, second, now| {
            l.record_heartbeat(NodeId(1), 1, None, now);
            if second <= 20 {
                l.record_heartbeat(NodeId(2), 1, None, now);
            }
        });
        assert_eq!(dead.first(), Some(&(25, NodeId(2))));
        assert!(dead.iter().all(|(_, node)| *node == NodeId(2)), "{dead:?}");
    }

    #[test]
    fn a_new_leader_waits_for_the_grace_period() {
        let mut liveness = NodeLiveness::new(5 * SECOND);
        let view = view(&[(1, MemberState::Joining, 1)]);
        let dead = run(&mut liveness, &view, Instant::now(), 0..12, |_, _, _| {});
        assert_eq!(dead.first(), Some(&(10, NodeId(1))));
    }

    #[test]
    fn a_coordinator_that_was_stopped_gives_nodes_a_new_grace_period() {
        let mut liveness = NodeLiveness::new(5 * SECOND);
        let view = view(&[(1, MemberState::Active, 1)]);
        let start = Instant::now();
        let beat = |l: &mut NodeLiveness, _, now| l.record_heartbeat(NodeId(1), 1, None, now);
        assert_eq!(run(&mut liveness, &view, start, 0..20, beat), []);
        // This process was stopped for a minute: it heard nothing, and that proves nothing.
        assert_eq!(run(&mut liveness, &view, start, 80..90, |_, _, _| {}), []);
        let later = run(&mut liveness, &view, start, 90..92, |_, _, _| {});
        assert_eq!(later.first(), Some(&(90, NodeId(1))));
    }

    #[test]
    fn dead_and_left_nodes_are_not_declared_dead_again() {
        let mut liveness = NodeLiveness::new(SECOND * 2);
        let view = view(&[(1, MemberState::Dead, 1), (2, MemberState::Left, 1)]);
        let dead = run(&mut liveness, &view, Instant::now(), 0..20, |_, _, _| {});
        assert_eq!(dead, []);
    }

    #[test]
    fn heartbeats_of_an_earlier_process_do_not_keep_a_later_one_alive() {
        let mut liveness = NodeLiveness::new(5 * SECOND);
        let view = view(&[(1, MemberState::Active, 2)]);
        let beat = |l: &mut NodeLiveness, second: u32, now| {
            if second == 0 {
                l.record_heartbeat(NodeId(1), 2, None, now);
            }
            l.record_heartbeat(NodeId(1), 1, None, now);
        };
        let dead = run(&mut liveness, &view, Instant::now(), 0..12, beat);
        assert_eq!(dead.first(), Some(&(10, NodeId(1))));
        assert_eq!(liveness.last_heartbeat(NodeId(1)).unwrap().incarnation, 2);
    }

    #[test]
    fn a_coordinator_that_stops_leading_forgets_all_heartbeats() {
        let mut liveness = NodeLiveness::new(5 * SECOND);
        let now = Instant::now();
        liveness.record_heartbeat(NodeId(1), 1, Some(NodeStats::default()), now);
        liveness.reset();
        assert!(liveness.last_heartbeat(NodeId(1)).is_none());
    }

    #[test]
    fn the_silence_of_one_node_may_be_overload_if_it_was_starved() {
        let view = view(&[(1, MemberState::Active, 1)]);
        let may_be = |stalled_permille, seconds| {
            let mut liveness = NodeLiveness::new(5 * SECOND);
            let start = Instant::now();
            let stats = NodeStats {
                stalled_permille,
                ..NodeStats::default()
            };
            liveness.record_heartbeat(NodeId(1), 1, Some(stats), start);
            liveness.may_be_overloaded(&view, NodeId(1), start + SECOND * seconds)
        };
        assert!(may_be(900, 5));
        assert!(!may_be(900, 30), "it is silent for too long");
        assert!(!may_be(300, 5), "its host was only busy");
    }
}
