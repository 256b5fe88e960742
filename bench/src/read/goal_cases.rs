//! The cases that `bench/goals.toml` names, on mounts and clusters that are started for them.
//!
//! | module | contains |
//! |---|---|
//! | `warm` | reads from the kernel's pages, and from the memory tier of a mount |
//! | `ring` | reads from three nodes |
//! | `cold` | reads from a store with the latencies of S3 |
//! | `library` | reads through the client library, without a mount |

mod cold;
mod library;
mod ring;
mod warm;

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use millpond_fuse::preflight;
use millpond_process::Size;

use super::SCENARIO;
use super::args::ReadArgs;
use super::dataset::SeededFiles;
use super::layout::FileInfo;
use super::missing_rows;
use super::shape::ReadShape;
use super::source::DataSource;
use super::verify::{self, VerifyResult};
use super::workload::{ReadWorkload, RunLength};
use crate::measure::{Sample, interrupt};
use crate::process_cluster::MountProcess;
use crate::record::{FigureProof, KernelCache, Row, Status};
use crate::scenario::Context;

/// Name of the file that is read.
const FILE: &str = "data";
/// Flags of mounts that trust attributes for an hour, so that only reads of data can reach the store.
const LONG_TTL: [&str; 2] = ["--metadata-ttl", "1h"];

/// Cases that share a setup.
struct CaseGroup {
    /// Name and figure of each case.
    cases: &'static [missing_rows::CaseFigure],
    /// Measures the given cases, which are the wanted ones.
    run: fn(&GoalFixture<'_>, &[&str]) -> Result<Vec<Row>>,
}

const GROUPS: [CaseGroup; 6] = [
    CaseGroup {
        cases: &[
            ("fuse/kernel-warm/seq-1m-1job", "throughput"),
            ("fuse/kernel-warm/rand-4k-1job", "rate"),
            ("fuse/kernel-warm/mmap-1job", "throughput"),
        ],
        run: warm::kernel_warm,
    },
    CaseGroup {
        cases: &[
            ("fuse/tier-warm/seq-1m-1job", "throughput"),
            ("fuse/tier-warm/seq-1m-4jobs", "throughput"),
            ("fuse/tier-warm/seq-128k-1job", "throughput"),
            ("fuse/tier-warm/rand-4k-4jobs", "rate"),
        ],
        run: warm::tier_warm,
    },
    CaseGroup {
        cases: &[
            ("fuse/passthrough/seq-1m-1job", "throughput"),
            ("fuse/passthrough/seq-1m-4jobs", "throughput"),
            ("fuse/passthrough/rand-4k-1job", "rate"),
            ("fuse/passthrough/mmap-1job", "throughput"),
        ],
        run: warm::passthrough,
    },
    CaseGroup {
        cases: &[
            ("fuse/ring/seq-1m-4jobs", "throughput"),
            ("fuse/ring/one-thread", "ratio"),
            ("fuse/ring/rand-256k-1job", "throughput"),
            ("library/ring/seq-1m-4jobs", "throughput"),
        ],
        run: ring::run,
    },
    CaseGroup {
        cases: &[
            ("fuse/cold/seq-1m-1job", "throughput"),
            ("fuse/cold/first-byte", "p50"),
            ("fuse/cold/rand-4k-bytes", "amplification"),
        ],
        run: cold::run,
    },
    CaseGroup {
        cases: &[
            ("library/tier-warm/seq-1m-1job", "throughput"),
            ("library/tier-warm/rand-4k-4jobs", "rate"),
        ],
        run: library::run,
    },
];

/// Measures the selected cases and returns their rows. A group that fails leaves rows that describe the failure.
///
/// # Errors
/// If the data cannot be written, or when interrupted.
pub(super) fn run(context: &Context, args: &ReadArgs) -> Result<Vec<Row>> {
    let mut all = GROUPS.iter().flat_map(|group| group.cases);
    if !all.any(|(case, _)| context.wanted.wants(case)) {
        return Ok(Vec::new());
    }
    let fixture = GoalFixture::new(context, args)?;
    let may_mount = preflight::check_right();
    let mut rows = Vec::new();
    for group in &GROUPS {
        interrupt::check()?;
        rows.extend(group.measure(&fixture, may_mount.as_ref().err())?);
    }
    Ok(rows)
}

impl CaseGroup {
    /// Measures the wanted cases of the group. `no_mount` is the reason why this process cannot mount, if there is one.
    /// Cases that it prevents, and those that fail, get rows that describe why.
    fn measure(
        &self,
        fixture: &GoalFixture<'_>,
        no_mount: Option<&millpond_fuse::MountError>,
    ) -> Result<Vec<Row>> {
        let context = fixture.context;
        let mut rows = Vec::new();
        if let Some(why) = no_mount {
            let fuse = |(case, _): &&missing_rows::CaseFigure| case.starts_with("fuse/");
            let fuse: Vec<_> = self.cases.iter().filter(fuse).copied().collect();
            let (status, why) = (Status::Impossible, why.to_string());
            missing_rows::add_missing_rows(context, SCENARIO, &fuse, &mut rows, status, &why);
        }
        let cases = self.cases.iter().map(|(case, _)| *case);
        let open: Vec<_> = cases
            .filter(|case| context.wanted.wants(case))
            .filter(|case| !rows.iter().any(|row| row.case == *case))
            .collect();
        if open.is_empty() {
            return Ok(rows);
        }
        let why = match (self.run)(fixture, &open) {
            Ok(measured) => {
                rows.extend(measured);
                "it was not measured".to_owned()
            }
            Err(error) => {
                interrupt::check()?;
                format!("{error:#}")
            }
        };
        missing_rows::add_missing_rows(
            context,
            SCENARIO,
            self.cases,
            &mut rows,
            Status::Failed,
            &why,
        );
        Ok(rows)
    }
}

/// Context and data that all groups use.
#[derive(Debug)]
struct GoalFixture<'a> {
    context: &'a Context,
    /// A directory with one file, [`FILE`].
    data: SeededFiles,
}

