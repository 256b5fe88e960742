//! Verifies and repairs one key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};

use super::ErasureStore;
use super::disk::{Disk, DiskFile};
use super::fault::Fault;
use super::pass::{Depth, Plan};
use super::read::Reader;
use super::shard::Record;
use super::staged::Staged;
use super::survey::{Seen, Survey, Verdict};

/// The state of a key after it was examined.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// Size of the object, if the key has a readable one.
    pub(super) size: Option<u64>,
    /// The key has shards that make no object.
    pub(super) is_lost: bool,
    /// Places whose shard was written again.
    pub(super) repaired: Vec<usize>,
    /// Places whose shard is still missing, outdated or damaged.
    pub(super) bad: Vec<usize>,
    /// Places that did not answer.
    pub(super) unknown: Vec<usize>,
}

impl ErasureStore {
    /// Examines `key`, and repairs it if `plan` says so. Never removes what it cannot read.
    pub(super) async fn heal(self: &Arc<Self>, key: &str, plan: Plan) -> Result<Health, Fault> {
        let mut survey = self.survey(key, true).await?;
        // Disks also differ while a writer commits, so only an answer under the lock counts.
        if survey
            .latest()
            .is_some_and(|latest| survey.files(latest).len() < survey.answers.len())
        {
            let lock = self.lock(key, 0).await?;
            survey = self.settle(key, &lock, true).await?;
            self.unlock(&lock.files).await;
        }
        let answered = places(&survey.disks(|_, _| true));
        let unknown = (0..self.geometry.disks())
            .filter(|place| !answered.contains(place))
            .collect();
        let mut health = Health {
            unknown,
            ..Health::default()
        };
        let healed = match survey.verdict() {
            Verdict::Absent => {
                health.bad = places(&survey.disks(|_, seen| matches!(seen, Seen::Damaged)));
                if plan.repairs && !health.bad.is_empty() && self.collect(key).await? {
                    health.repaired = std::mem::take(&mut health.bad);
                }
                Ok(())
            }
            Verdict::Stray | Verdict::Lost => Err(Fault::Lost),
            Verdict::Present(record) | Verdict::Removed(record) => {
                self.heal_version(&survey, record, plan, &mut health).await
            }
        };
        match healed {
            Err(Fault::Lost) => {
                let new =
                    survey.disks(|disk, seen| disk.is_rebuilding && matches!(seen, Seen::Absent));
                if plan.repairs && !new.is_empty() && self.mark_lost(key).await.is_err() {
                    health.bad.extend(places(&new));
                }
                Ok(Health {
                    is_lost: true,
                    size: None,
                    ..health
                })
            }
            healed => healed.map(|()| health),
        }
    }

    /// Tells the disks that are being rebuilt of the lost object `key`. Otherwise they would vouch for
    /// its absence afterwards.
    async fn mark_lost(&self, key: &str) -> Result<(), Fault> {
        let (lock, owned) = (self.lock(key, 0).await?, key.to_owned());
        let mut new = lock.files.clone();
        new.retain(|file| file.disk.is_rebuilding);
        let need = self
            .members()
            .disks
            .iter()
            .filter(|disk| disk.is_rebuilding)
            .count();
        let mark = move |file: &Arc<DiskFile>| file.disk.mark_lost(&owned);
        let marked = self.writing(need).each(&new, mark).await;
        self.unlock(&lock.files).await;
        marked.enough().map(drop)
    }

    async fn heal_version(
        self: &Arc<Self>,
        survey: &Survey,
        record: Arc<Record>,
        plan: Plan,
        health: &mut Health,
    ) -> Result<(), Fault> {
        let reader = Reader {
            store: Arc::clone(self),
            files: survey.files(&record),
            record: Arc::clone(&record),
        };
        let damaged = match plan.depth {
            Depth::Pages => self.find_damage(&reader, plan.bandwidth).await?,
            Depth::Footers => BTreeSet::new(),
        };
        let bad =
            survey.disks(|disk, seen| !is_current(seen, &record) || damaged.contains(&disk.place));
        health.size = (!record.removed).then(|| record.size());
        health.bad = places(&bad);
        if plan.repairs && !bad.is_empty() {
            let rebuilt = match self.rebuild(&reader, &bad).await {
                Err(_) if record.removed => self.finish_removal(&record, &bad).await,
                rebuilt => rebuilt,
            };
            match rebuilt {
                Ok(repaired) => health.repaired = repaired,
                Err(Fault::Lost) => return Err(Fault::Lost),
                Err(error) => {
                    tracing::warn!(store = self.settings.name, %error, "cannot repair an object")
                }
            }
            health.bad.retain(|place| !health.repaired.contains(place));
            self.metrics
                .count_repairs(&self.settings.name, health.repaired.len());
            self.mark_behind(health.bad.clone()).await;
        }
        if plan.repairs && record.removed && survey.is_complete() && health.bad.is_empty() {
            self.collect(&record.key).await?;
        }
        Ok(())
    }

