//! The work of a process for a store that it has open: it watches the disks, and heals.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::fault::Fault;
use super::pass::{Depth, Finding, Plan, Progress};
use super::status::DiskState;
use super::{ErasureStore, since_1970};

/// Time between two looks at the disks, and for work.
const TICK: Duration = Duration::from_secs(1);

/// Time between two sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Longest pause between repairs that leave a disk behind, such as a full one.
const MAX_REPAIR_PAUSE: Duration = Duration::from_secs(3600);

/// Most keys that wait for a repair after a read. The scrub finds any others.
const MAX_SUSPECTS: usize = 1024;

/// The times at which healing is due.
struct Schedule {
    sweep: Instant,
    repair: Instant,
    repair_pause: Duration,
}

impl ErasureStore {
    /// Runs until it is dropped.
    pub(super) async fn maintain(self: Arc<Self>) {
        if !self.settings.heals {
            return self.watch().await;
        }
        futures::join!(self.watch(), self.heal_suspects(), self.heal_store());
    }

    /// Has `key` examined soon, since a read has met a bad shard.
    pub(super) fn suspect(&self, key: &str) {
        let mut suspects = self.suspects.lock();
        if suspects.len() < MAX_SUSPECTS {
            suspects.insert(key.to_owned());
        }
    }

    pub(super) fn needs_repair(&self) -> bool {
        self.members()
            .states
            .iter()
            .any(|disk| disk.state.is_repairable())
    }

    async fn watch(&self) {
        let store = &self.settings.name;
        let mut states = vec![DiskState::Ok; self.settings.drives.len()];
        loop {
            let status = self.status().await;
            self.metrics.show(store, &status);
            let tolerated_failures = status.tolerated_failures;
            for (now, before) in status.disks.iter().zip(&mut states) {
                let (disk, state) = (now.path.display(), now.state);
                match state {
                    _ if state == *before => {}
                    DiskState::Ok => {
                        tracing::info!(store, %disk, tolerated_failures, "a disk is ok again")
                    }
                    _ => {
                        tracing::warn!(store, %disk, %state, tolerated_failures, "a disk is not ok")
                    }
                }
                *before = state;
            }
            sleep(TICK).await;
        }
    }

    async fn heal_suspects(self: &Arc<Self>) {
        loop {
            sleep(TICK).await;
            let (begun, keys) = (Instant::now(), std::mem::take(&mut *self.suspects.lock()));
            for key in keys {
                if let Err(error) = self.heal(&key, Plan::repair(Depth::Pages)).await {
                    tracing::debug!(store = self.settings.name, %error, "cannot examine an object");
                }
            }
            // Objects that are read often and cannot be repaired must not keep the disks busy.
            sleep(begun.elapsed() * 4).await;
        }
    }

    async fn heal_store(self: &Arc<Self>) {
        let now = Instant::now();
        let mut schedule = Schedule {
            sweep: now,
            repair: now,
            repair_pause: TICK,
        };
        loop {
            // Processes that started together would else keep each other from the lock.
            sleep(TICK.mul_f64(rand::random_range(1.0..1.5))).await;
            if let Some(_healing) = self.try_lock_healing().await
                && let Err(error) = self.do_due_work(&mut schedule).await
            {
                tracing::warn!(store = self.settings.name, %error, "healing was interrupted");
            }
        }
    }

    async fn do_due_work(self: &Arc<Self>, schedule: &mut Schedule) -> Result<(), Fault> {
        let store = &self.settings.name;
        let mut log = |_: &Progress, finding: Option<Finding>| {
            if let Some(Finding { key, state, disks }) = finding {
                tracing::debug!(store, path = key, state, ?disks, "an object needed repair");
            }
        };
        if !self.needs_repair() {
            (schedule.repair, schedule.repair_pause) = (Instant::now(), TICK);
        } else if schedule.repair <= Instant::now() {
            let repaired = self
                .repair_disks(Plan::repair(Depth::Footers), &mut log)
                .await;
            schedule.repair = Instant::now() + schedule.repair_pause;
            schedule.repair_pause = MAX_REPAIR_PAUSE.min(schedule.repair_pause * 2);
            log_end(store, "rebuild", &repaired?);
        }
        if schedule.sweep <= Instant::now() {
            schedule.sweep = Instant::now() + SWEEP_INTERVAL;
            self.sweep().await?;
        }
        let mut progress = self.load_progress(Depth::Pages).await.unwrap_or_default();
        if progress.at.is_none() {
            let age = since_1970().saturating_sub(Duration::from_millis(progress.updated_ms));
            if age < self.settings.scrub_interval {
                return Ok(());
            }
            progress = Progress::default();
        }
        let plan = Plan {
            bandwidth: self.settings.scrub_bandwidth,
            ..Plan::repair(Depth::Pages)
        };
        self.pass(plan, &mut progress, &mut log).await?;
        if progress.at.is_none() {
            log_end(store, "scrub", &progress);
        }
        Ok(())
    }
}

fn log_end(store: &str, pass: &str, progress: &Progress) {
    let Progress {
        objects,
        repaired_shards,
        bad_shards,
        lost,
        ..
    } = progress;
    tracing::info!(
        store,
        pass,
        objects,
        repaired_shards,
        bad_shards,
        "a pass has ended"
    );
    if *lost > 0 {
        tracing::error!(
            store,
            lost,
            "objects cannot be read; `millpond fsck` lists them"
        );
    }
}
