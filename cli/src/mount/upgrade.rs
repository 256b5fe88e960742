//! The `millpond upgrade` command.

use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow, ensure};
use millpond_fuse::mountinfo::MountEntry;
use millpond_fuse::{takeover, unmount};

use super::link::{Link, UpgradeAnswer, UpgradeRequest};
use super::supervisor::Program;

/// Upgrade a running mount to another version of millpond, without unmounting it
///
/// Programs keep their open files, and their calls wait for a moment. The new version reads the
/// mount's configuration file again. If it cannot start, the old version keeps running. The mount
/// must have been started with --background, --supervise or mount(8).
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct UpgradeArgs {
    /// Mount point
    #[arg(value_name = "DIR")]
    dir: PathBuf,

    /// Path of the new millpond binary [default: the one that runs this command]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

const EXAMPLES: &str = "\
Examples:
  After a new release was installed:
    millpond upgrade /mnt/data
  Go back to an earlier one:
    millpond upgrade /mnt/data --program /opt/millpond-0.9.0/bin/millpond";

/// Runs `millpond upgrade`.
pub(crate) async fn run_upgrade(args: UpgradeArgs) -> anyhow::Result<()> {
    let (dir, mount) = unmount::find_ours(&args.dir)?;
    let program = match &args.program {
        Some(path) => Program::open(path)?,
        None => Program::own()?,
    };
    let answer = ask(&mount, &program).await;
    let process = answer.with_context(|| format!("cannot upgrade {}", dir.display()))?;
    let (dir, program) = (dir.display(), program.path().display());
    writeln!(
        io::stdout(),
        "{dir} is now served by {program} (process {process})"
    )?;
    Ok(())
}

/// Asks the supervisor of `mount` to change to `program`. Returns the new process.
async fn ask(mount: &MountEntry, program: &Program) -> anyhow::Result<u32> {
    let link = Link::to_supervisor(mount.device).map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => anyhow!(
            "it has no supervisor that this command can reach; run the command in the mount's container, or \
             unmount it and mount it again with --background or --supervise"
        ),
        _ => anyhow!(error).context("cannot reach its supervisor"),
    })?;
    // Any user could have taken the address before the supervisor, and would then report a success.
    let user = link.peer_user()?;
    ensure!(
        user == 0 || Some(user) == mount.owner,
        "a process of the user {user} answers in place of its supervisor"
    );
    let path = program.path().into();
    // If this fails, the supervisor has refused the caller, and its answer says so.
    let _ = link
        .send(&UpgradeRequest { path }, &[program.as_fd()])
        .await;
    let answer = link.receive::<UpgradeAnswer>().await;
    let (answer, _) = answer.context("its supervisor has ended; see the mount's log")?;
    answer.map_err(|why| anyhow!(why))
}

/// Prints the version of the state that this program can take over.
pub(crate) fn print_takeover_format() -> anyhow::Result<()> {
    Ok(writeln!(io::stdout(), "{}", takeover::FORMAT)?)
}
