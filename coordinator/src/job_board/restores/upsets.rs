//! Counts the events after which a file may no longer be kept under another of its paths.
//!
//! Nodes know a file with several paths by only one of them, so a pinned load of another path does
//! not see its loss. That load has to look again after each such event.

use std::collections::{BTreeSet, HashMap};

use millpond_proto::{Epoch, MountId, MountPath};

use super::{Counts, Round};

/// The last round, as far as it has kept files, and the number of upsets up to it.
#[derive(Debug, Default)]
pub(super) struct Upsets {
    count: u64,
    epoch: Option<Epoch>,
    pins: BTreeSet<MountPath>,
    mounts: BTreeSet<MountId>,
    /// The last count of each pinned load.
    bytes: HashMap<MountPath, u64>,
}

impl Upsets {
    /// Compares this round with the last one, and returns the number of upsets so far. An upset is a
    /// new ring, the end of a pin or of a mount, or a pinned load of which nodes count less.
    pub(super) fn note(&mut self, cluster: &Round<'_>, counts: Option<&Counts>) -> u64 {
        let Round { table, view, .. } = *cluster;
        let mounts = view.mounts.iter().map(|mount| mount.id).collect();
        let mut is_upset = self.epoch != Some(view.epoch)
            || !self.pins.is_subset(&table.pins)
            || !self.mounts.is_subset(&mounts);
        self.epoch = Some(view.epoch);
        self.mounts = mounts;
        if self.pins != table.pins {
            self.pins.clone_from(&table.pins);
        }
        let loads = &table.loads.by_path;
        self.bytes.retain(|path, _| loads.contains_key(path));
        for (path, order) in loads {
            if let Some(bytes) = counts.and_then(|it| it.of(order)) {
                let before = self.bytes.insert(path.clone(), bytes);
                is_upset |= before.is_some_and(|before| bytes < before);
            }
        }
        self.count += u64::from(is_upset);
        self.count
    }
}
