//! The calls of [`Ufs`] on a write-back mount.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use millpond_proto::{FileId, FileVersion, Refusal, SpecialFile};
use millpond_ufs::NextDescription;
use millpond_ufs::held::HeldVersion;
use millpond_ufs::inodes::InodeStore;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};
use millpond_ufs::ufs::{ByteStream, EntryStream, RangeChooser, choose_and_read};
use millpond_ufs::write::UnfinishedStream;
use millpond_ufs::{
    Abilities, AttributeChange, Attributes, Condition, Metadata, NamePage, RemoveMode, RenameMode,
    SortedKeys, Space, Ufs, UfsError, UfsOp, Upload,
};
use millpond_write_log::{Change, LogRefusal, WriteId};

use super::WriteBackUfs;
use super::changes::{CommitKind, check_form};
use super::upload::UPLOAD_PREFIX;
use crate::failure::{Failure, Result, if_found};

impl WriteBackUfs {
    /// Returns the function that names the call in its error.
    fn error_of(&self, op: UfsOp, path: &str) -> impl FnOnce(Failure) -> UfsError {
        move |failure| failure.of_call(op, self.store.object_uri(path))
    }

    /// Runs `call` with a copy of the log that has all acknowledged changes.
    async fn with_fresh_log<T>(
        &self,
        op: UfsOp,
        path: &str,
        call: impl Future<Output = Result<T>>,
    ) -> Result<T, UfsError> {
        check_form(path).map_err(self.error_of(op, path))?;
        self.log.refresh().await.map_err(self.error_of(op, path))?;
        Box::pin(call).await.map_err(self.error_of(op, path))
    }
}

