//! The `--background` flag: a mount that outlives the command that started it.
//!
//! Two processes go on in a session of their own: a supervisor, and the mount itself.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::terminate::terminate;

/// Starts the supervisor of the mount at `dir`, and returns when the mount is up.
///
/// The log of both processes goes to `mount.log` in `state_dir`.
///
/// # Errors
/// If the mount cannot be started, this process ends with the output and exit code that a mount in the foreground would
/// have had.
pub(super) async fn start(dir: &Path, state_dir: &Path) -> anyhow::Result<()> {
    // The terminal that reads stderr may be closed while the mount runs on, so the log needs a file.
    let (mut log, log_path) = open_log(state_dir)?;
    // The log may contain messages of earlier mounts, which must not be repeated.
    let begin = log.seek(SeekFrom::End(0)).context("cannot use the log")?;
    let program = std::env::current_exe().context("cannot find the millpond program itself")?;
    let mut child = Command::new(program)
        .args(MountProcessRole::Supervisor.arguments())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log.try_clone().context("cannot use the log")?)
        .spawn()
        .context("cannot start the background process")?;
    let stdout = child.stdout.take().context("the child has no stdout")?;
    let mut lines = BufReader::new(stdout).lines();
    let ready = tokio::select! {
        line = lines.next_line() => line.context("cannot read from the background process")?,
        () = millpond_process::shutdown::signal() => {
            terminate(&child);
            let _ = tokio::time::timeout(STOP_TIMEOUT, child.wait()).await;
            bail!("interrupted; the background process was stopped");
        }
    };
    if let Some(line) = ready {
        let mut out = std::io::stdout().lock();
        writeln!(out, "{line}")?;
        out.flush()?;
        tracing::info!(log = %log_path.display(), "the mount is running in the background");
        return Ok(());
    }
    let status = child.wait().await.context("lost the background process")?;
    let said = log_since(&mut log, begin).unwrap_or_default();
    // Repeats what the mount printed, and ends with its exit code, as if it had run in the foreground.
    let mut err = std::io::stderr().lock();
    let _ = err.write_all(said.as_bytes());
    match status.code() {
        // Nothing was mounted, so this must be reported as a failure even if the process ended with code 0.
        Some(code) if !said.is_empty() => std::process::exit(code.max(1)),
        _ => bail!(
            "the background process ended ({status}) before {} was mounted; see {}",
            dir.display(),
            log_path.display()
        ),
    }
}

/// Moves this process into a session of its own, so that closing the terminal does not end the mount.
///
/// Call it once the mount is up.
pub(super) fn start_own_session() {
    // Before that, an automount lets only the process group through in which systemd started `mount`. All others wait
    // for the mount, and a new session is a new process group.
    if let Err(error) = rustix::process::setsid() {
        tracing::debug!(%error, "already the leader of a session");
    }
}

/// Opens `mount.log` in `state_dir` for appending and returns it with its path. Creates the directory if needed.
fn open_log(state_dir: &Path) -> anyhow::Result<(File, PathBuf)> {
    std::fs::create_dir_all(state_dir)
        .with_context(|| format!("cannot create the state directory {}", state_dir.display()))?;
    let path = state_dir.join("mount.log");
    let log = OpenOptions::new()
        .create(true)
        // This process and those that write to the log share one file position. Only in append mode can it seek without
        // moving their next line.
        .append(true)
        .read(true)
        // It has the names of files.
        .mode(0o600)
        .open(&path)
        .with_context(|| format!("cannot open the log {}", path.display()))?;
    let _ = millpond_disk::make_private(&path);
    Ok((log, path))
}

/// The part that a process plays in a supervised mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MountProcessRole {
    /// Starts the mount process, and starts another if it dies.
    Supervisor,
    /// Mounts for the first time.
    Mount,
    /// Follows a process that has ended: takes its mount over, or mounts in its place.
    Replacement,
    /// Continues as the supervisor, in another program.
    UpgradedSupervisor,
    /// Checks that a replacement could start, and ends.
    StartCheck,
}

impl MountProcessRole {
    /// Returns the arguments of this process, changed for a process in this role.
    pub(super) fn arguments(self) -> Vec<OsString> {
        arguments_for(self, std::env::args_os().skip(1))
    }
}

/// Returns the command line `given` with the flag that gives a process the role `role`.
fn arguments_for(role: MountProcessRole, given: impl Iterator<Item = OsString>) -> Vec<OsString> {
    // The roles form a chain: each process starts the next one with its own arguments, so only one flag changes.
    let mut arguments = Vec::new();
    for argument in given.filter(|argument| argument != "--continued") {
        let supervises = argument == "--detached" || argument == "--supervise";
        match role {
            MountProcessRole::Supervisor if argument == "--background" => {
                arguments.push("--detached".into())
            }
            MountProcessRole::Mount if supervises => arguments.push("--supervised".into()),
            MountProcessRole::Replacement if supervises => {
                arguments.push("--supervised-again".into())
            }
            MountProcessRole::StartCheck if supervises => arguments.push("--check-start".into()),
            MountProcessRole::UpgradedSupervisor if supervises => {
                arguments.extend([argument, "--continued".into()])
            }
            _ => arguments.push(argument),
        }
    }
    arguments
}

/// Time that an interrupted start has to unmount and end.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns what was written to `log` from the offset `begin` on, at most the last 64 KiB.
fn log_since(log: &mut File, begin: u64) -> std::io::Result<String> {
    let end = log.seek(SeekFrom::End(0))?;
    log.seek(SeekFrom::Start(begin.max(end.saturating_sub(64 << 10))))?;
    let mut said = Vec::new();
    log.read_to_end(&mut said)?;
    Ok(String::from_utf8_lossy(&said).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_process_gets_the_flags_of_the_one_before() {
        let given = ["mount", "s3://b", "/m", "--background", "--uid", "7"];
        let given = given.into_iter().map(OsString::from);
        let supervisor = arguments_for(MountProcessRole::Supervisor, given);
        assert_eq!(
            supervisor,
            ["mount", "s3://b", "/m", "--detached", "--uid", "7"]
        );
        assert_eq!(
            arguments_for(MountProcessRole::Mount, supervisor.into_iter()),
            ["mount", "s3://b", "/m", "--supervised", "--uid", "7"]
        );
    }
}
