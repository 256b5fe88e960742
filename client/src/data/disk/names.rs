//! Opens, creates, removes and evicts files of the tier by name.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use millpond_proto::FileId;

use super::Inner;
use super::cached::{CachedFile, map_footprint};
use super::index::RemovedFile;
use super::space::SpaceCharge;
use crate::metrics::disk::DiskFailure;

impl Inner {
    /// Returns the file if it is in the tier. A file that cannot be used is removed. Blocks the
    /// thread, unless the file is already open.
    pub(super) fn load(&self, id: FileId) -> Option<Arc<CachedFile>> {
        {
            let mut index = self.index.lock();
            if let Some(file) = index.opened(&id) {
                return Some(file);
            }
            if !index.contains(&id) {
                return None;
            }
        }
        let names = self.names.lock();
        let loaded = self.load_named(id);
        drop(names);
        let (file, closed) = loaded?;
        // Closing files may wait for the disk, so it happens without the lock.
        drop(closed);
        Some(file)
    }

    /// Does the same as [`load`](Self::load) while the names are locked. Also returns the files that were closed to
    /// make room.
    fn load_named(&self, id: FileId) -> Option<(Arc<CachedFile>, Vec<Arc<CachedFile>>)> {
        // Another thread may have opened the file while this one waited for the names.
        let charge = {
            let mut index = self.index.lock();
            if let Some(file) = index.opened(&id) {
                return Some((file, Vec::new()));
            }
            index.charge(&id)?
        };
        if self.is_closed() {
            return None;
        }
        match CachedFile::load(&self.layout, id, charge) {
            Ok(file) => Some(self.index.lock().enter(file)),
            Err(error) => {
                self.metrics.count_failure(DiskFailure::Read);
                if error.kind() == io::ErrorKind::InvalidData {
                    tracing::warn!(file = %id, why = error.to_string(), "damaged cached file removed");
                } else {
                    tracing::warn!(file = %id, %error, "unreadable cached file removed");
                }
                let removed = self.remove_named(id);
                self.unlink(removed);
                None
            }
        }
    }

    /// Returns the file, and creates it if it is not in the tier; `None` if there is no space for it.
    pub(super) fn load_or_create(
        &self,
        id: FileId,
        size: u64,
    ) -> io::Result<Option<Arc<CachedFile>>> {
        if let Some(file) = self.load(id) {
            return Ok(Some(file));
        }
        // Room is made before the names are locked, since an eviction locks them too.
        if self.file_count() >= self.max_files.load(Ordering::Relaxed) && !self.evict_one(Some(&id))
        {
            return Ok(None);
        }
        let charge = Arc::new(SpaceCharge::new(Arc::clone(&self.used)));
        if !self.charge_space(&charge, map_footprint(size), id) {
            return Ok(None);
        }
        let names = self.names.lock();
        if let Some((file, _closed)) = self.load_named(id) {
            return Ok(Some(file));
        }
        if self.is_closed() {
            return Ok(None);
        }
        let made = CachedFile::create(&self.layout, id, size, charge);
        let entered = match made {
            Ok(file) => self.index.lock().enter(file),
            Err(error) => {
                if let Ok(trash) = self.layout.free_names(id) {
                    let _ = fs::remove_file(trash);
                }
                return Err(error);
            }
        };
        drop(names);
        Ok(Some(entered.0))
    }

    /// Adds `bytes` to `charge`, the disk space account of the file `keep`, and evicts other files if necessary.
    /// Returns `false` if there is no space.
    pub(super) fn charge_space(&self, charge: &SpaceCharge, bytes: u64, keep: FileId) -> bool {
        let try_charge = || {
            // Under this lock the sum is exact, so that it never exceeds the capacity.
            let _index = self.index.lock();
            let fits =
                self.used.load(Ordering::Relaxed) + bytes <= self.limit.load(Ordering::Relaxed);
            if fits {
                charge.add(bytes);
            }
            fits
        };
        if try_charge() {
            return true;
        }
        let _turn = self.evicting.lock();
        while !try_charge() {
            if !self.evict_one(Some(&keep)) {
                return false;
            }
        }
        true
    }

    /// Returns the number of cached files.
    pub(super) fn file_count(&self) -> u64 {
        self.index.lock().len() as u64
    }

    /// Evicts files until the tier is within its limits, or none is left that may be evicted.
    pub(super) fn evict_to_limits(&self) {
        let is_over = || {
            self.used.load(Ordering::Relaxed) > self.limit.load(Ordering::Relaxed)
                || self.file_count() > self.max_files.load(Ordering::Relaxed)
        };
        while is_over() && self.evict_one(None) {}
    }

    /// Evicts the least recently used file other than `keep`. Returns `false` if none may be evicted.
    pub(super) fn evict_one(&self, keep: Option<&FileId>) -> bool {
        let victim = self.index.lock().victim(keep);
        let Some(victim) = victim else {
            return false;
        };
        if self.remove(victim) {
            self.metrics.evicted_files.inc();
        }
        true
    }

    /// Removes a file, even if it is being read. Its readers keep its bytes, and its disk space, until they close it.
    /// Returns whether it was there.
    pub(super) fn remove(&self, id: FileId) -> bool {
        let names = self.names.lock();
        if self.is_closed() {
            return false;
        }
        let removed = self.remove_named(id);
        drop(names);
        let is_gone = removed.is_some();
        self.unlink(removed);
        is_gone
    }

    /// Deletes a removed file, which frees its disk space.
    fn unlink(&self, removed: Option<(RemovedFile, PathBuf)>) {
        let Some((removed, trash)) = removed else {
            return;
        };
        match fs::remove_file(&trash) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                self.metrics.count_failure(DiskFailure::Write);
                tracing::warn!(path = %trash.display(), %error, "cannot remove a cached file");
            }
        }
        drop(removed);
    }

    /// Removes a file from the index, and frees its names. Returns what still has to be deleted.
    fn remove_named(&self, id: FileId) -> Option<(RemovedFile, PathBuf)> {
        let removed = self.index.lock().remove(&id)?;
        match self.layout.free_names(id) {
            Ok(trash) => Some((removed, trash)),
            Err(error) => {
                self.metrics.count_failure(DiskFailure::Write);
                tracing::warn!(file = %id, %error, "cannot remove a cached file");
                None
            }
        }
    }
}
