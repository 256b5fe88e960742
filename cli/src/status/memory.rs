//! The memory use of a mount, by purpose.

use millpond_fuse::control::Stats;
use serde::Serialize;

use crate::output::human;

/// Memory of a mount's process by purpose, in bytes. The parts add up to `resident`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct MountMemory {
    /// Memory of the whole process.
    resident: u64,
    /// File data that is cached for later reads.
    cached: u64,
    /// Present limit for cached data, written data and data fetched ahead.
    cache_limit: u64,
    /// The same limit while memory is not short.
    cache_capacity: u64,
    /// Data on its way from stores, nodes and the local disk, or to that disk.
    reading: u64,
    /// Files that are being written, and parts of them on their way to the stores.
    writing: u64,
    /// Attributes and listings.
    metadata: u64,
    /// Connections, names that the kernel knows, buffers and stacks.
    other: u64,
    /// Freed memory that the allocator keeps. `None` if the allocator does not report it.
    freed: Option<u64>,
    /// Pages of the program's file, which the kernel can drop when memory is short.
    program: u64,
    /// Number of names that the kernel knows. Each takes about 400 bytes.
    inodes: u64,
    /// Number of open files.
    open_files: u64,
}

impl MountMemory {
    /// Sorts the counters of a mount by purpose.
    pub(super) fn of(stats: &Stats) -> Self {
        let memory = stats.client.memory;
        let writing = memory.drafts + memory.sending;
        // Only data that has arrived takes memory, and that is counted as cached.
        let reading = memory.fetching + memory.to_disk;
        let known = memory.cached + reading + writing + memory.metadata;
        let own = stats.resident_bytes.saturating_sub(stats.file_bytes);
        let freed = stats.allocated_bytes;
        let freed = freed.map(|allocated| own.saturating_sub(allocated));
        Self {
            resident: stats.resident_bytes,
            cached: memory.cached,
            cache_limit: memory.tier_limit,
            cache_capacity: memory.tier_capacity,
            reading,
            writing,
            metadata: memory.metadata,
            other: own.saturating_sub(known + freed.unwrap_or(0)),
            freed,
            program: stats.file_bytes,
            inodes: stats.inodes,
            open_files: stats.open_files,
        }
    }

    /// Returns the output lines.
    pub(super) fn lines(&self) -> Vec<String> {
        let short = match self.cache_limit < self.cache_capacity {
            true => format!(
                ", but {} while other uses or programs need the memory",
                human(self.cache_limit)
            ),
            false => String::new(),
        };
        let mut lines = vec![
            format!("{} in use now, of which", human(self.resident)),
            format!(
                "{} cached data (at most {}{short})",
                human(self.cached),
                human(self.cache_capacity)
            ),
            format!("{} data being read", human(self.reading)),
            format!("{} data being written", human(self.writing)),
            format!("{} attributes and listings", human(self.metadata)),
            format!(
                "{} connections, buffers, {} names and {} open files",
                human(self.other),
                self.inodes,
                self.open_files
            ),
        ];
        if let Some(freed) = self.freed {
            lines.push(format!("{} freed, kept by the allocator", human(freed)));
        }
        lines.push(format!("{} the program itself", human(self.program)));
        lines
    }
}

#[cfg(test)]
mod tests {
    use millpond_client::{ClientStats, MemoryUse};

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_parts_add_up_to_the_resident_memory() {
        let mut stats = Stats {
            resident_bytes: 400 * MIB,
            file_bytes: 20 * MIB,
            allocated_bytes: Some(350 * MIB),
            client: ClientStats {
                memory: MemoryUse {
                    cached: 200 * MIB,
                    promised: 90 * MIB,
                    tier_limit: 300 * MIB,
                    tier_capacity: 300 * MIB,
                    fetching: 10 * MIB,
                    to_disk: 5 * MIB,
                    drafts: 8 * MIB,
                    sending: 64 * MIB,
                    metadata: 3 * MIB,
                },
                ..ClientStats::default()
            },
            ..Stats::default()
        };
        let memory = MountMemory::of(&stats);
        assert_eq!((memory.other, memory.freed), (60 * MIB, Some(30 * MIB)));
        let parts = memory.cached + memory.reading + memory.writing + memory.metadata;
        assert_eq!(parts + (60 + 30 + 20) * MIB, memory.resident);
        let text = memory.lines().join("\n");
        assert!(!text.contains("while other uses"), "{text}");
        stats.client.memory.tier_limit = 100 * MIB;
        stats.allocated_bytes = None;
        let text = MountMemory::of(&stats).lines().join("\n");
        assert!(text.contains("100.0 MiB while other uses"), "{text}");
        assert!(!text.contains("allocator"), "{text}");
    }
}
