//! One process that can be started, observed, stopped, killed and restarted.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use millpond_process::ready;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::environment::drop_inherited_settings;
use crate::wait::wait_for;

/// Number of log lines that a failed test prints.
const LOG_TAIL: usize = 120;

/// A child process that prints a ready line. Killed when dropped.
#[derive(Debug)]
pub struct ManagedProcess {
    name: String,
    child: Child,
    /// Kept for a restart.
    command: Command,
    log: PathBuf,
    /// Length of the log when this process began. Earlier ones of the same name wrote those bytes.
    log_start: usize,
    ready_line: String,
    ready_within: Duration,
}

impl ManagedProcess {
    /// Starts `command` and waits for its ready line. Standard output and standard error are appended to the file
    /// `log`.
    ///
    /// # Errors
    /// If the process ends first, or prints no ready line within `ready_within`. The error contains the end of the log.
    pub fn start(name: &str, command: Command, log: &Path, ready_within: Duration) -> Result<Self> {
        let mut process = Self::spawn(name, command, log)?;
        process.wait_ready(ready_within)?;
        Ok(process)
    }

    /// Does the same as [`start`](Self::start) without waiting for the ready line.
    ///
    /// # Errors
    /// If the program cannot be run.
    pub fn spawn(name: &str, mut command: Command, log: &Path) -> Result<Self> {
        // A restart appends to the log, because a failed test needs what the process before it wrote.
        let file = open_log(log)?;
        let log_start = usize::try_from(file.metadata()?.len())?;
        drop_inherited_settings(&mut command);
        let spawned = command
            // The end of this pipe tells a process of `millpond-bench` that its parent is gone.
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(file)
            .spawn();
        let child =
            spawned.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Self {
            name: name.to_owned(),
            child,
            command,
            log: log.to_owned(),
            log_start,
            ready_line: String::new(),
            ready_within: crate::READY,
        })
    }

    /// Waits for the ready line of a process that was [spawned](Self::spawn).
    ///
    /// # Errors
    /// If the process ends first, or prints no ready line within `within`. The error contains the
    /// end of the log.
    pub fn wait_ready(&mut self, within: Duration) -> Result<()> {
        self.ready_within = within;
        let line = read_ready_line(&mut self.child, Some(open_log(&self.log)?), within);
        self.ready_line =
            line.with_context(|| format!("{} did not start{}", self.name, self.tail()))?;
        Ok(())
    }

    /// Returns the name that the process was started with.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the value of `field` in the ready line.
    ///
    /// # Panics
    /// If the line has no such field.
    pub fn ready_field(&self, field: &str) -> &str {
        ready::field(&self.ready_line, field)
            .unwrap_or_else(|| panic_missing_field(&self.name, field, &self.ready_line))
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Reports whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Returns the content of the log, with the lines of earlier processes.
    pub fn log(&self) -> String {
        self.log_from(0)
    }

    /// Returns the part of the log that was written since the last start.
    pub fn own_log(&self) -> String {
        self.log_from(self.log_start)
    }

    fn log_from(&self, offset: usize) -> String {
        let bytes = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(offset..).unwrap_or_default()).into_owned()
    }

    /// Waits until the process has logged `count` lines with `text`, and returns the last of them.
    ///
    /// # Errors
    /// If it ends first, or takes longer than `within`. The error contains the end of the log.
    pub fn wait_for_log(&mut self, text: &str, count: usize, within: Duration) -> Result<String> {
        let found = wait_for(within, || {
            // Before the read, so that the last lines of a process that ends are seen.
            let has_ended = !self.is_running();
            let log = self.own_log();
            let line = log
                .lines()
                .filter(|line| line.contains(text))
                .nth(count - 1);
            (line.is_some() || has_ended).then(|| line.map(str::to_owned))
        });
        let missing = || format!("{text:?} was not logged {count} times{}", self.tail());
        found.ok().flatten().with_context(missing)
    }

    /// Kills the process with SIGKILL and waits for its end.
    pub fn kill9(&mut self) {
        let _ = self.child.kill();
        // An ended process keeps its ID until its parent has waited for it.
        let _ = self.child.wait();
    }

    /// Suspends the process with SIGSTOP until [`resume`](Self::resume).
    ///
    /// # Errors
    /// If the process has ended.
    pub fn freeze(&self) -> Result<()> {
        self.signal(Signal::SIGSTOP)
    }

    /// Continues a suspended process with SIGCONT.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::SIGCONT)
    }

    /// Sends `signal` to the process.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(self.child.id().cast_signed());
        kill(pid, signal).with_context(|| format!("cannot send {signal} to {}", self.name))
    }

    /// Ends the process with SIGTERM and waits for it. Does nothing if it has ended before, in whatever way.
    ///
    /// # Errors
    /// If it does not end within `within`, or not with exit code 0.
    pub fn stop_if_running(&mut self, within: Duration) -> Result<()> {
        if !self.is_running() {
            return Ok(());
        }
        self.signal(Signal::SIGTERM)?;
        let status = self.wait_exit(within)?;
        ensure!(
            status.success(),
            "{} ended with {status} after SIGTERM{}",
            self.name,
            self.tail()
        );
        Ok(())
    }

    /// Waits for the process to end by itself, and returns its exit status.
    ///
    /// # Errors
    /// If it still runs after `within`.
    pub fn wait_exit(&mut self, within: Duration) -> Result<ExitStatus> {
        let ended = wait_for(within, || self.child.try_wait().transpose());
        let status = ended.with_context(|| format!("{} does not end{}", self.name, self.tail()))?;
        Ok(status?)
    }

    /// Kills the process if it still runs, then starts it again with the same flags, data directory and addresses, and
    /// waits for its ready line. It inherits variables that the first command had removed.
    ///
    /// # Errors
    /// If it does not start.
    pub fn restart(&mut self) -> Result<()> {
        self.kill9();
        let mut args: Vec<OsString> = self.command.get_args().map(Into::into).collect();
        // A port that the system chose is requested again, because others know the process by it.
        for (flag, field) in [("--listen", "listen"), ("--admin", "admin")] {
            if let (Some(at), Some(addr)) = (
                args.iter().position(|arg| arg == flag),
                ready::field(&self.ready_line, field),
            ) {
                args[at + 1] = addr.into();
            }
        }
        let mut command = Command::new(self.command.get_program());
        let variables = self.command.get_envs();
        command
            .args(args)
            .envs(variables.filter_map(|(name, value)| Some((name, value?))));
        *self = Self::start(&self.name, command, &self.log, self.ready_within)?;
        Ok(())
    }

    /// Returns the last lines of the log, for error messages.
    fn tail(&self) -> String {
        log_tail(&self.name, &self.log)
    }
}

