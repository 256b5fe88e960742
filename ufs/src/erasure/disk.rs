//! The files of one disk. All functions block, and run on the disk's threads.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice, Write as _};
use std::ops::Deref;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use millpond_disk::LockableFile;
use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::io::retry_on_intr;

use super::quorum::OnDrive;
use super::shard::{MAX_FOOTER, Record};
use super::threads::DiskThreads;
use super::tree;

/// Directory with the tree of keys.
pub(super) const OBJECTS: &str = "objects";
/// Directory with a second tree, for tombstones that wait for a disk. Listings do not read it, and a
/// file in [`OBJECTS`] hides the tombstone of its key. It is made when it is first needed.
pub(super) const TOMBSTONES: &str = "tombstones";
/// Directory with shards that are not committed, by id.
pub(super) const STAGING: &str = "staging";
/// Directory with the key of each unfinished upload, by id.
pub(super) const UPLOADS: &str = "uploads";
/// Directory with empty files for `flock`.
pub(super) const LOCKS: &str = "locks";
/// Directory with empty files whose names begin with the place of a disk that has missed a change.
pub(super) const BEHIND: &str = "behind";
/// Empty file on a new disk, until it has all objects.
pub(super) const REBUILDING: &str = "rebuilding";
/// The directories of a usable disk.
pub(super) const DIRECTORIES: [&str; 5] = [STAGING, UPLOADS, LOCKS, BEHIND, OBJECTS];

/// Bytes at the end of a shard that usually have its whole footer, and bytes that always do.
const FOOTER_LENS: [u64; 2] = [4 << 10, MAX_FOOTER];

/// Attempts to move a shard into a directory, while others remove it because it is empty.
const COMMIT_ATTEMPTS: usize = 16;

/// One of the directories that the user has named, whatever is mounted there.
#[derive(Debug)]
pub(super) struct Drive {
    pub(super) path: PathBuf,
    pub(super) threads: Arc<DiskThreads>,
}

/// A drive that holds a place of the store.
#[derive(Debug)]
pub(super) struct Disk {
    pub(super) drive: Arc<Drive>,
    pub(super) place: usize,
    /// Directory with all files but the label. Its name has the disk's identity, so no path leads
    /// anywhere once the disk is unmounted or exchanged.
    pub(super) home: PathBuf,
    /// A missing shard on this disk says nothing about its key.
    pub(super) is_rebuilding: bool,
}

/// An open file that is closed on its disk's threads.
#[derive(Debug)]
pub(super) struct DiskFile {
    pub(super) disk: Arc<Disk>,
    file: Option<LockableFile>,
    /// Path that is removed when the file is closed.
    pub(super) temporary: Mutex<Option<PathBuf>>,
}

impl Disk {
    pub(super) fn shard_path(&self, key: &str) -> PathBuf {
        tree::shard_path(self.home.join(OBJECTS), key)
    }

    pub(super) fn tombstone_path(&self, key: &str) -> PathBuf {
        tree::shard_path(self.home.join(TOMBSTONES), key)
    }

    /// Returns the path of the file for `id` in [`STAGING`] or [`UPLOADS`].
    pub(super) fn path_of(&self, dir: &str, id: u64) -> PathBuf {
        self.home.join(format!("{dir}/{id:016x}"))
    }

    /// Returns the ids in [`STAGING`] or [`UPLOADS`].
    pub(super) fn ids_in(&self, dir: &str) -> io::Result<Vec<u64>> {
        let names = file_names(&self.home.join(dir))?;
        Ok(names
            .iter()
            .filter_map(|name| u64::from_str_radix(name, 16).ok())
            .collect())
    }

    /// Fails if the disk has gone. Without this check, all its keys would seem absent.
    pub(super) fn check_present(&self) -> io::Result<()> {
        self.home.join(OBJECTS).metadata().map(drop)
    }

