//! The `millpond snapshot` command: fixed lists of the files of a data set.

mod cluster;
mod diff;
mod verify;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Subcommand;
use indicatif::{HumanCount, ProgressBar, ProgressState, ProgressStyle};
use millpond_snapshot::{DataSet, Progress, RowSource, SnapshotInfo, Stage};
use millpond_ufs::object_call::Versioning;
use serde::Serialize;

pub(crate) use self::cluster::snapshot_of_path;
pub(crate) use self::diff::Differences;
use crate::connect::{ClusterArgs, classify_ufs_error, ufs_context};
use crate::namespace_paths::PathResolver;
use crate::options::{option_map, parse_option};
use crate::output::{self, PrintArgs, human, printable};

/// Fix the files of a data set, so that every host reads the same ones on every day
///
/// A snapshot is a list of files with their versions. It copies no data, and is kept as one object
/// beside the files. Mount it with --option snapshot=NAME.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    Create(CreateArgs),
    /// List the snapshots of a data set
    #[command(after_help = "Examples:
  millpond snapshot ls /train
  millpond snapshot ls s3://bucket/train")]
    Ls(DataSetArgs),
    Diff(diff::DiffArgs),
    Verify(verify::VerifyArgs),
    Rm(RemoveArgs),
}

/// Remove a snapshot
///
/// The files stay. The command refuses a snapshot that the cluster has mounted. Mounts without a
/// cluster, and those of other clusters, begin to fail.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  millpond snapshot rm /train v1")]
struct RemoveArgs {
    #[command(flatten)]
    snapshot: NamedArgs,
    /// Remove it without asking whether the cluster has it mounted
    #[arg(long)]
    force: bool,
}

/// Make a snapshot of the files that a data set has now, or of those in a list
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond snapshot create /train v1
  millpond snapshot create s3://bucket/train cats --from-csv cats.csv
  millpond snapshot create s3://bucket/train v1 --inventory s3://reports/bucket/all/2026-11-01T01-00Z/manifest.json
  millpond snapshot create s3://public/train v1 --option snapshots=s3://mine/train")]
struct CreateArgs {
    #[command(flatten)]
    snapshot: NamedArgs,
    /// Take the files from a list: one path on each line, or CSV with the header path,size,etag
    #[arg(long, value_name = "FILE")]
    from_csv: Option<PathBuf>,
    /// Take the files from an S3 Inventory: the URI or path of its manifest.json
    #[arg(long, value_name = "MANIFEST", conflicts_with = "from_csv")]
    inventory: Option<String>,
}

/// The arguments that name a data set.
#[derive(Debug, clap::Args)]
struct DataSetArgs {
    /// The data set: a path in the cluster such as /train, or s3://bucket/prefix, gs://… or az://…
    #[arg(value_name = "PATH|URI")]
    place: String,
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

/// Runs `millpond snapshot`.
pub(crate) async fn run(args: SnapshotArgs) -> anyhow::Result<()> {
    let cluster = &args.cluster;
    match args.command {
        SnapshotCommand::Create(args) => {
            let work = async |opened: &DataSet, _: &ClusterArgs| create(opened, &args).await;
            args.snapshot.data_set.run(cluster, work).await
        }
        SnapshotCommand::Ls(args) => {
            let work = async |opened: &DataSet, _: &ClusterArgs| list(opened, args.output).await;
            args.run(cluster, work).await
        }
        SnapshotCommand::Diff(args) => diff::run(&args, cluster).await,
        SnapshotCommand::Verify(args) => verify::run(&args, cluster).await,
        SnapshotCommand::Rm(RemoveArgs { snapshot, force }) => {
            let NamedArgs { data_set, name } = &snapshot;
            let work = async |opened: &DataSet, cluster: &ClusterArgs| {
                if !force {
                    cluster::check_unmounted(opened, name, cluster).await?;
                }
                opened.remove(name).await.map_err(classify_ufs_error)
            };
            data_set.run(cluster, work).await?;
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

async fn create(opened: &DataSet, args: &CreateArgs) -> anyhow::Result<()> {
    let NamedArgs { data_set, name } = &args.snapshot;
    let source = match (args.from_csv.clone(), args.inventory.clone()) {
        (Some(file), _) => RowSource::Csv(file),
        (None, Some(manifest)) => RowSource::Inventory(manifest),
        (None, None) => RowSource::Listing,
    };
    opened.check_new_name(name).await?;
    let versioning = opened.versioning().await?;
    const LOSS: &str = "a file that is replaced or deleted fails with ESTALE once no cache has it";
    output::notice(match versioning {
        Some(Versioning::Enabled) => {
            "the bucket keeps versions: replaced and deleted files stay readable".into()
        }
        Some(Versioning::Suspended) => format!(
            "warning: the bucket keeps no versions of some or all of these files, since its \
             versioning is suspended or excludes a prefix: {LOSS}"
        ),
        Some(Versioning::Off) => format!("warning: the bucket keeps no versions to read: {LOSS}"),
        None => format!("warning: the credentials may not ask for versioning; without it, {LOSS}"),
    });
    let (progress, bar) = show_progress()?;
    let keeps_versions = versioning == Some(Versioning::Enabled);
    let created = opened
        .create(name, &source, keeps_versions, &progress)
        .await?;
    bar.finish_and_clear();
    if let Some(time) = created.inventory_time {
        let minutes = time.elapsed().unwrap_or_default().as_secs() / 60;
        output::notice(format!(
            "the inventory is {} old: the snapshot lacks later changes, and files outside the \
             inventory's filter; `millpond snapshot diff` names them",
            humantime::format_duration(Duration::from_mins(minutes))
        ));
    }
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

async fn list(opened: &DataSet, format: PrintArgs) -> anyhow::Result<()> {
    let listed = opened.list().await?.into_iter();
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
        let text = "no snapshots; make one with `millpond snapshot create PATH NAME`";
        return format.print(&rows, text);
    }
    for error in rows.iter().filter_map(|row| row.error.as_ref()) {
        output::notice(format!("warning: {}", printable(error)));
    }
    let header = ["name", "id", ">files", ">size", "created", "source"];
    format.print_rows(rows, header, |row| {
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
            (Stage::Reading, rows) => write!(text, "tried {} files", HumanCount(rows)),
            (Stage::Uploading, _) => write!(text, "storing the snapshot"),
        };
    };
    let style = ProgressStyle::with_template("{spinner} {elapsed} {stage}")?;
    let bar = ProgressBar::new_spinner().with_style(style.with_key("stage", describe));
    bar.enable_steady_tick(Duration::from_millis(200));
    Ok((progress, bar))
}

impl DataSetArgs {
    /// Runs `work` on the data set, with the flags for its cluster.
    async fn run<T>(
        &self,
        cluster: &ClusterArgs,
        work: impl AsyncFnOnce(&DataSet, &ClusterArgs) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let options = option_map(self.options.clone())?;
        if !self.place.starts_with(['/', '.']) {
            let opened = DataSet::open(&self.place, &options, ufs_context()).await;
            return Box::pin(work(&opened.map_err(classify_ufs_error)?, cluster)).await;
        }
        let mut resolver = PathResolver::default();
        let path = resolver.resolve(self.place.as_ref())?;
        let cluster = resolver.cluster(cluster);
        let session = Box::pin(cluster.file_system()).await?;
        let in_session = async |fs: &millpond_client::FileSystem| {
            work(&cluster::open(fs, &path, options).await?, &cluster).await
        };
        Box::pin(session.run(in_session)).await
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
