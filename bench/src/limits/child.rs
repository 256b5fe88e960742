//! Servers of the limits, which run in child processes. The child is this same executable in another role, which it
//! reads from its stdin. It ends when its stdin is closed, so it never outlives its parent.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, ExitCode, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use millpond_process::{ready, run};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

use super::{http, null_fuse, quinn, streams};
use crate::cluster::{own_program, wait_until};

/// First argument of `millpond-bench` that turns it into a child.
// Millpond's processes are scheduled and their CPU time is counted separately from the reader's. The limits must have
// the same conditions.
pub const AS_LIMIT: &str = "as-limit";

/// Time limit for a child to become ready, also in a debug build on a busy machine.
const READY: Duration = Duration::from_secs(60);
/// Time limit for a child to end by itself, before it is killed.
const ENDS: Duration = Duration::from_secs(10);
/// Number of error lines that are kept for the message when a child fails.
const ERROR_LINES: usize = 20;

/// The services that a child can provide.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ChildRole {
    /// A FUSE file system that serves bytes from memory, or passes one local file through.
    Fuse(null_fuse::FuseChildConfig),
    /// Objects over bare hyper.
    Http(http::NumberedObjects),
    /// Blocks over plain quinn.
    Quinn(quinn::QuinnChildConfig),
    /// Blocks over TCP and Unix sockets.
    Streams(streams::StreamChildConfig),
}

/// A running child process. When dropped it is asked to end, and killed if it does not.
#[derive(Debug)]
pub(super) struct LimitChild {
    process: std::process::Child,
    stdin: Option<ChildStdin>,
    ready_line: String,
}

impl LimitChild {
    /// Starts a child that provides the service `role`, and waits until it is ready.
    ///
    /// # Errors
    /// If the child ends first, with its error output.
    pub(super) fn start(role: &ChildRole) -> Result<Self> {
        let program = bench_program()?;
        let mut process = Command::new(&program)
            .arg(AS_LIMIT)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?;
        let (stdin, stdout) = (process.stdin.take(), process.stdout.take());
        let errors = collect_last_lines(process.stderr.take());
        let mut child = Self {
            process,
            stdin,
            ready_line: String::new(),
        };
        let stdin = child.stdin.as_mut().context("stdin is a pipe")?;
        // A failure shows that the child has ended. The reason is read below.
        let _ = writeln!(stdin, "{}", serde_json::to_string(role)?);
        match receive_ready_line(stdout).recv_timeout(READY) {
            Ok(line) => child.ready_line = line,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                bail!("a child process of millpond-bench was not ready within {READY:?}")
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                child.end();
                let errors: Vec<String> = errors.lock().iter().cloned().collect();
                bail!("{}", errors.join("; "));
            }
        }
        Ok(child)
    }

    /// Returns the value of `field` in the ready line.
    ///
    /// # Errors
    /// If the line has no such field.
    pub(super) fn ready_field(&self, field: &str) -> Result<&str> {
        ready::field(&self.ready_line, field)
            .with_context(|| format!("the ready line has no {field}"))
    }

    /// Returns the process id.
    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Asks the child to end, waits for it, and kills it if that takes longer than 10 s.
    fn end(&mut self) {
        // The closed pipe asks the child to end.
        drop(self.stdin.take());
        let ended = || self.process.try_wait().is_ok_and(|status| status.is_some());
        if wait_until(ENDS, ended).is_err() {
            let _ = self.process.kill();
        }
        let _ = self.process.wait();
    }
}

impl Drop for LimitChild {
    fn drop(&mut self) {
        self.end();
    }
}

/// The main function of the child: reads its role from stdin, and provides that service until stdin is closed or
/// SIGTERM arrives.
pub fn main() -> ExitCode {
    run::main(serve())
}

/// Does the work of [`main`] within a runtime.
async fn serve() -> Result<()> {
    // The terminal sends Ctrl-C to all processes of a command, but the parent still needs this one.
    let _ignored = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Not `tokio::io::stdin`, which reads on a blocking thread. That read would delay the end of the runtime after
    // SIGTERM.
    let stdin = std::os::fd::AsFd::as_fd(&std::io::stdin()).try_clone_to_owned()?;
    let stdin = pipe::Receiver::from_owned_fd(stdin).context("stdin should be a pipe")?;
    let mut stdin = tokio::io::BufReader::new(stdin);
    let mut line = String::new();
    stdin.read_line(&mut line).await?;
    let role: ChildRole =
        serde_json::from_str(&line).context("cannot parse the role on the standard input")?;
    let stop = async move {
        let mut rest = Vec::new();
        tokio::select! {
            _ = stdin.read_to_end(&mut rest) => {}
            _ = terminate.recv() => {}
        }
    };
    match role {
        ChildRole::Fuse(serving) => null_fuse::serve(serving, stop).await,
        ChildRole::Http(objects) => http::serve(objects, stop).await,
        ChildRole::Quinn(serving) => quinn::serve(serving, stop).await,
        ChildRole::Streams(serving) => streams::serve(serving, stop).await,
    }
}

/// Returns the path of the program `millpond-bench`: this executable, or the nearest one in a directory above it if this is a test.
fn bench_program() -> Result<PathBuf> {
    const NAME: &str = "millpond-bench";
    if let Some(exe) = own_program()? {
        return Ok(exe);
    }
    let exe = std::env::current_exe().context("cannot find this program")?;
    let mut dirs = exe.ancestors().skip(1).map(|dir| dir.join(NAME));
    dirs.find(|path| path.is_file())
        .with_context(|| format!("there is no {NAME} above {}", exe.display()))
}

/// Reads `stdout` in the background, and returns a channel that receives its first ready line. If there is none, the
/// channel is closed when `stdout` ends.
fn receive_ready_line(stdout: Option<impl Read + Send + 'static>) -> mpsc::Receiver<String> {
    let (found, line) = mpsc::sync_channel(1);
    // The thread ends with the child, at the end of its standard output.
    std::thread::spawn(move || {
        let lines = stdout
            .into_iter()
            .flat_map(|out| BufReader::new(out).lines());
        for line in lines.map_while(Result::ok) {
            if line.starts_with("ready") {
                // Further ready lines find the channel full or closed.
                let _ = found.try_send(line);
            }
        }
    });
    line
}

/// Reads `stderr` in the background, and returns a list that always has its last 20 lines.
fn collect_last_lines(stderr: Option<impl Read + Send + 'static>) -> Arc<Mutex<VecDeque<String>>> {
    let last = Arc::new(Mutex::new(VecDeque::new()));
    let shared = Arc::clone(&last);
    std::thread::spawn(move || {
        let lines = stderr
            .into_iter()
            .flat_map(|err| BufReader::new(err).lines());
        for line in lines.map_while(Result::ok) {
            let mut last = shared.lock();
            if last.len() == ERROR_LINES {
                last.pop_front();
            }
            // The message becomes part of another error, which gets this prefix itself.
            last.push_back(line.trim_start_matches("error: ").to_owned());
        }
    });
    last
}

/// Returns `path` as text, because the description of a child's role is JSON. Fails if it is not UTF-8.
pub(super) fn path_text(path: &Path) -> Result<String> {
    let text = path.to_str();
    let text = text.with_context(|| format!("{} is not UTF-8", path.display()))?;
    Ok(text.to_owned())
}