impl Drop for ManagedProcess {
    fn drop(&mut self) {
        self.kill9();
    }
}

fn open_log(log: &Path) -> std::io::Result<File> {
    OpenOptions::new().create(true).append(true).open(log)
}

/// Returns the ready line of a `child` that the caller manages itself, and whose standard output
/// is a pipe. It must be the first line.
///
/// # Panics
/// If the process prints something else, ends first, or is not ready [in time](crate::READY). It is
/// killed then.
#[allow(clippy::panic, reason = "only tests use it, and the test cannot go on")]
pub fn ready_line(child: &mut Child) -> String {
    let first = read_ready_line(child, None, crate::READY);
    if !first.as_deref().is_ok_and(is_ready_line) {
        let _ = child.kill();
        panic!("the process did not start: {first:?}");
    }
    first.unwrap_or_default()
}

fn is_ready_line(line: &str) -> bool {
    line.split(' ').next() == Some("ready")
}

/// Returns the ready line of `child` as soon as it is printed, and copies all of its output to
/// `log`. Without a log, returns the first line. Fails if the process ends first or takes longer
/// than `within`.
fn read_ready_line(child: &mut Child, log: Option<File>, within: Duration) -> Result<String> {
    let stdout = child
        .stdout
        .take()
        .context("its output is no unread pipe")?;
    let (found, ready) = mpsc::sync_channel(1);
    // The thread ends with the process, at the end of its standard output.
    std::thread::spawn(move || copy_stdout(stdout, log, &found));
    match ready.recv_timeout(within) {
        Ok(line) => Ok(line),
        Err(mpsc::RecvTimeoutError::Timeout) => bail!("no ready line within {within:?}"),
        Err(mpsc::RecvTimeoutError::Disconnected) => {
            let status = child.wait()?;
            bail!("it ended before it was ready: {status}")
        }
    }
}

/// Reads the output of a process until it ends, for [`read_ready_line`].
fn copy_stdout(stdout: ChildStdout, mut log: Option<File>, found: &mpsc::SyncSender<String>) {
    // Reading goes on after the ready line, because a process blocks when its pipe is full.
    for line in BufReader::new(stdout).lines().map_while(Result::ok) {
        if let Some(log) = &mut log {
            let _ = writeln!(log, "{line}");
        }
        if log.is_none() || is_ready_line(&line) {
            // Further lines find the channel full or closed.
            let _ = found.try_send(line);
        }
    }
}

/// Returns the last lines of the file `log` with a heading that names the process, for error messages.
pub fn log_tail(name: &str, log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<_> = text.lines().collect();
    let shown = &lines[lines.len().saturating_sub(LOG_TAIL)..];
    format!(
        "\n--- log of {name} ({} lines)\n{}\n---",
        lines.len(),
        shown.join("\n")
    )
}

#[allow(clippy::panic, reason = "only tests use it, and the test cannot go on")]
fn panic_missing_field(name: &str, field: &str, ready_line: &str) -> ! {
    panic!("the ready line of {name} has no {field}: {ready_line:?}")
}

