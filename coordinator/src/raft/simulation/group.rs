//! A group of real coordinators on simulated disks and a simulated network. They crash and restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::ClusterView;
use millpond_proto::timeouts::Timeouts;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use redb::Database;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use super::disk::SimulatedDisk;
use super::network::{NetworkEndpoint, SimulatedNetwork};
use crate::founding::GroupSeeker;
use crate::raft::{Consensus, FOUNDER_IDS, db};
use crate::secret::GroupSecret;

/// Time limit for a group without faults to elect a leader and to agree, in simulated time.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The simulated group.
pub(super) struct SimulatedGroup {
    pub(super) network: Arc<SimulatedNetwork>,
    disks: Vec<SimulatedDisk>,
    secret: GroupSecret,
    rng: Mutex<StdRng>,
    history: Arc<Mutex<GroupHistory>>,
    tasks: TaskTracker,
}

/// All observations of the group, for the invariants.
#[derive(Debug, Default)]
pub(super) struct GroupHistory {
    /// Leaders in the order in which they appeared, as term and id.
    pub(super) leaders: Vec<(u64, u64)>,
    /// The published views of each process, in order.
    pub(super) processes: Vec<Vec<Arc<ClusterView>>>,
}

impl SimulatedGroup {
    /// Starts a group of `members` coordinators with empty disks.
    pub(super) async fn start(members: usize, seed: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let group = Self {
            network: SimulatedNetwork::new(members, seed),
            disks: (0..members).map(|_| SimulatedDisk::default()).collect(),
            secret: GroupSecret::read_or_create(dir.path()).unwrap(),
            rng: Mutex::new(StdRng::seed_from_u64(!seed)),
            history: Arc::default(),
            tasks: TaskTracker::new(),
        };
        group.restart_all().await;
        group
    }

    /// Returns the number of coordinators, running or not.
    pub(super) fn len(&self) -> usize {
        self.disks.len()
    }

    /// Makes each sync of the process at `place` take `time`, if one runs there.
    pub(super) fn set_sync_time(&self, place: usize, time: Duration) {
        if let Some(consensus) = self.network.coordinator_at(place) {
            *consensus.db.sync_time.write() = time;
        }
    }

    /// Lets the syncs of the process at `place` hang, or end again, if one runs there.
    pub(super) fn set_disk_hangs(&self, place: usize, hangs: bool) {
        if let Some(consensus) = self.network.coordinator_at(place) {
            consensus.db.hangs.send_replace(hangs);
        }
    }

    /// Fails the power of the coordinator at `place`.
    pub(super) async fn crash(&self, place: usize) {
        let Some(consensus) = self.network.coordinator_at(place) else {
            return;
        };
        self.network.set_coordinator(place, None);
        self.disks[place].lose_power(&mut *self.rng.lock());
        // The network and the disk are cut off already, so nobody sees what it does until it ends.
        consensus.db.hangs.send_replace(false);
        consensus.shutdown().await;
    }

    /// Fails the power of the coordinator at `place`, and replaces its disk by an empty one.
    pub(super) async fn replace_disk(&self, place: usize) {
        self.crash(place).await;
        self.disks[place].replace();
    }

    /// Reports whether the running coordinators are exactly the voters, and a leader has that on the disks of a
    /// majority.
    pub(super) fn all_vote(&self) -> bool {
        let all: Vec<_> = (0..self.len())
            .filter_map(|n| self.network.coordinator_at(n))
            .collect();
        let running: BTreeSet<u64> = all.iter().map(|one| one.id()).collect();
        let knows = |one: &Arc<Consensus>| {
            let metrics = one.raft.metrics();
            let metrics = metrics.borrow_watched();
            let membership = &metrics.membership_config;
            membership.voter_ids().collect::<BTreeSet<_>>() == running
                && *membership.log_id() <= metrics.last_applied
        };
        running.len() == self.len() && all.iter().any(|one| one.is_leader() && knows(one))
    }

    /// Returns the place of the coordinator `id`.
    pub(super) fn place_of(&self, id: u64) -> usize {
        let is_it = |place: &usize| {
            self.network
                .coordinator_at(*place)
                .is_some_and(|one| one.id() == id)
        };
        (0..self.len()).find(is_it).unwrap()
    }

    /// Restarts all coordinators without power.
    pub(super) async fn restart_all(&self) {
        for place in 0..self.len() {
            if self.network.coordinator_at(place).is_none() {
                self.restart(place).await;
            }
        }
    }

    /// Restarts the coordinator at `place`, which has no power.
    pub(super) async fn restart(&self, place: usize) {
        let consensus = Arc::new(self.open(place).await);
        self.watch(&consensus);
        self.network
            .set_coordinator(place, Some(Arc::clone(&consensus)));
        self.find_or_found_group(place, consensus);
    }

