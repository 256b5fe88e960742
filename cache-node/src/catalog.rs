//! The catalog of the files whose blocks this node has cached: their mounts and paths, and when they were last read.
//!
//! The tiers know only ids. Quotas, pins, idle times and `millpond free` need the catalog to find the blocks of a mount or a
//! directory. It is a hint: a block of an unknown file is served all the same, and its next read adds the file.

mod paths;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use millpond_proto::clock::unix_ms;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::{BlockId, BlockSize, FileId, FileVersion, MountId};
use millpond_store::Policy;
use millpond_ufs::hub::HubVersion;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

pub(crate) use self::paths::Depth;
use self::paths::PathIndex;

/// Name of the catalog's file in the data directory. A later entry of a file replaces an earlier one.
const FILE: &str = "catalog-2";
/// Name of the file in which earlier releases kept entries without versions.
const UNVERSIONED_FILE: &str = "catalog";
/// Name of the file in which earlier releases kept only the mounts and sizes.
const EARLIER_FILE: &str = "owners";
/// Number of parts. A pass over millions of files locks one at a time, so reads hardly wait for it.
const SHARDS: usize = 256;
/// Most blocks of one file that are looked for. Sizes come from clients, and a wrong one must not cause an endless search.
const MAX_BLOCKS: u64 = 1 << 24;

/// The files that were requested from this node. A file that several mounts contain belongs to the first one.
#[derive(Debug)]
pub struct FileCatalog {
    shards: Vec<Mutex<Shard>>,
    /// Locked after a shard.
    paths: Mutex<PathIndex>,
    /// The files that are new or renamed since the last save.
    unsaved: Mutex<Vec<FileId>>,
    on_unsaved: Notify,
}

#[derive(Debug, Default)]
struct Shard {
    files: HashMap<FileId, CatalogEntry>,
    /// True if the files differ from those on disk.
    changed: bool,
}

/// One version of one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// Its mount.
    pub mount: MountId,
    /// Its path below the mount; empty if an earlier release recorded the file.
    pub below: Arc<str>,
    /// Its length in bytes.
    pub size: u64,
    /// Time of its last read at this node, in Unix milliseconds.
    pub read_ms: u64,
    /// The policy that the pins and the mount's options last prescribed for its blocks; `None` if that is not known.
    pub rule: Option<Policy>,
    /// Its version; `None` if an earlier release recorded the file.
    pub version: Option<FileVersion>,
    /// True if the store was found not to have this version any more.
    #[serde(skip)]
    pub is_gone: bool,
}

/// The catalog's knowledge of the path of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilePath {
    Unknown,
    Known,
    /// A branch of the model hub has moved on from it. A reader may name it in a commit.
    LeftBehind,
}

impl Default for FileCatalog {
    fn default() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            paths: Mutex::default(),
            unsaved: Mutex::default(),
            on_unsaved: Notify::new(),
        }
    }
}

impl FileCatalog {
    /// Records a read of `file`. If its path is not known yet, `describe` makes its entry.
    pub fn record(&self, file: FileId, describe: impl FnOnce() -> CatalogEntry) {
        if !self.touch(file) {
            let mut entry = describe();
            if let Some(earlier) = self.get(file) {
                entry.rule = earlier.rule;
            }
            self.replace(file, entry);
        }
    }

    /// Sets the entry of `file`, and has it saved soon.
    pub(crate) fn replace(&self, file: FileId, entry: CatalogEntry) {
        self.insert(file, entry);
        self.unsaved.lock().push(file);
        self.on_unsaved.notify_one();
    }

    fn insert(&self, file: FileId, entry: CatalogEntry) {
        let (mut shard, mut paths) = (self.shard(file).lock(), self.paths.lock());
        if let Some(earlier) = shard.files.get(&file) {
            paths.remove(file, earlier);
        }
        paths.insert(file, &entry);
        shard.files.insert(file, entry);
        shard.changed = true;
    }

    /// Returns the entry of `file`.
    pub(crate) fn get(&self, file: FileId) -> Option<CatalogEntry> {
        self.shard(file).lock().files.get(&file).cloned()
    }

    /// Records that the store no longer has `file`.
    pub(crate) fn mark_gone(&self, file: FileId) {
        if let Some(entry) = self.shard(file).lock().files.get_mut(&file) {
            entry.is_gone = true;
        }
    }

