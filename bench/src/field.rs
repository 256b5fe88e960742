//! `millpond-bench field`: measures mounts with the tools that users compare file systems with.
//!
//! The other scenarios compare each part of Millpond with the best that this machine can do. This one compares the
//! whole mount with a local directory of the same files, and with the store itself, by `dd`, `fio`, `ls`, `curl` and a
//! reader of small files.
//!
//! | module | contains |
//! |---|---|
//! | `fixture` | the files, in a local directory and in a store, and their mounts |
//! | `tools` | the external programs and their output |
//! | `baseline` | the same operations on the local directory and on the store |
//! | `sequence` | the operations on each mount, in their order |
//! | `products` | the same operations on other products, and the table that compares them |

mod baseline;
mod fixture;
pub(crate) mod products;
mod sequence;
pub(crate) mod tools;

use std::collections::BTreeMap;

use anyhow::Result;
use clap::{Args, ValueEnum};
use millpond_fuse::preflight;
use millpond_process::{Size, UsageError};

use crate::measure::{Sample, Spread, interrupt};
use crate::record::{Better, Figure, Row, Status};
use crate::scenario::{CommonArgs, Context};
use crate::workload::verify;

use baseline::Baseline;
use fixture::{FieldFixture, FieldMount, PeakMemory};
use sequence::MountKind;

const SCENARIO: &str = "field";
const MIB: u64 = 1 << 20;

/// Run the tools that users compare file systems with, on Millpond's mounts, on a local directory and on the store.
///
/// The data consists of 4 large files and many of 128 KiB in 20 directories. It is in an S3 server of this program
/// without any latency, and in a local directory. Large files are read by dd, at random by fio with O_DIRECT, and four
/// at once by four dd. Small files are opened, read and closed by 1 and 8 threads. Everything is listed by ls -lR. Each
/// operation runs with a new mount and cluster (cold), with everything cached but not in the kernel (warm), and again
/// with the kernel's pages (reread). Cold figures are compared with curl, the others with the local directory.
///
/// With --peers, the same operations and some writes run on Millpond, JuiceFS, rclone and s3fs in turn, over a store
/// that answers at once and over one with the latency of S3. One table then compares them.
///
/// --duration is the length of each run of fio.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  millpond-bench field --quick
  millpond-bench field --setup memory,cluster --runs 3
  millpond-bench field --case disk/warm --json
  millpond-bench field --peers --case peers/s3-latency")]
pub struct FieldArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Size of each of the 4 large files, of which --peers needs one [default: 256MiB, with --quick 64MiB]
    #[arg(long, value_name = "SIZE")]
    pub size: Option<Size>,
    /// Number of small files [default: 2000, with --quick 400; with --peers 400 and 100]
    #[arg(long, value_name = "N")]
    pub files: Option<usize>,
    /// Compare Millpond with JuiceFS, rclone and s3fs, as far as they are installed
    #[arg(long, conflicts_with = "setup")]
    pub peers: bool,
    /// Kinds of mounts to measure
    #[arg(
        long,
        value_enum,
        value_name = "SETUP,…",
        value_delimiter = ',',
        default_values_t = Setup::ALL
    )]
    pub setup: Vec<Setup>,
}

/// A kind of mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Setup {
    /// A mount of the store without a cluster, with memory for all data.
    Memory,
    /// The same with 256 MiB of memory and a local disk tier.
    Disk,
    /// A cluster of three nodes with memory for all data, and a mount with 256 MiB.
    Cluster,
}

impl Setup {
    const ALL: [Self; 3] = [Self::Memory, Self::Disk, Self::Cluster];

    const fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Cluster => "cluster",
        }
    }
}

impl FieldArgs {
    /// Refuses values that the parser accepts but that make no sense.
    fn validate(&self) -> Result<(), UsageError> {
        if self.size.is_some_and(|size| size < Size::mib(1)) {
            return Err(UsageError::new("--size must be at least 1MiB"));
        }
        if self.files == Some(0) {
            return Err(UsageError::new("--files must be at least 1"));
        }
        Ok(())
    }
}

/// A case with the quantity that is measured, and the operation that it is compared with.
#[derive(Debug, Clone, Copy)]
struct FieldCase {
    case: &'static str,
    figure: Figure,
    /// Returns the operation that the case is compared with. It depends on the kind of mount: reads from a disk tier
    /// are compared with a disk.
    baseline: fn(Setup) -> Baseline,
}

