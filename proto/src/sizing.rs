//! Limits that follow the host: its CPUs and memory give each process a default memory, and a
//! process's memory gives its requests, parts and windows.
//!
//! A request that waits takes memory but no CPU time, so the second step ignores the CPUs.

use crate::size::Size;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Up to this memory, the limits of a process are those for a link of 10 Gbit/s.
const SMALL_MEMORY: u64 = GIB;

/// Most bytes in flight for one purpose: 400 Gbit/s for 85 ms.
const MAX_IN_FLIGHT: u64 = 4 * GIB;

/// The CPUs and memory that a host or a container lets a process use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Host {
    /// The number of CPUs.
    pub cpus: u64,
    /// Bytes of memory.
    pub memory: u64,
}

/// The memory of processes that are given none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultMemory {
    /// For a mount or a gateway.
    pub mount: Size,
    /// For a cache node.
    pub node: Size,
    /// For a command such as `millpond fs cp`.
    pub command: Size,
}

impl Host {
    /// Returns the default memory of each kind of process, in whole MiB.
    pub fn default_memory(self) -> DefaultMemory {
        // A container with few CPUs and no memory limit sees all the memory of a shared host.
        let of_large_host = (self.memory / 64).min(self.cpus * GIB);
        let share = |divisor: u64, up_to: u64| {
            let bytes = (self.memory / divisor).min(up_to).max(of_large_host);
            Size::mib((bytes / MIB).max(64))
        };
        DefaultMemory {
            mount: share(8, 4 * GIB),
            node: share(4, 8 * GIB),
            // A command reads nothing twice, so memory helps it only if it widens the limits.
            command: match self.memory / 16 {
                ..=SMALL_MEMORY => Size::mib(256),
                bytes => Size::mib(bytes.min(2 * GIB) / MIB),
            },
        }
    }

    /// Returns the bytes per second that a draining node sends by default.
    // The card's speed is hidden in most containers. Large hosts have 0.5 to 1 Gbit/s for each CPU.
    pub fn drain_rate(self) -> Size {
        Size::mib((32 * self.cpus).clamp(512, 8192))
    }
}

/// The requests and bytes that one process may have in flight. The bytes are parts of its memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Requests at one store: the default of the option `concurrency`.
    pub requests: u32,
    /// Requests at one object store before its speed is known.
    pub first_requests: u32,
    /// Requests at all stores together.
    pub all_requests: u32,
    /// Bytes that a client reads ahead of one reader.
    pub readahead: u64,
    /// Bytes of a client's transfers that readers wait for.
    pub fetching: u64,
    /// Bytes of the parts that a client uploads.
    pub sending: u64,
    /// Bytes of the blocks that a node fills.
    pub fills: u64,
}

impl Limits {
    /// The limits of a process with 1 GiB.
    pub const SMALL: Self = Self {
        requests: 128,
        first_requests: 32,
        all_requests: 512,
        readahead: 256 * MIB,
        fetching: 128 * MIB,
        sending: 128 * MIB,
        fills: 256 * MIB,
    };

    /// Returns the limits of a process that has `memory` bytes for data.
    pub fn for_memory(memory: u64) -> Self {
        let quarter = memory / 4;
        if memory <= SMALL_MEMORY {
            return Self {
                fetching: quarter.min(Self::SMALL.fetching),
                sending: quarter.min(Self::SMALL.sending),
                fills: quarter,
                ..Self::SMALL
            };
        }
        let share = |divisor: u64| (memory / divisor / MIB * MIB).min(MAX_IN_FLIGHT);
        let requests = (memory / (8 * MIB)).min(1024) as u32;
        Self {
            requests,
            // At 100 ms each, these stay below the 5,500 a second that S3 promises for a prefix.
            first_requests: requests.min(384),
            all_requests: (2 * requests).max(Self::SMALL.all_requests),
            readahead: share(3),
            fetching: share(8).min(GIB),
            sending: share(3),
            // The memory tier never gets this part, so it grows slowly beyond the first requests.
            fills: quarter.min(1536 * MIB).max(share(16)),
        }
    }

    /// Describes the limits of a mount or gateway, as comments of TOML.
    pub fn describe_client(&self) -> String {
        self.describe(&[
            ("read-ahead of one reader", self.readahead),
            ("reads in flight", self.fetching),
            ("parts of uploads in flight", self.sending),
        ])
    }

    /// Describes the limits of a node with `memory`, as comments of TOML.
    pub fn describe_node(&self, memory: Size) -> String {
        self.describe(&[("memory", memory.0), ("fills in flight", self.fills)])
    }

    fn describe(&self, sizes: &[(&str, u64)]) -> String {
        let mut text = "\n# Limits that follow from the memory:\n".to_owned();
        for (name, bytes) in sizes {
            text += &format!("#   {name}: {}\n", Size(*bytes));
        }
        text + &format!(
            "#   requests to a store without the option concurrency: {}, at first {}\n\
             #   requests to all stores: {}\n",
            self.requests, self.first_requests, self.all_requests
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_memory_follows_the_host() {
        for (cpus, memory, mib) in [
            (1, 128 * MIB, [64, 64, 256]),
            (2, 4 * GIB + 5, [512, 1024, 256]),
            (64, 8 * GIB, [1024, 2048, 256]),
            (2, 24 * GIB, [3072, 6144, 1536]),
            (32, 128 * GIB, [4096, 8192, 2048]),
            (2, 2048 * GIB, [4096, 8192, 2048]),
            (192, 2048 * GIB, [32_768, 32_768, 2048]),
        ] {
            let default = Host { cpus, memory }.default_memory();
            assert_eq!(
                [default.mount, default.node, default.command],
                mib.map(Size::mib)
            );
        }
    }

    #[test]
    fn limits_grow_with_the_memory_and_fit_into_it() {
        assert_eq!(Limits::for_memory(GIB), Limits::SMALL);
        let usual = Limits::for_memory(3 * GIB);
        assert_eq!((usual.first_requests, usual.readahead), (384, GIB));
        let largest = Limits::for_memory(u64::MAX);
        assert_eq!((largest.requests, largest.sending), (1024, 4 * GIB));
        for memory in (8..70_000).map(|mib| mib * MIB) {
            let [less, limits] = [memory - MIB, memory].map(Limits::for_memory);
            assert!(limits.fetching + limits.sending <= memory / 2 && limits.fills <= memory / 4);
            assert!(less.requests <= limits.requests && less.readahead <= limits.readahead);
            assert!(less.sending <= limits.sending && less.fills <= limits.fills);
        }
    }

    #[test]
    fn a_larger_host_drains_faster() {
        let rates = [2, 16, 96, 1024].map(|cpus| Host { cpus, memory: GIB }.drain_rate());
        assert_eq!(rates, [512, 512, 3072, 8192].map(Size::mib));
    }
}
