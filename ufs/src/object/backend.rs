//! The interface of object stores: keys and their objects.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::FileVersion;
use reqwest::header::HeaderMap;

use crate::error::{UfsError, UfsOp};
use crate::held::HeldVersion;
use crate::metadata::Metadata;
use crate::object_call::{JoinEnd, KeyBatch, KeyQuery, PartMove};
use crate::object_call::{ObjectTags, VersionPage, VersionQuery, Versioning};
use crate::ufs::ByteStream;
use crate::write::{Abilities, Condition, Space, UnfinishedUpload, Upload};

/// An object with its headers, and the id of its version if the store keeps versions.
pub(crate) type DescribedObject = (ObjectMeta, ExtraHeaders, Option<String>);

/// The ways in which stores of keys differ.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BackendTraits {
    /// A page shows the object whose key is exactly its prefix, if that does not end in a slash.
    pub(crate) pages_show_their_prefix: bool,
    /// A prefix stays in its parent's listing after its last key, until it is removed like a marker.
    pub(crate) keeps_empty_prefixes: bool,
    /// The default of [`Ufs::lists_from_any_key`](crate::Ufs::lists_from_any_key).
    pub(crate) lists_from_any_key: bool,
    /// An empty object may stand for a directory. Its metadata tells.
    pub(crate) has_folder_blobs: bool,
    /// Pages follow each other in the order of their keys. If not, a prefix must end in a slash.
    pub(crate) sorts_keys: bool,
    /// A sorted page costs so much that paths are looked up with [`ObjectBackend::head`] and
    /// [`ObjectBackend::any_names`].
    pub(crate) prefers_head: bool,
    /// The most bytes of a key.
    pub(crate) max_key_len: usize,
    /// The treatment of a backslash in a key.
    pub(crate) backslash: Backslash,
    /// [`ObjectBackend::get`] can describe the object.
    pub(crate) describes_reads: bool,
}

impl BackendTraits {
    /// The traits of Amazon's S3.
    pub(crate) const S3: Self = Self {
        pages_show_their_prefix: true,
        keeps_empty_prefixes: false,
        lists_from_any_key: true,
        has_folder_blobs: false,
        sorts_keys: true,
        prefers_head: false,
        max_key_len: 1024,
        backslash: Backslash::Kept,
        describes_reads: true,
    };
}

/// A flat set of keys. It knows nothing of files, directories or mounts.
#[async_trait]
pub(crate) trait ObjectBackend: Debug + Send + Sync + 'static {
    /// Returns the canonical URI of the object with `key`. No other store has the same.
    fn uri_of(&self, key: &str) -> String;

    /// Returns what is known of the store so far.
    fn traits(&self) -> BackendTraits;

    /// Lists up to `max` keys and common prefixes (delimiter `/`) that begin with `prefix`, in byte
    /// order. `token` comes from the page before.
    async fn page(
        &self,
        prefix: &str,
        token: Option<String>,
        max: usize,
    ) -> Result<RawPage, UfsError>;

    /// Lists a page of all objects whose keys begin with `prefix`, whatever follows it.
    async fn flat_page(&self, prefix: &str, token: Option<String>) -> Result<RawPage, UfsError>;

    /// Lists up to `max` objects whose keys begin with `prefix` and are greater than `after`, in
    /// byte order. Returns `None` if the store cannot, or has directories that no key shows.
    async fn sorted_page(
        &self,
        prefix: &str,
        after: Option<String>,
        token: Option<String>,
        max: usize,
    ) -> Result<Option<RawPage>, UfsError> {
        let _ = (prefix, after, token, max);
        Ok(None)
    }

    /// Returns at least `most` names in the directory `below`, or all, which need not be its first.
    /// Returns `None` if that is no cheaper than a [`page`](Self::page).
    async fn any_names(&self, below: &str, most: usize) -> Result<Option<RawPage>, UfsError> {
        let _ = (below, most);
        Ok(None)
    }

    /// Returns the size and free space of a store with a limit.
    fn space(&self) -> Option<Space> {
        None
    }

    /// Does the work of [`Ufs::hold`](crate::Ufs::hold).
    async fn hold(
        &self,
        key: &str,
        version: &FileVersion,
    ) -> Result<Option<HeldVersion>, UfsError> {
        let _ = (key, version);
        Ok(None)
    }

    /// Looks up the object at `key`.
    async fn head(&self, key: &str) -> Result<HeadResult, UfsError>;

    /// Reads the bytes `range`, which is not empty, of the object at `key` in `version`. The caller
    /// checks their number. With `describes`, it also describes the object if the response proves it
    /// to be the latest one.
    async fn get(
        &self,
        key: &str,
        version: &FileVersion,
        range: Range<u64>,
        describes: bool,
    ) -> Result<(ByteStream, Option<DescribedObject>), UfsError>;

    /// Returns the part of the store's client that describes and changes objects.
    fn writer(&self) -> &dyn ObjectWriter;
}