const FILES: Figure = Figure::Ops("files/s");
const READS: Figure = Figure::Ops("reads/s");

const CASES: [FieldCase; 21] = [
    FieldCase::new("cold/ls-lR", Figure::Seconds, |_| Baseline::List),
    FieldCase::new("warm/ls-lR", Figure::Seconds, |_| Baseline::List),
    FieldCase::new("cold/dd", Figure::Throughput, |_| Baseline::Get),
    FieldCase::new("warm/dd", Figure::Throughput, |setup| match setup {
        Setup::Disk => Baseline::DdDropped,
        Setup::Memory | Setup::Cluster => Baseline::Dd,
    }),
    FieldCase::new("reread/dd", Figure::Throughput, |_| Baseline::Dd),
    FieldCase::new("warm/fio-4k-1job", READS, |_| Baseline::Fio("4k", 1)),
    FieldCase::new("warm/fio-4k-1job", Figure::P50, |_| Baseline::Fio("4k", 1)),
    FieldCase::new("warm/fio-4k-4jobs", READS, |_| Baseline::Fio("4k", 4)),
    FieldCase::new("warm/fio-128k-1job", READS, |_| Baseline::Fio("128k", 1)),
    FieldCase::new("warm/fio-128k-4jobs", READS, |_| Baseline::Fio("128k", 4)),
    FieldCase::new("warm/fio-4k-buffered", READS, |_| Baseline::FioBuffered),
    FieldCase::new("cold/4-dd", Figure::Throughput, |_| Baseline::Get4),
    FieldCase::new("warm/4-dd", Figure::Throughput, |_| Baseline::Dd4Dropped),
    FieldCase::new("reread/4-dd", Figure::Throughput, |_| Baseline::Dd4),
    FieldCase::new("cold/small-1", FILES, |_| Baseline::GetSmall(1)),
    FieldCase::new("cold/small-8", FILES, |_| Baseline::GetSmall(8)),
    FieldCase::new("warm/small-1", FILES, |_| Baseline::SmallDropped(1)),
    FieldCase::new("warm/small-8", FILES, |_| Baseline::SmallDropped(8)),
    FieldCase::new("reread/small-1", FILES, |_| Baseline::Small(1)),
    FieldCase::new("reread/small-8", FILES, |_| Baseline::Small(8)),
    // Parallel ranges, because a store sends several ranges faster than one.
    FieldCase::new("cold/dd-of-ranges", Figure::Throughput, |_| {
        Baseline::GetRanges
    }),
];

impl FieldCase {
    const fn new(case: &'static str, figure: Figure, baseline: fn(Setup) -> Baseline) -> Self {
        Self {
            case,
            figure,
            baseline,
        }
    }
}

/// Samples of several operations, each with one sample for each round.
type Samples<K> = BTreeMap<K, Vec<Sample>>;

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense, if the data cannot be written, or when interrupted. Any other failure
/// becomes a row that describes it.
pub fn run(context: &Context, args: &FieldArgs) -> Result<Vec<Row>> {
    args.validate()?;
    if args.peers {
        return products::run(context, args);
    }
    let mut rows = Vec::new();
    let setups = args.setup.iter().copied();
    let setups: Vec<Setup> = setups.filter(|setup| wants_any(context, *setup)).collect();
    if setups.is_empty() {
        return Ok(rows);
    }
    if let Some((status, why)) = missing_requirement() {
        add_missing_rows(context, &setups, &mut rows, status, &why);
        return Ok(rows);
    }
    let fixture = FieldFixture::new(context, args)?;
    let cases: Vec<&str> = case_names().collect();
    let mut baselines: Samples<Baseline> = BTreeMap::new();
    let mut found: BTreeMap<Setup, Result<MountResults>> = setups
        .iter()
        .map(|s| (*s, Ok(MountResults::default())))
        .collect();
    for round in 0..context.runs {
        let wanted = CASES.iter().flat_map(|measured| {
            let of = setups.iter().map(move |setup| (*setup, measured));
            of.filter(|(setup, measured)| context.wanted.wants(&name(*setup, measured.case)))
        });
        let mut needed: Vec<_> = wanted.map(|(s, measured)| (measured.baseline)(s)).collect();
        needed.sort_unstable();
        needed.dedup();
        // Mounts and baselines change their order each round, so that drift of the machine affects both alike.
        if round % 2 == 0 {
            baseline::run(&fixture, &needed, &mut baselines)?;
        }
        for (setup, found) in &mut found {
            interrupt::check()?;
            let mounts = MountKind {
                fixture: &fixture,
                name: setup.name(),
                cases: &cases,
                start: &|| fixture.mount(*setup),
            };
            if let Ok(so_far) = found
                && let Err(error) = sequence::run(&mounts, so_far)
            {
                *found = Err(error);
            }
        }
        if round % 2 == 1 {
            baseline::run(&fixture, &needed, &mut baselines)?;
        }
    }
    for (setup, found) in found {
        interrupt::check()?;
        match found {
            Ok(found) => rows.extend(found.rows(&fixture, setup, &baselines)),
            Err(error) => {
                let why = format!("{error:#}");
                add_missing_rows(context, &[setup], &mut rows, Status::Failed, &why);
            }
        }
    }
    Ok(rows)
}

