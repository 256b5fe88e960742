//! Rules for pinned loads, which stand until their paths are unpinned, and for the other changes
//! of jobs that format 9 has added.

use std::collections::{BTreeMap, BTreeSet};

use millpond_proto::job::{Job, JobId, JobKind, JobSpec, JobState};
use millpond_proto::pinned_load::{LoadToKeep, LoadsToKeep};
use millpond_proto::{ErrorKind, MountPath, MountTable};
use serde::{Deserialize, Serialize};

use super::{JobTable, NewJob};
use crate::engine::tokens::is_team_id;
use crate::failure::Failure;
use crate::service::audit::token_of_author;

/// First format with an [`OrderOp`].
pub(crate) const ORDER_FORMAT: u32 = 9;

/// A change of the jobs that [`JobOp`](super::JobOp) lacks. Format 9 stores it beside that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderOp {
    /// Queues a job. A load that pins also stands from now on.
    Submit {
        job: NewJob,
        /// The cluster mounts that the job's list lies in; empty if they are not known.
        list_within: Vec<MountPath>,
        /// An equal, active load whose author begins with this text is the answer instead.
        joins_author: Option<String>,
    },
    /// Queues the job that loads what a pinned load lacks.
    Restore { path: MountPath, now_ms: u64 },
    /// Records the bytes that a job has listed below each of its paths, in their order.
    Listed {
        id: JobId,
        bytes: Vec<u64>,
        /// False if some paths could not be listed.
        is_complete: bool,
    },
    /// Sets the bytes of a pinned load to those that nodes count, unless it has a later stamp.
    Expect {
        path: MountPath,
        stamp: u64,
        bytes: u64,
    },
}

/// The part that a job has in pinned loads.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum JobRole {
    #[default]
    None,
    /// A user's job whose paths are pinned loads.
    Orders,
    /// The coordinators' job for one pinned load.
    Restores,
}

impl JobRole {
    pub(super) fn is_none(&self) -> bool {
        *self == Self::None
    }
}

/// The order behind one pinned load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoadOrder {
    pub(crate) replicas: u8,
    /// The replicas without those of the jobs that have not ended, and may yet be cancelled.
    settled_replicas: u8,
    max_rate: Option<u64>,
    /// The author of the latest of its finished orders, but no team in place of an operator: its token may end.
    pub(crate) by: String,
    /// The bytes of one copy; `None` until a job has listed them.
    pub(crate) bytes: Option<u64>,
    /// See [`LoadToKeep::stamp`].
    pub(crate) stamp: u64,
    /// The first failure of its last job.
    pub(crate) failure: Option<String>,
}

/// The pinned loads by their paths, each of which is a pin.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoadOrders {
    last_stamp: u64,
    pub(crate) by_path: BTreeMap<MountPath, LoadOrder>,
}

impl LoadOrders {
    /// Reports whether there has never been one, so that snapshots need not have them.
    pub(super) const fn is_unused(&self) -> bool {
        self.last_stamp == 0
    }

    /// Returns them as nodes need them.
    pub(crate) fn for_nodes(&self) -> LoadsToKeep {
        let loads = self.by_path.iter().map(|(path, order)| LoadToKeep {
            path: path.clone(),
            replicas: order.replicas,
            stamp: order.stamp,
        });
        LoadsToKeep {
            last_stamp: self.last_stamp,
            loads: loads.collect(),
        }
    }

    /// Sets the order for `path`, under a new stamp.
    pub(crate) fn insert(&mut self, path: MountPath, order: LoadOrder) {
        self.last_stamp += 1;
        let stamp = self.last_stamp;
        self.by_path.insert(path, LoadOrder { stamp, ..order });
    }

    /// Makes all later stamps higher than `stamp`, which nodes of a lost cluster may know.
    pub(crate) fn skip_stamps_to(&mut self, stamp: u64) {
        self.last_stamp = self.last_stamp.max(stamp);
    }

    /// Ends those whose paths are not among `pins`.
    pub(crate) fn retain_pinned(&mut self, pins: &BTreeSet<MountPath>) {
        self.by_path.retain(|path, _| pins.contains(path));
    }

    /// Makes the paths of `job` pinned loads. A repeated order never lowers the replicas.
    pub(super) fn add(&mut self, job: &Job) {
        self.add_paths(job, &job.spec.paths);
    }

