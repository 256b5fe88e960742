//! Finds the group of a coordinator whose log is empty, or founds it.
//!
//! An empty log belongs to a coordinator that starts for the first time, or to one that lost its disk. The second kind
//! must not vote under its old id: it could elect a leader that lacks acknowledged changes. So every coordinator with
//! an empty log draws a new id, which no group knows, and asks the other coordinators named in `--peers`:
//!
//! - If one of them is in a group, the coordinator enters that group. The member with its old id is removed.
//! - If all of them answer that they know of no group, the first of the list founds one with all.
//! - Otherwise the coordinator waits, and neither votes nor serves.
//!
//! A majority of answers would not be enough to found a group: those that answer may have lost their disks, and a
//! silent one may be the last that knows of their old group.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use millpond_proto::wire::pb::{GroupKnowledge, IntroduceResponse};
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::raft::{Consensus, GroupStanding};

/// Pause between two rounds of questions to the peers.
const RETRY: Duration = Duration::from_millis(500);

/// Time after which a reason to wait is logged. Elections and slow starts end sooner.
const LOG_AFTER: Duration = Duration::from_secs(2);

/// The remedy for a group that has lost its majority, as part of log messages.
pub(crate) const MAJORITY_LOST_REMEDY: &str = "start the missing coordinators again. If the disks of a majority are lost for \
    good, stop the coordinator that still has its log, run it once with --recover, and start it again as before: \
    it goes on alone, and the others enter by themselves";

/// The calls to other coordinators that work before a coordinator is in a group.
pub(crate) trait GroupSearch: Sync {
    /// Asks the coordinator at `addr` for its id, its group and its `--peers`.
    fn introduce(
        &self,
        addr: &str,
    ) -> impl Future<Output = Result<IntroduceResponse, Failure>> + Send;

    /// Asks the coordinator at `addr` to have its group add the coordinator `id`, whose address is `own`.
    fn request_entry(
        &self,
        addr: &str,
        id: u64,
        own: &str,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// The next action of a coordinator that is not in a group.
#[derive(Debug, PartialEq, Eq)]
enum FoundingStep {
    /// Found a group with these members: their addresses by id.
    Found(BTreeMap<u64, String>),
    /// Enter the group of one of these coordinators.
    Enter(Vec<String>),
    /// Ask the peers again after a pause. The text says what is missing, and the remedy.
    Wait(String),
}

/// A coordinator that looks for its group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GroupSeeker<'a> {
    /// Its address, as the others know it.
    pub own: &'a str,
    /// The addresses of all coordinators in `--peers`, its own included, sorted.
    pub peers: &'a [String],
}

impl<'a> GroupSeeker<'a> {
    /// Enters the group that a peer knows, or founds one, and returns once `consensus` votes in it. Returns at once if
    /// the coordinator was removed from its group. Calls `report_reason` with the reason to wait whenever that changes.
    ///
    /// # Errors
    /// The consensus has stopped.
    pub(crate) async fn find_or_found_group(
        self,
        consensus: &Consensus,
        others: &impl GroupSearch,
        report_reason: impl FnMut(&str),
    ) -> Result<(), Failure> {
        let mut waiting = WaitReporter::new(report_reason);
        loop {
            match consensus.standing().await? {
                GroupStanding::Voter | GroupStanding::Removed => return Ok(()),
                GroupStanding::Proposed => {
                    waiting
                        .report("waiting for a majority of the group of coordinators".to_owned());
                    // A majority may answer at any moment, so this pause is short.
                    sleep(RETRY / 10).await;
                    continue;
                }
                GroupStanding::Learner | GroupStanding::NoGroup => {}
            }
            if consensus.is_leader() {
                // It was elected while its entry was half done. The others pass requests to enter on to the leader,
                // which is this coordinator, so it must complete the entry itself.
                if let Err(error) = consensus.add_member(consensus.id(), self.own).await {
                    tracing::debug!(%error, "the entry into the group is not complete yet");
                }
                sleep(RETRY / 10).await;
                continue;
            }
            let answers = self.ask_peers(others).await;
            let why = match self.next_step(consensus.id(), &answers) {
                FoundingStep::Found(members) => {
                    tracing::info!(?members, "no coordinator knows of a group: founding it");
                    consensus.found_group(members).await?;
                    // openraft founds no group on a log that has a vote. Its other members may still exist.
                    if consensus.standing().await? != GroupStanding::NoGroup {
                        continue;
                    }
                    "this coordinator has voted in another group: empty its data directory"
                        .to_owned()
                }
                FoundingStep::Enter(addrs) => {
                    match self.enter_any(consensus.id(), others, &addrs).await {
                        Ok(()) => {
                            // The leader's confirmation that this coordinator votes takes a moment to arrive.
                            sleep(RETRY / 10).await;
                            continue;
                        }
                        Err(error) => format!("cannot enter the group yet: {error}"),
                    }
                }
                FoundingStep::Wait(why) => why,
            };
            waiting.report(why);
            sleep(RETRY).await;
        }
    }

