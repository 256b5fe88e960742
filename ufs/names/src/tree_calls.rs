//! The questions and answers in the [calls](crate::calls::trees) about trees that are listed as a
//! whole.

use millpond_proto::change::is_below;
use millpond_proto::{MountId, PathChange};
use serde::{Deserialize, Serialize};

use crate::listing::ListingId;
use crate::page::NamesPage;
use crate::wire::NameState;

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

/// The flat listing that a caller wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WantedListing {
    /// Any that is younger than so many milliseconds.
    YoungerThan(u64),
    /// A new one, but only if the tree was loaded before. The refresh that is then announced
    /// under this id spares it.
    Renewal(u64),
    /// The same as `YoungerThan`, for a caller that waits for the end.
    WholeYoungerThan(u64),
}

/// The state of a flat listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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
