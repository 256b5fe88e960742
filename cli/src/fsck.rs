//! The `millpond fsck` command.

use millpond_volume::CheckOptions;

use crate::erasure::{self, ErasureFsckFlags};
use crate::options::StoreArgs;
use crate::volume;

/// Check a volume or an erasure-coded store, and repair it
///
/// You can run this while the volume or store is in use. The exit code is 1 if a problem remains.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fsck ec://pond --repair
  millpond fsck ec://pond --repair --replace /mnt/d3
  millpond fsck volume+s3://bucket/vol
  millpond fsck volume+file:///srv/vol --read-data --repair")]
pub(crate) struct FsckArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Also read all blocks of a volume, and verify their checksums
    #[arg(long)]
    read_data: bool,
    /// Repair the problems that can be repaired without deleting data
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    erasure: ErasureFsckFlags,
}

/// Runs `millpond fsck`.
pub(crate) async fn run(args: FsckArgs) -> anyhow::Result<()> {
    if erasure::is_uri(&args.store.uri) {
        return erasure::fsck(&args.store, args.repair, &args.erasure).await;
    }
    erasure::refuse_flags(&args.erasure)?;
    let (read_data, repair) = (args.read_data, args.repair);
    volume::fsck(&args.store, CheckOptions { read_data, repair }).await
}
