//! The body of every `main`: starts the runtime, prints errors, and returns the exit code.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use millpond_proto::error::error_chain;
use tokio::runtime::Runtime;

use crate::config::{BadSize, Size};
use crate::crypto::init_crypto;
use crate::error::{ProcessError, UsageError};
use crate::limits::{raise_open_files, usable_cpus};
use crate::memory::{allocator, overrun, trimming};

/// Longest time for which tasks that ignore the shutdown may delay the end of the process.
const TASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `future` on a multi-threaded runtime, in a process that is to stay within `memory`, if that
/// is given. Without `threads`, there is a worker for each CPU. At least two are started, so that
/// one busy task never delays heartbeats.
///
/// Prints an error with its causes on stderr. Returns exit code 0 for success, 2 if the error is or comes from a
/// [`UsageError`], and 1 for all others.
pub fn main<E: Into<anyhow::Error>>(
    memory: Option<Size>,
    threads: Option<usize>,
    future: impl Future<Output = Result<(), E>>,
) -> ExitCode {
    let limit = memory.map_or(0, Size::bytes);
    trimming::raise_limit(limit);
    overrun::set_limit(limit);
    let cpus = usable_cpus(memory);
    // Before the runtime starts threads.
    allocator::tune(cpus);
    raise_open_files();
    init_crypto();
    match block_on(threads.unwrap_or(cpus), future) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report(&error);
            ExitCode::from(exit_code(&error))
        }
    }
}

/// Runs `future` on a new runtime with `threads` workers, and ends the runtime.
fn block_on<E: Into<anyhow::Error>>(
    threads: usize,
    future: impl Future<Output = Result<(), E>>,
) -> anyhow::Result<()> {
    let runtime = new_runtime(threads).map_err(ProcessError::Runtime)?;
    let result = runtime.block_on(Box::pin(future));
    // Before the runtime ends: exports over gRPC need it.
    crate::telemetry::flush();
    // Dropping the runtime would wait without a limit for blocking calls, such as reads of a hanging disk.
    runtime.shutdown_timeout(TASK_TIMEOUT);
    result.map_err(Into::into)
}

/// Makes the runtime.
fn new_runtime(threads: usize) -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads.max(2))
        .enable_all()
        .build()
}

/// Prints `error` and its causes on stderr.
pub fn report(error: &anyhow::Error) {
    let mut err = std::io::stderr().lock();
    let _ = writeln!(err, "error: {}", chain(error));
}

/// Returns the exit code for `error`: 2 for wrong input of the user, else 1.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    let usage = error
        .chain()
        .any(|cause| cause.is::<UsageError>() || cause.is::<BadSize>());
    if usage { 2 } else { 1 }
}

/// Returns the message of `error` and those of its causes, as [`error_chain`] does.
pub fn chain(error: &anyhow::Error) -> String {
    error_chain(&**error)
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, anyhow};

    use super::*;

    #[test]
    fn an_error_with_a_usage_error_among_its_causes_exits_with_2() {
        let usage = anyhow::Error::new(UsageError::new("no")).context("while parsing");
        assert_eq!(exit_code(&usage), 2);
        let size = "12 elephants".parse::<Size>().unwrap_err();
        assert_eq!(exit_code(&anyhow::Error::new(size)), 2);
        assert_eq!(exit_code(&anyhow!("disk on fire")), 1);
    }

    #[test]
    fn a_quoted_cause_is_printed_once() {
        let error = Err::<(), _>(anyhow!("connection refused"))
            .context("cannot ask 127.0.0.1:1: connection refused")
            .context("cannot list mounts")
            .unwrap_err();
        assert_eq!(
            chain(&error),
            "cannot list mounts: cannot ask 127.0.0.1:1: connection refused"
        );
    }

    #[test]
    fn the_exit_code_depends_on_the_result_of_the_future() {
        let done = main(None, None, async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            anyhow::Ok(())
        });
        assert_eq!(done, ExitCode::SUCCESS);
        let failed = main(None, None, async {
            Err::<(), _>(UsageError::new("expected by this test"))
        });
        assert_eq!(failed, ExitCode::from(2));
    }
}
