//! Uploads of encoded objects in parts.
//!
//! The parts of the file come in any order, but are encoded in order, and the result is cut into
//! parts of its own. A call that fails or is dropped takes bytes with it, so the upload is then
//! refused as `InUse`, and the writer sends the file again.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use tokio::sync::Mutex;

use super::encoder::{ObjectEncoder, SLICE};
use super::spool::PartSpool;
use super::{EncodedUfs, etag};
use crate::error::{UfsError, UfsOp};
use crate::metadata::Metadata;
use crate::parts::send_parts;
use crate::ufs::Ufs;
use crate::write::{Attributes, Condition, PartRules, Upload};

/// The latest bytes of the file that are not encoded yet, so that their parts can be sent again.
// Programs that write archives go back to the header of the member that they have just ended.
const REPLACEABLE: u64 = 16 << 20;

/// Parts that one call sends at a time.
const PARALLEL_PARTS: usize = 4;

/// An upload that encodes the file.
pub(super) struct EncodedUpload {
    inner: Box<dyn Upload>,
    uri: String,
    /// `None` after a call failed or was dropped while it had the state.
    state: Mutex<Option<EncodingState>>,
    /// Bytes of the object that the store has.
    sent: AtomicU64,
}

struct EncodingState {
    spool: PartSpool,
    /// `None` after the end of the file.
    encoder: Option<ObjectEncoder>,
    /// The end of the object, as far as it is not in parts yet.
    rest: Bytes,
    rules: PartRules,
    /// Number and offset of the object's next part.
    next: (u32, u64),
}

impl EncodedUpload {
    /// Begins an upload to the file at `path` of `ufs`.
    pub(super) async fn begin(
        ufs: &EncodedUfs,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Self, UfsError> {
        let (stored_path, uri) = (ufs.stored_path(UfsOp::Upload, path)?, ufs.object_uri(path));
        let spool = PartSpool::create().await;
        let spool = spool.map_err(|error| spool_error(&uri, &error))?;
        let encoder = ObjectEncoder::begin(ufs.keys.as_deref(), ufs.compresses, path).await;
        let attributes = ufs.stored_attributes(attributes);
        let begun = (ufs.inner).upload(&stored_path, &attributes, is_conditional);
        let inner = begun.await?;
        let state = EncodingState {
            spool,
            encoder: Some(encoder),
            rest: Bytes::new(),
            rules: ufs.inner.abilities().parts,
            next: (0, 0),
        };
        Ok(Self {
            inner,
            uri,
            state: Mutex::new(Some(state)),
            sent: AtomicU64::new(0),
        })
    }

    /// Encodes the object's next part and sends it. Returns `false` if the file has too few bytes for it.
    async fn send_next(&self, is_whole: bool) -> Result<bool, UfsError> {
        let mut slot = self.state.lock().await;
        let mut state = slot.take().ok_or_else(|| self.must_restart())?;
        let encoded = state.encode_part(is_whole).await;
        let data = encoded.map_err(|error| spool_error(&self.uri, &error))?;
        let ((number, offset), len) = (state.next, data.len() as u64);
        if len > 0 {
            state.next = (number + 1, offset + len);
        }
        *slot = Some(state);
        drop(slot);
        if len > 0 {
            self.inner.part(number, offset, data).await?;
            self.sent.fetch_add(len, Ordering::Relaxed);
        }
        Ok(len > 0)
    }

    fn must_restart(&self) -> UfsError {
        let cause =
            "a part changed or was lost after it was encoded, so the whole file must be sent again";
        UfsError::refused(Refusal::InUse, UfsOp::Upload, &self.uri, cause)
    }
}

impl EncodingState {
    /// Returns the object's next part, or no bytes if there is none yet. `is_whole` says that the
    /// spool has the end of the file.
    async fn encode_part(&mut self, is_whole: bool) -> io::Result<Bytes> {
        let len = part_len(&self.rules, self.next.0) as usize;
        while let Some(mut encoder) = self.encoder.take() {
            let ready = self.spool.ready();
            if encoder.output.len() >= len {
                let rest = encoder.output.split_off(len);
                let part = std::mem::replace(&mut encoder.output, rest);
                self.encoder = Some(encoder);
                return Ok(part.into());
            } else if !is_whole && ready < REPLACEABLE + SLICE as u64 {
                self.encoder = Some(encoder);
                break;
            } else if ready == 0 {
                self.rest = encoder.finish();
            } else {
                let slice = self.spool.take(ready.min(SLICE as u64)).await?;
                self.encoder = Some(encoder.write(slice).await?);
            }
        }
        Ok(self.rest.split_to(len.min(self.rest.len())))
    }
}

#[async_trait]
impl Upload for EncodedUpload {
    fn id(&self) -> &str {
        self.inner.id()
    }

    async fn part(&self, _: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        // Each call sends about as much as it brought, so that the writer's parts in flight are
        // also in flight at the store.
        let share = data.len().div_ceil(SLICE) + 1;
        {
            let mut slot = self.state.lock().await;
            let state = slot
                .take()
                .filter(|state| state.encoder.is_some() && offset >= state.spool.taken());
            let mut state = state.ok_or_else(|| self.must_restart())?;
            state
                .spool
                .add(offset, data)
                .await
                .map_err(|error| spool_error(&self.uri, &error))?;
            *slot = Some(state);
        }
        for _ in 0..share {
            if !self.send_next(false).await? {
                break;
            }
        }
        Ok(())
    }

    async fn copy_part(
        &self,
        _: u32,
        _: u64,
        _: &str,
        _: &FileVersion,
        _: Range<u64>,
    ) -> Result<(), UfsError> {
        let cause = "parts of encrypted or compressed objects cannot be copied";
        Err(UfsError::new(
            ErrorKind::Unsupported,
            UfsOp::Upload,
            &self.uri,
            cause,
        ))
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let received = |state: &EncodingState| state.spool.taken() + state.spool.ready();
        if self.state.lock().await.as_ref().map(received) != Some(size) {
            return Err(self.must_restart());
        }
        let sender = |_| async {
            while self.send_next(true).await? {}
            Ok::<(), UfsError>(())
        };
        send_parts(0..PARALLEL_PARTS, PARALLEL_PARTS, sender).await?;
        let sent = self.sent.load(Ordering::Relaxed);
        if self.state.lock().await.as_ref().map(|state| state.next.1) != Some(sent) {
            return Err(self.must_restart());
        }
        let stored = self
            .inner
            .complete(sent, &etag::stored_condition(condition))
            .await?;
        Ok(etag::shown_metadata(stored, size))
    }

    async fn abort(&self) -> Result<(), UfsError> {
        self.inner.abort().await
    }
}

/// Returns the length of the object's part `number`. The object's size is not known before its end,
/// so the length doubles with each twentieth of the parts in their second half.
fn part_len(rules: &PartRules, number: u32) -> u64 {
    let doublings = match number.checked_sub(rules.count / 2) {
        _ if rules.equal => 2,
        Some(late) => (late / (rules.count / 20).max(1) + 1).min(10),
        None => 0,
    };
    ((SLICE as u64) << doublings).clamp(rules.min, rules.max)
}

/// Returns the error of a temporary file, or of a thread that encodes.
pub(super) fn spool_error(uri: &str, error: &io::Error) -> UfsError {
    let cause = format!("the file cannot be encoded: {error}");
    UfsError::new(ErrorKind::Unavailable, UfsOp::Upload, uri, cause)
        .with_hint("check that the directory in TMPDIR, or /tmp, is writable and has room")
}

millpond_proto::debug_fields!(EncodedUpload { uri });