    /// Reads all pages, at most `bandwidth` bytes of the object a second. Returns the places with a
    /// bad one.
    async fn find_damage(
        &self,
        reader: &Reader,
        bandwidth: Option<u64>,
    ) -> Result<BTreeSet<usize>, Fault> {
        // The page cache would hide damage on the disk, and should not fill with scrubbed data.
        let uncache = |file: &Arc<DiskFile>| Ok(fadvise(&***file, 0, None, Advice::DontNeed)?);
        self.reading(0).each(&reader.files, uncache).await;
        let (mut damaged, mut rest) = (BTreeSet::new(), 0..reader.record.size());
        while let Some((extent, range)) = reader.record.next_batch(self.geometry, &mut rest) {
            let mut batch = reader.new_batch(extent);
            reader
                .fill(&mut batch, &reader.files, self.geometry.data)
                .await;
            let read = reader.files.iter().map(|file| file.disk.place);
            damaged.extend(read.filter(|place| !batch.is_intact(*place)));
            if reader.assemble(&batch, range.clone()).is_none() {
                // Tells slow disks from lost pages.
                reader.read(extent, range).await?;
            }
            // A rebuild waits for the end of this object.
            let is_urgent = self.members().disks.iter().any(|disk| disk.is_rebuilding);
            if let Some(rate) = bandwidth.filter(|_| !is_urgent) {
                // A small object costs a seek, and so as much as a whole stripe.
                let cost = extent.len.max(self.geometry.stripe_len() as u64);
                tokio::time::sleep(Duration::from_secs_f64(cost as f64 / rate as f64)).await;
            }
        }
        self.reading(0).each(&reader.files, uncache).await;
        Ok(damaged)
    }

    /// Writes the shards of `disks` again. Returns the places that need no repair any more.
    async fn rebuild(&self, reader: &Reader, disks: &[Arc<Disk>]) -> Result<Vec<usize>, Fault> {
        let record = &reader.record;
        let (staged, mut rest) = (
            Staged::for_repair(self, disks, record).await?,
            0..record.size(),
        );
        while let Some((extent, range)) = record.next_batch(self.geometry, &mut rest) {
            let data = reader.read(extent, range).await?.concat();
            staged.write(extent.position, data.into()).await?;
        }
        staged.seal(record).await?;
        let lock = self.lock(&record.key, self.geometry.write_quorum()).await?;
        let now = self.survey(&record.key, false).await?;
        let repaired = if now
            .latest()
            .is_some_and(|latest| latest.order() == record.order())
        {
            let committed = self
                .commit(&lock, &staged.disks(), staged.name, &record.key, 1)
                .await;
            committed
                .enough()?
                .done
                .iter()
                .map(|(file, ())| file.disk.place)
                .collect()
        } else {
            // The writer of the later version has marked the disks that it missed.
            places(disks)
        };
        self.unlock(&lock.files).await;
        Ok(repaired)
    }

    /// Removes the shards that `disks` have kept although `tombstone` is later, when they have no
    /// room for it. Returns the places that are repaired.
    async fn finish_removal(
        &self,
        tombstone: &Record,
        disks: &[Arc<Disk>],
    ) -> Result<Vec<usize>, Fault> {
        let (key, places) = (&tombstone.key, places(disks));
        let lock = self.lock(key, self.geometry.write_quorum()).await?;
        let now = self.survey(key, false).await?;
        let repaired = match now
            .latest()
            .is_some_and(|it| it.order() == tombstone.order())
        {
            true => self.remove_shards(&lock, key, &places).await,
            // The writer of the later version has marked the disks that it missed.
            false => places,
        };
        self.unlock(&lock.files).await;
        Ok(repaired)
    }

    /// Removes the files of `key` if all disks agree that it has no object. Returns `false` if not.
    async fn collect(&self, key: &str) -> Result<bool, Fault> {
        let lock = self.lock(key, 0).await?;
        let now = self.survey(key, false).await?;
        let is_gone = match now.verdict() {
            Verdict::Absent => true,
            Verdict::Removed(tombstone) => now
                .answers
                .iter()
                .all(|(_, seen)| is_current(seen, &tombstone)),
            Verdict::Present(_) | Verdict::Stray | Verdict::Lost => false,
        };
        let goes = is_gone && now.is_complete() && lock.files.len() == self.geometry.disks();
        if goes {
            self.erase(&lock, key).await;
        }
        self.unlock(&lock.files).await;
        Ok(goes)
    }

    /// Removes `key` if it is lost although all disks answer. Returns `false` if it stays.
    pub(super) async fn remove_lost(self: &Arc<Self>, key: &str) -> Result<bool, Fault> {
        let lock = self.lock(key, self.geometry.disks()).await?;
        let survey = self.settle(key, &lock, true).await?;
        let is_lost = match survey.verdict() {
            Verdict::Absent | Verdict::Removed(_) => false,
            Verdict::Stray | Verdict::Lost => true,
            Verdict::Present(record) => {
                let reader = Reader {
                    store: Arc::clone(self),
                    files: survey.files(&record),
                    record,
                };
                matches!(self.find_damage(&reader, None).await, Err(Fault::Lost))
            }
        };
        let hangs = lock
            .files
            .iter()
            .any(|file| file.disk.drive.threads.hangs());
        let goes = is_lost && survey.is_complete() && !hangs;
        if goes {
            self.erase(&lock, key).await;
        }
        self.unlock(&lock.files).await;
        Ok(goes)
    }
}

/// Reports whether a disk agrees with `latest`. No shard is as good as a tombstone.
fn is_current(seen: &Seen, latest: &Record) -> bool {
    seen.has(latest) || (latest.removed && matches!(seen, Seen::Absent))
}

fn places(disks: &[Arc<Disk>]) -> Vec<usize> {
    disks.iter().map(|disk| disk.place).collect()
}
