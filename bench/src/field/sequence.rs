//! The operations on each mount, in their order.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::fixture::{FieldFixture, FieldMount};
use super::tools::{self, Fio};
use super::{CASES, MountResults};
use crate::measure::{Sample, interrupt};
use crate::workload::{DataSource, FileTask, FileWork, verify};

/// Measures each wanted case of `mounts` once, on up to four new mounts, and adds the results to `found`.
///
/// # Errors
/// If a mount does not start, a read fails, or when interrupted.
pub(super) fn run(mounts: &MountKind<'_>, found: &mut MountResults) -> Result<()> {
    let one = [
        "cold/ls-lR",
        "warm/ls-lR",
        "cold/dd",
        "cold/dd-of-ranges",
        "warm/dd",
        "reread/dd",
        "warm/fio-4k-1job",
        "warm/fio-4k-4jobs",
        "warm/fio-128k-1job",
        "warm/fio-128k-4jobs",
        "warm/fio-4k-buffered",
        "memory",
    ];
    if mounts.wants(&one) {
        mounts.measure_one_file(found)?;
    }
    if mounts.wants(&["cold/4-dd", "warm/4-dd", "reread/4-dd"]) {
        mounts.measure_four_files(found)?;
    }
    if mounts.wants(&["cold/small-1"]) {
        // The case needs a mount of its own: after another one, the files would be cached.
        let mounted = mounts.new_mount()?;
        mounts.step("cold/small-1");
        found.add("cold/small-1", mounts.read_small_files(&mounted, 1)?);
    }
    let small = [
        "cold/small-8",
        "warm/small-1",
        "warm/small-8",
        "reread/small-1",
        "reread/small-8",
        "memory",
    ];
    if mounts.wants(&small) {
        mounts.measure_small_files(found)?;
    }
    Ok(())
}

/// Describes a run of `fio` with the length that the user wants: random reads of `block` bytes by `jobs` jobs. `direct`
/// bypasses the page cache.
pub(super) const fn fio_job(
    fixture: &FieldFixture<'_>,
    block: &'static str,
    jobs: u32,
    direct: bool,
) -> Fio {
    Fio {
        block,
        jobs,
        direct,
        time: fixture.context.duration,
    }
}

/// Opens, reads and closes each small file below `root` once, in order, by `workers` threads. The sample includes the
/// CPU time of the processes `pids`.
///
/// # Errors
/// If a file cannot be read.
pub(super) fn read_small_files(
    fixture: &FieldFixture<'_>,
    root: &Path,
    workers: usize,
    pids: &[u32],
) -> Result<Sample> {
    let work = FileWork::new(
        FileTask::Read,
        &DataSource::Dir(root.to_owned()),
        fixture.small(),
    );
    work.workers(workers).pass(pids)
}

/// A kind of mount that the operations run on.
pub(super) struct MountKind<'a> {
    pub(super) fixture: &'a FieldFixture<'a>,
    /// First part of the names of its cases: `disk`.
    pub(super) name: &'a str,
    /// Cases that are measured, unless the user wants fewer.
    pub(super) cases: &'a [&'static str],
    /// Starts a new mount, which has read nothing yet.
    pub(super) start: &'a dyn Fn() -> Result<FieldMount>,
}

