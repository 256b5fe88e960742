//! Calls to a process that can reach a store, and their answers. Both are sent as postcard.

use millpond_proto::{ErrorKind, FileVersion, Lock, Refusal, SpecialFile};
use serde::{Deserialize, Serialize};

use crate::error::{UfsError, UfsOp};
use crate::info_cache::ObjectStamp;
use crate::inodes::{BlockMap, LockOutcome, Patch, Patched};
use crate::metadata::{Metadata, NamePage, UfsEntry};
use crate::object_call::{ObjectAnswer, ObjectCall, ObjectHeaders};
use crate::write::{
    Abilities, AttributeChange, Attributes, Condition, RenameMode, Space, UnfinishedUpload,
};

/// A call of the trait [`Ufs`](crate::Ufs) or [`Upload`](crate::Upload). Calls that begin an upload
/// or a list are answered with a number, with which the same process continues it.
// Clients without credentials also list, write and rename. With the calls of the trait, the
// conformance suite covers them, and new abilities of stores work for them too.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[expect(
    missing_docs,
    reason = "the fields are the arguments of the trait's functions"
)]
pub enum RemoteCall {
    /// Asks for the properties of the store: [`RemoteAnswer::Opened`].
    Open,
    /// [`RemoteAnswer::Metadata`]
    Stat { path: String },
    /// [`RemoteAnswer::Link`]
    ReadLink { path: String },
    /// [`RemoteAnswer::Attributes`]
    Attributes { path: String },
    /// [`RemoteAnswer::Space`]
    Space,
    /// [`RemoteAnswer::Done`], with `len` bytes, at most [`MAX_DATA`](super::MAX_DATA).
    Read {
        path: String,
        version: FileVersion,
        start: u64,
        len: u32,
    },
    /// The first page: [`RemoteAnswer::Entries`].
    List { dir: String },
    /// Asks for the first page: [`RemoteAnswer::Unfinished`].
    UnfinishedUploads { dir: String },
    /// Asks for the next page of a list.
    More { list: u64 },
    /// Is sent with the data: [`RemoteAnswer::Metadata`].
    Put {
        path: String,
        attributes: Attributes,
        condition: Condition,
    },
    /// [`RemoteAnswer::Upload`]. Is sent with the byte 1 as data if the upload will be completed
    /// under a condition.
    Upload {
        path: String,
        attributes: Attributes,
    },
    /// Is sent with the data: [`RemoteAnswer::Done`].
    Part {
        upload: u64,
        number: u32,
        offset: u64,
    },
    /// [`RemoteAnswer::Done`]
    CopyPart {
        upload: u64,
        number: u32,
        offset: u64,
        path: String,
        version: FileVersion,
        start: u64,
        end: u64,
    },
    /// [`RemoteAnswer::Metadata`]
    Complete {
        upload: u64,
        size: u64,
        condition: Condition,
    },
    /// [`RemoteAnswer::Done`]
    Abort { upload: u64 },
    /// [`RemoteAnswer::Done`]
    AbortUpload { path: String, id: String },
    /// [`RemoteAnswer::Metadata`]
    Copy {
        from: String,
        to: String,
        condition: Condition,
    },
    /// [`RemoteAnswer::Done`]
    Rename {
        from: String,
        to: String,
        mode: RenameMode,
    },
    /// [`RemoteAnswer::Done`]
    Remove { path: String },
    /// [`RemoteAnswer::Done`]
    RemoveMember { path: String },
    /// [`RemoteAnswer::Done`]
    CreateDir {
        path: String,
        attributes: Attributes,
    },
    /// [`RemoteAnswer::Done`]
    RemoveDir { path: String },
    /// [`RemoteAnswer::Done`]
    Symlink {
        path: String,
        target: String,
        attributes: Attributes,
    },
    /// [`RemoteAnswer::Done`]
    HardLink { from: String, to: String },
    /// [`RemoteAnswer::Done`]
    MakeSpecial {
        path: String,
        special: SpecialFile,
        attributes: Attributes,
    },
    /// [`RemoteAnswer::Metadata`]
    SetAttributes {
        path: String,
        change: AttributeChange,
    },
    /// Asks for the result of a call that was answered with [`RemoteAnswer::UnderWay`].
    Await { call: u64 },
    /// [`Put`](Self::Put) with [`Attributes::replaces`], which does not travel with the attributes.
    PutOver {
        path: String,
        attributes: Attributes,
        condition: Condition,
    },
    /// [`Upload`](Self::Upload) with [`Attributes::replaces`].
    UploadOver {
        path: String,
        attributes: Attributes,
    },
    /// [`RemoteAnswer::Done`].
    CheckAttributes {
        path: String,
        attributes: Attributes,
    },
    /// [`RemoteAnswer::Names`].
    Names {
        dir: String,
        start: String,
        most: u32,
    },
    /// [`RemoteAnswer::Object`].
    Object { path: String, call: ObjectCall },
    /// [`ObjectCall::Describe`] for the latest version. The answer may be a cached one for `stamp`.
    DescribeCached { path: String, stamp: ObjectStamp },
    /// [`Put`](Self::Put) with [`Attributes::headers`], which do not travel with the attributes.
    PutObject {
        path: String,
        attributes: Attributes,
        headers: Box<ObjectHeaders>,
        condition: Condition,
    },
    /// [`Upload`](Self::Upload) with [`Attributes::headers`].
    UploadObject {
        path: String,
        attributes: Attributes,
        headers: Box<ObjectHeaders>,
    },
    /// [`RemoteAnswer::Metadata`]. Only volumes answer this call and the following ones.
    StatInode { number: u64 },
    /// [`RemoteAnswer::Paths`]
    PathsOf { number: u64 },
    /// [`RemoteAnswer::BlockMap`]
    BlockMap { number: u64 },
    /// Ends an upload: [`RemoteAnswer::Patched`].
    Patch {
        upload: u64,
        patch: Box<Patch>,
        condition: Condition,
    },
    /// [`RemoteAnswer::Position`].
    Seek {
        number: u64,
        offset: u64,
        to_hole: bool,
    },
    /// [`RemoteAnswer::Locks`]
    SetLocks {
        number: u64,
        client: u64,
        locks: Vec<Lock>,
    },
    /// [`RemoteAnswer::Conflict`]
    TestLocks {
        number: u64,
        client: u64,
        locks: Vec<Lock>,
    },
}

