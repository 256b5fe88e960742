//! The Millpond client: a filesystem API over a mount table, a tier of cache nodes
//! and the stores behind them. There is no FUSE in it.
//! This package is meant for other programs: `examples/read.rs` is one.
//!
//! - [`FileSystem`] resolves paths, answers `stat` and `list`, and opens files.
//! - [`FileHandle`] reads one version of one file: local memory, local disk, the nodes that
//!   own its blocks, and the UFS itself, whichever answers first.
//!
//! A client consists of five services. Each owns its state, and imports only modules above it in this table:
//!
//! | module | holds |
//! |---|---|
//! | `attr`, `config`, `error`, `errno`, `metrics`, `sources` | attributes, settings, errors and counters |
//! | `accounts`, `read_times` | usage by directory, and time by hop |
//! | `pieces`, `flights`, `tasks`, `retry` | pieces of files, single-flight, background tasks, pauses between attempts |
//! | `shareable` | `Send` and `Sync` for the services, proved once |
//! | `records` | state in shared memory, which outlives this process |
//! | `coherence` | the lease protocol as state machines: what may be cached, and who is told of a change |
//! | `cluster` | the current view, the nodes, and the stores behind the mounts |
//! | `metadata` | what is at each path, and who is told when that changes |
//! | `data` | the bytes of files: the local tiers, and the race of the sources |
//! | `reading` | open files, and files that are fetched before they are opened |
//! | `changing` | files that are being written; changes of names and attributes |
//! | `survey` | walks over whole trees, and their cached part |
//! | `services`, `filesystem` | the five together; the public methods, each of which calls its service |
//!
//! # Invariants
//! - A read returns bytes of exactly one version of the file, or an error.
//! - Memory for data never exceeds [`ClientConfig::memory`], whatever is read.
//! - A failing node, or no node at all, costs speed and never an error: every byte can be
//!   read from the UFS directly. Only a client that holds no credentials needs one node.

// An incremental build can exceed the default while it proves that the deepest futures are `Send`.
#![recursion_limit = "256"]

mod accounts;
mod attr;
mod changing;
mod cluster;
mod coherence;
mod config;
mod data;
mod errno;
mod error;
mod filesystem;
mod flights;
mod metadata;
mod metrics;
mod pieces;
mod read_times;
mod reading;
mod records;
mod retry;
mod services;
mod shareable;
mod sources;
mod survey;
mod tasks;
#[cfg(test)]
mod tests;

pub use attr::{Attr, DirEntry, InodeId, StatFs};
pub use changing::ChangeService;
pub use changing::file_ref::{FileRef, NewEntry};
pub use changing::names::{HiddenData, Removal};
pub use changing::write::{
    Draft, PARALLEL_PARTS, PartUpload, ResumedDraft, Unsent, UploadSource, Writer, WriterDeath,
};
pub use cluster::ClusterService;
pub use cluster::locks::{ClusterLocks, LockError, LockGrant, LockLease, PathLocks};
pub use config::ClientConfig;
pub use data::DataService;
pub use data::block_names::{BlockName, BlockNames};
pub use data::disk::Backing;
pub use data::load::LoadSummary;
pub use data::location::{BlockReport, CachedAt, LocationReport};
pub use data::memory::TierReservation;
pub use errno::{kind_errno, refusal_errno};
pub use error::ClientError;
pub use filesystem::{ClientStats, FileSystem, MemoryUse};
pub use metadata::MetadataService;
pub use metadata::announcements::Refreshed;
pub use metadata::append_note::AppendNote;
pub use metadata::cache::Directory;
pub use metadata::change_feed::{ChangeMark, Changes};
pub use metadata::listing::ListingPage;
pub use metadata::lookup::LookupAnswer;
pub use metadata::outage::StoreOutage;
pub use metrics::disk::DiskStats;
pub use millpond_disk::DiskError;
pub use millpond_net::block_client::BlockMapping;
pub use millpond_ufs::inodes::{LockOutcome, locks_conflict};
pub use millpond_ufs::{
    Abilities, AttributeChange, Attributes, Condition, EntryKind, RenameMode, Space,
};
pub use millpond_volume::ForkGuard;
pub use read_times::{HopTimes, ReadTimes};
pub use reading::ReadService;
pub use reading::cached_object::CachedObject;
pub use reading::file::FileHandle;
pub use reading::open_object::ObjectUse;
pub use reading::prefetch::{HintList, PrefetchProgress, Trace};
pub use reading::saved_version::{SavedOpenTime, SavedVersion};
pub use records::{Record, RecordId, RecordKind, SharedRecords, Transaction, saved_time};
pub use sources::SourceBytes;
pub use survey::{
    FindPurpose, FoundPath, ListWriter, MAX_ALTERNATIVES, Match, NamePattern, PathPattern,
    SearchedTree, WalkStep, WalkedEntries, WalkedFiles, encode_list, expand_braces,
    has_stray_characters, is_pattern, is_too_long, locate_copies, nodes_to_ask, positions_by_owner,
    read_list, search,
};
pub use tasks::eager::start_here;
