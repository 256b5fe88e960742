//! A volume as a [`Ufs`].

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{FileId, FileVersion, Refusal, SpecialFile};
use millpond_ufs::inodes::{InodeStore, VersionHold};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectInfo, answer_for_plain_files};
use millpond_ufs::ufs::{ByteStream, EntryStream};
use millpond_ufs::write::UnfinishedStream;
use millpond_ufs::{
    Abilities, AttributeChange, Attributes, Condition, EntryKind, Metadata, PartRules, RenameMode,
    Space, Ufs, UfsError, UfsOp, Upload,
};

use crate::database::Transaction;
use crate::extents::MAX_FILE_SIZE;
use crate::failure::{Failure, Result};
use crate::inodes::{Inode, check_xattrs};
use crate::names::{self, Entry, PAGE_LEN, resolve};
use crate::session::SessionTasks;
use crate::upload::{VolumeUpload, sync_blocks};
use crate::{Volume, reading};

/// The files of a volume. Unlike in other stores, a version stays readable while it is held or
/// retained, and a replaced file keeps all its names.
#[derive(Debug)]
pub(crate) struct VolumeUfs {
    volume: Arc<Volume>,
    session: SessionTasks,
}

impl VolumeUfs {
    pub(crate) async fn start(volume: Arc<Volume>) -> Result<Self, UfsError> {
        let session = volume
            .call(UfsOp::Open, "", SessionTasks::start(&volume))
            .await?;
        if volume.is_writable {
            session.start_worker();
        }
        Ok(Self { volume, session })
    }

    /// Runs `work` on `path` in one transaction, which may write if `op` does.
    async fn transact<T: Send + 'static>(
        &self,
        op: UfsOp,
        path: &str,
        work: impl FnOnce(&Transaction<'_>, &str) -> Result<T> + Send + 'static,
    ) -> Result<T, UfsError> {
        let (database, owned) = (&self.volume.database, path.to_owned());
        let work = move |tx: &Transaction<'_>| work(tx, &owned);
        match op.changes() {
            true => self.volume.call(op, path, database.write(work)).await,
            false => self.volume.call(op, path, database.read(work)).await,
        }
    }

    async fn create(
        &self,
        op: UfsOp,
        path: &str,
        kind: EntryKind,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let attributes = attributes.clone();
        self.transact(op, path, move |tx, path| {
            Entry::free(tx, path)?
                .create(tx, kind, &attributes)?
                .save(tx)
        })
        .await
    }
}

#[async_trait]
impl Ufs for VolumeUfs {
    fn uri(&self) -> &str {
        self.volume.uri()
    }

    fn object_uri(&self, path: &str) -> String {
        self.volume.uri_of(path)
    }

    fn inodes(&self) -> Option<&dyn InodeStore> {
        Some(self)
    }

    fn file_id(&self, _: &str, version: &FileVersion, size: u64) -> FileId {
        FileId::derive(&self.volume.descriptor.id, version, size)
    }

    fn abilities(&self) -> Abilities {
        if !self.volume.is_writable {
            return Abilities::default();
        }
        Abilities {
            write: true,
            attributes: true,
            symlinks: true,
            hard_links: true,
            special_files: true,
            atomic_rename: true,
            local_files: false,
            exchange: true,
            if_absent: true,
            if_version: true,
            copy_parts: true,
            parts: PartRules {
                min: 1,
                count: u32::MAX,
                object: MAX_FILE_SIZE,
                ..PartRules::default()
            },
        }
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        Ok(self.transact(UfsOp::Stat, path, resolve).await?.metadata())
    }

    fn list(&self, dir: &str) -> EntryStream {
        let (volume, dir) = (Arc::clone(&self.volume), Arc::<str>::from(dir));
        // Later pages find the directory by its number, so it may be renamed meanwhile.
        let pages = stream::try_unfold(Some((None, String::new())), move |position| {
            let (volume, dir) = (Arc::clone(&volume), Arc::clone(&dir));
            async move {
                let Some((number, after)) = position else {
                    return Ok(None);
                };
                let path = Arc::clone(&dir);
                let page = volume.database.read(move |tx| {
                    let number = match number {
                        Some(number) => number,
                        None => {
                            Some(resolve(tx, &path)?)
                                .filter(Inode::is_dir)
                                .ok_or_else(Failure::not_found)?
                                .number
                        }
                    };
                    let page = names::page(tx, number, &after)?;
                    let next = page
                        .get(PAGE_LEN - 1)
                        .map(|last| (Some(number), last.name.clone()));
                    Ok(Some((page, next)))
                });
                volume.call(UfsOp::List, &dir, page).await
            }
        });
        pages.boxed()
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let pieces = reading::read(&self.volume, version, range);
        let pieces = self.volume.call(UfsOp::Read, path, pieces).await?;
        let uri = self.object_uri(path);
        Ok(pieces
            .map_err(move |failure| failure.at(UfsOp::Read, &uri))
            .boxed())
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.transact(UfsOp::ReadLink, path, |tx, path| {
            let number = resolve(tx, path)?.number;
            let target = tx.value("SELECT target FROM inodes WHERE number = ?1", [number])?;
            target.ok_or_else(|| Failure::invalid("it is no symbolic link"))
        })
        .await
    }

    async fn check_name(&self, path: &str) -> Result<(), UfsError> {
        self.volume
            .call(UfsOp::Put, path, async { names::check_name(path) })
            .await
    }

    async fn space(&self) -> Result<Option<Space>, UfsError> {
        self.volume.blocks.ufs.space().await
    }

