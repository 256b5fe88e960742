//! Open files, and files that are fetched before they are opened.
//!
//! | module | holds |
//! |---|---|
//! | `open`, `file` | from a path to the version that is read; a handle on it |
//! | `open_object`, `read_as_look_up` | the same for a gateway; small files whose read renews their attributes |
//! | `shared_plans`, `plan_run` | the read-ahead that all handles of a file or a model share; its fetches and fills |
//! | `next_opens` | look-ups ahead of the opens of a model's shards |
//! | `cached_object` | short objects in memory, read without a handle |
//! | `prefetch` | hint lists, and the next files of a directory that is read in order |

pub(crate) mod cached_object;
pub(crate) mod file;
mod next_opens;
pub(crate) mod open;
pub(crate) mod open_object;
mod plan_run;
pub(crate) mod prefetch;
pub(crate) mod read_as_look_up;
pub(crate) mod saved_version;
mod shared_plans;

use std::sync::Arc;

use crate::cluster::ClusterService;
use crate::data::DataService;
use crate::data::readahead::record::FileRecords;
use crate::metadata::MetadataService;
use crate::shareable::shareable;
use file::HashChecks;
use next_opens::NextOpens;
use prefetch::Prefetch;
use shared_plans::SharedPlans;

/// The open files of one client, and its prefetching.
#[derive(Debug)]
pub struct ReadService {
    pub(crate) cluster: Arc<ClusterService>,
    pub(crate) metadata: Arc<MetadataService>,
    pub(crate) data: Arc<DataService>,
    pub(crate) records: FileRecords,
    hash_checks: HashChecks,
    plans: SharedPlans,
    next_opens: Arc<NextOpens>,
    pub(crate) prefetch: Arc<Prefetch>,
}

shareable!(ReadService {
    cluster,
    metadata,
    data,
    records,
    hash_checks,
    plans,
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
            records: FileRecords::new(data.memory.capacity()),
            cluster,
            metadata,
            data,
            hash_checks: HashChecks::new(),
            plans: SharedPlans::default(),
            next_opens: Arc::default(),
            prefetch,
        })
    }
}
