//! Reads a draft.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use millpond_proto::{ErrorKind, FileId};

use crate::changing::write::content::{ByteSource, Stretch};
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::upload::UploadSource;
use crate::changing::write::upload::early_upload::PartState;
use crate::changing::write::upload::run::FlushSource;
use crate::error::ClientError;

use super::{Draft, range, usize_of};

/// Most bytes of one read from the base version.
const STEP: u32 = 1 << 20;

/// A draft as the source of its uploads.
pub(super) struct DraftBytes<'a>(pub(super) &'a Draft);

// It needs no check: changes wait for the parts that they touch.
impl UploadSource for DraftBytes<'_> {
    type Error = ClientError;

    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read(&self, range: Range<u64>) -> impl Future<Output = Result<Bytes, ClientError>> + Send {
        self.0.read_part(range)
    }
}

impl FlushSource for DraftBytes<'_> {
    async fn upload_begun(&self, id: &str) {
        self.0.note(NoteLine::Upload(id.to_owned())).await;
    }

    fn record_part(&self, number: u32, state: PartState) {
        if let Some(upload) = self.0.state().upload.running_mut() {
            upload.record_part(number, state);
        }
    }

    fn may_overwrite(&self) -> bool {
        self.0.holds_lock()
    }
}

impl Draft {
    /// Returns the place of each range of the file.
    pub(crate) fn stretches(&self) -> Vec<Stretch> {
        self.state().content.plan(0..u64::MAX)
    }

