//! The programs that outlive the user's command, on a host without user namespaces.
//!
//! Nothing lies below the mount there, so their late files would go into the bare directory. The
//! rank becomes their parent, and keeps the mount until they have ended.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::namespace::is_keeper;
use crate::output::notice;

/// Time that the programs get to end by themselves, and again after each signal.
const GRACE: Duration = Duration::from_secs(5);

/// Interval at which they are looked for meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The children of this process that it has not started itself.
#[derive(Debug)]
pub(super) struct Orphans {
    /// The children from before the command.
    earlier: Vec<Pid>,
}

impl Orphans {
    /// Makes this process the parent of all its descendants that lose theirs.
    pub(super) fn adopt() -> nix::Result<Self> {
        prctl::set_child_subreaper(true)?;
        Ok(Self {
            earlier: children(),
        })
    }

    /// Collects those that have ended, and returns the others. `own` are children that are no orphans.
    pub(super) fn collect(&self, own: &[u32]) -> Vec<Pid> {
        let mut orphans = children();
        orphans.retain(|pid| {
            !self.earlier.contains(pid)
                && !own.contains(&pid.as_raw().cast_unsigned())
                && waitpid(*pid, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive)
        });
        orphans
    }

    /// Waits for them, then sends them SIGTERM, and at last SIGKILL.
    #[allow(clippy::disallowed_methods, reason = "nothing tells of a new orphan")]
    pub(super) fn end(&self) {
        for signal in [None, Some(Signal::SIGTERM), Some(Signal::SIGKILL)] {
            let began = Instant::now();
            let mut signalled = HashSet::new();
            while began.elapsed() < GRACE {
                // One that ends just now hands over its children only then.
                if children().iter().all(|pid| self.earlier.contains(pid)) {
                    return;
                }
                for pid in self.collect(&[]) {
                    if let Some(signal) = signal.filter(|_| signalled.insert(pid)) {
                        let name = std::fs::read_to_string(format!("/proc/{pid}/comm"));
                        notice(format!(
                            "warning: sending {signal} to {} ({pid}), which has outlived the command \
                             and would write into the bare directory",
                            name.unwrap_or_default().trim_end().escape_debug()
                        ));
                        let _ = kill(pid, signal);
                    }
                }
                std::thread::sleep(CHECK_INTERVAL);
            }
        }
    }
}

/// Returns the children of this process, those that have ended included. Leaves out running keepers:
/// that of a nested `run` may still serve other ranks.
fn children() -> Vec<Pid> {
    let me = std::process::id().to_string();
    let child = |entry: std::fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // The name in brackets is followed by the state and the parent.
        let rest = stat.rsplit(|byte| *byte == b')').next()?;
        let parent = str::from_utf8(rest).ok()?.split_whitespace().nth(1)?;
        Some(Pid::from_raw(pid)).filter(|pid| parent == me && !is_keeper(*pid))
    };
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(child).collect()
}
