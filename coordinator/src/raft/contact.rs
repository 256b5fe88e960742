//! Finds out whether this coordinator works for its group: the others can call it, and it is in
//! touch with a leader.
//!
//! Raft needs neither: a coordinator can win and lead with outgoing connections alone, and openraft
//! reports its last state for as long as it waits for a disk. So the voters send each other checks,
//! which pass openraft and the disk, and every finding has an age.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::pb::ConsensusKind;
use openraft::async_runtime::WatchReceiver as _;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::timer::TICK;
use super::{RaftTransport, RaftTypes};

/// The kind of a check.
pub(super) const CHECK: ConsensusKind = ConsensusKind::Unspecified;

/// Interval of the checks at each other voter.
const CHECK_INTERVAL: Duration = TICK.saturating_mul(2);

/// Number of answers in a row that make a complaint. A single one may be about the time before a
/// restart or a pause of this process.
const ANSWERS_PER_COMPLAINT: u32 = 2;

/// Returns the time after which a confirmation or a leader's heartbeat no longer counts. Its answer
/// and the next one may each wait for a sync on both sides.
pub(super) fn longest_silence(timeouts: Timeouts) -> Duration {
    3 * timeouts.election()
}

/// The reason why a coordinator must leave its callers to the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unfit {
    #[error("most coordinators cannot connect to this one: check its firewall and its --advertise")]
    ShutOut,
    #[error("the consensus has stalled: check the disk of --data-dir")]
    Stuck,
    #[error("no leader is in touch with this coordinator: check the others, and the network")]
    NoLeader,
}

/// The question of one coordinator whether another one can be called.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Check {
    from: u64,
}

/// The answer to a [`Check`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct CheckAnswer {
    /// True if the last check in the other direction has failed.
    cannot_call_back: bool,
    /// True if the sender of this answer leads, and a majority has just confirmed that.
    leads: bool,
}

/// The contact of one coordinator with its group.
#[derive(Debug)]
pub(super) struct Contact {
    id: u64,
    timeouts: Timeouts,
    state: Mutex<ContactState>,
    unfit: watch::Sender<Option<Unfit>>,
}

#[derive(Debug)]
struct ContactState {
    /// The other voters, by their ids.
    voters: BTreeMap<u64, Voter>,
    /// True if this coordinator votes too.
    votes: bool,
    /// The time at which openraft last published its metrics.
    progress: Instant,
    /// The time at which a leader was last heard, or this coordinator counted as one.
    leader_heard: Instant,
    /// The time at which this coordinator last sent heartbeats with a fresh confirmation.
    led: Option<Instant>,
}

/// The results of the checks at one other voter.
#[derive(Debug, Default)]
struct Voter {
    addr: String,
    is_silent: bool,
    /// The number of its latest answers that have said that it cannot call back.
    complaints: u32,
    /// The beginning of the last check to which it has answered that it leads.
    led: Option<Instant>,
}

impl Contact {
    pub(super) fn new(id: u64, timeouts: Timeouts) -> Self {
        let now = Instant::now();
        Self {
            id,
            timeouts,
            state: Mutex::new(ContactState {
                voters: BTreeMap::new(),
                votes: false,
                progress: now,
                leader_heard: now,
                led: None,
            }),
            unfit: watch::Sender::new(None),
        }
    }

    /// Returns the [`longest_silence`] of this coordinator.
    pub(super) fn longest_silence(&self) -> Duration {
        longest_silence(self.timeouts)
    }

    /// Records each time at which openraft publishes its metrics, until it stops. The timer makes
    /// it do so at every tick, unless it waits for the disk.
    pub(super) async fn follow_progress(
        self: Arc<Self>,
        mut metrics: WatchReceiverOf<RaftTypes, RaftMetrics<RaftTypes>>,
    ) {
        while metrics.changed().await.is_ok() {
            self.state.lock().progress = Instant::now();
        }
    }

    /// Returns the age that a majority's last confirmation of this leader had when `metrics` were
    /// published. Later ones wait in openraft's queue while it syncs.
    pub(super) fn confirmation_age(&self, metrics: &RaftMetrics<RaftTypes>) -> Option<Duration> {
        // A single voter is its own majority, and hears from nobody.
        if metrics.membership_config.voter_ids().count() == 1 {
            return Some(Duration::ZERO);
        }
        // Counted from when the last answered message was sent.
        let age = metrics.last_quorum_acked?.elapsed();
        Some(age.saturating_sub(self.state.lock().progress.elapsed()))
    }

    /// Records a message of a leader, or a time at which this coordinator counted as one.
    pub(super) fn record_leader(&self, heard: Instant) {
        let mut state = self.state.lock();
        state.leader_heard = state.leader_heard.max(heard);
    }

