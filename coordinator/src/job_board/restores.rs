//! Compares the pinned loads with the nodes' counts, and decides when one is restored. Pure: time
//! is an argument.

mod moves;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use millpond_proto::backoff::Backoff;
use millpond_proto::job::{Job, JobId, JobKind, JobState};
use millpond_proto::mount_report::GoneSnapshot;
use millpond_proto::pinned_load::{Census, LoadState, NO_ROOM, PinnedLoad};
use millpond_proto::profile::{cache_quota, cache_ttl, restores_pins};
use millpond_proto::{ClusterView, Epoch, Member, MemberState, Mount, MountPath, NodeId};

use self::moves::{Copies, Departures};
use super::MAX_RUNNING;
use crate::engine::jobs::{JobRole, JobTable, LoadOrder, OrderOp};

/// Time for which a lack must last in one ring before it is restored. Hand-overs begin in it.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Time for which a node that is away may bring its blocks back, unless `--forget-nodes-after`
/// gives another.
const DEFAULT_WAIT: Duration = Duration::from_secs(15 * 60);

/// Further absences and hand-overs delay a restore by at most so many such waits.
const MAX_WAITS: u32 = 2;

/// Most restores at a time. Each is in other cluster mounts.
const MAX_RESTORES: usize = 4;

/// Pauses between restores that leave a load incomplete.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(3600));

/// Shortest pause after a restore, for each file that it had to look at: a day for 250 million.
const PAUSE_PER_FILE: Duration = Duration::from_micros(350);

/// Time after which a load that does not fit is tried although nothing suggests more room.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(24 * 3600);

/// The state of the cluster in one round of the leader.
pub(crate) struct Round<'a> {
    pub(crate) table: &'a JobTable,
    pub(crate) view: &'a ClusterView,
    pub(crate) gone_snapshots: &'a [GoneSnapshot],
    /// Bytes that the serving nodes can hold at present.
    pub(crate) capacity: u64,
    /// True if a node is handing blocks over.
    pub(crate) is_moving: bool,
    /// Reports whether an author may still order jobs.
    pub(crate) may_order: &'a dyn Fn(&str) -> bool,
    pub(crate) now: Instant,
    pub(crate) now_ms: u64,
}

/// The leader's knowledge of the pinned loads.
#[derive(Debug, Default)]
pub(crate) struct Restores {
    /// The value of `--forget-nodes-after`.
    pub(crate) wait_for_nodes: Option<Duration>,
    censuses: HashMap<NodeId, Census>,
    /// The nodes that have gone away with their shares.
    away_since: HashMap<NodeId, Instant>,
    /// The nodes that have given up their shares, so that nobody waits for them.
    drained: BTreeSet<NodeId>,
    departures: Departures,
    loads: BTreeMap<MountPath, WatchedLoad>,
}

/// The leader's knowledge of one pinned load.
#[derive(Debug)]
struct WatchedLoad {
    shown: PinnedLoad,
    lack: Option<Lack>,
    copies: Copies,
    /// The restore whose end has not been judged yet.
    attempt: Option<Attempt>,
    pauses: Backoff,
    not_before: Instant,
    /// The least room while its last job ran, and the end of that job.
    tried_with: Option<(Room, Instant)>,
    /// True if the last restore has read from the store, unlike the one before it. If it found no
    /// room, a node may only have been slow to use its disk again.
    has_second_try: bool,
}

/// A lack of copies that no job has looked at yet.
#[derive(Debug)]
struct Lack {
    /// The time since which a restore has been waiting for nodes or their blocks.
    waits_since: Option<Instant>,
    /// The present ring, and the time at which the lack was first seen in it.
    ring: (Epoch, Instant),
    /// The nodes that were away meanwhile, and have not come back.
    missing: BTreeSet<NodeId>,
    /// The count when the last of them went. Files that are added and read later make up for no loss.
    present: u64,
}

/// The nodes that may still bring their blocks back.
struct Absences {
    nodes: BTreeSet<NodeId>,
    /// Time for which each is waited for.
    wait: Duration,
    /// Time until the last of these waits ends.
    time_left: Duration,
}

/// A restore that was ordered.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    /// The job, once the log has it.
    job: Option<JobId>,
}

