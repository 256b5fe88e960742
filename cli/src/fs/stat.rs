//! The `millpond fs stat` command.

use crate::output::printable;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{EntryKind, FileSystem};
use millpond_proto::ErrorKind;
use serde::Serialize;

use super::entry::FileRow;
use super::glob;
use crate::connect::{ClusterArgs, StoreUriArgs};
use crate::output::{self, PrintArgs, human};

/// Number of paths that are looked up at once.
const PARALLEL_LOOK_UPS: usize = 16;

/// Show the metadata of a file or directory
///
/// The output includes the file's version, and the object in the store that holds it.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs stat /data/a.bin
  millpond fs stat /a.bin --uri file:///srv/data -o json")]
pub(crate) struct StatArgs {
    /// File, directory or quoted pattern; with a pattern, the JSON output is an array
    path: String,
    #[command(flatten)]
    target: StoreUriArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// The attributes of a file, as they are printed.
#[derive(Debug, Serialize)]
struct StatReport {
    #[serde(flatten)]
    row: FileRow,
    version: Option<String>,
    file_id: Option<String>,
    ufs: String,
    link_target: Option<String>,
}

/// Runs `millpond fs stat`.
pub(super) async fn run(args: StatArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let texts = std::slice::from_ref(&args.path);
    let look_up = async |fs: &FileSystem, named: Vec<String>| {
        let paths = stream::iter(glob::expand_all(fs, &named).await?);
        let reports = paths.map(|path| StatReport::of(fs, path));
        let reports: Vec<_> = reports.buffered(PARALLEL_LOOK_UPS).try_collect().await?;
        Ok((reports, named))
    };
    let (reports, named) = args.target.with_paths(cluster, texts, look_up).await?;
    match (&*reports, args.output.is_json()) {
        ([report], true) if named.contains(&report.row.path) => output::json(report),
        (_, true) => output::json(&reports),
        (_, false) => reports.iter().try_for_each(StatReport::print),
    }
}

impl StatReport {
    /// Looks `path` up.
    async fn of(fs: &FileSystem, path: String) -> anyhow::Result<Self> {
        let attr = fs.stat(&path).await?;
        let link_target = match attr.kind {
            EntryKind::Symlink => match fs.read_link(&path).await {
                // A link may point to a place that this client may not see. Its own attributes can still be shown.
                Err(error) if error.kind() == ErrorKind::Denied => None,
                target => Some(target?),
            },
            _ => None,
        };
        Ok(Self {
            row: FileRow::new(path, &attr),
            version: attr.version.as_ref().map(ToString::to_string),
            file_id: attr.file_id.map(|id| id.to_string()),
            ufs: attr.ufs_uri.to_string(),
            link_target,
        })
    }

    /// Prints the attributes as text.
    fn print(&self) -> anyhow::Result<()> {
        let row = &self.row;
        let kind = match row.kind {
            EntryKind::Symlink => "symbolic link".to_owned(),
            kind => kind.to_string(),
        };
        let number = |n: Option<u32>| n.map(|n| n.to_string());
        let lines = [
            ("path", Some(printable(&row.path))),
            ("kind", Some(kind)),
            ("size", Some(format!("{} ({})", row.size, human(row.size)))),
            ("modified", row.mtime.clone()),
            ("mode", row.mode.clone()),
            ("uid", number(row.uid)),
            ("gid", number(row.gid)),
            ("target", self.link_target.as_deref().map(printable)),
            ("version", self.version.clone()),
            ("file id", self.file_id.clone()),
            (
                "object",
                Some(self.ufs.clone()).filter(|uri| !uri.is_empty()),
            ),
        ];
        for (name, value) in lines {
            if let Some(value) = value {
                output::line(format!("{name:<10} {value}"))?;
            }
        }
        Ok(())
    }
}