    /// Records that this coordinator sends heartbeats, and has just been confirmed.
    pub(super) fn record_leading(&self) {
        self.state.lock().led = Some(Instant::now());
    }

    /// Returns the reason why this coordinator does not work for its group, if there is one.
    pub(super) fn unfit(&self) -> Option<Unfit> {
        let state = self.state.lock();
        let is_old = |time: Instant| time.elapsed() > self.longest_silence();
        // Nobody could do better than a single coordinator, however slow its disk is.
        if state.voters.is_empty() {
            None
        } else if state.is_shut_out() {
            Some(Unfit::ShutOut)
        } else if is_old(state.progress) {
            Some(Unfit::Stuck)
        } else {
            is_old(state.leader_heard).then_some(Unfit::NoLeader)
        }
    }

    /// Subscribes to [`unfit`](Self::unfit), as it was at the last round of checks.
    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Unfit>> {
        self.unfit.subscribe()
    }

    /// Reports whether so many voters cannot call this one that they can elect a leader of their own.
    pub(super) fn is_shut_out(&self) -> bool {
        self.state.lock().is_shut_out()
    }

    /// Returns the id and address of another voter that has said within an election timeout that it
    /// leads. That counts like a heartbeat, and also arrives behind a closed port.
    pub(super) fn other_leader(&self) -> Option<(u64, String)> {
        let state = self.state.lock();
        let (id, voter) = state.voters.iter().max_by_key(|(_, voter)| voter.led)?;
        (voter.led?.elapsed() < self.timeouts.election()).then(|| (*id, voter.addr.clone()))
    }

    /// Answers the check of another coordinator.
    pub(super) fn answer(&self, check: &Check) -> CheckAnswer {
        let state = self.state.lock();
        let caller = state.voters.get(&check.from);
        CheckAnswer {
            cannot_call_back: caller.is_some_and(|caller| caller.is_silent),
            leads: state.led.is_some_and(|led| led.elapsed() <= 2 * TICK),
        }
    }

    /// Checks the other voters for ever. One that is silent does not delay the checks of the others.
    pub(super) async fn run(
        self: Arc<Self>,
        metrics: WatchReceiverOf<RaftTypes, RaftMetrics<RaftTypes>>,
        transport: Arc<dyn RaftTransport>,
    ) -> Infallible {
        let mut checks = JoinSet::new();
        let mut awaited = BTreeSet::new();
        loop {
            while let Some(Ok(id)) = checks.try_join_next() {
                awaited.remove(&id);
            }
            let voters = self.update_voters(&metrics.borrow_watched());
            for (id, addr) in voters {
                if awaited.insert(id) {
                    checks.spawn(Arc::clone(&self).check(id, addr, Arc::clone(&transport)));
                }
            }
            let unfit = self.unfit();
            self.unfit
                .send_if_modified(|known| std::mem::replace(known, unfit) != unfit);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Adopts the membership in `metrics`. Returns the addresses of the other voters.
    fn update_voters(&self, metrics: &RaftMetrics<RaftTypes>) -> BTreeMap<u64, String> {
        let group = &metrics.membership_config;
        let addr_of = |id| Some((id, group.get_node(&id)?.addr.clone()));
        let mut addrs: BTreeMap<u64, String> = group.voter_ids().filter_map(addr_of).collect();
        let mut state = self.state.lock();
        state.votes = addrs.remove(&self.id).is_some();
        state.voters.retain(|id, _| addrs.contains_key(id));
        for (id, addr) in &addrs {
            state.voters.entry(*id).or_default().addr.clone_from(addr);
        }
        addrs
    }

    /// Checks the voter `id`, records the result, and returns `id`.
    async fn check(self: Arc<Self>, id: u64, addr: String, via: Arc<dyn RaftTransport>) -> u64 {
        let began = Instant::now();
        let body = serde_json::to_vec(&Check { from: self.id }).expect("a check is one number");
        let limit = self.timeouts.raft_answer();
        let answer = via.send(id, &addr, CHECK, body, limit).await.ok();
        let answer: Option<CheckAnswer> =
            answer.and_then(|body| serde_json::from_slice(&body).ok());
        if let Some(voter) = self.state.lock().voters.get_mut(&id) {
            voter.is_silent = answer.is_none();
            let answer = answer.unwrap_or_default();
            voter.complaints = match answer.cannot_call_back {
                true => voter.complaints.saturating_add(1),
                false => 0,
            };
            if answer.leads {
                voter.led = Some(began);
            }
        }
        id
    }
}

impl ContactState {
    fn is_shut_out(&self) -> bool {
        let complains = |voter: &&Voter| voter.complaints >= ANSWERS_PER_COMPLAINT;
        let all = self.voters.len() + usize::from(self.votes);
        2 * self.voters.values().filter(complains).count() > all
    }
}