/// All that decides whether a load fits, as far as coordinators see it.
#[derive(Debug, Clone, Copy)]
struct Room {
    epoch: Epoch,
    capacity: u64,
    quota: u64,
    pins: usize,
}

/// The change that a load needs.
enum Need {
    Nothing,
    Restore,
    /// Nodes count these bytes for one copy of all its files.
    Expect(u64),
}

impl Restores {
    /// Takes the count of `node`; `None` if it has none.
    pub(crate) fn record(&mut self, node: NodeId, census: Option<&Census>) {
        match census {
            Some(census) => self.censuses.insert(node, census.clone()),
            None => self.censuses.remove(&node),
        };
    }

    /// Returns the pinned loads as the last round has seen them.
    pub(crate) fn shown(&self) -> impl Iterator<Item = &PinnedLoad> {
        self.loads.values().map(|load| &load.shown)
    }

    /// Judges each pinned load, and returns the changes that are due. At most one is a restore.
    pub(crate) fn plan(&mut self, cluster: &Round<'_>) -> Vec<OrderOp> {
        let Round { table, now, .. } = *cluster;
        let away = self.note_absences(cluster.view, now);
        let departure = self.departures.note(cluster.view, cluster.is_moving);
        let counts = self.counts(cluster.view);
        let active = Vec::from_iter(table.jobs().filter(|job| job.state.is_active()));
        let (restores, of_users): (Vec<&Job>, Vec<&Job>) =
            (active.iter()).partition(|job| table.role(job.id) == JobRole::Restores);
        let loads = of_users.iter().filter(|job| job.spec.kind == JobKind::Load);
        let running = loads.filter(|job| job.state == JobState::Running).count();
        let mut may_start = restores.len() < MAX_RESTORES && running < MAX_RUNNING;
        let mut before = std::mem::take(&mut self.loads);
        let mut due = Vec::new();
        for (path, order) in &table.loads.by_path {
            if !is_watched(path, cluster.view) {
                continue;
            }
            let known = before.remove(path);
            let mut load = known.unwrap_or_else(|| WatchedLoad::new(path, now));
            let names_it = |job: &&&Job| job.spec.pin && job.spec.paths.contains(path);
            let counted = counts.as_ref().and_then(|it| it.of(order));
            let present = counted.map(|it| load.note_count(order, it, &away, cluster));
            load.show(order, present);
            load.copies.note_departure(departure);
            let need = match (active.iter().find(names_it), present) {
                (Some(job), _) => load.follow(job, cluster),
                (None, None) => load.set(LoadState::Counting),
                (None, Some(present)) => load.judge(order, present, &away, cluster),
            };
            load.show_move(cluster.view.epoch);
            // A user's job in the same place may do the work, or undo it.
            let is_free = || {
                let shares_mount = |job: &&Job| {
                    mounts_of(path, cluster.view).any(|mount| {
                        mounts_of(&job.spec.paths[0], cluster.view).any(|it| it.id == mount.id)
                    })
                };
                !of_users.iter().any(|job| table.reaches(job, path))
                    && !restores.iter().any(shares_mount)
            };
            match need {
                Need::Restore if may_start && is_free() => {
                    may_start = false;
                    load.attempt = Some(Attempt { job: None });
                    due.push(OrderOp::Restore {
                        path: path.clone(),
                        now_ms: cluster.now_ms,
                    });
                }
                Need::Expect(bytes) => due.push(OrderOp::Expect {
                    path: path.clone(),
                    stamp: order.stamp,
                    bytes,
                }),
                Need::Restore | Need::Nothing => {}
            }
            self.loads.insert(path.clone(), load);
        }
        due
    }

    /// Follows the states of the nodes, and returns the absences that are young enough to wait for.
    fn note_absences(&mut self, view: &ClusterView, now: Instant) -> Absences {
        let was_drained = |it: &&Member| match it.state {
            MemberState::Active => false,
            state => state == MemberState::Draining || self.drained.contains(&it.id),
        };
        let drained = view.members.iter().filter(was_drained);
        self.drained = drained.map(|it| it.id).collect();
        let members = view.members.iter();
        let away = members.filter(|it| !it.state.serves() && !self.drained.contains(&it.id));
        let since = |node| self.away_since.get(&node).copied().unwrap_or(now);
        self.away_since = away.map(|it| (it.id, since(it.id))).collect();
        (self.censuses).retain(|node, _| view.member(*node).is_some());
        let wait = self.wait_for_nodes.unwrap_or(DEFAULT_WAIT);
        let young = (self.away_since.iter()).filter(|(_, since)| now - **since < wait);
        let nodes = young.map(|(node, _)| *node).collect();
        let ages = self.away_since.values().map(|since| now - *since);
        let time_left = wait.saturating_sub(ages.min().unwrap_or(wait));
        Absences {
            nodes,
            wait,
            time_left,
        }
    }