    /// Opens the disk at `place`, and starts a coordinator on it.
    async fn open(&self, place: usize) -> Consensus {
        let (disk, sealer) = (self.disks[place].open(), self.secret.sealer());
        let opening = tokio::task::spawn_blocking(move || {
            let database = Database::builder().create_with_backend(disk).unwrap();
            db::LogDatabase::from_database(database, sealer).unwrap()
        });
        let db = opening.await.unwrap();
        let end = Arc::new(self.end(place));
        Consensus::start(db, "simulated", FOUNDER_IDS, end, Timeouts::USUAL)
            .await
            .unwrap()
    }

    /// Returns the connection of the coordinator at `place` to the network.
    pub(super) fn end(&self, place: usize) -> NetworkEndpoint {
        NetworkEndpoint {
            network: Arc::clone(&self.network),
            place,
        }
    }

    /// Makes the coordinator at `place` find or found its group, as at every start of the real process.
    fn find_or_found_group(&self, place: usize, consensus: Arc<Consensus>) {
        let end = self.end(place);
        self.tasks.spawn(async move {
            let peers = end.network.addrs();
            let seeker = GroupSeeker {
                own: &peers[place],
                peers: &peers,
            };
            // It fails when the power does.
            let _ = seeker.find_or_found_group(&consensus, &end, |_| {}).await;
        });
    }

    /// Records the views that a process publishes, and the terms in which it leads, until it ends.
    fn watch(&self, consensus: &Consensus) {
        let mut published = consensus.published();
        let process = {
            let mut history = self.history.lock();
            history.processes.push(Vec::new());
            history.processes.len() - 1
        };
        let history = Arc::clone(&self.history);
        self.tasks.spawn(async move {
            loop {
                let view = published.borrow_and_update().view.clone();
                history.lock().processes[process].extend(view);
                if published.changed().await.is_err() {
                    return;
                }
            }
        });
        let mut metrics = consensus.raft.metrics();
        let (id, history) = (consensus.id(), Arc::clone(&self.history));
        self.tasks.spawn(async move {
            loop {
                let (term, leads) = {
                    let now = metrics.borrow_and_update();
                    (now.current_term, now.state.is_leader())
                };
                if leads {
                    history.lock().leaders.push((term, id));
                }
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        });
    }

    /// Ends all faults but distance and slow syncs, and restarts all coordinators.
    pub(super) async fn heal(&self) {
        self.network.heal();
        (0..self.len()).for_each(|place| self.set_disk_hangs(place, false));
        self.restart_all().await;
    }

    /// Waits for a leader that a majority has confirmed, and returns it.
    pub(super) async fn caught_up_leader(&self) -> Arc<Consensus> {
        let caught_up = async {
            loop {
                for one in (0..self.len()).filter_map(|n| self.network.coordinator_at(n)) {
                    let leads = one.leader().is_some_and(|(id, _)| id == one.id());
                    if leads && one.catch_up().await.is_ok() {
                        return one;
                    }
                }
                sleep(Duration::from_millis(1)).await;
            }
        };
        let first = timeout(SETTLE_TIMEOUT, caught_up).await;
        first.expect("a group without faults has a leader")
    }

    /// Waits until a client has given the cluster its id.
    pub(super) async fn wait_for_bootstrap(&self) {
        let bootstrapped = async {
            while self.caught_up_leader().await.view().is_err() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let bootstrapped = timeout(SETTLE_TIMEOUT, bootstrapped).await;
        bootstrapped.expect("a group without faults accepts changes");
    }

    /// Waits until all coordinators have the same view, and returns it once for each.
    pub(super) async fn agree(&self) -> Vec<Arc<ClusterView>> {
        let agreed = async {
            loop {
                let all: Vec<_> = (0..self.len())
                    .filter_map(|n| self.network.coordinator_at(n))
                    .collect();
                for one in &all {
                    let confirmed = one.catch_up().await.is_ok();
                    let views: Vec<_> = all.iter().filter_map(|one| one.view().ok()).collect();
                    let same = views.iter().all(|view| view.version == views[0].version);
                    if confirmed && views.len() == self.len() && same {
                        return views;
                    }
                }
                sleep(Duration::from_millis(100)).await;
            }
        };
        match timeout(SETTLE_TIMEOUT, agreed).await {
            Ok(views) => views,
            Err(_) => panic!(
                "a group without faults has a leader, and agrees:{}",
                self.describe().await
            ),
        }
    }

    /// Describes the state of each coordinator, for the message of a failed test.
    async fn describe(&self) -> String {
        let mut all = String::new();
        for one in (0..self.len()).filter_map(|n| self.network.coordinator_at(n)) {
            let standing = one.standing().await;
            let metrics = one.raft.metrics().borrow_watched().to_string();
            all += &format!("\n{standing:?} {metrics}");
        }
        all
    }

    /// Stops all coordinators, and returns the observations.
    pub(super) async fn stop(self) -> GroupHistory {
        for place in 0..self.len() {
            let one = self.network.coordinator_at(place).unwrap();
            self.network.set_coordinator(place, None);
            one.shutdown().await;
        }
        self.tasks.close();
        let ended = timeout(SETTLE_TIMEOUT, self.tasks.wait()).await;
        ended.expect("every process ends");
        std::mem::take(&mut self.history.lock())
    }
}
