//! Claims, checks and scans the cache directories of nodes and mounts.

use std::fmt;
use std::fs::{self, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use millpond_proto::ClusterId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::DiskError;
use crate::file::make_private;
use crate::lock::LockableFile;

/// The purpose of a cache directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirKind {
    /// A cache node's blocks, one file per block.
    Blocks,
    /// A mount's cached files, one sparse file per file version.
    Files,
}

/// A cache directory. It may not exist, or belong to somebody else, until it is claimed.
#[derive(Debug)]
pub struct CacheDir {
    path: PathBuf,
    kind: DirKind,
}

/// The exclusive lock on a cache directory. The system releases it when the process dies.
#[derive(Debug)]
pub struct DirLock {
    file: LockableFile,
    /// Device number of the file system that contains the directory.
    device: u64,
}

/// The state of a directory that this process has claimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimState {
    /// The directory still belongs to this process.
    Ours,
    /// The directory was removed. Its place is on the same file system, so it may be claimed again.
    Lost,
    /// Another file system is mounted at its place, or the original one was unmounted. Nothing may be written there.
    Replaced,
}

/// The content of the file that marks a directory as a cache.
#[derive(Debug, Serialize, Deserialize)]
struct Marker {
    format: u32,
    /// The cluster's id in hexadecimal; `None` for a standalone client.
    cluster: Option<String>,
}

const LOCK: &str = "lock";

/// The directory that `mkfs` creates at the root of a file system.
const LOST_AND_FOUND: &str = "lost+found";

/// The version of a directory's layout that this release reads and writes.
const FORMAT: u32 = 1;

/// Number of threads that scan a directory. They wait for the disk, so there may be more than CPUs.
const SCAN_THREADS: usize = 4;

impl DirKind {
    const ALL: [Self; 2] = [Self::Blocks, Self::Files];

    /// Returns the name of the marker file.
    const fn marker(self) -> &'static str {
        match self {
            Self::Blocks => "millpond-store.json",
            Self::Files => "millpond-cache.json",
        }
    }
}

impl fmt::Display for DirKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Blocks => "block directory",
            Self::Files => "cache directory",
        })
    }
}

