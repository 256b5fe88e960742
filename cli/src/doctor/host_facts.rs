//! Reads the settings and limits of this host.

use millpond_fuse::preflight;
use millpond_process::memory::SystemMemory;
use millpond_proto::error::error_chain;
use nix::sys::resource::{Resource, getrlimit};
use serde::Serialize;

/// The host, as this process sees it.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct HostFacts {
    /// Release of the kernel.
    pub(super) kernel: String,
    /// The reason why this user cannot mount; `None` if it can.
    pub(super) fuse_obstacle: Option<String>,
    /// The hard limit on open files, to which every process of Millpond raises its own.
    pub(super) open_files: Option<u64>,
    /// The memory of the host, and of each control group around this process that has a limit.
    pub(super) memory: Vec<MemoryFacts>,
    /// The lower of `net.core.rmem_max` and `net.core.wmem_max`; `None` if they are hidden, as in some containers.
    pub(super) udp_buffer: Option<u64>,
    /// Seconds after which the kernel aborts a mount that owes an answer; `None` if it never does.
    pub(super) fuse_timeout: Option<u64>,
}

/// The memory of the host or of a control group, in bytes.
#[derive(Debug, Clone, Serialize)]
pub(super) struct MemoryFacts {
    pub(super) name: String,
    pub(super) limit: u64,
    pub(super) free: u64,
}

impl HostFacts {
    /// Reads the facts.
    pub(super) fn gather() -> Self {
        let sysctl = |name: &str| {
            let text = std::fs::read_to_string(format!("/proc/sys/{name}")).ok()?;
            text.trim().parse::<u64>().ok()
        };
        let readings = SystemMemory::detect().readings().into_iter();
        let memory = readings.map(|reading| MemoryFacts {
            name: match reading.group {
                Some(dir) => format!("the control group {}", dir.display()),
                None => "the host".to_owned(),
            },
            limit: reading.limit,
            free: reading.free,
        });
        Self {
            kernel: rustix::system::uname()
                .release()
                .to_string_lossy()
                .into_owned(),
            fuse_obstacle: preflight::check_right()
                .err()
                .map(|error| error_chain(&error)),
            open_files: getrlimit(Resource::RLIMIT_NOFILE)
                .ok()
                .map(|(_, hard)| hard),
            memory: memory.collect(),
            udp_buffer: sysctl("net/core/rmem_max").min(sysctl("net/core/wmem_max")),
            fuse_timeout: ["default_request_timeout", "max_request_timeout"]
                .into_iter()
                .filter_map(|name| sysctl(&format!("fs/fuse/{name}")))
                .filter(|seconds| *seconds > 0)
                .min(),
        }
    }
}