    /// Does the same as [`add`](Self::add) for some of its `paths`.
    fn add_paths<'a>(&mut self, job: &Job, paths: impl IntoIterator<Item = &'a MountPath>) {
        for path in paths {
            let known = self.by_path.get(path);
            let order = LoadOrder {
                replicas: known.map_or(1, |it| it.replicas).max(job.spec.replicas),
                settled_replicas: known.map_or(0, |it| it.settled_replicas),
                max_rate: known.map_or(job.spec.max_rate, |it| it.max_rate),
                by: known.map_or(&job.by, |it| &it.by).clone(),
                bytes: known.and_then(|it| it.bytes),
                stamp: 0,
                failure: None,
            };
            self.insert(path.clone(), order);
        }
    }

    /// Records the end of `job`. Cancelling a user's job takes its order back. The `overtaken` paths
    /// keep their author and rate.
    fn note_end(&mut self, job: &Job, role: JobRole, overtaken: &BTreeSet<&MountPath>) {
        let is_cancelled = job.state == JobState::Cancelled;
        let failure = match job.progress.failures.first() {
            _ if is_cancelled && role == JobRole::Orders => None,
            _ if is_cancelled => Some(format!("job {} was cancelled", job.id)),
            first => first.map(|failure| failure.reason.clone()),
        };
        for path in &job.spec.paths {
            let Some(mut order) = self.by_path.remove(path) else {
                continue;
            };
            match role {
                JobRole::Orders if is_cancelled => order.replicas = order.settled_replicas,
                JobRole::Orders => {
                    let settled = order.settled_replicas.max(job.spec.replicas);
                    order.settled_replicas = settled.min(order.replicas);
                    let may_own = is_by_team(&order.by) || !is_by_team(&job.by);
                    if may_own && !overtaken.contains(path) {
                        order.by.clone_from(&job.by);
                        order.max_rate = job.spec.max_rate;
                    }
                }
                JobRole::Restores | JobRole::None => {}
            }
            if order.replicas > 0 {
                let failure = failure.clone();
                self.insert(path.clone(), LoadOrder { failure, ..order });
            }
        }
    }

    /// Records that a listing has found `bytes` at and below `path`.
    fn note_listing(&mut self, path: &MountPath, bytes: u64, is_complete: bool) {
        match self.by_path.get_mut(path) {
            // A pattern or a link has no files below it, and stays a mere pin.
            Some(order) if is_complete && bytes == 0 && order.bytes.is_none() => {
                self.by_path.remove(path);
            }
            Some(order) if is_complete => order.bytes = Some(bytes),
            // A store that is down must not make the load look smaller.
            Some(order) if bytes > 0 => order.bytes = order.bytes.max(Some(bytes)),
            _ => {}
        }
    }
}

/// Reports whether `path` lies in the one of `mounts` that is at `mount`.
fn lies_in(path: &MountPath, mount: &MountPath, mounts: &MountTable) -> bool {
    (mounts.resolve(path.as_str())).is_some_and(|(found, _)| found.path == *mount)
}

/// Reports whether `author` has used the token of a team.
fn is_by_team(author: &str) -> bool {
    token_of_author(author).is_some_and(is_team_id)
}

impl JobTable {
    /// Records the end of the job `id` in its pinned loads.
    pub(super) fn end_in_loads(&mut self, id: JobId) {
        let ended = &self.records[&id];
        if ended.role == JobRole::None {
            return;
        }
        let orders = self
            .records
            .values()
            .filter(|it| it.role == JobRole::Orders);
        let orders = orders.map(|it| &it.job);
        // A later order of the same standing decides, also if it has finished first.
        let has_overtaken = |other: &&Job| {
            other.id > id
                && !other.state.is_active()
                && other.state != JobState::Cancelled
                && is_by_team(&other.by) == is_by_team(&ended.job.by)
        };
        let overtaken = (orders.clone().filter(has_overtaken)).flat_map(|it| &it.spec.paths);
        (self.loads).note_end(&ended.job, ended.role, &overtaken.collect());
        if ended.role == JobRole::Orders && ended.job.state == JobState::Cancelled {
            // Others may have ordered the same paths meanwhile.
            for other in orders.filter(|it| it.state.is_active()) {
                let is_shared = |path: &&MountPath| ended.job.spec.paths.contains(path);
                (self.loads).add_paths(other, other.spec.paths.iter().filter(is_shared));
            }
            self.loads.retain_pinned(&self.pins);
        }
    }

    /// Ends the pinned loads in the mount at `path`, which is about to be removed from `mounts`. They
    /// would else load the next store at that path. Reports whether there were any.
    pub(crate) fn end_loads_in(&mut self, path: &MountPath, mounts: &MountTable) -> bool {
        let before = self.loads.by_path.len();
        self.loads
            .by_path
            .retain(|load, _| !lies_in(load, path, mounts));
        let has_changed = self.loads.by_path.len() < before;
        self.version += u64::from(has_changed);
        has_changed
    }

    /// Reports whether the mount at `path` of `mounts` has pins, or active jobs that load or pin.
    pub(crate) fn has_work_in(&self, path: &MountPath, mounts: &MountTable) -> bool {
        self.pins.iter().any(|pin| lies_in(pin, path, mounts))
            || !self.jobs_in(path, mounts).is_empty()
    }

    /// Ends those pins, and cancels those jobs at `now_ms`.
    pub(crate) fn end_work_in(
        &mut self,
        path: &MountPath,
        mounts: &MountTable,
        now_ms: u64,
    ) -> Result<(), Failure> {
        for id in self.jobs_in(path, mounts) {
            let progress = self.job(id)?.progress.clone();
            self.end(id, JobState::Cancelled, &progress, now_ms)?;
        }
        self.pins.retain(|pin| !lies_in(pin, path, mounts));
        self.loads.retain_pinned(&self.pins);
        self.version += 1;
        Ok(())
    }

