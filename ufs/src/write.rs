//! Types for writing to stores: conditions, attributes, uploads in parts, and the operations that a
//! store supports.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use millpond_proto::FileVersion;
use serde::{Deserialize, Serialize};

use crate::error::UfsError;
use crate::inodes::PatchUpload;
use crate::metadata::Metadata;
use crate::object_call::ObjectHeaders;
use crate::remote::packed_time;

/// The operations that a store supports. Without [`write`](Self::write), as on a read-only mount,
/// all others are `false`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abilities {
    /// Files can be written.
    pub write: bool,
    /// Modes, owners, times and extended attributes can be set.
    pub attributes: bool,
    /// Symbolic links can be created.
    pub symlinks: bool,
    /// Hard links can be created.
    pub hard_links: bool,
    /// Pipes, sockets and devices can be created.
    pub special_files: bool,
    /// [`Ufs::rename`](crate::Ufs::rename) moves files and directories in one step. Without it a
    /// file is copied and then removed, and the caller has to move directories entry by entry.
    pub atomic_rename: bool,
    /// The files are on this machine, so [`Ufs::open_local`](crate::Ufs::open_local) opens them and
    /// [`Ufs::sync`](crate::Ufs::sync) has an effect.
    pub local_files: bool,
    /// Two paths can be exchanged in one step.
    pub exchange: bool,
    /// The store itself checks [`Condition::Absent`], in the same step as the write. Without this,
    /// Millpond checks it before the write, and two writers at once may both succeed.
    pub if_absent: bool,
    /// The store itself checks [`Condition::Version`], in the same step as the write.
    pub if_version: bool,
    /// [`Upload::copy_part`] works.
    pub copy_parts: bool,
    /// Limits for the parts of uploads.
    pub parts: PartRules,
}

impl Abilities {
    /// Returns the abilities of a store of plain objects that checks all conditions, and takes
    /// parts of any length.
    pub(crate) fn of_own_objects() -> Self {
        Self {
            write: true,
            if_absent: true,
            if_version: true,
            copy_parts: true,
            parts: PartRules {
                min: 1,
                ..PartRules::S3
            },
            ..Self::default()
        }
    }
}

/// Limits for the parts of an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartRules {
    /// Fewest bytes of a part. The last one may be smaller.
    pub min: u64,
    /// Most bytes of a part, and of one [`Ufs::put`](crate::Ufs::put).
    pub max: u64,
    /// Most parts of an object.
    pub count: u32,
    /// Most bytes of an object.
    pub object: u64,
    /// All parts but the last must have the same length. Clients that reach the store through a
    /// cache node do not get this field; their uploads with unequal parts fail as `Unsupported`.
    #[serde(skip)]
    pub equal: bool,
}

impl PartRules {
    /// Limits of S3: 5 MiB to 5 GiB, 10,000 parts, 48.8 TiB
    /// (<https://docs.aws.amazon.com/AmazonS3/latest/userguide/qfacts.html>).
    pub(crate) const S3: Self = Self {
        min: 5 << 20,
        max: 5 << 30,
        count: 10_000,
        object: 10_000 * (5 << 30),
        equal: false,
    };
}

impl Default for PartRules {
    /// Returns the limits of S3.
    fn default() -> Self {
        Self::S3
    }
}

/// Size and free space of a store with a limit.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Space {
    /// Bytes that the store can hold.
    pub bytes: u64,
    /// Bytes that can still be written.
    pub free: u64,
    /// Files that the store can hold.
    pub files: u64,
    /// Files that can still be created.
    pub files_free: u64,
}

/// A condition on the current state of a path, without which a write does not take place.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// No condition: the last writer wins.
    #[default]
    Any,
    /// Nothing is at the path; otherwise the write is refused with
    /// [`Refusal::Exists`](millpond_proto::Refusal::Exists).
    Absent,
    /// The file has this version; otherwise the write fails with `Stale`.
    Version(FileVersion),
}

/// The POSIX attributes of a new file, directory or link. The store chooses those that are `None`.
/// A store without [`Abilities::attributes`] ignores all of them.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// Permission bits (the low 12).
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Last modification.
    #[serde(with = "packed_time")]
    pub mtime: Option<SystemTime>,
    /// Last access.
    #[serde(with = "packed_time")]
    pub atime: Option<SystemTime>,
    /// Extended attributes by their full names (`user.comment`).
    pub xattrs: BTreeMap<String, Bytes>,
    /// The file replaces the content of an existing one. An object store then keeps the headers,
    /// tags, storage class and user metadata of the old object.
    // Postcard does not mark fields: with one more, 0.9.0 could not decode the
    // attributes.
    #[serde(skip)]
    pub replaces: bool,
    /// The writer has seen nothing at the path, or only what was saved there through write-back. So
    /// write-back need not ask the store, and keeps a file that another program has put there.
    #[serde(skip)]
    pub is_new: bool,
    /// Headers, user metadata and tags of a new file, which replace all old ones. Stores without
    /// [`Abilities::attributes`] keep these, too.
    #[serde(skip)]
    pub headers: Option<Box<ObjectHeaders>>,
    /// Most directories that the file may [bring along](crate::UfsContext::serves_objects). The
    /// write is `NotFound` if more are missing, as when its bucket was deleted.
    #[serde(skip)]
    pub max_new_dirs: Option<usize>,
}

/// A change of attributes. Those that are `None` stay as they are.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributeChange {
    /// Permission bits (the low 12).
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Last modification.
    #[serde(with = "packed_time")]
    pub mtime: Option<SystemTime>,
    /// Last access.
    #[serde(with = "packed_time")]
    pub atime: Option<SystemTime>,
    /// Extended attributes to set, or to remove where the value is `None`.
    pub xattrs: BTreeMap<String, Option<Bytes>>,
}

