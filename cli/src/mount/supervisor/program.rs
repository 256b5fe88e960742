//! The program that the processes of a mount run.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use millpond_fuse::takeover;
use millpond_process::UsageError;
use rustix::fs::{Mode, OFlags};

use crate::mount::background::MountProcessRole;

/// An executable file, held open. It can be started again after a package manager has replaced or removed it.
#[derive(Debug)]
pub(in crate::mount) struct Program {
    file: File,
    path: PathBuf,
}

impl Program {
    /// Returns the program of this process.
    pub(in crate::mount) fn own() -> anyhow::Result<Self> {
        let failed = "cannot find the millpond program itself";
        let file = open_path(Path::new("/proc/self/exe")).context(failed)?;
        Ok(Self::new(file, std::env::current_exe().context(failed)?))
    }

    /// Opens the program at `path`.
    pub(in crate::mount) fn open(path: &Path) -> anyhow::Result<Self> {
        let opened = path
            .canonicalize()
            .and_then(|path| Ok(Self::new(open_path(&path)?, path)));
        Ok(opened.map_err(|error| {
            UsageError(format!("cannot use --program {}: {error}", path.display()))
        })?)
    }

    /// Returns the program `file`, which was opened at `path`, possibly in another container.
    pub(super) fn new(file: OwnedFd, path: PathBuf) -> Self {
        let file = file.into();
        Self { file, path }
    }

    /// Returns the path at which the program was opened.
    pub(in crate::mount) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a command that starts the program.
    pub(super) fn command(&self) -> Command {
        let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
        // The path is preferred, because `ps` and `top` name a process after it.
        if self.path.metadata().map(identity).ok() == self.file.metadata().map(identity).ok() {
            return Command::new(&self.path);
        }
        let mut command = Command::new(format!("/proc/self/fd/{}", self.file.as_raw_fd()));
        command.arg0(&self.path);
        command
    }

    /// Checks that the program runs, and could take over the mount with the number `device`.
    pub(super) async fn check(&self, device: Option<(u32, u32)>) -> anyhow::Result<()> {
        let (path, on) = (self.path.display(), self.file.metadata()?.dev());
        ensure!(
            device != Some((rustix::fs::major(on), rustix::fs::minor(on))),
            "{path} is on the mount itself, and could not be read while no process serves it; copy it elsewhere"
        );
        let output = self.run(["takeover-format".into()].into()).await?;
        match String::from_utf8_lossy(&output.stdout)
            .trim()
            .parse::<u32>()
        {
            Ok(takeover::FORMAT) => {}
            Ok(other) => bail!(
                "the mount has saved its state in format {}, and {path} reads format {other}; unmount it and mount it \
                 again",
                takeover::FORMAT
            ),
            Err(_) => bail!("{path} is not a millpond program that can take a mount over"),
        }
        // Settings that were changed by mistake would stop the old program too, so there would be no way back.
        let output = self.run(MountProcessRole::StartCheck.arguments()).await?;
        let said = String::from_utf8_lossy(&output.stderr);
        let said = said.trim().trim_start_matches("error: ");
        ensure!(
            output.status.success(),
            "{path} cannot start with the mount's settings: {said:.2000}"
        );
        Ok(())
    }

    /// Runs the program with `arguments` to its end.
    async fn run(&self, arguments: Vec<OsString>) -> anyhow::Result<Output> {
        let path = self.path.display();
        let mut command = tokio::process::Command::from(self.command());
        command
            .args(arguments)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output = tokio::time::timeout(CHECK_LIMIT, command.output()).await;
        let output = output
            .with_context(|| format!("{path} has not passed its check within {CHECK_LIMIT:?}"))?;
        output.with_context(|| format!("cannot run {path}"))
    }
}

impl AsFd for Program {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Opens the file at `path`, which needs no right to read it.
fn open_path(path: &Path) -> std::io::Result<OwnedFd> {
    Ok(rustix::fs::open(
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

/// Time in which a program has to pass each check.
const CHECK_LIMIT: Duration = Duration::from_secs(20);
