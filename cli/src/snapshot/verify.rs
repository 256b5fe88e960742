//! `millpond snapshot verify`: proves that the files of a snapshot can be read.

use millpond_snapshot::{ChangedFile, DataSet, FileChange, Tried};
use serde::Serialize;

use super::{NamedArgs, SnapshotRow, show_progress, totals};
use crate::connect::ClusterArgs;
use crate::output::{self, printable};

/// Most changed files, and most added ones, that the JSON lists.
const MAX_LISTED: usize = 100_000;

/// Check that each file of a snapshot can be read, and name the changes in the bucket
///
/// The command reads a byte of each file from the bucket. It fails if the snapshot is damaged, or
/// if one of its files is lost.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  millpond snapshot verify /train v1")]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    snapshot: NamedArgs,
    /// Read only the files that were replaced or deleted, and trust the listing for the others
    #[arg(long)]
    changed_only: bool,
}

/// The result, as it is printed.
#[derive(Debug, Serialize)]
struct VerifiedRow {
    #[serde(flatten)]
    snapshot: SnapshotRow,
    changed: u64,
    lost: u64,
    added: u64,
    /// The first [`MAX_LISTED`] files that are changed or lost.
    changes: Vec<ChangeRow>,
    /// The paths of as many added files.
    added_files: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ChangeRow {
    path: String,
    change: &'static str,
    readable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// Runs `millpond snapshot verify`.
pub(super) async fn run(args: &VerifyArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let work = async |opened: &DataSet, _: &ClusterArgs| verify(opened, args).await;
    args.snapshot.data_set.run(cluster, work).await
}

async fn verify(opened: &DataSet, args: &VerifyArgs) -> anyhow::Result<()> {
    let NamedArgs { data_set, name } = &args.snapshot;
    let (progress, bar) = show_progress()?;
    let mut changes = Vec::new();
    let mut added_files = Vec::new();
    let report = |file: ChangedFile| {
        let is_added = file.change == FileChange::Added;
        let row = ChangeRow::from(file);
        if !data_set.output.is_json() {
            let path = printable(&row.path);
            let rest = match &row.reason {
                Some(reason) => format!("lost  {path}: {}", printable(reason)),
                None if is_added => format!("      {path}"),
                None => format!("kept  {path}"),
            };
            bar.suspend(|| output::line(format!("{:<10}  {rest}", row.change)))?;
        } else if is_added && added_files.len() < MAX_LISTED {
            added_files.push(row.path);
        } else if !is_added && changes.len() < MAX_LISTED {
            changes.push(row);
        }
        anyhow::Ok(())
    };
    let tried = if args.changed_only {
        Tried::Changed
    } else {
        Tried::All
    };
    let found = opened.verify(name, tried, &progress, report).await?;
    bar.finish_and_clear();
    let (changed, lost, added) = (found.changed, found.lost, found.added);
    let text = format!(
        "{name}: {}; {changed} changed, {lost} lost; the bucket has {added} other files",
        totals(&found.info)
    );
    let row = VerifiedRow {
        snapshot: found.info.into(),
        changed,
        lost,
        added,
        changes,
        added_files,
    };
    data_set.output.print(&row, text)?;
    anyhow::ensure!(
        lost == 0,
        "{lost} files of the snapshot cannot be read from the bucket"
    );
    Ok(())
}

impl From<ChangedFile> for ChangeRow {
    fn from(file: ChangedFile) -> Self {
        Self {
            path: file.path,
            change: match file.change {
                FileChange::Unchanged => "unchanged",
                FileChange::Added => "added",
                FileChange::Replaced => "replaced",
                FileChange::Deleted => "deleted",
                FileChange::WrongSize => "wrong_size",
            },
            readable: file.loss.is_none(),
            reason: file.loss,
        }
    }
}
