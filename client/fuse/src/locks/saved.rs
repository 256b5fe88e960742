//! The locks in the shared records, from which the next process continues.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use millpond_client::{Record, RecordId, RecordKind, SharedRecords};
use millpond_proto::Lock;
use serde::{Deserialize, Serialize};

use super::{FileLocks, Keeper, Lease, LockedFile};

/// The locks of one file. Released programs read and write the fields in this order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedLocks {
    ino: u64,
    /// The number under which a volume has them.
    client: u64,
    locks: Vec<Lock>,
    /// Each owner with its handle.
    handles: Vec<(u64, u64)>,
    undecided: Vec<u64>,
    /// `None` for locks of this host, and zero for those of coordinators, which end with a process.
    lease_end: Option<Duration>,
}

impl SavedLocks {
    /// Returns the locks of `file`, and writes them to its record if there are `records`.
    pub(super) fn write(
        ino: u64,
        file: &mut LockedFile,
        records: Option<&Arc<SharedRecords>>,
    ) -> Self {
        let mut saved = Self {
            ino,
            locks: file.held.locks().to_vec(),
            handles: file.held.holders().collect(),
            undecided: file.held.undecided_owners().collect(),
            lease_end: file.lease.as_ref().map(|_| Duration::ZERO),
            client: 0,
        };
        if let Some(Lease::Volume(lease)) = &file.lease {
            saved.client = lease.client;
            saved.lease_end = Some(lease.time.end());
        }
        if let Some((first, path)) = saved.locks.first_mut().zip(file.keeper.path()) {
            first.path = path.to_owned();
        }
        if let Some(records) = records {
            let record = file.record.get_or_insert_with(|| records.empty_record());
            record.save(RecordKind::KeptLocks, &saved);
        }
        saved
    }

    /// Returns the locks that an earlier process has left. Fails if a record cannot be read.
    pub(crate) fn read_all(records: &SharedRecords) -> io::Result<Vec<(RecordId, Self)>> {
        let mut all = records.read_all(RecordKind::KeptLocks)?;
        // Releases up to 0.8.0 write one of these for each holder of a cluster lock.
        let holders = records.read_all::<(u64, u64, u64, String)>(RecordKind::Lock)?;
        for (id, (ino, owner, fh, _path)) in holders {
            let lost = Self {
                ino,
                handles: vec![(owner, fh)],
                lease_end: Some(Duration::ZERO),
                ..Self::default()
            };
            all.push((id, lost));
        }
        Ok(all)
    }

    pub(super) fn restore(&self, record: Option<Record>) -> LockedFile {
        LockedFile {
            keeper: self.lease_end.map_or(Keeper::Host, |_| Keeper::Volume),
            held: FileLocks::restore(&self.locks, &self.handles, &self.undecided),
            lease: self.lease_end.map(|end| Lease::of_volume(self.client, end)),
            record,
        }
    }

    pub(crate) const fn ino(&self) -> u64 {
        self.ino
    }

    pub(crate) fn handles(&self) -> impl Iterator<Item = u64> {
        self.handles.iter().map(|(_, fh)| *fh)
    }

    /// Returns the path by which the coordinators knew the file.
    pub(super) fn path(&self) -> Option<&str> {
        Some(&*self.locks.first()?.path).filter(|path| !path.is_empty())
    }
}