    /// Returns the files at `depth` of the path `below`, in the order of their paths.
    pub(crate) fn files_at<'a>(
        &'a self,
        mount: MountId,
        below: &'a str,
        depth: Depth,
    ) -> impl Iterator<Item = (FileId, CatalogEntry)> + 'a {
        paths::walk(&self.paths, mount, below, depth)
            .filter_map(|file| Some((file, self.get(file)?)))
    }

    /// Records a read of `file`. Returns false if its path or version is not known.
    pub fn touch(&self, file: FileId) -> bool {
        self.record_read(file) != FilePath::Unknown
    }

    /// Records a read of `file`, and returns what is known of its path.
    pub(crate) fn record_read(&self, file: FileId) -> FilePath {
        let now_ms = unix_ms(SystemTime::now());
        let shard = &mut *self.shard(file).lock();
        let Some(entry) = shard.files.get_mut(&file) else {
            return FilePath::Unknown;
        };
        entry.read_ms = now_ms;
        shard.changed = true;
        match &entry.version {
            None => FilePath::Unknown,
            Some(version) if entry.is_gone && HubVersion::parse(version).is_some() => {
                FilePath::LeftBehind
            }
            Some(_) => FilePath::Known,
        }
    }

    /// Returns the mount and the length of `block`, or `None` if its file is not known.
    pub fn block_mount(&self, block: &BlockId, size: BlockSize) -> Option<(MountId, u32)> {
        let shard = self.shard(block.file).lock();
        let file = shard.files.get(&block.file)?;
        Some((file.mount, size.block_len(block.index, file.size)))
    }

    /// Calls `pick` for each file, which may change its entry. Returns the results that are not `None`.
    pub fn select<T>(
        &self,
        mut pick: impl FnMut(FileId, &mut CatalogEntry) -> Option<T>,
    ) -> Vec<T> {
        let mut picked = Vec::new();
        for shard in &self.shards {
            let (shard, before) = (&mut *shard.lock(), picked.len());
            picked.extend(
                shard
                    .files
                    .iter_mut()
                    .filter_map(|(file, entry)| pick(*file, entry)),
            );
            shard.changed |= picked.len() > before;
        }
        picked
    }

    /// Forgets `file`, unless it was read after `read_ms`.
    pub fn forget(&self, file: FileId, read_ms: u64) {
        let mut shard = self.shard(file).lock();
        if shard
            .files
            .get(&file)
            .is_some_and(|entry| entry.read_ms <= read_ms)
            && let Some(entry) = shard.files.remove(&file)
        {
            self.paths.lock().remove(file, &entry);
            shard.changed = true;
        }
    }

    /// Returns the number of files.
    pub fn file_count(&self) -> usize {
        self.shards
            .iter()
            .map(|shard| shard.lock().files.len())
            .sum()
    }

    /// Adds the files that are saved in the data directory `dir`.
    ///
    /// # Errors
    /// The saved files are damaged or cannot be read. A missing file counts as empty.
    pub fn load(&self, dir: &Path) -> io::Result<()> {
        if let Some(saved) = read_if_present(&dir.join(FILE))? {
            return decode_each(&saved, |(file, entry)| self.insert(file, entry));
        }
        let Some(saved) = read_if_present(&dir.join(UNVERSIONED_FILE))? else {
            return self.load_earlier(dir);
        };
        decode_each(&saved, |(file, mount, below, size, read_ms, rule)| {
            self.insert(
                file,
                CatalogEntry {
                    read_ms,
                    ..CatalogEntry::new(mount, below, size, rule)
                },
            );
        })
    }

    /// Adds the files that an earlier release saved. They count as read now.
    fn load_earlier(&self, dir: &Path) -> io::Result<()> {
        let Some(saved) = read_if_present(&dir.join(EARLIER_FILE))? else {
            return Ok(());
        };
        let saved: BTreeMap<MountId, Vec<(FileId, u64)>> =
            postcard::from_bytes(&saved).map_err(io::Error::other)?;
        for (mount, files) in saved {
            for (file, size) in files {
                self.record(file, || CatalogEntry::new(mount, "", size, None));
            }
        }
        Ok(())
    }

    /// Saves the catalog in the data directory `dir`, if it has changed.
    ///
    /// # Errors
    /// The file cannot be written. The earlier one stays.
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        if !self.shards.iter().any(|shard| shard.lock().changed) {
            return Ok(());
        }
        // Written to another file and renamed, so that a crash leaves either the old or the new content.
        let aside = dir.join("catalog.new");
        let mut out = std::fs::File::create(&aside)?;
        for shard in &self.shards {
            let encoded = {
                let mut shard = shard.lock();
                shard.changed = false;
                shard.files.iter().try_fold(Vec::new(), |encoded, file| {
                    postcard::to_extend(&file, encoded)
                })
            };
            io::Write::write_all(&mut out, &encoded.map_err(io::Error::other)?)?;
        }
        std::fs::rename(&aside, dir.join(FILE))
    }

    /// Waits until there may be entries for [`save_new`](Self::save_new).
    pub(crate) async fn wait_for_new(&self) {
        self.on_unsaved.notified().await;
    }

    /// Appends the new entries to the saved catalog. After a crash, nothing could end the pins of
    /// blocks without an entry.
    pub(crate) fn save_new(&self, dir: &Path) -> io::Result<()> {
        let files = std::mem::take(&mut *self.unsaved.lock());
        let encoded = files
            .into_iter()
            .filter_map(|file| Some((file, self.get(file)?)))
            .try_fold(Vec::new(), |encoded, file| {
                postcard::to_extend(&file, encoded)
            });
        let mut out = std::fs::File::options()
            .append(true)
            .create(true)
            .open(dir.join(FILE))?;
        let len = out.metadata()?.len();
        // A part of an entry would make all later ones unreadable.
        io::Write::write_all(&mut out, &encoded.map_err(io::Error::other)?)
            .inspect_err(|_| drop(out.set_len(len)))
    }

    fn shard(&self, file: FileId) -> &Mutex<Shard> {
        &self.shards[usize::from(file.0[0]) % SHARDS]
    }
}

