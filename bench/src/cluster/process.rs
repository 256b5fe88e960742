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

use super::environment;
use super::wait::wait_for;

/// Number of log lines that a failed test prints.
const LOG_TAIL: usize = 120;

/// A child process that prints a ready line. Killed when dropped.
#[derive(Debug)]
pub struct ManagedProcess {
    name: String,
    child: Child,
    command: ProcessCommand,
    ready_line: String,
}

/// Program, arguments and environment of a process, kept for its restart.
#[derive(Debug, Clone)]
struct ProcessCommand {
    program: PathBuf,
    args: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
    log: PathBuf,
    ready_within: Duration,
}

impl ManagedProcess {
    /// Starts `command` and waits for its ready line. Standard output and standard error are appended to the file
    /// `log`.
    ///
    /// # Errors
    /// If the process ends first, or prints no ready line within `ready_within`. The error contains the end of the log.
    pub fn start(name: &str, command: Command, log: &Path, ready_within: Duration) -> Result<Self> {
        let command = ProcessCommand {
            program: command.get_program().into(),
            args: command.get_args().map(Into::into).collect(),
            variables: command
                .get_envs()
                .filter_map(|(name, value)| Some((name.into(), value?.into())))
                .collect(),
            log: log.to_owned(),
            ready_within,
        };
        let (child, ready_line) = command.spawn(name)?;
        Ok(Self {
            name: name.to_owned(),
            child,
            command,
            ready_line,
        })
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

    /// Returns the content of the log.
    pub fn log(&self) -> String {
        std::fs::read(&self.command.log)
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default()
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
    /// waits for its ready line.
    ///
    /// # Errors
    /// If it does not start.
    pub fn restart(&mut self) -> Result<()> {
        self.kill9();
        // A port that the system chose is requested again, because others know the process by it.
        for (flag, field) in [("--listen", "listen"), ("--admin", "admin")] {
            if let (Some(at), Some(addr)) = (
                self.command.args.iter().position(|arg| arg == flag),
                ready::field(&self.ready_line, field),
            ) {
                self.command.args[at + 1] = addr.into();
            }
        }
        (self.child, self.ready_line) = self.command.spawn(&self.name)?;
        Ok(())
    }

    /// Prints the last lines of the log to standard error.
    pub(super) fn print_log(&self) {
        let _ = writeln!(std::io::stderr(), "{}", self.tail());
    }

    /// Returns the last lines of the log, for error messages.
    fn tail(&self) -> String {
        log_tail(&self.name, &self.command.log)
    }
}

impl Drop for ManagedProcess {
    fn drop(&mut self) {
        self.kill9();
    }
}

impl ProcessCommand {
    /// Starts the process and waits until it is ready. Returns it with its ready line.
    fn spawn(&self, name: &str) -> Result<(Child, String)> {
        // A restart appends to the log, because a failed test needs what the process before it wrote.
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)?;
        let mut command = Command::new(&self.program);
        for name in environment::inherited_settings() {
            command.env_remove(name);
        }
        let mut child = command
            .args(&self.args)
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            // The end of this pipe tells the process that its parent is gone. See `exit_with_parent`.
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log.try_clone()?)
            .spawn()
            .with_context(|| format!("cannot start {}", self.program.display()))?;
        let stdout = child.stdout.take().context("stdout is a pipe")?;
        match wait_ready(&mut child, stdout, log, self.ready_within) {
            Ok(ready_line) => Ok((child, ready_line)),
            Err(error) => {
                let _ = child.kill();
                let _ = child.wait();
                Err(error.context(format!("{name} did not start{}", log_tail(name, &self.log))))
            }
        }
    }
}

/// Returns the ready line of `child` as soon as it is printed. Fails if the process ends first or takes longer than
/// `within`. All of its output goes to `log`.
fn wait_ready(
    child: &mut Child,
    stdout: ChildStdout,
    log: File,
    within: Duration,
) -> Result<String> {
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

/// Copies the output of a process to its log until the process ends, and sends the ready line to `found`.
fn copy_stdout(stdout: ChildStdout, mut log: File, found: &mpsc::SyncSender<String>) {
    // Reading goes on after the ready line, because a process blocks when its pipe is full.
    for line in BufReader::new(stdout).lines().map_while(Result::ok) {
        let _ = writeln!(log, "{line}");
        if line.starts_with("ready ") {
            // Further ready lines find the channel full or closed.
            let _ = found.try_send(line);
        }
    }
}

/// Returns the last lines of the file `log` with a heading that names the process, for error messages.
pub(crate) fn log_tail(name: &str, log: &Path) -> String {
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
pub(crate) fn foreign_command(program: &str) -> Command {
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
pub(crate) fn run_to_end(mut command: Command, within: Duration) -> Result<Output> {
    for name in environment::inherited_settings() {
        command.env_remove(name);
    }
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
        let start =
            |script| ManagedProcess::start("x", shell(script), &log, Duration::from_millis(300));
        let ended = format!("{:#}", start("echo why >&2; exit 3").unwrap_err());
        assert!(
            ended.contains("why") && ended.contains("exit status: 3"),
            "{ended}"
        );
        let silent = format!("{:#}", start("exec sleep 60").unwrap_err());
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
        assert_eq!(process.command.args.last().unwrap(), "7");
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