// A call that is missing here would get the trait's default, and reach neither log nor store.
#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl Ufs for WriteBackUfs {
    fn inodes(&self) -> Option<&dyn InodeStore> {
        // Those calls would bypass the log. Volumes have no write-back.
        None
    }

    fn file_id(&self, object_uri: &str, version: &FileVersion, size: u64) -> FileId {
        self.store.file_id(object_uri, version, size)
    }

    fn list_without_attributes(&self, dir: &str) -> EntryStream {
        self.list(dir)
    }

    // The log may have a later state than the store.
    fn describe_next_read(&self, _: &str) -> Option<NextDescription> {
        None
    }

    fn lists_cheaply(&self) -> bool {
        self.store.lists_cheaply()
    }

    fn lists_from_any_key(&self) -> bool {
        false
    }

    fn uri(&self) -> &str {
        self.store.uri()
    }

    fn object_uri(&self, path: &str) -> String {
        self.store.object_uri(path)
    }

    fn abilities(&self) -> Abilities {
        Abilities {
            copy_parts: false,
            ..self.store.abilities()
        }
    }

    fn caveat(&self) -> Option<String> {
        self.store.caveat()
    }

    fn list(&self, dir: &str) -> EntryStream {
        let (ufs, dir) = (self.clone(), dir.to_owned());
        stream::once(async move {
            ufs.with_fresh_log(UfsOp::List, &dir, ufs.shown_entries(&dir))
                .await
        })
        .try_flatten()
        .boxed()
    }

    fn unfinished_uploads(&self, dir: &str) -> UnfinishedStream {
        self.store.unfinished_uploads(dir)
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.with_fresh_log(UfsOp::Stat, path, async {
            self.find(path).await?.existing().cloned()
        })
        .await
    }

    async fn sorted_keys(
        &self,
        dir: &str,
        _: &str,
        _: Option<String>,
    ) -> Result<SortedKeys, UfsError> {
        // The keys would lack the files that are not shipped yet.
        Err(millpond_ufs::ufs::no_sorted_keys(self.object_uri(dir)))
    }

    async fn names(&self, dir: &str, start: &str, most: usize) -> Result<NamePage, UfsError> {
        self.with_fresh_log(UfsOp::List, dir, self.search(dir, start, most))
            .await
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let Some(id) = self.content_of(path, version).filter(|_| !range.is_empty()) else {
            return self
                .unless_bare(self.store.read(path, version, range).await)
                .await;
        };
        let pieces = self.read_content(path, id, range).await;
        let pieces = pieces.map_err(self.error_of(UfsOp::Read, path));
        let pieces = self.unless_bare(pieces).await?;
        let uri = self.object_uri(path);
        Ok(pieces
            .map_err(move |failure| failure.of_call(UfsOp::Read, uri.clone()))
            .boxed())
    }

    async fn read_chosen(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
        if self.content_of(path, version).is_none() {
            let read = self.store.read_chosen(path, version, choose).await;
            return self.unless_bare(read).await;
        }
        choose_and_read(self, path, version, choose).await
    }

    async fn hold(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<HeldVersion>, UfsError> {
        match WriteId::of_version(version) {
            Some(_) => Ok(None),
            None => self.store.hold(path, version).await,
        }
    }

    async fn open_local(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<std::fs::File>, UfsError> {
        match WriteId::of_version(version) {
            Some(_) => Ok(None),
            None => self.store.open_local(path, version).await,
        }
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        let target = self.with_fresh_log(UfsOp::ReadLink, path, self.link_target(path));
        self.unless_bare(target.await).await
    }

    async fn check_name(&self, path: &str) -> Result<(), UfsError> {
        self.check_new_name(path)
            .await
            .map_err(self.error_of(UfsOp::Put, path))
    }

    async fn find_conditions(&self) -> Result<(), UfsError> {
        // The log checks them, also while the store is down.
        Ok(())
    }

    async fn space(&self) -> Result<Option<Space>, UfsError> {
        self.store.space().await
    }

    async fn sync(&self, path: &str) -> Result<(), UfsError> {
        // A record is durable when it is acknowledged. The store may lack its path.
        if !self.store.abilities().local_files
            || self
                .log
                .read(|log| log.latest(path).is_some_and(|it| it.is_pending()))
        {
            return Ok(());
        }
        if_found(self.store.sync(path).await)
            .map(drop)
            .map_err(self.error_of(UfsOp::Sync, path))
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.put_file(path, data, attributes, condition)
            .await
            .map_err(self.error_of(UfsOp::Put, path))
    }

    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        self.begin_upload(path, attributes, is_conditional)
            .await
            .map_err(self.error_of(UfsOp::Upload, path))
    }

    async fn abort_upload(&self, path: &str, id: &str) -> Result<(), UfsError> {
        match id.starts_with(UPLOAD_PREFIX) {
            // The nodes delete the shards of a dead writer themselves.
            true => Ok(()),
            false => self.store.abort_upload(path, id).await,
        }
    }

    async fn copy(
        &self,
        from: &str,
        _: Option<&Metadata>,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let logged = self.copy_file(from, to, condition);
        self.unless_closed(to, logged, || self.store.copy(from, None, to, condition))
            .await
            .map_err(self.error_of(UfsOp::Copy, from))
    }

    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        self.move_entry(from, to, mode)
            .await
            .map_err(self.error_of(UfsOp::Rename, from))
    }

    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        let directly = || self.store.remove(path, mode);
        let removed = match mode {
            RemoveMode::Any => {
                let logged = self.remove_file(path, Change::Remove, CommitKind::Plain);
                self.unless_closed(path, logged, directly).await
            }
            RemoveMode::Member => {
                let logged = self.remove_file(path, Change::RemoveMember, CommitKind::Plain);
                match logged.await {
                    // The directory may hide an object of its name, which no record can describe.
                    Err(
                        Failure::Refused(Refusal::IsADirectory, _)
                        | Failure::Log(LogRefusal::Closed),
                    ) => self.write_through(&[], directly()).await,
                    removed => removed,
                }
            }
            RemoveMode::Copied(version) => match self.remove_file_in_version(path, version).await {
                Err(Failure::Log(LogRefusal::Closed)) => {
                    Box::pin(self.remove_copied_directly(path, version)).await
                }
                removed => removed,
            },
            RemoveMode::BesideCopy(_) => {
                let plain = self.remove(path, RemoveMode::Member);
                return millpond_ufs::ufs::remove_if_unchanged(self, path, mode, plain).await;
            }
        };
        removed.map_err(self.error_of(UfsOp::Remove, path))
    }

    async fn remove_seen(&self, path: &str) -> Result<bool, UfsError> {
        self.remove(path, RemoveMode::Any).await.map(|()| false)
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        let logged = self.make_directory(path, attributes);
        self.unless_closed(path, logged, || self.store.create_dir(path, attributes))
            .await
            .map_err(self.error_of(UfsOp::CreateDir, path))
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        let logged = self.remove_directory(path);
        self.unless_closed(path, logged, || self.store.remove_dir(path))
            .await
            .map_err(self.error_of(UfsOp::RemoveDir, path))
    }

    async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let logged = self.make_link(path, target, attributes);
        self.unless_closed(path, logged, || {
            self.store.symlink(path, target, attributes)
        })
        .await
        .map_err(self.error_of(UfsOp::Link, path))
    }

    async fn hard_link(&self, from: &str, to: &str) -> Result<(), UfsError> {
        self.write_through(&[from, to], self.store.hard_link(from, to))
            .await
            .map_err(self.error_of(UfsOp::Link, to))
    }

    async fn make_special(
        &self,
        path: &str,
        special: SpecialFile,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        self.write_through(&[path], self.store.make_special(path, special, attributes))
            .await
            .map_err(self.error_of(UfsOp::MakeSpecial, path))
    }

    async fn attributes(&self, path: &str, _: Option<&Metadata>) -> Result<Attributes, UfsError> {
        self.with_fresh_log(UfsOp::GetAttributes, path, self.attributes_of(path))
            .await
    }

    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.check_new_attributes(path, attributes)
            .await
            .map_err(self.error_of(UfsOp::SetAttributes, path))
    }

    async fn set_attributes(
        &self,
        path: &str,
        _: Option<&Metadata>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        self.with_fresh_log(
            UfsOp::SetAttributes,
            path,
            self.change_attributes(path, change),
        )
        .await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        self.with_fresh_log(call.op(), path, self.call_object(path, call))
            .await
    }
}
