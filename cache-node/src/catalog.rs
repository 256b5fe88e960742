//! The catalog of the files whose blocks this node has cached: their mounts and paths, and when they were last read.
//!
//! The tiers know only ids. Quotas, pins, idle times and `millpond free` need the catalog to find the blocks of a mount or a
//! directory. It is a hint: a block of an unknown file is served all the same, and its next read adds the file.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::time::SystemTime;

use millpond_proto::clock::unix_ms;
use millpond_proto::{BlockId, BlockSize, FileId, MountId};
use millpond_store::Policy;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Name of the catalog's file in the data directory.
const FILE: &str = "catalog";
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
    pub below: Box<str>,
    /// Its length in bytes.
    pub size: u64,
    /// Time of its last read at this node, in Unix milliseconds.
    pub read_ms: u64,
    /// The policy that the pins and the mount's options last prescribed for its blocks; `None` if that is not known.
    pub rule: Option<Policy>,
}

impl Default for FileCatalog {
    fn default() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
        }
    }
}

impl FileCatalog {
    /// Records a read of `file`. If its path is not known yet, `describe` makes its entry.
    pub fn record(&self, file: FileId, describe: impl FnOnce() -> CatalogEntry) {
        if !self.touch(file) {
            let mut shard = self.shard(file).lock();
            let mut entry = describe();
            if let Some(earlier) = shard.files.get(&file) {
                entry.rule = earlier.rule;
            }
            shard.files.insert(file, entry);
            shard.changed = true;
        }
    }

    /// Records a read of `file`. Returns false if its path is not known.
    pub fn touch(&self, file: FileId) -> bool {
        let now_ms = unix_ms(SystemTime::now());
        let shard = &mut *self.shard(file).lock();
        let Some(entry) = shard.files.get_mut(&file) else {
            return false;
        };
        entry.read_ms = now_ms;
        shard.changed = true;
        !entry.below.is_empty()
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
        {
            shard.files.remove(&file);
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
        let Some(saved) = read_if_present(&dir.join(FILE))? else {
            return self.load_earlier(dir);
        };
        let mut rest = saved.as_slice();
        while !rest.is_empty() {
            let ((file, entry), after) =
                postcard::take_from_bytes(rest).map_err(io::Error::other)?;
            self.shard(file).lock().files.insert(file, entry);
            rest = after;
        }
        Ok(())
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
        }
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
        catalog.record(file, || {
            CatalogEntry::new(MountId(3), "a/b", 100, Some(Policy::Pin))
        });
        assert!(catalog.touch(file));
        catalog.save(dir.path()).unwrap();

        let restarted = FileCatalog::default();
        restarted.load(dir.path()).unwrap();
        assert_eq!(entries(&restarted), entries(&catalog));
    }
}
