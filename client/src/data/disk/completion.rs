//! Completes files of the tier in the background: syncs and verifies them, and fetches their missing pages.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::cached::{CachedFile, ReadError};
use super::{LocalDisk, pages};
use crate::data::DataService;
use crate::data::fetch::{FetchMode, OpenFile};
use crate::metrics::disk::DiskFailure;

/// Files of at least this size are synced and verified as soon as they are complete, or when they are read.
// Smaller ones wait until they are opened again: a sync of each would cost more than it gains.
const LARGE: u64 = 4 << 20;

/// Shortest time between two syncs of a file that is written and read at the same time.
const SYNC_EVERY: Duration = Duration::from_secs(5);

/// Bytes that are fetched ahead while a file is completed.
const AHEAD: u64 = 8 << 20;

impl LocalDisk {
    /// Completes a file that is opened again, in the background: verifies it if all pages are stored, and fetches the
    /// rest if at least half of them are.
    pub(super) fn make_whole(
        &self,
        service: &Arc<DataService>,
        file: &Arc<OpenFile>,
        cached: &Arc<CachedFile>,
    ) {
        let missing = cached.missing();
        if missing == 0 {
            self.settle(cached);
        } else if missing <= pages::count(cached.size) / 2 {
            self.complete(service, file, cached);
        }
    }

    /// Syncs and verifies a large file in the background, unless that was done a moment ago.
    pub(super) fn settle_if_large(&self, file: &Arc<CachedFile>) {
        let due = file.missing() == 0 || !file.synced_within(SYNC_EVERY);
        if file.size >= LARGE && due {
            self.settle(file);
        }
    }

    /// Syncs a file in the background, and verifies it if it is complete. A file that is closed or
    /// evicted before its turn is left out.
    fn settle(&self, file: &Arc<CachedFile>) {
        if file.is_whole() || file.settling.swap(true, Ordering::AcqRel) {
            return;
        }
        // Any number of files may wait for a slow disk, so waiting must not keep them open.
        let (this, id, waiting) = (self.clone(), file.id, Arc::downgrade(file));
        self.inner.tasks.start(async move {
            // The semaphore is never closed.
            let Ok(permit) = Arc::clone(&this.inner.settling).acquire_owned().await else {
                return;
            };
            // Not by `upgrade`: only the index may hand out a file that it could be closing.
            let is_same = |open: &&Arc<CachedFile>| Arc::as_ptr(open) == waiting.as_ptr();
            let Some(file) = this.inner.index.lock().peek(&id).filter(is_same).cloned() else {
                return;
            };
            let settling = tokio::task::spawn_blocking(move || {
                this.settle_now(&file);
                file.settling.store(false, Ordering::Release);
                drop(permit);
            });
            let _ = settling.await;
        });
    }

    /// Syncs and verifies a file. Removes it if the disk lost writes.
    fn settle_now(&self, file: &CachedFile) {
        let inner = &self.inner;
        // The kernel reports lost writes once. A second sync would succeed although they are missing, so the whole file
        // goes at the first failure.
        if let Err(error) = file.sync() {
            inner.metrics.count_failure(DiskFailure::Sync);
            tracing::warn!(
                file = %file.id,
                %error,
                "the disk lost writes to a cached file, which is removed"
            );
            if !file.is_gone() {
                inner.remove(file.id);
            }
            return;
        }
        if file.missing() > 0 {
            return;
        }
        match file.verify(|| inner.is_closed()) {
            Ok(0) => {}
            Ok(pages) => inner.report_dropped(file, &ReadError::Damaged(pages)),
            Err(error) => inner.report_dropped(file, &error),
        }
    }

    /// Fetches the missing pages in the background. If another file is being completed, this one waits until it is
    /// opened again.
    fn complete(&self, service: &Arc<DataService>, file: &Arc<OpenFile>, cached: &Arc<CachedFile>) {
        // The kernel can only read complete files directly. A file that is opened for the second time is worth the rest
        // of its bytes.
        if cached.completing.swap(true, Ordering::AcqRel) {
            return;
        }
        let Ok(permit) = Arc::clone(&self.inner.completing).try_acquire_owned() else {
            cached.completing.store(false, Ordering::Release);
            return;
        };
        let (this, service) = (self.clone(), Arc::clone(service));
        let (file, cached) = (Arc::clone(file), Arc::clone(cached));
        self.inner.tasks.start(async move {
            this.fetch_missing(&service, &file, &cached).await;
            cached.completing.store(false, Ordering::Release);
            drop(permit);
        });
    }

    /// Fetches and writes the missing pages, one piece after another.
    async fn fetch_missing(
        &self,
        service: &Arc<DataService>,
        file: &Arc<OpenFile>,
        cached: &CachedFile,
    ) {
        let mut at = 0;
        while let Some(missing) = cached.first_missing(at) {
            if cached.is_gone() {
                return;
            }
            let piece = service.layout.piece_at(file.id, file.size, missing.start);
            let ahead = missing.start..missing.end.min(missing.start + AHEAD);
            service.fetch_ahead(file, ahead, FetchMode::HINT);
            let deadline = Instant::now() + service.cluster.config.deadline;
            match service.piece(file, piece, deadline).await {
                Ok(fetched) => {
                    self.put(&service.budget, file, piece.start, &fetched.unread())
                        .await;
                }
                Err(error) => {
                    tracing::debug!(
                        file = %file.id,
                        error = &error as &dyn std::error::Error,
                        "a cached file could not be completed"
                    );
                    return;
                }
            }
            at = piece.range().end;
        }
    }
}
