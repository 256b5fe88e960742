//! Locks that hold among all processes: an `flock` on a majority of the disks.

use std::fs::{File, TryLockError};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::checksum::crc32c;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep};

use super::ErasureStore;
use super::disk::{Disk, DiskFile, LOCKS, if_present};
use super::fault::Fault;
use super::quorum::Answers;

/// Number of locks that the keys share. All processes must agree on it.
pub(super) const KEY_LOCKS: usize = 1024;

/// The lock of a key. Only the disks of its `files` may be changed. A call that runs on one of
/// these keeps that disk locked until it returns, even if its caller has given up.
pub(super) struct KeyLock<'a> {
    pub(super) files: Vec<Arc<DiskFile>>,
    _turn: MutexGuard<'a, ()>,
}

impl ErasureStore {
    /// Waits for the lock of `key`, on at least `need` disks.
    pub(super) async fn lock(&self, key: &str, need: usize) -> Result<KeyLock<'_>, Fault> {
        let index = crc32c(key.as_bytes()) as usize % KEY_LOCKS;
        let turn = self.turns[index].lock().await;
        let (begun, timeout) = (Instant::now(), self.settings.timeout);
        let mut always_taken = u32::MAX;
        loop {
            let try_lock = |_| async { self.try_lock(format!("{index:03x}"), need).await.enough() };
            let answers = self.with_members(try_lock, |_| false).await?;
            let refused = answers.done.iter().filter(|(_, file)| file.is_none());
            let taken = refused.fold(0, |places, (disk, _)| places | 1 << disk.place);
            always_taken &= taken;
            let files: Vec<_> = answers.values().into_iter().flatten().collect();
            // Locks that stay taken on a few disks belong to calls that hang there.
            let is_stuck = taken == always_taken && begun.elapsed() > timeout / 5;
            if taken == 0 || (is_stuck && files.len() >= need) {
                return Ok(KeyLock { files, _turn: turn });
            }
            self.unlock(&files).await;
            if begun.elapsed() > timeout * 2 {
                return Err(Fault::Locked);
            }
            sleep(Duration::from_millis(rand::random_range(1..8))).await;
        }
    }

    /// Releases locks now. Dropping them does it a little later, which makes the next holder wait.
    pub(super) async fn unlock(&self, files: &[Arc<DiskFile>]) {
        self.reading(0).each(files, |file| file.unlock()).await;
    }

    /// Tries to become the one process that heals, until the result is dropped. This only saves
    /// work: several healers at once are safe.
    pub(super) async fn try_lock_healing(&self) -> Option<Vec<Arc<DiskFile>>> {
        let need = self.geometry.write_quorum();
        let answers = self.try_lock("healing".to_owned(), need).await;
        let files: Vec<_> = answers.values().into_iter().flatten().collect();
        (files.len() >= need).then_some(files)
    }

    async fn try_lock(&self, name: String, need: usize) -> Answers<Disk, Option<Arc<DiskFile>>> {
        self.reading(need)
            .each(&self.members().disks, move |disk| {
                try_lock_file(disk, &name)
            })
            .await
    }
}

fn try_lock_file(disk: &Arc<Disk>, name: &str) -> io::Result<Option<Arc<DiskFile>>> {
    let path = disk.home.join(LOCKS).join(name);
    let file = if_present(File::open(&path))?.map_or_else(|| File::create(&path), Ok)?;
    let file = DiskFile::new(disk, file);
    match file.lockable().try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}
