//! Asks all disks about a key, and decides which version it has.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;

use super::ErasureStore;
use super::code::Geometry;
use super::disk::{Disk, DiskFile, STAGING, read_record};
use super::fault::Fault;
use super::lock::KeyLock;
use super::members::Members;
use super::shard::Record;

/// The answer of one disk.
pub(super) enum Seen {
    Absent,
    Damaged,
    /// A shard, with its file if that was asked for.
    Shard(Arc<Record>, Option<Arc<DiskFile>>),
}

/// The answers of the disks about one key.
pub(super) struct Survey {
    pub(super) geometry: Geometry,
    pub(super) answers: Vec<(Arc<Disk>, Seen)>,
}

/// The state of a key.
pub(super) enum Verdict {
    /// No disk has a shard. As many as may fail can have a damaged file, which was a tombstone or
    /// the beginning of an interrupted commit.
    Absent,
    /// The latest version is a tombstone.
    Removed(Arc<Record>),
    /// The latest version has enough shards.
    Present(Arc<Record>),
    /// So many disks know nothing of the key that the few shards are no object. A disk that was
    /// restored from an old image has those.
    Stray,
    /// The latest version is unknown, or has too few shards. An older one is never used.
    Lost,
}

impl Seen {
    /// Examines the shard of `key`, or else its tombstone that was set aside.
    fn of(disk: &Arc<Disk>, key: &str, keeps_file: bool) -> io::Result<Self> {
        match Self::at(disk, &disk.shard_path(key), key, keeps_file)? {
            Self::Absent => Self::at(disk, &disk.tombstone_path(key), key, keeps_file),
            seen => Ok(seen),
        }
    }

    /// Examines the shard of `key` at `path`. The caller has to check that the disk is present.
    pub(super) fn at(
        disk: &Arc<Disk>,
        path: &Path,
        key: &str,
        keeps_file: bool,
    ) -> io::Result<Self> {
        match File::open(path).and_then(|file| Ok((read_record(&file)?, file))) {
            Ok((Some(record), file))
                if record.key == key && record.place as usize == disk.place =>
            {
                Ok(Self::Shard(
                    Arc::new(record),
                    keeps_file.then(|| DiskFile::new(disk, file)),
                ))
            }
            Ok(_) => Ok(Self::Damaged),
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOENT | Errno::NAMETOOLONG) => Ok(Self::Absent),
                // These are faults of the process, and must not make an object seem lost.
                Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::ACCESS) => Err(error),
                _ => Ok(Self::Damaged),
            },
        }
    }

    pub(super) fn record(&self) -> Option<&Arc<Record>> {
        match self {
            Self::Shard(record, _) => Some(record),
            Self::Absent | Self::Damaged => None,
        }
    }

    pub(super) fn has(&self, version: &Record) -> bool {
        self.record()
            .is_some_and(|own| own.order() == version.order())
    }
}

impl Survey {
    /// Returns the latest version that any disk has committed.
    pub(super) fn latest(&self) -> Option<&Arc<Record>> {
        self.answers
            .iter()
            .filter_map(|(_, seen)| seen.record())
            .max_by_key(|record| record.order())
    }

    /// Reports whether every place has answered.
    pub(super) fn is_complete(&self) -> bool {
        self.answers.len() == self.geometry.disks()
    }

    /// Reports whether the latest version is on so many disks that the verdict needs no lock.
    pub(super) fn is_settled(&self) -> bool {
        let enough = self.geometry.write_quorum().min(self.answers.len());
        self.latest()
            .is_none_or(|latest| self.count(|_, seen| seen.has(latest)) >= enough)
    }

    pub(super) fn verdict(&self) -> Verdict {
        let absent = self.count(|disk, seen| matches!(seen, Seen::Absent) && !disk.is_rebuilding);
        if absent + self.count(|_, seen| seen.record().is_some()) < self.geometry.witnesses() {
            return Verdict::Lost;
        }
        match self.latest() {
            None if self.count(|_, seen| matches!(seen, Seen::Damaged)) <= self.geometry.parity => {
                Verdict::Absent
            }
            None => Verdict::Lost,
            Some(latest) if latest.removed => Verdict::Removed(Arc::clone(latest)),
            Some(latest) if self.count(|_, seen| seen.has(latest)) >= self.geometry.data => {
                Verdict::Present(Arc::clone(latest))
            }
            Some(_) if absent >= self.geometry.write_quorum() => Verdict::Stray,
            Some(_) => Verdict::Lost,
        }
    }

    /// Returns the object at the key, if there is one.
    pub(super) fn object(&self) -> Result<Option<Arc<Record>>, Fault> {
        match self.verdict() {
            Verdict::Present(record) => Ok(Some(record)),
            Verdict::Absent | Verdict::Removed(_) | Verdict::Stray => Ok(None),
            Verdict::Lost => Err(Fault::Lost),
        }
    }

