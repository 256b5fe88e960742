//! Calls for the properties that objects have and files do not: headers, tags and old versions.

use std::collections::BTreeMap;

use millpond_proto::{ErrorKind, FileVersion};
use serde::{Deserialize, Serialize};

use crate::error::{UfsError, UfsOp};
use crate::metadata::Metadata;
use crate::ufs::Ufs;
use crate::write::Condition;

/// The headers of HTTP that every store keeps with an object.
pub const STANDARD_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

/// Name of an object's storage class in [`ObjectHeaders::standard`], unless it is `STANDARD`.
pub const STORAGE_CLASS: &str = "x-amz-storage-class";

/// Name of the store's own encryption in [`ObjectHeaders::standard`]. Only [`AES256`] can be set.
pub const STORE_ENCRYPTION: &str = "x-amz-server-side-encryption";

/// The value of [`STORE_ENCRYPTION`] for keys that the store manages.
pub const AES256: &str = "AES256";

/// Name of the number of tags in [`ObjectHeaders::standard`] of a description, if the store tells it.
pub const TAG_COUNT: &str = "x-amz-tagging-count";

/// Name of the user metadata by which write-back recognises the objects that it has shipped.
pub const WRITE_ID: &str = "millpond-write-id";

/// The tags of an object: values by name.
pub type ObjectTags = BTreeMap<String, String>;

/// The headers, user metadata and tags of an object.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectHeaders {
    /// Values of [`STANDARD_HEADERS`], [`STORAGE_CLASS`], [`STORE_ENCRYPTION`] and [`TAG_COUNT`].
    pub standard: BTreeMap<String, String>,
    /// User metadata, with names in lower case and without the store's prefix.
    pub user: BTreeMap<String, String>,
    /// Tags of a new object. Empty in an [`ObjectInfo`], because reading tags takes another request
    /// and another permission.
    pub tags: ObjectTags,
}

impl ObjectHeaders {
    /// Announces `count` tags in the header [`TAG_COUNT`], which an object without tags lacks.
    pub fn set_tag_count(&mut self, count: usize) {
        match count {
            0 => self.standard.remove(TAG_COUNT),
            _ => self
                .standard
                .insert(TAG_COUNT.to_owned(), count.to_string()),
        };
    }

    /// Reports whether these are no headers of a user, but only a [`WRITE_ID`].
    pub(crate) fn is_only_write_id(&self) -> bool {
        self.standard.is_empty() && self.tags.is_empty() && self.user.keys().eq([WRITE_ID])
    }
}

/// The description of one version of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectInfo {
    /// Size, ETag and time.
    pub metadata: Metadata,
    /// Headers and user metadata.
    pub headers: ObjectHeaders,
    /// `None` if the store keeps no versions.
    pub version_id: Option<String>,
}

/// The state of a bucket's versioning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Versioning {
    /// The store has no old versions.
    Off,
    /// Every change keeps the old version.
    Enabled,
    /// The store has old versions, and adds none.
    Suspended,
}

/// A request for one page of the versions below a directory. Paths are relative to that directory.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionQuery {
    /// The text with which paths begin.
    pub prefix: String,
    /// The text that ends common prefixes. `None` lists all paths.
    pub delimiter: Option<String>,
    /// The path and version id after which the page begins. The id may be empty.
    pub after: Option<(String, String)>,
    /// Most entries of the page.
    pub most: u32,
}

/// The answer to a [`VersionQuery`].
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionPage {
    /// The versions, followed by the delete markers. Each group is in the store's order.
    pub versions: Vec<ListedVersion>,
    /// Common prefixes.
    pub prefixes: Vec<String>,
    /// [`VersionQuery::after`] for the next page; `None` on the last one.
    pub next: Option<(String, String)>,
}

/// A version of an object, or the marker of its deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedVersion {
    /// Path of the object.
    pub path: String,
    /// The store's version id.
    pub id: String,
    /// True if the object has no later version.
    pub is_latest: bool,
    /// True if the object was deleted at this time.
    pub is_delete_marker: bool,
    /// Size, ETag and time.
    pub metadata: Metadata,
}

/// A request for one page of the keys below a directory. Keys are relative to that directory.
///
/// A store narrows its answer as far as it can. So the caller must skip keys that it did not ask
/// for, and list the [directories](KeyState::Directory) that it gets in place of their keys.
#[derive(Debug, Default, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyQuery {
    /// The text with which keys begin. It has no slash.
    pub prefix: String,
    /// Keys up to this one are not needed.
    pub after: String,
    /// True if subdirectories are wanted, and not their keys.
    pub is_shallow: bool,
    /// The number of keys that the caller can use at once, from 1 to 1000.
    pub limit: u32,
    /// [`KeyBatch::next`] of the page before.
    pub token: Option<String>,
}

/// The answer to a [`KeyQuery`].
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyBatch {
    /// The keys, in any order. The marker of the listed directory has the empty key.
    pub keys: Vec<(String, KeyState)>,
    /// The token of the next page; `None` on the last one.
    pub next: Option<String>,
    /// True if later pages may have keys that sort before these.
    pub is_unordered: bool,
}

