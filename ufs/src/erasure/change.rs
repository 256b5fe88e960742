//! Makes a staged version the current one of its key.

use std::sync::Arc;

use bytes::Bytes;
use millpond_proto::Refusal;

use super::disk::{BEHIND, Disk, DiskFile, create_marker};
use super::fault::Fault;
use super::lock::KeyLock;
use super::quorum::Answers;
use super::read::Reader;
use super::shard::Record;
use super::staged::{Purpose, Staged};
use super::survey::Survey;
use super::{ErasureStore, since_1970};
use crate::write::Condition;

impl ErasureStore {
    /// Writes `data` with the key and headers of `record`.
    pub(super) async fn write(
        &self,
        mut record: Record,
        data: Bytes,
        condition: &Condition,
    ) -> Result<Arc<Record>, Fault> {
        let staged = Staged::new(self, Purpose::Object).await?;
        record.push(self.geometry, staged.append(data).await?);
        self.publish(&staged, record, condition).await
    }

    /// Writes the content of `source` with the key and headers of `record`.
    pub(super) async fn copy(
        &self,
        source: Reader,
        mut record: Record,
        condition: &Condition,
    ) -> Result<Arc<Record>, Fault> {
        let (staged, size) = (
            Staged::new(self, Purpose::Object).await?,
            source.record.size(),
        );
        record.runs.clear();
        record.push(self.geometry, staged.append_from(source, 0..size).await?);
        self.publish(&staged, record, condition).await
    }

    /// Replaces the object at `key` by a tombstone if `condition` holds. That goes as soon as all
    /// disks have it, and until then is set aside.
    pub(super) async fn remove(&self, key: &str, condition: &Condition) -> Result<(), Fault> {
        let tombstone = Record {
            key: key.to_owned(),
            removed: true,
            ..Record::default()
        };
        let removed = async {
            let staged = Staged::new(self, Purpose::Tombstone).await?;
            self.publish(&staged, tombstone, condition).await.map(drop)
        };
        match removed.await {
            Err(full) if matches!(full.refusal(), Some(Refusal::NoSpace | Refusal::Quota)) => {
                match Box::pin(self.remove_without_room(key, condition)).await {
                    Err(Fault::TooFewDisks { .. }) => Err(full),
                    removed => removed,
                }
            }
            removed => removed,
        }
    }

    /// Removes the shards of `key` themselves, when other programs have used up the room that is held
    /// back for tombstones. That needs all disks. After a crash in between, the object may count as lost.
    async fn remove_without_room(&self, key: &str, condition: &Condition) -> Result<(), Fault> {
        let all = self.geometry.disks();
        let lock = self.lock(key, all).await?;
        check(condition, &self.settle(key, &lock, false).await?)?;
        let key = key.to_owned();
        let remove = move |file: &Arc<DiskFile>| file.disk.remove_durably(&key);
        let removed = self.writing(all).each(&lock.files, remove).await;
        self.unlock(&lock.files).await;
        removed.enough().map(drop)
    }

    /// Commits `staged` as `record` if `condition` holds. A record without an ETag gets a new one,
    /// and the current time.
    pub(super) async fn publish(
        &self,
        staged: &Staged,
        record: Record,
        condition: &Condition,
    ) -> Result<Arc<Record>, Fault> {
        staged.sync_early().await?;
        let lock = self.lock(&record.key, self.geometry.write_quorum()).await?;
        let published = self.publish_locked(&lock, staged, record, condition).await;
        self.unlock(&lock.files).await;
        published
    }

