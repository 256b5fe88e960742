//! Rules for cache jobs and pins. The state has one record for each job, and none for each file.

mod pinned_loads;

use std::collections::{BTreeMap, BTreeSet};

use millpond_proto::job::{Job, JobId, JobKind, JobProgress, JobSpec, JobState, ListId};
use millpond_proto::{ErrorKind, MountId, MountPath, NodeId};
use serde::{Deserialize, Serialize};

pub(crate) use self::pinned_loads::{JobRole, LoadOrder, LoadOrders, ORDER_FORMAT, OrderOp};
use super::outcome::{CommandAnswer, Effect};
use super::state::ClusterState;
use crate::failure::Failure;

/// Largest number of queued and running jobs.
pub(crate) const MAX_ACTIVE_JOBS: usize = 500;
/// Largest number of ended jobs that are remembered.
pub(crate) const MAX_ENDED_JOBS: usize = 200;
/// Largest number of pinned paths.
pub(crate) const MAX_PINS: usize = millpond_proto::job::MAX_PINS;

/// A change of the jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum JobOp {
    /// Queues a job, and makes its change to the pins.
    Submit(NewJob),
    /// Gives an active job to a node, as its next attempt.
    Assign {
        /// The job.
        id: JobId,
        /// The node.
        node: NodeId,
        /// The attempt that this one replaces. Nothing happens if the job is at another one.
        after: u32,
        /// The progress of that attempt.
        progress: JobProgress,
    },
    /// Records the end of an attempt. Nothing happens if the job is at another one.
    Finish {
        /// The job.
        id: JobId,
        /// The attempt.
        attempt: u32,
        /// Its result.
        progress: JobProgress,
        /// The list of the paths that failed.
        failed_list: Option<ListId>,
        /// The time at the proposer, in Unix milliseconds.
        now_ms: u64,
    },
    /// Ends an active job.
    Cancel {
        /// The job.
        id: JobId,
        /// Its last known progress.
        progress: JobProgress,
        /// The time at the proposer, in Unix milliseconds.
        now_ms: u64,
    },
    /// Queues a failed or cancelled job again.
    Retry {
        /// The job.
        id: JobId,
    },
}

/// A job to be queued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewJob {
    /// The order.
    pub spec: JobSpec,
    /// Its author.
    pub by: String,
    /// The time at the proposer, in Unix milliseconds.
    pub now_ms: u64,
    /// A random number by which a repeated request finds the job that it made; 0 for none.
    pub request_id: u64,
    /// The mount whose schedule orders the job.
    pub schedule: Option<MountId>,
}

/// All jobs and pins.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobTable {
    /// Grows with every change.
    pub version: u64,
    last_id: u64,
    records: BTreeMap<JobId, JobRecord>,
    /// The pinned paths.
    pub pins: BTreeSet<MountPath>,
    /// For each mount with a schedule, its last scheduled job and when that was ordered.
    pub scheduled: BTreeMap<MountId, (JobId, u64)>,
    #[serde(default, skip_serializing_if = "LoadOrders::is_unused")]
    pub(crate) loads: LoadOrders,
}

/// A job, and the data about it that only coordinators need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct JobRecord {
    job: Job,
    request_id: u64,
    /// The pins that the job added.
    added_pins: Vec<MountPath>,
    #[serde(default, skip_serializing_if = "JobRole::is_none")]
    role: JobRole,
    /// The cluster mounts in which its list lies; empty if they are not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    list_within: Vec<MountPath>,
}

