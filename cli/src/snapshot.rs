//! The `millpond snapshot` command: fixed lists of the files of a data set.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Subcommand;
use indicatif::{HumanCount, ProgressBar, ProgressState, ProgressStyle};
use millpond_snapshot::{
    ChangedFile, DataSet, FileChange, Progress, RowSource, SnapshotInfo, Stage,
};
use serde::Serialize;

use crate::connect::{classify_ufs_error, ufs_context};
use crate::options::{option_map, parse_option};
use crate::output::{self, PrintArgs, human, printable};

/// Most changed files that the JSON of `verify` lists.
const MAX_LISTED_CHANGES: usize = 100_000;

/// Fix the files of a data set, so that every host reads the same ones on every day
///
/// A snapshot is a list of files with their versions. It copies no data, and is kept as one object
/// beside the files. Mount it with --option snapshot=NAME.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotArgs {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    Create(CreateArgs),
    /// List the snapshots of a data set
    #[command(after_help = "Example:
  millpond snapshot ls s3://bucket/train")]
    Ls(DataSetArgs),
    /// Check a snapshot, and name its files that have changed in the bucket
    ///
    /// The command fails if the snapshot is damaged, or if the bucket has lost one of its files.
    #[command(after_help = "Example:
  millpond snapshot verify s3://bucket/train v1")]
    Verify(NamedArgs),
    /// Remove a snapshot
    ///
    /// The files stay. Mounts of the snapshot begin to fail.
    #[command(after_help = "Example:
  millpond snapshot rm s3://bucket/train v1")]
    Rm(NamedArgs),
}

/// Make a snapshot of the files that a data set has now, or of those in a list
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond snapshot create s3://bucket/train v1
  millpond snapshot create s3://bucket/train cats --from-csv cats.csv
  millpond snapshot create s3://bucket/train v1 --inventory s3://reports/bucket/all/2026-11-01T01-00Z/manifest.json
  millpond snapshot create s3://public/train v1 --option snapshots=s3://mine/train")]
struct CreateArgs {
    #[command(flatten)]
    snapshot: NamedArgs,
    /// Take the files from a CSV file with the header path,size,etag, or only path
    #[arg(long, value_name = "FILE")]
    from_csv: Option<PathBuf>,
    /// Take the files from an S3 Inventory: the URI or path of its manifest.json
    #[arg(long, value_name = "MANIFEST", conflicts_with = "from_csv")]
    inventory: Option<String>,
}

/// The arguments that name a data set.
#[derive(Debug, clap::Args)]
struct DataSetArgs {
    /// URI of the data set: s3://bucket/prefix, gs://… or az://…
    #[arg(value_name = "URI")]
    uri: String,
    /// Option of the store, such as region=eu-central-1; may be repeated
    ///
    /// With snapshots=URI, the snapshots are kept there and not beside the files.
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = parse_option)]
    options: Vec<(String, String)>,
    #[command(flatten)]
    output: PrintArgs,
}

/// The arguments that name a snapshot.
#[derive(Debug, clap::Args)]
struct NamedArgs {
    #[command(flatten)]
    data_set: DataSetArgs,
    /// Name of the snapshot, such as v1
    name: String,
}

