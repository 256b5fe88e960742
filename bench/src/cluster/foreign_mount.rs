//! A mount by the program of another product.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::{is_mounted, log_tail, unmount_lazily, wait_for};

/// Time limit for a mount to be ready.
const READY: Duration = Duration::from_secs(60);
/// Time limit for the program to end after its directory was unmounted.
const ENDS: Duration = Duration::from_secs(20);

/// A mount, and the program that serves it. It is unmounted when dropped, and the program ends.
#[derive(Debug)]
pub(crate) struct ForeignMount {
    program: Child,
    dir: PathBuf,
}

impl ForeignMount {
    /// Runs `command`, which must mount something at `dir` and stay in the foreground. Its output goes to the file
    /// `log`. The mount answers when this returns.
    ///
    /// # Errors
    /// If the program ends first or takes longer than a minute. The error contains the end of the log.
    pub(crate) fn start(mut command: Command, dir: &Path, log: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let name = command.get_program().to_string_lossy().into_owned();
        let output = File::create(log)?;
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            // Some products start further processes. The group has them all. Ctrl-C does not reach it, so that they end
            // in order, after the program that reads from the mount.
            .process_group(0);
        let program = command
            .spawn()
            .with_context(|| format!("cannot run {name}"))?;
        let mut mount = Self {
            program,
            dir: dir.to_owned(),
        };
        mount
            .wait_ready()
            .with_context(|| format!("{name} did not mount{}", log_tail(&name, log)))?;
        Ok(mount)
    }

    /// Waits until the mount answers.
    fn wait_ready(&mut self) -> Result<()> {
        wait_for(READY, || match self.program.try_wait() {
            // The directory itself answers before something is mounted there.
            Ok(None) => (is_mounted(&self.dir) && self.dir.metadata().is_ok()).then_some(Ok(())),
            Ok(Some(status)) => Some(Err(anyhow!("it ended: {status}"))),
            Err(error) => Some(Err(error.into())),
        })?
    }

    /// Returns the mount point.
    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }
}

impl Drop for ForeignMount {
    fn drop(&mut self) {
        // The programs write what they still have and end when their directory is unmounted.
        unmount_lazily(&self.dir);
        let ended = wait_for(ENDS, || self.program.try_wait().transpose());
        if ended.is_err() {
            tracing::warn!(dir = %self.dir.display(), "killing a program that outlives its mount");
        }
        // The group may have processes that outlive the first one. Without any, this has no effect.
        let _ = killpg(
            Pid::from_raw(self.program.id().cast_signed()),
            Signal::SIGKILL,
        );
        let _ = self.program.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ids of all processes in the process group `group`.
    fn group_members(group: u32) -> Vec<u32> {
        let Ok(processes) = fs::read_dir("/proc") else {
            return Vec::new();
        };
        let ids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        ids.filter(|pid: &u32| {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
            stat.is_ok_and(|stat| group_of(&stat) == Some(group))
        })
        .collect()
    }

    /// Returns the process group from the content of `/proc/PID/stat`, or `None` if the process has ended.
    fn group_of(stat: &str) -> Option<u32> {
        // State, parent and group follow the name, which may itself contain spaces and parentheses.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        // An ended process stays in this state until its parent has waited for it.
        fields.next().filter(|state| *state != "Z")?;
        fields.nth(1)?.parse().ok()
    }

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn a_program_that_ends_without_a_mount_is_an_error_with_its_output() {
        let dir = tempfile::tempdir().unwrap();
        let (mnt, log) = (dir.path().join("mnt"), dir.path().join("log"));
        let started = ForeignMount::start(shell("echo no bucket >&2; exit 3"), &mnt, &log);
        let error = format!("{:#}", started.unwrap_err());
        assert!(
            error.contains("no bucket") && error.contains("exit status: 3"),
            "{error}"
        );
    }

    #[test]
    fn all_processes_of_a_program_are_found_and_end_with_it() {
        let mut command = shell("sleep 60 & echo; exec sleep 60");
        let mut program = command
            .process_group(0)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // The line comes when both processes exist.
        let mut line = [0];
        std::io::Read::read_exact(program.stdout.as_mut().unwrap(), &mut line).unwrap();
        let group = program.id();
        assert_eq!(group_members(group).len(), 2);
        // The program never mounts anything, so it has to be killed.
        killpg(Pid::from_raw(group.cast_signed()), Signal::SIGTERM).unwrap();
        program.wait().unwrap();
        wait_for(ENDS, || group_members(group).is_empty().then_some(())).unwrap();
        assert_eq!(group_of("7 (a) b (c)) S 1 42 7 0"), Some(42));
        assert_eq!(group_of("7 (a) Z 1 42 7 0"), None);
    }
}
