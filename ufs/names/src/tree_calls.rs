//! Calls to nodes about trees that are listed as a whole, and their answers. Nodes before 0.6.0
//! refuse them as `Invalid`.

use millpond_proto::change::is_below;
use millpond_proto::{FileVersion, MountId, PathChange};
use serde::{Deserialize, Serialize};

use crate::key_ranges::KeyRange;
use crate::listing::ListingId;
use crate::page::NamesPage;
use crate::wire::NameState;

/// A call about trees, as it travels. Paths are relative to the mount that the request names. Nodes
/// before 0.7.0 refuse the calls from `Keys` on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TreeCall {
    /// Has a tree listed flat, unless that was done. Answered with a [`FlatProgress`] within a
    /// second, and repeated by a caller who wants to wait longer.
    ListFlat {
        /// The tree.
        below: String,
        /// The listing that will do.
        wanted: WantedListing,
    },
    /// Asks the node that holds the flat listings. Answered with a [`TreeAnswer`].
    Ask(TreeQuestion),
    /// Passes on changes that a client has told only to the owner of their directory.
    Forget {
        /// The changes.
        changes: Vec<PathChange>,
        /// The id under which they were announced.
        origin: u64,
    },
    /// Says that these trees were loaded.
    Remember(Vec<LoadedTree>),
    /// Asks which trees were loaded. Answered with a list of [`LoadedTree`].
    Recall,
    /// Has the node copy a flat listing of the caller, which stops. Answered when that has ended.
    TakeOver {
        /// The tree.
        below: String,
        /// The caller's listing.
        listing: ListingId,
        /// Its age.
        age_ms: u64,
    },
    /// Asks what has changed since a listing. Answered with its
    /// [`ChangedPaths`](crate::ChangedPaths), or `None` if it was dropped.
    ChangedPaths(ListingId),
    /// Asks for some pages of a listing. Answered with a list of [`ListingPart`], empty at the end.
    Pages {
        /// The listing.
        listing: ListingId,
        /// The least beginning of their ranges.
        from: String,
    },
    /// Asks in which of `trees` the node has dropped names for lack of room. Answered with their paths.
    FindLostNames {
        /// Paths in the namespace.
        trees: Vec<String>,
        /// The greatest age of the listings that count.
        age_ms: u64,
    },
    /// Asks of which commits below this directory of a model hub the node has cached files.
    /// Answered with their directories.
    CachedCommits(String),
    /// Has the holder ask the store for one page of keys, and keep it. Answered with a list of
    /// [`NamesPage`], and the token of the next page if there is one.
    Keys(KeyQuestion),
    /// Says that a holder has some keys of these trees.
    RememberParts(Vec<LoadedTree>),
    /// Asks for such trees. Answered with a list of [`LoadedTree`].
    RecallParts,
    /// The same as `TakeOver`, for a listing whose gaps are not to be listed.
    TakeOverPart {
        /// The tree.
        below: String,
        /// The caller's listing.
        listing: ListingId,
        /// Its age.
        age_ms: u64,
    },
    /// Says that a load is about to list these paths of the namespace.
    Loading(Vec<String>),
    /// Asks for the changes of the last so many milliseconds. Answered with [`HeardChanges`], or
    /// `None` if there were too many.
    ChangesSince(u64),
    /// Has the owner of a directory [describe](crate::describe_key) an object in it. Answered with
    /// the description and its age in milliseconds, or `None` if the path is to be looked up.
    NewKey {
        /// The object.
        below: String,
        /// The greatest age of a cached answer.
        max_age_ms: u64,
    },
    /// Asks for the bytes of the node's disks that their default capacity leaves unused, and for the
    /// number of disks that it is scanning.
    // No tree is concerned, but the released `CacheCall` and `NodeStats` cannot grow.
    DiskState,
    /// Asks where renames have taken a version of a file. Answered with an
    /// `(Option<(String, FileVersion)>, bool)`: its present path and version, and else whether a
    /// change is in progress that may be its rename.
    FindRenamed {
        /// The path that the file had.
        below: String,
        /// The version that it had there.
        version: FileVersion,
        /// Its length in bytes.
        size: u64,
    },
}

/// The request of a walk for one page of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyQuestion {
    /// The tree.
    pub below: String,
    /// The text after which the keys begin.
    pub after: String,
    /// The store's token from the page before.
    pub token: Option<String>,
    /// The greatest age of a listing to which the page may be added.
    pub max_age_ms: u64,
}

/// The changes that a node has heard of in some time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HeardChanges {
    /// The changes of each call.
    pub calls: Vec<Vec<PathChange>>,
    /// True if no writer has passed the node over in that time.
    pub is_complete: bool,
}

/// A range of a flat listing, with its keys if it has any.
pub type ListingPart = (KeyRange, Option<NamesPage>);

/// The flat listing that a caller wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WantedListing {
    /// Any that is younger than so many milliseconds.
    YoungerThan(u64),
    /// A new one, but only if the tree was loaded before. The refresh that is then announced
    /// under this id spares it.
    Renewal(u64),
    /// The same as `YoungerThan`, for a caller that waits for the end. Nodes before 0.7.0 refuse it.
    WholeYoungerThan(u64),
}

/// The state of a flat listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FlatProgress {
    /// The store has sent no page yet.
    Starting,
    /// Further pages are coming.
    Running,
    /// It has all keys.
    Complete,
    /// It has failed, or the store cannot list so.
    Stopped,
}

/// A question to the holder of flat listings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeQuestion {
    /// The path that it is about.
    pub below: String,
    /// The knowledge that is wanted.
    pub about: TreeSubject,
    /// The greatest age of a listing that the caller would wait for.
    pub max_age_ms: u64,
    /// True if no other node has a listing, so that this one shall make it.
    pub may_list: bool,
}

/// The knowledge of a path that a [`TreeQuestion`] asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TreeSubject {
    /// Its state, however old.
    State,
    /// The first entries of the directory.
    FirstEntries,
    /// Further ones, as an answer has named them.
    MoreEntries(ListingId, String),
}

/// The answer to a [`TreeQuestion`]. Ages count from when the store was asked for the first page.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TreeAnswer {
    /// The state of the path.
    State {
        /// The state.
        state: NameState,
        /// Its age.
        age_ms: u64,
    },
    /// Some entries of the directory.
    Entries {
        /// The entries; `None` if there are none.
        page: Option<NamesPage>,
        /// The subject of the question for the next ones; `None` at the end.
        more: Option<TreeSubject>,
        /// Their age.
        age_ms: u64,
    },
    /// The node has no flat listing of the path.
    NotHeld,
    /// The listing has not reached the path yet.
    Later,
    /// Only the store knows.
    AskStore,
}

/// A tree that a load or a walk has listed completely.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedTree {
    /// The mount that holds it.
    pub mount: MountId,
    /// Its path in the namespace.
    pub path: String,
    /// True if it was listed flat.
    pub is_flat: bool,
}

impl LoadedTree {
    /// Reports whether `path` in `mount` is the tree's root or lies below it.
    pub fn covers(&self, mount: MountId, path: &str) -> bool {
        mount == self.mount && (path == self.path || is_below(path, &self.path))
    }
}
