//! The cache of names that nodes and clients share: listings in compact pages, and the answers to
//! single look-ups.
//!
//! | module | holds |
//! |---|---|
//! | `page` | [`NamesPage`]: the entries of one answer of a store, in about 50 bytes each |
//! | `listing` | the pages of one listing, the index that finds a name's page, and changed names |
//! | `cache` | [`NameCache`]: listings and single answers by path, within a limit of memory |
//! | `create_bursts`, `name_group` | [`CreateBursts`]: the absent names where many files are being created |
//! | `demand` | [`Demand`]: decides when a listing costs less than further look-ups |
//! | `look_up` | [`look_up()`]: the cheapest request that tells the state of one path |
//! | `wire` | the answers of nodes to look-ups |
//!
//! Everything but [`look_up()`] is pure: time is an argument. Callers decide how long an
//! answer is valid. Each answer carries the time at which the store was asked.

mod cache;
mod create_bursts;
mod demand;
mod listing;
mod look_up;
mod name_group;
mod page;
mod wire;

pub use cache::{Answer, ListingSummary, NameCache, NameLimits};
pub use create_bursts::{CreateBursts, LARGEST_GROUP};
pub use demand::{Demand, LONG_LIFETIME, Miss};
pub use listing::{Listed, ListingId, PageContent, PageId, Search};
pub use look_up::look_up;
pub use name_group::NameGroup;
pub use page::NamesPage;
pub use wire::{LookUpAnswer, NameState, SharedPage, age_in_ms, instant_before, lacks_version};
