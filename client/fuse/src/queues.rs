//! Queues through which the kernel passes requests without system calls for each of them
//! (FUSE over io_uring, Linux 6.14). `/dev/fuse` then only carries what queues cannot: forgotten
//! inodes, interrupted calls, and invalidations.
//!
//! The kernel has one queue for each CPU and puts a request into that of the calling thread. Each
//! queue is served by a thread on the same CPU, which answers while the caller sleeps.

mod answer;
mod connect;
mod requests;
mod slots;
pub(crate) mod structures;
mod thread;

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use fuser::Session;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

pub(crate) use self::answer::Answer;
use self::slots::Slots;
use self::thread::QueueThread;
use crate::adapter::Adapter;
use crate::device_requests::DeviceRequests;
use crate::options::MountOptions;

/// Mounts at `dir`, if the kernel offers queues and `options` allow them. The kernel sends requests
/// only after [`Queues::start`].
pub(crate) fn mount(
    adapter: &Adapter,
    dir: &Path,
    options: &MountOptions,
) -> Option<Session<DeviceRequests>> {
    if !are_wanted(options) {
        return None;
    }
    let requests = DeviceRequests(adapter.clone());
    let mounted = thread::check_right().and_then(|()| connect::mount(requests, dir, options));
    mounted
        .inspect_err(|error| tracing::info!(%error, "requests will not come through io_uring"))
        .ok()
}

/// Reports whether a mount with `options` will try to use queues.
pub(crate) fn are_wanted(options: &MountOptions) -> bool {
    // A request that waits for a cluster lock would keep its place in a queue. With enough of them,
    // the request that releases the lock would find none.
    options.io_uring && options.locks.is_none() && is_enabled()
}

/// Reports whether the kernel offers queues.
fn is_enabled() -> bool {
    let parameter = std::fs::read_to_string("/sys/module/fuse/parameters/enable_uring");
    parameter.is_ok_and(|value| value.trim() == "Y")
}

/// The threads that serve the queues of a mount. Dropping it ends them, and requests that still run
/// are no longer answered.
#[derive(Debug)]
pub(crate) struct Queues {
    threads: Vec<(Arc<Slots>, JoinHandle<()>)>,
}

impl Queues {
    /// Serves the queues of the mount of `connection`. Returns `None` if that fails, and the
    /// requests come through `/dev/fuse`.
    ///
    /// # Errors
    /// If the kernel cannot be told so. The mount would never get a request.
    pub(crate) fn start(adapter: &Adapter, connection: &Arc<OwnedFd>) -> io::Result<Option<Self>> {
        match Self::start_threads(adapter, connection) {
            Ok(queues) => {
                adapter.mount.has_queues.store(true, Ordering::Relaxed);
                tracing::info!("requests come through io_uring");
                Ok(Some(queues))
            }
            Err(error) => {
                // The kernel waits for the queues until it has refused one.
                thread::decline(connection).map_err(|error| {
                    io::Error::other(format!(
                        "io_uring fails ({error}); mount with --io-uring off"
                    ))
                })?;
                tracing::warn!(%error, "requests come through /dev/fuse instead of io_uring");
                Ok(None)
            }
        }
    }

    fn start_threads(adapter: &Adapter, connection: &Arc<OwnedFd>) -> io::Result<Self> {
        let cpus = Cpus::read()?;
        let mut queues = Self {
            threads: Vec::with_capacity(cpus.online.len()),
        };
        for cpu in &cpus.online {
            let thread = start_thread(adapter, connection, *cpu, cpus.slots_of(*cpu))?;
            queues.threads.push(thread);
        }
        Ok(queues)
    }
}

impl Drop for Queues {
    fn drop(&mut self) {
        for (slots, _) in &self.threads {
            slots.stop();
        }
        for (_, thread) in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Starts the thread on `cpu`, which offers a slot for each of `queues`.
fn start_thread(
    adapter: &Adapter,
    connection: &Arc<OwnedFd>,
    cpu: u16,
    queues: Vec<u16>,
) -> io::Result<(Arc<Slots>, JoinHandle<()>)> {
    let (adapter, connection) = (adapter.clone(), Arc::clone(connection));
    let (started, result) = mpsc::sync_channel(1);
    let thread = std::thread::Builder::new()
        .name(format!("fuse-queue-{cpu}"))
        .spawn(move || {
            stay_on(cpu);
            match QueueThread::start(adapter, &connection, queues) {
                Ok(thread) => {
                    let _ = started.send(Ok(Arc::clone(thread.slots())));
                    thread.run();
                }
                Err(error) => {
                    let _ = started.send(Err(error));
                }
            }
        })?;
    let slots = result.recv().map_err(io::Error::other)??;
    Ok((slots, thread))
}

/// Keeps the calling thread on `cpu`, where the callers of its queue are.
fn stay_on(cpu: u16) {
    let mut only = CpuSet::new();
    // A container may not use the CPU. The thread then runs on those that it may use.
    if only.set(cpu.into()).is_ok() {
        let _ = sched_setaffinity(Pid::from_raw(0), &only);
    }
}

/// The CPUs of this host, each of which has a queue.
#[derive(Debug)]
struct Cpus {
    /// Numbers of the CPUs that run.
    online: Vec<u16>,
    /// Numbers of the CPUs that are off. They may be switched on, so their queues must be served, too.
    offline: Vec<u16>,
}

impl Cpus {
    fn read() -> io::Result<Self> {
        let list = |name| std::fs::read_to_string(format!("/sys/devices/system/cpu/{name}"));
        let online = parse_list(&list("online")?);
        let mut offline = parse_list(&list("possible")?);
        offline.retain(|cpu| !online.contains(cpu));
        Ok(Self { online, offline })
    }

    /// Returns the queue of each slot that the thread on `cpu` offers.
    fn slots_of(&self, cpu: u16) -> Vec<u16> {
        let mut slots = vec![cpu; SLOTS_PER_CPU];
        if self.online.first() == Some(&cpu) {
            let offline = self.offline.iter().copied();
            slots.extend(offline.flat_map(|cpu| [cpu; SLOTS_PER_OFFLINE_CPU]));
        }
        slots
    }
}

/// Parses a list of CPUs, such as `0-3,8`.
fn parse_list(text: &str) -> Vec<u16> {
    let ranges = text.trim().split(',').filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse().ok()?..=last.parse().ok()?)
    });
    ranges.flatten().collect()
}

/// The most requests in progress that come from one CPU. Others wait in the kernel. A slot takes up
/// to 1 MiB of memory after a large request; the kernel uses the same few as long as they suffice.
const SLOTS_PER_CPU: usize = 64;
/// The same for a CPU that was off when the mount was made.
const SLOTS_PER_OFFLINE_CPU: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_possible_cpu_has_a_queue() {
        assert_eq!(parse_list("0-2,5\n"), [0, 1, 2, 5]);
        let cpus = Cpus {
            online: vec![0, 1],
            offline: vec![2, 3],
        };
        let first = cpus.slots_of(0);
        assert_eq!(first[..SLOTS_PER_CPU], [0; SLOTS_PER_CPU]);
        assert!(first.contains(&2) && first.contains(&3));
        assert_eq!(cpus.slots_of(1), [1; SLOTS_PER_CPU]);
    }
}
