//! Decides whether a `close` uploads the file, by the process that closes it.
//!
//! The kernel reports each descriptor that is closed. A forked child holds copies of all
//! descriptors for a moment and closes them without having written. If that close uploaded the
//! file, others would see it half written. So only a close by a process that opened the file or
//! wrote to it counts.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use millpond_client::WriterDeath;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::callers::caller;
use crate::linux::{descriptors, proc_status};

/// The processes that opened one handle or wrote through it.
#[derive(Debug, Default)]
pub(crate) struct WriterProcesses {
    /// The process that opened the handle. 0 if unknown; then every close counts.
    opener: u32,
    /// True if the handle was written, also by the kernel for a mapping.
    has_written: AtomicBool,
    /// The mode that the opener has asked for, if it has made the file.
    pub(crate) created_mode: Option<u32>,
    /// True if the file was truncated while it was empty, which counts as no write.
    pub(crate) was_emptied: AtomicBool,
    /// True while the last `chmod` of a writer is one that the store cannot follow.
    is_refusal_due: AtomicBool,
    /// The thread that wrote last.
    last_writer: AtomicU32,
    /// Threads that wrote, each with its process. A list, because few threads write to one file.
    writers: Mutex<Vec<(u32, u32)>>,
}

/// The most threads that are remembered for one handle. After that the oldest is looked up again
/// when it writes.
const MAX_WRITERS: usize = 256;

impl WriterProcesses {
    /// Starts the record of a handle that the thread `pid` opened. `pid` is 0 for a thread in a PID
    /// namespace that this process cannot see.
    pub(crate) fn opened_by(pid: u32, process_ids: &ProcessIds) -> Self {
        Self {
            opener: process_ids.process_of(pid),
            ..Self::default()
        }
    }

    /// Continues the record of an earlier process, from its [`processes`](Self::processes).
    pub(crate) fn resume(processes: &[u32]) -> Self {
        let writers = processes.iter().skip(1).map(|process| (*process, *process));
        Self {
            opener: processes.first().copied().unwrap_or(0),
            has_written: AtomicBool::new(true),
            writers: Mutex::new(writers.collect()),
            ..Self::default()
        }
    }

    /// Returns the process that opened the handle, and then those that wrote; nothing if every
    /// close counts.
    pub(crate) fn processes(&self) -> Vec<u32> {
        if self.opener == 0 {
            return Vec::new();
        }
        let mut processes = vec![self.opener];
        for (_, process) in self.writers.lock().iter() {
            if !processes.contains(process) {
                processes.push(*process);
            }
        }
        processes
    }

    /// Records that the thread `pid` writes through the handle. Reports whether its process
    /// does so for the first time.
    pub(crate) fn note_writer(&self, pid: u32, process_ids: &ProcessIds) -> bool {
        self.has_written.store(true, Ordering::Relaxed);
        if pid == 0 || self.last_writer.swap(pid, Ordering::Relaxed) == pid {
            return false;
        }
        let mut writers = self.writers.lock();
        if writers.iter().any(|(thread, _)| *thread == pid) {
            return false;
        }
        if writers.len() == MAX_WRITERS {
            writers.swap_remove(0);
        }
        let process = process_ids.process_of(pid);
        let is_new = writers.iter().all(|(_, of)| *of != process);
        writers.push((pid, process));
        is_new
    }

    /// Returns the process that opened the handle; 0 if it is unknown.
    pub(crate) const fn opener(&self) -> u32 {
        self.opener
    }

    /// Reports whether anything was written through the handle.
    pub(crate) fn has_written(&self) -> bool {
        self.has_written.load(Ordering::Relaxed)
    }

    /// Records whether the next `close` has to fail for a `chmod`.
    pub(crate) fn put_off_refusal(&self, is_due: bool) {
        self.is_refusal_due.store(is_due, Ordering::Relaxed);
    }

    /// Reports once that a `close` has to fail for a `chmod`.
    pub(crate) fn take_refusal(&self) -> bool {
        self.is_refusal_due.swap(false, Ordering::Relaxed)
    }

    /// Returns the circumstances in which a process of this handle was killed, whose file has `size`
    /// bytes.
    pub(crate) fn death(&self, size: u64) -> WriterDeath {
        WriterDeath {
            // The kernel does not tell for which handle it empties a file that is being opened.
            has_written: self.has_written() || size == 0,
            shares_handle: self.processes().into_iter().any(caller::is_running),
        }
    }

    /// Reports whether a close by the thread `pid` uploads the file.
    pub(crate) fn includes(&self, pid: u32, process_ids: &ProcessIds) -> bool {
        if descriptors::closes_copies(pid) {
            return false;
        }
        if pid == 0 || self.opener == 0 {
            return true;
        }
        let process = process_ids.process_of(pid);
        // A close by an unknown process uploads too: otherwise `close` could succeed with data that
        // no store has.
        process == 0
            || process == self.opener
            || self.writers.lock().iter().any(|(_, of)| *of == process)
    }
}

/// Recognises programs that were killed. The kernel closes their files, but nobody has said that
/// these are complete.
#[derive(Debug)]
pub(crate) struct KilledWriters {
    /// True if a program counts as killed only if its mount is stopped with it.
    only_with_mount: bool,
    /// The thread that has waited last for the mount to be stopped.
    last_waiting: AtomicU32,
    /// True once the log has said that a program cannot be seen.
    has_warned: AtomicBool,
}