    /// Sums the counts of the serving nodes; `None` unless each has counted by the present ring.
    fn counts(&self, view: &ClusterView) -> Option<Counts> {
        let mut counts = Counts {
            last_stamp: u64::MAX,
            bytes: HashMap::new(),
        };
        for member in view.serving() {
            let census = self.censuses.get(&member.id);
            let census = census.filter(|census| census.epoch == view.epoch)?;
            counts.last_stamp = counts.last_stamp.min(census.last_stamp);
            for (stamp, bytes) in &census.bytes {
                let sum = counts.bytes.entry(*stamp).or_default();
                *sum = sum.saturating_add(*bytes);
            }
        }
        Some(counts)
    }
}

/// The sums of all censuses.
struct Counts {
    /// All nodes have counted the loads up to this stamp.
    last_stamp: u64,
    bytes: HashMap<u64, u64>,
}

impl Counts {
    fn of(&self, order: &LoadOrder) -> Option<u64> {
        let bytes = self.bytes.get(&order.stamp).copied().unwrap_or(0);
        (order.stamp <= self.last_stamp).then_some(bytes)
    }
}

impl WatchedLoad {
    fn new(path: &MountPath, now: Instant) -> Self {
        Self {
            shown: PinnedLoad {
                path: path.clone(),
                replicas: 1,
                state: LoadState::Counting,
                wanted_bytes: None,
                present_bytes: None,
                failure: None,
                restore_in_seconds: None,
            },
            lack: None,
            copies: Copies::MayBeLost,
            attempt: None,
            pauses: PAUSES,
            not_before: now,
            tried_with: None,
            has_second_try: false,
        }
    }

    /// Notes that nodes have `counted` so many bytes of it. Returns those that count for `order`.
    fn note_count(
        &mut self,
        order: &LoadOrder,
        counted: u64,
        away: &Absences,
        cluster: &Round<'_>,
    ) -> u64 {
        let Round { view, now, .. } = *cluster;
        let wanted = (order.bytes).map(|it| it.saturating_mul(order.replicas.into()));
        let lacks = wanted.is_none_or(|wanted| counted < wanted);
        let lack = self.lack.get_or_insert_with(|| Lack {
            waits_since: None,
            ring: (view.epoch, now),
            missing: BTreeSet::new(),
            present: counted,
        });
        if lack.ring.0 != view.epoch {
            lack.ring = (view.epoch, now);
        }
        let is_back = |node: &NodeId| view.member(*node).is_some_and(|it| it.state.serves());
        lack.missing.retain(|node| !is_back(node));
        if lacks && !away.nodes.is_subset(&lack.missing) {
            lack.missing.extend(&away.nodes);
            lack.present = counted;
        }
        match lack.missing.is_empty() {
            true => counted,
            false => counted.min(lack.present),
        }
    }

    /// Shows the figures of `order`. Without a `present` count the last one stays, unless a job
    /// has just outdated it.
    fn show(&mut self, order: &LoadOrder, present: Option<u64>) {
        let shown = &mut self.shown;
        let is_outdated = shown.state == LoadState::Loading;
        shown.present_bytes = present.or_else(|| shown.present_bytes.filter(|_| !is_outdated));
        shown.replicas = order.replicas;
        shown.wanted_bytes = (order.bytes).map(|it| it.saturating_mul(order.replicas.into()));
        shown.failure.clone_from(&order.failure);
        shown.restore_in_seconds = None;
    }

    /// Shows a lack as a move, if the ring of `epoch` has only given the copies new owners.
    fn show_move(&mut self, epoch: Epoch) {
        let will_mend = matches!(self.shown.state, LoadState::Restoring | LoadState::Counting);
        if will_mend && self.shown.is_incomplete() && self.copies.are_moving(epoch) {
            self.shown.state = LoadState::Moving;
            self.shown.restore_in_seconds = None;
        }
    }

