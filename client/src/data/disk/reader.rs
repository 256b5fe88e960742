//! Reads from the tier, and keeps versions that are being read.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use millpond_proto::FileId;

use super::cached::{Backing, CachedFile, ReadError};
use super::index::path_key;
use super::{Inner, LocalDisk};
use crate::data::DataService;
use crate::data::fetch::OpenFile;
use crate::metrics::disk::DiskFailure;

/// An open handle of a reader. While it exists, the version that it reads is kept although a newer one is known.
#[derive(Debug)]
pub(crate) struct DiskReader {
    disk: LocalDisk,
    id: FileId,
}

impl Drop for DiskReader {
    fn drop(&mut self) {
        let replaced = self.disk.inner.index.lock().leave(self.id);
        if let Some(id) = replaced {
            self.disk.drop_replaced(id);
        }
    }
}

impl LocalDisk {
    /// Registers a reader of `file`. Removes the version that its path had before. A file that is used again is
    /// completed, so that the kernel can read it directly.
    pub(crate) fn join(&self, service: &Arc<DataService>, file: &Arc<OpenFile>) -> DiskReader {
        let (replaced, known) = {
            let mut index = self.inner.index.lock();
            index.join(file.id);
            let replaced = index.note_path(path_key(&file.path), file.id);
            (replaced, index.opened(&file.id))
        };
        if let Some(old) = replaced {
            self.drop_replaced(old);
        }
        if let Some(known) = known {
            self.make_whole(service, file, &known);
        }
        DiskReader {
            disk: self.clone(),
            id: file.id,
        }
    }

    /// Returns `range` of the file if it is verified and in the kernel's page cache. Never waits; may be called on any
    /// thread. The range must lie within the file and not be empty.
    pub(crate) fn try_read(&self, id: FileId, range: &Range<u64>) -> Option<Bytes> {
        // The calling thread also takes the kernel's next request, so it must not wait for the disk.
        if !self.inner.reads_without_waiting.load(Ordering::Relaxed) {
            return None;
        }
        let file = self.inner.index.lock().opened(&id)?;
        match file.try_read(range) {
            Ok(data) => Some(data),
            Err(error) => {
                if error.kind() == io::ErrorKind::Unsupported {
                    self.inner
                        .reads_without_waiting
                        .store(false, Ordering::Relaxed);
                }
                None
            }
        }
    }

    /// Returns `range` of the file if it is stored and undamaged. The range must lie within the file and not be empty.
    ///
    /// # Cancel safety
    /// Nothing is lost; a read that began is finished in the background.
    pub(crate) async fn read(&self, id: FileId, range: Range<u64>) -> Option<Bytes> {
        {
            let index = self.inner.index.lock();
            if !index.contains(&id) || index.peek(&id).is_some_and(|file| !file.holds(&range)) {
                return None;
            }
        }
        // The semaphore is never closed.
        let permit = Arc::clone(&self.inner.reads).acquire_owned().await.ok()?;
        let this = self.clone();
        let read = tokio::task::spawn_blocking(move || {
            let data = this.read_blocking(id, &range);
            drop(permit);
            data
        });
        read.await.ok()?
    }

    /// Does the same as [`read`](Self::read) on the present thread, which it blocks.
    fn read_blocking(&self, id: FileId, range: &Range<u64>) -> Option<Bytes> {
        let file = self.inner.load(id)?;
        match file.read(range) {
            Ok(data) => {
                self.settle_if_large(&file);
                Some(data)
            }
            Err(error) => {
                self.inner.report_dropped(&file, &error);
                None
            }
        }
    }

    /// Reports whether any of `range` of the file is stored.
    pub(crate) async fn holds_any(&self, id: FileId, range: Range<u64>) -> bool {
        if !self.knows(id) {
            return false;
        }
        let this = self.clone();
        let loaded = tokio::task::spawn_blocking(move || this.inner.load(id)).await;
        let file = loaded.ok().flatten();
        file.is_some_and(|file| file.holds_any(&range))
    }

    /// Returns the file for the kernel to read directly, if it is complete and verified. Never waits.
    pub(crate) fn backing(&self, id: FileId) -> Option<Backing> {
        // The kernel reads a file by itself only if the file is complete, so this is decided once, when the file is
        // opened.
        // The file is pinned under the lock, so that it is not evicted first.
        let mut index = self.inner.index.lock();
        Backing::pin(index.opened(&id)?)
    }
}

impl Inner {
    /// Counts and logs the pages of `file` that were dropped because of `error`.
    pub(super) fn report_dropped(&self, file: &CachedFile, error: &ReadError) {
        match error {
            ReadError::Missing => {}
            ReadError::Damaged(pages) => {
                self.metrics.corrupt_pages.inc_by(*pages);
                tracing::warn!(file = %file.id, pages, "damaged pages of a cached file dropped");
            }
            ReadError::Io(error) => {
                self.metrics.count_failure(DiskFailure::Read);
                tracing::warn!(file = %file.id, %error, "unreadable pages of a cached file dropped");
            }
        }
    }
}
