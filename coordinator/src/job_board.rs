//! The leader's knowledge of running jobs that is not in the log, and its decisions which node runs which job. Pure: time is
//! an argument.

mod leaving;
mod mounts;
pub(crate) mod restores;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millpond_proto::job::{Job, JobFailure, JobId, JobKind, JobProgress, JobState};
use millpond_proto::work::WorkReport;
use millpond_proto::{ClusterView, MemberState, NodeId};

use self::leaving::LeavingNodes;
use self::mounts::MountReports;
use self::restores::Restores;
use crate::engine::jobs::{JobOp, JobRole, JobTable};

/// Time without an exchange after which a node gets no new work.
const READY_FOR: Duration = Duration::from_secs(4);
/// Time without an exchange after which a node loses its jobs, although it is still a member.
const LOST_AFTER: Duration = Duration::from_secs(15);
/// Most loads that run at a time, and most jobs of the other kinds.
const MAX_RUNNING: usize = 8;
/// Number of processes that may die while they run a job, without progress in between, before it fails.
const MAX_DEATHS: usize = 3;

/// The reports of the nodes since this coordinator began to lead.
#[derive(Debug, Default)]
pub(crate) struct JobBoard {
    /// The Raft term in which this coordinator has made sure that it knows the whole log.
    pub caught_up_in: Option<u64>,
    leads_since: Option<Instant>,
    last_exchange: HashMap<NodeId, Instant>,
    /// The latest progress of each running job, with its attempt.
    progress: HashMap<JobId, (u32, JobProgress)>,
    /// The reason why each job that does not run has to wait.
    waits: HashMap<JobId, String>,
    runners: HashMap<JobId, Runners>,
    pub(crate) restores: Restores,
    pub(crate) leaving: LeavingNodes,
    pub(crate) mounts: MountReports,
}

/// The processes that have run one job.
#[derive(Debug, Default)]
struct Runners {
    /// The node that runs it now, and its incarnation.
    present: Option<(NodeId, u64)>,
    /// The nodes that have died since the job last got further.
    died: Vec<NodeId>,
    /// The bytes that were done at the last death.
    done_bytes: u64,
}

impl JobBoard {
    /// Forgets all reports, because this coordinator has stopped leading.
    pub(crate) fn reset(&mut self) {
        let wait_for_nodes = self.restores.wait_for_nodes;
        *self = Self::default();
        self.restores.wait_for_nodes = wait_for_nodes;
    }

    /// Records a node's report.
    pub(crate) fn record(&mut self, report: &WorkReport, table: &JobTable, now: Instant) {
        self.last_exchange.insert(report.node, now);
        self.mounts.record(report.node, &report.mounts);
        for reported in &report.jobs {
            if table
                .job(reported.id)
                .is_ok_and(|job| job.node == Some(report.node) && job.attempt == reported.attempt)
            {
                self.progress
                    .insert(reported.id, (reported.attempt, reported.progress.clone()));
            }
        }
    }

    /// Reports whether `job` ran before this coordinator led, and its node will report its progress in a moment.
    pub(crate) fn awaits_progress(&self, job: &Job, now: Instant) -> bool {
        let is_new_leader = self
            .leads_since
            .is_none_or(|since| now.saturating_duration_since(since) < READY_FOR);
        is_new_leader && job.state == JobState::Running && !self.progress.contains_key(&job.id)
    }

    /// Returns `job` with its latest progress, and the reason for a wait.
    pub(crate) fn current(&self, job: &Job) -> Job {
        let mut job = job.clone();
        if let Some((_, progress)) = self
            .progress
            .get(&job.id)
            .filter(|(attempt, _)| job.state == JobState::Running && *attempt == job.attempt)
        {
            job.progress = progress.clone();
        }
        job.waits_for = self
            .waits
            .get(&job.id)
            .filter(|_| job.state.is_active())
            .cloned();
        job
    }

    /// Returns the ends of the jobs whose nodes keep dying: the next node would most likely die too.
    /// Call it for each view.
    pub(crate) fn fail_killers(
        &mut self,
        table: &JobTable,
        view: &ClusterView,
        now_ms: u64,
    ) -> Vec<JobOp> {
        let mut before = std::mem::take(&mut self.runners);
        let mut ends = Vec::new();
        for job in table.jobs().filter(|job| job.state == JobState::Running) {
            let mut runners = before.remove(&job.id).unwrap_or_default();
            let mut progress = self.current(job).progress;
            runners.update(job.node, view, progress.done_bytes);
            if runners.died.len() >= MAX_DEATHS {
                let nodes: Vec<_> = runners.died.iter().map(NodeId::to_string).collect();
                let reason = format!(
                    "the nodes that ran it died one after the other ({}): look for the cause in their logs, such as a lack of memory, and then retry it",
                    nodes.join(", ")
                );
                let path = String::new();
                progress.failures.insert(0, JobFailure { path, reason });
                progress
                    .failures
                    .truncate(millpond_proto::job::MAX_SHOWN_FAILURES);
                progress.failed_paths += 1;
                ends.push(JobOp::Finish {
                    id: job.id,
                    attempt: job.attempt,
                    progress,
                    failed_list: None,
                    now_ms,
                });
            }
            self.runners.insert(job.id, runners);
        }
        ends
    }

