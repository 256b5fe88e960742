//! The members of the group of coordinators, and its leader.
//!
//! The leader changes the group, one change at a time. Where an old and a new majority could decide independently, it
//! passes through Raft's joint consensus (section 6 of the Raft paper).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use millpond_proto::ErrorKind;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::type_config::alias::{MembershipStateOf, StoredMembershipOf};
use openraft::{BasicNode, ChangeMembers};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::timer::TICK;
use super::{Consensus, ENTERING, RaftTypes, Unfit, cannot_start};
use crate::failure::Failure;

// Shorter than `ENTER_TIMEOUT`, after which the caller gives up, so that the caller learns the reason.
/// Time limit for a new coordinator to receive the log.
const ENTRY_DEADLINE: Duration = Duration::from_secs(50);

// Shorter than the time for which the caller waits, for the same reason.
/// Time limit for a coordinator to win an election.
const ELECTION_DEADLINE: Duration = Duration::from_secs(12);

/// A coordinator of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupMember {
    /// Its id.
    pub id: u64,
    /// The address at which the others reach it.
    pub addr: String,
    /// `true`: it leads the group.
    pub leads: bool,
    /// `true`: it votes. A member that does not vote is still receiving the log.
    pub votes: bool,
    /// The number of log entries that it lacks. Only the leader knows it; elsewhere it is `None`.
    pub behind: Option<u64>,
}

/// The relation of this coordinator to the group that its log names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupStanding {
    /// The log is empty, and names no group.
    NoGroup,
    /// It receives the log, and does not vote yet.
    Learner,
    /// It is to vote, and a majority has not confirmed that yet.
    Proposed,
    /// It votes.
    Voter,
    /// It was removed from the group.
    Removed,
}

impl GroupStanding {
    /// Derives the standing of the coordinator `id` from the latest membership in its log, and the last one that a
    /// majority has. While it is `entering`, a membership without it means that it has received only the old part of
    /// the log.
    fn from_membership(id: u64, entering: bool, state: &MembershipStateOf<RaftTypes>) -> Self {
        let (latest, committed) = (state.effective(), state.committed());
        if is_full_voter(id, committed) {
            Self::Voter
        } else if is_full_voter(id, latest) {
            Self::Proposed
        } else if latest.nodes().next().is_none() {
            Self::NoGroup
        } else if entering || latest.get_node(&id).is_some() {
            Self::Learner
        } else {
            Self::Removed
        }
    }
}

/// Reports whether `id` votes in all sets of voters. There are two sets while a change of the group is in progress.
fn is_full_voter(id: u64, membership: &StoredMembershipOf<RaftTypes>) -> bool {
    let sets = membership.get_joint_config();
    !sets.is_empty() && sets.iter().all(|voters| voters.contains(&id))
}

impl Consensus {
    /// Returns the relation of this coordinator to the group that its log names.
    ///
    /// # Errors
    /// The consensus has stopped.
    pub(crate) async fn standing(&self) -> Result<GroupStanding, Failure> {
        let (id, entering) = (self.id, self.entering.load(Ordering::Relaxed));
        // openraft's metrics are empty for a moment after a start, so they are not used here.
        let standing = self.raft.with_raft_state(move |state| {
            GroupStanding::from_membership(id, entering, &state.membership_state)
        });
        standing.await.map_err(cannot_start)
    }