impl RemoteCall {
    /// Returns the paths at which the call looks up or changes something.
    pub(super) fn paths(&self) -> [&str; 2] {
        match self {
            Self::Stat { path }
            | Self::ReadLink { path }
            | Self::Attributes { path }
            | Self::List { dir: path }
            | Self::Names { dir: path, .. }
            | Self::Put { path, .. }
            | Self::PutOver { path, .. }
            | Self::PutObject { path, .. }
            | Self::Upload { path, .. }
            | Self::UploadOver { path, .. }
            | Self::UploadObject { path, .. }
            | Self::Remove { path }
            | Self::RemoveMember { path }
            | Self::CreateDir { path, .. }
            | Self::RemoveDir { path }
            | Self::Symlink { path, .. }
            | Self::MakeSpecial { path, .. }
            | Self::SetAttributes { path, .. }
            | Self::Object { path, .. }
            | Self::DescribeCached { path, .. } => [path, ""],
            Self::Copy { from, to, .. }
            | Self::Rename { from, to, .. }
            | Self::HardLink { from, to } => [from, to],
            _ => ["", ""],
        }
    }

    /// Reports whether the call can change the store. Other calls can be repeated.
    pub const fn changes(&self) -> bool {
        if let Self::Object { call, .. } = self {
            return call.op().changes();
        }
        !matches!(
            self,
            Self::Open
                | Self::Stat { .. }
                | Self::ReadLink { .. }
                | Self::Attributes { .. }
                | Self::Space
                | Self::Read { .. }
                | Self::List { .. }
                | Self::UnfinishedUploads { .. }
                | Self::CheckAttributes { .. }
                | Self::Names { .. }
                | Self::DescribeCached { .. }
                | Self::StatInode { .. }
                | Self::PathsOf { .. }
                | Self::BlockMap { .. }
                | Self::Seek { .. }
                | Self::SetLocks { .. }
                | Self::TestLocks { .. }
        )
    }
}

/// The answer to a [`RemoteCall`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RemoteAnswer {
    /// The call succeeded. The bytes of a read are sent with this answer.
    Done,
    /// Properties of the store.
    Opened(StoreInfo),
    /// Attributes of what is at the path now.
    Metadata(Metadata),
    /// Target of a symbolic link.
    Link(String),
    /// All attributes of a file or directory.
    Attributes(Attributes),
    /// Size and free space of the store.
    Space(Option<Space>),
    /// A page of a directory listing.
    Entries {
        /// Entries of the page.
        entries: Vec<UfsEntry>,
        /// Number of the list, if there is a next page.
        more: Option<u64>,
    },
    /// A page of unfinished uploads.
    Unfinished {
        /// Uploads of the page.
        uploads: Vec<UnfinishedUpload>,
        /// Number of the list, if there is a next page.
        more: Option<u64>,
    },
    /// An upload was begun.
    Upload {
        /// Number of the upload in further calls.
        upload: u64,
        /// Id by which the store knows the upload.
        id: String,
    },
    /// The call is still running: the client asks again with [`RemoteCall::Await`].
    UnderWay {
        /// Number of the call.
        call: u64,
    },
    /// The call failed.
    Failed(RemoteError),
    /// Names in a directory that begin with the same text.
    Names(NamePage),
    /// The result of an [`ObjectCall`].
    Object(ObjectAnswer),
    /// Paths of an inode.
    Paths(Vec<String>),
    /// The map of a file in a volume.
    BlockMap(BlockMap),
    /// A file after its patch.
    Patched(Patched),
    /// The beginning of data or of a hole.
    Position(Option<u64>),
    /// The result of setting locks.
    Locks(LockOutcome),
    /// A lock that is in the way.
    Conflict(Option<Lock>),
}

/// Properties of an open store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoreInfo {
    /// [`Ufs::uri`](crate::Ufs::uri)
    pub uri: String,
    /// [`Ufs::object_uri`](crate::Ufs::object_uri) of the root.
    pub root: String,
    /// Beginning of the object URI of every other path, which the path follows.
    pub below: String,
    /// [`Ufs::abilities`](crate::Ufs::abilities)
    pub abilities: Abilities,
}

/// A [`UfsError`] in the form in which it is sent to another process.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RemoteError {
    kind: ErrorKind,
    refusal: Option<Refusal>,
    op: UfsOp,
    uri: String,
    cause: String,
    hint: Option<String>,
}

impl From<&UfsError> for RemoteError {
    fn from(error: &UfsError) -> Self {
        Self {
            kind: error.kind(),
            refusal: error.refusal(),
            op: error.op(),
            uri: error.uri().to_owned(),
            cause: error.cause().to_owned(),
            hint: error.hint().map(str::to_owned),
        }
    }
}

impl RemoteError {
    /// Converts it back to the original error.
    pub fn into_error(self) -> UfsError {
        let error = match self.refusal {
            Some(refusal) => UfsError::refused(refusal, self.op, self.uri, self.cause),
            None => UfsError::new(self.kind, self.op, self.uri, self.cause),
        };
        match self.hint {
            Some(hint) => error.with_hint(hint),
            None => error,
        }
    }
}
