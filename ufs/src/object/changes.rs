//! Changes of files and directories in object stores.
//!
//! A directory exists as long as any key begins with its name and a slash. With
//! [`DirectoryMode::Markers`] the removal of its last file creates a marker, so that the empty
//! directory stays; this takes one more listing for each removal. A directory that was created
//! explicitly always has a marker, since it cannot exist without.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use millpond_proto::{ErrorKind, FileVersion, Refusal};

use super::hidden_keys::is_listed;
use super::{ObjectMeta, ObjectTree};
use crate::error::{UfsError, UfsOp};
use crate::metadata::{EntryKind, Metadata};
use crate::name::{self, NameFault};
use crate::object::backend::ExtraHeaders;
use crate::options::OptionSet;
use crate::write::{Attributes, Condition, UnfinishedStream, Upload};

/// The fate of a directory whose last file is removed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectoryMode {
    /// The directory stays, with a marker.
    #[default]
    Markers,
    /// The directory disappears, unless it has a marker.
    Implicit,
}

impl DirectoryMode {
    /// Reads the option `directories`.
    pub(crate) fn from_options(options: &OptionSet<'_>) -> Result<Self, UfsError> {
        let values = [("markers", Self::Markers), ("implicit", Self::Implicit)];
        options.choice("directories", "markers or implicit", &values)
    }
}

/// The file that a removal is meant for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Expected<'a> {
    /// Any file. The store is asked whether there is one.
    AnyFile,
    /// A file that the caller has just seen.
    SeenFile,
    /// The file in this version.
    Version(&'a FileVersion),
}

/// The keys that keep a directory when one of its entries goes.
#[derive(Debug, PartialEq, Eq)]
enum ParentKeys {
    /// It has a marker, or is the root.
    Marker,
    /// It has other entries, or need not stay.
    Others,
    /// There are none. It needs the marker with this key.
    Missing(String),
}