/// Returns a command that runs the `program` of another product, without credentials and proxies of the user.
pub fn foreign_command(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy().to_uppercase();
        let is_setting = ["AWS", "RCLONE_", "JFS_"]
            .iter()
            .any(|begin| text.starts_with(begin));
        if is_setting || text.ends_with("_PROXY") {
            command.env_remove(&name);
        }
    }
    // All keys are given, so no program has a reason to ask the metadata service of a cloud.
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

/// Runs `command` to its end, and returns its output and its exit status, whatever that is.
///
/// # Errors
/// If it does not end within `within`. It is killed then.
pub fn run_to_end(mut command: Command, within: Duration) -> Result<Output> {
    drop_inherited_settings(&mut command);
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {command:?}"))?;
    // Both pipes are read all the time: a process that fills one would wait for its reader.
    let stdout = collect_output(child.stdout.take());
    let stderr = collect_output(child.stderr.take());
    let ended = wait_for(within, || child.try_wait().transpose());
    if ended.is_err() {
        let _ = child.kill();
        let _ = child.wait();
    }
    let stdout = stdout.join().unwrap_or_default();
    let stderr = stderr.join().unwrap_or_default();
    let status = ended.with_context(|| {
        let text = String::from_utf8_lossy(&stderr);
        format!("{command:?} did not end within {within:?}; stderr: {text}")
    })??;
    Ok(Output {
        status,
        stdout,
        stderr,
    })
}

/// Starts a thread that reads `pipe` to its end and returns all bytes.
fn collect_output(pipe: Option<impl Read + Send + 'static>) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            let _ = pipe.read_to_end(&mut bytes);
        }
        bytes
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn the_ready_line_is_found_after_others() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let script = "echo hello; echo warn >&2; echo ready listen=1.2.3.4:5 node=node-1; sleep 60";
        let process =
            ManagedProcess::start("x", shell(script), &log, Duration::from_secs(10)).unwrap();
        assert_eq!(process.ready_field("listen"), "1.2.3.4:5");
        assert_eq!(process.ready_field("node"), "node-1");
        assert!(process.log().contains("warn"));
    }

    #[test]
    fn a_process_that_ends_or_stays_silent_is_an_error_with_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let start = |script, limit| ManagedProcess::start("x", shell(script), &log, limit);
        let ended = format!(
            "{:#}",
            start("echo why >&2; exit 3", crate::READY).unwrap_err()
        );
        assert!(
            ended.contains("why") && ended.contains("exit status: 3"),
            "{ended}"
        );
        let silent = format!(
            "{:#}",
            start("exec sleep 60", Duration::from_millis(300)).unwrap_err()
        );
        assert!(silent.contains("no ready line"), "{silent}");
    }

    #[test]
    fn a_restart_keeps_the_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let script = "[ $1 = 0 ] && echo ready listen=7 || echo ready listen=$1; exec sleep 60";
        let mut command = shell(script);
        command.args(["--listen", "0"]);
        let mut process =
            ManagedProcess::start("x", command, &log, Duration::from_secs(10)).unwrap();
        assert_eq!(process.ready_field("listen"), "7");
        process.restart().unwrap();
        assert_eq!(process.ready_field("listen"), "7");
        assert_eq!(process.command.get_args().last().unwrap(), "7");
    }

    #[test]
    fn lines_of_an_earlier_process_do_not_end_the_wait_for_a_log_line() {
        let dir = tempfile::tempdir().unwrap();
        let (log, within) = (dir.path().join("log"), Duration::from_secs(10));
        let spawn = |script| ManagedProcess::spawn("x", shell(script), &log).unwrap();
        let mut first = spawn("echo try 1 >&2; echo try 2 >&2; exec sleep 60");
        assert_eq!(first.wait_for_log("try", 2, within).unwrap(), "try 2");
        let mut second = spawn("echo try 3 >&2");
        assert!(second.wait_for_log("try", 2, within).is_err());
        assert_eq!(second.log(), "try 1\ntry 2\ntry 3\n");
    }

    #[test]
    #[should_panic(expected = "hello")]
    fn without_a_log_the_ready_line_must_be_the_first() {
        let mut command = shell("echo hello; echo ready");
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        ready_line(&mut child);
        child.wait().unwrap();
    }

    #[test]
    fn a_command_returns_output_and_status_and_is_killed_if_it_hangs() {
        let output = run_to_end(
            shell("echo out; echo err >&2; exit 2"),
            Duration::from_secs(10),
        )
        .unwrap();
        assert_eq!(output.status.code(), Some(2));
        assert_eq!(
            (&output.stdout[..], &output.stderr[..]),
            (&b"out\n"[..], &b"err\n"[..])
        );
        let hung = run_to_end(shell("exec sleep 60"), Duration::from_millis(100)).unwrap_err();
        assert!(hung.to_string().contains("did not end"), "{hung}");
    }
}