    /// Returns the assignments that are due at `now`.
    pub(crate) fn plan(
        &mut self,
        table: &JobTable,
        view: &ClusterView,
        now: Instant,
    ) -> Vec<JobOp> {
        let leads_since = *self.leads_since.get_or_insert(now);
        self.progress.retain(|id, _| {
            table
                .job(*id)
                .is_ok_and(|job| job.state == JobState::Running)
        });
        self.last_exchange
            .retain(|node, _| view.member(*node).is_some());
        self.leaving.retain_members(view);
        self.waits.clear();
        let active: Vec<&Job> = table.jobs().filter(|job| job.state.is_active()).collect();
        let is_working = |node: NodeId| {
            let heard = self
                .last_exchange
                .get(&node)
                .map_or(leads_since, |at| leads_since.max(*at));
            let state = view.member(node).map(|member| member.state);
            now.saturating_duration_since(heard) < LOST_AFTER
                && !matches!(state, None | Some(MemberState::Dead | MemberState::Left))
        };
        let mut running: Vec<(&Job, NodeId)> = active
            .iter()
            .filter_map(|job| Some((*job, job.node.filter(|node| is_working(*node))?)))
            .collect();
        let mut assignments = Vec::new();
        for job in &active {
            if running.iter().any(|(other, _)| other.id == job.id) {
                continue;
            }
            match self.choose_node(job, table, &running, view, now) {
                Ok(node) => {
                    running.push((job, node));
                    assignments.push(JobOp::Assign {
                        id: job.id,
                        node,
                        after: job.attempt,
                        progress: self.current(job).progress,
                    });
                }
                Err(reason) => drop(self.waits.insert(job.id, reason)),
            }
        }
        assignments
    }

    /// Returns the node that is to run `job`, or the reason why it must wait.
    fn choose_node(
        &self,
        job: &Job,
        table: &JobTable,
        running: &[(&Job, NodeId)],
        view: &ClusterView,
        now: Instant,
    ) -> Result<NodeId, String> {
        let earlier = (table.jobs()).filter(|other| other.state.is_active() && other.id < job.id);
        let mut before = earlier.chain(running.iter().map(|(other, _)| *other));
        if let Some(other) = before.find(|other| table.conflict(other, job)) {
            return Err(format!(
                "job {}, which does the opposite with the same files",
                other.id
            ));
        }
        // Long loads must not hold up a quick free or pin.
        let is_load = |job: &Job| job.spec.kind == JobKind::Load;
        if running
            .iter()
            // A restore takes no user's place.
            .filter(|(other, _)| table.role(other.id) != JobRole::Restores)
            .filter(|(other, _)| is_load(other) == is_load(job))
            .count()
            >= MAX_RUNNING
        {
            return Err(format!("one of the {MAX_RUNNING} running jobs"));
        }
        let jobs_of = |node: &NodeId| running.iter().filter(|(_, runner)| runner == node).count();
        self.ready_nodes(view, now)
            .min_by_key(jobs_of)
            .ok_or_else(|| "a cache node that is in service".to_owned())
    }

    /// Returns the nodes that can take work.
    fn ready_nodes<'a>(
        &'a self,
        view: &'a ClusterView,
        now: Instant,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let is_ready = move |node: &NodeId| {
            self.last_exchange
                .get(node)
                .is_some_and(|at| now.saturating_duration_since(*at) < READY_FOR)
        };
        view.serving().map(|member| member.id).filter(is_ready)
    }
}