    /// Returns up to `len` bytes at `offset` if they are in memory; `None` otherwise. Never waits.
    pub fn try_read(&self, offset: u64, len: u32) -> Option<Bytes> {
        let mut state = self.state.lock();
        if let Some(former) = &state.former {
            return former.try_read(offset, len);
        }
        let plan = state.content.plan(range(offset, u64::from(len)));
        match plan.as_slice() {
            [] => Some(Bytes::new()),
            [one] => match one.from {
                ByteSource::Staged => state.staged.in_memory(&one.range),
                ByteSource::Base => {
                    let base = Arc::clone(state.base.as_ref()?);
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
            let truncations = self.state.lock().truncations;
            if let Some(former) = self.former() {
                return former.read_boxed(offset, len).await;
            }
            match self.read_range(wanted.clone()).await {
                // The bytes that were cut off meanwhile have come as zeros.
                Ok(_) if self.state.lock().truncations != truncations => {}
                // Other clients write the file too, so their version becomes the base.
                Err(error) if self.can_be_merged(&error) => {
                    let _lock = self.lock().await;
                    if self.below() == below && self.can_be_merged(&error) {
                        self.merge_locked().await?;
                    }
                }
                Err(error) if error.kind() == ErrorKind::Stale && self.was_rebased(below).await => {
                }
                read => return read,
            }
        }
    }

    /// Waits for a change of the draft in progress. Then reports whether `below` is no longer the base version.
    async fn was_rebased(&self, below: Option<FileId>) -> bool {
        drop(self.lock().await);
        self.below() != below
    }

    /// Returns the bytes `range`, cut at the end of the file.
    pub(crate) async fn read_range(&self, range: Range<u64>) -> Result<Bytes, ClientError> {
        let plan = self.state.lock().content.plan(range);
        if let [one] = plan.as_slice() {
            return self.read_stretch(one.range.clone(), one.from).await;
        }
        let len: u64 = plan.iter().map(|it| it.range.end - it.range.start).sum();
        let mut whole = BytesMut::with_capacity(usize_of(len));
        for stretch in plan {
            let part = self.read_stretch(stretch.range, stretch.from).await?;
            whole.extend_from_slice(&part);
        }
        Ok(whole.freeze())
    }

    /// Returns the bytes `range`, a part of an upload. Reads staged bytes into a buffer that earlier parts have used.
    async fn read_part(&self, range: Range<u64>) -> Result<Bytes, ClientError> {
        let file = {
            let state = self.state.lock();
            let file = state.staged.file();
            file.filter(|_| state.content.is_staged(&range))
                .map(Arc::clone)
        };
        let Some(file) = file else {
            return self.read_range(range).await;
        };
        if let Some(filled) = file.filled.take(&range) {
            return Ok(Bytes::from_owner(filled));
        }
        let mut buffer = (self.service.staging.buffers).take(usize_of(range.end - range.start));
        let wanted = range.clone();
        let data = self.blocking("read", move || {
            file.read_part(&mut buffer.bytes, wanted)?;
            Ok(Bytes::from_owner(buffer))
        });
        let data = data.await?;
        if self.state.lock().content.is_staged(&range) {
            return Ok(data);
        }
        // The range was released or cut off meanwhile, so these bytes may be zeros.
        self.read_exact(range).await
    }

    /// Returns the bytes `range`, all of which come from the source `from`.
    async fn read_stretch(
        &self,
        range: Range<u64>,
        from: ByteSource,
    ) -> Result<Bytes, ClientError> {
        // Released bytes cannot be read back before the file is closed: to complete the upload early would show a
        // partial file under its name.
        let len = range.end - range.start;
        match from {
            ByteSource::Zeros => Ok(Bytes::from(vec![0; usize_of(len)])),
            ByteSource::Base => self.read_base(range).await,
            ByteSource::Released => Err(ClientError::Sent {
                path: self.path().unwrap_or_default(),
            }),
            ByteSource::Staged => {
                let file = {
                    let mut state = self.state.lock();
                    if state.content.is_staged(&range)
                        && let Some(data) = state.staged.in_memory(&range)
                    {
                        return Ok(padded(data, len));
                    }
                    state.staged.file().map(Arc::clone)
                };
                let Some(file) = file else {
                    // The staged bytes were dropped since the read was planned.
                    return Box::pin(self.read_exact(range)).await;
                };
                let wanted = range.clone();
                let data = self.blocking("read", move || file.read(wanted)).await?;
                if self.state.lock().content.is_staged(&range) {
                    return Ok(data.into());
                }
                // The range was released or cut off meanwhile, so these bytes may be zeros.
                Box::pin(self.read_exact(range)).await
            }
        }
    }

    /// Returns exactly the bytes `range`, with zeros beyond the end of the file.
    pub(super) async fn read_exact(&self, range: Range<u64>) -> Result<Bytes, ClientError> {
        let len = range.end - range.start;
        Ok(padded(self.read_range(range).await?, len))
    }

    /// Returns the bytes `range` of the base version.
    pub(super) async fn read_base(&self, range: Range<u64>) -> Result<Bytes, ClientError> {
        let Some(base) = self.state.lock().base.as_ref().map(Arc::clone) else {
            return Err(self.stale());
        };
        let len = range.end - range.start;
        if len <= u64::from(STEP) {
            return exact(base.read(range.start, len as u32).await?, len, || {
                self.stale()
            });
        }
        let mut whole = BytesMut::with_capacity(usize_of(len));
        let mut at = range.start;
        while at < range.end {
            let step = (range.end - at).min(u64::from(STEP));
            let part = exact(base.read(at, step as u32).await?, step, || self.stale())?;
            whole.extend_from_slice(&part);
            at += step;
        }
        Ok(whole.freeze())
    }

    /// Returns the error for bytes of the base version that are not available any more.
    pub(super) fn stale(&self) -> ClientError {
        ClientError::Stale {
            path: self.path().unwrap_or_default(),
        }
    }

    /// Returns the position of the next data at or after `offset`.
    pub fn seek_data(&self, offset: u64) -> Option<u64> {
        if let Some(former) = self.former() {
            return former.seek_data(offset);
        }
        self.state.lock().content.data_at_or_after(offset)
    }

    /// Returns the position of the next hole at or after `offset`; `None` beyond the end of the file.
    pub fn seek_hole(&self, offset: u64) -> Option<u64> {
        if let Some(former) = self.former() {
            return former.seek_hole(offset);
        }
        let state = self.state.lock();
        let within = offset < state.content.size();
        within.then(|| state.content.hole_at_or_after(offset))
    }
}

/// Extends `data` with zeros to `len` bytes.
fn padded(data: Bytes, len: u64) -> Bytes {
    if data.len() as u64 == len {
        return data;
    }
    let mut whole = BytesMut::from(&data[..]);
    whole.resize(usize_of(len), 0);
    whole.freeze()
}

/// Returns `data` if it has `len` bytes, and the error `stale` otherwise.
fn exact(data: Bytes, len: u64, stale: impl Fn() -> ClientError) -> Result<Bytes, ClientError> {
    if data.len() as u64 == len {
        Ok(data)
    } else {
        Err(stale())
    }
}
