//! Passes over all keys: `millpond fsck`, the rebuild of a disk, and the scrub.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures::StreamExt as _;
use futures::stream::FuturesOrdered;
use millpond_proto::compiled_once;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::disk::{BEHIND, Disk, REBUILDING, file_names, if_present, replace_file};
use super::fault::Fault;
use super::heal::Health;
use super::members::marked_place;
use super::walk::{Entry, Walk};
use super::{ErasureStore, since_1970};
use crate::error::{UfsError, UfsOp};

/// Keys at a time in a pass without a limit on its bandwidth.
const PARALLEL_KEYS: usize = 4;

/// Time between two saves of a pass's progress.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// The changes that [`ErasureStore::check`] may make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckMode {
    /// None.
    Verify,
    /// It writes missing and damaged shards again.
    Repair,
    /// It also removes lost objects, which needs all disks.
    RemoveLost,
}

/// The counts of a pass so far.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// Readable objects.
    pub objects: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Shards that were written again.
    pub repaired_shards: u64,
    /// Shards that are still missing, outdated or damaged, on disks that answer.
    pub bad_shards: u64,
    /// Most shards that one readable object still lacks, on all disks.
    pub most_lacking: usize,
    /// Objects that cannot be read.
    pub lost: u64,
    /// Lost objects that were removed.
    pub removed: u64,
    /// The last key so far; `None` when the pass has ended.
    pub at: Option<String>,
    /// Time of these counts, in Unix milliseconds.
    pub updated_ms: u64,
}

/// A key that is or was not in order.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    /// The key.
    pub key: String,
    /// `damaged`, `repaired`, `lost` or `removed`.
    pub state: &'static str,
    /// The disks with the damaged or repaired shards.
    pub disks: Vec<PathBuf>,
}

/// A function that is called after each key of a pass.
pub type Observer<'a> = &'a mut (dyn FnMut(&Progress, Option<Finding>) + Send);

/// The part of each shard that a pass reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Finds missing and outdated shards.
    Footers,
    /// Finds damaged pages too.
    Pages,
}

/// The settings of a pass.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    pub(super) depth: Depth,
    pub(super) repairs: bool,
    pub(super) removes_lost: bool,
    /// Bytes a second. A pass with a limit pauses when a disk needs repair.
    pub(super) bandwidth: Option<u64>,
}

impl Plan {
    pub(super) fn repair(depth: Depth) -> Self {
        Self {
            depth,
            repairs: true,
            removes_lost: false,
            bandwidth: None,
        }
    }
}

impl Depth {
    fn progress_file(self) -> &'static str {
        match self {
            Self::Footers => "rebuild.json",
            Self::Pages => "scrub.json",
        }
    }
}

impl ErasureStore {
    /// Verifies every page of every object. Other processes may use the store meanwhile.
    ///
    /// # Errors
    /// `Unavailable` if too few disks answer.
    pub async fn check(
        self: &Arc<Self>,
        mode: CheckMode,
        observer: Observer<'_>,
    ) -> Result<Progress, UfsError> {
        let plan = Plan {
            repairs: mode != CheckMode::Verify,
            removes_lost: mode == CheckMode::RemoveLost,
            ..Plan::repair(Depth::Pages)
        };
        let checked = async {
            self.check_readable()?;
            let mut progress = Progress::default();
            if plan.repairs {
                let _healing = self.try_lock_healing().await;
                progress = self.repair_disks(plan, observer).await?;
                self.save_progress(Depth::Footers, &mut progress).await;
            } else {
                self.pass(plan, &mut progress, observer).await?;
            }
            Ok(progress)
        };
        checked
            .await
            .map_err(|fault| self.error(UfsOp::Read, "", fault))
    }

    /// Makes a whole pass, and then unmarks the disks that have everything.
    #[compiled_once]
    pub(super) async fn repair_disks(
        self: &Arc<Self>,
        plan: Plan,
        observer: Observer<'_>,
    ) -> Result<Progress, Fault> {
        self.repair_labels().await;
        let members = self.members();
        let claims = self
            .writing(0)
            .each(&members.disks, |disk| claim_markers(disk))
            .await;
        if let Err(error) = self.sweep().await {
            tracing::warn!(store = self.settings.name, %error, "cannot remove abandoned shards");
        }
        let mut progress = Progress::default();
        let mut unhealed = self.pass(plan, &mut progress, observer).await?;
        unhealed.extend(members.vacant());
        for (disk, mut markers) in claims.done {
            markers.retain(|(place, _)| !unhealed.contains(place));
            let unmark = move |_: &Arc<Disk>| {
                markers
                    .iter()
                    .try_for_each(|(_, path)| if_present(fs::remove_file(path)).map(drop))
            };
            self.writing(0).each(&[disk], unmark).await;
        }
        self.refresh().await;
        Ok(progress)
    }