/// The longest time between the signals that stop a program and its mount, if both are stopped
/// together.
const STOP_WINDOW: Duration = Duration::from_millis(200);

impl KilledWriters {
    pub(crate) const fn new(only_with_mount: bool) -> Self {
        Self {
            only_with_mount,
            last_waiting: AtomicU32::new(0),
            has_warned: AtomicBool::new(false),
        }
    }

    /// Reports whether the thread `pid` closes a file because its process was killed. `ending` is
    /// cancelled when the mount is stopped.
    pub(crate) async fn includes(&self, pid: u32, ending: &CancellationToken) -> bool {
        let Some(was_killed) = caller::was_killed(pid).await else {
            if !self.only_with_mount && !self.has_warned.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    "this mount cannot see how a program ends, so the half of a file that a killed \
                     program leaves replaces the stored one; give the mount CAP_SYS_PTRACE and the \
                     PID namespace of its programs (--cap-add SYS_PTRACE --pid host)"
                );
            }
            return false;
        };
        if !was_killed || !self.only_with_mount {
            return was_killed;
        }
        // The kernel closes the files of a process one after the other. Only the first close waits.
        if self.last_waiting.swap(pid, Ordering::Relaxed) != pid {
            let _ = tokio::time::timeout(STOP_WINDOW, ending.cancelled()).await;
        }
        ending.is_cancelled()
    }
}

/// Caches the process of each thread, and its parent. Reading them makes the kernel format a page
/// of text, and a program that writes many files does so from few threads.
#[derive(Debug, Default)]
pub(crate) struct ProcessIds(Mutex<HashMap<u32, (Process, Instant)>>);

#[derive(Debug, Clone, Copy)]
struct Process {
    id: u32,
    /// 0 for the first process of a PID namespace.
    parent: u32,
}

/// Time for which an entry of [`ProcessIds`] is used. The kernel does not reuse a thread ID that
/// soon.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// The most threads in [`ProcessIds`]; the cache is cleared when it is full.
const CACHE_CAPACITY: usize = 1024;

impl ProcessIds {
    /// Returns the process of the thread `pid`; 0 if the thread has ended or cannot be seen.
    pub(crate) fn process_of(&self, pid: u32) -> u32 {
        self.find(pid).map_or(0, |process| process.id)
    }

    /// Returns the process of the thread `pid`, and then its ancestors; nothing if the thread
    /// cannot be seen.
    pub(crate) fn lineage(&self, pid: u32) -> Vec<u32> {
        let mut lineage = Vec::new();
        let mut next = self.find(pid).filter(|_| caller::proc_shows_our_pids());
        // An ID that was reused could close a circle.
        while let Some(process) = next.filter(|it| !lineage.contains(&it.id)) {
            lineage.push(process.id);
            next = self.find(process.parent);
        }
        lineage
    }

    fn find(&self, pid: u32) -> Option<Process> {
        let now = Instant::now();
        if let Some((process, at)) = self.0.lock().get(&pid)
            && now < *at + CACHE_TIME
        {
            return Some(*process);
        }
        // A failure is not cached: the thread may have become visible by the next call.
        let process = read_process(pid)?;
        let mut known = self.0.lock();
        if known.len() >= CACHE_CAPACITY {
            known.clear();
        }
        known.insert(pid, (process, now));
        Some(process)
    }
}

/// Reads the process of the thread `pid` from `/proc`. `None` if the thread has ended or cannot be
/// seen.
fn read_process(pid: u32) -> Option<Process> {
    if pid == 0 {
        return None;
    }
    let status = std::fs::read(format!("/proc/{pid}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let number = |name| proc_status::field(&status, name)?.parse().ok();
    Some(Process {
        id: number("Tgid:")?,
        parent: number("PPid:")?,
    })
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_close_counts_for_processes_that_opened_or_wrote_the_file() {
        let own = std::process::id();
        let mut child = Command::new("sleep")
            .arg("60")
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let process_ids = ProcessIds::default();
        let writer_processes = WriterProcesses::opened_by(own, &process_ids);
        assert!(
            writer_processes.includes(own, &process_ids)
                && writer_processes.includes(0, &process_ids)
        );
        assert!(!writer_processes.includes(child.id(), &process_ids));
        writer_processes.note_writer(child.id(), &process_ids);
        writer_processes.note_writer(child.id(), &process_ids);
        assert!(writer_processes.includes(child.id(), &process_ids));
        let unknown = WriterProcesses::opened_by(0, &process_ids);
        assert!(unknown.includes(own, &process_ids), "nothing is known");
        child.kill().unwrap();
        child.wait().unwrap();
        // All threads of a process count.
        let of_thread = std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                let link = std::fs::read_link("/proc/thread-self").unwrap();
                let tid = link.file_name().unwrap().to_str().unwrap();
                let tid: u32 = tid.parse().unwrap();
                (tid, writer_processes.includes(tid, &process_ids))
            });
            thread.join().unwrap()
        });
        assert!(of_thread.0 != own && of_thread.1, "{of_thread:?}");
    }
}