/// Describes and changes the objects of a store.
#[async_trait]
pub(crate) trait ObjectWriter: Debug + Send + Sync + 'static {
    /// Returns the supported operations, except for attributes and links, which do not depend on
    /// the store.
    fn abilities(&self) -> Abilities;

    /// Returns the object at `key`, which may be a directory marker, and its headers. Returns
    /// `None` if there is no object.
    async fn describe(&self, key: &str) -> Result<Option<(ObjectMeta, ExtraHeaders)>, UfsError>;

    /// Returns the same for the `headers` of a response that has the whole object at `key`.
    fn parse_description(&self, _key: &str, _headers: HeaderMap) -> Option<DescribedObject> {
        None
    }

    /// Reads the bytes `range` of `object`, whose key may have an empty name, into memory. Returns
    /// `None` if the store has no way to do that.
    async fn read_any_key(&self, _: &ObjectMeta, _: Range<u64>) -> Result<Option<Bytes>, UfsError> {
        Ok(None)
    }

    /// Tests once whether the store checks the conditions of writes. There is no object at `key`,
    /// and none is left there.
    async fn find_conditions(&self, _: &str) -> Result<(), UfsError> {
        Ok(())
    }

    /// Returns the promise of [`Ufs`](crate::Ufs) that the store is known to break.
    fn caveat(&self) -> Option<&'static str> {
        None
    }

    /// Returns the headers of the object at `key`, tags included, as a new object is written with
    /// them. Returns `None` if there is no object.
    async fn headers(&self, _: UfsOp, key: &str) -> Result<Option<ExtraHeaders>, UfsError> {
        Ok(self.describe(key).await?.map(|(_, extra)| extra))
    }

    /// Returns the part of the client for tags; `None` if the store keeps none.
    fn tagging(&self) -> Option<&dyn TagBackend> {
        None
    }

    /// Returns the part of the client for old versions; `None` if they are not supported.
    fn versions(&self) -> Option<&dyn VersionBackend> {
        None
    }

    /// Reports whether the store computes ETags as S3 does.
    fn has_s3_etags(&self) -> bool {
        false
    }

    /// Returns the store's storage classes and encryption.
    fn storage_features(&self) -> StorageFeatures {
        StorageFeatures::default()
    }

    /// Lists the keys that begin with `below`, and removes that from them. Returns `None` if the
    /// store has nothing better than [`ObjectBackend::page`].
    async fn list_keys(&self, _below: &str, _: &KeyQuery) -> Result<Option<KeyBatch>, UfsError> {
        Ok(None)
    }

    /// Writes `data` as the object at `key`. Errors name the operation `op`.
    async fn put_object(
        &self,
        op: UfsOp,
        key: &str,
        data: Bytes,
        extra: &ExtraHeaders,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError>;

    /// Deletes the object at `key`. A missing object is no error.
    async fn delete(&self, op: UfsOp, key: &str) -> Result<(), UfsError>;

    /// Deletes the object at `key` if it has `version`. Returns false if the store cannot check that.
    async fn delete_if(&self, key: &str, version: &FileVersion) -> Result<bool, UfsError> {
        let _ = (key, version);
        Ok(false)
    }

    /// Returns the calls that join parts without room for a copy of them, if the store has those.
    fn joining(&self) -> Option<&dyn JoinBackend> {
        None
    }

    /// Copies the object `from`, of any size, to `key`, with its own headers or with `extra`.
    async fn copy(
        &self,
        op: UfsOp,
        from: &ObjectMeta,
        key: &str,
        extra: Option<&ExtraHeaders>,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError>;

    /// Copies `from` to `key` with its own headers. Also returns those, if they had to be read.
    async fn copy_described(
        &self,
        from: &ObjectMeta,
        key: &str,
        condition: &Condition,
    ) -> Result<(ObjectMeta, Option<ExtraHeaders>), UfsError> {
        Ok((
            self.copy(UfsOp::Copy, from, key, None, condition).await?,
            None,
        ))
    }

    /// Begins an upload, whose paths are keys.
    async fn upload(&self, key: &str, extra: &ExtraHeaders) -> Result<Box<dyn Upload>, UfsError>;

    /// Begins an upload that will be completed under a condition.
    async fn conditional_upload(
        &self,
        key: &str,
        extra: &ExtraHeaders,
    ) -> Result<Box<dyn Upload>, UfsError> {
        self.upload(key, extra).await
    }

    /// Lists unfinished uploads to keys that begin with `prefix`. `token` comes from the page
    /// before.
    async fn uploads(&self, prefix: &str, token: Option<String>) -> Result<RawUploads, UfsError>;

    /// Ends an upload and removes its data. An unknown upload is no error.
    async fn abort(&self, key: &str, id: &str) -> Result<(), UfsError>;
}

/// Reads and changes the tags of objects. `id` names a version; `None` is the latest.
#[async_trait]
pub(crate) trait TagBackend: Send + Sync {
    /// Returns the name of the header that gives a new object its tags.
    fn tags_header(&self) -> &'static str;

    /// Returns the tags of the object at `key`.
    async fn tags(&self, key: &str, id: Option<&str>) -> Result<ObjectTags, UfsError>;

    /// Replaces the tags of the object at `key`.
    async fn set_tags(
        &self,
        key: &str,
        id: Option<&str>,
        tags: &ObjectTags,
    ) -> Result<(), UfsError>;
}

/// Lists, describes and removes the versions of objects.
#[async_trait]
pub(crate) trait VersionBackend: Send + Sync {
    /// Returns the state of the bucket's versioning for the keys that begin with `below`. It is
    /// `Suspended` if that may hold for some of them.
    async fn versioning(&self, below: &str) -> Result<Versioning, UfsError>;

    /// Returns the version `id` of the object at `key`, or its latest, with its headers and its id.
    /// Returns `None` if there is no such version.
    async fn describe_version(
        &self,
        key: &str,
        id: Option<&str>,
    ) -> Result<Option<DescribedObject>, UfsError>;

    /// Lists versions of the keys that begin with `below`. Paths are keys without that prefix.
    async fn list_versions(
        &self,
        below: &str,
        query: &VersionQuery,
    ) -> Result<VersionPage, UfsError>;

    /// Removes the version `id` of the object at `key`. A missing version is no error.
    async fn remove_version(&self, key: &str, id: &str) -> Result<(), UfsError>;
}

/// The form in which a store has S3's storage classes and encryption. By default it has neither.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct StorageFeatures {
    /// The header with the storage class.
    pub(crate) class_header: Option<&'static str>,
    /// S3's classes with the store's names for them; empty if it uses S3's names.
    pub(crate) classes: &'static [(&'static str, &'static str)],
    /// The header that asks for encryption.
    pub(crate) encryption_header: Option<&'static str>,
    /// True if the store encrypts every object with AES-256.
    pub(crate) always_encrypts: bool,
}

