//! The cache of names that nodes and clients share: listings in compact pages, and the answers to
//! single look-ups.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! | module | holds |
//! |---|---|
//! | `page` | [`NamesPage`]: the entries of one answer of a store, in about 50 bytes each |
//! | `listing` | the pages of one listing, the index that finds a name's page, and changed names |
//! | `cache` | [`NameCache`]: listings and single answers by path, within a limit of memory |
//! | `flat_listing`, `key_ranges` | [`FlatListing`]: all keys of a tree; [`RangePlan`]: the requests that list them |
//! | `create_bursts`, `name_group` | [`CreateBursts`]: the absent names where many files are being created |
//! | `demand` | [`Demand`]: decides when a listing costs less than further look-ups |
//! | `look_up` | [`look_up()`]: the cheapest request that tells the state of one path |
//! | `wire`, `tree_calls` | the answers of nodes to look-ups; questions about flat listings |
//! | `turns`, `unlinks` | the order of the changes of one path; names that have lost their file |
//! | `calls` | a type for each call to a node, with its answer and its senders |
//!
//! Everything but `look_up` is pure: time is an argument. Callers decide how long an
//! answer is valid. Each answer carries the time at which the store was asked.

mod cache;
pub mod calls;
mod create_bursts;
mod demand;
mod flat_listing;
mod key_ranges;
mod listing;
mod look_up;
mod name_group;
mod page;
mod tree_calls;
mod turns;
mod unlinks;
mod wire;

pub use cache::{Answer, ListingSummary, NameCache, NameLimits};
pub use create_bursts::{CreateBursts, LARGEST_GROUP};
pub use demand::{Demand, EarnedListing, LONG_LIFETIME, Miss};
pub use flat_listing::{DirectoryScan, FlatListing, FlatMiss, PageKeys};
pub use key_ranges::{KeyRange, KeyRequest, KeysOutOfOrder, RangePlan};
pub use listing::{Listed, ListingId, PageContent, PageId, Search};
pub use look_up::{describe_key, is_same_state, look_up};
pub use name_group::NameGroup;
pub use page::NamesPage;
pub use tree_calls::{
    FlatProgress, HeardChanges, KeyQuestion, LoadedTree, TreeAnswer, TreeQuestion, TreeSubject,
    WantedListing,
};
pub use turns::{TurnQueue, TurnRequest};
pub use unlinks::{NameFate, Sighting, UnlinkId, UnlinkLog, UnlinkNote, UnlinkOutcome};
pub use wire::{LookUpAnswer, NameState, SharedPage, age_in_ms, instant_before, lacks_version};