    /// Replaces the shard of `key` by the staged shard `id`, durably.
    pub(super) fn commit(&self, id: u64, key: &str) -> io::Result<()> {
        self.move_durably(&self.path_of(STAGING, id), &self.shard_path(key))?;
        // One that stays is hidden, and goes with the key.
        let _ = self.remove_at(&self.tombstone_path(key));
        Ok(())
    }

    /// Moves the committed tombstone of `key` to [`TOMBSTONES`].
    pub(super) fn set_aside(&self, key: &str) -> io::Result<()> {
        let from = self.shard_path(key);
        create_directory(&self.home.join(TOMBSTONES))?;
        self.move_durably(&from, &self.tombstone_path(key))?;
        self.remove_empty_above(&from);
        Ok(())
    }

    fn move_durably(&self, from: &Path, to: &Path) -> io::Result<()> {
        for _ in 0..COMMIT_ATTEMPTS {
            if if_present(fs::rename(from, to))?.is_some() {
                return sync_directory(to.parent().unwrap_or(to));
            }
            from.metadata()?;
            for dir in self.directories_above(to).into_iter().rev() {
                if_present(create_directory(dir))?;
            }
        }
        Err(ErrorKind::NotFound.into())
    }

    /// Removes the files of `key`, and the directories that are empty then.
    pub(super) fn remove(&self, key: &str) -> io::Result<()> {
        self.remove_at(&self.tombstone_path(key))?;
        let path = self.shard_path(key);
        if_present(fs::remove_file(&path))?;
        self.remove_empty_above(&path);
        Ok(())
    }

    fn remove_at(&self, path: &Path) -> io::Result<()> {
        if if_present(fs::remove_file(path))?.is_some() {
            self.remove_empty_above(path);
        }
        Ok(())
    }

    fn remove_empty_above(&self, shard: &Path) {
        let mut dirs = self.directories_above(shard).into_iter();
        let _ = dirs.try_for_each(fs::remove_dir);
    }

    /// Does the same as [`remove`](Self::remove), so that no power failure brings the shard back.
    pub(super) fn remove_durably(&self, key: &str) -> io::Result<()> {
        let path = self.shard_path(key);
        if if_present(fs::remove_file(&path))?.is_some() {
            if_present(sync_directory(path.parent().unwrap_or(&path)))?;
        }
        self.remove(key)
    }

    /// Leaves an empty file for the lost object `key`, unless it has one. That counts as a damaged
    /// shard, whereas no file would say that there is no such object.
    pub(super) fn mark_lost(&self, key: &str) -> io::Result<()> {
        let path = self.shard_path(key);
        for dir in self.directories_above(&path).into_iter().rev() {
            create_directory(dir)?;
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        create_marker(path.parent().unwrap_or(&path), &name)
    }

    /// Returns the directories between `shard` and the root of its tree, innermost first.
    fn directories_above<'a>(&self, shard: &'a Path) -> Vec<&'a Path> {
        shard
            .ancestors()
            .skip(1)
            .take_while(|dir| dir.parent() != Some(&self.home))
            .collect()
    }
}

impl DiskFile {
    pub(super) fn new(disk: &Arc<Disk>, file: File) -> Arc<Self> {
        Arc::new(Self {
            disk: Arc::clone(disk),
            file: Some(file.into()),
            temporary: Mutex::default(),
        })
    }

    /// Returns the file for taking its lock, which ends when the file is closed.
    pub(super) const fn lockable(&self) -> &LockableFile {
        self.file.as_ref().expect("only `drop` takes the file")
    }

    /// Reads exactly `len` bytes at `position`.
    pub(super) fn read_bytes(&self, position: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = position + bytes.len() as u64;
            if retry_on_intr(|| rustix::io::pread(&**self, spare_capacity(&mut bytes), at))? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        bytes.truncate(len);
        Ok(bytes.into())
    }