impl CatalogEntry {
    /// Returns the entry of a file that is read now.
    pub fn new(mount: MountId, below: &str, size: u64, rule: Option<Policy>) -> Self {
        Self {
            mount,
            below: below.into(),
            size,
            read_ms: unix_ms(SystemTime::now()),
            rule,
            version: None,
            is_gone: false,
        }
    }

    /// Returns the source of the file's blocks, if its version is known.
    pub(crate) fn source(&self) -> Option<BlockSource> {
        Some(BlockSource {
            mount: self.mount,
            path: self.below.to_string(),
            version: self.version.clone()?,
        })
    }
}

/// Returns all blocks of `file`, which has `size` bytes.
pub(crate) fn blocks_of(
    file: FileId,
    size: u64,
    block_size: BlockSize,
) -> impl Iterator<Item = BlockId> {
    (0..block_size.count(size).min(MAX_BLOCKS)).map(move |index| BlockId::new(file, index))
}

/// Calls `add` for each record in `saved`.
fn decode_each<'a, T: Deserialize<'a>>(
    mut saved: &'a [u8],
    mut add: impl FnMut(T),
) -> io::Result<()> {
    while !saved.is_empty() {
        let (record, rest) = postcard::take_from_bytes(saved).map_err(io::Error::other)?;
        add(record);
        saved = rest;
    }
    Ok(())
}

/// Returns the content of a file; `None` if it does not exist.
fn read_if_present(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(catalog: &FileCatalog) -> Vec<(FileId, CatalogEntry)> {
        catalog.select(|file, entry| Some((file, entry.clone())))
    }

    #[test]
    fn the_files_of_an_earlier_release_get_their_paths_when_they_are_read_and_survive_a_restart() {
        let (dir, file) = (tempfile::tempdir().unwrap(), FileId([1; 16]));
        let earlier = BTreeMap::from([(MountId(3), vec![(file, 100_u64)])]);
        std::fs::write(
            dir.path().join(EARLIER_FILE),
            postcard::to_allocvec(&earlier).unwrap(),
        )
        .unwrap();
        let catalog = FileCatalog::default();
        catalog.load(dir.path()).unwrap();
        let mount = catalog.block_mount(&BlockId::new(file, 0), BlockSize::DEFAULT);
        assert_eq!(mount, Some((MountId(3), 100)));
        assert!(!catalog.touch(file));
        catalog.record(file, || CatalogEntry {
            version: Some(FileVersion::Modified(1)),
            ..CatalogEntry::new(MountId(3), "a/b", 100, Some(Policy::Pin))
        });
        assert!(catalog.touch(file));
        catalog.save(dir.path()).unwrap();

        let restarted = FileCatalog::default();
        restarted.load(dir.path()).unwrap();
        assert_eq!(entries(&restarted), entries(&catalog));
    }

    #[test]
    fn entries_without_versions_are_loaded_and_found_by_their_paths() {
        let dir = tempfile::tempdir().unwrap();
        let encode = |(n, path)| {
            postcard::to_allocvec(&(
                FileId([n; 16]),
                MountId(3),
                path,
                9_u64,
                7_u64,
                Some(Policy::Pin),
            ))
            .unwrap()
        };
        let saved: Vec<u8> = (0..)
            .zip(["a", "a.x", "a/b/1", "a/b/2", "a/b0", "a0"])
            .flat_map(encode)
            .collect();
        std::fs::write(dir.path().join(UNVERSIONED_FILE), saved).unwrap();
        let catalog = FileCatalog::default();
        catalog.load(dir.path()).unwrap();
        let at = |path, depth| {
            Vec::from_iter(
                catalog
                    .files_at(MountId(3), path, depth)
                    .map(|(file, _)| file.0[0]),
            )
        };
        assert_eq!(at("a", Depth::File), [0]);
        assert_eq!(at("a", Depth::Tree), [0, 2, 3, 4]);
        assert_eq!(at("a", Depth::Entries), [2, 4]);
        assert_eq!(at("", Depth::Entries), [0, 1, 2, 5]);
        assert_eq!(catalog.files_at(MountId(2), "", Depth::Tree).count(), 0);
    }
}
