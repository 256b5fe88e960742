//! Order, size and parallelism of reads, and the names of these combinations.

use super::ReadPattern;
use crate::record::Figure;

/// Size in bytes. Random reads below it are counted, larger ones are measured in bytes per second.
const LARGE: u64 = 64 << 10;

/// Order, size and parallelism of reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadShape {
    pub(crate) pattern: ReadPattern,
    /// Bytes of one read, at least 1.
    pub(crate) block: u64,
    /// Number of threads, at least 1.
    pub(crate) jobs: usize,
    pub(crate) access: Access,
}

/// The way in which the files of a directory are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// By calls, through the page cache.
    Buffered,
    /// By calls with `O_DIRECT`, which bypass the page cache.
    Direct,
    /// By copies from a memory mapping.
    Mapped,
}

impl ReadShape {
    /// Describes reads by calls, without a mapping.
    pub(crate) const fn new(pattern: ReadPattern, block: u64, jobs: usize) -> Self {
        Self {
            pattern,
            block,
            jobs,
            access: Access::Buffered,
        }
    }

    /// One thread that reads 1 MiB at a time from start to end.
    pub(crate) const SEQUENTIAL: Self = Self::new(ReadPattern::Sequential, 1 << 20, 1);

    /// One thread that copies from a mapping from start to end.
    pub(crate) const MAPPED: Self = Self::SEQUENTIAL.with(Access::Mapped);

    /// Returns the same reads in another way.
    pub(crate) const fn with(self, access: Access) -> Self {
        Self { access, ..self }
    }

    /// Returns the same reads by `jobs` threads.
    pub(crate) const fn by(self, jobs: usize) -> Self {
        Self { jobs, ..self }
    }

    /// Returns the last part of a case's name: `seq-1m-4jobs`, `rand-4k-1job`, `mmap-1job`.
    pub(crate) fn name(&self) -> String {
        let plural = if self.jobs == 1 { "" } else { "s" };
        format!("{}-{}job{plural}", self.name_without_jobs(), self.jobs)
    }

    /// Returns the [`name`](Self::name) without the number of jobs: `seq-1m`.
    pub(crate) fn name_without_jobs(&self) -> String {
        if *self == Self::MAPPED.by(self.jobs) {
            return "mmap".to_owned();
        }
        let mapped = if self.access == Access::Mapped {
            "mmap-"
        } else {
            ""
        };
        let pattern = match self.pattern {
            ReadPattern::Sequential => "seq",
            ReadPattern::Random => "rand",
            ReadPattern::Strided => "strided",
        };
        format!("{mapped}{pattern}-{}", short_size(self.block))
    }

    /// Returns the quantity that is measured: operations per second for small random reads, otherwise throughput.
    pub(crate) const fn figure(&self) -> Figure {
        match self.pattern {
            ReadPattern::Random | ReadPattern::Strided if self.block < LARGE => {
                Figure::Ops("reads/s")
            }
            _ => Figure::Throughput,
        }
    }
}

/// Formats a number of bytes for a name: `128k`, `1m`.
fn short_size(bytes: u64) -> String {
    let units = [(30, "g"), (20, "m"), (10, "k")];
    let fits = |(shift, _): &(u32, _)| bytes > 0 && bytes.is_multiple_of(1 << shift);
    match units.into_iter().find(fits) {
        Some((shift, unit)) => format!("{}{unit}", bytes >> shift),
        None => format!("{bytes}b"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_the_goals() {
        let name = |pattern, block, jobs| ReadShape::new(pattern, block, jobs).name();
        assert_eq!(name(ReadPattern::Sequential, 1 << 20, 1), "seq-1m-1job");
        assert_eq!(
            name(ReadPattern::Sequential, 128 << 10, 32),
            "seq-128k-32jobs"
        );
        assert_eq!(name(ReadPattern::Random, 4096, 4), "rand-4k-4jobs");
        assert_eq!(name(ReadPattern::Strided, 1000, 1), "strided-1000b-1job");
        assert_eq!(ReadShape::MAPPED.name(), "mmap-1job");
        let mapped = ReadShape::new(ReadPattern::Random, 4096, 1)
            .by(2)
            .with(Access::Mapped);
        assert_eq!(mapped.name(), "mmap-rand-4k-2jobs");
    }

    #[test]
    fn small_random_reads_are_measured_per_second_and_all_others_in_bytes() {
        let figure = |pattern, block| ReadShape::new(pattern, block, 1).figure();
        assert_eq!(figure(ReadPattern::Random, 4096), Figure::Ops("reads/s"));
        assert_eq!(figure(ReadPattern::Random, 256 << 10), Figure::Throughput);
        assert_eq!(figure(ReadPattern::Sequential, 4096), Figure::Throughput);
    }
}
