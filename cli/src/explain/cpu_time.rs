//! The processor time that a process on this host wants: what it uses, and what it waits for.

use std::fs;
use std::time::Duration;

/// Returns that time for the threads of the process `pid`; `None` if they cannot be seen.
pub(super) fn of_process(pid: u32) -> Option<Duration> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let of_thread = |thread: fs::DirEntry| {
        let stat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        let ran_and_waited = stat.split(' ').take(2).map(|it| it.parse::<u64>().ok());
        ran_and_waited.sum::<Option<u64>>()
    };
    Some(Duration::from_nanos(threads.filter_map(of_thread).sum()))
}

/// Returns the number of processors that `pid` has wanted in the time `elapsed`, which began at its time `before`.
pub(super) fn wanted_since(pid: u32, before: Option<Duration>, elapsed: Duration) -> f64 {
    let wanted = before.and_then(|before| of_process(pid)?.checked_sub(before));
    wanted.map_or(0.0, |wanted| wanted.div_duration_f64(elapsed))
}
