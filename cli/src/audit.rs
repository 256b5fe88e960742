//! The `millpond audit` command: lists the latest changes of the cluster, with their time, author and resulting epoch.

use millpond_proto::clock::from_unix_ms;
use millpond_proto::wire::pb;
use serde::Serialize;

use crate::connect::ClusterArgs;
use crate::output::PrintArgs;

/// Show the audit log: recent changes of cluster mounts, nodes, tokens and coordinators
///
/// The cluster keeps the last 1,000 changes. The leading coordinator also writes each change to its
/// own log, with the log target `audit`. Run the command on a coordinator's host, or with an
/// operator token.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond audit
  millpond audit --last 0 --json")]
pub(crate) struct AuditArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Number of changes to show; 0 for all
    #[arg(long, short = 'n', value_name = "N", default_value_t = 30)]
    last: u32,
    #[command(flatten)]
    output: PrintArgs,
}

/// A change, as it is printed.
#[derive(Debug, Serialize)]
pub(crate) struct ChangeRow {
    at: String,
    by: String,
    what: String,
    /// Epoch after the change.
    epoch: u64,
}

/// Runs `millpond audit`.
pub(crate) async fn run(args: AuditArgs) -> anyhow::Result<()> {
    let changes = args.cluster.control()?.audit(args.last).await?;
    let rows: Vec<_> = changes.into_iter().map(ChangeRow::from).collect();
    let header = ["when", "who", "what", ">epoch"];
    let cells = |row: ChangeRow| [row.at, row.by, row.what, row.epoch.to_string()];
    args.output.print_rows(rows, header, cells)
}

impl From<pb::Change> for ChangeRow {
    fn from(change: pb::Change) -> Self {
        Self {
            at: humantime::format_rfc3339_seconds(from_unix_ms(change.at_ms)).to_string(),
            by: change.by,
            what: change.what,
            epoch: change.epoch,
        }
    }
}
