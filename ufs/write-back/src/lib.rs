//! Replicated write-back: a change is acknowledged when cache nodes have its data on disk and the
//! coordinators have its record, and is shipped to the store afterwards.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! The package `millpond-write-log` has the rules of the log. This one does the work around it.
//!
//! | module | holds |
//! |---|---|
//! | `cluster` | [`Cluster`]: the way of a process to the nodes, and the choice of nodes for a file |
//! | `links` | the calls that leave a process |
//! | `log_copy` | [`LogCopy`]: a process's copy of a mount's log, and waits for shipping |
//! | `ambient`, `watched` | chance, time and waits, in forms that a seed can fix |
//! | `details` | the attributes in a record |
//! | `write_id` | the id by which a shipped object is recognised |
//! | `sighting` | an answer of the store, as nodes compare it with their last listings |
//! | `shared_dir` | the mark by which hosts recognise a shared directory, its times and its owners |
//! | `shards` | files cut into shards: their geometry, writer, reader, and format on disk |
//! | `overlay` | the `Ufs` of a write-back mount: the log's records laid over the store |
//! | `node` | [`WriteBackNode`]: keeps shards, ships records, repairs and releases |
//! | [`export`] | saves unshipped files to a local directory |

mod ambient;
mod cluster;
mod details;
pub mod export;
mod failure;
mod links;
mod log_copy;
mod node;
mod overlay;
mod shards;
mod shared_dir;
mod sighting;
#[cfg(test)]
mod simulation;
mod watched;
mod write_id;

pub use cluster::{Cluster, log_of};
pub use failure::Failure;
pub use log_copy::LogCopy;
pub use node::{NodeHooks, WriteBackNode};
pub use shards::store::{ShardConfig, ShardStore};
pub use shared_dir::owner_finding;
pub use write_id::is_saved_version;