/// The results of one kind of mount.
#[derive(Debug, Default)]
struct MountResults {
    samples: Samples<&'static str>,
    verified: verify::VerifyResult,
    /// Peak memory of each mount that has finished its operations.
    memory: Vec<PeakMemory>,
}

impl MountResults {
    /// Adds the sample of one round of `case`.
    fn add(&mut self, case: &'static str, sample: Sample) {
        self.samples.entry(case).or_default().push(sample);
    }

    /// Adds the peak memory of a mount that has finished its operations. Fails if its process has ended.
    fn add_memory(&mut self, mount: &FieldMount) -> Result<()> {
        self.memory.push(mount.memory()?);
        Ok(())
    }

    /// Returns one row for each measured case of the mounts of kind `setup`, compared with its baseline.
    fn rows(
        &self,
        fixture: &FieldFixture<'_>,
        setup: Setup,
        baselines: &Samples<Baseline>,
    ) -> Vec<Row> {
        let mut rows = Vec::new();
        for measured in &CASES {
            let Some(samples) = self.samples.get(measured.case) else {
                continue;
            };
            let baseline = (measured.baseline)(setup);
            let case = name(setup, measured.case);
            let mut row = Row::measured(SCENARIO, case, measured.figure, samples);
            if let Some(samples) = baselines.get(&baseline) {
                row = row.with_limit(baseline.name(), measured.figure, samples);
            }
            if let Some(dropped) = fixture.could_not_drop() {
                row = row.with_note(dropped);
            }
            rows.push(row);
        }
        let ratio = |peak: &PeakMemory| peak.bytes as f64 / peak.allowed as f64;
        if let Some(memory) = Spread::of(self.memory.iter().map(ratio)) {
            let (case, better) = (name(setup, "memory"), Better::Lower);
            let row = Row::computed(SCENARIO, case, "rss", "ratio", better, memory);
            rows.push(
                row.with_note("peak of resident memory of the mount, by its limit and 64 MiB"),
            );
        }
        verify::add_to_rows(&self.verified, &mut rows);
        rows
    }
}

/// Returns the full name of a case: `memory/cold/dd`.
fn name(setup: Setup, case: &str) -> String {
    format!("{}/{case}", setup.name())
}

/// Returns the names of all cases of a mount.
fn case_names() -> impl Iterator<Item = &'static str> {
    CASES.iter().map(|measured| measured.case).chain(["memory"])
}

/// Reports whether any case of the mounts of kind `setup` is wanted.
fn wants_any(context: &Context, setup: Setup) -> bool {
    case_names().any(|case| context.wanted.wants(&name(setup, case)))
}

/// Returns `None` if this machine can run the scenario. Otherwise returns the status of the scenario's rows, and what
/// the machine lacks as their explanation.
fn missing_requirement() -> Option<(Status, String)> {
    if let Err(why) = preflight::check_right() {
        return Some((Status::Impossible, why.to_string()));
    }
    let missing: Vec<&str> = tools::missing_programs();
    (!missing.is_empty()).then(|| {
        let why = format!("not installed here: {}", missing.join(", "));
        (Status::Impossible, why)
    })
}

/// Adds rows with the explanation `why` instead of figures, for all wanted cases of `setups`.
fn add_missing_rows(
    context: &Context,
    setups: &[Setup],
    rows: &mut Vec<Row>,
    status: Status,
    why: &str,
) {
    for setup in setups {
        for measured in &CASES {
            let case = name(*setup, measured.case);
            if context.wanted.wants(&case) {
                let figure = measured.figure.name();
                rows.push(Row::unmeasured(SCENARIO, case, figure, status, why));
            }
        }
    }
}