impl Runners {
    /// Counts the death of the last runner, if `view` shows it, and notes that `node` runs the job now.
    /// A node that has left was stopped by an operator, and a crashed one may be back before it is missed.
    fn update(&mut self, node: Option<NodeId>, view: &ClusterView, done_bytes: u64) {
        if let Some((last, incarnation)) = self.present
            && let Some(member) = view.member(last)
            && (member.state == MemberState::Dead || member.incarnation != incarnation)
        {
            if done_bytes > self.done_bytes {
                self.died.clear();
            }
            self.done_bytes = done_bytes;
            self.died.push(last);
        }
        let member = node.and_then(|node| view.member(node));
        let running =
            member.filter(|it| !matches!(it.state, MemberState::Dead | MemberState::Left));
        self.present = running.map(|member| (member.id, member.incarnation));
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::{BlockSize, ClusterId, Epoch, Member, MountTable};

    use super::*;
    use crate::engine::jobs::tests::{apply, spec, submit};

    fn view(states: &[MemberState]) -> ClusterView {
        let member = |(id, state): (u64, &MemberState)| Member {
            id: NodeId(id),
            addr: String::new(),
            admin: String::new(),
            zone: String::new(),
            weight: 100,
            capacity: 0,
            state: *state,
            incarnation: 1,
        };
        ClusterView {
            cluster: ClusterId([0; 16]),
            version: 1,
            epoch: Epoch(1),
            block_size: BlockSize::DEFAULT,
            members: (1..).zip(states).map(member).collect(),
            mounts: MountTable::default(),
            revoked: Vec::new(),
        }
    }

    /// Returns a view of `nodes` active nodes, each of `capacity` bytes.
    pub(super) fn view_of(nodes: u64, capacity: u64) -> ClusterView {
        let mut view = view(&vec![MemberState::Active; nodes as usize]);
        for member in &mut view.members {
            member.capacity = capacity;
        }
        view
    }

    /// Lets `heard` nodes report at `now`, and applies the plan. Returns the node of each job.
    fn step(
        board: &mut JobBoard,
        table: &mut JobTable,
        view: &ClusterView,
        heard: &[u64],
        now: Instant,
    ) -> Vec<Option<u64>> {
        for node in heard {
            let report = WorkReport {
                node: NodeId(*node),
                version: None,
                jobs: Vec::new(),
                measuring: Vec::new(),
                measured: Vec::new(),
                browsing: Vec::new(),
                browsed: Vec::new(),
                census: None,
                listed: Vec::new(),
                mounts: Default::default(),
                plan: Default::default(),
            };
            board.record(&report, table, now);
        }
        for op in board.plan(table, view, now) {
            assert!(apply(table, &op));
        }
        table
            .jobs()
            .map(|job| job.node.map(|node| node.0))
            .collect()
    }

    #[test]
    fn a_job_fails_when_three_of_its_processes_crash_without_progress() {
        for (has_left, has_progress, fails) in [
            (false, false, true),
            (true, false, false),
            (false, true, false),
        ] {
            let mut board = JobBoard::default();
            let mut table = JobTable::default();
            let mut view = view(&[MemberState::Active]);
            submit(&mut table, spec(JobKind::Load, "/a")).unwrap();
            step(&mut board, &mut table, &view, &[1], Instant::now());
            let mut ends = board.fail_killers(&table, &view, 1);
            for start in 2..5 {
                assert!(ends.is_empty());
                let progress = JobProgress {
                    done_bytes: if has_progress { start } else { 0 },
                    ..JobProgress::default()
                };
                board.progress.insert(JobId(1), (1, progress));
                if has_left {
                    view.members[0].state = MemberState::Left;
                    assert!(board.fail_killers(&table, &view, 1).is_empty());
                }
                view.members[0].state = MemberState::Active;
                view.members[0].incarnation = start;
                ends = board.fail_killers(&table, &view, 1);
            }
            assert!(ends.iter().all(|end| apply(&mut table, end)));
            let state = table.job(JobId(1)).unwrap().state;
            assert_eq!(state == JobState::Failed, fails);
        }
    }

    #[test]
    fn jobs_are_spread_keep_their_order_and_leave_dead_and_silent_nodes() {
        let (mut board, mut table, start) =
            (JobBoard::default(), JobTable::default(), Instant::now());
        for (kind, path) in [
            (JobKind::Load, "/a"),
            (JobKind::Free, "/a/x"),
            (JobKind::Load, "/b"),
        ] {
            submit(&mut table, spec(kind, path)).unwrap();
        }
        let all = view(&[MemberState::Active; 3]);
        assert_eq!(step(&mut board, &mut table, &all, &[], start), [None; 3]);
        assert_eq!(
            step(&mut board, &mut table, &all, &[1, 2, 3], start),
            [Some(1), None, Some(2)]
        );
        assert!(
            board
                .current(table.job(JobId(2)).unwrap())
                .waits_for
                .unwrap()
                .starts_with("job 1")
        );
        let one_dead = view(&[MemberState::Dead, MemberState::Active, MemberState::Active]);
        assert_eq!(
            step(&mut board, &mut table, &one_dead, &[], start),
            [Some(3), None, Some(2)]
        );
        assert_eq!(
            step(&mut board, &mut table, &one_dead, &[3], start + LOST_AFTER),
            [Some(3), None, Some(3)]
        );
        // A new leader has heard of nobody, and leaves the jobs where they are.
        let later = start + 9 * LOST_AFTER;
        assert_eq!(
            step(&mut JobBoard::default(), &mut table, &one_dead, &[2], later),
            [Some(3), None, Some(3)]
        );
    }
}
