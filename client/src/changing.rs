//! Changes made through this client: file contents, names and attributes.
//!
//! | module | holds |
//! |---|---|
//! | `write` | files that are being written |
//! | `names` | directories, links, renames, removals and attributes |
//! | `file_ref` | calls on formatted volumes, by inode or by directory and name |
//! | `notes` | notes on local disk, by which the next client finishes what a crash interrupted |

pub(crate) mod file_ref;
pub(crate) mod names;
pub(crate) mod notes;
pub(crate) mod write;

use std::sync::Arc;

use crate::cluster::ClusterService;
use crate::data::DataService;
use crate::metadata::MetadataService;
use crate::reading::ReadService;
use crate::shareable::shareable;
use names::emptied::EmptiedDirectories;
use names::journal::RenameJournal;
use names::link_by_copy::WrittenFiles;
use names::new_parents::FilledDirectories;
use names::option_hints::OptionHints;
use names::placeholders::Placeholders;
use write::{Drafts, Staging};

/// Changes of one client that are in progress.
#[derive(Debug)]
pub struct ChangeService {
    cluster: Arc<ClusterService>,
    metadata: Arc<MetadataService>,
    data: Arc<DataService>,
    pub(crate) reading: Arc<ReadService>,
    /// The files that are being written.
    pub(crate) drafts: Drafts,
    /// Disk space and memory for their bytes.
    pub(crate) staging: Arc<Staging>,
    placeholders: Placeholders,
    emptied: EmptiedDirectories,
    filled: FilledDirectories,
    written: WrittenFiles,
    hints: OptionHints,
    /// Notes of directory renames in progress.
    journal: RenameJournal,
}

shareable!(ChangeService {
    cluster,
    metadata,
    data,
    reading,
    drafts,
    staging,
    placeholders,
    emptied,
    filled,
    written,
    hints,
    journal
});

impl ChangeService {
    /// Returns the service, without changes in progress.
    pub(crate) fn new(reading: Arc<ReadService>) -> Arc<Self> {
        let (cluster, data) = (Arc::clone(&reading.cluster), Arc::clone(&reading.data));
        let config = &cluster.config;
        let (dir, limit) = (config.staging_dir.clone(), config.staging_size);
        Arc::new(Self {
            drafts: Drafts::default(),
            staging: Staging::new(
                dir,
                limit,
                config.staging_reserve,
                data.budget.writes,
                &data.memory,
            ),
            placeholders: Placeholders::default(),
            emptied: EmptiedDirectories::default(),
            filled: FilledDirectories::default(),
            written: WrittenFiles::default(),
            hints: OptionHints::default(),
            journal: RenameJournal::new(config.rename_journal.clone()),
            metadata: Arc::clone(&reading.metadata),
            cluster,
            data,
            reading,
        })
    }
}
