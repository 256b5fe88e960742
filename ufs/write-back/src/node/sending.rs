//! Uploads a file from its shards, and recognises one that an earlier attempt has uploaded.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use millpond_proto::ErrorKind;
use millpond_ufs::parts::{equal_parts, send_parts};
use millpond_ufs::{Attributes, Condition, Metadata, Upload, read_to_bytes};
use millpond_write_log::Content;
use tokio::sync::SemaphorePermit;

use super::shipment::{Shipment, is_expected, is_of_parent};
use crate::details::Details;
use crate::failure::{Failure, Result, if_found};
use crate::overlay::split;
use crate::shards::reader::{ShardReader, join_pieces};
use crate::write_id::{add_write_id, version_with_id};

/// Parts of one file that are in flight, as for a writer without write-back.
const PARALLEL_PARTS: usize = 16;

/// Longest part, unless the store's limit on their number asks for more.
const MAX_PART: u64 = 64 << 20;

/// Bytes that are compared at a time.
const COMPARED: u64 = 4 << 20;

/// Returns the length of the parts in which `content` is sent; `None` for one request. They are
/// those of its writer, so that S3 gives the object the ETag that a gateway has announced.
pub(super) fn part_len(content: &Content) -> Option<u64> {
    let (first, _) = *content.shards.as_ref()?.parts.first()?;
    Some(first.min(MAX_PART)).filter(|len| *len < content.size)
}

