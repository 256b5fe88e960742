//! Attributes and links of files in object stores, for mounts with the option `posix_attributes`.

use std::time::SystemTime;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt};
use millpond_proto::{ErrorKind, FileVersion, Refusal};

use super::{ObjectMeta, ObjectTree};
use super::{headers, posix};
use crate::digest::DIGEST;
use crate::error::{UfsError, UfsOp};
use crate::metadata::{EntryKind, Metadata, UfsEntry};
use crate::object::backend::ExtraHeaders;
use crate::write::{AttributeChange, Attributes, Condition};

impl ObjectTree {
    /// Returns the headers of a new object with `attributes`.
    pub(super) fn new_headers(&self, kind: EntryKind, attributes: &Attributes) -> ExtraHeaders {
        self.attributes
            .new_headers(kind, attributes, SystemTime::now())
    }

    /// Returns the headers for new content of the file at `key`: those of the object that it
    /// replaces, or else a Content-Type.
    pub(super) async fn file_headers(
        &self,
        op: UfsOp,
        key: &str,
        attributes: &Attributes,
    ) -> Result<ExtraHeaders, UfsError> {
        let mut extra = self.new_headers(EntryKind::File, attributes);
        if let Some(headers) = &attributes.headers {
            self.add_object_headers(op, key, &mut extra, headers)?;
        }
        let keeps_old = attributes
            .headers
            .as_ref()
            .is_none_or(|new| new.is_only_write_id());
        let old = match attributes.replaces && keeps_old {
            true => match self.writer().headers(op, key).await {
                // Credentials that may write but not read lose the old headers, and can still
                // write.
                Err(error) if error.kind() == ErrorKind::Denied => None,
                old => old?,
            },
            false => None,
        };
        match old {
            Some(old) => {
                headers::keep_old_headers(&mut extra, old, self.attributes, SystemTime::now())
            }
            None => self.content_types.add_to(&mut extra, key),
        }
        Ok(extra)
    }

    /// Returns the metadata of the file `object`, which was written with the headers `extra`.
    pub(super) fn metadata_of(&self, object: ObjectMeta, extra: &ExtraHeaders) -> Metadata {
        match self.attributes.are_read() {
            true => posix::describe_file(object, extra),
            false => object.into(),
        }
    }

    /// Returns the metadata of a directory, from the headers of its marker `below` if there is one.
    pub(super) async fn directory_metadata(
        &self,
        below: &str,
        is_flagged: bool,
    ) -> Result<Metadata, UfsError> {
        let mut metadata = Metadata::directory();
        if self.attributes.are_read()
            && let Some((_, extra)) = self.writer().describe(below).await?
        {
            metadata = posix::describe_directory(&extra);
        }
        if is_flagged {
            metadata.set_flagged();
        }
        Ok(metadata)
    }

    /// Returns the metadata of the file at `key`, which a listing showed as `object`. Returns
    /// `None` if it is gone.
    pub(super) async fn file_metadata(
        &self,
        key: &str,
        object: ObjectMeta,
    ) -> Result<Option<Metadata>, UfsError> {
        if !self.attributes.are_read() {
            return Ok(Some(object.into()));
        }
        let described = self.writer().describe(key).await?;
        Ok(described.map(|(object, extra)| posix::describe_file(object, &extra)))
    }

    /// Adds attributes to the entries of the directory with the key prefix `below`. Entries that
    /// are gone are left out.
    pub(super) async fn add_attributes(
        &self,
        below: &str,
        entries: Vec<UfsEntry>,
    ) -> Result<Vec<UfsEntry>, UfsError> {
        let described = entries.into_iter().map(|entry| async move {
            let key = format!("{below}{}", entry.name);
            let metadata = if entry.metadata.is_directory() {
                let is_flagged = entry.metadata.is_flagged();
                Some(
                    self.directory_metadata(&format!("{key}/"), is_flagged)
                        .await?,
                )
            } else {
                let described = self.writer().describe(&key).await?;
                described.map(|(object, extra)| posix::describe_file(object, &extra))
            };
            Ok(metadata.map(|metadata| UfsEntry {
                name: entry.name,
                metadata,
            }))
        });
        let described: Vec<Option<UfsEntry>> = futures::stream::iter(described)
            .buffered(PARALLEL_REQUESTS)
            .try_collect()
            .await?;
        Ok(described.into_iter().flatten().collect())
    }

