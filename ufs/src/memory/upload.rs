//! Uploads in parts to a memory store.

use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use millpond_proto::{ErrorKind, FileVersion};

use super::MemoryStore;
use crate::error::{UfsError, UfsOp};
use crate::metadata::Metadata;
use crate::object::{ExtraHeaders, ObjectBackend, SentParts};
use crate::write::{Condition, UnfinishedUpload, Upload};

/// The parts of an upload that was neither completed nor aborted.
#[derive(Debug)]
pub(super) struct PendingUpload {
    pub(super) key: String,
    extra: ExtraHeaders,
    parts: SentParts<Bytes>,
    started: SystemTime,
}

impl PendingUpload {
    /// Returns the entry of this upload, whose id is `id`, in a listing of unfinished uploads.
    pub(super) fn listing_entry(&self, id: &str) -> UnfinishedUpload {
        UnfinishedUpload {
            path: self.key.clone(),
            id: id.to_owned(),
            started: Some(self.started),
        }
    }
}

/// A handle for an upload to a memory store. Its paths are keys.
#[derive(Debug)]
pub(super) struct MemoryUpload {
    store: Arc<MemoryStore>,
    key: String,
    id: String,
}

impl MemoryUpload {
    /// Registers a new upload to `key` in `store`.
    pub(super) fn begin(store: Arc<MemoryStore>, key: &str, extra: &ExtraHeaders) -> Self {
        let mut objects = store.objects.write();
        objects.puts += 1;
        let id = format!("upload-{}", objects.puts);
        let pending = PendingUpload {
            key: key.to_owned(),
            extra: extra.clone(),
            parts: SentParts::default(),
            started: SystemTime::now(),
        };
        objects.uploads.insert(id.clone(), pending);
        drop(objects);
        Self {
            store,
            key: key.to_owned(),
            id,
        }
    }

    fn error(&self, kind: ErrorKind, cause: &str) -> UfsError {
        UfsError::new(kind, UfsOp::Upload, self.store.uri_of(&self.key), cause)
    }

    /// Returns the error of an upload that was completed or aborted before.
    fn gone(&self) -> UfsError {
        self.error(ErrorKind::NotFound, "the upload has ended")
    }
}

#[async_trait]
impl Upload for MemoryUpload {
    fn id(&self) -> &str {
        &self.id
    }

    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        let objects = self.store.objects.read();
        let pending = objects.uploads.get(&self.id).ok_or_else(|| self.gone())?;
        pending
            .parts
            .record(number, offset, data.len() as u64, data);
        Ok(())
    }

    async fn copy_part(
        &self,
        number: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError> {
        let object = self.store.object(path);
        let object = object
            .ok_or_else(|| self.error(ErrorKind::NotFound, "there is no object to copy from"))?;
        if object.version() != *version {
            return Err(self.error(ErrorKind::Stale, "the object to copy from was replaced"));
        }
        let outside = || self.error(ErrorKind::Invalid, "the bytes are not within the object");
        let data = object.slice(&range).ok_or_else(outside)?;
        self.part(number, offset, data).await
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let mut objects = self.store.objects.write();
        let uri = self.store.uri_of(&self.key);
        objects.check(UfsOp::Upload, &self.key, &uri, condition)?;
        let pending = objects.uploads.get(&self.id).ok_or_else(|| self.gone())?;
        let parts = pending.parts.complete_list(size);
        let parts = parts.map_err(|cause| self.error(ErrorKind::Invalid, &cause))?;
        let mut data = BytesMut::new();
        data.extend(parts.into_iter().map(|part| part.receipt));
        let extra = pending.extra.clone();
        objects.uploads.remove(&self.id);
        let meta = objects
            .insert(&self.key, data.freeze(), extra)
            .meta(&self.key);
        Ok(meta.into())
    }

    async fn abort(&self) -> Result<(), UfsError> {
        self.store.objects.write().uploads.remove(&self.id);
        Ok(())
    }
}