impl JobTable {
    /// Returns all jobs, oldest first.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.records.values().map(|record| &record.job)
    }

    /// Returns the job `id`.
    ///
    /// # Errors
    /// There is no such job.
    pub(crate) fn job(&self, id: JobId) -> Result<&Job, Failure> {
        self.records
            .get(&id)
            .map(|record| &record.job)
            .ok_or_else(|| no_such_job(id))
    }

    /// Reports whether there has never been a job, so that snapshots need not have the table.
    pub(super) const fn is_unused(&self) -> bool {
        self.version == 0
    }

    /// Applies `op`. Returns the job that it is about, and whether anything changed.
    fn apply(&mut self, op: &JobOp) -> Result<(JobId, bool), Failure> {
        match op {
            JobOp::Submit(new) => self.submit(new),
            JobOp::Assign {
                id,
                node,
                after,
                progress,
            } => {
                let job = &mut self.record(*id)?.job;
                let is_current = job.state.is_active() && job.attempt == *after;
                if is_current {
                    (job.state, job.node, job.attempt) =
                        (JobState::Running, Some(*node), after + 1);
                    job.progress = progress.clone();
                }
                Ok((*id, is_current))
            }
            JobOp::Finish {
                id,
                attempt,
                progress,
                failed_list,
                now_ms,
            } => {
                let record = self.record(*id)?;
                let is_current =
                    record.job.state == JobState::Running && record.job.attempt == *attempt;
                if is_current {
                    record.job.failed_list = *failed_list;
                    // A path that does not exist was most likely mistyped, and must not stay pinned.
                    let has_failed = |pin: &&MountPath| {
                        progress.total_files == 0
                            && progress
                                .failures
                                .iter()
                                .any(|failure| failure.path == pin.as_str())
                    };
                    for pin in record
                        .added_pins
                        .iter()
                        .filter(has_failed)
                        .cloned()
                        .collect::<Vec<_>>()
                    {
                        self.pins.remove(&pin);
                    }
                    self.loads.retain_pinned(&self.pins);
                    let state = if progress.failed_paths == 0 {
                        JobState::Done
                    } else {
                        JobState::Failed
                    };
                    self.end(*id, state, progress, *now_ms)?;
                }
                Ok((*id, is_current))
            }
            JobOp::Cancel {
                id,
                progress,
                now_ms,
            } => match self.job(*id)?.state {
                JobState::Cancelled => Ok((*id, false)),
                JobState::Queued | JobState::Running => self
                    .end(*id, JobState::Cancelled, progress, *now_ms)
                    .map(|()| (*id, true)),
                state => Err(Failure::invalid(format!(
                    "job {id} has already ended: {state}"
                ))),
            },
            JobOp::Retry { id } => self.retry(*id),
        }
    }

    fn record(&mut self, id: JobId) -> Result<&mut JobRecord, Failure> {
        self.records.get_mut(&id).ok_or_else(|| no_such_job(id))
    }

    /// Queues a new job, unless its request has made one before.
    fn submit(&mut self, new: &NewJob) -> Result<(JobId, bool), Failure> {
        let mut records = self.records.values();
        if let Some(made) =
            records.find(|record| new.request_id != 0 && record.request_id == new.request_id)
        {
            return Ok((made.job.id, false));
        }
        let added_pins = self.admit(&new.spec)?;
        self.last_id += 1;
        let id = JobId(self.last_id);
        let job = Job {
            id,
            spec: new.spec.clone(),
            state: JobState::Queued,
            by: new.by.clone(),
            created_ms: new.now_ms,
            ended_ms: None,
            node: None,
            attempt: 0,
            progress: JobProgress::default(),
            failed_list: None,
            waits_for: None,
        };
        self.records.insert(
            id,
            JobRecord {
                job,
                request_id: new.request_id,
                added_pins,
                role: JobRole::None,
                list_within: Vec::new(),
            },
        );
        if let Some(mount) = new.schedule
            && let Some((earlier, _)) = self.scheduled.insert(mount, (id, new.now_ms))
            // Frequent loads would push all other jobs out of the table.
            && self.job(earlier).is_ok_and(|job| job.state == JobState::Done)
        {
            self.records.remove(&earlier);
        }
        Ok((id, true))
    }

    /// Queues a failed or cancelled job again. An active one stays as it is, because the request may be a repeated one.
    fn retry(&mut self, id: JobId) -> Result<(JobId, bool), Failure> {
        let job = self.job(id)?;
        match job.state {
            JobState::Queued | JobState::Running => return Ok((id, false)),
            JobState::Done => {
                return Err(Failure::invalid(format!(
                    "job {id} is done: nothing has failed"
                )));
            }
            JobState::Failed | JobState::Cancelled => {}
        }
        let (job, role) = (job.clone(), self.role(id));
        if role == JobRole::Restores {
            let message = format!(
                "job {id} is a restore, which repeats by itself: `millpond load --pin` loads its path at once"
            );
            return Err(Failure::invalid(message));
        }
        let added_pins = self.admit(&job.spec)?;
        if role == JobRole::Orders {
            self.loads.add(&job);
        }
        let record = self.record(id)?;
        record.added_pins = added_pins;
        (record.job.state, record.job.ended_ms, record.job.node) = (JobState::Queued, None, None);
        record.job.progress = JobProgress::default();
        Ok((id, true))
    }

    /// Checks that there is room for a job, and makes its change to the pins. Returns the pins that it added.
    fn admit(&mut self, spec: &JobSpec) -> Result<Vec<MountPath>, Failure> {
        if self.jobs().filter(|job| job.state.is_active()).count() >= MAX_ACTIVE_JOBS {
            let message = format!(
                "{MAX_ACTIVE_JOBS} jobs are queued or running, which is the limit: wait, or use one job with --list"
            );
            return Err(Failure::new(ErrorKind::Stale, message));
        }
        if spec.pins() {
            let added: Vec<MountPath> = spec
                .paths
                .iter()
                .filter(|path| !self.pins.contains(path))
                .cloned()
                .collect();
            if self.pins.len() + added.len() > MAX_PINS {
                let message = format!(
                    "at most {MAX_PINS} paths can be pinned: pin their directory, or unpin others"
                );
                return Err(Failure::invalid(message));
            }
            self.pins.extend(added.iter().cloned());
            return Ok(added);
        }
        if matches!(spec.kind, JobKind::Free | JobKind::Unpin) {
            self.check_removed_pins(spec)?;
            self.pins
                .retain(|pin| !spec.paths.iter().any(|path| path.covers(pin.as_str())));
            self.loads.retain_pinned(&self.pins);
        }
        Ok(Vec::new())
    }

    /// Checks that a free or unpin ends pins only as a whole, and a free only by force.
    fn check_removed_pins(&self, spec: &JobSpec) -> Result<(), Failure> {
        for path in &spec.paths {
            for pin in self.pins.iter().filter(|pin| pin.overlaps(path)) {
                let message = match path.covers(pin.as_str()) {
                    true if spec.kind == JobKind::Unpin || spec.force => continue,
                    true => {
                        format!("{pin} is pinned: unpin it first, or free it by force (--force)")
                    }
                    false => format!("{path} is pinned as a part of {pin}: unpin {pin} first"),
                };
                return Err(Failure::new(ErrorKind::Stale, message));
            }
        }
        Ok(())
    }

    /// Ends a job, and forgets the one that ended first if there are too many.
    fn end(
        &mut self,
        id: JobId,
        state: JobState,
        progress: &JobProgress,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let job = &mut self.record(id)?.job;
        (job.state, job.ended_ms) = (state, Some(now_ms));
        job.progress = JobProgress {
            seconds_left: None,
            ..progress.clone()
        };
        self.end_in_loads(id);
        let others: Vec<_> = self
            .jobs()
            .filter(|job| job.id != id)
            .filter_map(|job| Some((job.ended_ms?, job.id)))
            .collect();
        if let Some((_, oldest)) = others
            .iter()
            .min()
            .filter(|_| others.len() >= MAX_ENDED_JOBS)
        {
            self.records.remove(oldest);
        }
        Ok(())
    }
}

