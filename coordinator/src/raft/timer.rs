//! Decides when the leader sends heartbeats, and when a follower stands for election.
//!
//! openraft's own timer is off. Its interval of heartbeats is also the time limit for their answers,
//! and it blames the leader for the time in which this process syncs or stands still. This one
//! counts ticks, and such a pause is one tick however long it lasts.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use millpond_proto::wire::pb::ConsensusKind;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use openraft::type_config::alias::InstantOf;
use openraft::{Instant as _, ServerState};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::contact::Contact;
use super::wire::Answer;
use super::{LogId, Raft, RaftTransport, RaftTypes, Vote};

/// Interval of the leader's heartbeats, and of a follower's looks at the last one.
pub(super) const TICK: Duration = Duration::from_millis(150);

/// Time between the candidacies of two followers. Rivals would cost each other further syncs.
const STAGGER: Duration = Duration::from_millis(600);

/// The timer of one coordinator.
#[derive(Clone)]
pub(super) struct RaftTimer {
    pub(super) id: u64,
    pub(super) raft: Raft,
    pub(super) contact: Arc<Contact>,
    pub(super) transport: Arc<dyn RaftTransport>,
    /// The votes that openraft adopts, before they are on disk.
    pub(super) votes: watch::Receiver<Vote>,
    pub(super) election_timeout: Duration,
    /// True while the leader is to send no heartbeats.
    pub(super) is_muted: Arc<AtomicBool>,
}

/// The state of the consensus at one tick.
struct Observation {
    role: ServerState,
    vote: Vote,
    /// The time at which a leader was last heard, or a vote was given.
    heard: Option<InstantOf<RaftTypes>>,
    /// Number of voters that stand before this one.
    rank: u32,
    is_only_voter: bool,
    is_removed: bool,
}

/// This coordinator's latest attempt to be elected.
#[derive(Default)]
pub(super) struct Campaign {
    answers: JoinSet<Option<(u64, VoteResponse<RaftTypes>)>>,
    last_log: Option<LogId>,
    /// The votes for themselves of candidates that lack entries which this coordinator has.
    outdated_rivals: Vec<Vote>,
}

impl RaftTimer {
    /// Runs until the consensus stops.
    pub(super) async fn run(self) -> Result<Infallible, Fatal<RaftTypes>> {
        let mut campaign = Campaign::default();
        let mut heard = None;
        let mut left = self.election_timeout;
        loop {
            let seen = tokio::select! {
                seen = self.observe() => seen?,
                never = self.send_heartbeats_during_sync() => match never {},
            };
            self.report_contact(&seen);
            left = left.saturating_sub(TICK);
            if seen.heard != heard {
                heard = seen.heard;
                left = self.election_timeout + STAGGER * seen.rank;
            }
            match seen.role {
                ServerState::Leader if seen.is_removed || self.is_muted() => {}
                ServerState::Leader => self.raft.trigger().heartbeat().await?,
                ServerState::Follower if seen.is_only_voter => {
                    self.raft.trigger().elect(false).await?
                }
                ServerState::Follower | ServerState::Candidate
                    if (left.is_zero() || campaign.has_lost_to_outdated(seen.vote))
                        && !self.contact.is_shut_out()
                        && self.contact.other_leader().is_none() =>
                {
                    campaign = self.stand().await?;
                }
                _ => {}
            }
            sleep(TICK).await;
        }
    }

    /// Tells `contact` when a leader was last confirmed.
    fn report_contact(&self, seen: &Observation) {
        if seen.role != ServerState::Leader {
            if let Some(heard) = seen.heard.filter(|_| seen.vote.committed) {
                self.contact.record_leader(Instant::now() - heard.elapsed());
            }
            return;
        }
        let age = self
            .contact
            .confirmation_age(&self.raft.metrics().borrow_watched());
        let Some(age) = age else {
            return;
        };
        if age <= self.contact.longest_silence() {
            self.contact.record_leader(Instant::now());
        }
        // The others then wait for an election timeout, so a leader that is cut off must soon stop.
        if age < self.election_timeout / 2 && !self.is_muted() && !seen.is_removed {
            self.contact.record_leading();
        }
    }

    /// Returns the present state. Waits while openraft waits for the disk.
    async fn observe(&self) -> Result<Observation, Fatal<RaftTypes>> {
        let id = self.id;
        let seen = self.raft.with_raft_state(move |state| {
            let group = &state.membership_state;
            // Higher ids first, because they win a tie. The last leader or candidate has had its turn.
            let last = state.vote_ref().leader_id.node_id;
            let is_before = |other: &u64| (*other != last, *other) > (id != last, id);
            Observation {
                rank: group.effective().voter_ids().filter(is_before).count() as u32,
                role: state.server_state,
                vote: *state.vote_ref(),
                heard: state.vote_last_modified(),
                is_only_voter: group.effective().voter_ids().eq([id]),
                is_removed: [group.committed(), group.effective()]
                    .iter()
                    .all(|members| members.get_node(&id).is_none()),
            }
        });
        seen.await
    }