    /// Writes all of `slices` at `position`.
    pub(super) fn write_slices(
        &self,
        mut position: u64,
        mut slices: &mut [IoSlice<'_>],
    ) -> io::Result<()> {
        while !slices.is_empty() {
            let written = retry_on_intr(|| rustix::io::pwritev(&**self, slices, position))?;
            if written == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            position += written as u64;
            IoSlice::advance_slices(&mut slices, written);
        }
        Ok(())
    }
}

impl Deref for DiskFile {
    type Target = File;

    fn deref(&self) -> &File {
        self.lockable()
    }
}

impl Drop for DiskFile {
    fn drop(&mut self) {
        let (file, temporary) = (self.file.take(), self.temporary.get_mut().take());
        self.disk.drive.threads.run(Box::new(move || {
            // A file that stays is swept later.
            let _ = temporary.map(fs::remove_file);
            drop(file);
        }));
    }
}

impl OnDrive for Drive {
    fn drive(&self) -> &Drive {
        self
    }
}

impl OnDrive for Disk {
    fn drive(&self) -> &Drive {
        &self.drive
    }
}

impl OnDrive for DiskFile {
    fn drive(&self) -> &Drive {
        &self.disk.drive
    }
}

/// Reads the record of a shard. Returns `None` if it is damaged or was never written.
pub(super) fn read_record(shard: &File) -> io::Result<Option<Record>> {
    let size = shard.metadata()?.len();
    for len in FOOTER_LENS.map(|len| len.min(size)) {
        let mut tail = vec![0; len as usize];
        shard.read_exact_at(&mut tail, size - len)?;
        if let Some(record) = Record::from_footer(&tail) {
            return Ok(Some(record));
        }
    }
    Ok(None)
}

/// Returns the bytes that objects may still take on a file system. A hundredth of it, and at most
/// 256 MiB, is held back for tombstones, so that a full store can be emptied.
pub(super) fn free_bytes(stats: &rustix::fs::StatVfs) -> u64 {
    let reserve = (stats.f_blocks * stats.f_frsize / 100).min(256 << 20);
    (stats.f_bavail * stats.f_frsize).saturating_sub(reserve)
}

/// Reports whether a file system has room for another object. Beside [bytes](free_bytes), an eighth
/// of its inodes, and at most 4,096, are held back for tombstones and the files of locks.
pub(super) fn has_room(stats: &rustix::fs::StatVfs) -> bool {
    // File systems without a limit report 0.
    let has_inodes = stats.f_files == 0 || stats.f_favail > (stats.f_files / 8).min(4096);
    has_inodes && (stats.f_blocks == 0 || free_bytes(stats) > 0)
}

/// Turns the error for a missing file into `None`.
pub(super) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn file_names(dir: &Path) -> io::Result<Vec<String>> {
    dir.read_dir()?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

pub(super) fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Creates `dir` durably, unless it exists.
pub(super) fn create_directory(dir: &Path) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| sync_directory(dir.parent().unwrap_or(dir))),
    }
}

/// Creates the empty file `name` in `dir` durably, unless it exists.
pub(super) fn create_marker(dir: &Path, name: &str) -> io::Result<()> {
    match File::create_new(dir.join(name)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|_| sync_directory(dir)),
    }
}

/// Replaces the small file at `path` on `disk` in one step, durably.
pub(super) fn replace_file(disk: &Arc<Disk>, path: &Path, content: &[u8]) -> io::Result<()> {
    let id = rand::random();
    let staged = create_staged(disk, id)?;
    (&**staged).write_all(content)?;
    staged.sync_all()?;
    fs::rename(disk.path_of(STAGING, id), path)?;
    sync_directory(path.parent().unwrap_or(path))
}

/// Creates the temporary file `id` in [`STAGING`]. Its lock shows that its writer is alive.
pub(super) fn create_staged(disk: &Arc<Disk>, id: u64) -> io::Result<Arc<DiskFile>> {
    let path = disk.path_of(STAGING, id);
    let file = DiskFile::new(disk, File::create_new(&path)?);
    *file.temporary.lock() = Some(path);
    file.lockable().lock()?;
    Ok(file)
}
