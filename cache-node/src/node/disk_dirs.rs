//! Prepares the directories of the disk tier and decides how much each may hold.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use millpond_store::is_full;
use tracing::{info, warn};

use millpond_process::{Size, UsageError};
use millpond_proto::error::error_chain;
use millpond_proto::mountinfo;

use crate::config::{NodeConfig, default_disk_capacity};
use crate::error::NodeError;

/// Smallest disk tier that a node uses by default.
const MIN_DEFAULT_CAPACITY: Size = Size::mib(64);

/// A directory of the disk tier with its limit in bytes.
pub(super) type DiskTierDir = (PathBuf, u64);

/// Most entries of a directory that a start looks at for its default capacity. With more, all that
/// the file system holds counts as cached, and the capacity is at most that of the last start.
const MAX_COUNTED_ENTRIES: u32 = 12_000;

/// The extended attribute of a directory that has its last capacity, as eight bytes.
const CAPACITY_ATTRIBUTE: &str = "user.millpond.capacity";

/// Creates the directories of the disk tier and checks that they can be written. Returns them with their limits. The
/// result is empty if there is no disk tier. With a `reserve` in percent, the default limit is all other space.
///
/// # Errors
/// Fails when no directory can be written, a configured capacity exceeds the file system, or two directories share a
/// file system without a configured capacity or reserve.
pub(super) fn prepare(
    config: &NodeConfig,
    reserve: Option<u8>,
) -> anyhow::Result<Vec<DiskTierDir>> {
    let mut devices: Vec<(u64, &Path)> = Vec::new();
    let mut disks = Vec::new();
    let mut first_error = None;
    for dir in &config.disks {
        let created = create_writable(dir)
            .and_then(|()| fs::metadata(dir).map_err(NodeError::io(dir, "look at the directory")));
        let device = match created {
            Ok(metadata) => metadata.dev(),
            Err(error) => {
                let cause = error_chain(&error);
                warn!(dir = %dir.display(), %cause, "a directory of the disk tier cannot be used and is left out");
                if !matches!(&error, NodeError::Io { source, .. } if is_full(source)) {
                    first_error.get_or_insert(error);
                }
                continue;
            }
        };
        if let Some((_, other)) = devices.iter().find(|(dev, _)| *dev == device) {
            let same = format!(
                "{} and {} are on one file system: two are no faster and no safer than one",
                other.display(),
                dir.display()
            );
            // Hosts of one fleet have the same settings, and not all have every disk.
            if config.disk_capacity.is_none() && reserve.is_some() {
                warn!("{same}, so the second is left out");
                continue;
            }
            // By default each of the two would take half of the same free space.
            if config.disk_capacity.is_none() {
                let advice = "leave one out of --disk, or say what each may hold with \
                              --disk-capacity";
                return Err(UsageError::new(format!("{same}; {advice}")).into());
            }
            warn!("{same}");
        }
        devices.push((device, dir));
        // A path at which no disk is mounted is created on the boot disk.
        if let Some(name) = device_name(device) {
            info!(dir = %dir.display(), device = name, "a directory of the disk tier");
        }
        if let Some(capacity) = dir_capacity(dir, config.disk_capacity, reserve)? {
            // Without it the next default is only larger, and the tier gives way by itself.
            let flags = rustix::fs::XattrFlags::empty();
            let _ = rustix::fs::setxattr(dir, CAPACITY_ATTRIBUTE, &capacity.to_le_bytes(), flags);
            disks.push((dir.clone(), capacity));
        }
    }
    match first_error {
        // One broken disk of several does not keep the node from starting.
        Some(error) if devices.is_empty() => Err(error.into()),
        _ => Ok(disks),
    }
}

/// Returns the name under which the file system of `device` is mounted, such as `/dev/nvme1n1`.
fn device_name(device: u64) -> Option<String> {
    let numbers = (rustix::fs::major(device), rustix::fs::minor(device));
    let list = fs::read("/proc/self/mountinfo").ok()?;
    let mount = mountinfo::parse(&list).find(|mount| mount.device == numbers);
    mount.map(|mount| mount.source)
}