    /// Shows that a restore is due after `time`, or after the pause that follows the last one.
    fn announce_restore(&mut self, time: Duration, now: Instant) {
        let time = time.max(self.not_before.saturating_duration_since(now));
        self.shown.restore_in_seconds = Some(time.as_secs());
    }

    const fn set(&mut self, state: LoadState) -> Need {
        self.shown.state = state;
        Need::Nothing
    }

    /// Notes that `job` is loading it.
    fn follow(&mut self, job: &Job, cluster: &Round<'_>) -> Need {
        let mut room = Room::of(&self.shown.path, cluster);
        let is_running = matches!(
            self.shown.state,
            LoadState::Loading | LoadState::Restoring | LoadState::Moving
        );
        if let Some((before, _)) = self.tried_with.filter(|_| is_running) {
            room.capacity = room.capacity.min(before.capacity);
        }
        self.tried_with = Some((room, cluster.now));
        self.lack = None;
        if cluster.table.role(job.id) != JobRole::Restores {
            self.attempt = None;
            self.has_second_try = false;
            return self.set(LoadState::Loading);
        }
        if let Some(attempt) = &mut self.attempt {
            attempt.job = Some(job.id);
        }
        self.copies.note_restore();
        self.set(LoadState::Restoring)
    }

    /// Finds its state while no job loads it, and nodes have `present` bytes of it.
    fn judge(
        &mut self,
        order: &LoadOrder,
        present: u64,
        away: &Absences,
        cluster: &Round<'_>,
    ) -> Need {
        let Round { view, now, .. } = *cluster;
        let replicas = u64::from(order.replicas);
        let copies = replicas.min(view.serving().count() as u64);
        let has_all = |copies: u64| {
            order
                .bytes
                .is_some_and(|it| present >= it.saturating_mul(copies))
        };
        self.end_attempt(cluster);
        self.copies.note_count(has_all(replicas), view.epoch);
        if has_all(replicas) {
            self.lack = None;
            self.pauses.succeed();
            self.has_second_try = false;
            let is_gone = |mount: &Mount| {
                cluster
                    .gone_snapshots
                    .iter()
                    .any(|it| it.mount == mount.path)
            };
            let is_unreadable = mounts_of(&self.shown.path, view).any(is_gone);
            self.set(match is_unreadable {
                true => LoadState::SnapshotGone,
                false => LoadState::Complete,
            });
            // Files that were added and read since would hide a loss.
            let has_grown = order
                .bytes
                .is_some_and(|it| present / replicas > it + it / 100);
            return match has_grown {
                true => Need::Expect(present / replicas),
                false => Need::Nothing,
            };
        }
        if has_all(copies) || copies == 0 {
            return self.set(LoadState::TooFewNodes);
        }
        if !may_restore(&self.shown.path, view) {
            return self.set(LoadState::RestoreOff);
        }
        if !(cluster.may_order)(&order.by) {
            return self.set(LoadState::TokenEnded);
        }
        let in_ring_since = self.lack.as_ref().map_or(now, |it| it.ring.1);
        let is_unsettled = now - in_ring_since < SETTLE_TIME;
        let must_wait = cluster.is_moving || !away.nodes.is_empty();
        let waits = self.lack.as_mut().is_some_and(|lack| {
            let since = lack.waits_since.unwrap_or(now);
            lack.waits_since = (must_wait || is_unsettled).then_some(since);
            must_wait && now - since < away.wait.saturating_mul(MAX_WAITS)
        });
        if waits && !away.nodes.is_empty() {
            let since = self.lack.as_ref().and_then(|it| it.waits_since);
            let waited = now - since.unwrap_or(now);
            let limit = away.wait.saturating_mul(MAX_WAITS).saturating_sub(waited);
            self.announce_restore(away.time_left.min(limit), now);
            self.copies = Copies::MayBeLost;
            return self.set(LoadState::WaitsForNode);
        }
        let lacked_room = (order.failure.as_ref()).is_some_and(|it| it.contains(NO_ROOM));
        if lacked_room && self.has_second_try {
            self.set(LoadState::Restoring);
        } else if lacked_room {
            let room = Room::of(&self.shown.path, cluster);
            let (before, at) = *self.tried_with.get_or_insert((room, now));
            self.set(LoadState::DoesNotFit);
            if !room.may_exceed(before) && now - at < NO_ROOM_PAUSE {
                return Need::Nothing;
            }
        } else if order.failure.is_some() && self.pauses.failures() > 0 {
            self.set(LoadState::Failed);
        } else {
            self.set(LoadState::Restoring);
        }
        if !waits {
            self.announce_restore(SETTLE_TIME.saturating_sub(now - in_ring_since), now);
        }
        match !is_unsettled && !waits && now >= self.not_before {
            true => Need::Restore,
            false => Need::Nothing,
        }
    }