    async fn sync(&self, path: &str) -> Result<(), UfsError> {
        let inode = self.transact(UfsOp::Sync, path, resolve).await?;
        let work = async {
            sync_blocks(&self.volume, inode).await?;
            self.volume.database.sync().await
        };
        self.volume.call(UfsOp::Sync, path, work).await
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let (upload, size) = (self.upload(path, attributes).await?, data.len() as u64);
        upload.part(0, 0, data).await?;
        upload.complete(size, condition).await
    }

    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
    ) -> Result<Box<dyn Upload>, UfsError> {
        let upload = async { VolumeUpload::new(&self.volume, path, attributes) };
        Ok(Box::new(
            self.volume.call(UfsOp::Upload, path, upload).await?,
        ))
    }

    fn unfinished_uploads(&self, _: &str) -> UnfinishedStream {
        stream::empty().boxed()
    }

    async fn abort_upload(&self, _: &str, _: &str) -> Result<(), UfsError> {
        Ok(())
    }

    async fn copy(
        &self,
        from: &str,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let found = self.transact(UfsOp::Copy, from, |tx, from| {
            let file = Some(resolve(tx, from)?).filter(|inode| inode.kind == EntryKind::File);
            let file = file.ok_or_else(Failure::not_found)?;
            let headers = Some(Box::new(file.headers(tx)?));
            Ok((
                Attributes {
                    headers,
                    ..file.attributes(tx)?
                },
                file,
            ))
        });
        let (attributes, file) = found.await?;
        let upload = self.upload(to, &attributes).await?;
        upload
            .copy_part(0, 0, from, &file.version(), 0..file.size)
            .await?;
        upload.complete(file.size, condition).await
    }

    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        let to = to.to_owned();
        self.transact(UfsOp::Rename, from, move |tx, from| {
            names::rename(tx, from, &to, mode)
        })
        .await
    }

    async fn remove(&self, path: &str) -> Result<(), UfsError> {
        self.transact(UfsOp::Remove, path, |tx, path| {
            Entry::at(tx, path, Refusal::IsADirectory)?.remove(tx, false)
        })
        .await
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.create(UfsOp::CreateDir, path, EntryKind::Directory, attributes)
            .await
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        self.transact(UfsOp::RemoveDir, path, |tx, path| {
            Entry::at(tx, path, Refusal::InUse)?.remove(tx, true)
        })
        .await
    }

    async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let (target, attributes) = (target.to_owned(), attributes.clone());
        self.transact(UfsOp::Link, path, move |tx, path| {
            let mut link = Entry::free(tx, path)?.create(tx, EntryKind::Symlink, &attributes)?;
            link.size = target.len() as u64;
            tx.run(
                "UPDATE inodes SET target = ?2 WHERE number = ?1",
                (link.number, target),
            )?;
            link.save(tx)
        })
        .await
    }

    async fn hard_link(&self, from: &str, to: &str) -> Result<(), UfsError> {
        let from = from.to_owned();
        self.transact(UfsOp::Link, to, move |tx, to| {
            names::hard_link(tx, &from, to)
        })
        .await
    }

    async fn make_special(
        &self,
        path: &str,
        special: SpecialFile,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        self.create(
            UfsOp::MakeSpecial,
            path,
            EntryKind::Special(special),
            attributes,
        )
        .await
    }

    async fn attributes(&self, path: &str) -> Result<Attributes, UfsError> {
        self.transact(UfsOp::GetAttributes, path, |tx, path| {
            resolve(tx, path)?.attributes(tx)
        })
        .await
    }

    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.volume
            .call(UfsOp::SetAttributes, path, async {
                check_xattrs(attributes)
            })
            .await
    }

    async fn set_attributes(
        &self,
        path: &str,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let change = change.clone();
        self.transact(UfsOp::SetAttributes, path, move |tx, path| {
            let mut inode = resolve(tx, path)?;
            inode.change(tx, &change)?;
            inode.ctime = tx.now;
            inode.save(tx).map(|()| inode.metadata())
        })
        .await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        use ObjectCall::{Describe, SetTags, Tags};
        if !matches!(call, Describe(None) | Tags(None) | SetTags(None, _)) {
            return answer_for_plain_files(self, path, call).await;
        }
        let call = call.clone();
        self.transact(call.op(), path, move |tx, path| {
            let inode = resolve(tx, path)?;
            let mut headers = inode.headers(tx)?;
            let tags = std::mem::take(&mut headers.tags);
            Ok(match call {
                Tags(_) => ObjectAnswer::Tags(tags),
                SetTags(_, new) => {
                    headers.tags = new;
                    inode.set_headers(tx, &headers)?;
                    ObjectAnswer::Done
                }
                _ => ObjectAnswer::Info(Box::new(ObjectInfo {
                    metadata: inode.metadata(),
                    headers,
                    version_id: None,
                })),
            })
        })
        .await
    }
}

#[async_trait]
impl InodeStore for VolumeUfs {
    fn hold(&self, number: u64, generation: u64) -> VersionHold {
        self.volume.session.hold(number, generation)
    }

    async fn stat_inode(&self, number: u64) -> Result<Metadata, UfsError> {
        let inode = self.transact(UfsOp::Stat, "", move |tx, _| Inode::get(tx, number));
        Ok(inode.await?.metadata())
    }

    async fn other_name(&self, path: &str) -> Result<Option<String>, UfsError> {
        self.transact(UfsOp::Stat, path, |tx, path| {
            let paths = names::paths_of(tx, resolve(tx, path)?.number, 2)?;
            Ok(paths.into_iter().find(|other| other != path))
        })
        .await
    }

    async fn close(&self) {
        if let Err(error) = self.session.close().await {
            tracing::warn!(volume = self.uri(), %error, "the session ends only with its lease");
        }
    }
}
