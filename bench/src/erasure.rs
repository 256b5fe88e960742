//! `millpond-bench erasure`: measures a store of 4+2 directories, in turn with plain files and with SeaweedFS.

mod uploads;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures::TryStreamExt as _;
use millpond_ufs::erasure::ErasureStore;
use millpond_ufs::{Attributes, Condition, Ufs, UfsContext};

use crate::measure::Sample;
use crate::record::{Figure, Row};
use crate::scenario::{CommonArgs, Context};
use crate::workload::workers::{WorkerStep, run_threads};

const SCENARIO: &str = "erasure";
const URI: &str = "ec://bench";
const DATA: usize = 4;
const PARITY: usize = 2;

/// Name of the measured object.
const OBJECT: &str = "object";

/// Write and read an erasure-coded store, in turn with plain files and with SeaweedFS.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  All cases, in six directories on the disk of /mnt/nvme:
    millpond-bench erasure --work-dir /mnt/nvme")]
pub struct ErasureArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

/// A formatted store, and the bytes that are written to it.
struct Fixture<'a> {
    context: &'a Context,
    /// The data disks, then the parity disks.
    disks: Vec<String>,
    content: Bytes,
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// If the store cannot be formatted, or when interrupted.
pub fn run(context: &Context, _: &ErasureArgs) -> Result<Vec<Row>> {
    let (fixture, mut rows) = (Fixture::new(context)?, Vec::new());
    let mut measure = |case: &str, run: &dyn Fn(&str) -> Result<Row>| {
        let measured = context.measure(SCENARIO, [(case, "throughput")], || Ok(vec![run(case)?]));
        measured.map(|measured| rows.extend(measured))
    };
    measure("write", &|case| fixture.measure_writes(case))?;
    measure("read/whole", &|case| fixture.measure_reads(case, 0))?;
    measure("read/degraded", &|case| fixture.measure_reads(case, PARITY))?;
    measure("gateway", &|case| uploads::measure(&fixture, case))?;
    Ok(rows)
}

impl<'a> Fixture<'a> {
    fn new(context: &'a Context) -> Result<Self> {
        let disk = |place| {
            Ok(context
                .new_dir(&format!("disk-{place}"))?
                .display()
                .to_string())
        };
        let fixture = Self {
            context,
            disks: (0..DATA + PARITY).map(disk).collect::<Result<_>>()?,
            content: millpond_s3_fixture::pattern(context.seed, 0, context.pick(256, 32) << 20),
        };
        context.runtime.block_on(ErasureStore::format(
            URI,
            &fixture.options(0),
            PARITY,
            &UfsContext::detached(),
        ))?;
        Ok(fixture)
    }

    /// Returns the options of the store without its first `absent` disks.
    fn options(&self, absent: usize) -> BTreeMap<String, String> {
        // The first scrub of a new store would run within the measurement.
        let options = [
            ("disks", self.disks[absent..].join(",")),
            ("heal", "false".to_owned()),
        ];
        options.map(|(key, value)| (key.to_owned(), value)).into()
    }

    fn open(&self, uri: &str, options: &BTreeMap<String, String>) -> Result<Arc<dyn Ufs>> {
        Ok(self.context.runtime.block_on(millpond_ufs::open(
            uri,
            options,
            UfsContext::detached(),
        ))?)
    }

    fn put(&self, ufs: &dyn Ufs, path: &str) -> Result<u64> {
        let plain = Attributes::default();
        Ok(self
            .context
            .runtime
            .block_on(ufs.put(path, self.content.clone(), &plain, &Condition::Any))?
            .size)
    }

    /// Both sides count the bytes of the object, and write half as much again.
    fn measure_writes(&self, case: &str) -> Result<Row> {
        let (ufs, dir) = (
            self.open(URI, &self.options(0))?,
            self.context.new_dir("plain")?,
        );
        let ours = |round| run_once(1, |_| self.put(&*ufs, &format!("written-{round}")));
        let shards: Vec<_> = self.content.chunks(self.content.len() / DATA).collect();
        let plain = |round| {
            run_once(DATA + PARITY, |place| {
                let (mut file, shard) = (
                    File::create(dir.join(format!("{round}-{place}")))?,
                    shards[place % DATA],
                );
                file.write_all(shard)?;
                file.sync_all()?;
                Ok(if place < DATA { shard.len() as u64 } else { 0 })
            })
        };
        let compared = self
            .context
            .compare((case, ours), ("six synced plain files", plain))?;
        Ok(compared.row(SCENARIO, Figure::Throughput))
    }

    /// Both sides read one stream from the page cache, so that the disk hides no cost.
    fn measure_reads(&self, case: &str, absent: usize) -> Result<Row> {
        let plain = self.open(
            &self.context.new_dir("plain")?.display().to_string(),
            &BTreeMap::new(),
        )?;
        self.put(&*plain, OBJECT)?;
        self.put(&*self.open(URI, &self.options(0))?, OBJECT)?;
        let ours = self.open(URI, &self.options(absent))?;
        let sample = |ufs: &dyn Ufs| {
            self.context.runtime.block_on(self.read(ufs, true))?;
            let step = || {
                self.context
                    .runtime
                    .block_on(self.read(ufs, false))
                    .map(Some)
            };
            run_threads(vec![Box::new(step)], Some(self.context.duration), &[])?.without_errors()
        };
        let compared = self
            .context
            .compare((case, |_| sample(&*ours)), ("file://", |_| sample(&*plain)))?;
        Ok(compared.row(SCENARIO, Figure::Throughput))
    }

    async fn read(&self, ufs: &dyn Ufs, compares: bool) -> Result<u64> {
        let version = ufs
            .stat(OBJECT)
            .await?
            .version
            .context("the object has no version")?;
        let (mut pieces, mut at) = (
            ufs.read(OBJECT, &version, 0..self.content.len() as u64)
                .await?,
            0,
        );
        while let Some(piece) = pieces.try_next().await? {
            ensure!(
                !compares || self.content[at..].starts_with(&piece),
                "{} has wrong bytes at {at}",
                ufs.uri()
            );
            at += piece.len();
        }
        Ok(at as u64)
    }
}

/// Runs `work` once on each of `threads`. It gets the thread's number, and returns its bytes.
fn run_once(threads: usize, work: impl Fn(usize) -> Result<u64> + Sync) -> Result<Sample> {
    // No run should pay for the data that the one before has left in the page cache.
    nix::unistd::sync();
    let work = &work;
    let step = |number| {
        let mut number = Some(number);
        Box::new(move || number.take().map(work).transpose()) as WorkerStep<'_>
    };
    run_threads((0..threads).map(step).collect(), None, &[])?.without_errors()
}
