//! Combines the log's record of one path with the store's answer about it.
//!
//! A shipped file keeps its version and time for as long as the log has its record, so programs
//! do not see it being shipped.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millpond_ufs::{Metadata, default_permissions};
use millpond_write_log::{Expected, Record, WriteLog, ancestors};

use super::WriteBackUfs;
use crate::details::{Amendment, is_same_content, stored_version};
use crate::shared_dir::parent_time;

/// The records of one path. They are read before the store is asked.
#[derive(Debug, Clone, Default)]
pub(super) struct Logged {
    /// The record that says what is there.
    pub(super) latest: Option<Arc<Record>>,
    /// The time of its file, if the store keeps only that of the upload.
    time: Option<SystemTime>,
    /// The time of its directory, while the shipping of members changes that in the store.
    dir_time: Option<SystemTime>,
    /// The later changes of attributes, the latest first.
    amendments: Vec<Arc<Record>>,
}

impl WriteBackUfs {
    pub(super) fn logged(&self, path: &str) -> Logged {
        let keeps_times = self.store.abilities().attributes;
        self.log.read(|log| Logged::of(log, path, keeps_times))
    }

    /// Returns `metadata` of a file that was just written to `path` as `stat` would.
    pub(super) fn shown(&self, path: &str, mut metadata: Metadata) -> Metadata {
        self.logged(path).show(&mut metadata);
        metadata
    }
}

impl Logged {
    pub(super) fn of(log: &WriteLog, path: &str, keeps_times: bool) -> Self {
        let latest = log.latest(path);
        let time = latest
            .filter(|_| !keeps_times)
            .and_then(|it| log.time_us(it));
        Self {
            latest: latest.cloned(),
            time: time.map(|us| SystemTime::UNIX_EPOCH + Duration::from_micros(us)),
            dir_time: None,
            amendments: log.amendments(path, u64::MAX).cloned().collect(),
        }
    }

    /// Takes the time of a shared directory from `member`, the last pending record that adds or
    /// removes one of its names, unless a later record sets the time.
    pub(super) fn follow_member(&mut self, log: &WriteLog, member: &Record) {
        let sets_time =
            |it: &&Arc<Record>| Amendment::of(it).is_ok_and(|it| it.change.mtime.is_some());
        let mut own = self.amendments.iter().filter(sets_time).chain(&self.latest);
        if own.all(|it| it.number < member.number) {
            self.dir_time = parent_time(log, member);
        }
    }

    /// Returns the record of the file with `metadata`, unless another program has written that.
    pub(super) fn record_of(&self, metadata: &Metadata) -> Option<&Arc<Record>> {
        let (record, version) = (self.latest.as_ref()?, metadata.version.as_ref()?);
        let content = record.content().filter(|it| it.size == metadata.size)?;
        let is_stored = stored_version(record).is_some_and(|it| is_same_content(it, version));
        (is_stored || *version == content.id.version()).then_some(record)
    }

    /// Reports whether the store has yet to get a change of attributes.
    pub(super) fn is_amended(&self) -> bool {
        self.amendments.first().is_some_and(|it| it.is_pending())
    }

    /// Returns the changes of attributes in their order: all, or those that the store lacks.
    pub(super) fn amendments(&self, with_shipped: bool) -> Vec<Amendment> {
        let records = self.amendments.iter().rev();
        let wanted = records.filter(|it| with_shipped || it.is_pending());
        wanted.filter_map(|it| Amendment::of(it).ok()).collect()
    }

    /// Turns `metadata` from the store, or from a pending record, into what programs see.
    pub(super) fn show(&self, metadata: &mut Metadata) {
        if let Some(record) = self.record_of(metadata) {
            metadata.mtime = self.time.or(metadata.mtime);
            if !record.is_direct {
                metadata.version = record.content().map(|content| content.id.version());
            }
        }
        for amendment in self.amendments(false) {
            amendment.apply(metadata);
        }
        if metadata.is_directory() {
            metadata.mtime = self.dir_time.or(metadata.mtime);
            if self.is_amended() {
                // Its marker will have a mode, and mounts show a time that was set only beside one.
                (metadata.mode).get_or_insert_with(|| default_permissions(metadata.kind));
            }
        }
    }
}

/// Reports whether a pending change of attributes keeps a directory at `path`. Its shipping makes a
/// marker, so the directory outlasts the keys below it that the log puts and deletes.
pub(crate) fn awaits_marker(log: &WriteLog, path: &str) -> bool {
    let amendments = || log.amendments(path, u64::MAX);
    let is_file = || {
        log.latest(path).is_some_and(|it| it.content().is_some())
            || amendments().any(|it| matches!(it.replaces, Expected::Version(_)))
    };
    amendments().next().is_some_and(|it| it.is_pending())
        && log.paths_below(path).next().is_some()
        && !is_file()
}

/// Returns the record that answers for `path` while the store is down. None does after a change in
/// the store itself that the log cannot describe, such as the rename of a directory above.
pub(super) fn last_known<'a>(log: &'a WriteLog, path: &str) -> Option<&'a Arc<Record>> {
    let record = log.latest(path).filter(|it| !it.is_unknown())?;
    let is_superseded = |dir: &str| {
        let mut later = log.history(dir).take_while(|it| it.number > record.number);
        later.any(|it| it.is_direct)
    };
    (record.is_pending() || !ancestors(path).any(is_superseded)).then_some(record)
}