    /// Examines the keys after `progress.at`. Returns the places that may still lack shards.
    #[compiled_once]
    pub(super) async fn pass(
        self: &Arc<Self>,
        plan: Plan,
        progress: &mut Progress,
        observer: Observer<'_>,
    ) -> Result<BTreeSet<usize>, Fault> {
        let mut walk = Walk::for_repair(self, progress.at.clone()).await?;
        let is_slow = plan.bandwidth.is_some();
        // A removal waits for a lock, which a key that is not polled meanwhile could hold.
        let parallel = if is_slow || plan.removes_lost {
            1
        } else {
            PARALLEL_KEYS
        };
        let (mut running, mut unhealed) = (FuturesOrdered::new(), BTreeSet::new());
        let mut saved = Instant::now();
        loop {
            while running.len() < parallel
                && let Some(Entry::Key(key)) = walk.next().await?
            {
                running.push_back(async move { (self.heal(&key, plan).await, key) });
            }
            let Some((health, key)) = running.next().await else {
                progress.at = None;
                break;
            };
            let health = health?;
            unhealed.extend(health.bad.iter().chain(&health.unknown));
            if health.is_lost && !health.unknown.is_empty() {
                // It may be readable again when the other disks return.
                unhealed.extend(0..self.geometry.disks());
            }
            let is_removed = health.is_lost && plan.removes_lost && self.remove_lost(&key).await?;
            let finding = self.finding(&key, &health, is_removed);
            progress.add(key, &health, is_removed);
            observer(progress, finding);
            if plan.repairs && saved.elapsed() > SAVE_INTERVAL {
                if is_slow && self.needs_repair() {
                    break;
                }
                self.save_progress(plan.depth, progress).await;
                saved = Instant::now();
            }
        }
        if plan.repairs {
            self.save_progress(plan.depth, progress).await;
        }
        Ok(unhealed)
    }

    fn finding(&self, key: &str, health: &Health, is_removed: bool) -> Option<Finding> {
        let (state, places) = match health {
            _ if is_removed => ("removed", &health.bad),
            Health {
                is_lost: true, bad, ..
            } => ("lost", bad),
            Health { bad, .. } if !bad.is_empty() => ("damaged", bad),
            Health { repaired, .. } if !repaired.is_empty() => ("repaired", repaired),
            _ => return None,
        };
        let members = self.members();
        let disks = members
            .disks
            .iter()
            .filter(|disk| places.contains(&disk.place));
        Some(Finding {
            key: key.to_owned(),
            state,
            disks: disks.map(|disk| disk.drive.path.clone()).collect(),
        })
    }

    /// Returns the progress that any process has saved last for passes of `depth`.
    pub(super) async fn load_progress(&self, depth: Depth) -> Option<Progress> {
        let load = move |disk: &Arc<Disk>| {
            let json = fs::read(disk.home.join(depth.progress_file()))?;
            Ok(serde_json::from_slice::<Progress>(&json)?)
        };
        let saved = self
            .reading(0)
            .each(&self.members().disks, load)
            .await
            .values();
        // A time in the future would put off the next scrub.
        let now = since_1970().as_millis() as u64;
        saved
            .into_iter()
            .filter(|progress| progress.updated_ms <= now)
            .max_by_key(|progress| progress.updated_ms)
    }

    async fn save_progress(&self, depth: Depth, progress: &mut Progress) {
        progress.updated_ms = since_1970().as_millis() as u64;
        let progress = progress.clone();
        let save = move |disk: &Arc<Disk>| {
            replace_file(
                disk,
                &disk.home.join(depth.progress_file()),
                &serde_json::to_vec(&progress)?,
            )
        };
        self.writing(0).each(&self.members().disks, save).await;
    }
}

impl Progress {
    fn add(&mut self, key: String, health: &Health, is_removed: bool) {
        if let Some(size) = health.size {
            self.objects += 1;
            self.bytes += size;
            self.most_lacking = self
                .most_lacking
                .max(health.bad.len() + health.unknown.len());
        }
        self.repaired_shards += health.repaired.len() as u64;
        self.bad_shards += health.bad.len() as u64;
        self.lost += u64::from(health.is_lost && !is_removed);
        self.removed += u64::from(is_removed);
        self.at = Some(key);
        self.updated_ms = since_1970().as_millis() as u64;
    }
}

/// Returns the markers on `disk` that a pass which begins now may remove, with their places. They
/// get new names, so that a change which is missed during the pass leaves a marker of its own.
fn claim_markers(disk: &Disk) -> io::Result<Vec<(usize, PathBuf)>> {
    let (dir, mut markers) = (disk.home.join(BEHIND), Vec::new());
    for name in file_names(&dir)? {
        let Some(place) = marked_place(&name) else {
            continue;
        };
        let mut path = dir.join(&name);
        if !name.contains('.') {
            path.set_extension(format!("{:016x}", rand::random::<u64>()));
            if_present(fs::rename(dir.join(name), &path))?;
        }
        markers.push((place, path));
    }
    markers.extend(
        disk.is_rebuilding
            .then(|| (disk.place, disk.home.join(REBUILDING))),
    );
    Ok(markers)
}
