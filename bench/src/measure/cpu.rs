//! CPU time of this process and of others.

use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;
use nix::time::ClockId;
use nix::unistd::Pid;

/// Measures the CPU time, in user space and kernel, that this process and some others use from a start on.
#[derive(Debug, Clone)]
pub struct CpuMeter {
    others: Vec<u32>,
    start: f64,
}

impl CpuMeter {
    /// Starts the measurement for this process and the processes `others`.
    pub fn start(others: &[u32]) -> Self {
        let mut meter = Self {
            others: others.to_vec(),
            start: 0.0,
        };
        meter.start = meter.total();
        meter
    }

    /// Returns the CPU seconds since the start. Processes that have ended since then are not included.
    pub fn seconds(&self) -> f64 {
        // The total falls when one of the processes ends.
        (self.total() - self.start).max(0.0)
    }

    /// Returns the CPU seconds of all measured processes since their start.
    fn total(&self) -> f64 {
        own_seconds()
            + self
                .others
                .iter()
                .filter_map(|pid| process_seconds(*pid))
                .sum::<f64>()
    }
}

/// Returns the CPU time of this process in seconds.
pub fn own_seconds() -> f64 {
    usage(UsageWho::RUSAGE_SELF)
}

/// Returns the CPU time, in seconds, of child processes that have ended and were waited for.
pub fn children_seconds() -> f64 {
    usage(UsageWho::RUSAGE_CHILDREN)
}

/// Returns user and system time of `who` in seconds, or 0 if the system does not tell it.
fn usage(who: UsageWho) -> f64 {
    let seconds = |time: TimeVal| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
    getrusage(who)
        .map(|usage| seconds(usage.user_time()) + seconds(usage.system_time()))
        .unwrap_or_default()
}

/// Returns the CPU time of the process `pid` in seconds, or `None` if there is no such process.
pub fn process_seconds(pid: u32) -> Option<f64> {
    let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into().ok()?)).ok()?;
    Some(Duration::from(clock.now().ok()?).as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_grows_with_work() {
        let meter = CpuMeter::start(&[]);
        while meter.seconds() < 0.02 {
            std::hint::black_box((0..10_000u64).sum::<u64>());
        }
    }

    #[test]
    fn only_processes_that_exist_have_a_time() {
        assert!(process_seconds(std::process::id()).is_some());
        assert_eq!(process_seconds(u32::MAX), None);
    }
}
