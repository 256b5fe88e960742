//! Open files, and files that are fetched before they are opened.
//!
//! | module | holds |
//! |---|---|
//! | `open`, `file` | from a path to the version that is read; a handle on it |
//! | `large_file`, `plan_run` | read-ahead for all readers of a large file, or of a model |
//! | `next_opens` | look-ups ahead of the opens of a model's shards |
//! | `cached_object` | short objects in memory, read without a handle |
//! | `prefetch` | hint lists, and the next files of a directory that is read in order |

pub(crate) mod cached_object;
pub(crate) mod file;
mod large_file;
mod next_opens;
pub(crate) mod open;
mod plan_run;
pub(crate) mod prefetch;
pub(crate) mod saved_version;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::cluster::ClusterService;
use crate::data::DataService;
use crate::metadata::MetadataService;
use crate::shareable::shareable;
use file::HashChecks;
use large_file::LargeFiles;
use next_opens::NextOpens;
use prefetch::Prefetch;

/// The open files of one client, and its prefetching.
#[derive(Debug)]
pub(crate) struct ReadService {
    pub(crate) cluster: Arc<ClusterService>,
    pub(crate) metadata: Arc<MetadataService>,
    pub(crate) data: Arc<DataService>,
    /// Number of the next handle's first stream.
    handles: AtomicU64,
    hash_checks: HashChecks,
    large_files: LargeFiles,
    next_opens: Arc<NextOpens>,
    pub(crate) prefetch: Arc<Prefetch>,
}

shareable!(ReadService {
    cluster,
    metadata,
    data,
    handles,
    hash_checks,
    large_files,
    next_opens,
    prefetch
});

impl ReadService {
    /// Returns the service, without open files.
    pub(crate) fn new(
        cluster: Arc<ClusterService>,
        metadata: Arc<MetadataService>,
        data: Arc<DataService>,
        prefetch: Arc<Prefetch>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            metadata,
            data,
            handles: AtomicU64::new(0),
            hash_checks: HashChecks::new(),
            large_files: LargeFiles::default(),
            next_opens: Arc::default(),
            prefetch,
        })
    }
}