impl Shipment<'_> {
    /// Makes the file appear at `path`, by the upload that was sent ahead if there is one.
    pub(super) async fn send_file(
        &self,
        path: &str,
        content: &Content,
        condition: &Condition,
    ) -> Result<Metadata> {
        if part_len(content).is_none() {
            let attributes = self.attributes(path, content).await?;
            let (data, _memory) = self.read(0..content.size).await?;
            let put = || self.store.put(path, data.clone(), &attributes, condition);
            return self.make(path, put).await;
        }
        let sent_ahead = self.upload.lock().clone();
        let upload = match sent_ahead {
            Some(upload) => upload,
            None => {
                let is_conditional = *condition != Condition::Any;
                let upload = self.begin_with(path, content, is_conditional).await?;
                self.send_parts(&*upload, content).await?;
                upload
            }
        };
        let complete = || upload.complete(content.size, condition);
        let metadata = self.make(path, complete).await?;
        *self.upload.lock() = None;
        Ok(metadata)
    }

    /// Begins an upload ahead of the record's turn. It will be completed under a condition, so that
    /// it replaces no file of another program.
    pub(super) async fn begin_upload(
        &self,
        path: &str,
        content: &Content,
    ) -> Result<Arc<dyn Upload>> {
        self.begin_with(path, content, true).await
    }

    /// Begins an upload, and notes it in the record's claim.
    async fn begin_with(
        &self,
        path: &str,
        content: &Content,
        is_conditional: bool,
    ) -> Result<Arc<dyn Upload>> {
        let attributes = self.attributes(path, content).await?;
        let begin = || self.store.upload(path, &attributes, is_conditional);
        let upload: Arc<dyn Upload> = match begin().await {
            // Unlike an upload, changes of its directories are visible.
            Err(error) if self.store.abilities().local_files && is_of_parent(&error) => {
                self.make(path, begin).await?.into()
            }
            begun => begun?.into(),
        };
        *self.upload.lock() = Some(Arc::clone(&upload));
        *self.lease.upload.lock() = Some(upload.id().to_owned());
        self.lease.renew().await?;
        Ok(upload)
    }

    pub(super) async fn send_parts(&self, upload: &dyn Upload, content: &Content) -> Result<()> {
        let (rules, size) = (self.store.abilities().parts, content.size);
        let len = part_len(content)
            .unwrap_or(size)
            .max(rules.min)
            .max(size.div_ceil(rules.count.into()));
        let send = |(number, range): (u32, Range<u64>)| async move {
            let (data, _memory) = self.read(range.clone()).await?;
            Ok(upload.part(number, range.start, data).await?)
        };
        send_parts(equal_parts(size, len), PARALLEL_PARTS, send).await
    }

    pub(super) async fn abort_upload(&self) {
        let upload = self.upload.lock().take();
        if let Some(upload) = upload
            && let Err(error) = upload.abort().await
        {
            tracing::debug!(%error, "an upload is left to the next attempt, or to `millpond gc`");
        }
    }

    /// Returns the file's attributes, with the write id if the store has room for it.
    async fn attributes(&self, path: &str, content: &Content) -> Result<Attributes> {
        let plain = self.plain_attributes()?;
        let mut marked = plain.clone();
        add_write_id(self.store, &mut marked, content.id);
        let is_local = self.store.abilities().local_files;
        if !is_local && plain == Attributes::default() {
            return Ok(marked);
        }
        // A local directory may lack the file's parents yet.
        match self
            .store
            .check_attributes(if is_local { split(path).1 } else { path }, &marked)
            .await
        {
            Ok(()) => Ok(marked),
            Err(error) if error.kind().is_transient() && error.refusal().is_none() => {
                Err(error.into())
            }
            Err(_) => Ok(plain),
        }
    }

    /// Reads `range` from the shards, where they are now. The permit counts the bytes.
    async fn read(&self, range: Range<u64>) -> Result<(Bytes, Option<SemaphorePermit<'_>>)> {
        let (node, log, len) = (
            &self.shipper.node,
            &self.shipper.log,
            range.end - range.start,
        );
        if len == 0 {
            return Ok((Bytes::new(), None));
        }
        let (limit, mounts) = (node.memory.0, node.memory.1.load(Ordering::Relaxed));
        let weight = (len.div_ceil(1 << 10) * u64::from(mounts)).min(limit.into());
        let permit = self.shipper.memory.acquire_many(weight as u32).await.ok();
        let reader = log
            .read(|now| ShardReader::of(&node.cluster, log.mount, now.record(self.record.number)?));
        let reader =
            reader.ok_or_else(|| Failure::new(ErrorKind::Internal, "the record has no shards"))?;
        Ok((join_pieces(reader.stream(range), len).await?, permit))
    }

    /// Reports whether `there` is the source of the record's rename, which has left its old name.
    pub(super) async fn has_moved(&self, content: &Content, there: &Metadata) -> Result<bool> {
        let source = content.source.as_ref();
        let Some(source) = source.filter(|it| it.is_moved && is_expected(&it.version, there))
        else {
            return Ok(false);
        };
        Ok(there.size == content.size && if_found(self.store.stat(&source.path).await)?.is_none())
    }

    /// Reports whether the object `there` is the record's own, from an attempt whose end is unknown, or
    /// from the rename of its directory.
    pub(super) async fn is_own(&self, content: &Content, there: &Metadata) -> Result<bool> {
        let (details, path) = (Details::of(self.record)?, &*self.record.path);
        if (there.kind, there.size) != (details.metadata.kind, content.size) {
            return Ok(false);
        }
        if self.has_moved(content, there).await? {
            return Ok(true);
        }
        let Some(version) = &there.version else {
            return Ok(match details.target {
                Some(target) => self.store.read_link(path).await? == target,
                None => self.record.claim().is_some(),
            });
        };
        if version_with_id(self.store, path, content.id)
            .await?
            .as_ref()
            == Some(version)
        {
            return Ok(true);
        }
        // Copies within the store, and objects without room for it, carry no write id.
        let mut original = None;
        if let Some(source) = content.source.as_ref().filter(|_| content.shards.is_none()) {
            let Some(version) =
                if_found(self.store.stat(&source.path).await)?.and_then(|it| it.version)
            else {
                return Ok(true);
            };
            original = Some((&source.path, version));
        }
        for start in (0..content.size).step_by(COMPARED as usize) {
            let range = start..content.size.min(start + COMPARED);
            let ours = match &original {
                Some((source, version)) => {
                    read_to_bytes(self.store, source, version, range.clone()).await?
                }
                None => self.read(range.clone()).await?.0,
            };
            if ours != read_to_bytes(self.store, path, version, range).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
