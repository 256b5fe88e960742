//! The catalog of the files whose blocks this node has cached: their mounts and paths, and when they were last read.
//!
//! The tiers know only ids. Quotas, pins, idle times and `millpond free` need the catalog to find the blocks of a mount or a
//! directory. It is a hint: a block of an unknown file is served all the same, and its next read adds the file.

mod paths;
mod records;
mod table;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::SystemTime;

use millpond_proto::clock::unix_ms;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::{BlockId, BlockSize, FileId, FileVersion, MountId};
use millpond_store::Policy;
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use postcard::{DecodeError, DeserializerError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub(crate) use self::paths::Depth;
use self::records::{PAGE_LEN, SlotState, path_key};
use self::table::FileTable;

/// Name of the catalog's file in the data directory. A later entry of a file replaces an earlier one
/// at the same path.
const FILE: &str = "catalog-2";
/// Name of the file in which earlier releases kept entries without versions.
const UNVERSIONED_FILE: &str = "catalog";
/// Name of the file in which earlier releases kept only the mounts and sizes.
const EARLIER_FILE: &str = "owners";
/// Bytes of the saved catalog that are read at a time. No entry is longer.
const READ_LEN: usize = 256 << 10;
/// Most blocks of one file that are looked for. Sizes come from clients, and a wrong one must not cause an endless search.
const MAX_BLOCKS: u64 = 1 << 24;

/// The files that were requested from this node. Each has the path at which it was first read, and
/// every other one at which a pin has covered it.
#[derive(Debug, Default)]
pub struct FileCatalog {
    /// Reads share this lock. A pass over millions of files takes it for a few at a time.
    table: RwLock<FileTable>,
    /// True if the files differ from those on disk.
    changed: AtomicBool,
    /// True while saved files are still to be added.
    is_loading: Mutex<bool>,
    on_loaded: Notify,
    /// The files that are new or renamed since the last save.
    unsaved: Mutex<Vec<FileId>>,
    on_unsaved: Notify,
}

/// One version of one file, at one of its paths.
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
    /// The policy that the pins and the mount's options last prescribed at this path; `None` if that is not known.
    pub rule: Option<Policy>,
    /// Its version; `None` if an earlier release recorded the file.
    pub version: Option<FileVersion>,
    /// True if the store was found not to have this version here any more, and it has no other path.
    #[serde(skip)]
    pub is_gone: bool,
}

/// The catalog's knowledge of the path of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilePath {
    Unknown,
    Known,
    /// Its path has another object or none. A reader may name it in a snapshot or a hub's commit.
    LeftBehind,
}

impl FileCatalog {
    /// Records a read of `file`. If its path is not known yet, `describe` makes its entry.
    pub fn record(&self, file: FileId, describe: impl FnOnce() -> CatalogEntry) {
        if !self.touch(file) {
            let mut entry = describe();
            if let Some(earlier) = self.get(file) {
                entry.rule = earlier.rule;
            }
            self.add_path(file, &entry);
        }
    }

    /// Sets the entry of `file` at one path, and has it saved soon.
    pub(crate) fn add_path(&self, file: FileId, entry: &CatalogEntry) {
        self.table.write().insert(file, entry);
        self.mark_changed();
        self.unsaved.lock().push(file);
        self.on_unsaved.notify_one();
    }

    fn mark_changed(&self) {
        // Looked at first, so that readers do not write to one cache line.
        if !self.changed.load(Relaxed) {
            self.changed.store(true, Relaxed);
        }
    }

    /// Returns an entry of `file` whose rule its blocks have: the strongest among its paths.
    pub(crate) fn get(&self, file: FileId) -> Option<CatalogEntry> {
        self.table.read().get(file)
    }

    /// Returns the entries of `file` at all its paths, in no order.
    pub(crate) fn paths(&self, file: FileId) -> Vec<CatalogEntry> {
        self.table.read().paths(file)
    }

