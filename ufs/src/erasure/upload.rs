//! Uploads in parts. Parts are appended to the staged shards as they come, and the record puts
//! them in order, so completing an upload copies nothing.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::FileVersion;
use tokio::sync::RwLock;

use super::ErasureStore;
use super::disk::{Disk, STAGING, UPLOADS, if_present, read_record};
use super::fault::Fault;
use super::read::Reader;
use super::shard::{Extent, Record};
use super::staged::{Purpose, Staged};
use crate::error::{UfsError, UfsOp};
use crate::metadata::Metadata;
use crate::object::SentParts;
use crate::write::{Condition, UnfinishedUpload, Upload};

/// An upload whose paths are keys.
#[derive(Debug)]
pub(super) struct ErasureUpload {
    store: Arc<ErasureStore>,
    id: String,
    record: Record,
    parts: SentParts<Extent>,
    /// `None` once the files may be the shards of an object, which must not be written again.
    staged: RwLock<Option<Staged>>,
}

impl ErasureUpload {
    /// Begins an upload with the key and headers of `record`.
    pub(super) async fn begin(store: &Arc<ErasureStore>, record: Record) -> Result<Self, Fault> {
        let staged = Staged::new(store, Purpose::Object).await?;
        let (name, key) = (staged.name, record.key.clone());
        let note = move |disk: &Arc<Disk>| fs::write(disk.path_of(UPLOADS, name), &key);
        store.writing(0).each(&staged.disks(), note).await;
        Ok(Self {
            store: Arc::clone(store),
            id: format!("{name:016x}"),
            record,
            parts: SentParts::default(),
            staged: RwLock::new(Some(staged)),
        })
    }

    fn add(
        &self,
        number: u32,
        offset: u64,
        written: Result<Extent, Fault>,
    ) -> Result<(), UfsError> {
        let receipt = written.map_err(|fault| self.error(fault))?;
        self.parts.record(number, offset, receipt.len, receipt);
        Ok(())
    }

    fn error(&self, fault: Fault) -> UfsError {
        self.store.error(UfsOp::Upload, &self.record.key, fault)
    }
}

#[async_trait]
impl Upload for ErasureUpload {
    fn id(&self) -> &str {
        &self.id
    }

    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        let staged = self.staged.read().await;
        let staged = staged
            .as_ref()
            .ok_or_else(|| self.error(Fault::UploadEnded))?;
        self.add(number, offset, staged.append(data).await)
    }

    async fn copy_part(
        &self,
        number: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError> {
        let source = Reader::open(&self.store, path, Some(version)).await;
        let source = source.map_err(|fault| self.store.error(UfsOp::Copy, path, fault))?;
        let staged = self.staged.read().await;
        let staged = staged
            .as_ref()
            .ok_or_else(|| self.error(Fault::UploadEnded))?;
        self.add(number, offset, staged.append_from(source, range).await)
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let mut slot = self.staged.write().await;
        let mut record = self.record.clone();
        for part in self
            .parts
            .complete_list(size)
            .map_err(|cause| self.error(Fault::Invalid(cause)))?
        {
            record.push(self.store.geometry, part.receipt);
        }
        let staged = slot.take().ok_or_else(|| self.error(Fault::UploadEnded))?;
        let published = self.store.publish(&staged, record, condition).await;
        if matches!(published, Err(Fault::Exists | Fault::Stale | Fault::Locked)) {
            *slot = Some(staged);
        } else {
            let name = staged.name;
            let forget = move |disk: &Arc<Disk>| fs::remove_file(disk.path_of(UPLOADS, name));
            self.store
                .writing(0)
                .each(&self.store.members().disks, forget)
                .await;
        }
        Ok(published.map_err(|fault| self.error(fault))?.meta().into())
    }

    async fn abort(&self) -> Result<(), UfsError> {
        self.staged.write().await.take();
        let aborted = self.store.abort_upload(&self.record.key, &self.id).await;
        aborted.map_err(|fault| self.error(fault))
    }
}

impl ErasureStore {
    /// Lists the unfinished uploads of all processes to keys that begin with `prefix`.
    pub(super) async fn uploads(&self, prefix: &str) -> Result<Vec<UnfinishedUpload>, Fault> {
        let list = |disk: &Arc<Disk>| {
            let upload = |id| {
                let note = disk.path_of(UPLOADS, id);
                let (path, started) = (
                    fs::read_to_string(&note).ok()?,
                    note.metadata().ok()?.modified().ok(),
                );
                Some((
                    id,
                    UnfinishedUpload {
                        path,
                        id: format!("{id:016x}"),
                        started,
                    },
                ))
            };
            Ok(Vec::from_iter(
                disk.ids_in(UPLOADS)?.into_iter().filter_map(upload),
            ))
        };
        let lists = self
            .reading(self.geometry.data)
            .each(&self.members().disks, list)
            .await;
        let by_id: BTreeMap<_, _> = lists.enough()?.values().into_iter().flatten().collect();
        Ok(by_id
            .into_values()
            .filter(|upload| upload.path.starts_with(prefix))
            .collect())
    }

    /// Removes the upload `id` to `key`, if there is one.
    pub(super) async fn abort_upload(&self, key: &str, id: &str) -> Result<(), Fault> {
        let (Ok(id), owned) = (u64::from_str_radix(id, 16), key.to_owned()) else {
            return Ok(());
        };
        let abort = move |disk: &Arc<Disk>| {
            let (note, shard) = (disk.path_of(UPLOADS, id), disk.path_of(STAGING, id));
            if if_present(fs::read(&note))?.is_none_or(|own| own != owned.as_bytes()) {
                return Ok(());
            }
            // A sealed shard may belong to an interrupted commit. The sweep decides that.
            if let Some(file) = if_present(fs::File::open(&shard))?
                && read_record(&file)?.is_none()
            {
                if_present(fs::remove_file(shard))?;
            }
            if_present(fs::remove_file(note)).map(drop)
        };
        let need = self.geometry.write_quorum();
        let lock = self.lock(key, need).await?;
        let aborted = self
            .writing(need)
            .each(&lock.files, move |file| abort(&file.disk))
            .await;
        self.unlock(&lock.files).await;
        aborted.enough().map(drop)
    }
}
