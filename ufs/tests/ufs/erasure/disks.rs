//! A store on temporary directories, and the ways in which its disks fail.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use millpond_proto::ErrorKind;
use millpond_ufs::erasure::{CheckMode, ErasureStore, Progress};
use millpond_ufs::{Attributes, Condition, Ufs, UfsContext, UfsError, open, read_to_bytes};
use rand::prelude::*;

use super::super::support::text_map;

pub(crate) const URI: &str = "ec://pond";

pub(crate) struct Disks {
    pub(crate) dir: tempfile::TempDir,
    /// By place.
    pub(crate) paths: Vec<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    /// The mount point is empty, until [`Disks::bring_back`].
    Unmounted,
    /// The disk is a new one.
    Wiped,
    /// One bit of each file has changed.
    Flipped,
    /// Each file has lost its end.
    Truncated,
    /// All files are gone, but not the directories.
    Unlinked,
}

impl Damage {
    pub(crate) const ALL: [Self; 5] = [
        Self::Unmounted,
        Self::Wiped,
        Self::Flipped,
        Self::Truncated,
        Self::Unlinked,
    ];
}

impl Disks {
    pub(crate) fn empty(count: usize) -> Self {
        // In memory, thousands of syncs take no time.
        let dir = tempfile::tempdir_in("/dev/shm").ok().filter(|dir| {
            rustix::fs::statvfs(dir.path())
                .is_ok_and(|stats| stats.f_bavail * stats.f_frsize > 1 << 30)
        });
        let dir = dir.unwrap_or_else(|| tempfile::tempdir().unwrap());
        let paths: Vec<_> = (0..count)
            .map(|place| dir.path().join(format!("d{place:02}")))
            .collect();
        paths.iter().try_for_each(fs::create_dir).unwrap();
        Self { dir, paths }
    }

    pub(crate) async fn formatted(data: usize, parity: usize) -> Self {
        let disks = Self::empty(data + parity);
        disks.format(parity).await.unwrap();
        disks
    }

    pub(crate) async fn format(&self, parity: usize) -> Result<Vec<String>, UfsError> {
        ErasureStore::format(URI, &self.options(), parity, &UfsContext::detached()).await
    }

    /// Returns options without background healing, which would hide what a test is about.
    pub(crate) fn options(&self) -> BTreeMap<String, String> {
        let paths: Vec<_> = self
            .paths
            .iter()
            .map(|path| path.to_str().unwrap())
            .collect();
        text_map(&[("disks", &paths.join(",")), ("heal", "false")])
    }

    pub(crate) async fn store(&self) -> Arc<ErasureStore> {
        ErasureStore::open(URI, &self.options(), &UfsContext::detached())
            .await
            .unwrap()
    }

    pub(crate) async fn ufs(&self) -> Arc<dyn Ufs> {
        self.open(&[]).await.unwrap()
    }

    pub(crate) async fn open(&self, extra: &[(&str, &str)]) -> Result<Arc<dyn Ufs>, UfsError> {
        let mut options = self.options();
        options.extend(text_map(extra));
        open(URI, &options, UfsContext::detached()).await
    }

    pub(crate) async fn check(&self, mode: CheckMode) -> Progress {
        self.store()
            .await
            .check(mode, &mut |_, _| {})
            .await
            .unwrap()
    }

    /// Brings back or replaces all disks, repairs the store, and asserts that no shard is bad.
    pub(crate) async fn restore(&self) -> Progress {
        self.bring_back();
        let store = self.store().await;
        store.replace(&self.paths).await.unwrap();
        self.check(CheckMode::Repair).await;
        let (found, status) = (self.check(CheckMode::Verify).await, store.status().await);
        assert_eq!((found.bad_shards, found.most_lacking), (0, 0));
        assert_eq!(
            status.tolerated_failures, status.parity as i64,
            "{status:?}"
        );
        found
    }

    pub(crate) fn unmount(&self, place: usize) {
        let path = &self.paths[place];
        fs::rename(path, path.with_extension("away")).unwrap();
        fs::create_dir(path).unwrap();
    }

    /// Mounts the unmounted disks again. Fails if something was written to their mount points.
    pub(crate) fn bring_back(&self) {
        for path in self
            .paths
            .iter()
            .filter(|path| path.with_extension("away").exists())
        {
            fs::rename(path.with_extension("away"), path).unwrap();
        }
    }

    pub(crate) fn damage(&self, place: usize, damage: Damage, random: &mut StdRng) {
        let path = &self.paths[place];
        if matches!(damage, Damage::Unmounted | Damage::Wiped) {
            self.unmount(place);
        }
        if damage == Damage::Wiped {
            fs::rename(
                path.with_extension("away"),
                path.with_extension(random.next_u32().to_string()),
            )
            .unwrap();
        }
        for file in files_below(path) {
            let mut bytes = fs::read(&file).unwrap_or_default();
            if bytes.is_empty() {
                continue;
            }
            let at = random.random_range(0..bytes.len());
            bytes[at] ^= 1;
            match damage {
                Damage::Flipped => fs::write(file, bytes).unwrap(),
                Damage::Truncated => fs::write(file, &bytes[..at]).unwrap(),
                _ => fs::remove_file(file).unwrap(),
            }
        }
    }

    /// Returns the shard files on the disk `place`.
    pub(crate) fn shards(&self, place: usize) -> Vec<PathBuf> {
        let mut files = files_below(&self.paths[place]);
        files.retain(|file| {
            ["/objects/", "/tombstones/"]
                .iter()
                .any(|tree| file.to_str().unwrap().contains(tree))
        });
        files
    }
}

pub(crate) fn files_below(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = path.read_dir() else {
        return vec![path.to_owned()];
    };
    let mut files: Vec<_> = entries
        .flat_map(|entry| files_below(&entry.unwrap().path()))
        .collect();
    files.sort();
    files
}

/// Returns all ways to choose `count` of `disks` places.
pub(crate) fn choices(disks: usize, count: usize) -> impl Iterator<Item = Vec<usize>> {
    let masks = (0_u32..1 << disks).filter(move |mask| mask.count_ones() as usize == count);
    masks.map(move |mask| (0..disks).filter(|place| mask >> place & 1 == 1).collect())
}

pub(crate) fn content(seed: u64, len: usize) -> Bytes {
    millpond_s3_fixture::pattern(seed, 0, len)
}

pub(crate) async fn put(ufs: &dyn Ufs, path: &str, data: &Bytes) -> Result<(), UfsError> {
    ufs.put(path, data.clone(), &Attributes::default(), &Condition::Any)
        .await
        .map(drop)
}

/// Returns the content of the file at `path`, or `None` if there is none.
pub(crate) async fn get(ufs: &dyn Ufs, path: &str) -> Result<Option<Bytes>, UfsError> {
    match ufs.stat(path).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
        Ok(file) => read_to_bytes(ufs, path, &file.version.unwrap(), 0..file.size)
            .await
            .map(Some),
    }
}

pub(crate) async fn assert_has(ufs: &dyn Ufs, path: &str, data: &Bytes) {
    assert!(
        get(ufs, path).await.unwrap().as_ref() == Some(data),
        "wrong bytes in {path}"
    );
}

pub(crate) async fn root_names(ufs: &dyn Ufs) -> Vec<String> {
    let entries = ufs.list("").try_concat().await.unwrap();
    entries.into_iter().map(|entry| entry.name).collect()
}
