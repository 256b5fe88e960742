//! Snapshots of the files in the control directory. Each has an inode number until the kernel
//! forgets it.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use super::entry::FIRST_SNAPSHOT_INO;

/// The most snapshots that are kept. A kernel that still uses an older one gets ESTALE.
const MAX_SNAPSHOTS: usize = 64;
/// The most bytes of all snapshots.
const MAX_SNAPSHOT_BYTES: usize = 16 << 20;

/// Snapshots by inode number. Numbers are never reused.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    table: Mutex<SnapshotTable>,
}

/// The snapshots, and their total size.
#[derive(Debug, Default)]
struct SnapshotTable {
    /// Number of inode numbers used so far.
    issued: u64,
    bytes: usize,
    /// Content and mode by inode number.
    contents: BTreeMap<u64, (Bytes, u16)>,
}

impl Snapshots {
    /// Returns an empty table. Earlier processes of the mount have used `issued` inode numbers.
    pub(super) fn after(issued: u64) -> Self {
        let table = SnapshotTable {
            issued,
            ..SnapshotTable::default()
        };
        Self {
            table: Mutex::new(table),
        }
    }

    /// Stores `content` and returns its inode number. Drops the oldest snapshots if there are too
    /// many.
    pub(super) fn insert(&self, content: Bytes, mode: u16) -> u64 {
        let mut table = self.table.lock();
        let number = FIRST_SNAPSHOT_INO + table.issued;
        table.issued += 1;
        table.bytes += content.len();
        table.contents.insert(number, (content, mode));
        // The newest snapshot stays however large it is, because the kernel is about to read it.
        while table.contents.len() > MAX_SNAPSHOTS
            || (table.bytes > MAX_SNAPSHOT_BYTES && table.contents.len() > 1)
        {
            // Numbers ascend, so the first snapshot is the oldest.
            let Some((_, (gone, _))) = table.contents.pop_first() else {
                break;
            };
            table.bytes -= gone.len();
        }
        number
    }

    /// Returns the content and the permission bits of a snapshot.
    pub(super) fn get(&self, number: u64) -> Option<(Bytes, u16)> {
        self.table.lock().contents.get(&number).cloned()
    }

    /// Drops a snapshot. Called at the first `forget`, because the kernel looks each one up only
    /// once.
    pub(super) fn remove(&self, number: u64) {
        let mut table = self.table.lock();
        if let Some((gone, _)) = table.contents.remove(&number) {
            table.bytes -= gone.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_snapshots_are_dropped_beyond_the_limit() {
        let snapshots = Snapshots::default();
        let first = snapshots.insert(Bytes::from_static(b"abc"), 0o444);
        assert_eq!(snapshots.get(first), Some((Bytes::from("abc"), 0o444)));
        snapshots.remove(first);
        assert_eq!(snapshots.get(first), None);
        let numbers: Vec<_> = (0..1000)
            .map(|_| snapshots.insert(Bytes::from(vec![0; 1 << 20]), 0o400))
            .collect();
        assert!(!numbers.contains(&first));
        let table = snapshots.table.lock();
        assert!(
            table.bytes <= MAX_SNAPSHOT_BYTES && table.contents.len() == MAX_SNAPSHOT_BYTES >> 20
        );
    }
}