impl MountKind<'_> {
    /// Measures on a new mount how the tree is listed, and how the first large file is read by `dd` and `fio`.
    fn measure_one_file(&self, found: &mut MountResults) -> Result<()> {
        let mounted = self.new_mount()?;
        let (root, pids) = (&mounted.root, mounted.pids());
        for case in ["cold/ls-lR", "warm/ls-lR"] {
            self.step(case);
            found.add(case, tools::list(root, &pids)?);
        }
        let files = self.fixture.large(root);
        let file = &files[..1];
        self.step("cold/dd");
        let cold = tools::dd(file, &pids)?;
        // The same run is compared with two baselines.
        found.add("cold/dd-of-ranges", cold.clone());
        found.add("cold/dd", cold);
        self.read_again(["warm/dd", "reread/dd"], file, &pids, found)?;
        self.fixture.drop_caches();
        for (case, block, jobs) in [
            ("warm/fio-4k-1job", "4k", 1),
            ("warm/fio-4k-4jobs", "4k", 4),
            ("warm/fio-128k-1job", "128k", 1),
            ("warm/fio-128k-4jobs", "128k", 4),
        ] {
            if self.wants(&[case]) {
                self.step(case);
                let sample = fio_job(self.fixture, block, jobs, true).run(&files[0], &pids)?;
                found.add(case, sample);
            }
        }
        let case = "warm/fio-4k-buffered";
        if self.wants(&[case]) {
            self.fixture.drop_caches();
            self.step(case);
            let sample = fio_job(self.fixture, "4k", 1, false).run(&files[0], &pids)?;
            found.add(case, sample);
        }
        found.add_memory(&mounted)
    }

    /// Measures on a new mount how four `dd` read the four large files at the same time.
    fn measure_four_files(&self, found: &mut MountResults) -> Result<()> {
        let mounted = self.new_mount()?;
        let (files, pids) = (self.fixture.large(&mounted.root), mounted.pids());
        self.step("cold/4-dd");
        found.add("cold/4-dd", tools::dd(&files, &pids)?);
        self.read_again(["warm/4-dd", "reread/4-dd"], &files, &pids, found)?;
        found.add_memory(&mounted)
    }

    /// Drops the kernel's caches, and reads `files` three times. The first pass is the case `warm`, the third `reread`.
    fn read_again(
        &self,
        [warm, reread]: [&'static str; 2],
        files: &[PathBuf],
        pids: &[u32],
        found: &mut MountResults,
    ) -> Result<()> {
        self.fixture.drop_caches();
        self.step(warm);
        found.add(warm, tools::dd(files, pids)?);
        self.step(reread);
        // A mount fills the page cache when an inode that the kernel has kept is read for the second time.
        tools::dd(files, pids)?;
        found.add(reread, tools::dd(files, pids)?);
        Ok(())
    }

    /// Measures on a new mount how 1 and 8 threads read the small files. In the first round, also compares every byte
    /// of all files.
    fn measure_small_files(&self, found: &mut MountResults) -> Result<()> {
        let mounted = self.new_mount()?;
        self.step("cold/small-8");
        found.add("cold/small-8", self.read_small_files(&mounted, 8)?);
        for (warm, reread, workers) in [
            ("warm/small-1", "reread/small-1", 1),
            ("warm/small-8", "reread/small-8", 8),
        ] {
            self.fixture.drop_caches();
            for case in [warm, reread] {
                self.step(case);
                found.add(case, self.read_small_files(&mounted, workers)?);
            }
        }
        let is_first = found.verified.bytes == 0;
        if is_first {
            self.fixture.context.step("comparing every byte");
            let source = DataSource::Dir(mounted.root.clone());
            found.verified = verify::compare_with_seed(&source, &self.fixture.data);
        }
        found.add_memory(&mounted)
    }

    /// Reads all small files of the mount once, by `workers` threads.
    fn read_small_files(&self, mounted: &FieldMount, workers: usize) -> Result<Sample> {
        read_small_files(self.fixture, &mounted.root, workers, &mounted.pids())
    }

    /// Starts a new mount, which has read nothing yet.
    fn new_mount(&self) -> Result<FieldMount> {
        interrupt::check()?;
        (self.start)()
    }

    /// Reports whether any of `cases` is wanted.
    fn wants(&self, cases: &[&str]) -> bool {
        let wanted = |case: &&str| {
            debug_assert!(*case == "memory" || CASES.iter().any(|known| known.case == *case));
            self.cases.contains(case) && self.fixture.context.wanted.wants(&self.full_name(case))
        };
        cases.iter().any(wanted)
    }

    /// Shows on the terminal that `case` is measured now.
    fn step(&self, case: &str) {
        self.fixture.context.step(self.full_name(case));
    }

    /// Returns the full name of a case: `disk/cold/dd`.
    fn full_name(&self, case: &str) -> String {
        format!("{}/{case}", self.name)
    }
}