impl StorageFeatures {
    /// Returns the header that gives an object S3's `class`; `None` if the store lacks that class.
    pub(crate) fn stored_class(&self, class: &str) -> Option<(&'static str, String)> {
        let name = match self.classes {
            [] => class,
            classes => classes.iter().find(|(shown, _)| *shown == class)?.1,
        };
        Some((self.class_header?, name.to_owned()))
    }

    /// Returns S3's name for the store's `class`; `None` for the standard class.
    pub(crate) fn shown_class(&self, class: &str) -> Option<String> {
        let name = match self.classes {
            [] => class,
            classes => classes.iter().find(|(_, stored)| *stored == class)?.0,
        };
        (!matches!(name, "" | "STANDARD")).then(|| name.to_owned())
    }
}

/// The result of looking up a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HeadResult {
    /// There is no object.
    Nothing,
    /// The object at the key.
    Object(ObjectMeta),
    /// A directory that the store itself keeps, and that may be empty. Azure accounts with a
    /// hierarchical namespace have these.
    Directory,
}

/// The meaning of a backslash in a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backslash {
    /// It is an ordinary character.
    Kept,
    /// It counts as a slash, so the key is that of another object.
    Slash,
    /// The store has to be tested.
    Unknown,
}

/// The headers and user metadata that a store keeps with an object.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct ExtraHeaders {
    /// Standard headers such as `content-type`, with names in lower case.
    pub(crate) system: BTreeMap<&'static str, String>,
    /// User metadata, with names in lower case and without the store's prefix.
    pub(crate) user: BTreeMap<String, String>,
}

