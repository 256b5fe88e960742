//! Uploads of blobs in *blocks*, which are invisible until a list of them is sent.

// Azure keeps one set of such blocks for each name. It drops the rest of them when the blob is
// written in any way, else after a week
// (https://learn.microsoft.com/rest/api/storageservices/put-block-list). So an upload needs no
// abort, and of two uploads to one name the one that ends second fails.
// Some blobs cannot be written in blocks. Their data goes to a hidden name in the same directory,
// and is copied from there.

use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use millpond_proto::{ErrorKind, FileVersion};
use reqwest::Method;

use crate::error::{UfsError, UfsOp};
use crate::metadata::Metadata;
use crate::name::UNFINISHED;
use crate::object::azure::writer::{AzureWriter, MD5, with_extra, with_scope};
use crate::object::backend::{ExtraHeaders, ObjectMeta, ObjectWriter};
use crate::object::client::{FailedRequest, StoreRequest, content_md5};
use crate::object::parts::{SentPart, SentParts};
use crate::object::xml;
use crate::write::{Condition, Upload};

/// An upload in blocks. Its paths are keys.
// A blob of its own for each upload, copied into place, would let two uploads to one name succeed,
// but double what is written.
#[derive(Debug)]
pub(super) struct AzureUpload {
    writer: AzureWriter,
    key: String,
    id: String,
    extra: ExtraHeaders,
    /// Blocks that were sent, with their names.
    parts: SentParts<String>,
    /// Blocks are sent to [`hidden_key`](Self::hidden_key) and not to the key.
    uses_hidden_key: AtomicBool,
}

impl AzureUpload {
    pub(super) fn new(writer: AzureWriter, key: &str, extra: &ExtraHeaders) -> Self {
        Self {
            writer,
            key: key.to_owned(),
            id: format!("{:016x}", rand::random::<u64>()),
            extra: extra.clone(),
            parts: SentParts::default(),
            uses_hidden_key: AtomicBool::new(false),
        }
    }

    /// Returns the key of a hidden blob in the same directory.
    fn hidden_key(&self) -> String {
        let directory = self.key.rfind('/').map_or(0, |slash| slash + 1);
        format!("{}{UNFINISHED}{}", &self.key[..directory], self.id)
    }

    /// Sends one block of the blob at `key`.
    async fn send_block(
        &self,
        key: &str,
        name: &str,
        sum: &str,
        data: Bytes,
    ) -> Result<(), FailedRequest> {
        let request = StoreRequest::new(Method::PUT, UfsOp::Upload, key)
            .query("comp", "block")
            .query("blockid", name)
            .header(MD5, sum)
            .body(data);
        let request = with_scope(request, &self.extra);
        self.writer.client.send(&request).await.map(drop)
    }

    /// Creates the blob at `key` from its blocks.
    async fn commit(
        &self,
        key: &str,
        parts: &[SentPart<String>],
        size: u64,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        let (writer, op) = (&self.writer, UfsOp::Upload);
        let mut list = String::from("<?xml version=\"1.0\" encoding=\"utf-8\"?><BlockList>");
        for part in parts {
            list.push_str(&format!("<Uncommitted>{}</Uncommitted>", part.receipt));
        }
        list.push_str("</BlockList>");
        let request = StoreRequest::new(Method::PUT, op, key)
            .query("comp", "blocklist")
            .header("content-type", "application/xml")
            .body(list.into());
        let request = with_extra(request, &self.extra);
        let request = writer.with_condition(request, condition)?;
        let refused = match writer.client.send(&request).await {
            Ok(answer) => return writer.client.written_object(op, key, size, &answer),
            Err(refused) => refused,
        };
        if refused.maybe_done
            && let Some(first) = parts.first()
            && let Some(blob) = self.find_committed(key, &first.receipt).await
        {
            return Ok(blob);
        }
        if refused.code == "InvalidBlockList" {
            let cause =
                "another writer replaced the blob during the upload, so Azure discarded the data";
            return Err(self
                .error(ErrorKind::Stale, cause)
                .after_attempt(refused.maybe_done));
        }
        Err(writer.explain_refusal(refused, op, key, condition))
    }