impl<'a> GoalFixture<'a> {
    /// Writes the data to a new directory.
    fn new(context: &'a Context, args: &ReadArgs) -> Result<Self> {
        let usual = Size::mib(context.pick(256, 64));
        let size = args.size.unwrap_or(usual).bytes();
        context.step(format!("writing {} MiB of data", size >> 20));
        let files: Arc<[FileInfo]> = one_file(FILE, size);
        let data = SeededFiles::write(&context.new_dir("data")?, files, context.seed)?;
        Ok(Self { context, data })
    }

    /// Returns the size of the file in bytes.
    fn size(&self) -> u64 {
        self.data.files()[0].size
    }

    /// Returns the URI of the store that holds the data.
    fn uri(&self) -> String {
        format!("file://{}", self.data.dir().display())
    }

    /// Returns the directory of the store, to be read directly.
    fn local(&self) -> DataSource {
        DataSource::Dir(self.data.dir().to_owned())
    }

    /// Returns a size of memory that holds all data with room to spare.
    fn ample_memory(&self) -> Size {
        Size::mib(self.size() / (512 << 10) + 64)
    }

    /// Describes reads of `files` in the order and size of `shape`.
    fn workload(&self, files: &Arc<[FileInfo]>, shape: ReadShape) -> ReadWorkload {
        ReadWorkload::new(files, shape, self.context.seed, 1)
    }

    /// Drops the kernel's pages of `source`, then reads everything twice without measuring it. A mount
    /// fills the page cache in the second pass.
    fn warm(&self, source: &DataSource) -> Result<()> {
        self.context.step("warming up");
        if let Some(dir) = source.dir() {
            // Pages that a writer has left are read at another speed than those that a reader has left.
            super::page_cache::drop_pages(dir, self.data.files())?;
        }
        let once = self.workload(self.data.files(), ReadShape::SEQUENTIAL);
        for _ in 0..2 {
            once.run(source, RunLength::Pass, &[], self.context.progress())?
                .without_errors()?;
        }
        Ok(())
    }

    /// Runs `workload` on `source` for the [`duration`](Context::duration) of a run, and returns what it measured,
    /// including the CPU time of the processes `pids`. Shows `case` on the terminal.
    fn run(
        &self,
        case: &str,
        workload: &ReadWorkload,
        source: &DataSource,
        pids: &[u32],
    ) -> Result<Sample> {
        self.context.step(case);
        let length = RunLength::Time(self.context.duration);
        workload.run(source, length, pids, self.context.progress())
    }

    /// Does the same as [`run`](Self::run) in the directory `dir`, but makes the kernel drop its pages of `files` there
    /// before each pass. Stores the result of the last drop in `dropped`.
    fn run_dropped(
        &self,
        case: &str,
        workload: &ReadWorkload,
        (dir, files): (&Path, &[FileInfo]),
        pids: &[u32],
        dropped: &mut Option<KernelCache>,
    ) -> Result<Sample> {
        self.context.step(case);
        let (time, progress) = (self.context.duration, self.context.progress());
        let source = DataSource::Dir(dir.to_owned());
        workload.passes(&source, time, pids, progress, || {
            *dropped = Some(super::page_cache::drop_pages(dir, files)?);
            Ok(())
        })
    }

    /// Reads all data from `source` and compares every byte.
    fn verify(&self, source: &DataSource) -> VerifyResult {
        self.context.step("comparing every byte");
        verify::compare_with_seed(source, &self.data)
    }
}

/// Describes a single file.
fn one_file(path: &str, size: u64) -> Arc<[FileInfo]> {
    let path = path.to_owned();
    vec![FileInfo { path, size }].into()
}

/// Returns a proof with the use of the UFS during a measurement, and with the state of the kernel's pages.
fn usage_proof(used: crate::cluster::UfsUsage, kernel_cache: Option<KernelCache>) -> FigureProof {
    FigureProof {
        ufs_requests: Some(used.requests),
        ufs_bytes: Some(used.bytes),
        kernel_cache,
        ..FigureProof::default()
    }
}

/// Bytes that a mount has served so far, in total and by source.
#[derive(Debug, Clone, Copy)]
struct ServedBytes {
    all: f64,
    memory: f64,
    peer: f64,
}

impl ServedBytes {
    /// Returns the bytes that `mount` has served since its start.
    fn of_mount(mount: &MountProcess) -> Result<Self> {
        let metrics = mount.metrics()?;
        let sum = |labels: &[&str]| metrics.sum("millpond_client_read_bytes_total", labels);
        Ok(Self {
            all: sum(&[]),
            memory: sum(&["source=\"memory\""]),
            peer: sum(&["source=\"peer\""]),
        })
    }

    /// Returns which share of the bytes served since `earlier` came from the mount's memory tier, and which from cache
    /// nodes.
    fn shares_since(self, earlier: Self) -> (f64, f64) {
        let all = self.all - earlier.all;
        (
            (self.memory - earlier.memory) / all,
            (self.peer - earlier.peer) / all,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_names_are_unique_and_begin_with_the_access() {
        let mut cases: Vec<_> = GROUPS.iter().flat_map(|group| group.cases).collect();
        assert!(
            cases
                .iter()
                .all(|(case, _)| { case.starts_with("fuse/") || case.starts_with("library/") })
        );
        let all = cases.len();
        cases.sort_unstable();
        cases.dedup();
        assert_eq!(cases.len(), all);
    }
}