    /// Stores that this coordinator has entered its group. If the group's membership lacks it later, it was removed.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) async fn record_entered(&self) -> Result<(), Failure> {
        if self.entering.swap(false, Ordering::Relaxed) {
            let sealer = self.db.sealer();
            let noted = self
                .db
                .write(move |tx| sealer.put_value(tx, ENTERING, &false));
            noted.await.map_err(cannot_start)?;
        }
        Ok(())
    }

    /// Founds the group of `members`, given as addresses by id. Does nothing if the log names a group. Only one
    /// coordinator may found a group.
    ///
    /// # Errors
    /// The consensus has stopped.
    pub(crate) async fn found_group(&self, members: BTreeMap<u64, String>) -> Result<(), Failure> {
        let initialized = self.raft.is_initialized().await;
        if initialized.map_err(cannot_start)? {
            return Ok(());
        }
        let members: BTreeMap<_, _> = members
            .into_iter()
            .map(|(id, addr)| (id, BasicNode::new(addr)))
            .collect();
        match self.raft.initialize(members).await {
            // `NotAllowed` means that the log has a vote or entries. The caller sees that in the standing.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(cannot_start(error)),
        }
    }

    /// Returns the members of the group, as far as this coordinator knows.
    pub(crate) fn group_members(&self) -> Vec<GroupMember> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
        let behind = |id: &u64| {
            let matched = metrics.replication.as_ref()?.get(id)?;
            let matched = matched.as_ref().map_or(0, |at| at.index);
            Some(metrics.last_log_index.unwrap_or(0).saturating_sub(matched))
        };
        let members = metrics.membership_config.nodes();
        members
            .map(|(id, node)| GroupMember {
                id: *id,
                addr: node.addr.clone(),
                leads: metrics.current_leader == Some(*id),
                votes: voters.contains(id),
                behind: behind(id),
            })
            .collect()
    }

    /// Returns the id and address of the leader. `None` if this coordinator knows of none.
    pub(crate) fn leader(&self) -> Option<(u64, String)> {
        // The log of an unfit coordinator may name a leader that was replaced long ago.
        if self.contact.unfit().is_some()
            && let Some(other) = self.contact.other_leader()
        {
            return Some(other);
        }
        let leader = self
            .group_members()
            .into_iter()
            .find(|member| member.leads)?;
        Some((leader.id, leader.addr))
    }

    /// Reports whether this coordinator leads, has heard from a majority within three election timeouts, and can be
    /// called. A leader that was cut off, or whose disk hangs, does not know that another one leads by now.
    pub(crate) fn is_leader(&self) -> bool {
        if matches!(self.contact.unfit(), Some(Unfit::ShutOut | Unfit::Stuck)) {
            return false;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.current_leader != Some(self.id) {
            return false;
        }
        let age = self.contact.confirmation_age(&metrics);
        age.is_some_and(|age| age <= self.contact.longest_silence())
    }

    /// Subscribes to the reason why this coordinator must leave its callers to the others, if there is one.
    pub(crate) fn unfit(&self) -> watch::Receiver<Option<Unfit>> {
        self.contact.subscribe()
    }

    /// Reports whether another coordinator has just said that it leads.
    pub(crate) fn hears_other_leader(&self) -> bool {
        self.contact.other_leader().is_some()
    }

    /// Returns the latest Raft term that this coordinator knows.
    pub(crate) fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// Reports whether the group has a leader, as far as this coordinator knows.
    pub(crate) fn has_leader(&self) -> bool {
        match self.leader() {
            Some((leader, _)) if leader == self.id => self.is_leader(),
            leader => leader.is_some(),
        }
    }

    /// Adds the coordinator `id` at `addr` to the group, and makes it a voter once it has the log. If it is a member,
    /// only its address is updated. A new id replaces members with the same address, because they lost their disks.
    /// Works only at the leader.
    ///
    /// # Errors
    /// After any error, a second call continues where the first one stopped.
    pub(crate) async fn add_member(&self, id: u64, addr: &str) -> Result<(), Failure> {
        let known = self
            .group_members()
            .into_iter()
            .find(|member| member.id == id);
        let node = BasicNode::new(addr);
        if known.as_ref().is_some_and(|known| known.addr != addr) {
            let moved = ChangeMembers::SetNodes([(id, node.clone())].into());
            self.change_membership(moved, self.proposal_deadline())
                .await?;
        }
        // An earlier call may have stopped between the two steps.
        let is_voter = self
            .raft
            .with_raft_state(move |state| is_full_voter(id, state.membership_state.effective()));
        let is_voter = is_voter.await;
        if is_voter.map_err(not_changed)? {
            return Ok(());
        }
        // `true`: the call returns when the new member has the log.
        let taken_in = timeout(ENTRY_DEADLINE, self.raft.add_learner(id, node, true));
        match taken_in.await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(membership_error(error)),
            Err(_) => return Err(late(ENTRY_DEADLINE)),
        }
        self.promote(id, addr).await
    }

    /// Makes the learner `id` at `addr` a voter, and removes other members with that address.
    async fn promote(&self, id: u64, addr: &str) -> Result<(), Failure> {
        // The new set of voters is computed from the current one, which must not change in between.
        let _guard = self.membership_change.lock().await;
        let own = addr.to_owned();
        let present = self.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective();
            let voters = membership.get_joint_config().last().cloned();
            let others = membership.nodes().filter(|(other, _)| **other != id);
            let former = others.filter(|(_, node)| node.addr == own);
            let former: BTreeSet<u64> = former.map(|(other, _)| *other).collect();
            (voters.unwrap_or_default(), former)
        });
        let (voters, former) = present.await.map_err(not_changed)?;
        let stay = voters.iter().filter(|voter| !former.contains(voter));
        let promoted = ChangeMembers::ReplaceAllVoters(stay.copied().chain([id]).collect());
        self.change_membership(promoted, self.proposal_deadline())
            .await?;
        // The change above removes only voters.
        let learners: BTreeSet<u64> = former
            .iter()
            .filter(|other| !voters.contains(other))
            .copied()
            .collect();
        if !learners.is_empty() {
            let forgotten = ChangeMembers::RemoveNodes(learners);
            self.change_membership(forgotten, self.proposal_deadline())
                .await?;
        }
        if !former.is_empty() {
            tracing::warn!(
                id,
                addr,
                ?former,
                "a coordinator that lost its log is back with a new id"
            );
        }
        Ok(())
    }

    /// Removes the coordinator `id` from the group. Works only at the leader, which may remove itself.
    ///
    /// # Errors
    /// It is not a member, or is the last voter; or as for [`add_member`](Self::add_member).
    pub(crate) async fn remove_member(&self, id: u64) -> Result<(), Failure> {
        // Locked until the change is made. Two removals at the same time could each count on the voter that the other
        // one removes.
        let _guard = self.membership_change.lock().await;
        let group = self.group_members();
        let Some(member) = group.iter().find(|member| member.id == id) else {
            return Err(unknown_member(id));
        };
        let voters = group.iter().filter(|member| member.votes).count();
        if member.votes && voters == 1 {
            return Err(Failure::invalid(format!(
                "coordinator {id} is the last one of its group and cannot be removed"
            )));
        }
        let change = match member.votes {
            true => ChangeMembers::RemoveVoters([id].into()),
            false => ChangeMembers::RemoveNodes([id].into()),
        };
        self.change_membership(change, self.proposal_deadline())
            .await
    }

    /// Sends no heartbeats as the leader while `other` runs, so that another coordinator can win an election.
    pub(crate) async fn pause_heartbeats_during<T>(&self, other: impl Future<Output = T>) -> T {
        self.is_muted.store(true, Ordering::Relaxed);
        let _pause = HeartbeatPause(self);
        other.await
    }

    /// Runs the `election` of the coordinator `id` once that has the whole log, without which it
    /// could only disturb the group. Commands wait meanwhile.
    pub(crate) async fn give_way_to<T>(
        &self,
        id: u64,
        election: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let _turn = self.appending.lock().await;
        let has_log = |member: &GroupMember| member.id == id && member.behind == Some(0);
        let caught_up = async {
            loop {
                sleep(TICK).await;
                if self.group_members().iter().any(has_log) {
                    break;
                }
            }
        };
        let limit = 3 * self.timeouts.raft_answer();
        timeout(limit, caught_up).await.map_err(|_| late(limit))?;
        Ok(self.pause_heartbeats_during(election).await)
    }

    /// Stands for election until this coordinator leads. Followers refuse a candidate while they hear from a leader, so
    /// this takes at least one election timeout.
    ///
    /// # Errors
    /// `Timeout` when it does not lead in time.
    pub(crate) async fn stand_for_election(&self) -> Result<(), Failure> {
        let limit = self.timeouts.scale(ELECTION_DEADLINE).min(ENTRY_DEADLINE);
        let mut metrics = self.raft.metrics();
        tokio::select! {
            biased;
            Ok(_) = metrics.wait_until(|now| now.current_leader == Some(self.id)) => Ok(()),
            Err(error) = self.timer.take_over() => Err(not_changed(error)),
            () = sleep(limit) => Err(late(limit)),
        }
    }

    /// Has openraft change the group's membership, within `limit`.
    async fn change_membership(
        &self,
        change: ChangeMembers<u64, BasicNode>,
        limit: Duration,
    ) -> Result<(), Failure> {
        // `false`: voters that are removed leave the group, and do not stay as learners.
        // The time is limited, because openraft waits for as long as no majority answers.
        match timeout(limit, self.raft.change_membership(change, false)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(membership_error(error)),
            Err(_) => Err(late(limit)),
        }
    }
}