    /// Creates the hidden blob from its blocks, copies it to the key, and removes it.
    async fn commit_hidden(
        &self,
        parts: &[SentPart<String>],
        size: u64,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        let (writer, op, hidden) = (&self.writer, UfsOp::Upload, self.hidden_key());
        if writer.has_own_scope(op, &self.extra).await {
            let cause = "the blob takes no blocks, and a copy would lose its encryption scope";
            return Err(self.error(ErrorKind::Unsupported, cause));
        }
        let made = self.commit(&hidden, parts, size, &Condition::Any).await?;
        let copied = writer.copy(op, &made, &self.key, None, condition).await;
        // Only logged, because the result of the upload is that of the copy. A blob that stays is
        // hidden and only takes space.
        if let Err(error) = writer.delete(op, &hidden).await {
            tracing::warn!(%error, "the hidden blob of an upload could not be removed");
        }
        copied
    }

    fn error(&self, kind: ErrorKind, cause: &str) -> UfsError {
        self.writer
            .client
            .error(kind, UfsOp::Upload, &self.key, cause)
    }

    /// Returns the blob at `key` if its first block is `first`. Then an earlier attempt, whose
    /// answer was lost, has created it.
    async fn find_committed(&self, key: &str, first: &str) -> Option<ObjectMeta> {
        let request = StoreRequest::new(Method::GET, UfsOp::Upload, key)
            .query("comp", "blocklist")
            .query("blocklisttype", "committed");
        let answer = self.writer.client.send(&request).await.ok()?;
        let blocks = std::str::from_utf8(&answer.body).ok()?;
        if xml::text(blocks, "Name").as_deref() != Some(first) {
            return None;
        }
        let (object, _) = self.writer.describe(key).await.ok()??;
        Some(object)
    }
}

#[async_trait]
impl Upload for AzureUpload {
    fn id(&self) -> &str {
        &self.id
    }

    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        let size = data.len() as u64;
        // Azure requires that the names of all blocks of a blob have the same length.
        let name = BASE64_STANDARD.encode(format!("{}-{number:010}", self.id));
        let sum = content_md5(&data);
        let mut sent = Ok(());
        if !self.uses_hidden_key.load(Ordering::Relaxed) {
            sent = self.send_block(&self.key, &name, &sum, data.clone()).await;
            if sent.as_ref().is_err_and(takes_no_blocks) {
                self.uses_hidden_key.store(true, Ordering::Relaxed);
            }
        }
        if self.uses_hidden_key.load(Ordering::Relaxed) {
            sent = self.send_block(&self.hidden_key(), &name, &sum, data).await;
        }
        sent.map_err(|refused| refused.error)?;
        self.parts.record(number, offset, size, name);
        Ok(())
    }

    async fn copy_part(
        &self,
        _: u32,
        _: u64,
        _: &str,
        _: &FileVersion,
        _: std::ops::Range<u64>,
    ) -> Result<(), UfsError> {
        Err(self.error(
            ErrorKind::Unsupported,
            "copying of parts is not supported in Azure",
        ))
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let parts = self.parts.complete_list(size);
        let parts = parts.map_err(|cause| self.error(ErrorKind::Invalid, &cause))?;
        let (none, extra) = (Bytes::new(), &self.extra);
        let blob = if parts.is_empty() {
            let put = self
                .writer
                .put_object(UfsOp::Upload, &self.key, none, extra, condition);
            put.await?
        } else if self.uses_hidden_key.load(Ordering::Relaxed) {
            self.commit_hidden(&parts, size, condition).await?
        } else {
            self.commit(&self.key, &parts, size, condition).await?
        };
        Ok(Metadata::file(size, blob.version, blob.mtime))
    }

    async fn abort(&self) -> Result<(), UfsError> {
        Ok(())
    }
}

/// Reports whether the blob at the key prevents an upload in blocks: it was written through the
/// Data Lake endpoint, or has blocks of another tool whose names have another length.
fn takes_no_blocks(refused: &FailedRequest) -> bool {
    matches!(
        refused.code.as_str(),
        "BlobOperationNotSupported" | "InvalidBlobOrBlock"
    )
}
