//! A volume as a [`Ufs`].

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{FileVersion, Lock, Refusal, SpecialFile};
use millpond_ufs::inodes::{BlockMap, InodeStore, LockOutcome, VersionHold};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, answer_for_plain_files};
use millpond_ufs::ufs::{ByteStream, EntryStream};
use millpond_ufs::write::UnfinishedStream;
use millpond_ufs::{
    Abilities, AttributeChange, Attributes, Condition, EntryKind, Metadata, NamePage, PartRules,
    RemoveMode, RenameMode, Space, Ufs, UfsEntry, UfsError, UfsOp, Upload,
};

use crate::database::{Access, Transaction, nanos};
use crate::extents::{self, MAX_FILE_SIZE};
use crate::failure::{Failure, Result};
use crate::inodes::{Inode, ROOT, check_xattrs};
use crate::lookup::{self, Listed, PAGE_LEN, resolve};
use crate::names::{self, Entry};
use crate::session::SessionTasks;
use crate::upload::VolumeUpload;
use crate::{Volume, block_map, locks, objects, reading};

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
        work: impl Fn(&Transaction<'_>, &str) -> Result<T> + Send + 'static,
    ) -> Result<T, UfsError> {
        let (database, owned) = (&self.volume.database, path.to_owned());
        let work = move |tx: &Transaction<'_>| work(tx, &owned);
        let access = if op.changes() {
            Access::Change
        } else {
            Access::LookUp
        };
        self.volume
            .call(op, path, database.transact(access, work))
            .await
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
                .create(tx, kind, &attributes)
                .map(drop)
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
                let page = volume.database.transact(Access::LookUp, move |tx| {
                    let number = match number {
                        Some(number) => number,
                        None => lookup::directory(tx, &path)?.number,
                    };
                    let page = lookup::page(tx, number, &after, PAGE_LEN)?;
                    let next = page
                        .get(PAGE_LEN - 1)
                        .map(|last| (Some(number), last.name.clone()));
                    let entry = |Listed { name, inode, .. }| UfsEntry {
                        name,
                        metadata: inode.metadata(),
                    };
                    Ok(Some((page.into_iter().map(entry).collect(), next)))
                });
                volume.call(UfsOp::List, &dir, page).await
            }
        });
        pages.boxed()
    }

    async fn names(&self, dir: &str, start: &str, most: usize) -> Result<NamePage, UfsError> {
        let start = start.to_owned();
        self.transact(UfsOp::List, dir, move |tx, dir| {
            lookup::names_beginning(tx, dir, &start, most)
        })
        .await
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
        // Blocks are durable before a commit names them.
        let work = self.volume.database.sync();
        self.volume.call(UfsOp::Sync, path, work).await
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let (upload, size) = (
            self.upload(path, attributes, false).await?,
            data.len() as u64,
        );
        upload.part(0, 0, data).await?;
        upload.complete(size, condition).await
    }

    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
        _: bool,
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
        _: Option<&Metadata>,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let found = self.transact(UfsOp::Stat, from, |tx, from| {
            let file = Some(resolve(tx, from)?).filter(|inode| inode.kind == EntryKind::File);
            let file = file.ok_or_else(Failure::not_found)?;
            let headers = Some(Box::new(file.headers(tx)?.unwrap_or_default()));
            Ok((
                Attributes {
                    headers,
                    ..file.attributes(tx)?
                },
                file,
            ))
        });
        let (attributes, file) = found.await?;
        let upload = self.upload(to, &attributes, false).await?;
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

    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        let plain = self.transact(UfsOp::Remove, path, |tx, path| {
            Entry::at(tx, path, Refusal::IsADirectory)?.remove(tx, false)
        });
        millpond_ufs::ufs::remove_if_unchanged(self, path, mode, Box::pin(plain)).await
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
                (link.number, &*target),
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

    async fn attributes(&self, path: &str, _: Option<&Metadata>) -> Result<Attributes, UfsError> {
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
        _: Option<&Metadata>,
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
        let owned = call.clone();
        match self
            .transact(call.op(), path, move |tx, path| {
                objects::answer(tx, path, &owned)
            })
            .await?
        {
            Some(answer) => Ok(answer),
            None => answer_for_plain_files(self, path, call).await,
        }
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

    async fn stat_inodes(&self, numbers: &[u64]) -> Result<Vec<Metadata>, UfsError> {
        let numbers = numbers.to_vec();
        let inodes = self.transact(UfsOp::Stat, "", move |tx, _| {
            let params = numbers.iter().map(|number| [*number]);
            tx.rows_of_each("SELECT * FROM inodes WHERE number = ?1", params)
        });
        Ok(inodes.await?.iter().map(Inode::metadata).collect())
    }

    async fn paths_of(&self, number: u64) -> Result<Vec<String>, UfsError> {
        self.transact(UfsOp::Stat, "", move |tx, _| {
            lookup::paths_of(tx, number, 2)
        })
        .await
    }

    async fn block_map(&self, number: u64) -> Result<BlockMap, UfsError> {
        let map = self.volume.database.transact(Access::Snapshot, move |tx| {
            block_map::load(tx, &Inode::get(tx, number)?, 0..MAX_FILE_SIZE)
        });
        self.volume.call(UfsOp::Stat, "", map).await
    }

    fn seen_since(&self, path: &str, since: Instant) -> Option<Metadata> {
        let database = &self.volume.database;
        let (inode, asked) = lookup::end_of(
            lookup::walk_cached(database.cache()?, database.root, path),
            path,
        )?;
        (asked >= since).then(|| inode.metadata())
    }

    async fn walk(&self, path: &str) -> Result<Vec<Metadata>, UfsError> {
        let inodes = self.transact(UfsOp::Stat, path, lookup::walk).await?;
        Ok(inodes.iter().skip(1).map(Inode::metadata).collect())
    }

    async fn contains(&self, number: u64) -> Result<bool, UfsError> {
        if self.volume.database.root == ROOT {
            return Ok(true);
        }
        self.transact(UfsOp::Stat, "", move |tx, _| {
            Ok(!lookup::paths_of(tx, number, u32::MAX)?.is_empty()
                || Inode::get(tx, number)?.links == 0)
        })
        .await
    }

    async fn seek(&self, number: u64, offset: u64, to_hole: bool) -> Result<Option<u64>, UfsError> {
        let found = self.volume.database.transact(Access::Snapshot, move |tx| {
            extents::seek(tx, &Inode::get(tx, number)?, offset, to_hole)
        });
        self.volume.call(UfsOp::Stat, "", found).await
    }

    async fn set_locks(
        &self,
        number: u64,
        client: u64,
        wanted: &[Lock],
    ) -> Result<LockOutcome, UfsError> {
        let (wanted, lease) = (wanted.to_vec(), self.volume.lease);
        let held = self.volume.database.transact(Access::Change, move |tx| {
            locks::set(tx, number, client, &wanted, nanos(lease))
        });
        // Locks change no file, so read-only mounts take them too.
        let held = self.volume.call(UfsOp::Stat, "", held).await?;
        Ok(held.map_or(Ok(lease), Err))
    }

    async fn test_locks(
        &self,
        number: u64,
        client: u64,
        wanted: &[Lock],
    ) -> Result<Option<Lock>, UfsError> {
        let wanted = wanted.to_vec();
        self.transact(UfsOp::Stat, "", move |tx, _| {
            locks::conflict(tx, number, client, &wanted)
        })
        .await
    }

    async fn close(&self) {
        if let Err(error) = self.session.close().await {
            tracing::warn!(volume = self.uri(), %error, "the session ends only with its lease");
        }
    }
}