/// Creates a directory if it does not exist, and checks that files can be written and deleted in it.
fn create_writable(dir: &Path) -> Result<(), NodeError> {
    fs::create_dir_all(dir).map_err(NodeError::io(dir, "create the directory of the disk tier"))?;
    let probe = dir.join(".probe");
    match fs::write(&probe, b"x") {
        // A full disk works: its blocks are served, and evicted for new ones.
        Err(error) if is_full(&error) => {
            let _ = fs::remove_file(&probe);
            return Ok(());
        }
        written => written.map_err(NodeError::io(
            dir,
            "write to the directory of the disk tier",
        ))?,
    }
    fs::remove_file(&probe).map_err(NodeError::io(
        dir,
        "delete in the directory of the disk tier",
    ))
}

/// Returns the limit of one directory in bytes: `configured`, or else a default that depends on the free space. Returns
/// `None` if the disk is too full for a default disk tier.
fn dir_capacity(
    dir: &Path,
    configured: Option<Size>,
    reserve: Option<u8>,
) -> anyhow::Result<Option<u64>> {
    let space = rustix::fs::statvfs(dir)
        .map_err(|errno| NodeError::io(dir, "ask for the free space of")(errno.into()))?;
    let total = space.f_blocks.saturating_mul(space.f_frsize);
    if let Some(capacity) = configured {
        if capacity.0 > total {
            let usage = UsageError::new(format!(
                "disk capacity of {capacity} is more than the file system of {} has ({}MiB); \
                 lower --disk-capacity or name another --disk",
                dir.display(),
                total >> 20
            ));
            return Err(usage.into());
        }
        return Ok(Some(capacity.0));
    }
    // Without the blocks that the file system reserves for root.
    let free = space.f_bavail.saturating_mul(space.f_frsize);
    if let Some(percent) = reserve {
        // The most that it can be. The tier follows the free space below that.
        return Ok(Some(
            beside_reserve(total, total, percent).max(MIN_DEFAULT_CAPACITY.0),
        ));
    }
    let mut entries_left = MAX_COUNTED_ENTRIES;
    let counted = file_bytes(dir, &mut entries_left);
    let capacity = default_capacity(total, free, counted, last_capacity(dir));
    if capacity.is_none() {
        warn!(dir = %dir.display(), free_bytes = free, "no disk tier here: the disk is almost full");
    }
    Ok(capacity)
}

/// Returns the default limit on a file system of `total` bytes, or `None` if it is too full.
/// `counted` is the size of the tier, unless it has too many files, and `last` its former limit.
fn default_capacity(total: u64, free: u64, counted: Option<u64>, last: Option<u64>) -> Option<u64> {
    // The tier's own blocks count as free space. Otherwise the default would shrink with each restart.
    let cached = counted.unwrap_or_else(|| total.saturating_sub(free));
    // Nor do they go because others have filled the disk: the tier gives way by itself.
    let capacity = default_disk_capacity(free.max(cached), cached);
    if capacity < MIN_DEFAULT_CAPACITY && cached == 0 {
        return None;
    }
    let limit = match (counted, last) {
        // The free space alone may allow more than before.
        (None, Some(last)) => last.max(free / 2),
        _ => u64::MAX,
    };
    Some(capacity.0.min(limit).max(MIN_DEFAULT_CAPACITY.0))
}

/// Returns the bytes that an empty tier in `dir` can take now, while `percent` of its file system stay free.
pub(super) fn room_beside_reserve(dir: &Path, percent: u8) -> u64 {
    rustix::fs::statvfs(dir).map_or(0, |space| {
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        beside_reserve(bytes(space.f_bavail), bytes(space.f_blocks), percent)
    })
}

/// Returns `free` without `percent` of `total`, in whole mebibytes.
fn beside_reserve(free: u64, total: u64, percent: u8) -> u64 {
    free.saturating_sub(total / 100 * u64::from(percent)) >> 20 << 20
}