/// The text with which the tokens of [`is_paged_token`] begin.
pub(crate) const PAGED_TOKEN_PREFIX: &str = "/paged";

/// Longest time for which Millpond itself keeps the token of a store that is paged from the start.
/// A server that has forgotten a listing may go on at the token's key, and then lose others.
pub const PAGED_TOKEN_LIFETIME: std::time::Duration = std::time::Duration::from_secs(60);

/// Reports whether `token` continues a listing that is paged from the start, and so ignores
/// [`KeyQuery::after`]. Such a token is valid in any process.
pub fn is_paged_token(token: &str) -> bool {
    token.starts_with(PAGED_TOKEN_PREFIX)
}

/// The knowledge that a listing has of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyState {
    /// The key ends in a slash, and stands for all keys that begin with it.
    Directory,
    /// An object. Of its headers, only digest and storage class are given.
    Described(Box<ObjectInfo>),
    /// An object that needs [`ObjectCall::Describe`] or [`ObjectCall::DescribeMarker`].
    Undescribed,
}

impl KeyBatch {
    /// Most keys in the answer to [`ObjectCall::ListHidden`].
    pub(crate) const MAX_HIDDEN: usize = 10_000;
}

impl ObjectInfo {
    /// Returns the description of an object without headers and versions.
    pub fn plain(metadata: Metadata) -> Self {
        Self {
            metadata,
            headers: ObjectHeaders::default(),
            version_id: None,
        }
    }
}

/// The argument of [`Ufs::object_call`].
// These calls are values, so that layers and cache nodes pass all of them on in one place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectCall {
    /// Describes the version with this id, or the latest: [`ObjectAnswer::Info`].
    Describe(Option<String>),
    /// Reads the tags of the version with this id, or of the latest: [`ObjectAnswer::Tags`].
    Tags(Option<String>),
    /// Replaces the tags of the version with this id, or of the latest.
    SetTags(Option<String>, ObjectTags),
    /// Describes the object that marks a directory: [`ObjectAnswer::Info`].
    DescribeMarker,
    /// Writes the object that marks a directory. A local directory must exist.
    PutMarker(ObjectHeaders),
    /// Removes the object that marks a directory, and leaves the directory's content.
    RemoveMarker,
    /// Asks whether the store keeps old versions: [`ObjectAnswer::Versioning`].
    Versioning,
    /// Lists the versions below a directory: [`ObjectAnswer::Versions`].
    ListVersions(VersionQuery),
    /// Removes the version or delete marker with this id for good.
    RemoveVersion(String),
    /// Copies the keys in and below a directory that listings hide, to the directory at this path:
    /// [`ObjectAnswer::Count`].
    CopyHidden(String),
    /// Removes the keys in and below a directory that listings hide.
    RemoveHidden,
    /// Lists the keys below a directory: [`ObjectAnswer::Keys`].
    ListKeys(KeyQuery),
    /// Is refused as `NotEmpty` if a key in or below a directory that listings hide has data.
    CheckHidden,
    /// Asks for the version that the file in this version had before write-back shipped it, or
    /// before the change of attributes that the caller has just made:
    /// [`ObjectAnswer::FormerVersion`]. `NotFound` if it had no other.
    FormerVersion(FileVersion),
    /// Removes the object in one step if it has this version, and is `Stale` if it has another.
    RemoveIf(FileVersion),
    /// Adds a part durably to the hidden file that is to become the object, and then removes the
    /// part. Returns the position of the next one: [`ObjectAnswer::Count`]. May be repeated by any
    /// process, and is `Busy` while another one works on that file.
    MovePart(Box<PartMove>),
    /// Makes the moved parts the object: [`ObjectAnswer::Info`], without headers. After a failure
    /// they are still there.
    FinishJoin(Box<JoinEnd>),
    /// Copies the object onto itself, which gives it the present time: [`ObjectAnswer::Info`],
    /// without headers.
    Touch,
    /// Writes the [flag](crate::name::flagged_directory) of a directory, which need not exist yet.
    PutFlag,
    /// Removes that flag, if there is one.
    RemoveFlag,
    /// Lists the keys below a directory that have data and that listings hide, or the first
    /// thousands of them: [`ObjectAnswer::Keys`].
    ListHidden,
    /// Leaves an empty, hidden file in a local directory, as an upload with this id does.
    /// [`Ufs::abort_upload`] removes it.
    PutProbe(String),
    /// Is `NotFound` unless that file exists.
    FindProbe(String),
}

/// The argument of [`ObjectCall::MovePart`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartMove {
    /// Path of the upload's list of the parts that are joined. It names the hidden file.
    pub list: String,
    /// 0 for the first part, and otherwise the answer for the part before.
    pub position: u64,
    /// Path of the part.
    pub path: String,
    /// Length of the part in bytes.
    pub size: u64,
    /// Version of the part.
    pub version: FileVersion,
}

/// The argument of [`ObjectCall::FinishJoin`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinEnd {
    /// The same as [`PartMove::list`].
    pub list: String,
    /// The lengths of the parts, in order.
    pub sizes: Vec<u64>,
    /// Headers of the object.
    pub headers: ObjectHeaders,
    /// Condition on the object that is replaced.
    pub condition: Condition,
}

