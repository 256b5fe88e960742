//! Reads a draft.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, FileId, compiled_once};

use crate::changing::write::content_map::ByteSource;
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::upload::UploadSource;
use crate::changing::write::upload::early_upload::PartState;
use crate::changing::write::upload::run::FlushSource;
use crate::error::ClientError;

use super::content::{range, usize_of};
use super::{Draft, merge, retained};

/// A draft as the source of its uploads.
pub(super) struct DraftBytes<'a>(pub(super) &'a Draft);

// It needs no check: changes wait for the parts that they touch.
impl UploadSource for DraftBytes<'_> {
    type Error = ClientError;

    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read(&self, range: Range<u64>) -> impl Future<Output = Result<Bytes, ClientError>> + Send {
        self.0.io().read_part(range)
    }
}

impl FlushSource for DraftBytes<'_> {
    async fn upload_begun(&self, id: &str) {
        self.0.io().note(NoteLine::Upload(id.to_owned())).await;
    }

    fn record_part(&self, number: u32, state: PartState) {
        self.0.state().upload.record_part(number, state);
    }

    fn may_overwrite(&self) -> bool {
        self.0.state().others.holds_lock()
    }
}

impl Draft {
    /// Returns up to `len` bytes at `offset` if they are in memory; `None` otherwise. Never waits.
    pub fn try_read(&self, offset: u64, len: u32) -> Option<Bytes> {
        let mut state = self.state();
        if let Some(former) = &state.former {
            return former.try_read(offset, len);
        }
        let plan = state.content.plan(range(offset, u64::from(len)));
        match plan.as_slice() {
            [] => Some(Bytes::new()),
            [one] => match one.from {
                ByteSource::Staged => state.content.read_memory(&one.range),
                ByteSource::Base => {
                    let base = Arc::clone(state.content.base_file()?);
                    let (from, len) = (one.range.start, one.range.end - one.range.start);
                    drop(state);
                    base.try_read(from, u32::try_from(len).ok()?)
                }
                ByteSource::Zeros => {
                    let len = one.range.end - one.range.start;
                    Some(Bytes::from(vec![0; usize_of(len)]))
                }
                ByteSource::Released => None,
            },
            _ => None,
        }
    }

    /// Returns up to `len` bytes at `offset`. The answer is short only at the end of the file.
    ///
    /// # Errors
    /// `Stale` if the store's file was replaced and bytes that were not written here are not to be had any more; errors
    /// of the store and of the staging directory.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn read(&self, offset: u64, len: u32) -> Result<Bytes, ClientError> {
        let wanted = range(offset, u64::from(len));
        loop {
            let below = self.below();
            let truncations = self.state().content.truncations();
            if let Some(former) = self.former() {
                return former.read_boxed(offset, len).await;
            }
            match self.io().read_range(wanted.clone()).await {
                // The bytes that were cut off meanwhile have come as zeros.
                Ok(_) if self.state().content.truncations() != truncations => {}
                // Other clients write the file too, so their version becomes the base.
                Err(error) if self.state().can_be_merged(&error) => {
                    let _lock = self.lock().await;
                    if self.below() == below && self.state().can_be_merged(&error) {
                        merge::replace_lost_base(self).await?;
                    }
                }
                Err(error) if error.kind() == ErrorKind::Stale && self.was_rebased(below).await => {
                }
                read => return read,
            }
        }
    }

    /// Boxes [`read`](Self::read), which may thus call itself.
    fn read_boxed(&self, offset: u64, len: u32) -> BoxFuture<'_, Result<Bytes, ClientError>> {
        Box::pin(self.read(offset, len))
    }

    /// Waits for a change of the draft in progress. Then reports whether `below` is no longer the base version.
    async fn was_rebased(&self, below: Option<FileId>) -> bool {
        drop(self.lock().await);
        self.below() != below
    }

    /// Calls [`try_read`](Self::try_read) for pages that the kernel fills.
    pub fn try_read_pages(&self, offset: u64, len: u32) -> Option<Bytes> {
        self.begin_fill(offset, len);
        self.try_read(offset, len)
    }

    /// Calls [`read`](Self::read) for pages that the kernel fills.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read).
    pub async fn read_pages(&self, offset: u64, len: u32) -> Result<Bytes, ClientError> {
        loop {
            let stamp = self.begin_fill(offset, len);
            let data = self.read(offset, len).await?;
            if self.state().content.stamp() == stamp {
                return Ok(data);
            }
        }
    }

    /// Records that the kernel fills these pages, and returns the draft's stamp.
    fn begin_fill(&self, offset: u64, len: u32) -> u64 {
        let mut state = self.state();
        state.pages.on_current(range(offset, len.into()));
        state.content.stamp()
    }

    /// Returns the position of the next data at or after `offset`.
    pub fn seek_data(&self, offset: u64) -> Option<u64> {
        if let Some(former) = self.former() {
            return former.seek_data(offset);
        }
        self.state().content.data_at_or_after(offset)
    }

    /// Returns the position of the next hole at or after `offset`; `None` beyond the end of the file.
    pub fn seek_hole(&self, offset: u64) -> Option<u64> {
        if let Some(former) = self.former() {
            return former.seek_hole(offset);
        }
        let state = self.state();
        let within = offset < state.content.size();
        within.then(|| state.content.hole_at_or_after(offset))
    }

    /// Records that programs read the draft, so that it never shows the bytes of another file.
    pub fn note_readers(&self) {
        let mut state = self.state();
        // Each assignment saves the state.
        if !state.others.has_readers() {
            state.others.on_reader();
        }
    }

    /// Reports whether reads and attributes are those of a file that the path holds no more.
    pub fn shows_former_file(&self) -> bool {
        self.state().former.is_some()
    }

    pub(super) fn former(&self) -> Option<Arc<Self>> {
        self.state().former.as_ref().map(Arc::clone)
    }

    /// Retains the base version if the draft needs it. Called before the store loses that version.
    ///
    /// # Errors
    /// Refused as `NoSpace` if the staging directory has no room for it; `Timeout` if it cannot be fetched in half of a
    /// call's time; errors of reading.
    #[compiled_once]
    pub async fn keep(&self) -> Result<(), ClientError> {
        let below = {
            let state = self.state();
            // A volume keeps the versions that are open.
            let needed = state.content.needs_base() && !state.patches();
            state.content.base_file().filter(|_| needed).map(Arc::clone)
        };
        if let Some(below) = below
            && let Some(copy) = retained::keep(self.io(), &below, self.number().is_some()).await?
        {
            self.state().save_retained(below.file_id(), &copy);
        }
        Ok(())
    }
}
