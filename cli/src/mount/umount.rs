//! The `millpond umount` command.

use std::path::{Path, PathBuf};
use std::time::Duration;

use millpond_fuse::unmount::{Force, UnmountError, find_ours, unmount};

use super::ending::EndWaiter;

/// Unmount a directory that millpond mounted
///
/// If the mount is in use, the command tries again for two seconds. After the unmount, the mount's
/// process exits by itself. For a formatted volume, the command waits for the mount's last backup
/// of the volume's database.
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
        unmount_when_unused(&args.dir, force)?;
        Ok(waiter.flatten().map_or(Ok(()), EndWaiter::wait)?)
    });
    unmounted.await?
}

/// Unmounts `dir`, and waits a moment if it is in use. Programs such as `df` and `millpond doctor`
/// briefly use every mount of a host.
#[allow(
    clippy::disallowed_methods,
    reason = "the kernel has no event for a mount's last user"
)]
fn unmount_when_unused(dir: &Path, force: Force) -> Result<(), UnmountError> {
    for attempt in 0..BUSY_RETRIES {
        match unmount(dir, force) {
            Err(UnmountError::Busy { .. }) => {}
            result => return result,
        }
        if attempt == 0 {
            crate::output::notice("the mount is in use; trying again");
        }
        std::thread::sleep(BUSY_RETRY_DELAY);
    }
    unmount(dir, force)
}

/// Number of times that the unmount of a mount in use is tried again.
const BUSY_RETRIES: u32 = 20;

/// Pause before each of these attempts.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(100);