    /// Sets the pause after a restore that has ended.
    fn end_attempt(&mut self, cluster: &Round<'_>) {
        let Some(attempt) = self.attempt.take() else {
            return;
        };
        self.copies = Copies::MayBeLost;
        let job = attempt.job.and_then(|id| cluster.table.job(id).ok());
        let files = job.map_or(0, |job| job.progress.total_files);
        let for_files = PAUSE_PER_FILE.saturating_mul(files.try_into().unwrap_or(u32::MAX));
        self.not_before = cluster.now + self.pauses.fail().max(for_files);
        let has_read = job.is_some_and(|job| job.progress.changed_bytes > 0);
        self.has_second_try = has_read && !self.has_second_try;
    }
}

impl Room {
    fn of(path: &MountPath, cluster: &Round<'_>) -> Self {
        let quotas =
            mounts_of(path, cluster.view).map(|it| cache_quota(&it.options).ok().flatten());
        Self {
            epoch: cluster.view.epoch,
            capacity: cluster.capacity,
            quota: quotas.fold(0, |sum, it| sum.saturating_add(it.unwrap_or(u64::MAX))),
            pins: cluster.table.pins.len(),
        }
    }

    /// Reports whether a load may fit that did not `before`. Other programs' files change the
    /// capacity a little all the time.
    fn may_exceed(self, before: Self) -> bool {
        self.epoch != before.epoch
            || self.capacity > before.capacity.saturating_add(before.capacity / 50)
            || self.quota > before.quota
            || self.pins < before.pins
    }
}

/// Returns the restores that are to be cancelled: they are not wanted any more, or a user's job
/// waits for them or does their work.
pub(crate) fn needless_restores<'a>(table: &'a JobTable, view: &ClusterView) -> Vec<&'a Job> {
    let active = || table.jobs().filter(|job| job.state.is_active());
    let is_wanted = |path| table.loads.by_path.contains_key(path) && may_restore(path, view);
    let restores = active().filter(|job| table.role(job.id) == JobRole::Restores);
    let needless = restores.filter(|job| {
        let repeats = |other: &Job| {
            table.role(other.id) == JobRole::Orders && other.spec.paths.contains(&job.spec.paths[0])
        };
        !job.spec.paths.iter().all(is_wanted)
            || active().any(|other| table.conflict(other, job) || repeats(other))
    });
    needless.collect()
}

/// Returns the mounts that have files at or below `path`.
fn mounts_of<'a>(path: &'a MountPath, view: &'a ClusterView) -> impl Iterator<Item = &'a Mount> {
    let own = view.mounts.resolve(path.as_str()).map(|(mount, _)| mount);
    let below = view
        .mounts
        .iter()
        .filter(|it| it.path != *path && path.covers(it.path.as_str()));
    own.into_iter().chain(below)
}

/// Reports whether the files at `path` are meant to stay. With `cache_ttl`, pins expire on purpose.
fn is_watched(path: &MountPath, view: &ClusterView) -> bool {
    let expires = |mount: &Mount| matches!(cache_ttl(&mount.options), Ok(Some(_)));
    mounts_of(path, view).next().is_some() && !mounts_of(path, view).any(expires)
}

fn may_restore(path: &MountPath, view: &ClusterView) -> bool {
    let allows = |mount: &Mount| restores_pins(&mount.options).unwrap_or(false);
    is_watched(path, view) && mounts_of(path, view).all(allows)
}

#[cfg(test)]
mod tests;
