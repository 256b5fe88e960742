//! The calls of [`Ufs`] on an encoded store.

use std::fs::File;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{ErrorKind, FileId, FileVersion, Refusal, SpecialFile};

use super::frames::{FRAME, MOST_FRAMES};
use super::upload::EncodedUpload;
use super::{EncodedUfs, etag};
use crate::NextDescription;
use crate::error::{UfsError, UfsOp};
use crate::held::HeldVersion;
use crate::inodes::InodeStore;
use crate::metadata::{Metadata, NamePage, SortedKeys};
use crate::object_call::{ObjectAnswer, ObjectCall};
use crate::ufs::{ByteStream, EntryStream, PathErrors, RangeChooser, Ufs, choose_and_read};
use crate::write::{
    Abilities, AttributeChange, Attributes, Condition, RemoveMode, RenameMode, Space,
    UnfinishedStream, UnfinishedUpload, Upload,
};

// A call that is missing here would get the trait's default, and not reach the store.
#[deny(clippy::missing_trait_methods)]
#[async_trait]
impl Ufs for EncodedUfs {
    fn inodes(&self) -> Option<&dyn InodeStore> {
        // Those calls would bypass the encoding. A volume lies above this layer.
        None
    }

    fn file_id(&self, object_uri: &str, version: &FileVersion, size: u64) -> FileId {
        self.inner.file_id(object_uri, version, size)
    }

    fn list_without_attributes(&self, dir: &str) -> EntryStream {
        self.list(dir)
    }

    // A response describes the encoded object, and not the file.
    fn describe_next_read(&self, _: &str) -> Option<NextDescription> {
        None
    }

    fn lists_cheaply(&self) -> bool {
        // The size of a listed file may take a request.
        false
    }

    fn lists_from_any_key(&self) -> bool {
        false
    }

    fn uri(&self) -> &str {
        self.inner.uri()
    }

