//! The `millpond umount` command.

use std::path::PathBuf;

use millpond_fuse::unmount::{Force, find_ours, unmount};

use super::ending::EndWaiter;

/// Unmount a directory that millpond mounted
///
/// The mount's process then exits by itself. For a formatted volume, the command waits for the
/// mount's last backup of the volume's database.
///
/// The command also cleans up a mount whose process has died ("transport endpoint is not
/// connected").
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct UmountArgs {
    /// Mount point
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Detach the mount at once; programs that are using it can continue until they are done
    #[arg(long, conflicts_with = "force")]
    lazy: bool,
    /// Abort requests in progress; programs that use the mount get errors
    #[arg(long)]
    force: bool,
}

const EXAMPLES: &str = "\
Examples:
  millpond umount /mnt/data
  millpond umount --lazy /mnt/data";

/// Runs `millpond umount`.
pub(crate) async fn run_umount(args: UmountArgs) -> anyhow::Result<()> {
    let force = match (args.lazy, args.force) {
        (_, true) => Force::Abort,
        (true, false) => Force::Lazy,
        (false, false) => Force::Clean,
    };
    // The system call may block until the mount's process has answered.
    let unmounted = tokio::task::spawn_blocking(move || {
        let (_, mount) = find_ours(&args.dir)?;
        let waiter = (force == Force::Clean).then(|| EndWaiter::connect(&mount));
        unmount(&args.dir, force)?;
        Ok(waiter.flatten().map_or(Ok(()), EndWaiter::wait)?)
    });
    unmounted.await?
}