/// A snapshot, as it is printed.
#[derive(Debug, Default, Serialize)]
struct SnapshotRow {
    name: String,
    id: String,
    source: String,
    uri: String,
    files: u64,
    directories: u64,
    bytes: u64,
    keeps_versions: bool,
    created: Option<String>,
    /// The reason why it is unusable. Only the name is known then.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The result of `create`, as it is printed.
#[derive(Debug, Serialize)]
struct CreatedRow {
    #[serde(flatten)]
    snapshot: SnapshotRow,
    hidden: u64,
}

/// The result of `verify`, as it is printed.
#[derive(Debug, Serialize)]
struct VerifiedRow {
    #[serde(flatten)]
    snapshot: SnapshotRow,
    changed: u64,
    lost: u64,
    added: u64,
    /// The first [`MAX_LISTED_CHANGES`] changed files.
    changes: Vec<ChangeRow>,
}

#[derive(Debug, Serialize)]
struct ChangeRow {
    path: String,
    change: &'static str,
    readable: bool,
}

/// Runs `millpond snapshot`.
pub(crate) async fn run(args: SnapshotArgs) -> anyhow::Result<()> {
    match args.command {
        SnapshotCommand::Create(args) => Box::pin(create(args)).await,
        SnapshotCommand::Ls(args) => list(args).await,
        SnapshotCommand::Verify(args) => Box::pin(verify(args)).await,
        SnapshotCommand::Rm(NamedArgs { data_set, name }) => {
            let removed = data_set.open().await?.remove(&name).await;
            removed.map_err(classify_ufs_error)?;
            let json = serde_json::json!({ "name": name, "removed": true });
            (data_set.output).print(&json, format!("removed the snapshot {name}"))
        }
    }
}

/// Returns the URI under which a cluster mounts the store `uri` with `options`. If these name a
/// snapshot, that moves into the URI, together with its id.
pub(crate) async fn uri_to_mount(
    uri: &str,
    options: &mut BTreeMap<String, String>,
) -> anyhow::Result<String> {
    let uri = Box::pin(millpond_snapshot::pin_id(uri, options, ufs_context())).await;
    uri.map_err(classify_ufs_error)
}

async fn create(args: CreateArgs) -> anyhow::Result<()> {
    let NamedArgs { data_set, name } = args.snapshot;
    let source = match (args.from_csv, args.inventory) {
        (Some(file), _) => RowSource::Csv(file),
        (None, Some(manifest)) => RowSource::Inventory(manifest),
        (None, None) => RowSource::Listing,
    };
    let opened = data_set.open().await?;
    opened.check_new_name(&name).await?;
    let keeps_versions = opened.keeps_versions().await?;
    const LOSS: &str = "a file that is replaced or deleted fails with ESTALE once no cache has it";
    output::notice(match keeps_versions {
        Some(true) => "the bucket keeps versions: replaced and deleted files stay readable".into(),
        Some(false) => format!("warning: the bucket keeps no versions to read: {LOSS}"),
        None => format!("warning: the credentials may not ask for versioning; without it, {LOSS}"),
    });
    let (progress, bar) = show_progress()?;
    let created = opened.create(&name, &source, keeps_versions == Some(true), &progress);
    let created = created.await?;
    bar.finish_and_clear();
    let (info, hidden) = (created.info, created.hidden);
    if hidden > 0 {
        output::notice(format!(
            "warning: left out {hidden} keys that no mount can show"
        ));
    }
    let text = format!("created {name} with the id {}: {}", info.id, totals(&info));
    let snapshot = SnapshotRow::from(info);
    data_set
        .output
        .print(&CreatedRow { snapshot, hidden }, text)
}

async fn list(args: DataSetArgs) -> anyhow::Result<()> {
    let listed = args.open().await?.list().await?.into_iter();
    let to_row = |(name, info): (String, Result<SnapshotInfo, _>)| match info {
        Ok(info) => info.into(),
        Err(error) => SnapshotRow {
            name,
            error: Some(format!("{error}")),
            ..SnapshotRow::default()
        },
    };
    let rows: Vec<SnapshotRow> = listed.map(to_row).collect();
    if rows.is_empty() {
        let text = "no snapshots; make one with `millpond snapshot create URI NAME`";
        return args.output.print(&rows, text);
    }
    for error in rows.iter().filter_map(|row| row.error.as_ref()) {
        output::notice(format!("warning: {}", printable(error)));
    }
    let header = ["name", "id", ">files", ">size", "created", "source"];
    args.output.print_rows(rows, header, |row| {
        [
            printable(&row.name),
            row.error.map_or(row.id, |_| "unusable".to_owned()),
            row.files.to_string(),
            human(row.bytes),
            row.created.unwrap_or_default(),
            printable(&row.source),
        ]
    })
}

async fn verify(args: NamedArgs) -> anyhow::Result<()> {
    let NamedArgs { data_set, name } = args;
    let opened = data_set.open().await?;
    let (progress, bar) = show_progress()?;
    let mut changes = Vec::new();
    let report = |file: ChangedFile| {
        let row = ChangeRow::from(file);
        if !data_set.output.is_json() {
            let state = if row.readable { "kept" } else { "lost" };
            let text = format!("{:<10}  {state}  {}", row.change, printable(&row.path));
            bar.suspend(|| output::line(text))?;
        } else if changes.len() < MAX_LISTED_CHANGES {
            changes.push(row);
        }
        anyhow::Ok(())
    };
    let found = opened.verify(&name, &progress, report).await?;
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
    };
    data_set.output.print(&row, text)?;
    anyhow::ensure!(
        lost == 0,
        "{lost} files of the snapshot cannot be read from the bucket"
    );
    Ok(())
}

fn totals(info: &SnapshotInfo) -> String {
    format!("{} files, {}", info.files, human(info.bytes))
}

/// Returns a new progress, and the line that shows it on a terminal until that is dropped.
fn show_progress() -> anyhow::Result<(Arc<Progress>, ProgressBar)> {
    let progress = Arc::new(Progress::default());
    let shown = Arc::clone(&progress);
    let describe = move |_: &ProgressState, text: &mut dyn std::fmt::Write| {
        let _ = match shown.get() {
            (Stage::Listing, rows) => write!(text, "found {} files", HumanCount(rows)),
            (Stage::Merging, rows) => write!(text, "sorted {} files", HumanCount(rows)),
            (Stage::Uploading, _) => write!(text, "storing the snapshot"),
        };
    };
    let style = ProgressStyle::with_template("{spinner} {elapsed} {stage}")?;
    let bar = ProgressBar::new_spinner().with_style(style.with_key("stage", describe));
    bar.enable_steady_tick(Duration::from_millis(200));
    Ok((progress, bar))
}

impl DataSetArgs {
    async fn open(&self) -> anyhow::Result<DataSet> {
        let options = option_map(self.options.clone())?;
        let opened = DataSet::open(&self.uri, &options, ufs_context()).await;
        opened.map_err(classify_ufs_error)
    }
}

impl From<SnapshotInfo> for SnapshotRow {
    fn from(info: SnapshotInfo) -> Self {
        let created = info.created.map(humantime::format_rfc3339_seconds);
        Self {
            name: info.name,
            id: info.id,
            source: info.source,
            uri: info.uri,
            files: info.files,
            directories: info.directories,
            bytes: info.bytes,
            keeps_versions: info.keeps_versions,
            created: created.map(|time| time.to_string()),
            error: None,
        }
    }
}

impl From<ChangedFile> for ChangeRow {
    fn from(file: ChangedFile) -> Self {
        Self {
            path: file.path,
            change: match file.change {
                FileChange::Replaced => "replaced",
                FileChange::Deleted => "deleted",
                FileChange::WrongSize => "wrong_size",
            },
            readable: file.is_readable,
        }
    }
}