    async fn publish_locked(
        &self,
        lock: &KeyLock<'_>,
        staged: &Staged,
        mut record: Record,
        condition: &Condition,
    ) -> Result<Arc<Record>, Fault> {
        // The old shards stay open, so that their blocks are freed after the commit and not in it.
        let old = self.settle(&record.key, lock, true).await?;
        // An earlier process has begun to commit the same joined parts.
        if let Some(latest) = old.latest().filter(|latest| latest.id == staged.name) {
            return Ok(Arc::clone(latest));
        }
        check(condition, &old)?;
        let now = since_1970().as_nanos() as u64;
        record.id = staged.name;
        record.sequence = old
            .latest()
            .map_or(now, |latest| now.max(latest.sequence + 1));
        if record.etag.is_empty() {
            // The hyphen tells clients of S3 that it is no MD5.
            record.etag = format!("\"{now:016x}{:016x}-1\"", record.id);
            record.modified = now;
        }
        let record = Arc::new(record);
        staged.seal(&record).await?;
        // From the first rename on, readers need the shards that are still staged.
        staged.keep();
        let need = self.geometry.write_quorum();
        let committed = self
            .commit(lock, &staged.disks(), record.id, &record.key, need)
            .await;
        let has = |place: &usize| {
            committed
                .done
                .iter()
                .any(|(file, ())| file.disk.place == *place)
        };
        let mut missed: Vec<_> = (0..self.geometry.disks())
            .filter(|place| !has(place))
            .collect();
        if record.removed && committed.done.len() >= need {
            let cleared = self.remove_shards(lock, &record.key, &missed).await;
            missed.retain(|place| !cleared.contains(place));
        }
        if missed.is_empty() && record.removed {
            self.erase(lock, &record.key).await;
        }
        let waits = !missed.is_empty() && record.removed;
        self.mark_behind(missed).await;
        let committed = committed.enough().map_err(Fault::with_unknown_outcome)?;
        if waits {
            let files: Vec<_> = committed.done.into_iter().map(|(file, ())| file).collect();
            let key = record.key.clone();
            let set_aside = move |file: &Arc<DiskFile>| file.disk.set_aside(&key);
            self.writing(0).each(&files, set_aside).await;
        }
        Ok(record)
    }

    /// Moves the staged files `name` to `key`, on those of `disks` that `lock` covers.
    pub(super) async fn commit(
        &self,
        lock: &KeyLock<'_>,
        disks: &[Arc<Disk>],
        name: u64,
        key: &str,
        need: usize,
    ) -> Answers<DiskFile, ()> {
        let (mut locked, key) = (lock.files.clone(), key.to_owned());
        locked.retain(|file| disks.iter().any(|disk| disk.home == file.disk.home));
        self.writing(need)
            .each(&locked, move |file| file.disk.commit(name, &key))
            .await
    }

    /// Removes the shards at `places` of `key`, whose tombstone other disks have. That is as good as a
    /// tombstone, and works on a full disk. Returns the places where it has worked.
    pub(super) async fn remove_shards(
        &self,
        lock: &KeyLock<'_>,
        key: &str,
        places: &[usize],
    ) -> Vec<usize> {
        let (mut files, key) = (lock.files.clone(), key.to_owned());
        files.retain(|file| places.contains(&file.disk.place));
        let remove = move |file: &Arc<DiskFile>| file.disk.remove_durably(&key);
        let removed = self.writing(0).each(&files, remove).await;
        removed
            .done
            .iter()
            .map(|(file, ())| file.disk.place)
            .collect()
    }

    /// Removes the files of `key`, when no disk has a version before its tombstone any more.
    pub(super) async fn erase(&self, lock: &KeyLock<'_>, key: &str) {
        let key = key.to_owned();
        self.writing(0)
            .each(&lock.files, move |file| file.disk.remove(&key))
            .await;
    }

    /// Records that `places` lack a shard. A pass that begins later repairs them.
    pub(super) async fn mark_behind(&self, places: Vec<usize>) {
        if places.is_empty() {
            return;
        }
        let mark = move |disk: &Arc<Disk>| {
            let dir = disk.home.join(BEHIND);
            places
                .iter()
                .try_for_each(|place| create_marker(&dir, &place.to_string()))
        };
        self.writing(0).each(&self.members().disks, mark).await;
    }
}

fn check(condition: &Condition, survey: &Survey) -> Result<(), Fault> {
    match condition {
        Condition::Absent if survey.object()?.is_some() => Err(Fault::Exists),
        Condition::Version(version)
            if survey.object()?.is_none_or(|old| old.version() != *version) =>
        {
            Err(Fault::Stale)
        }
        _ => Ok(()),
    }
}
