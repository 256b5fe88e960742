//! The files of the store. Some never change, others are replaced again and again.
//!
//! The content follows from group, number and version of a file. So any piece of a file shows whether it is right, and
//! no two versions can be confused.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};

use crate::workload::content::SeededContent;

/// Number of bytes at the beginning of a file that identify its version.
const IDENTIFYING: usize = 8;

/// Files of one directory, which have the same size.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileGroup {
    pub(super) dir: &'static str,
    pub(super) count: u64,
    /// Size of each file in bytes.
    pub(super) size: u64,
}

pub(super) const LARGE: FileGroup = FileGroup {
    dir: "large",
    count: 8,
    size: 24 << 20,
};
pub(super) const SMALL: FileGroup = FileGroup {
    dir: "small",
    count: 300,
    size: 40 << 10,
};
pub(super) const CHANGING: FileGroup = FileGroup {
    dir: "changing",
    count: 6,
    size: 3 << 20,
};

/// A local directory that serves as the store.
#[derive(Debug)]
pub(super) struct SoakStore {
    root: PathBuf,
    /// Version of each changing file. It is increased just before the file is replaced.
    versions: Vec<AtomicU64>,
}

impl SoakStore {
    /// Writes all files below `root`.
    ///
    /// # Errors
    /// If there is no room for them.
    pub(super) fn write(root: &Path) -> Result<Self> {
        let store = Self {
            root: root.to_owned(),
            versions: (0..CHANGING.count).map(|_| AtomicU64::new(0)).collect(),
        };
        for group in [LARGE, SMALL, CHANGING] {
            let dir = root.join(group.dir);
            fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
            for number in 0..group.count {
                let path = dir.join(file_name(number));
                write_version(&path, group, number, 0)
                    .with_context(|| format!("cannot write {}", path.display()))?;
            }
        }
        Ok(store)
    }

    /// Replaces the changing file `number` by its next version, atomically.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(super) fn replace(&self, number: u64) -> Result<()> {
        // The version is raised before the file changes, so that no reader finds a newer one than
        // this.
        let version = self.versions[number as usize].fetch_add(1, Ordering::SeqCst) + 1;
        let path = self.root.join(CHANGING.dir).join(file_name(number));
        // Outside of the store, so that no listing contains it.
        let aside = self.root.with_extension("aside");
        write_version(&aside, CHANGING, number, version)
            .and_then(|()| fs::rename(&aside, &path))
            .with_context(|| format!("cannot replace {}", path.display()))
    }

    /// Returns the latest version of the changing file `number`.
    pub(super) fn version(&self, number: u64) -> u64 {
        self.versions[number as usize].load(Ordering::SeqCst)
    }
}

/// Writes version `version` of file `number` to `path`.
fn write_version(path: &Path, group: FileGroup, number: u64, version: u64) -> io::Result<()> {
    let bytes = content(group, number, version).bytes(0, group.size as usize);
    fs::write(path, bytes)
}

/// Returns the name of file `number` in its directory.
pub(super) fn file_name(number: u64) -> String {
    format!("f{number:04}")
}

/// Returns the content of version `version` of file `number`. Versions of files that never change are 0.
pub(super) const fn content(group: FileGroup, number: u64, version: u64) -> SeededContent {
    let seed = group.size ^ number << 48 ^ version << 32;
    SeededContent::new(seed, group.size)
}

/// Returns the version of a changing file whose first bytes are those of `found`, or `None` if it is none of
/// `candidates`.
pub(super) fn version_of(
    group: FileGroup,
    number: u64,
    found: &[u8],
    candidates: RangeInclusive<u64>,
) -> Option<u64> {
    let first = found.get(..IDENTIFYING)?;
    let is_right = |version: &u64| content(group, number, *version).bytes(0, IDENTIFYING) == first;
    candidates.rev().find(is_right)
}

/// Compares a listing, given as names and lengths, with the directory of `group`. Returns a message for each name that
/// is missing, repeated, unknown, or of another length.
pub(super) fn listing_differences(group: FileGroup, found: &[(String, u64)]) -> Vec<String> {
    let mut times: BTreeMap<String, u64> = (0..group.count).map(|n| (file_name(n), 0)).collect();
    let mut differences = Vec::new();
    for (name, len) in found {
        match times.get_mut(name) {
            None => differences.push(format!("{name} does not exist")),
            Some(times) => *times += 1,
        }
        if *len != group.size {
            differences.push(format!("{name} has {len} bytes, not {}", group.size));
        }
    }
    let counted = times.into_iter().filter(|(_, times)| *times != 1);
    differences.extend(counted.map(|(name, times)| match times {
        0 => format!("{name} is missing"),
        times => format!("{name} is listed {times} times"),
    }));
    differences
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: FileGroup = FileGroup {
        dir: "group",
        count: 1,
        size: 4096,
    };

    #[test]
    fn a_version_is_recognised_by_its_first_bytes_and_differs_from_all_others() {
        let found = content(GROUP, 3, 7).bytes(0, 4096);
        assert_eq!(version_of(GROUP, 3, &found, 0..=9), Some(7));
        assert_eq!(version_of(GROUP, 3, &found, 0..=6), None);
        assert_eq!(version_of(GROUP, 3, &found[..5], 0..=9), None);
        for (number, version) in [(3, 6), (2, 7)] {
            assert!(content(GROUP, number, version).mismatches(0, &found) > 4000);
        }
    }

    #[test]
    fn missing_repeated_unknown_and_short_files_of_a_listing_are_reported() {
        let group = FileGroup { count: 3, ..GROUP };
        let listing = |found: &[(u64, u64)]| {
            let found: Vec<_> = found.iter().map(|(n, len)| (file_name(*n), *len)).collect();
            listing_differences(group, &found)
        };
        let right = listing(&[(2, 4096), (0, 4096), (1, 4096)]);
        assert_eq!(right, Vec::<String>::new());
        let wrong = listing(&[(0, 4096), (2, 0), (0, 4096), (7, 4096)]);
        let expected = [
            "f0002 has 0 bytes, not 4096",
            "f0007 does not exist",
            "f0000 is listed 2 times",
            "f0001 is missing",
        ];
        assert_eq!(wrong, expected);
    }
}
