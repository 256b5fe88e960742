//! The access patterns under a memory limit.

use std::fs::File;
use std::io::Read as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use millpond_process::limits::raise_open_files;
use millpond_s3_fixture::S3Fixture;

use super::MemoryArgs;
use crate::measure::Sample;
use crate::scenario::Context;
use crate::workload::{
    Access, DataSource, FileInfo, FileTask, FileWork, ReadPattern, ReadShape, ReadWorkload,
    RunLength, SeededFiles, total_bytes,
};

pub(super) const BUCKET: &str = "lake";
/// Number of large files, and of threads that read them.
const JOBS: usize = 4;
/// Size of a small file in bytes.
const SMALL_SIZE: u64 = 24 << 10;
/// Number of files that are open at the same time.
const OPEN: usize = 1000;
/// Number of threads that read while these files are open.
const READERS: usize = 64;

/// Reads files of a mount, and compares every byte.
type Pattern = fn(&MemoryLoadPlan, &DataSource) -> Result<Sample>;

/// The ways to read the files, in their order, with the names that rows use for them.
pub(super) const PATTERNS: [(&str, Pattern); 6] = [
    ("sequential_cold", MemoryLoadPlan::read_large),
    ("sequential_again", |plan, mount| {
        mount.drop_pages(plan.large.files())?;
        plan.read_large(mount)
    }),
    ("random", MemoryLoadPlan::read_at_random),
    ("small_files", |plan, mount| {
        FileWork::verified_reads(mount, &plan.small)
            .workers(JOBS)
            .pass(&[])
    }),
    ("list", MemoryLoadPlan::list),
    ("many_open", MemoryLoadPlan::read_many_open),
];

/// Files and times of a case.
#[derive(Debug)]
pub(super) struct MemoryLoadPlan {
    large: SeededFiles,
    small: SeededFiles,
    random: Duration,
    seed: u64,
}

impl MemoryLoadPlan {
    /// Plans large files with a total of `bytes`, and small files.
    pub(super) fn new(context: &Context, args: &MemoryArgs, bytes: u64) -> Self {
        let (seed, jobs) = (context.seed << 20, JOBS as u64);
        let random = Duration::from_secs(context.pick(8, 1));
        let small = FileInfo::numbered("small/", context.pick(4000, 600), SMALL_SIZE);
        Self {
            large: SeededFiles::new(FileInfo::numbered("large/", jobs, bytes / jobs), seed),
            small: SeededFiles::new(small, seed + jobs),
            random: args.common.duration.unwrap_or(random),
            seed,
        }
    }

    /// Stores all files on the S3 server.
    pub(super) fn put(&self, s3: &S3Fixture) {
        self.large.put(s3, BUCKET, "");
        self.small.put(s3, BUCKET, "");
    }

    /// Returns a description of all reads, for the note of the row.
    pub(super) fn describe(&self) -> String {
        format!(
            "read: {} MiB of large files in order by {JOBS} jobs, twice, and at random for {:.1} s, {} files of {} KiB, \
             a listing, {OPEN} open files with {READERS} readers",
            total_bytes(self.large.files()) >> 20,
            self.random.as_secs_f64(),
            self.small.files().len(),
            SMALL_SIZE >> 10
        )
    }

    /// Reads each large file from start to end, all at the same time.
    fn read_large(&self, mount: &DataSource) -> Result<Sample> {
        FileWork::verified_reads(mount, &self.large)
            .workers(JOBS)
            .pass(&[])
    }

    /// Reads random pieces of the large files for the time of the plan, bypassing the kernel's page cache.
    fn read_at_random(&self, mount: &DataSource) -> Result<Sample> {
        let shape = ReadShape::new(ReadPattern::Random, 128 << 10, JOBS).with(Access::Direct);
        let reads = ReadWorkload::verified(&self.large, shape, self.seed);
        reads
            .run(mount, RunLength::Time(self.random), &[])?
            .without_errors()
    }

    /// Lists the small files with their attributes.
    fn list(&self, mount: &DataSource) -> Result<Sample> {
        let files = self.small.files();
        let found = FileWork::new(FileTask::LongList, mount, files)
            .pass(&[])?
            .ops;
        ensure!(
            found == files.len() as u64,
            "{found} of {} files are listed",
            files.len()
        );
        Ok(Sample::default())
    }

    /// Opens and reads 1000 small files, and keeps them open while 64 threads read a part of a large file each.
    fn read_many_open(&self, mount: &DataSource) -> Result<Sample> {
        raise_open_files();
        let open = |(index, info): (usize, &FileInfo)| {
            let (mut file, mut bytes) = (File::open(mount.path(&info.path))?, Vec::new());
            file.read_to_end(&mut bytes)?;
            self.small.check(index, 0, &bytes).map(|()| file)
        };
        let files = self.small.files().iter().enumerate().cycle().take(OPEN);
        let _open = files.map(open).collect::<Result<Vec<_>>>()?;
        ReadWorkload::verified(&self.large, ReadShape::SEQUENTIAL.by(READERS), self.seed)
            .pass(mount)
    }
}
