//! The `millpond format` command.

use millpond_process::UsageError;

use crate::erasure::{self, ErasureFormatFlags};
use crate::options::StoreArgs;
use crate::volume::{self, VolumeFormatFlags};

/// Create a volume (a POSIX file system in a store), or an erasure-coded store
///
/// With ec://NAME, the command creates an object store on several disks of this host. It survives
/// the loss of as many disks as --parity says.
///
/// Any other URI must name an empty bucket, prefix or directory. It becomes a volume: a complete
/// POSIX file system. The volume's metadata is kept in SQLite or PostgreSQL, and its file contents
/// in the store. The options encryption and compression cannot be changed later.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond format ec://pond --disks /mnt/d1,/mnt/d2,/mnt/d3 --parity 1
  millpond format s3://bucket/vol
  millpond format s3://bucket/shared --database postgres://pond@db/shared
  millpond format /srv/vol --option compression=zstd")]
pub(crate) struct FormatArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    volume: VolumeFormatFlags,
    #[command(flatten)]
    erasure: ErasureFormatFlags,
}

/// Runs `millpond format`.
pub(crate) async fn run(args: FormatArgs) -> anyhow::Result<()> {
    if erasure::is_whole_store(&args.store.uri) {
        anyhow::ensure!(
            args.volume == VolumeFormatFlags::default(),
            UsageError::new("the flags of a volume need a path in the store, as in ec://NAME/vol")
        );
        return erasure::format(&args.store, &args.erasure).await;
    }
    erasure::refuse_flags(&args.erasure)?;
    volume::format(&args.store, args.volume).await
}
