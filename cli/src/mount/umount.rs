//! The `millpond umount` command.

use std::path::{Path, PathBuf};
use std::time::Duration;

use millpond_fuse::unmount::{Force, UnmountError, find_ours, unmount};

use super::ending::{EndWaiter, let_closes_arrive};

/// Unmount a directory that millpond mounted
///
/// If the mount is in use, the command tries again for two seconds. After the unmount, it waits for
/// the mount's last uploads, and fails if a written file is not stored. For a formatted volume, it
/// also waits for the last backup of the volume's database. With --lazy or --force it does not wait.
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
    // Programs such as `df` and `millpond doctor` briefly use every mount of a host.
    let mut retries = 0;
    loop {
        let dir = args.dir.clone();
        // The system call may block until the mount's process has answered.
        let result = tokio::task::spawn_blocking(move || unmount_and_wait(&dir, force)).await?;
        let error = result.as_ref().err().and_then(anyhow::Error::downcast_ref);
        if !matches!(error, Some(UnmountError::Busy { .. })) || retries == BUSY_RETRIES {
            return result;
        }
        if retries == 0 {
            crate::output::notice("the mount is in use; trying again");
        }
        retries += 1;
        tokio::time::sleep(BUSY_RETRY_DELAY).await;
    }
}

/// Unmounts `dir`. After a clean unmount, waits for the last work of the mount.
fn unmount_and_wait(dir: &Path, force: Force) -> anyhow::Result<()> {
    let (_, mount) = find_ours(dir)?;
    let waiter = (force == Force::Clean).then(|| EndWaiter::connect(&mount));
    let Some(waiter) = waiter.flatten() else {
        return Ok(unmount(dir, force)?);
    };
    let_closes_arrive(&mount.mount_point);
    unmount(dir, force)?;
    waiter.wait()
}

/// Number of times that the unmount of a mount in use is tried again.
const BUSY_RETRIES: u32 = 20;

/// Pause before each of these attempts.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(100);
