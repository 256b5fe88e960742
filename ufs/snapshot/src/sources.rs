//! The rows of a new snapshot: from a listing, a user's CSV file or an S3 Inventory.

mod csv_checks;
mod csv_file;
mod inventory;
mod listing;

use std::path::PathBuf;
use std::time::SystemTime;

use millpond_ufs::name::is_rename_mark;

use crate::data_set::{DataSet, Progress};
use crate::error::SnapshotError;
use crate::row::{Row, hidden_name, is_own_name};
use crate::sort::{NumberedRow, RUN_LEN, RowSorter, SortedRows};

/// Most rows of a snapshot. Its root and the merge of its runs take memory in proportion.
const MAX_ROWS: u64 = 1_000_000_000;

/// Rows after which other work of the task, such as the wait for a signal, gets a turn.
pub(crate) const ROWS_PER_TURN: u64 = 4096;

/// The origin of the list of files.
#[derive(Debug, Clone)]
pub enum RowSource {
    /// The bucket is listed now.
    Listing,
    /// A local file.
    Csv(PathBuf),
    /// The URI or local path of the `manifest.json` of an S3 Inventory.
    Inventory(String),
}

/// All rows of a source.
pub(crate) struct CollectedRows {
    pub(crate) sorted: SortedRows,
    /// The number of keys that no mount can show.
    pub(crate) hidden: u64,
    /// True if the store itself has told all sizes.
    pub(crate) has_true_sizes: bool,
    /// The time at which the inventory was begun, if the source is one that tells it.
    pub(crate) inventory_time: Option<SystemTime>,
}

/// Takes the rows of a source.
struct Collector<'a> {
    sorter: RowSorter,
    rows: u64,
    hidden: u64,
    progress: &'a Progress,
}

impl RowSource {
    /// Reads and sorts the rows of `data_set`.
    pub(crate) async fn collect(
        &self,
        data_set: &DataSet,
        progress: &Progress,
    ) -> Result<CollectedRows, SnapshotError> {
        let mut rows = Collector::new(progress)?;
        let mut inventory_time = None;
        let has_true_sizes = match self {
            Self::Listing => {
                listing::list(&*data_set.store, &mut rows).await?;
                true
            }
            Self::Csv(path) => csv_checks::read_checked(data_set, path, &mut rows).await?,
            Self::Inventory(manifest) => {
                inventory_time = inventory::read(data_set, manifest, &mut rows).await?;
                false
            }
        };
        Ok(CollectedRows {
            sorted: rows.sorter.finish()?,
            hidden: rows.hidden,
            has_true_sizes,
            inventory_time,
        })
    }
}

impl<'a> Collector<'a> {
    fn new(progress: &'a Progress) -> Result<Self, SnapshotError> {
        Ok(Self {
            sorter: RowSorter::new(RUN_LEN)?,
            rows: 0,
            hidden: 0,
            progress,
        })
    }

    /// Adds a row whose names are valid.
    async fn push(&mut self, row: NumberedRow) -> Result<(), SnapshotError> {
        self.sorter.push(&row)?;
        self.rows += 1;
        self.progress.set_rows(self.rows);
        if self.rows > MAX_ROWS {
            return Err(SnapshotError::Input(format!(
                "a snapshot has at most {MAX_ROWS} files; make one of each subdirectory"
            )));
        }
        if self.rows.is_multiple_of(ROWS_PER_TURN) {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Adds the object that a bucket has at `row.path`. Of a key that mounts hide, only the
    /// directories are kept.
    async fn push_key(&mut self, mut row: Row) -> Result<(), SnapshotError> {
        if is_rename_mark(&row.path) {
            return Err(SnapshotError::Input(format!(
                "{} shows that a directory is being renamed, and lacks files: try again when that \
                 has ended, or remove the directory",
                row.path
            )));
        }
        if let Some((at, name)) = hidden_name(&row.path) {
            self.hidden += u64::from(!is_own_name(name));
            row = Row::directory(row.path[..at].to_owned());
        }
        match row.path.is_empty() {
            true => Ok(()),
            false => self.push((row, 0)).await,
        }
    }
}