impl ObjectTree {
    /// Creates or replaces the file at `path` with one request.
    pub(super) async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let key = self.writable_key(UfsOp::Put, path).await?;
        let most = self.writer().abilities().parts.max;
        if data.len() as u64 > most {
            let cause = format!("the store accepts at most {most} bytes in one request");
            return Err(self.refused(Refusal::TooLarge, UfsOp::Put, path, &cause));
        }
        let extra = self.file_headers(UfsOp::Put, &key, attributes).await?;
        self.check_metadata_size(UfsOp::Put, &key, &extra)?;
        // Nothing is requested before: the caller has looked the path up. So a small file takes one
        // request.
        let object = self
            .writer()
            .put_object(UfsOp::Put, &key, data, &extra, condition)
            .await?;
        Ok(self.metadata_of(object, &extra))
    }

    /// Begins an upload in parts, which becomes the file at `path` at its end.
    pub(super) async fn upload(
        self: Arc<Self>,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        let key = self.writable_key(UfsOp::Upload, path).await?;
        let extra = self.file_headers(UfsOp::Upload, &key, attributes).await?;
        self.check_metadata_size(UfsOp::Upload, &key, &extra)?;
        let inner = match is_conditional {
            true => self.writer().conditional_upload(&key, &extra).await?,
            false => self.writer().upload(&key, &extra).await?,
        };
        Ok(Box::new(TreeUpload {
            inner,
            tree: self,
            key,
            extra,
        }))
    }

    /// Lists the uploads below `dir` that were begun and neither completed nor aborted.
    pub(super) fn unfinished_uploads(self: Arc<Self>, dir: &str) -> UnfinishedStream {
        let below = match self.directory(dir) {
            Ok(below) => below,
            Err(error) => return futures::stream::iter([Err(error)]).boxed(),
        };
        let state = (self, below, Some(None));
        futures::stream::try_unfold(state, |(tree, below, token)| async move {
            let Some(token) = token else {
                return Ok(None);
            };
            let page = tree.writer().uploads(&below, token).await?;
            let mut uploads = page.uploads;
            uploads.retain_mut(|upload| match tree.prefix.path(&upload.path) {
                Some(path) => {
                    upload.path = path.to_owned();
                    true
                }
                None => false,
            });
            Ok(Some((uploads, (tree, below, page.next.map(Some)))))
        })
        .boxed()
    }

    /// Copies the file at `from` to `to` within the store. The caller may have just `seen` it.
    pub(super) async fn copy(
        &self,
        from: &str,
        seen: Option<&Metadata>,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        // Only with an ETag does the store check that it copies the file that was seen.
        let is_checked = |seen: &&Metadata| {
            seen.kind == EntryKind::File && matches!(seen.version, Some(FileVersion::ETag(_)))
        };
        let source = match seen.filter(is_checked) {
            Some(seen) => {
                ObjectMeta::of(&self.writable_key(UfsOp::Copy, from).await?, seen.clone())
            }
            None => self.object_at(UfsOp::Copy, from).await?,
        };
        let key = self.writable_key(UfsOp::Copy, to).await?;
        let (object, extra) = self
            .writer()
            .copy_described(&source, &key, condition)
            .await?;
        let there = match extra {
            Some(extra) => Some(self.metadata_of(object.clone(), &extra)),
            None => self.file_metadata(&key, object.clone()).await?,
        };
        // Another writer may have replaced the copy already.
        let copy = there.filter(|there| there.version == object.version);
        Ok(copy.unwrap_or_else(|| object.into()))
    }

    /// Removes the `expected` file at `path`. Its directory stays, depending on `mode`. Returns
    /// `true` if that is known to have a marker.
    pub(super) async fn remove(
        &self,
        path: &str,
        expected: Expected<'_>,
        mode: DirectoryMode,
    ) -> Result<bool, UfsError> {
        let key = self.writable_key(UfsOp::Remove, path).await?;
        let (checked, parent) = futures::join!(
            self.check_expected(path, &key, expected),
            self.parent_keys(path, mode)
        );
        checked?;
        let parent = parent?;
        // The marker is written before the file is removed, so that the directory never disappears
        // in between.
        if let ParentKeys::Missing(marker) = &parent {
            // A directory that was removed with the file must not come back.
            if matches!(expected, Expected::SeenFile) {
                self.check_expected(path, &key, Expected::AnyFile).await?;
            }
            self.put_marker(UfsOp::Remove, marker).await?;
            if matches!(expected, Expected::Version(_)) {
                self.check_expected(path, &key, expected).await?;
            }
        }
        let is_removed = match expected {
            Expected::Version(version) => self.writer().delete_if(&key, version).await?,
            Expected::AnyFile | Expected::SeenFile => false,
        };
        if !is_removed {
            self.writer().delete(UfsOp::Remove, &key).await?;
        }
        Ok(parent != ParentKeys::Others)
    }

    /// Fails unless `path`, whose key is `key`, has the `expected` file.
    // Many stores ignore the condition of a removal, which leaves only this comparison.
    async fn check_expected(
        &self,
        path: &str,
        key: &str,
        expected: Expected<'_>,
    ) -> Result<(), UfsError> {
        let op = UfsOp::Remove;
        let version = match expected {
            Expected::SeenFile => return Ok(()),
            Expected::AnyFile => return self.object_at(op, path).await.map(drop),
            Expected::Version(version) => Some(version),
        };
        // A description is the cheapest answer, but the version may be that of a listing.
        let described = self.writer().describe(key).await;
        if matches!(&described, Ok(Some((object, _))) if object.version.as_ref() == version)
            || self.object_at(op, path).await?.version.as_ref() == version
        {
            return Ok(());
        }
        Err(self.error(ErrorKind::Stale, op, path, "the file was replaced"))
    }

    /// Creates a directory by its marker.
    pub(super) async fn create_dir(
        &self,
        path: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let exists = || {
            let cause = "a file or directory of that name exists";
            self.refused(Refusal::Exists, UfsOp::CreateDir, path, cause)
        };
        if path.is_empty() {
            return Err(exists());
        }
        let key = self.writable_key(UfsOp::CreateDir, path).await?;
        let below = format!("{key}/");
        match self.look_up(&key, &below).await? {
            (None, false) => {}
            _ => return Err(exists()),
        }
        let extra = self.new_headers(EntryKind::Directory, attributes);
        self.put_new_marker(UfsOp::CreateDir, &below, &extra).await
    }

    /// Removes a directory that lists as empty, unless it hides an object with data. Its parent
    /// stays, depending on [`DirectoryMode`].
    pub(super) async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        let refused =
            |refusal, cause: &str| Err(self.refused(refusal, UfsOp::RemoveDir, path, cause));
        if path.is_empty() {
            return refused(Refusal::InUse, "it is the root of the mount");
        }
        let key = self.writable_key(UfsOp::RemoveDir, path).await?;
        let below = format!("{key}/");
        let (page, namesake, parent) = futures::join!(
            self.first_names(&below, 2),
            self.namesake(&key, &below),
            self.parent_keys(path, self.directories)
        );
        let (page, namesake) = (page?, namesake?);
        let object = if page.has_keys() {
            let keys = page.objects.iter().map(|object| &object.key);
            let shows_any = keys.chain(&page.prefixes).any(|key| is_listed(&below, key));
            let is_complete = page.next.is_none() && page.names() == page.objects.len() as u64;
            let hidden = match (shows_any, is_complete) {
                (true, _) => None,
                (false, true) => Some(page.objects),
                (false, false) => self.all_hidden(&below).await?,
            };
            let Some(mut hidden) = hidden else {
                return refused(Refusal::NotEmpty, "it is not empty");
            };
            hidden.extend(namesake);
            self.refuse_data(path, &hidden)?;
            hidden.retain(|object| object.key != below);
            self.delete_all(hidden).await?;
            below
        } else if self.is_stored_directory(&below).await? {
            key
        } else {
            return match self.look_up(&key, &below).await? {
                (Some(_), false) => refused(Refusal::NotADirectory, "it is a file"),
                // Another client has created the first file meanwhile.
                (_, true) => refused(Refusal::NotEmpty, "it is not empty"),
                (None, false) => {
                    if self.backend.traits().keeps_empty_prefixes {
                        // Otherwise the parent could never be removed.
                        self.writer().delete(UfsOp::RemoveDir, &below).await?;
                    }
                    Err(self.not_found(UfsOp::RemoveDir, path))
                }
            };
        };
        if let ParentKeys::Missing(marker) = parent? {
            self.put_marker(UfsOp::RemoveDir, &marker).await?;
        }
        self.writer().delete(UfsOp::RemoveDir, &object).await
    }

    /// Finds the keys by which the parent directory outlives `path`.
    async fn parent_keys(&self, path: &str, mode: DirectoryMode) -> Result<ParentKeys, UfsError> {
        let Some((parent, _)) = path.rsplit_once('/') else {
            return Ok(ParentKeys::Marker);
        };
        if mode == DirectoryMode::Implicit {
            return Ok(ParentKeys::Others);
        }
        let below = self.directory(parent)?;
        let page = self.any_names(&below, 2).await?;
        if page.has_marker || page.objects.iter().any(|object| object.key == below) {
            return Ok(ParentKeys::Marker);
        }
        let key = self.prefix.key(path).unwrap_or_default();
        let others = page.hidden > 0
            || page.next.is_some()
            || page.objects.iter().any(|object| object.key != key)
            || page
                .prefixes
                .iter()
                .any(|prefix| prefix.strip_suffix('/') != Some(key.as_str()));
        Ok(match others {
            true => ParentKeys::Others,
            false => ParentKeys::Missing(below),
        })
    }

    /// Creates a directory marker, unless it exists.
    async fn put_marker(&self, op: UfsOp, marker: &str) -> Result<(), UfsError> {
        let extra = self.new_headers(EntryKind::Directory, &Attributes::default());
        match self.put_new_marker(op, marker, &extra).await {
            Err(error) if error.refusal() == Some(Refusal::Exists) => Ok(()),
            put => put,
        }
    }

    /// Creates a directory marker. Is refused as `Exists` if there is one, as far as the store checks that.
    async fn put_new_marker(
        &self,
        op: UfsOp,
        marker: &str,
        extra: &ExtraHeaders,
    ) -> Result<(), UfsError> {
        let writer = self.writer();
        let put = writer
            .put_object(op, marker, Bytes::new(), extra, &self.if_absent())
            .await;
        let Err(error) = put else {
            return Ok(());
        };
        if error.refusal() != Some(Refusal::Exists) || !self.backend.traits().keeps_empty_prefixes {
            return Err(error);
        }
        // Such a store also refuses the condition for a prefix that has keys, or has had some.
        let page = self.first_names(marker, 2).await?;
        if page.has_marker || page.objects.iter().any(|object| object.key == marker) {
            return Err(error);
        }
        let put = writer
            .put_object(op, marker, Bytes::new(), extra, &Condition::Any)
            .await;
        put.map(drop)
    }

    /// Returns the condition that no object exists, if the store can check it.
    fn if_absent(&self) -> Condition {
        match self.writer().abilities().if_absent {
            true => Condition::Absent,
            false => Condition::Any,
        }
    }

    /// Returns the object of the file at `path`.
    pub(super) async fn object_at(&self, op: UfsOp, path: &str) -> Result<ObjectMeta, UfsError> {
        let key = self.writable_key(op, path).await?;
        match self.look_up(&key, &format!("{key}/")).await? {
            (_, true) => Err(self.refused(Refusal::IsADirectory, op, path, "it is a directory")),
            (Some(object), false) => Ok(object),
            (None, false) => Err(self.not_found(op, path)),
        }
    }

    /// Returns the key for a file or directory that may be created at `path`.
    pub(super) async fn writable_key(&self, op: UfsOp, path: &str) -> Result<String, UfsError> {
        self.check(op, path)?;
        if path.is_empty() {
            let cause = "it is the root of the mount";
            return Err(self.refused(Refusal::IsADirectory, op, path, cause));
        }
        let fault = path
            .split('/')
            .find_map(|name| Some((name, name::find_fault(name)?)));
        let key = match fault {
            Some((name, NameFault::TooLong)) => {
                let cause = format!("the name {name:?} is longer than 255 bytes");
                return Err(self.refused(Refusal::NameTooLong, op, path, &cause));
            }
            Some((name, fault)) => {
                let uri = format!("{}/{path}", self.uri);
                let cause = format!("the name {name:?} {fault}");
                return Err(UfsError::new(ErrorKind::Invalid, op, uri, cause));
            }
            None => self.key(op, path)?,
        };
        let max = self.backend.traits().max_key_len;
        if key.len() > max {
            let cause = format!("its key is longer than {max} bytes");
            return Err(self.refused(Refusal::NameTooLong, op, path, &cause));
        }
        self.check_backslash(op, path).await?;
        Ok(key)
    }

    /// Creates the error of a refused change of `path`.
    pub(super) fn refused(&self, refusal: Refusal, op: UfsOp, path: &str, cause: &str) -> UfsError {
        UfsError::refused(refusal, op, self.object_uri(path), cause)
    }
}

/// An upload whose paths are those of the mount and not keys.
struct TreeUpload {
    inner: Box<dyn Upload>,
    tree: Arc<ObjectTree>,
    key: String,
    extra: ExtraHeaders,
}

#[async_trait]
impl Upload for TreeUpload {
    fn id(&self) -> &str {
        self.inner.id()
    }

    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        self.inner.part(number, offset, data).await
    }

    async fn copy_part(
        &self,
        number: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError> {
        let key = self.tree.key(UfsOp::Upload, path)?;
        self.inner
            .copy_part(number, offset, &key, version, range)
            .await
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let metadata = self.inner.complete(size, condition).await?;
        let object = ObjectMeta::of(&self.key, metadata);
        Ok(self.tree.metadata_of(object, &self.extra))
    }

    async fn complete_undated(
        &self,
        size: u64,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        match self.tree.attributes.are_read() {
            // The times that it lacks would be mixed with those in the headers.
            true => self.complete(size, condition).await,
            false => self.inner.complete_undated(size, condition).await,
        }
    }

    async fn abort(&self) -> Result<(), UfsError> {
        self.inner.abort().await
    }
}

millpond_proto::debug_fields!(TreeUpload { inner });
