//! Resource limits that the system sets for this process.

use millpond_proto::sizing::{DefaultMemory, Host};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::config::Size;
use crate::memory::SystemMemory;

/// Bytes of a memory limit for each CPU that a process uses.
// Each thread has a stack, spare buffers and a cache of the allocator, which no limit counts.
const MEMORY_PER_CPU: u64 = 8 << 20;

/// Returns the default memory of processes on this host, or in this container.
pub fn default_memory() -> DefaultMemory {
    this_host().default_memory()
}

/// Returns the CPUs and the memory of this host, or of this container.
pub fn this_host() -> Host {
    Host {
        cpus: std::thread::available_parallelism().map_or(1, usize::from) as u64,
        memory: SystemMemory::detect().limit().unwrap_or(4 << 30),
    }
}

/// Returns the number of CPUs for which a process starts threads, if it is to stay within `memory`.
pub fn usable_cpus(memory: Option<Size>) -> usize {
    let cpus = std::thread::available_parallelism().map_or(2, usize::from);
    memory.map_or(cpus, |memory| cpus.min(affordable_cpus(memory)))
}

fn affordable_cpus(memory: Size) -> usize {
    (memory.bytes() / MEMORY_PER_CPU).max(2) as usize
}

/// Raises the soft limit on open files to the hard limit.
pub fn raise_open_files() {
    // The usual soft limit of 1024 protects programs that use select(2), which cannot handle more. Nothing here uses
    // it.
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| match soft < hard {
        true => setrlimit(Resource::RLIMIT_NOFILE, hard, hard),
        false => Ok(()),
    });
    if let Err(error) = raised {
        // Logging has not started yet. An operation that runs out of files reports it later.
        tracing::debug!(%error, "the limit on open files stays as it is");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_memory_leaves_cpus_of_a_large_host_unused() {
        let host = Host {
            cpus: 128,
            memory: 8 << 30,
        };
        assert_eq!(affordable_cpus(host.default_memory().mount), 128);
        assert_eq!(affordable_cpus(Size::mib(64)), 8);
    }

    #[test]
    fn the_soft_limit_is_raised_to_the_hard_one() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, hard.min(500), hard).unwrap();
        raise_open_files();
        assert_eq!(getrlimit(Resource::RLIMIT_NOFILE).unwrap(), (hard, hard));
    }
}
