//! Writes through a mapping, which the kernel hands over in whole pages.
//!
//! Such a page carries along the bytes that it was filled with. After a merge these may be older
//! than the draft's, and the kernel can write the page before it drops it. So a draft remembers
//! what each range had until the kernel fills it again, and takes only the bytes that differ from that.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rangemap::{RangeMap, RangeSet};

use crate::error::ClientError;

use super::content::io::ContentIo;
use super::content::{range, usize_of};
use super::old_bytes::OldBytes;
use super::overlap::may_undo_others;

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

/// Ranges in which the kernel's pages may differ from the draft, with the bytes that they have.
#[derive(Debug, Default)]
pub(super) struct OutdatedPages(Vec<(Range<u64>, PageContent)>);

impl KernelPages {
    pub(super) const fn is_mapped(&self) -> bool {
        self.is_mapped
    }

    pub(super) const fn has_unsent(&self) -> bool {
        self.has_unsent
    }

    /// Records that a program has mapped the file for writing.
    pub(super) const fn on_mapped(&mut self) {
        self.is_mapped = true;
    }

    /// Records that a mapping has written pages, which still have the `outdated` bytes.
    pub(super) fn on_written(&mut self, outdated: OutdatedPages) {
        self.has_unsent = true;
        self.outdated.extend(outdated.0);
    }

    /// Records that all but the `written` bytes, which are `old`, are about to be another version's.
    pub(super) fn on_rebase(&mut self, written: &RangeSet<u64>, old: OldBytes) {
        let content = PageContent(Arc::new(old));
        for unwritten in written.gaps(&(0..u64::MAX)) {
            for range in Vec::from_iter(self.outdated.gaps(&unwritten)) {
                self.outdated.insert(range, content.clone());
            }
        }
    }

    pub(super) fn outdated_in(&self, range: &Range<u64>) -> OutdatedPages {
        let outdated = self.outdated.overlapping(range);
        OutdatedPages(
            outdated
                .map(|(range, content)| (range.clone(), content.clone()))
                .collect(),
        )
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

impl OutdatedPages {
    /// Returns `pages`, which lie at `offset`, with the draft's bytes in place of the outdated ones
    /// that they carry along. Also returns where the kernel's pages differ from the result.
    pub(super) async fn merge(
        self,
        io: ContentIo<'_>,
        offset: u64,
        pages: &Bytes,
    ) -> Result<(Bytes, Self), ClientError> {
        let written = range(offset, pages.len() as u64);
        let mut merged = pages.clone();
        let mut outdated = Vec::new();
        for (range, PageContent(old_bytes)) in self.0 {
            for step in old_bytes.steps(range.start.max(written.start)..range.end.min(written.end))
            {
                let within = usize_of(step.start - offset)..usize_of(step.end - offset);
                let ours = &pages[within.clone()];
                let present = io.read_exact(step.clone()).await?;
                let old = match old_bytes.read(io, &step, &present).await? {
                    Some(old) if old != present => old,
                    None if may_undo_others(ours, &present) => return Err(io.stale()),
                    _ => continue,
                };
                let mut data = BytesMut::from(merged);
                for ((byte, old), present) in data[within].iter_mut().zip(&*old).zip(&*present) {
                    if byte == old {
                        *byte = *present;
                    }
                }
                merged = data.freeze();
                let content = OldBytes::of_bytes(&io.service.staging, step.start, ours);
                outdated.push((step, PageContent(Arc::new(content))));
            }
        }
        Ok((merged, Self(outdated)))
    }
}