    /// Asks all other peers at the same time who they are. The value of a peer that did not answer is `None`.
    async fn ask_peers(
        self,
        others: &impl GroupSearch,
    ) -> BTreeMap<&'a str, Option<IntroduceResponse>> {
        let addrs_of_others = self.peers.iter().filter(|addr| *addr != self.own);
        let questions = addrs_of_others.map(|addr| async move {
            let answer = others.introduce(addr).await;
            if let Err(error) = &answer {
                tracing::debug!(%error, "no answer to the question for a group");
            }
            (addr.as_str(), answer.ok())
        });
        // One after the other, each peer that is down would cost a whole time limit.
        join_all(questions).await.into_iter().collect()
    }

    /// Asks the coordinators at `addrs` in turn to have their group add the coordinator `id`, until one succeeds.
    async fn enter_any(
        self,
        id: u64,
        others: &impl GroupSearch,
        addrs: &[String],
    ) -> Result<(), Failure> {
        let mut result = Ok(());
        for addr in addrs {
            result = others.request_entry(addr, id, self.own).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Decides on the next step of the coordinator `id` from the answers of all other peers. The value of a peer that
    /// did not answer is `None`.
    fn next_step(
        self,
        id: u64,
        answers: &BTreeMap<&str, Option<IntroduceResponse>>,
    ) -> FoundingStep {
        let answered = || {
            let answers = answers.iter();
            answers.filter_map(|(addr, answer)| Some((*addr, answer.as_ref()?)))
        };
        let peers_with = |wanted: GroupKnowledge| -> Vec<String> {
            let matching = answered().filter(|(_, answer)| answer.group() == wanted);
            matching.map(|(addr, _)| addr.to_owned()).collect()
        };
        let in_group = peers_with(GroupKnowledge::Led);
        if !in_group.is_empty() {
            return FoundingStep::Enter(in_group);
        }
        let leaderless = peers_with(GroupKnowledge::Leaderless);
        if !leaderless.is_empty() {
            return FoundingStep::Wait(format!(
                "the log of this coordinator is empty, and the group that {} knows has no leader, so it cannot \
                 take this one in: {MAJORITY_LOST_REMEDY}",
                leaderless.join(", ")
            ));
        }
        // With different lists, two coordinators could each be the first of their own list and found two groups.
        if let Some((addr, other)) = answered().find(|(_, answer)| answer.peers != self.peers) {
            return FoundingStep::Wait(format!(
                "no group is founded, because --peers differs: it is {} here and {} at {addr}. Give all \
                 coordinators the same list",
                self.peers.join(","),
                match other.peers.as_slice() {
                    [] => "not given".to_owned(),
                    peers => peers.join(","),
                }
            ));
        }
        let silent = answers.iter().filter(|(_, answer)| answer.is_none());
        let silent: Vec<&str> = silent.map(|(addr, _)| *addr).collect();
        if !silent.is_empty() {
            return FoundingStep::Wait(format!(
                "waiting for {}: a group is founded once all coordinators in --peers have answered that they know of \
                 none. Leave out of --peers what does not run yet, and add it later with --join",
                silent.join(", ")
            ));
        }
        // All lists are sorted, so all coordinators agree on the first one.
        let first = self.peers.first().map_or("", String::as_str);
        if first != self.own {
            return FoundingStep::Wait(format!(
                "waiting for {first}, the first of --peers, to found the group"
            ));
        }
        let others = answered().map(|(addr, answer)| (answer.id, addr.to_owned()));
        FoundingStep::Found(others.chain([(id, self.own.to_owned())]).collect())
    }
}

/// Passes on the reason why a coordinator waits whenever it changes, and logs each reason that lasts.
struct WaitReporter<F> {
    report: F,
    reason: String,
    since: Instant,
    last_logged: String,
}

impl<F: FnMut(&str)> WaitReporter<F> {
    fn new(report: F) -> Self {
        Self {
            report,
            reason: String::new(),
            since: Instant::now(),
            last_logged: String::new(),
        }
    }

    /// Takes the current reason. Call it repeatedly while the coordinator waits.
    fn report(&mut self, reason: String) {
        if self.reason != reason {
            (self.report)(&reason);
            self.reason = reason;
            self.since = Instant::now();
        } else if self.since.elapsed() >= LOG_AFTER && self.last_logged != reason {
            tracing::warn!("{reason}");
            self.last_logged = reason;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A coordinator's knowledge of a group, and the numbers in its `--peers`. `None` if it does not answer.
    type Answer = Option<(GroupKnowledge, &'static [u64])>;

    /// Returns the addresses of the coordinators with these numbers.
    fn addrs(numbers: &[u64]) -> Vec<String> {
        numbers.iter().map(|n| format!("10.0.0.{n}:7000")).collect()
    }

    /// Returns the next step of coordinator `own` of three, after `answers` of the others.
    fn step(own: u64, answers: &[(u64, Answer)]) -> FoundingStep {
        let peers = addrs(&[1, 2, 3]);
        let all = addrs(&answers.iter().map(|(n, _)| *n).collect::<Vec<_>>());
        let answers = answers.iter().map(|(id, answer)| {
            answer.map(|(group, peers)| IntroduceResponse {
                id: *id,
                group: group.into(),
                peers: addrs(peers),
                release: String::new(),
            })
        });
        let seeker = GroupSeeker {
            own: &peers[own as usize - 1],
            peers: &peers,
        };
        let answers = all.iter().map(String::as_str).zip(answers);
        seeker.next_step(own, &answers.collect())
    }

    /// Asserts that `step` is to wait, with a reason that contains `why`.
    fn assert_waits(step: &FoundingStep, why: &str) {
        assert!(
            matches!(step, FoundingStep::Wait(text) if text.contains(why)),
            "{step:?}"
        );
    }

    const NONE: Answer = Some((GroupKnowledge::None, &[1, 2, 3]));
    const LED: Answer = Some((GroupKnowledge::Led, &[1, 2, 3]));
    const LEADERLESS: Answer = Some((GroupKnowledge::Leaderless, &[1, 2, 3]));

    /// Returns the step that founds a group of these coordinators.
    fn founds(numbers: &[u64]) -> FoundingStep {
        FoundingStep::Found(numbers.iter().copied().zip(addrs(numbers)).collect())
    }

    #[test]
    fn the_first_of_the_list_founds_the_group_once_all_know_of_none() {
        assert_eq!(step(1, &[(2, NONE), (3, NONE)]), founds(&[1, 2, 3]));
        assert_waits(&step(2, &[(1, NONE), (3, NONE)]), "10.0.0.1:7000");
    }

    /// The silent one may be the last that knows of an older group.
    #[test]
    fn no_group_is_founded_while_one_of_the_list_is_silent() {
        assert_waits(&step(1, &[(2, NONE), (3, None)]), "10.0.0.3:7000");
        assert_waits(&step(2, &[(1, None), (3, NONE)]), "10.0.0.1:7000");
        assert_waits(&step(1, &[(2, None), (3, None)]), "10.0.0.2:7000, 10.0.0.3");
    }

    #[test]
    fn a_coordinator_that_lost_its_log_enters_the_group_that_another_knows() {
        let enters = |n| FoundingStep::Enter(addrs(&[n]));
        assert_eq!(step(1, &[(2, NONE), (3, LED)]), enters(3));
        assert_eq!(step(2, &[(1, LED), (3, None)]), enters(1));
    }

    #[test]
    fn a_group_without_a_majority_is_not_replaced_by_a_new_one() {
        let step = step(1, &[(2, NONE), (3, LEADERLESS)]);
        assert_waits(&step, "--recover");
        assert_waits(&step, "10.0.0.3:7000");
    }

    #[test]
    fn coordinators_with_different_lists_found_no_group() {
        let other: Answer = Some((GroupKnowledge::None, &[2, 3, 4]));
        assert_waits(
            &step(1, &[(2, NONE), (3, other)]),
            "10.0.0.2:7000,10.0.0.3:7000,10.0.0.4:7000",
        );
        let none: Answer = Some((GroupKnowledge::None, &[]));
        assert_waits(&step(1, &[(2, none), (3, NONE)]), "not given");
    }
}