impl AttributeChange {
    /// Reports whether no attribute changes.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Reports whether the change leaves all but the times as they are.
    pub fn sets_only_times(&self) -> bool {
        self.mode.or(self.uid).or(self.gid).is_none() && self.xattrs.is_empty()
    }

    /// Sets and removes extended attributes in `xattrs`.
    pub(crate) fn apply_to_xattrs(&self, xattrs: &mut BTreeMap<String, Bytes>) {
        for (name, value) in &self.xattrs {
            match value {
                Some(value) => xattrs.insert(name.clone(), value.clone()),
                None => xattrs.remove(name),
            };
        }
    }
}

impl Attributes {
    /// Applies `change` to these attributes.
    pub fn apply(&mut self, change: &AttributeChange) {
        self.mode = change.mode.or(self.mode);
        self.uid = change.uid.or(self.uid);
        self.gid = change.gid.or(self.gid);
        self.mtime = change.mtime.or(self.mtime);
        self.atime = change.atime.or(self.atime);
        change.apply_to_xattrs(&mut self.xattrs);
    }

    /// Returns the mode, the owner and the times in `metadata`.
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            mode: metadata.mode,
            uid: metadata.uid,
            gid: metadata.gid,
            mtime: metadata.mtime,
            atime: metadata.atime,
            ..Self::default()
        }
    }

    /// Returns the change that gives a file these attributes.
    pub fn to_change(&self) -> AttributeChange {
        let xattrs = self.xattrs.clone().into_iter();
        AttributeChange {
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            mtime: self.mtime,
            atime: self.atime,
            xattrs: xattrs.map(|(name, value)| (name, Some(value))).collect(),
        }
    }
}

/// The effect of a rename if something exists at the new path.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenameMode {
    /// The existing entry is replaced, as in POSIX: a file by a file, an empty directory by a
    /// directory.
    #[default]
    Replace,
    /// The rename is refused with [`Refusal::Exists`](millpond_proto::Refusal::Exists).
    NoReplace,
    /// The two entries change places.
    Exchange,
}

/// The reason for [`Ufs::remove`](crate::Ufs::remove), which decides what a store checks and what
/// it does for the file's directory.
#[derive(Debug, Clone, Copy)]
pub enum RemoveMode<'a> {
    /// The file goes in any version, and its directory stays.
    Any,
    /// The directory is being removed with all its content. An object store does not look for a
    /// directory of the file's name first, and leaves no marker. A missing file may be no error.
    Member,
    /// A rename by copy ends: the file goes if it still has this version. Where the store has no
    /// conditional removals, the version is compared right before.
    Copied(&'a FileVersion),
    /// As `Copied`, but without a marker for the directory: that has the copy, or is being removed.
    BesideCopy(&'a FileVersion),
}

impl<'a> RemoveMode<'a> {
    /// Returns the version that the file must have.
    pub const fn version(self) -> Option<&'a FileVersion> {
        match self {
            Self::Any | Self::Member => None,
            Self::Copied(version) | Self::BesideCopy(version) => Some(version),
        }
    }
}

/// An upload of one object in parts. The object becomes visible when [`complete`](Self::complete)
/// succeeds. An upload that is dropped without being completed or aborted keeps its data in the
/// store, until [`Ufs::abort_upload`](crate::Ufs::abort_upload) removes it.
#[async_trait]
pub trait Upload: Debug + Send + Sync + 'static {
    /// Returns the id by which the store knows the upload.
    fn id(&self) -> &str;

    /// Returns the further calls of an upload to a formatted volume; `None` for other stores.
    fn as_patch(&self) -> Option<&dyn PatchUpload> {
        None
    }

    /// Sends part `number` (from 0), which begins at `offset` of the object. Several parts may be
    /// in flight at once. A part that is sent again replaces the earlier one.
    ///
    /// # Errors
    /// The kinds of [`Ufs::put`](crate::Ufs::put).
    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError>;

    /// Fills part `number` with the bytes `range` of the file at `path` in `version`. The store
    /// copies them itself, so they do not pass through this process.
    ///
    /// # Errors
    /// `Unsupported` without [`Abilities::copy_parts`]; `Stale` if the file is in another
    /// version; the kinds of [`Ufs::put`](crate::Ufs::put).
    async fn copy_part(
        &self,
        number: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError>;

    /// Makes the object of `size` bytes visible if `condition` holds, after all parts were sent with
    /// consecutive numbers in the order of their offsets. Returns what
    /// [`Ufs::stat`](crate::Ufs::stat) would.
    ///
    /// # Errors
    /// The errors of [`Ufs::put`](crate::Ufs::put). `Unsupported` if the store does not accept parts of
    /// these lengths. Refused as `InUse` if the store has dropped the parts; a new upload of the
    /// whole object may then succeed.
    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError>;

    /// Does the same, but returns no time of modification if that would cost another request.
    ///
    /// # Errors
    /// The errors of [`complete`](Self::complete).
    async fn complete_undated(
        &self,
        size: u64,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.complete(size, condition).await
    }

    /// Removes the parts that were sent.
    ///
    /// # Errors
    /// The kinds of [`Ufs::put`](crate::Ufs::put).
    async fn abort(&self) -> Result<(), UfsError>;
}

/// An upload that was neither completed nor aborted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedUpload {
    /// Path of the file that the upload was for.
    pub path: String,
    /// Id by which the store knows the upload.
    pub id: String,
    /// Time at which the upload began, if the store reports it.
    #[serde(with = "packed_time")]
    pub started: Option<SystemTime>,
}

/// Unfinished uploads, page by page. The stream ends after the first error.
pub type UnfinishedStream = BoxStream<'static, Result<Vec<UnfinishedUpload>, UfsError>>;
