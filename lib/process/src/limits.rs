//! Resource limits that the system sets for this process.

use millpond_proto::sizing::{DefaultMemory, Host};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::memory::SystemMemory;

/// Returns the default memory of processes on this host, or in this container.
#[doc(hidden)]
pub fn default_memory() -> DefaultMemory {
    this_host().default_memory()
}

/// Returns the CPUs and the memory of this host, or of this container.
#[doc(hidden)]
pub fn this_host() -> Host {
    Host {
        cpus: std::thread::available_parallelism().map_or(1, usize::from) as u64,
        memory: SystemMemory::detect().limit().unwrap_or(4 << 30),
    }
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
    fn the_soft_limit_is_raised_to_the_hard_one() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, hard.min(500), hard).unwrap();
        raise_open_files();
        assert_eq!(getrlimit(Resource::RLIMIT_NOFILE).unwrap(), (hard, hard));
    }
}
