//! Snapshots of data sets: fixed lists of files with their versions, which copy no data.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! One id means one tree and the same bytes, or an error. A missing or damaged snapshot is
//! `Corrupt`, and never a missing file or a shorter listing.
//!
//! | module | holds |
//! |---|---|
//! | `address` | the URIs and options that name a snapshot |
//! | `row`, `format` | a file or directory as a line; the object with all lines and their index |
//! | `object`, `reader` | ranges of that object, from caches or the store; look-ups and listings |
//! | `pointer` | the version of that object, as a cached file for outages of the store |
//! | `store` | [`open`]: a snapshot as a read-only store |
//! | `mounted` | [`MountedSnapshot`]: checks that a store still has the snapshot of a mount |
//! | `old_versions` | the search for a replaced or deleted file in a bucket with versions |
//! | `data_set` | [`DataSet`]: creates, lists and removes the snapshots of a prefix |
//! | `sources`, `sort` | the rows of a new snapshot; their sorting on disk |
//! | `subdirectory` | a data set in a store that cache nodes reach for this process |
//! | `merge`, `diff` | the pairs of files in two versions; their differences |
//! | `verify` | the trial of a snapshot's files in its bucket |

mod address;
mod data_set;
mod diff;
mod error;
mod format;
mod merge;
mod mounted;
mod object;
mod old_versions;
mod pointer;
mod reader;
mod row;
mod sort;
mod sources;
mod store;
mod subdirectory;
#[cfg(test)]
mod tests;
mod verify;

pub use self::address::{SNAPSHOT_OPTION, expand_option, object_uri};
pub use self::data_set::{Created, DataSet, Progress, SnapshotInfo, Stage};
pub use self::diff::Difference;
pub use self::error::SnapshotError;
#[cfg(fuzzing)]
pub use self::format::check_untrusted;
pub use self::mounted::MountedSnapshot;
pub use self::object::{NodeCache, RangeCache, StoredObject};
pub use self::sources::RowSource;
pub use self::store::{open, pin_id};
pub use self::verify::{ChangedFile, Comparison, FileChange, Tried};