/// Pauses the leader's heartbeats until it is dropped, also when the call is cancelled.
struct HeartbeatPause<'a>(&'a Consensus);

impl Drop for HeartbeatPause<'_> {
    fn drop(&mut self) {
        self.0.is_muted.store(false, Ordering::Relaxed);
    }
}

/// Converts openraft's error of a membership change.
fn membership_error(error: RaftError<RaftTypes, ClientWriteError<RaftTypes>>) -> Failure {
    match error {
        RaftError::APIError(
            ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
        ) => Failure::new(
            ErrorKind::Unavailable,
            "this coordinator no longer leads; try again",
        ),
        error => not_changed(error),
    }
}

/// Returns the error for an `id` that no member has.
pub(crate) fn unknown_member(id: u64) -> Failure {
    let message =
        format!("there is no coordinator {id} in the group; millpond coordinators ls shows them");
    Failure::new(ErrorKind::NotFound, message)
}

/// Returns the error for a change in which a majority, or the new coordinator, does not answer.
fn late(limit: Duration) -> Failure {
    let message = format!("the group did not agree within {limit:?}; it may still do so");
    Failure::new(ErrorKind::Timeout, message)
}

/// Returns the error of a consensus that refuses a change, or has stopped.
fn not_changed(error: impl std::fmt::Display) -> Failure {
    let message = format!("the group was not changed: {error}");
    Failure::new(ErrorKind::Unavailable, message)
}