    /// Sends a leader's heartbeats in place of openraft. They end after an election timeout, so
    /// that a leader whose disk hangs is replaced.
    // Safe even with an outdated vote: they look like late messages, and no answer is counted.
    async fn send_heartbeats_during_sync(&self) -> Infallible {
        let end = Instant::now() + self.election_timeout;
        let mut sending = JoinSet::new();
        while Instant::now() < end {
            sleep(TICK).await;
            let (role, vote) = {
                let metrics = self.raft.metrics();
                let now = metrics.borrow_watched();
                (now.state, now.vote)
            };
            // The vote is the one on disk, which outlasts the role in a restart.
            let leads = role.is_leader() && vote.committed && vote.leader_id.node_id == self.id;
            if leads && !self.is_muted() {
                for call in self.call_others(ConsensusKind::Append, &encode_heartbeat(vote)) {
                    sending.spawn(call);
                }
            }
        }
        std::future::pending().await
    }

    /// Stands for election, unless openraft refuses that: the last campaign may just have won.
    pub(super) async fn stand(&self) -> Result<Campaign, Fatal<RaftTypes>> {
        let mut votes = self.votes.clone();
        votes.mark_unchanged();
        self.raft.trigger().elect(false).await?;
        // `with_raft_state` would log an error if its answer is not awaited.
        let (waiting, handled) = oneshot::channel::<()>();
        self.raft.external_request(|_| drop(waiting)).await?;
        tokio::select! {
            Ok(()) = votes.changed() => {}
            _ = handled => {}
        }
        let vote = *votes.borrow();
        Ok(self.announce_campaign(vote))
    }

    /// Stands for election until this is dropped, although the group has a leader.
    // Followers refuse a candidate until just before they would stand themselves. So they are asked
    // often, and a group that needs their votes elects in the second round.
    pub(super) async fn take_over(&self) -> Result<Infallible, Fatal<RaftTypes>> {
        loop {
            let mut announcements = vec![self.stand().await?];
            // Announced after a win too, because the first heartbeat waits for a sync.
            let vote = *self.votes.borrow();
            let end = Instant::now() + self.election_timeout + STAGGER;
            while Instant::now() < end {
                sleep(self.election_timeout / 32).await;
                announcements.push(self.announce_campaign(vote));
            }
        }
    }

    /// Asks the others to adopt a candidate's vote. openraft does so only after its own sync. This
    /// way they connect and sync meanwhile, and then answer it at once.
    // Safe, because only the answers to openraft's own requests are counted. But openraft must
    // have the vote: a leader that hears of a later vote for itself neither leads nor stands again.
    fn announce_campaign(&self, vote: Vote) -> Campaign {
        if vote.committed || vote.leader_id.node_id != self.id {
            return Campaign::default();
        }
        let mut campaign = Campaign {
            last_log: self.raft.data_metrics().borrow_watched().last_log,
            ..Campaign::default()
        };
        let request = serde_json::to_vec(&VoteRequest::<RaftTypes>::new(vote, campaign.last_log));
        let request = request.expect("a vote has only numbers and flags");
        for call in self.call_others(ConsensusKind::Vote, &request) {
            campaign.answers.spawn(async {
                let (voter, answer) = call.await?;
                let answer: Answer<_> = serde_json::from_slice(&answer).ok()?;
                Some((voter, answer.ok()?))
            });
        }
        campaign
    }

    /// Returns a call to each other voter, which ends with that voter's id and answer.
    fn call_others(
        &self,
        kind: ConsensusKind,
        body: &[u8],
    ) -> Vec<impl Future<Output = Option<(u64, Vec<u8>)>> + use<>> {
        let group = Arc::clone(&self.raft.metrics().borrow_watched().membership_config);
        let limit = 2 * self.election_timeout;
        let others = group
            .nodes()
            .filter(|(id, _)| **id != self.id && group.voter_ids().any(|voter| voter == **id));
        let calls = others.map(|(&id, node)| {
            let transport = Arc::clone(&self.transport);
            let addr = node.addr.clone();
            let body = body.to_vec();
            async move { Some((id, transport.send(id, &addr, kind, body, limit).await.ok()?)) }
        });
        calls.collect()
    }

    /// Reports whether a leader is to send no heartbeats, so that the others elect another one.
    fn is_muted(&self) -> bool {
        self.is_muted.load(Ordering::Relaxed) || self.contact.is_shut_out()
    }
}

/// Returns a message that only says that the leader with `vote` is alive.
fn encode_heartbeat(vote: Vote) -> Vec<u8> {
    let heartbeat = AppendEntriesRequest::<RaftTypes> {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    serde_json::to_vec(&heartbeat).expect("a heartbeat has only numbers and flags")
}

impl Campaign {
    /// Reports whether `vote`, which has ended this campaign, is for a candidate that this
    /// coordinator cannot elect. Given time, that one would only raise its term again.
    fn has_lost_to_outdated(&mut self, vote: Vote) -> bool {
        while let Some(answer) = self.answers.try_join_next() {
            if let Ok(Some((voter, answer))) = answer
                && answer.vote.leader_id.node_id == voter
                && answer.last_log_id < self.last_log
            {
                self.outdated_rivals.push(answer.vote);
            }
        }
        !vote.committed && self.outdated_rivals.contains(&vote)
    }
}