    /// Returns the target of a symbolic link, which is the content of its object.
    pub(super) async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        let op = UfsOp::ReadLink;
        let error = |kind, cause| self.error(kind, op, path, cause);
        if !self.attributes.are_read() {
            let cause = "this mount has no symbolic links: see the option posix_attributes";
            return Err(error(ErrorKind::Unsupported, cause));
        }
        let key = self.key(op, path)?;
        let described = self.writer().describe(&key).await?;
        let (object, extra) = described.ok_or_else(|| self.not_found(op, path))?;
        let size = object.size;
        let version = object.version.clone();
        if posix::describe_file(object, &extra).kind != EntryKind::Symlink {
            return Err(error(ErrorKind::Invalid, "it is not a symbolic link"));
        }
        let Some(version) = version.filter(|_| size <= LONGEST_TARGET) else {
            let cause = "its target is longer than any path";
            return Err(error(ErrorKind::Invalid, cause));
        };
        let (target, _) = self.backend.get(&key, &version, 0..size, false).await?;
        let target: BytesMut = target.try_collect().await?;
        // s3fs and other tools that write such links remove white space when they read them.
        let text = String::from_utf8(target.to_vec());
        let text = text.map_err(|_| error(ErrorKind::Unsupported, "the target is not UTF-8"))?;
        Ok(text.trim().to_owned())
    }

    /// Creates the symbolic link `path`, which points to `target`.
    pub(super) async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let op = UfsOp::Link;
        let key = self.writable_key(op, path).await?;
        if !self.attributes.are_written() {
            let cause = "this mount keeps no symbolic links: see the option posix_attributes";
            return Err(self.refused(Refusal::NotPermitted, op, path, cause));
        }
        if target.is_empty() || target.trim() != target || target.len() as u64 > LONGEST_TARGET {
            let cause = "the target is empty, too long, or begins or ends with a space";
            return Err(self.error(ErrorKind::Invalid, op, path, cause));
        }
        if let (_, true) = self.look_up(&key, &format!("{key}/")).await? {
            let cause = "there is a directory of that name";
            return Err(self.refused(Refusal::Exists, op, path, cause));
        }
        let extra = self.new_headers(EntryKind::Symlink, attributes);
        let data = Bytes::copy_from_slice(target.as_bytes());
        let put = self
            .writer()
            .put_object(op, &key, data, &extra, &Condition::Absent);
        put.await.map(drop)
    }

    /// Returns the object with the attributes of `path`, whose key is `key`. If the caller has `seen`
    /// the entry, it is looked up only when its object is missing.
    async fn describe_entry(
        &self,
        op: UfsOp,
        path: &str,
        key: &str,
        seen: Option<&Metadata>,
    ) -> Result<Described, UfsError> {
        let below = format!("{key}/");
        let found = match seen.map(Metadata::is_directory) {
            Some(true) => self.writer().describe(&below).await?.map(Described::Marker),
            Some(false) => self.writer().describe(key).await?.map(Described::File),
            None => None,
        };
        if let Some(found) = found {
            return Ok(found);
        }
        let found = match self.look_up(key, &below).await? {
            (_, true) => {
                let marker = self.writer().describe(&below).await?;
                Some(marker.map_or(Described::Prefix, Described::Marker))
            }
            (Some(_), false) => self.writer().describe(key).await?.map(Described::File),
            (None, false) => None,
        };
        found.ok_or_else(|| self.not_found(op, path))
    }

    /// Returns the attributes of the file or directory at `path`, extended ones included. The caller
    /// may have just `seen` it.
    pub(super) async fn all_attributes(
        &self,
        path: &str,
        seen: Option<&Metadata>,
    ) -> Result<Attributes, UfsError> {
        let op = UfsOp::GetAttributes;
        if !self.attributes.are_read() || path.is_empty() {
            let metadata = self.stat(path).await?;
            return Ok(posix::attributes(&metadata, &ExtraHeaders::default()));
        }
        let key = self.key(op, path)?;
        let (metadata, extra) = match self.describe_entry(op, path, &key, seen).await? {
            Described::File((object, extra)) => (posix::describe_file(object, &extra), extra),
            Described::Marker((_, extra)) => (posix::describe_directory(&extra), extra),
            Described::Prefix => (Metadata::directory(), ExtraHeaders::default()),
        };
        Ok(posix::attributes(&metadata, &extra))
    }

    /// Checks whether the metadata of an object at `path` has room for `attributes`.
    pub(super) async fn check_attributes(
        &self,
        path: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let op = UfsOp::SetAttributes;
        let key = self.writable_key(op, path).await?;
        let extra = self.file_headers(op, &key, attributes).await?;
        self.check_metadata_size(op, &key, &extra)
    }

    /// Changes attributes of the file or directory at `path`, and returns its new metadata. The
    /// caller may have just `seen` it.
    pub(super) async fn set_attributes(
        &self,
        path: &str,
        mut seen: Option<&Metadata>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let op = UfsOp::SetAttributes;
        let unsupported = |cause| Err(self.error(ErrorKind::Unsupported, op, path, cause));
        if !self.attributes.are_written() {
            let cause = "this mount keeps no attributes: see the option posix_attributes";
            return unsupported(cause);
        }
        if path.is_empty() {
            // Programs that copy a whole tree set the times of its root last. Nobody relies on
            // them, so they are ignored without an error.
            if change.sets_only_times() {
                return Ok(Metadata::directory());
            }
            return unsupported("the root of the mount has no object that could keep attributes");
        }
        let key = self.writable_key(op, path).await?;
        let below = format!("{key}/");
        let mut tries = 0;
        loop {
            let changed = match self.describe_entry(op, path, &key, seen.take()).await? {
                Described::File((object, extra)) => {
                    self.change_file(op, object, extra, change).await
                }
                Described::Marker(marker) => {
                    self.change_directory(op, &below, Some(marker), change)
                        .await
                }
                Described::Prefix => self.change_directory(op, &below, None, change).await,
            };
            match changed {
                // Another client has written the file meanwhile. Its new object is changed then.
                Err(error) if error.kind() == ErrorKind::Stale && tries < MAX_RACES => tries += 1,
                changed => return changed,
            }
        }
    }

    /// Changes the attributes of a directory, which are kept on its marker. A missing marker is
    /// created.
    async fn change_directory(
        &self,
        op: UfsOp,
        below: &str,
        marker: Option<(ObjectMeta, ExtraHeaders)>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let kind = EntryKind::Directory;
        let (marker, mut extra) = match marker {
            Some((marker, extra)) => (Some(marker), extra),
            None => (None, self.new_headers(kind, &Attributes::default())),
        };
        let before = posix::describe_directory(&extra);
        if marker.is_some() && posix::is_needless(change, &before, SystemTime::now()) {
            return Ok(before);
        }
        posix::apply_change(&mut extra, kind, change, SystemTime::now());
        self.check_metadata_size(op, below, &extra)?;
        let (writer, any) = (self.writer(), &Condition::Any);
        match marker.filter(|marker| marker.size > 0) {
            // Another program has stored data in the marker.
            Some(marker) => writer.copy(op, &marker, below, Some(&extra), any).await?,
            None => {
                writer
                    .put_object(op, below, Bytes::new(), &extra, any)
                    .await?
            }
        };
        Ok(posix::describe_directory(&extra))
    }

    /// Changes the attributes of a file, by copying its `object` with the headers `extra` onto itself.
    async fn change_file(
        &self,
        op: UfsOp,
        object: ObjectMeta,
        mut extra: ExtraHeaders,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let key = &object.key;
        let mtime = object.mtime;
        let metadata = posix::describe_file(object.clone(), &extra);
        if posix::is_needless(change, &metadata, SystemTime::now()) {
            return Ok(metadata);
        }
        if metadata.mtime == mtime && change.mtime.is_none() {
            // The copy has a new modification time in the store, so the old one is kept in the
            // metadata.
            let keep = AttributeChange {
                mtime,
                ..AttributeChange::default()
            };
            posix::apply_change(&mut extra, metadata.kind, &keep, SystemTime::now());
        }
        posix::apply_change(&mut extra, metadata.kind, change, SystemTime::now());
        self.check_metadata_size(op, key, &extra)?;
        let changed = self.copy_onto_itself(object, &extra, &Condition::Any);
        Ok(posix::describe_file(changed.await?, &extra))
    }

    /// Gives the file at `path` the present time of the store, and returns its new metadata.
    pub(super) async fn touch(&self, path: &str) -> Result<Metadata, UfsError> {
        let op = UfsOp::SetAttributes;
        let key = self.writable_key(op, path).await?;
        let mut tries = 0;
        loop {
            let described = self.writer().describe(&key).await?;
            let (object, mut extra) = described.ok_or_else(|| self.not_found(op, path))?;
            posix::forget_times(&mut extra);
            // A long copy must not undo a save that ends meanwhile.
            let unchanged = (object.version.clone()).map_or(Condition::Any, Condition::Version);
            match self.copy_onto_itself(object, &extra, &unchanged).await {
                Err(error) if error.kind() == ErrorKind::Stale && tries < MAX_RACES => tries += 1,
                touched => return Ok(self.metadata_of(touched?, &extra)),
            }
        }
    }

    /// Replaces `object` by a copy with the headers `extra`, and remembers both versions.
    async fn copy_onto_itself(
        &self,
        object: ObjectMeta,
        extra: &ExtraHeaders,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        let key = &object.key;
        let changed = self
            .writer()
            .copy(UfsOp::SetAttributes, &object, key, Some(extra), condition)
            .await?;
        if let Some((old, new)) = object.version.zip(changed.version.clone()) {
            let mut copies = self.self_copies.lock();
            copies.truncate(MAX_SELF_COPIES - 1);
            copies.push_front(SelfCopy {
                key: key.to_owned(),
                old,
                new,
            });
        }
        Ok(changed)
    }

    /// Returns the version from which a recent change of attributes has made `version` of `key`.
    pub(super) fn version_before_copy(
        &self,
        key: &str,
        version: &FileVersion,
    ) -> Option<FileVersion> {
        let copies = self.self_copies.lock();
        let copy = copies
            .iter()
            .find(|it| it.key == key && it.new == *version)?;
        Some(copy.old.clone())
    }

    /// Refuses user metadata that is larger than a store keeps.
    pub(super) fn check_metadata_size(
        &self,
        op: UfsOp,
        key: &str,
        extra: &ExtraHeaders,
    ) -> Result<(), UfsError> {
        // A digest is not the user's, and is left out where it does not fit.
        let digest = extra
            .user
            .get(DIGEST)
            .map_or(0, |text| DIGEST.len() + text.len());
        if posix::metadata_size(extra) - digest <= MOST_METADATA {
            return Ok(());
        }
        let uri = self.backend.uri_of(key);
        let cause = "its attributes are longer than the 2 KiB that a store keeps with an object";
        Err(UfsError::refused(Refusal::TooLarge, op, uri, cause))
    }
}

/// The object that has the attributes of a path, with its headers.
enum Described {
    File((ObjectMeta, ExtraHeaders)),
    Marker((ObjectMeta, ExtraHeaders)),
    /// There is none: the path is a directory without a marker.
    Prefix,
}

/// The versions of an object before and after a change of its attributes.
pub(super) struct SelfCopy {
    key: String,
    old: FileVersion,
    new: FileVersion,
}

/// Most such changes that are remembered. Callers ask at once.
const MAX_SELF_COPIES: usize = 256;

/// Longest target of a link in bytes, which is the longest path of Linux.
const LONGEST_TARGET: u64 = 4096;

/// Most bytes of user metadata that S3 keeps with an object
/// (<https://docs.aws.amazon.com/AmazonS3/latest/userguide/UsingMetadata.html>).
pub(super) const MOST_METADATA: usize = 2 << 10;

/// Entries of a listing whose attributes are requested at a time.
const PARALLEL_REQUESTS: usize = 32;
/// Repetitions of a change that raced with other writers.
const MAX_RACES: usize = 4;
