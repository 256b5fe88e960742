//! Locks on whole files (`flock`) that end when their holder drops them.
//!
//! Such a lock lasts until the last descriptor of its open file is closed. A child that any thread
//! starts has a copy of each descriptor until `exec`, and a forked worker for as long as it lives.
//! So closing the file does not free the lock for certain.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Seek, Write};
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process;
use std::sync::atomic::{AtomicU32, Ordering};

/// An open file that is unlocked when it is dropped. The kernel unlocks it when the process dies.
#[derive(Debug)]
pub struct LockableFile {
    file: File,
    /// Id of the process that has taken the lock; 0 if none has.
    locker: AtomicU32,
}

impl LockableFile {
    /// Opens the lock file at `path`, and creates it with `mode` if it is missing.
    ///
    /// # Errors
    /// As [`OpenOptions::open`].
    pub fn open(path: &Path, mode: u32) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        // Not truncated: if the file is locked, it has the id of the process that holds the lock.
        options.read(true).write(true).create(true).truncate(false);
        options.mode(mode).open(path).map(Self::from)
    }

    /// Returns the process id in the file. It only improves a message, so a failure is ignored.
    pub fn read_pid(&mut self) -> Option<u32> {
        io::read_to_string(&self.file).ok()?.trim().parse().ok()
    }

    /// Replaces the content of the file by the id of this process.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_pid(&mut self) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.rewind()?;
        writeln!(self.file, "{}", process::id())
    }

    /// Takes the exclusive lock without waiting.
    ///
    /// # Errors
    /// As [`File::try_lock`].
    pub fn try_lock(&self) -> Result<(), TryLockError> {
        self.file.try_lock().map(|()| self.note_locked())
    }

    /// Takes a shared lock without waiting.
    ///
    /// # Errors
    /// As [`File::try_lock_shared`].
    pub fn try_lock_shared(&self) -> Result<(), TryLockError> {
        self.file.try_lock_shared().map(|()| self.note_locked())
    }

    /// Takes the exclusive lock. Blocks the thread until it is free.
    ///
    /// # Errors
    /// As [`File::lock`].
    pub fn lock(&self) -> io::Result<()> {
        self.file.lock().map(|()| self.note_locked())
    }

    fn note_locked(&self) {
        self.locker.store(process::id(), Ordering::Relaxed);
    }
}

impl From<File> for LockableFile {
    fn from(file: File) -> Self {
        Self {
            file,
            locker: AtomicU32::new(0),
        }
    }
}

impl Deref for LockableFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

impl DerefMut for LockableFile {
    fn deref_mut(&mut self) -> &mut File {
        &mut self.file
    }
}

impl Drop for LockableFile {
    fn drop(&mut self) {
        // A forked child that drops its copy must leave the lock to its parent.
        let locker = *self.locker.get_mut();
        if locker != 0 && locker == process::id() {
            let _ = self.file.unlock();
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::NamedTempFile;

    use super::*;

    fn is_locked(path: &NamedTempFile) -> bool {
        let other = LockableFile::from(path.reopen().unwrap());
        other.try_lock().is_err()
    }

    #[test]
    fn a_dropped_lock_is_free_while_a_child_has_its_file_open() {
        let path = NamedTempFile::new().unwrap();
        let ways: [fn(&LockableFile); 3] = [
            |file| file.lock().unwrap(),
            |file| file.try_lock().unwrap(),
            |file| file.try_lock_shared().unwrap(),
        ];
        for lock in ways {
            let file = LockableFile::from(path.reopen().unwrap());
            lock(&file);
            let _in_a_child = file.try_clone().unwrap();
            assert!(is_locked(&path));
            drop(file);
            assert!(!is_locked(&path));
        }
    }

    #[test]
    fn a_forked_child_leaves_the_lock_to_its_parent() {
        let path = NamedTempFile::new().unwrap();
        let in_the_parent = path.reopen().unwrap();
        let inherited = LockableFile::from(in_the_parent.try_clone().unwrap());
        inherited.lock().unwrap();
        let parent = std::os::unix::process::parent_id();
        inherited.locker.store(parent, Ordering::Relaxed);
        drop(inherited);
        assert!(is_locked(&path));
    }
}