    /// Returns the entry of `file` at the path `below` in `mount`.
    pub(crate) fn at(&self, file: FileId, mount: MountId, below: &str) -> Option<CatalogEntry> {
        let table = self.table.read();
        let slot = table.slot_at(file, &path_key(mount, below))?;
        Some(table.records().get(slot)?.1)
    }

    /// Reports whether `file` has an entry.
    pub(crate) fn contains(&self, file: FileId) -> bool {
        self.table.read().slots_of(file).next().is_some()
    }

    /// Reports whether there is a file at `depth` of `below`, or one may still be loaded.
    pub(crate) fn has_files_at(&self, mount: MountId, below: &str, depth: Depth) -> bool {
        self.is_loading() || self.files_at(mount, below, depth).next().is_some()
    }

    /// Records that `file` is no longer at `below` in `mount`. Returns true if that was its last
    /// path, whose entry stays as one that is gone.
    pub(crate) fn lose_path(&self, file: FileId, mount: MountId, below: &str) -> bool {
        let mut table = self.table.write();
        let Some(slot) = table.slot_at(file, &path_key(mount, below)) else {
            return false;
        };
        if table.slots_of(file).count() > 1 {
            table.remove_slot(slot);
            self.mark_changed();
            return false;
        }
        if let Some(mut entry) = table.get(file) {
            entry.is_gone = true;
            table.insert(file, &entry);
        }
        true
    }