    /// Returns the open shards of `version`, by place.
    pub(super) fn files(&self, version: &Record) -> Vec<Arc<DiskFile>> {
        let file = |(_, seen): &(_, Seen)| match seen {
            Seen::Shard(_, file) if seen.has(version) => file.clone(),
            _ => None,
        };
        self.answers.iter().filter_map(file).collect()
    }

    /// Returns the disks whose answers pass `test`.
    pub(super) fn disks(&self, test: impl Fn(&Disk, &Seen) -> bool) -> Vec<Arc<Disk>> {
        let passed = self.answers.iter().filter(|(disk, seen)| test(disk, seen));
        passed.map(|(disk, _)| Arc::clone(disk)).collect()
    }

    fn count(&self, test: impl Fn(&Disk, &Seen) -> bool) -> usize {
        self.answers
            .iter()
            .filter(|(disk, seen)| test(disk, seen))
            .count()
    }
}

impl ErasureStore {
    /// Returns the state of `key`. Takes its lock only if the disks disagree.
    pub(super) async fn look_up(&self, key: &str, keeps_files: bool) -> Result<Survey, Fault> {
        let mut survey = self.survey(key, keeps_files).await?;
        if survey.is_settled() {
            if keeps_files {
                // The version is certain, but its committed shards may have bad pages.
                self.add_staged(&mut survey, true).await;
            }
            return Ok(survey);
        }
        // A reader goes on without a majority, so that read-only disks are enough for it.
        let lock = self.lock(key, 0).await?;
        let survey = self.settle(key, &lock, keeps_files).await;
        self.unlock(&lock.files).await;
        survey
    }

    /// Returns the state of `key`, after finishing a commit that was interrupted. One committed
    /// shard proves that a quorum has staged the others.
    pub(super) async fn settle(
        &self,
        key: &str,
        lock: &KeyLock<'_>,
        keeps_files: bool,
    ) -> Result<Survey, Fault> {
        let mut survey = self.survey(key, keeps_files).await?;
        let staged = self.add_staged(&mut survey, keeps_files).await;
        let may_commit =
            !self.settings.read_only && lock.files.len() >= self.geometry.write_quorum();
        if let Some(latest) = survey.latest().filter(|_| may_commit) {
            self.commit(lock, &staged, latest.id, key, 0).await;
        }
        Ok(survey)
    }

    /// Adds the shards of the latest version that are still staged. Returns their disks.
    async fn add_staged(&self, survey: &mut Survey, keeps_files: bool) -> Vec<Arc<Disk>> {
        let Some(latest) = survey.latest().cloned() else {
            return Vec::new();
        };
        let lacking = survey.disks(|_, seen| !seen.has(&latest));
        let staged = move |disk: &Arc<Disk>| {
            let seen = Seen::at(
                disk,
                &disk.path_of(STAGING, latest.id),
                &latest.key,
                keeps_files,
            )?;
            Ok(seen.has(&latest).then_some(seen))
        };
        let mut found = Vec::new();
        for (disk, seen) in self.reading(0).each(&lacking, staged).await.done {
            let answer = survey
                .answers
                .iter_mut()
                .find(|(own, _)| own.place == disk.place);
            if let Some((answer, seen)) = answer.zip(seen) {
                answer.1 = seen;
                found.push(disk);
            }
        }
        found
    }

    pub(super) async fn survey(&self, key: &str, keeps_files: bool) -> Result<Survey, Fault> {
        let mut surveys = self.survey_all(vec![key.to_owned()], keeps_files).await?;
        Ok(surveys.remove(0))
    }

    /// Asks about several keys with one call on each disk.
    pub(super) async fn survey_all(
        &self,
        keys: Vec<String>,
        keeps_files: bool,
    ) -> Result<Vec<Survey>, Fault> {
        let keys = Arc::<[String]>::from(keys);
        let survey = |members| self.survey_on(members, Arc::clone(&keys), keeps_files);
        let is_lost = |survey: &Survey| matches!(survey.verdict(), Verdict::Lost);
        self.with_members(survey, |surveys| surveys.iter().any(is_lost))
            .await
    }

    async fn survey_on(
        &self,
        members: Arc<Members>,
        keys: Arc<[String]>,
        keeps_files: bool,
    ) -> Result<Vec<Survey>, Fault> {
        let mut surveys = Vec::new();
        surveys.resize_with(keys.len(), || Survey {
            geometry: self.geometry,
            answers: Vec::new(),
        });
        let examine = move |disk: &Arc<Disk>| {
            let seen = keys.iter().map(|key| Seen::of(disk, key, keeps_files));
            let seen: Vec<_> = seen.collect::<io::Result<_>>()?;
            if seen.iter().any(|seen| seen.record().is_none()) {
                disk.check_present()?;
            }
            Ok(seen)
        };
        let answers = self
            .reading(self.geometry.data)
            .each(&members.disks, examine)
            .await;
        for (disk, all) in answers.enough()?.done {
            for (survey, seen) in surveys.iter_mut().zip(all) {
                survey.answers.push((Arc::clone(&disk), seen));
            }
        }
        Ok(surveys)
    }
}