impl CacheDir {
    /// Returns the cache directory at `path`, without accessing it.
    pub const fn new(path: PathBuf, kind: DirKind) -> Self {
        Self { path, kind }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the file that marks the directory as a cache. It is never empty once the directory is
    /// claimed.
    pub fn marker(&self) -> PathBuf {
        self.path.join(self.kind.marker())
    }

    /// Returns the subdirectory for ids that begin with the byte `first`.
    pub fn shard(&self, first: u8) -> PathBuf {
        self.path.join(format!("{first:02x}"))
    }

    /// Claims the directory for this process and `cluster`. A new or empty directory becomes a cache. One that contains
    /// anything else is left unchanged.
    ///
    /// # Errors
    /// - `Busy` if another process has locked the directory.
    /// - `Invalid` if it belongs to another cluster, has another format or purpose, or contains something else.
    /// - `Denied` or `Unavailable` if it cannot be used.
    pub fn claim(&self, cluster: Option<&ClusterId>) -> Result<DirLock, DiskError> {
        fs::create_dir_all(&self.path).map_err(|e| DiskError::io("create", &self.path, e))?;
        let marker = self.marker();
        // Checked before the lock, whose file would otherwise be left behind in a directory of somebody else.
        if !marker.exists() {
            self.refuse_foreign()?;
        }
        let lock = self.lock()?;
        let cluster = cluster.map(ToString::to_string);
        // Read under the lock, because another process may just have claimed the directory.
        match fs::read(&marker) {
            Ok(text) => self.check_marker(&text, cluster)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.write_marker(cluster)?,
            Err(error) => return Err(DiskError::io("read", &marker, error)),
        }
        Ok(lock)
    }

    /// Keeps other users out of the claimed directory, and creates its subdirectories for ids.
    ///
    /// # Errors
    /// [`DiskError::Io`].
    pub fn create_private_shards(&self) -> Result<(), DiskError> {
        // It may belong to somebody else, as the root of a container's volume does. Others then see
        // no more than the names of its entries.
        let _ = make_private(&self.path);
        let shards = (0..=u8::MAX).map(|first| self.shard(first));
        for dir in shards.clone() {
            fs::create_dir_all(&dir).map_err(|e| DiskError::io("create", &dir, e))?;
        }
        shards
            .chain([self.path.join(LOCK), self.marker()])
            .try_for_each(|path| keep_others_from(&path))
    }

    /// Checks whether the directory is still the one that `lock` was taken on.
    ///
    /// # Errors
    /// Fails when the directory cannot be accessed.
    pub fn check_claim(&self, lock: &DirLock) -> io::Result<ClaimState> {
        match fs::metadata(self.path.join(LOCK)) {
            Ok(found) => {
                let held = lock.file.metadata()?;
                if (found.dev(), found.ino()) == (held.dev(), held.ino()) {
                    return Ok(ClaimState::Ours);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        // Below an unmounted disk there is an empty mount point. Blocks that were written there would fill the root
        // file system.
        for path in self.path.ancestors() {
            match fs::metadata(path) {
                Ok(found) if found.dev() == lock.device => return Ok(ClaimState::Lost),
                Ok(_) => return Ok(ClaimState::Replaced),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(ClaimState::Replaced)
    }

    /// Creates the subdirectory `name`, or removes all files in it if it exists. The caller must hold the lock.
    ///
    /// # Errors
    /// [`DiskError::Io`].
    pub fn create_empty(&self, name: &str) -> Result<(), DiskError> {
        let dir = self.path.join(name);
        fs::create_dir_all(&dir).map_err(|e| DiskError::io("create", &dir, e))?;
        if self.kind == DirKind::Files {
            keep_others_from(&dir)?;
        }
        for entry in fs::read_dir(&dir).map_err(|e| DiskError::io("list", &dir, e))? {
            let path = entry.map_err(|e| DiskError::io("list", &dir, e))?.path();
            fs::remove_file(&path).map_err(|e| DiskError::io("remove", &path, e))?;
        }
        Ok(())
    }

    /// Calls `scan_shard` for all 256 subdirectories of ids, several at a time. Returns all results, in no order.
    ///
    /// # Errors
    /// The first error, as [`DiskError::Io`].
    pub fn scan<T: Send>(
        &self,
        scan_shard: impl Fn(&Path) -> io::Result<Vec<T>> + Sync,
    ) -> Result<Vec<T>, DiskError> {
        let next = AtomicU32::new(0);
        let all = Mutex::new(Ok(Vec::new()));
        std::thread::scope(|scope| {
            for _ in 0..SCAN_THREADS {
                scope.spawn(|| {
                    while let Ok(first) = u8::try_from(next.fetch_add(1, Ordering::Relaxed)) {
                        let path = self.shard(first);
                        let found = scan_shard(&path);
                        let mut all = all.lock();
                        match (found, &mut *all) {
                            (_, Err(_)) => return,
                            (Ok(mut found), Ok(all)) => Vec::append(all, &mut found),
                            (Err(e), all) => *all = Err(DiskError::io("scan", &path, e)),
                        }
                    }
                });
            }
        });
        all.into_inner()
    }

    /// Returns the name under which the marker is written before it is renamed.
    fn temporary_marker(&self) -> String {
        format!("{}.tmp", self.kind.marker())
    }

    /// Fails if the unclaimed directory is a cache for another purpose, or contains other files.
    fn refuse_foreign(&self) -> Result<(), DiskError> {
        let kind = self.kind;
        let path = self.path.display();
        for other in DirKind::ALL {
            if other != kind && self.path.join(other.marker()).exists() {
                return Err(DiskError::Foreign(format!(
                    "{path} is a {other}, not a {kind}; name another directory, or empty this one \
                     if nothing else uses it"
                )));
            }
        }
        let list = |e| DiskError::io("list", &self.path, e);
        let aside = self.temporary_marker();
        for entry in fs::read_dir(&self.path).map_err(list)? {
            let name = entry.map_err(list)?.file_name();
            // A first start that was killed leaves the lock file alone behind.
            if name != LOCK && name != LOST_AND_FOUND && name != aside.as_str() {
                return Err(DiskError::Foreign(format!(
                    "{path} is not a {kind} and not empty ({name:?} is in it); name an empty or \
                     new directory"
                )));
            }
        }
        Ok(())
    }

    /// Takes the exclusive lock on the directory.
    fn lock(&self) -> Result<DirLock, DiskError> {
        let path = self.path.join(LOCK);
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map(LockableFile::from)
            .map_err(|e| DiskError::io("open", &path, e))?;
        match file.try_lock() {
            Ok(()) => {
                let dir = fs::metadata(&self.path);
                let dir = dir.map_err(|e| DiskError::io("read", &self.path, e))?;
                let device = dir.dev();
                Ok(DirLock { file, device })
            }
            Err(TryLockError::WouldBlock) => Err(DiskError::InUse {
                kind: self.kind,
                path: self.path.clone(),
            }),
            Err(TryLockError::Error(error)) => Err(DiskError::io("lock", &path, error)),
        }
    }

    /// Checks that the marker's format and cluster are those of this process.
    fn check_marker(&self, text: &[u8], cluster: Option<String>) -> Result<(), DiskError> {
        let marker: Marker = serde_json::from_slice(text)
            .map_err(|e| DiskError::io("understand", &self.marker(), io::Error::other(e)))?;
        let name = |cluster: Option<String>| cluster.unwrap_or_else(|| "none (standalone)".into());
        // Refused instead of emptied: the files may belong to another release that is still in use.
        let difference = if marker.format != FORMAT {
            format!("has format {}, this release reads {FORMAT}", marker.format)
        } else if marker.cluster != cluster {
            let found = name(marker.cluster);
            format!(
                "belongs to cluster {found}, this process to {}",
                name(cluster)
            )
        } else {
            return Ok(());
        };
        Err(DiskError::Foreign(format!(
            "{} {} {difference}; name another directory or empty this one",
            self.kind,
            self.path.display()
        )))
    }

    /// Marks the directory as a cache of `cluster`.
    fn write_marker(&self, cluster: Option<String>) -> Result<(), DiskError> {
        let format = FORMAT;
        let path = self.marker();
        let aside = self.path.join(self.temporary_marker());
        serde_json::to_vec_pretty(&Marker { format, cluster })
            .map_err(io::Error::other)
            .and_then(|text| fs::write(&aside, text))
            // Renamed into place, so that a process that is killed leaves no empty marker behind.
            .and_then(|()| fs::rename(&aside, &path))
            .map_err(|e| DiskError::io("write", &path, e))
    }
}

fn keep_others_from(path: &Path) -> Result<(), DiskError> {
    make_private(path).map_err(|e| DiskError::io("keep other users from", path, e))
}

#[cfg(test)]
mod tests {
    use millpond_proto::ErrorKind;
    use tempfile::TempDir;

    use super::*;

    fn dir(temp: &TempDir, kind: DirKind) -> CacheDir {
        CacheDir::new(temp.path().to_owned(), kind)
    }

    #[test]
    fn a_dropped_lock_is_free_while_a_child_process_has_its_file_open() {
        let temp = tempfile::tempdir().unwrap();
        let dir = dir(&temp, DirKind::Blocks);
        let held = dir.claim(None).unwrap();
        let in_a_child = held.file.try_clone().unwrap();
        assert!(dir.claim(None).is_err());
        drop(held);
        drop(dir.claim(None).unwrap());
        drop(in_a_child);
    }

    #[test]
    fn a_directory_belongs_to_one_process_and_one_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let (one, two) = (ClusterId([1; 16]), ClusterId([2; 16]));
        for kind in DirKind::ALL {
            let dir = CacheDir::new(temp.path().join(kind.marker()), kind);
            let held = dir.claim(Some(&one)).unwrap();
            let error = dir.claim(Some(&one)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Busy);
            assert!(error.to_string().contains(&kind.to_string()), "{error}");
            drop(held);
            for other in [Some(&two), None] {
                let error = dir.claim(other).unwrap_err();
                assert!(error.to_string().contains("belongs to cluster"), "{error}");
                assert!(error.to_string().contains(&one.to_string()), "{error}");
            }
            drop(dir.claim(Some(&one)).unwrap());
            fs::write(dir.marker(), r#"{"format":9,"cluster":null}"#).unwrap();
            let error = dir.claim(None).unwrap_err();
            assert!(error.to_string().contains("has format 9"));
            fs::write(dir.marker(), "{").unwrap();
            let error = dir.claim(None).unwrap_err();
            assert!(error.to_string().contains("cannot understand"), "{error}");
        }
    }

    #[test]
    fn a_directory_with_other_files_is_refused_and_left_unchanged() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join("thesis.tex"), "x").unwrap();
        let error = dir(&temp, DirKind::Files).claim(None).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(error.to_string().contains("thesis.tex"), "{error}");
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }

    #[test]
    fn the_error_names_the_purpose_of_a_directory_of_the_other_kind() {
        for [is, wanted] in [
            [DirKind::Blocks, DirKind::Files],
            [DirKind::Files, DirKind::Blocks],
        ] {
            let temp = tempfile::tempdir().unwrap();
            drop(dir(&temp, is).claim(None).unwrap());
            let error = dir(&temp, wanted).claim(None).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Invalid);
            let text = error.to_string();
            assert!(
                text.contains(&format!("is a {is}, not a {wanted}")),
                "{text}"
            );
        }
    }

    #[test]
    fn leftovers_of_a_killed_start_and_of_mkfs_are_accepted() {
        let temp = tempfile::tempdir().unwrap();
        let dir = dir(&temp, DirKind::Blocks);
        fs::create_dir(temp.path().join(LOST_AND_FOUND)).unwrap();
        fs::write(temp.path().join(LOCK), "").unwrap();
        fs::write(temp.path().join(dir.temporary_marker()), "half").unwrap();
        drop(dir.claim(None).unwrap());
        dir.claim(None).unwrap();
    }

    #[test]
    fn a_removed_directory_is_lost_until_it_is_claimed_again() {
        let temp = tempfile::tempdir().unwrap();
        let dir = CacheDir::new(temp.path().join("a/b"), DirKind::Blocks);
        let lock = dir.claim(None).unwrap();
        assert_eq!(dir.check_claim(&lock).unwrap(), ClaimState::Ours);
        fs::remove_dir_all(temp.path().join("a")).unwrap();
        assert_eq!(dir.check_claim(&lock).unwrap(), ClaimState::Lost);
        let again = dir.claim(None).unwrap();
        assert_eq!(dir.check_claim(&lock).unwrap(), ClaimState::Lost);
        assert_eq!(dir.check_claim(&again).unwrap(), ClaimState::Ours);
    }

    #[test]
    fn another_file_system_at_the_same_path_is_detected() {
        let temp = tempfile::tempdir().unwrap();
        let dir = dir(&temp, DirKind::Blocks);
        let mut lock = dir.claim(None).unwrap();
        fs::remove_file(temp.path().join(LOCK)).unwrap();
        assert_eq!(dir.check_claim(&lock).unwrap(), ClaimState::Lost);
        lock.device ^= 1;
        assert_eq!(dir.check_claim(&lock).unwrap(), ClaimState::Replaced);
    }

    #[test]
    fn a_subdirectory_is_created_or_emptied() {
        let temp = tempfile::tempdir().unwrap();
        let dir = dir(&temp, DirKind::Files);
        dir.create_empty("trash").unwrap();
        fs::write(temp.path().join("trash/1"), "x").unwrap();
        dir.create_empty("trash").unwrap();
        let left = fs::read_dir(temp.path().join("trash")).unwrap();
        assert_eq!(left.count(), 0);
    }

    #[test]
    fn a_scan_visits_every_shard_once_and_names_the_one_that_fails() {
        let temp = tempfile::tempdir().unwrap();
        let dir = dir(&temp, DirKind::Blocks);
        let mut all = dir.scan(|path| Ok(vec![path.to_owned()])).unwrap();
        all.sort_unstable();
        let expected: Vec<_> = (0..=u8::MAX).map(|first| dir.shard(first)).collect();
        assert_eq!(all, expected);

        let failing = dir.shard(0xa7);
        let scan = |path: &Path| {
            if path == failing {
                return Err(io::Error::other("bad sector"));
            }
            Ok(vec![()])
        };
        let error = dir.scan(scan).unwrap_err().to_string();
        assert!(error.contains("/a7"), "{error}");
    }
}