    /// Returns the files at `depth` of the path `below`, in the order of their paths.
    pub(crate) fn files_at<'a>(
        &'a self,
        mount: MountId,
        below: &'a str,
        depth: Depth,
    ) -> impl Iterator<Item = (FileId, CatalogEntry)> + 'a {
        paths::walk(&self.table, mount, below, depth)
    }

    /// Records a read of `file`. Returns false if its path or version is not known.
    pub fn touch(&self, file: FileId) -> bool {
        self.record_read(file) != FilePath::Unknown
    }

    /// Records a read of `file`, and returns what is known of its path.
    pub(crate) fn record_read(&self, file: FileId) -> FilePath {
        let now_ms = unix_ms(SystemTime::now());
        let table = self.table.read();
        let mut state = None;
        for head in table.slots_of(file).map(|slot| table.records().head(slot)) {
            head.read_ms.store(now_ms, Relaxed);
            state = Some(head.state);
        }
        let Some(state) = state else {
            return FilePath::Unknown;
        };
        self.mark_changed();
        if state == SlotState::Versioned {
            return FilePath::Known;
        }
        match table.get(file).and_then(|gone| gone.version) {
            None => FilePath::Unknown,
            Some(FileVersion::ETag(_)) => FilePath::LeftBehind,
            Some(_) => FilePath::Known,
        }
    }

    /// Calls `pick` with the entries of each file, which it may change or remove. Returns the results
    /// that are not `None`.
    pub fn select<T>(
        &self,
        mut pick: impl FnMut(FileId, &mut Vec<CatalogEntry>) -> Option<T>,
    ) -> Vec<T> {
        let mut picked = Vec::new();
        let slots = self.table.read().records().slots();
        for first in (0..slots).step_by(PAGE_LEN) {
            let mut table = self.table.write();
            for slot in (first..slots).take(PAGE_LEN) {
                // Each file comes up at its last slot. A free slot is none of any file.
                let file = table.records().head(slot).file;
                if table.slots_of(file).max() != Some(slot) {
                    continue;
                }
                let before = table.paths(file);
                let mut entries = before.clone();
                picked.extend(pick(file, &mut entries));
                if entries != before {
                    table.set_paths(file, &entries);
                    self.mark_changed();
                }
            }
            RwLockWriteGuard::unlock_fair(table);
        }
        picked
    }

    /// Returns all entries, in no order. Holds no lock between two of them.
    pub(crate) fn files(&self) -> impl Iterator<Item = (FileId, CatalogEntry)> {
        let slots = self.table.read().records().slots();
        (0..slots).filter_map(|slot| self.table.read().records().get(slot))
    }

    /// Forgets `file`, unless it was read after `read_ms`.
    pub fn forget(&self, file: FileId, read_ms: u64) {
        let mut table = self.table.write();
        if table.read_ms(file).is_some_and(|last| last <= read_ms) {
            table.set_paths(file, &[]);
            self.mark_changed();
        }
    }

    /// Returns the number of files. One with several paths counts for each.
    pub fn file_count(&self) -> usize {
        self.table.read().records().len()
    }

    /// Returns about the bytes that the catalog takes, and the number of files that they have room for.
    pub(crate) fn memory(&self) -> (u64, u64) {
        let table = self.table.read();
        (table.memory(), table.records().slots().into())
    }

    /// Records whether saved files are still to be added. Nothing is saved meanwhile.
    pub(crate) fn set_loading(&self, is_loading: bool) {
        *self.is_loading.lock() = is_loading;
        self.on_loaded.notify_waiters();
    }

    /// Reports whether saved files are still to be added.
    pub(crate) fn is_loading(&self) -> bool {
        *self.is_loading.lock()
    }

    /// Waits until the saved files are added.
    pub(crate) async fn wait_until_loaded(&self) {
        loop {
            // Made before the look, so that it gets a notice in between.
            let loaded = self.on_loaded.notified();
            if !self.is_loading() {
                return;
            }
            loaded.await;
        }
    }

    /// Adds the files that are saved in the data directory `dir`, until `stop` is cancelled. Beyond
    /// `max_bytes` of memory it adds only pinned files.
    ///
    /// # Errors
    /// The saved files are damaged or cannot be read. A missing file counts as empty.
    pub(crate) fn load(
        &self,
        dir: &Path,
        max_bytes: u64,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        // It has the names of files, and releases up to 0.9.0 left its mode to the umask.
        for name in [FILE, UNVERSIONED_FILE, EARLIER_FILE] {
            let _ = millpond_disk::make_private(&dir.join(name));
        }
        let add = |file, mut entry: CatalogEntry| {
            let mut table = self.table.write();
            // A reader may have come first. The saved rule counts, because the blocks have it.
            let read_ms = table.read_ms(file);
            if read_ms.is_some() || table.memory() < max_bytes || entry.rule == Some(Policy::Pin) {
                entry.read_ms = entry.read_ms.max(read_ms.unwrap_or(0));
                table.insert(file, &entry);
            }
            self.mark_changed();
            RwLockWriteGuard::unlock_fair(table);
        };
        if let Some(saved) = if_present(File::open(dir.join(FILE)))? {
            return decode_each(&saved, stop, |(file, entry)| add(file, entry));
        }
        let Some(saved) = if_present(File::open(dir.join(UNVERSIONED_FILE)))? else {
            return self.load_earlier(dir);
        };
        decode_each(&saved, stop, |(file, mount, below, size, read_ms, rule)| {
            add(
                file,
                CatalogEntry {
                    below,
                    read_ms,
                    ..CatalogEntry::new(mount, "", size, rule)
                },
            );
        })
    }

    /// Adds the files that an earlier release saved. They count as read now.
    fn load_earlier(&self, dir: &Path) -> io::Result<()> {
        let Some(saved) = if_present(std::fs::read(dir.join(EARLIER_FILE)))? else {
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
        if self.is_loading() || !self.changed.swap(false, Relaxed) {
            return Ok(());
        }
        let write = |file: &File| {
            let mut out = io::BufWriter::new(file);
            let mut encoded = Vec::new();
            for file in self.files() {
                encoded.clear();
                postcard::to_extend(&file, &mut encoded).map_err(io::Error::other)?;
                out.write_all(&encoded)?;
            }
            out.flush()
        };
        millpond_disk::replace_private(&dir.join(FILE), write).inspect_err(|_| self.mark_changed())
    }

    /// Waits until there may be entries for [`save_new`](Self::save_new).
    pub(crate) async fn wait_for_new(&self) {
        self.on_unsaved.notified().await;
    }

    /// Appends the new entries to the saved catalog. After a crash, blocks without an entry
    /// lose their pins.
    pub(crate) fn save_new(&self, dir: &Path) -> io::Result<()> {
        let files = std::mem::take(&mut *self.unsaved.lock());
        let encoded = files
            .into_iter()
            .flat_map(|file| self.paths(file).into_iter().map(move |it| (file, it)))
            .try_fold(Vec::new(), |mut encoded, file| {
                postcard::to_extend(&file, &mut encoded).map(|()| encoded)
            });
        let mut out = File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(dir.join(FILE))?;
        let len = out.metadata()?.len();
        // A part of an entry would make all later ones unreadable.
        out.write_all(&encoded.map_err(io::Error::other)?)
            .inspect_err(|_| drop(out.set_len(len)))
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

/// Returns a key by which a pin outranks a hold, and that all other rules.
pub(crate) fn strength(rule: Option<Policy>) -> (bool, bool) {
    (rule == Some(Policy::Pin), rule == Some(Policy::Hold))
}

/// Returns all blocks of `file`, which has `size` bytes.
pub(crate) fn blocks_of(
    file: FileId,
    size: u64,
    block_size: BlockSize,
) -> impl Iterator<Item = BlockId> {
    (0..block_size.count(size).min(MAX_BLOCKS)).map(move |index| BlockId::new(file, index))
}

/// Calls `add` for each record in `saved`, until `stop` is cancelled.
fn decode_each<T: DeserializeOwned>(
    saved: &File,
    stop: &CancellationToken,
    mut add: impl FnMut(T),
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(READ_LEN);
    while !stop.is_cancelled() {
        let room = READ_LEN - buffer.len();
        let has_more = saved.take(room as u64).read_to_end(&mut buffer)? > 0;
        if buffer.is_empty() {
            break;
        }
        let mut rest = buffer.as_slice();
        loop {
            match postcard::take_from_bytes(rest) {
                Ok((record, after)) => {
                    add(record);
                    rest = after;
                }
                Err(DeserializerError::Decode(DecodeError::Pop(_))) if has_more => break,
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        let decoded = buffer.len() - rest.len();
        buffer.drain(..decoded);
    }
    Ok(())
}

/// Turns the error for a file that does not exist into `None`.
fn if_present<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(catalog: &FileCatalog) -> Vec<(FileId, CatalogEntry)> {
        catalog.files().collect()
    }

    /// Returns an image of a dataset on S3.
    fn image(number: u32) -> (FileId, CatalogEntry) {
        let path = format!("train/n{:08}/n01440764_{number:08}.JPEG", number % 97);
        let version = FileVersion::ETag(format!("\"{number:032x}\"").into());
        let mut entry = CatalogEntry::new(MountId(3), &path, 110_000, None);
        let file = FileId::derive(&path, &version, entry.size);
        entry.version = Some(version);
        (file, entry)
    }

    #[test]
    fn thousands_of_files_are_small_and_stay_exact_through_changes_and_a_restart() {
        let catalog = FileCatalog::default();
        let mut model = BTreeMap::from_iter((0..5000).map(image));
        model
            .iter()
            .for_each(|(file, entry)| catalog.add_path(*file, entry));
        assert!(catalog.memory().0 <= 5000 * 110);
        for number in 0..3000 {
            let (mut file, mut entry) = image(number);
            if number % 2 == 0 {
                catalog.forget(file, u64::MAX);
                model.remove(&file);
                file = image(10_000 + number).0;
            }
            entry.below = "é".repeat(1 + number as usize % 40).into();
            entry.version = Some(FileVersion::ETag(format!("\"{number:032X}\"").into()));
            (catalog.table.write()).set_paths(file, std::slice::from_ref(&entry));
            model.insert(file, entry);
        }
        assert_eq!(catalog.memory().1, 5000, "free slots are used again");
        let dir = tempfile::tempdir().unwrap();
        catalog.save(dir.path()).unwrap();
        assert!(dir.path().join(FILE).metadata().unwrap().len() > READ_LEN as u64);
        let restarted = FileCatalog::default();
        restarted
            .load(dir.path(), u64::MAX, &CancellationToken::new())
            .unwrap();
        let mut sorted = Vec::from_iter(model);
        sorted.sort_by_key(|(file, entry)| (Arc::clone(&entry.below), *file));
        for catalog in [catalog, restarted] {
            assert!(
                catalog
                    .files_at(MountId(3), "", Depth::Tree)
                    .eq(sorted.iter().cloned())
            );
        }
    }

    #[test]
    fn a_file_is_gone_only_with_its_last_path_and_all_paths_survive_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let (file, read) = image(1);
        let pinned = CatalogEntry {
            mount: MountId(4),
            rule: Some(Policy::Pin),
            ..read.clone()
        };
        let crashed = FileCatalog::default();
        for entry in [&read, &pinned, &read] {
            crashed.add_path(file, entry);
        }
        crashed.save_new(dir.path()).unwrap();
        let catalog = FileCatalog::default();
        catalog
            .load(dir.path(), u64::MAX, &CancellationToken::new())
            .unwrap();
        assert_eq!(catalog.select(|_, paths| Some(paths.len())), [2]);
        assert_eq!(catalog.get(file).as_ref(), Some(&pinned));
        assert!(!catalog.lose_path(file, pinned.mount, &pinned.below));
        assert_eq!(catalog.get(file).as_ref(), Some(&read));
        assert!(catalog.lose_path(file, read.mount, &read.below));
        assert_eq!(catalog.record_read(file), FilePath::LeftBehind);
        catalog.add_path(file, &pinned);
        assert_eq!(catalog.paths(file), [pinned]);
    }

    #[test]
    fn reads_during_a_load_cost_neither_the_saved_catalog_nor_a_rule() {
        let dir = tempfile::tempdir().unwrap();
        let (file, mut read) = image(1);
        let pinned = CatalogEntry {
            rule: Some(Policy::Pin),
            read_ms: 1,
            ..read.clone()
        };
        let mut saved = postcard::to_vec(&(file, pinned)).unwrap();
        saved.extend(b"torn");
        std::fs::write(dir.path().join(FILE), saved).unwrap();
        let catalog = FileCatalog::default();
        catalog.set_loading(true);
        catalog.record(file, || read.clone());
        catalog.save(dir.path()).unwrap();
        catalog
            .load(dir.path(), u64::MAX, &CancellationToken::new())
            .unwrap_err();
        read.rule = Some(Policy::Pin);
        assert_eq!(entries(&catalog), [(file, read)]);
    }

    #[test]
    fn the_files_of_an_earlier_release_get_their_paths_when_they_are_read_and_survive_a_restart() {
        let (dir, file) = (tempfile::tempdir().unwrap(), FileId([1; 16]));
        let earlier = BTreeMap::from([(MountId(3), vec![(file, 100_u64)])]);
        std::fs::write(
            dir.path().join(EARLIER_FILE),
            postcard::to_vec(&earlier).unwrap(),
        )
        .unwrap();
        let catalog = FileCatalog::default();
        catalog
            .load(dir.path(), u64::MAX, &CancellationToken::new())
            .unwrap();
        let mount = catalog.get(file).map(|it| (it.mount, it.size));
        assert_eq!(mount, Some((MountId(3), 100)));
        assert!(!catalog.touch(file));
        catalog.record(file, || CatalogEntry {
            version: Some(FileVersion::Modified(1)),
            ..CatalogEntry::new(MountId(3), "a/b", 100, Some(Policy::Pin))
        });
        assert!(catalog.touch(file));
        catalog.save(dir.path()).unwrap();

        let restarted = FileCatalog::default();
        restarted
            .load(dir.path(), u64::MAX, &CancellationToken::new())
            .unwrap();
        assert_eq!(entries(&restarted), entries(&catalog));
    }

    #[test]
    fn entries_without_versions_are_loaded_and_found_by_their_paths() {
        let dir = tempfile::tempdir().unwrap();
        let encode = |(n, path)| {
            postcard::to_vec(&(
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
        catalog
            .load(dir.path(), u64::MAX, &CancellationToken::new())
            .unwrap();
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
