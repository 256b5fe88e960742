//! The `millpond fs stat` command.

use crate::output::printable;
use millpond_client::{Attr, FileKind};
use millpond_proto::ErrorKind;
use serde::Serialize;

use super::entry::FileRow;
use crate::connect::{ClusterArgs, StoreUriArgs};
use crate::output::{self, PrintArgs, human};

/// Show the attributes of a file or directory
///
/// Includes its version and the object in the store that holds it.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs stat /data/a.bin
  millpond fs stat /a.bin --uri file:///srv/data -o json")]
pub(crate) struct StatArgs {
    /// File or directory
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
    let (session, mut paths) = args.target.open_paths(cluster, texts).await?;
    let path = paths.pop().unwrap_or_default();
    let attr = session.fs().stat(&path).await;
    let target = match &attr {
        Ok(attr) if attr.kind == FileKind::Symlink => Some(session.fs().read_link(&path).await),
        _ => None,
    };
    session.close().await;
    let target = match target {
        // A link may point to a place that this client may not see. Its own attributes can still be shown.
        Some(Err(error)) if error.kind() == ErrorKind::Denied => None,
        target => target.transpose()?,
    };
    let report = StatReport::new(path, &attr?, target);
    if args.output.is_json() {
        return output::json(&report);
    }
    report.print()
}

impl StatReport {
    /// Converts the attributes of `path`.
    fn new(path: String, attr: &Attr, link_target: Option<String>) -> Self {
        Self {
            row: FileRow::new(path, attr),
            version: attr.version.as_ref().map(ToString::to_string),
            file_id: attr.file_id.map(|id| id.to_string()),
            ufs: attr.ufs_uri.to_string(),
            link_target,
        }
    }

    /// Prints the attributes as text.
    fn print(&self) -> anyhow::Result<()> {
        let row = &self.row;
        let kind = match row.kind {
            FileKind::Symlink => "symbolic link".to_owned(),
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