/// One page of unfinished uploads.
#[derive(Debug, Default)]
pub(crate) struct RawUploads {
    pub(crate) uploads: Vec<UnfinishedUpload>,
    /// Token of the next page, or `None` after the last one.
    pub(crate) next: Option<String>,
}

/// Key, size, version and modification time of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObjectMeta {
    pub(crate) key: String,
    pub(crate) size: u64,
    pub(crate) version: Option<FileVersion>,
    pub(crate) mtime: Option<SystemTime>,
}

impl ObjectMeta {
    /// Returns the object at `key` that is the file `file`.
    pub(crate) fn of(key: &str, file: Metadata) -> Self {
        Self {
            key: key.to_owned(),
            size: file.size,
            version: file.version,
            mtime: file.mtime,
        }
    }
}

impl From<ObjectMeta> for Metadata {
    fn from(object: ObjectMeta) -> Self {
        Self::file(object.size, object.version, object.mtime)
    }
}

/// One page of a listing, as the store returned it.
#[derive(Debug, Default)]
pub(crate) struct RawPage {
    pub(crate) objects: Vec<ObjectMeta>,
    /// Common prefixes, each with a slash at its end.
    pub(crate) prefixes: Vec<String>,
    /// Number of names that were removed because no file can have them.
    pub(crate) hidden: u64,
    /// Number of those that are Millpond's own.
    pub(crate) reserved: u64,
    /// The listed directory has a marker that the page does not show.
    pub(crate) has_marker: bool,
    /// Keys of the objects that stand for directories, if the page has metadata.
    pub(crate) folder_blobs: Option<Vec<String>>,
    /// Token of the next page, or `None` after the last one.
    pub(crate) next: Option<String>,
}

impl RawPage {
    /// Reports whether any key begins with the prefix, hidden ones included.
    pub(crate) fn has_keys(&self) -> bool {
        self.names() > 0
    }

    /// Counts the names on the page, hidden ones included.
    pub(crate) fn names(&self) -> u64 {
        let shown = self.objects.len() + self.prefixes.len();
        shown as u64 + self.hidden + u64::from(self.has_marker)
    }

    /// Appends the next page to this one.
    pub(crate) fn append(&mut self, page: Self) {
        self.objects.extend(page.objects);
        self.prefixes.extend(page.prefixes);
        self.hidden += page.hidden;
        self.reserved += page.reserved;
        self.has_marker |= page.has_marker;
        self.next = page.next;
    }
}

/// The calls of a store that joins parts by moving them. The paths in their arguments are keys.
#[async_trait]
pub(crate) trait JoinBackend: Send + Sync {
    /// Answers [`MovePart`](crate::object_call::ObjectCall::MovePart).
    async fn move_part(&self, part: &PartMove) -> Result<u64, UfsError>;

    /// Answers [`FinishJoin`](crate::object_call::ObjectCall::FinishJoin) for the object at `key`.
    async fn finish_join(
        &self,
        key: &str,
        extra: &ExtraHeaders,
        end: &JoinEnd,
    ) -> Result<ObjectMeta, UfsError>;
}