    fn object_uri(&self, path: &str) -> String {
        format!("{}{}", self.uri_prefix, self.inner.object_uri(path))
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        let stored = self
            .inner
            .stat(&self.stored_path(UfsOp::Stat, path)?)
            .await?;
        self.shown_metadata(path, stored).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        match self.stored_path(UfsOp::List, dir) {
            Ok(stored) => self.list_decoded(dir, &stored),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    async fn sorted_keys(
        &self,
        dir: &str,
        _: &str,
        _: Option<String>,
    ) -> Result<SortedKeys, UfsError> {
        // The size of a listed file may take a request.
        Err(crate::ufs::no_sorted_keys(self.object_uri(dir)))
    }

    async fn names(&self, dir: &str, start: &str, most: usize) -> Result<NamePage, UfsError> {
        if self.names.is_some() {
            return Err(self.error(ErrorKind::Unsupported, UfsOp::List, dir, NO_SEARCH));
        }
        self.inner.names(dir, start, most).await
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        match range.is_empty() {
            true => Ok(stream::empty().boxed()),
            false => self.read_decoded(path, version, range).await,
        }
    }

    async fn read_chosen(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
        choose_and_read(self, path, version, choose).await
    }

    async fn hold(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<HeldVersion>, UfsError> {
        let (path, version) = (
            self.stored_path(UfsOp::Read, path)?,
            etag::stored_version(version),
        );
        self.inner.hold(&path, &version).await
    }

    async fn open_local(&self, _: &str, _: &FileVersion) -> Result<Option<File>, UfsError> {
        // The local file has the encoded bytes.
        Ok(None)
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        let op = UfsOp::ReadLink;
        let stored = self.inner.read_link(&self.stored_path(op, path)?).await?;
        let Some(names) = &self.names else {
            return Ok(stored);
        };
        let modified = || {
            self.error(
                ErrorKind::Corrupt,
                op,
                path,
                "its encrypted target was modified",
            )
        };
        names.decrypt(&stored).ok_or_else(modified)
    }

    fn abilities(&self) -> Abilities {
        let mut abilities = self.inner.abilities();
        if !abilities.write {
            return abilities;
        }
        abilities.copy_parts = false;
        abilities.atomic_rename &= !self.is_bound();
        abilities.exchange &= !self.is_bound();
        // A written file gets its other names back by way of a temporary name, which is not encrypted.
        abilities.hard_links &= !self.is_bound() && self.names.is_none();
        let parts = &mut abilities.parts;
        let encrypted = self
            .keys
            .as_ref()
            .map_or(u64::MAX, |keys| keys.layout.0 << 32);
        // Half of each limit leaves room for the bytes that the encoding adds.
        parts.object = parts.object.min(encrypted).min(MOST_FRAMES * FRAME as u64) / 2;
        parts.max /= 2;
        abilities
    }

    async fn find_conditions(&self) -> Result<(), UfsError> {
        self.inner.find_conditions().await
    }

    fn caveat(&self) -> Option<String> {
        self.inner.caveat()
    }

    async fn space(&self) -> Result<Option<Space>, UfsError> {
        self.inner.space().await
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.put_encoded(path, data, attributes, condition).await
    }

    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        Ok(Box::new(
            EncodedUpload::begin(self, path, attributes, is_conditional).await?,
        ))
    }

    fn unfinished_uploads(&self, dir: &str) -> UnfinishedStream {
        let pages = match self.stored_path(UfsOp::List, dir) {
            Ok(stored) => self.inner.unfinished_uploads(&stored),
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let ufs = self.clone();
        let show = move |upload: UnfinishedUpload| {
            let path = ufs.shown_path(&upload.path)?;
            Some(UnfinishedUpload { path, ..upload })
        };
        pages
            .map_ok(move |page| page.into_iter().filter_map(&show).collect())
            .boxed()
    }

    async fn copy(
        &self,
        from: &str,
        _: Option<&Metadata>,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        if let Some(file) = self.file_to_rewrite(from, to).await? {
            return self.rewrite(from, file, to, condition).await;
        }
        let (source, target) = (
            self.stored_path(UfsOp::Copy, from)?,
            self.stored_path(UfsOp::Copy, to)?,
        );
        let stored = self
            .inner
            .copy(&source, None, &target, &etag::stored_condition(condition))
            .await?;
        let copied = etag::shown_metadata(stored.clone(), 0).version;
        let mut shown = self.shown_metadata(to, stored).await?;
        // Another writer may have replaced the copy already.
        shown
            .version
            .take_if(|version| copied.as_ref() != Some(version));
        Ok(shown)
    }

    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        let op = UfsOp::Rename;
        if mode == RenameMode::Exchange && self.is_bound() {
            return Err(self.error(
                ErrorKind::Unsupported,
                op,
                from,
                "encrypted files can be exchanged only with bind_to=nothing",
            ));
        }
        if let Some(file) = self.file_to_rewrite(from, to).await? {
            return self.rename_bound(from, file, to, mode).await;
        }
        self.inner
            .rename(
                &self.stored_path(op, from)?,
                &self.stored_path(op, to)?,
                mode,
            )
            .await
    }

    async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let encrypted = self.names.as_ref().map(|names| names.encrypt(target));
        let target = encrypted.as_deref().unwrap_or(target);
        self.inner
            .symlink(&self.stored_path(UfsOp::Link, path)?, target, attributes)
            .await
    }

    async fn hard_link(&self, from: &str, to: &str) -> Result<(), UfsError> {
        if self.inner.abilities().hard_links && !self.abilities().hard_links {
            let cause = "encrypted files have hard links only with bind_to=nothing and plain names";
            return Err(self.refused(Refusal::NotPermitted, UfsOp::Link, to, cause));
        }
        self.inner.hard_link(from, to).await
    }

    async fn set_attributes(
        &self,
        path: &str,
        _: Option<&Metadata>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let stored_path = self.stored_path(UfsOp::SetAttributes, path)?;
        let stored = self
            .inner
            .set_attributes(&stored_path, None, change)
            .await?;
        self.shown_metadata(path, stored).await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        if let ObjectCall::ListVersions(query) = call
            && self.names.is_some()
            && (!query.prefix.is_empty() || query.delimiter.is_some())
        {
            return Err(self.error(ErrorKind::Unsupported, UfsOp::List, path, NO_SEARCH));
        }
        let stored_call = match call {
            ObjectCall::CopyHidden(to) => {
                &ObjectCall::CopyHidden(self.stored_path(call.op(), to)?.into())
            }
            ObjectCall::ListKeys(query) => &ObjectCall::ListKeys(self.stored_query(query)),
            ObjectCall::PutMarker(headers) => &ObjectCall::PutMarker(self.stored_headers(headers)),
            ObjectCall::FormerVersion(version) => {
                &ObjectCall::FormerVersion(etag::stored_version(version))
            }
            ObjectCall::RemoveIf(version) => &ObjectCall::RemoveIf(etag::stored_version(version)),
            call => call,
        };
        let answer = self
            .inner
            .object_call(&self.stored_path(call.op(), path)?, stored_call)
            .await?;
        Ok(match (call, answer) {
            (_, ObjectAnswer::Info(mut info)) => {
                info.metadata = match call {
                    ObjectCall::Describe(Some(id)) => {
                        self.shown_version(path, id, info.metadata).await?
                    }
                    ObjectCall::Describe(None) | ObjectCall::Touch => {
                        self.shown_metadata(path, info.metadata).await?
                    }
                    _ => info.metadata,
                };
                self.decode_digest(&mut info.headers);
                ObjectAnswer::Info(info)
            }
            (_, ObjectAnswer::Keys(batch)) => ObjectAnswer::Keys(self.shown_keys(batch)),
            (_, ObjectAnswer::Versions(page)) => {
                ObjectAnswer::Versions(self.shown_versions(path, page).await?)
            }
            (_, ObjectAnswer::FormerVersion(version)) => {
                ObjectAnswer::FormerVersion(etag::shown_version(&version))
            }
            (_, answer) => answer,
        })
    }

    async fn check_name(&self, path: &str) -> Result<(), UfsError> {
        self.inner
            .check_name(&self.stored_path(UfsOp::Put, path)?)
            .await
    }

    async fn sync(&self, path: &str) -> Result<(), UfsError> {
        self.inner.sync(&self.stored_path(UfsOp::Sync, path)?).await
    }

    async fn abort_upload(&self, path: &str, id: &str) -> Result<(), UfsError> {
        self.inner
            .abort_upload(&self.stored_path(UfsOp::Upload, path)?, id)
            .await
    }

    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        let path = self.stored_path(UfsOp::Remove, path)?;
        let stored = mode.version().map(etag::stored_version);
        let mode = match (mode, &stored) {
            (RemoveMode::Copied(_), Some(stored)) => RemoveMode::Copied(stored),
            (RemoveMode::BesideCopy(_), Some(stored)) => RemoveMode::BesideCopy(stored),
            _ => mode,
        };
        self.inner.remove(&path, mode).await
    }

    async fn remove_seen(&self, path: &str) -> Result<bool, UfsError> {
        let path = self.stored_path(UfsOp::Remove, path)?;
        self.inner.remove_seen(&path).await
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.inner
            .create_dir(&self.stored_path(UfsOp::CreateDir, path)?, attributes)
            .await
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        self.inner
            .remove_dir(&self.stored_path(UfsOp::RemoveDir, path)?)
            .await
    }

    async fn make_special(
        &self,
        path: &str,
        special: SpecialFile,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        self.inner
            .make_special(
                &self.stored_path(UfsOp::MakeSpecial, path)?,
                special,
                attributes,
            )
            .await
    }

    async fn attributes(&self, path: &str, _: Option<&Metadata>) -> Result<Attributes, UfsError> {
        self.inner
            .attributes(&self.stored_path(UfsOp::GetAttributes, path)?, None)
            .await
    }

    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.inner
            .check_attributes(&self.stored_path(UfsOp::SetAttributes, path)?, attributes)
            .await
    }
}

/// The reason for which listings with a prefix are refused.
const NO_SEARCH: &str = "encrypted names cannot be searched by their beginning";
