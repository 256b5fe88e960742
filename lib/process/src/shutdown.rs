//! Handles SIGINT, SIGTERM and SIGHUP.

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal as listen};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Exit code after a second signal: the one that shells use for SIGINT.
const SECOND_SIGNAL_EXIT_CODE: i32 = 130;

/// Signals within this time after the first count as the same request.
const SIGNAL_GROUPING: Duration = Duration::from_millis(500);

/// Waits for SIGINT, SIGTERM or SIGHUP. After that, a further signal ends the process at once with exit code 130.
///
/// The handlers are installed by the first poll. Use [`token`] to install them at once.
///
/// # Cancel safety
/// A dropped wait loses nothing but a signal that arrived while nobody waited.
pub async fn signal() {
    let mut signals = Signals::install();
    signals.first_request().await;
    // The task is not joined: it handles signals until the process ends.
    TaskTracker::new().spawn(signals.exit_on_next());
}

/// Returns a token that the first SIGINT, SIGTERM or SIGHUP cancels. The second one ends the process at once. The
/// handlers are installed when this function returns.
pub fn token() -> CancellationToken {
    let token = CancellationToken::new();
    let cancel = token.clone();
    let mut signals = Signals::install();
    // Not joined either.
    TaskTracker::new().spawn(async move {
        signals.first_request().await;
        cancel.cancel();
        signals.exit_on_next().await;
    });
    token
}

/// The handlers of the signals that stop a process; `None` where one could not be installed.
struct Signals {
    interrupt: Option<Signal>,
    terminate: Option<Signal>,
    hangup: Option<Signal>,
}

impl Signals {
    /// Installs the handlers. If one cannot be installed, its signal ends the process, as is the default.
    fn install() -> Self {
        Self {
            interrupt: listen(SignalKind::interrupt()).ok(),
            terminate: listen(SignalKind::terminate()).ok(),
            hangup: (!is_ignored(SignalKind::hangup()))
                .then(|| listen(SignalKind::hangup()).ok())
                .flatten(),
        }
    }

    /// Waits for the next signal and returns its name.
    async fn receive(&mut self) -> &'static str {
        tokio::select! {
            () = received(&mut self.interrupt) => "SIGINT",
            () = received(&mut self.terminate) => "SIGTERM",
            () = received(&mut self.hangup) => "SIGHUP",
        }
    }

    /// Waits for the first signal, and logs it.
    async fn first_request(&mut self) {
        let name = self.receive().await;
        tracing::info!(
            signal = name,
            "shutting down; repeat the signal to stop at once"
        );
    }

    /// Waits for the next request to stop after the first, and ends the process.
    async fn exit_on_next(mut self) {
        // One stop often sends several signals: systemd sends SIGTERM to all processes of a unit, and then a supervisor
        // passes its own on.
        let same_request = tokio::time::sleep(SIGNAL_GROUPING);
        tokio::pin!(same_request);
        loop {
            tokio::select! {
                () = &mut same_request => break,
                _ = self.receive() => {}
            }
        }
        self.receive().await;
        std::process::exit(SECOND_SIGNAL_EXIT_CODE);
    }
}

/// Reports whether this process was started to ignore `signal`, as SIGHUP is with nohup(1).
pub fn is_ignored(signal: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    ignores(&status, signal)
}

/// Reports whether `SigIgn` in the text of `/proc/PID/status` contains this signal.
fn ignores(status: &str, signal: SignalKind) -> bool {
    status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|set| u64::from_str_radix(set.trim(), 16).ok())
        .is_some_and(|set| set >> (signal.as_raw_value() - 1) & 1 == 1)
}

/// Waits for `signal`; for ever if it has no handler.
async fn received(signal: &mut Option<Signal>) {
    if let Some(signal) = signal
        && signal.recv().await.is_some()
    {
        return;
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    use super::*;

    #[tokio::test]
    async fn sigterm_cancels_the_token_and_ends_the_wait_for_a_signal() {
        let token = token();
        assert!(!token.is_cancelled());
        let waiter = TaskTracker::new().spawn(signal());
        // The waiter's handler is installed by its first poll.
        tokio::task::yield_now().await;
        kill(Pid::this(), Signal::SIGTERM).unwrap();
        token.cancelled().await;
        waiter.await.unwrap();
    }

    #[test]
    fn ignored_signals_are_read_from_the_status_of_the_process() {
        let status = "Name:\tx\nSigBlk:\t0000000000000001\nSigIgn:\t0000000000004001\n";
        assert!(ignores(status, SignalKind::hangup()));
        assert!(ignores(status, SignalKind::terminate()));
        assert!(!ignores(status, SignalKind::interrupt()));
        assert!(!ignores("", SignalKind::hangup()));
    }
}
