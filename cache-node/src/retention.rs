//! Applies pins, profiles and idle times to the blocks that are already cached, counts those of pinned loads, and
//! keeps the catalog small and saved.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millpond_proto::clock::unix_ms;
use millpond_proto::profile::cache_idle;
use millpond_proto::store_kind::SNAPSHOT_OBJECT_PREFIX;
use millpond_proto::wire::manage::BlockChange;
use millpond_proto::{BlockId, Epoch, MountId, MountTable, NodeId, compiled_once};
use millpond_store::Policy;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::cached_blocks::{CachedBlocks, Treatment};
use crate::catalog::{CatalogEntry, FileCatalog};
use crate::census::CensusTaker;
use crate::pins::{PinSet, Pins};
use crate::view::Placement;

/// Shortest and longest pause between two searches for idle files. It is a tenth of the shortest idle time.
const IDLE_CHECKS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// Shortest pause between two counts of the pinned loads.
const CENSUS_PAUSE: Duration = Duration::from_secs(2);
/// A count is followed by a pause of so many times its duration, unless the ring or the loads change.
const CENSUS_REST: u32 = 100;
/// The same, if they do.
const CENSUS_SHORT_REST: u32 = 5;
/// Most blocks whose policy is changed at a time.
const BATCH: usize = 1024;
/// Pause between two saves of the catalog, for each started 100,000 files.
const SAVE_EVERY: Duration = Duration::from_secs(30);
/// Pause between two appends of new entries to the saved catalog.
const APPEND_PAUSE: Duration = Duration::from_millis(20);
/// Number of files above nine eighths of their number after the last pruning at which the next one is due.
const PRUNE_SLACK: usize = 4096;

/// Keeps the cached blocks in line with the pins and the mount table, in the background.
pub(crate) struct RetentionKeeper {
    pub(crate) me: NodeId,
    pub(crate) blocks: CachedBlocks,
    pub(crate) pins: Pins,
    /// The data directory.
    pub(crate) dir: PathBuf,
}

