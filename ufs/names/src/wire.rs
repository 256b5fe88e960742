//! The answer of a node to [`PathQuery::LookUp`](millpond_proto::wire::query::PathQuery::LookUp).
//!
//! Answers carry ages instead of times: the clocks of two hosts need not agree.

use std::time::{Duration, Instant};

use millpond_ufs::{EntryKind, Metadata};
use serde::{Deserialize, Serialize};

use crate::listing::PageId;
use crate::look_up::is_same_state;
use crate::page::NamesPage;

/// The state of a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameState {
    /// It exists, with these attributes.
    Present(Metadata),
    /// It does not exist.
    Absent,
    /// Earlier answers may be wrong: the store has refused the path, or has told a state that is
    /// not kept.
    Doubtful,
}

impl NameState {
    /// Returns the attributes of a path that exists.
    pub const fn metadata(&self) -> Option<&Metadata> {
        match self {
            Self::Present(metadata) => Some(metadata),
            Self::Absent | Self::Doubtful => None,
        }
    }

    /// Reports whether this state, which the store has just told, shows that `known` is wrong.
    pub fn contradicts(&self, known: &Self) -> bool {
        match (self, known) {
            (_, Self::Doubtful) | (Self::Absent, Self::Absent) => false,
            // A listing without the version has left the state open.
            (_, Self::Present(known)) if lacks_version(known) => false,
            (Self::Present(found), Self::Present(known)) => !is_same_state(found, known),
            _ => true,
        }
    }
}

impl From<Option<Metadata>> for NameState {
    fn from(found: Option<Metadata>) -> Self {
        found.map_or(Self::Absent, Self::Present)
    }
}

/// Reports whether `listed` is a file whose listing does not tell the version. It cannot be opened.
pub fn lacks_version(listed: &Metadata) -> bool {
    listed.kind == EntryKind::File && listed.version.is_none()
}

/// The answer to a look-up.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LookUpAnswer {
    /// The state of the path, and the milliseconds since the store was asked for it. `None` if only
    /// the last known state was wanted, and the node has none.
    pub known: Option<(NameState, u64)>,
    /// The page that has the path, if it was wanted.
    pub page: Option<SharedPage>,
}

impl LookUpAnswer {
    /// Returns the answer with a state and the time at which the store was asked for it.
    /// The answer is sent at `now`.
    pub fn at(now: Instant, known: Option<(NameState, Instant)>, page: Option<SharedPage>) -> Self {
        let known = known.map(|(state, asked_at)| (state, age_in_ms(asked_at, now)));
        Self { known, page }
    }
}

/// One page of a complete listing, with all that another cache needs to use it alone.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SharedPage {
    pub(crate) id: PageId,
    pub(crate) page_count: u32,
    pub(crate) after: String,
    pub(crate) listing_age_ms: u64,
    pub(crate) page_age_ms: u64,
    /// The names of the directory that have changed since the listing.
    pub(crate) changed: Vec<Box<str>>,
    pub(crate) page: NamesPage,
}

/// Returns the milliseconds from `then` to `now`.
pub fn age_in_ms(then: Instant, now: Instant) -> u64 {
    u64::try_from((now - then).as_millis()).unwrap_or(u64::MAX)
}

/// Returns the time `age_ms` milliseconds before `now`, or the earliest that the clock can express.
pub fn instant_before(age_ms: u64, now: Instant) -> Instant {
    let mut age = Duration::from_millis(age_ms);
    loop {
        match now.checked_sub(age) {
            Some(then) => return then,
            None => age /= 2,
        }
    }
}