fn last_capacity(dir: &Path) -> Option<u64> {
    let mut bytes = [0; 8];
    let len = rustix::fs::getxattr(dir, CAPACITY_ATTRIBUTE, &mut bytes[..]).ok()?;
    (len == bytes.len()).then_some(u64::from_le_bytes(bytes))
}

/// Returns the total size of all files below `dir` in bytes. Ignores what cannot be read.
/// Returns `None` if there are more than `entries_left`.
fn file_bytes(dir: &Path, entries_left: &mut u32) -> Option<u64> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| {
            *entries_left = entries_left.checked_sub(1)?;
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => file_bytes(&entry.path(), entries_left),
                Ok(metadata) => Some(metadata.len()),
                Err(_) => Some(0),
            }
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeSettings;

    /// Returns a configuration with one directory.
    fn config(disk: &Path, capacity: Option<Size>) -> NodeConfig {
        NodeSettings {
            join: vec!["c".to_owned()],
            disk: vec![disk.to_owned()],
            disk_capacity: capacity,
            ..NodeSettings::default()
        }
        .validate()
        .unwrap()
    }

    #[test]
    fn a_directory_that_cannot_be_created_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let below = file.path().join("blocks");
        let error = prepare(&config(&below, None), None)
            .unwrap_err()
            .to_string();
        assert!(error.contains(&below.display().to_string()), "{error}");
    }

    #[test]
    fn one_unusable_directory_of_several_is_left_out() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(&file.path().join("blocks"), Some(Size::mib(64)));
        config.disks.push(dir.path().join("b"));
        let expected = (dir.path().join("b"), Size::mib(64).bytes());
        assert_eq!(prepare(&config, None).unwrap(), [expected]);
    }

    #[test]
    fn a_capacity_above_that_of_the_disk_is_a_usage_error() {
        let dir = tempfile::tempdir().unwrap();
        let much = Size::gib(1 << 30);
        let error = prepare(&config(dir.path(), Some(much)), None).unwrap_err();
        assert!(error.is::<UsageError>() && error.to_string().contains("--disk-capacity"));
    }

    #[test]
    fn two_directories_on_one_file_system_need_a_capacity() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(&dir.path().join("a"), None);
        config.disks.push(dir.path().join("b"));
        let error = prepare(&config, None).unwrap_err();
        assert!(
            error.is::<UsageError>() && error.to_string().contains("--disk"),
            "{error}"
        );
        assert_eq!(prepare(&config, Some(20)).unwrap().len(), 1);
        let disks = config.disks;
        let mut config = self::config(&disks[0], Some(Size::mib(64)));
        config.disks = disks;
        assert_eq!(prepare(&config, None).unwrap().len(), 2);
    }

    #[test]
    fn the_device_of_a_directory_has_a_name() {
        let device = fs::metadata("/proc").unwrap().dev();
        assert_eq!(device_name(device).as_deref(), Some("proc"));
    }

    #[test]
    fn files_are_counted_at_any_depth() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/b")).unwrap();
        fs::write(dir.path().join("a/b/c"), [0; 300]).unwrap();
        fs::write(dir.path().join("d"), [0; 7]).unwrap();
        assert!(file_bytes(dir.path(), &mut 100) >= Some(307));
        assert_eq!(file_bytes(dir.path(), &mut 1), None);
    }

    #[test]
    fn a_tier_with_too_many_files_to_count_keeps_its_default_capacity() {
        let gib = |count: u64| count << 30;
        let first = default_capacity(gib(12), gib(4), Some(0), None);
        assert_eq!(first, Some(gib(2)));
        // The tier has filled up, and then others have taken the rest.
        for free in [gib(2), 0] {
            assert_eq!(default_capacity(gib(12), free, None, first), first);
            assert!(default_capacity(gib(12), free, None, None) >= first);
        }
        assert_eq!(default_capacity(gib(12), gib(8), None, first), Some(gib(4)));
    }
}