impl ClusterState {
    /// Applies a change of the jobs, and answers with the job that it is about.
    pub(super) fn change_jobs(
        &mut self,
        op: &JobOp,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let (id, changed) = self.jobs.apply(op)?;
        self.answer_job_change(Some(id), changed, effects)
    }

    /// Does the same for a change that format 9 has added.
    pub(super) fn change_orders(
        &mut self,
        op: &OrderOp,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let (id, changed) = self.jobs.apply_order(op)?;
        self.answer_job_change(id, changed, effects)
    }

    fn answer_job_change(
        &mut self,
        id: Option<JobId>,
        changed: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        if changed {
            self.jobs.version += 1;
            self.jobs
                .scheduled
                .retain(|mount, _| self.mounts.by_id(*mount).is_some());
            effects.push(Effect::OutsideView);
        }
        Ok(match id {
            Some(id) => CommandAnswer::Job(Box::new(self.jobs.job(id)?.clone())),
            None => CommandAnswer::Done,
        })
    }
}

fn no_such_job(id: JobId) -> Failure {
    let message = format!(
        "there is no job {id}; `millpond job ls` lists the active jobs and the last {MAX_ENDED_JOBS} others"
    );
    Failure::new(ErrorKind::NotFound, message)
}

#[cfg(test)]
pub(crate) mod tests;