/// The result of an [`ObjectCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectAnswer {
    /// The change was made.
    Done,
    /// The description of an object.
    Info(Box<ObjectInfo>),
    /// The tags of an object.
    Tags(ObjectTags),
    /// The state of the store's versioning.
    Versioning(Versioning),
    /// A page of versions.
    Versions(VersionPage),
    /// The number of objects that were changed.
    Count(u64),
    /// A page of keys.
    Keys(KeyBatch),
    /// An earlier version with the same bytes.
    FormerVersion(FileVersion),
}

impl ObjectCall {
    /// Returns the operation under which the call is counted and limited.
    pub const fn op(&self) -> UfsOp {
        match self {
            Self::Describe(_)
            | Self::Tags(_)
            | Self::DescribeMarker
            | Self::Versioning
            | Self::FindProbe(_)
            | Self::FormerVersion(_) => UfsOp::GetAttributes,
            Self::SetTags(..) | Self::Touch => UfsOp::SetAttributes,
            Self::PutMarker(_) | Self::PutFlag | Self::PutProbe(_) => UfsOp::CreateDir,
            Self::ListVersions(_) | Self::ListKeys(_) | Self::CheckHidden | Self::ListHidden => {
                UfsOp::List
            }
            Self::RemoveMarker
            | Self::RemoveFlag
            | Self::RemoveVersion(_)
            | Self::RemoveHidden
            | Self::RemoveIf(_) => UfsOp::Remove,
            Self::CopyHidden(_) => UfsOp::Copy,
            Self::MovePart(_) | Self::FinishJoin(_) => UfsOp::Upload,
        }
    }
}

/// Implements the conversion of an answer to the value that its call is documented to return.
macro_rules! answer_with {
    ($value:ty, $variant:pat => $result:expr) => {
        impl TryFrom<ObjectAnswer> for $value {
            type Error = UfsError;

            fn try_from(answer: ObjectAnswer) -> Result<Self, UfsError> {
                match answer {
                    $variant => Ok($result),
                    _ => Err(wrong_answer()),
                }
            }
        }
    };
}

answer_with!((), ObjectAnswer::Done => ());
answer_with!(ObjectInfo, ObjectAnswer::Info(info) => *info);
answer_with!(u64, ObjectAnswer::Count(count) => count);
answer_with!(ObjectTags, ObjectAnswer::Tags(tags) => tags);
answer_with!(Versioning, ObjectAnswer::Versioning(state) => state);
answer_with!(KeyBatch, ObjectAnswer::Keys(batch) => batch);
answer_with!(VersionPage, ObjectAnswer::Versions(page) => page);

/// Returns the error for an answer that belongs to another call.
fn wrong_answer() -> UfsError {
    let cause = "the answer does not fit the call";
    UfsError::new(
        ErrorKind::Internal,
        UfsOp::GetAttributes,
        "an object",
        cause,
    )
}

/// Returns the error of a store that keeps no `what`, such as "tags".
pub(crate) fn not_kept(op: UfsOp, uri: String, what: &str) -> UfsError {
    let cause = format!("Millpond supports no {what} in this store");
    UfsError::new(ErrorKind::Unsupported, op, uri, cause)
}

/// Answers `call` for a store whose files have no headers, tags or old versions.
///
/// # Errors
/// `Unsupported` for calls that need any of these; the errors of [`Ufs::stat`].
pub async fn answer_for_plain_files<U: Ufs + ?Sized>(
    ufs: &U,
    path: &str,
    call: &ObjectCall,
) -> Result<ObjectAnswer, UfsError> {
    let missing = match call {
        ObjectCall::Describe(None) => {
            let info = ObjectInfo::plain(ufs.stat(path).await?);
            return Ok(ObjectAnswer::Info(Box::new(info)));
        }
        ObjectCall::Tags(None) => {
            ufs.stat(path).await?;
            return Ok(ObjectAnswer::Tags(ObjectTags::new()));
        }
        ObjectCall::Versioning => return Ok(ObjectAnswer::Versioning(Versioning::Off)),
        ObjectCall::SetTags(None, _) => "tags",
        ObjectCall::DescribeMarker | ObjectCall::PutMarker(_) | ObjectCall::RemoveMarker => {
            "directory markers"
        }
        ObjectCall::CopyHidden(_)
        | ObjectCall::RemoveHidden
        | ObjectCall::CheckHidden
        | ObjectCall::ListHidden
        | ObjectCall::PutFlag
        | ObjectCall::RemoveFlag => "hidden keys",
        ObjectCall::Touch => "copies of objects",
        ObjectCall::PutProbe(_) | ObjectCall::FindProbe(_) => "probes",
        ObjectCall::ListKeys(_) => "listings of keys",
        ObjectCall::RemoveIf(_) => "conditional removals",
        ObjectCall::MovePart(_) | ObjectCall::FinishJoin(_) => "moves of parts",
        _ => "versions",
    };
    Err(not_kept(call.op(), ufs.object_uri(path), missing))
}