impl RetentionKeeper {
    /// Works until `stop` is cancelled, and then saves the catalog.
    #[compiled_once]
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(futures::future::join(self.keep(), self.keep_saved()))
            .await;
        self.save(FileCatalog::save).await;
    }

    /// Applies each change of pins and mounts at once, and does the periodic work. Never returns.
    async fn keep(&self) {
        let blocks = &self.blocks;
        let catalog = &blocks.quotas.catalog;
        blocks.warmed_up().await;
        blocks.demote_unknown().await;
        let mut pins = self.pins.subscribe();
        let mut applied: Option<(MountTable, Arc<PinSet>)> = None;
        let mut pinned_in = None;
        let mut pruned_to = 0;
        let mut loads = self.pins.loads.subscribe();
        let mut idle_checked = None;
        let mut counted: Option<LastCensus> = None;
        loop {
            let placement = blocks.view.load();
            let mounts = placement.view().mounts.clone();
            let known = pins.borrow_and_update().clone();
            // While the pins are not known, pinned files would look like ordinary ones.
            if let Some(known) = known {
                let rules = (mounts.clone(), known);
                if applied.as_ref() != Some(&rules) {
                    let earlier = applied.take().map(|(mounts, _)| mounts);
                    self.apply_rules(rules.0.clone(), earlier, Arc::clone(&rules.1))
                        .await;
                    applied = Some(rules);
                }
                if pinned_in.replace(placement.epoch()) != Some(placement.epoch()) {
                    self.pin_own_blocks(&placement).await;
                }
            }
            let idle_times = idle_times(&mounts);
            let shortest = idle_times.iter().map(|(_, idle)| *idle / 10).min();
            let mut pause = shortest
                .unwrap_or(Duration::MAX)
                .clamp(IDLE_CHECKS.0, IDLE_CHECKS.1);
            if shortest.is_some() && idle_checked.is_none_or(|at: Instant| at.elapsed() >= pause) {
                self.evict_idle(idle_times).await;
                idle_checked = Some(Instant::now());
            }
            // In this task, so that no count pins a block after its pin has ended.
            let (last_stamp, has_loads) = {
                let loads = loads.borrow_and_update();
                (loads.last_stamp(), !loads.all().is_empty())
            };
            if has_loads && applied.is_some() {
                let due = |last: &LastCensus| last.next(placement.epoch(), last_stamp);
                if counted
                    .as_ref()
                    .is_none_or(|last| due(last) <= Instant::now())
                {
                    counted = Some(self.take_census(Arc::clone(&placement)).await);
                }
                let left = counted.as_ref().map(|last| due(last) - Instant::now());
                pause = pause.min(left.unwrap_or(pause));
            }
            if catalog.file_count() > pruned_to + pruned_to / 8 + PRUNE_SLACK {
                blocks.prune_catalog().await;
                pruned_to = catalog.file_count();
            }

            let has_changed = |now: &Placement| {
                (now.view().mounts != mounts || now.epoch() != placement.epoch()).then_some(())
            };
            tokio::select! {
                _ = blocks.view.wait_for(pause, has_changed) => {}
                _ = pins.changed() => {}
                _ = loads.changed() => {}
            }
        }
    }

    /// Counts this node's part of the pinned loads for the next report, and corrects their pins.
    async fn take_census(&self, placement: Arc<Placement>) -> LastCensus {
        let (me, blocks) = (self.me, self.blocks.clone());
        let loads = Arc::clone(&self.pins.loads.borrow());
        let (began, epoch, last_stamp) = (Instant::now(), placement.epoch(), loads.last_stamp());
        let counting = spawn_blocking(move || {
            let taker = CensusTaker {
                me,
                placement: &placement,
                loads: &loads,
                catalog: &blocks.quotas.catalog,
                store: &blocks.store,
            };
            taker.count()
        });
        // Fails only if the task panics.
        if let Ok((census, wrong)) = counting.await {
            let census = Some(census);
            (self.pins.census).send_if_modified(|old| std::mem::replace(old, census) != *old);
            for batch in wrong.missing.chunks(BATCH) {
                self.blocks.set_policy(batch, Policy::Pin).await;
            }
            // Where there is a disk, the next reads would evict a copy that only memory has.
            for (block, len) in wrong.in_memory {
                if let Some(_room) = self.blocks.store.room_to_pin(&block, len) {
                    self.blocks.store.write_through(&block).await;
                }
                tokio::task::coop::consume_budget().await;
            }
            // A copy that is still to be handed over may be the only one.
            let view = &self.blocks.view;
            for batch in wrong.surplus.chunks(BATCH) {
                let is_same_ring = view.load().epoch() == epoch;
                let mut batch = batch.to_vec();
                batch.retain(|it| is_same_ring && view.misplaced.is_placed(epoch, it));
                self.blocks.set_policy(&batch, Policy::default()).await;
            }
        }
        LastCensus {
            epoch,
            last_stamp,
            ended: Instant::now(),
            took: began.elapsed(),
        }
    }

    /// Gives the blocks of each file the policy that `mounts` and `pins` prescribe, if that has changed.
    /// The rules so far were those of the `earlier` table.
    async fn apply_rules(
        &self,
        mounts: MountTable,
        earlier: Option<MountTable>,
        pins: Arc<PinSet>,
    ) {
        let other_paths = Arc::new(pins.by_place(&mounts));
        self.pins.other_paths.send_replace(other_paths);
        let found = self.blocks.find_blocks(move |paths| {
            let earlier = earlier.as_ref().unwrap_or(&mounts);
            update_rules(paths, earlier, &mounts, &pins)
        });
        for ((before, after), blocks) in found.await {
            self.blocks.treat(&blocks, before, after).await;
        }
    }

    /// Pins the blocks of pinned files whose first owner this node is. It may have had them as spare
    /// copies, which are not pinned.
    async fn pin_own_blocks(&self, placement: &Placement) {
        let mounts = placement.view().mounts.clone();
        let found = self.blocks.find_blocks(move |paths| {
            (Treatment::of(paths, &mounts).policy).filter(|it| *it == Policy::Pin)
        });
        for (pin, blocks) in found.await {
            let mut ids = Vec::from_iter(blocks.into_iter().map(|(id, _)| id));
            ids.retain(|id| !self.blocks.store.is_pinned(id));
            ids.retain(|id| placement.ring().owner(id) == Some(self.me));
            self.blocks.set_policy(&ids, pin).await;
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Removes the unpinned blocks of the files that nobody has read for the idle times of their mounts.
    async fn evict_idle(&self, idle_times: Vec<(MountId, Duration)>) {
        let now_ms = unix_ms(SystemTime::now());
        let found = self.blocks.find_blocks(move |paths| {
            let is_idle = |path: &CatalogEntry| {
                let unread = Duration::from_millis(now_ms.saturating_sub(path.read_ms));
                path.rule != Some(Policy::Pin)
                    && (idle_times.iter())
                        .any(|(mount, idle)| *mount == path.mount && unread >= *idle)
            };
            let mount = paths.first()?.mount;
            paths.iter().all(is_idle).then_some(mount)
        });
        let mut evicted = 0;
        for (mount, blocks) in found.await {
            let ids = blocks.into_iter().map(|(id, _)| id);
            let ids: Vec<BlockId> = ids.filter(|id| !self.blocks.store.is_pinned(id)).collect();
            self.blocks
                .change_blocks(mount, &ids, BlockChange::Free)
                .await;
            evicted += ids.len();
        }
        if evicted > 0 {
            info!(
                blocks = evicted,
                "evicted files that nobody has read for the cache_idle of their mount"
            );
            self.blocks.prune_catalog().await;
        }
    }

    /// Saves new entries of the catalog at once, and all of it now and then. Never returns.
    async fn keep_saved(&self) {
        let catalog = &self.blocks.quotas.catalog;
        catalog.wait_until_loaded().await;
        loop {
            self.save(FileCatalog::save).await;
            let due = Instant::now() + SAVE_EVERY * (1 + catalog.file_count() / 100_000) as u32;
            while Instant::now() < due && timeout_at(due, catalog.wait_for_new()).await.is_ok() {
                let is_saved = self.save(FileCatalog::save_new).await;
                sleep(if is_saved { APPEND_PAUSE } else { SAVE_EVERY }).await;
            }
        }
    }

    /// Saves the catalog by `write`, and reports whether that worked.
    async fn save(&self, write: fn(&FileCatalog, &Path) -> io::Result<()>) -> bool {
        let quotas = Arc::clone(&self.blocks.quotas);
        let dir = self.dir.clone();
        let saved = spawn_blocking(move || write(&quotas.catalog, &dir)).await;
        let Ok(Err(error)) = saved else { return true };
        warn!(dir = %self.dir.display(), %error, "cannot save the catalog of cached files");
        false
    }
}

/// The last count of the pinned loads.
struct LastCensus {
    epoch: Epoch,
    last_stamp: u64,
    ended: Instant,
    took: Duration,
}

impl LastCensus {
    /// Returns the time of the next count, given the present ring and loads.
    fn next(&self, epoch: Epoch, last_stamp: u64) -> Instant {
        self.ended
            + match epoch == self.epoch && last_stamp == self.last_stamp {
                true => CENSUS_PAUSE.max(self.took * CENSUS_REST),
                false => self.took * CENSUS_SHORT_REST,
            }
    }
}

/// Gives the `paths` of a file the rules of `mounts` and `pins`, and drops those of removed mounts.
/// Returns its treatment before and after, if these differ.
fn update_rules(
    paths: &mut Vec<CatalogEntry>,
    earlier: &MountTable,
    mounts: &MountTable,
    pins: &PinSet,
) -> Option<(Treatment, Treatment)> {
    let mut before = Treatment::of(paths, earlier);
    let is_mounted = |path: &CatalogEntry| mounts.by_id(path.mount).is_some();
    if paths.iter().any(is_mounted) {
        paths.retain(is_mounted);
    } else {
        // Its next read names a path again. The pins of lists end too.
        paths.truncate(1);
        paths.first_mut()?.version = None;
        before.policy = Some(Policy::Pin);
    }
    for path in paths.iter_mut().filter(|it| !it.is_gone) {
        let mount = mounts.by_id(path.mount);
        path.rule = Some(mount.map_or_else(Policy::default, |it| pins.policy(it, &path.below)));
    }
    let after = Treatment::of(paths, mounts);
    // The next read of a snapshot then takes its object from a live mount.
    if let [only] = &mut **paths
        && only.rule != Some(Policy::Pin)
    {
        let name = only.below.rsplit('/').next().unwrap_or_default();
        only.is_gone |= name.starts_with(SNAPSHOT_OBJECT_PREFIX);
    }
    (before != after).then_some((before, after))
}

/// Returns the mounts that have an idle time, with that time.
fn idle_times(mounts: &MountTable) -> Vec<(MountId, Duration)> {
    let limited = mounts
        .iter()
        .filter_map(|mount| Some((mount.id, cache_idle(&mount.options).ok()??)));
    limited.collect()
}
