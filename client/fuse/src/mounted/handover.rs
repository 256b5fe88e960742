//! The steps by which a process makes room for another one, as for an upgrade.

use std::time::Duration;

use millpond_proto::compiled_once;
use tokio::time::Instant;

use super::MountedFs;
use crate::adapter::MountState;
use crate::takeover::SessionGate;

/// The reason why a mount cannot be handed over now. The message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum HandoverRefused {
    /// The mount saves no state.
    #[error("it saves no state for another process; unmount it and mount it again")]
    NotSaved,
    /// Memory for the state was refused.
    #[error("its state could not be saved, as its log says; unmount it and mount it again")]
    Incomplete,
    /// A cluster lock would be lost.
    #[error(
        "a program holds a cluster lock on {path}, which would be lost; try again when it is released"
    )]
    Locked {
        /// The locked file.
        path: String,
    },
    /// A file that is being written would be lost.
    #[error(
        "{path} is being written, and is not completely in the staging directory; try again when it is closed"
    )]
    Unstaged {
        /// The file.
        path: String,
    },
    /// Requests are in flight, and the kernel cannot repeat them.
    #[error(
        "calls are still in progress, and a kernel before Linux 6.9 cannot repeat them; try again"
    )]
    Busy,
}

impl MountedFs {
    /// Stops taking requests, and waits for those in flight. After success, programs wait for the
    /// next process: the caller must end this one at once, without running destructors.
    ///
    /// # Errors
    /// If programs would lose anything. The mount goes on then.
    #[compiled_once]
    pub async fn stop_for_handover(&self) -> Result<(), HandoverRefused> {
        let mount = &*self.mount;
        let resend = check(mount)?;
        let closed = ClosedGate::new(&mount.gate);
        let limit = if resend {
            WAIT_WITH_RESEND
        } else {
            WAIT_WITHOUT_RESEND
        };
        let is_idle = wait_until_idle(mount, limit).await;
        // The requests in flight may have taken a lock.
        if !check(mount)? && !is_idle {
            return Err(HandoverRefused::Busy);
        }
        std::mem::forget(closed);
        Ok(())
    }
}

/// A closed gate. It opens again if the handover is refused, or cancelled by an unmount.
struct ClosedGate<'a>(&'a SessionGate);

impl<'a> ClosedGate<'a> {
    fn new(gate: &'a SessionGate) -> Self {
        gate.close();
        Self(gate)
    }
}

impl Drop for ClosedGate<'_> {
    fn drop(&mut self) {
        self.0.open();
    }
}

/// Checks that the next process could continue everything. Returns whether the kernel repeats
/// requests for it.
fn check(mount: &MountState) -> Result<bool, HandoverRefused> {
    let saved = mount.saved.as_ref().ok_or(HandoverRefused::NotSaved)?;
    if !saved.records().is_complete() {
        return Err(HandoverRefused::Incomplete);
    }
    if let Some(path) = mount.locks.any_cluster_path() {
        return Err(HandoverRefused::Locked { path });
    }
    if let Some(path) = mount.fs.drafts_bound_to_process().pop() {
        return Err(HandoverRefused::Unstaged { path });
    }
    Ok(saved.has_resend())
}

/// Waits until no request is in flight and none arrives, at most for `limit`. Reports whether that
/// is so.
async fn wait_until_idle(mount: &MountState, limit: Duration) -> bool {
    // On a busy mount all threads reach the gate at once. On an idle one they stay in the kernel,
    // waiting for a request, and cannot be called back.
    let started = Instant::now();
    let (mut waiting, mut last_arrival) = (0, started);
    while started.elapsed() < limit {
        let now_waiting = mount.gate.waiting();
        if std::mem::replace(&mut waiting, now_waiting) != now_waiting {
            last_arrival = Instant::now();
        }
        let is_quiet = waiting == mount.gate.threads() || last_arrival.elapsed() >= QUIET;
        if is_quiet && mount.tasks.is_idle() {
            return true;
        }
        tokio::time::sleep(CHECK_PAUSE).await;
    }
    false
}

/// Longest wait for requests in flight if the next process would repeat them. All programs wait
/// meanwhile.
const WAIT_WITH_RESEND: Duration = Duration::from_secs(2);

/// The same if they would fail.
const WAIT_WITHOUT_RESEND: Duration = Duration::from_secs(20);

/// A mount that has got no request for this long counts as idle.
const QUIET: Duration = Duration::from_millis(100);

/// Pause between two checks of the requests in flight.
const CHECK_PAUSE: Duration = Duration::from_millis(2);