    fn jobs_in(&self, path: &MountPath, mounts: &MountTable) -> Vec<JobId> {
        let found = self.jobs().filter(|job| {
            job.state.is_active()
                && matches!(job.spec.kind, JobKind::Load | JobKind::Pin)
                && job.spec.paths.iter().any(|it| lies_in(it, path, mounts))
        });
        found.map(|job| job.id).collect()
    }

    /// Returns the part that the job `id` has in pinned loads.
    pub(crate) fn role(&self, id: JobId) -> JobRole {
        self.records.get(&id).map_or(JobRole::None, |it| it.role)
    }

    /// Reports whether one of the two jobs may undo the work of the other.
    pub(crate) fn conflict(&self, one: &Job, other: &Job) -> bool {
        one.spec.conflicts_with(&other.spec)
            && (self.reach(one).zip(self.reach(other))).is_none_or(|(mut ours, theirs)| {
                ours.any(|path| theirs.clone().any(|it| it.overlaps(path)))
            })
    }

    /// Reports whether `job` may work on files at or below `path`.
    pub(crate) fn reaches(&self, job: &Job, path: &MountPath) -> bool {
        (self.reach(job)).is_none_or(|mut paths| paths.any(|it| it.overlaps(path)))
    }

    /// Returns the paths within which `job` works; `None` if its list may lead anywhere.
    fn reach<'a>(&'a self, job: &'a Job) -> Option<impl Iterator<Item = &'a MountPath> + Clone> {
        let within = &self.records.get(&job.id)?.list_within;
        (job.spec.list.is_none() || !within.is_empty()).then(|| job.spec.paths.iter().chain(within))
    }

    /// Applies `op`. Returns the job that it is about, if any, and whether anything changed.
    pub(crate) fn apply_order(&mut self, op: &OrderOp) -> Result<(Option<JobId>, bool), Failure> {
        match op {
            OrderOp::Submit {
                job,
                list_within,
                joins_author,
            } => {
                let author = joins_author.as_deref();
                if let Some(id) = author.and_then(|it| self.equal_load(&job.spec, it)) {
                    return Ok((Some(id), false));
                }
                let (id, is_new) = self.submit(job)?;
                if is_new && let Some(record) = self.records.get_mut(&id) {
                    record.list_within.clone_from(list_within);
                    if job.spec.pin {
                        record.role = JobRole::Orders;
                        self.loads.add(&record.job);
                    }
                }
                Ok((Some(id), is_new))
            }
            OrderOp::Restore { path, now_ms } => Ok((Some(self.restore(path, *now_ms)?), true)),
            OrderOp::Listed {
                id,
                bytes,
                is_complete,
            } => {
                for (path, bytes) in self.job(*id)?.spec.paths.clone().iter().zip(bytes) {
                    self.loads.note_listing(path, *bytes, *is_complete);
                }
                Ok((None, true))
            }
            OrderOp::Expect { path, stamp, bytes } => {
                let order = self.loads.by_path.get_mut(path);
                let order = order.filter(|order| order.stamp == *stamp);
                Ok((None, order.map(|it| it.bytes = Some(*bytes)).is_some()))
            }
        }
    }

    /// Returns an active load of `author` with the order `spec`, which no later job will undo.
    fn equal_load(&self, spec: &JobSpec, author: &str) -> Option<JobId> {
        let active = || self.jobs().filter(|job| job.state.is_active());
        let equal = active().filter(|job| job.spec == *spec && job.by.starts_with(author));
        let equal = equal.last().filter(|_| spec.kind == JobKind::Load)?;
        let is_undone = (self.jobs()).any(|job| job.id > equal.id && self.conflict(job, equal));
        (!is_undone).then_some(equal.id)
    }

    /// Queues the restore of the pinned load of `path`.
    fn restore(&mut self, path: &MountPath, now_ms: u64) -> Result<JobId, Failure> {
        let unpinned = || Failure::new(ErrorKind::Stale, format!("{path} is not a pinned load"));
        let order = self.loads.by_path.get(path).ok_or_else(unpinned)?;
        let (id, _) = self.submit(&NewJob {
            spec: JobSpec {
                replicas: order.replicas,
                pin: true,
                max_rate: order.max_rate,
                ..JobSpec::new(JobKind::Load, vec![path.clone()])
            },
            // It begins with the author, so that a team sees the job, and it stays in the team's mounts.
            by: format!("{} (restore)", order.by),
            now_ms,
            request_id: 0,
            schedule: None,
        })?;
        // Frequent restores would push all other jobs out of the table.
        self.records.retain(|_, it| {
            it.role != JobRole::Restores
                || it.job.state.is_active()
                || it.job.spec.paths[0] != *path
        });
        self.record(id)?.role = JobRole::Restores;
        Ok(id)
    }
}
