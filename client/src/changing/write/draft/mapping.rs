//! Writes through a mapping, which the kernel hands over in whole pages.
//!
//! Such a page carries along the bytes that it was filled with. After a merge these may be older
//! than the draft's, and the kernel can write the page before it drops it. So a draft remembers
//! what each range had until the kernel fills it again, and takes only the bytes that differ from that.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rangemap::RangeMap;

use crate::error::ClientError;

use super::old_bytes::OldBytes;
use super::other_writers::Placement;
use super::overlap::may_undo_others;
use super::{Draft, DraftState, range, usize_of};

/// A draft's knowledge of the pages that the kernel has of it.
#[derive(Debug, Default)]
pub(super) struct KernelPages {
    /// True once a program has mapped the file for writing.
    is_mapped: bool,
    /// True if a mapping has written since the last upload.
    has_unsent: bool,
    /// The ranges whose pages may be from before a merge.
    outdated: RangeMap<u64, PageContent>,
}

/// The bytes with which outdated pages were filled.
#[derive(Debug, Clone)]
struct PageContent(Arc<OldBytes>);

impl PartialEq for PageContent {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for PageContent {}

/// The pages of one write, with the draft's bytes in place of outdated ones.
struct MergedPages {
    data: Bytes,
    /// The ranges in which the kernel's pages differ from `data`.
    outdated: Vec<(Range<u64>, PageContent)>,
}

impl KernelPages {
    pub(super) const fn is_mapped(&self) -> bool {
        self.is_mapped
    }

    pub(super) const fn has_unsent(&self) -> bool {
        self.has_unsent
    }

    pub(super) const fn on_stored(&mut self) {
        self.has_unsent = false;
    }

    /// Records that the kernel has the draft's bytes in `range`, or none.
    pub(super) fn on_current(&mut self, range: Range<u64>) {
        if !range.is_empty() {
            self.outdated.remove(range);
        }
    }
}

impl DraftState {
    /// Records that the bytes which the draft has not written are about to be another version's.
    pub(super) fn outdate_pages(&mut self) {
        let content = PageContent(Arc::new(OldBytes::of_left_base(self)));
        for unwritten in self.content.written().gaps(&(0..u64::MAX)) {
            for range in Vec::from_iter(self.pages.outdated.gaps(&unwritten)) {
                self.pages.outdated.insert(range, content.clone());
            }
        }
    }
}

impl Draft {
    /// Records that a program has mapped the file for writing. If the base version is gone, reads
    /// then follow what other clients write in place.
    pub fn note_mapping(&self) {
        self.state().pages.is_mapped = true;
    }

    /// Does the same as [`try_read`](Self::try_read) for pages of the kernel.
    pub fn try_read_pages(&self, offset: u64, len: u32) -> Option<Bytes> {
        self.begin_fill(offset, len);
        self.try_read(offset, len)
    }

    /// Does the same as [`read`](Self::read) for pages of the kernel.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read).
    pub async fn read_pages(&self, offset: u64, len: u32) -> Result<Bytes, ClientError> {
        loop {
            let stamp = self.begin_fill(offset, len);
            let data = self.read(offset, len).await?;
            if self.state().stamp == stamp {
                return Ok(data);
            }
        }
    }

    /// Records that the kernel fills these pages, and returns the draft's stamp.
    fn begin_fill(&self, offset: u64, len: u32) -> u64 {
        let mut state = self.state();
        state.pages.on_current(range(offset, len.into()));
        state.stamp
    }

    /// Writes what a program has changed in the mapped `pages` at `offset`.
    ///
    /// # Errors
    /// `Stale` if that cannot be told from the changes of another client; the errors of
    /// [`write`](Self::write).
    pub async fn write_pages(&self, offset: u64, pages: Bytes) -> Result<(), ClientError> {
        let _lock = self.lock().await;
        self.note_mapping();
        let merged = loop {
            match Box::pin(self.merge_pages(offset, &pages)).await {
                Err(error) if self.can_be_merged(&error) => self.merge_locked().await?,
                merged => break merged?,
            }
        };
        self.write_locked(offset, merged.data, Placement::Fixed)
            .await?;
        let mut state = self.state();
        state.pages.has_unsent = true;
        state.pages.outdated.extend(merged.outdated);
        Ok(())
    }

    /// Replaces the outdated bytes that `pages` at `offset` carry along.
    async fn merge_pages(&self, offset: u64, pages: &Bytes) -> Result<MergedPages, ClientError> {
        let written = range(offset, pages.len() as u64);
        let mut merged = MergedPages {
            data: pages.clone(),
            outdated: Vec::new(),
        };
        if written.is_empty() || !self.is_edited_in_place(&self.state()) {
            return Ok(merged);
        }
        self.check_changeable()?;
        // It may merge, so it comes before the comparison.
        self.copy_up(&written, u64::MAX).await?;
        self.keep_uploaded(&written).await?;
        let outdated: Vec<_> = (self.state().pages.outdated.overlapping(&written))
            .map(|(range, content)| (range.clone(), Arc::clone(&content.0)))
            .collect();
        for (range, old_bytes) in outdated {
            for step in old_bytes.steps(range.start.max(written.start)..range.end.min(written.end))
            {
                let within = usize_of(step.start - offset)..usize_of(step.end - offset);
                let ours = &pages[within.clone()];
                let present = self.read_exact(step.clone()).await?;
                let old = match old_bytes.read(self, &step, &present).await? {
                    Some(old) if old != present => old,
                    None if may_undo_others(ours, &present) => return Err(self.stale()),
                    _ => continue,
                };
                let mut data = BytesMut::from(merged.data);
                for ((byte, old), present) in data[within].iter_mut().zip(&*old).zip(&*present) {
                    if byte == old {
                        *byte = *present;
                    }
                }
                merged.data = data.freeze();
                let content = OldBytes::of_bytes(self, step.start, ours);
                merged.outdated.push((step, PageContent(Arc::new(content))));
            }
        }
        Ok(merged)
    }
}
