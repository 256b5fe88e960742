//! The `millpond locks` command: file locks that hold for the whole cluster.

use millpond_net::control::LockInfo;
use millpond_proto::{LockFamily, LockKind, LockRange};
use serde::Serialize;

use crate::connect::ClusterArgs;
use crate::output::PrintArgs;

/// List file locks that the coordinators keep
///
/// The list includes requests that wait for a lock. If a program dies, its mount releases its locks
/// at once. If a mount dies, its locks are released after the coordinator's --lock-lease, 10 s by
/// default.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond locks
  millpond locks --json")]
pub(crate) struct LocksArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// A lock, as it is printed.
#[derive(Debug, Serialize)]
struct LockRow {
    path: String,
    /// `flock` or `fcntl`.
    family: LockFamily,
    /// `shared` or `exclusive`.
    kind: LockKind,
    /// First locked byte.
    first: u64,
    /// Last locked byte. `None` if the lock extends to any end of the file.
    last: Option<u64>,
    /// Name of the mount.
    client: String,
    /// Process ID on the mount's host.
    pid: u32,
    /// True if the lock is requested, but not granted yet.
    waits: bool,
}

/// Runs `millpond locks`.
pub(crate) async fn run(args: LocksArgs) -> anyhow::Result<()> {
    let locks = args.cluster.control()?.locks().await?;
    let mut rows: Vec<_> = locks.into_iter().map(LockRow::from).collect();
    // The sort is stable: waiting requests keep the order in which they will be granted.
    rows.sort_by(|a, b| (&a.path, a.waits).cmp(&(&b.path, b.waits)));
    let header = ["path", "lock", "bytes", "state", "mount", ">process"];
    args.output.print_rows(rows, header, |row| row.cells())
}

impl LockRow {
    /// Returns the table cells of the lock.
    fn cells(&self) -> [String; 6] {
        let family = match self.family {
            LockFamily::Flock => "flock",
            LockFamily::Fcntl => "fcntl",
        };
        let kind = match self.kind {
            LockKind::Shared => "shared",
            LockKind::Exclusive => "exclusive",
        };
        let bytes = match (self.first, self.last) {
            (0, None) => "all".to_owned(),
            (first, None) => format!("{first}-"),
            (first, Some(last)) => format!("{first}-{last}"),
        };
        [
            self.path.clone(),
            format!("{family} {kind}"),
            bytes,
            if self.waits { "waits" } else { "held" }.to_owned(),
            self.client.clone(),
            self.pid.to_string(),
        ]
    }
}

impl From<LockInfo> for LockRow {
    fn from(info: LockInfo) -> Self {
        let lock = info.lock;
        Self {
            path: lock.path,
            family: lock.family,
            kind: lock.kind,
            first: lock.range.first,
            last: (lock.range.last < LockRange::WHOLE.last).then_some(lock.range.last),
            client: info.client,
            pid: lock.pid,
            waits: info.waits,
        }
    }
}
