//! Notices disks that were given to the node, and that its default capacity leaves mostly empty.

use std::path::Path;

use millpond_process::Size;

use crate::config::{DEFAULT_DISK_CAPACITY, NodeConfig};

/// Warns of each such disk, and returns their unused bytes.
pub(super) fn report(config: &NodeConfig) -> u64 {
    let mut all = 0;
    for dir in &config.disks {
        let space = rustix::fs::statvfs(dir);
        let free = space.map_or(0, |it| it.f_bavail.saturating_mul(it.f_frsize));
        if let Some(unused) = unused_bytes(config, dir, free) {
            all += unused;
            tracing::warn!(
                dir = %dir.display(),
                free = %Size::gib(free >> 30),
                "most of this disk is unused, because a node caches {DEFAULT_DISK_CAPACITY} by default: set --disk-capacity"
            );
        }
    }
    all
}

/// Returns the bytes that a full cache leaves of the `free` ones in `dir`, if they are the greater
/// part and nobody has chosen that.
fn unused_bytes(config: &NodeConfig, dir: &Path, free: u64) -> Option<u64> {
    let is_named = dir != config.data_dir.join("blocks");
    let unused = free.saturating_sub(DEFAULT_DISK_CAPACITY.0);
    (is_named && config.disk_capacity.is_none() && unused > free / 2).then_some(unused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeSettings;

    #[test]
    fn only_a_large_named_disk_without_a_capacity_counts_as_unused() {
        for (disk, disk_capacity, free_gib, unused_gib) in [
            (Some("/nvme"), None, 3500, Some(3480)),
            (Some("/nvme"), None, 30, None),
            (Some("/nvme"), Some(Size::gib(20)), 3500, None),
            (None, None, 3500, None),
        ] {
            let settings = NodeSettings {
                join: vec!["c".to_owned()],
                disk: Vec::from_iter(disk.map(Into::into)),
                disk_capacity,
                ..NodeSettings::default()
            };
            let config = settings.validate().unwrap();
            let unused = unused_bytes(&config, &config.disks[0], free_gib << 30);
            assert_eq!(unused.map(|bytes| bytes >> 30), unused_gib);
        }
    }
}
