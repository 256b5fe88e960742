//! Reads that reach the store, which has the latencies of S3 in the same region.
//!
//! Each first read needs a file that was never read. It gets a copy of the data or of its beginning.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use millpond_ufs::{Ufs, UfsContext};

use super::{FILE, GoalFixture, LONG_TTL, one_file, usage_proof};
use crate::cluster::{UfsUsage, standalone_mount};
use crate::measure::{Arm, CpuMeter, Sample, Spread, interleave};
use crate::process_cluster::{MountProcess, option_flags, wait_for};
use crate::read::SCENARIO;
use crate::read::order::ShuffledOrder;
use crate::read::page_cache;
use crate::read::shape::ReadShape;
use crate::read::source::DataSource;
use crate::read::verify::{self, VerifyResult};
use crate::read::workload::RunLength;
use crate::record::{Better, Figure, FigureProof, Row};
use crate::ufs_reads::{UfsFile, parallel_reads};

// A local directory answers in microseconds. Figures of first reads mean something only with the
// latency and bandwidth of an object store.
const PRESET: (&str, &str) = ("shape", "s3-same-region");
/// Gives every request the median latency of the preset.
// Otherwise the ratio of two medians of 180 latencies scatters by a tenth, which is all that the goal allows.
const STEADY: (&str, &str) = ("shape.latency_p99", "30ms");
/// Number of parallel GETs that the reader is compared with.
const PARALLEL: usize = 16;
/// Maximum size of one of these GETs in bytes.
const PART: u64 = 8 << 20;
/// Bytes that a small read may fetch: the smallest request that is worth its latency.
const ROUNDED: u64 = 128 << 10;
/// Time limit for requests in flight to finish.
const SETTLES: Duration = Duration::from_secs(10);

/// The store, opened directly and through a mount.
struct ColdStore<'a> {
    fixture: &'a GoalFixture<'a>,
    dir: PathBuf,
    mount: MountProcess,
    ufs: Arc<dyn Ufs>,
}

/// Measures the wanted cases on a new mount, and returns their rows.
pub(super) fn run(fixture: &GoalFixture<'_>, wanted: &[&str]) -> Result<Vec<Row>> {
    let store = ColdStore::open(fixture, &[PRESET])?;
    let mut rows = Vec::new();
    if wanted.contains(&"fuse/cold/seq-1m-1job") {
        rows.push(store.measure_sequential_reads()?);
    }
    if wanted.contains(&"fuse/cold/first-byte") {
        rows.push(ColdStore::open(fixture, &[PRESET, STEADY])?.measure_first_reads()?);
    }
    if wanted.contains(&"fuse/cold/rand-4k-bytes") {
        rows.push(store.measure_random_reads()?);
    }
    Ok(rows)
}

impl<'a> ColdStore<'a> {
    /// Creates an empty directory as a store with the options `shape`, and opens it directly and through a mount.
    fn open(fixture: &'a GoalFixture<'a>, shape: &[(&str, &str)]) -> Result<Self> {
        let context = fixture.context;
        let dir = tempfile::tempdir_in(context.dir())?.keep();
        let uri = format!("file://{}", dir.display());
        let owned = |&(key, value): &(&str, &str)| (key.to_owned(), value.to_owned());
        let options: BTreeMap<_, _> = shape.iter().map(owned).collect();
        let flags = option_flags(&options);
        let flags: Vec<_> = flags.iter().map(String::as_str).chain(LONG_TTL).collect();
        let mount = standalone_mount(context, &uri, &flags)?;
        let opening = millpond_ufs::open(&uri, &options, UfsContext::detached());
        let ufs = context.runtime.block_on(opening)?;
        Ok(Self {
            fixture,
            dir,
            mount,
            ufs,
        })
    }

    /// Creates the file `name` in the store, with a copy of the data.
    fn create_copy(&self, name: &str) -> Result<()> {
        let (data, path) = (self.fixture.data.dir().join(FILE), self.dir.join(name));
        // A link would not do: it changes the version of the file under all its names.
        let copied = std::fs::copy(data, &path);
        copied.with_context(|| format!("cannot write {}", path.display()))?;
        Ok(())
    }

    /// Creates the file `name` in the store, with a copy of the first `len` bytes of the data. The file has the size of
    /// the data, but the rest is a hole, which costs no time to write.
    fn create_beginning(&self, name: &str, len: u64) -> Result<()> {
        let (data, path) = (self.fixture.data.dir().join(FILE), self.dir.join(name));
        let write = || -> std::io::Result<()> {
            let mut file = File::create(&path)?;
            std::io::copy(&mut File::open(data)?.take(len), &mut file)?;
            file.set_len(self.fixture.size())
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    /// Removes the file `name` from the store.
    fn remove(&self, name: &str) -> Result<()> {
        let path = self.dir.join(name);
        std::fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
    }

    /// Describes the first `size` bytes of the file `name`, for direct reads of the store.
    fn ufs_file(&self, name: &str, size: u64) -> Result<UfsFile> {
        let runtime = &self.fixture.context.runtime;
        let version = runtime.block_on(self.ufs.stat(name))?.version;
        Ok(UfsFile {
            path: name.to_owned(),
            version: version.context("a file without a version")?,
            size,
        })
    }

    /// Measures how fast a file is read in order for the first time, in turn with parallel GETs. Returns the row.
    fn measure_sequential_reads(&self) -> Result<Row> {
        const CASE: &str = "fuse/cold/seq-1m-1job";
        const LIMIT: &str = "16 parallel ranged GETs of the same store";
        let (context, size) = (self.fixture.context, self.fixture.size());
        let part = (size / PARALLEL as u64).clamp(1, PART);
        let before = UfsUsage::of_mounts(&[&self.mount])?;
        let mut used = UfsUsage::default();
        let mut verified = VerifyResult::default();
        self.create_copy("gets")?;
        let file = [self.ufs_file("gets", size)?];
        let samples = interleave(
            context.runs,
            &mut [
                Arm::new(CASE, |round| {
                    context.step(CASE);
                    let name = format!("sequential-{round}");
                    self.create_copy(&name)?;
                    let workload = self
                        .fixture
                        .workload(&one_file(&name, size), ReadShape::SEQUENTIAL);
                    let source = DataSource::Dir(self.mount.path().to_owned());
                    let pids = [self.mount.pid()];
                    let sample =
                        workload.run(&source, RunLength::Pass, &pids, context.progress())?;
                    // The comparison reads the file once more, so it has to come after the counts
                    // are taken.
                    if round + 1 == context.runs {
                        used = UfsUsage::of_mounts(&[&self.mount])? - before;
                        self.verify(&name, &mut verified)?;
                    }
                    // Otherwise each run would need more of the machine's memory than the one before.
                    page_cache::drop_pages(self.mount.path(), &one_file(&name, size))?;
                    self.remove(&name)?;
                    Ok(sample)
                }),
                Arm::new(LIMIT, |_| {
                    context.step(LIMIT);
                    let reading = parallel_reads(&self.ufs, &file, part, PARALLEL, None);
                    context.runtime.block_on(reading).without_errors()
                }),
            ],
        )?;
        self.remove("gets")?;
        let row = Row::measured(SCENARIO, CASE, Figure::Throughput, &samples[0])
            .with_limit(LIMIT, Figure::Throughput, &samples[1])
            .with_note(format!(
                "store in the shape {}; GETs of {} KiB",
                PRESET.1,
                part >> 10
            ))
            .with_proof(usage_proof(used, None));
        let mut rows = [row];
        verify::add_to_rows(&verified, &mut rows);
        let [row] = rows;
        Ok(row)
    }

    /// Measures how long the first read of a file takes, in turn with a GET. Returns the row.
    fn measure_first_reads(&self) -> Result<Row> {
        const CASE: &str = "fuse/cold/first-byte";
        const LIMIT: &str = "one GET of 128 KiB of the same store";
        let context = self.fixture.context;
        let files = context.pick(30, 15);
        let first = ROUNDED.min(self.fixture.size());
        let mut mismatches = 0;
        let mut bytes = 0;
        let samples = interleave(
            context.runs,
            &mut [
                Arm::new(CASE, |round| {
                    context.step(CASE);
                    let names = self.create_unread_files("first", round, files, first)?;
                    let mut buffer = vec![0; first as usize];
                    let mut sample = Sample::default();
                    let (cpu, begun) = (CpuMeter::start(&[self.mount.pid()]), Instant::now());
                    for name in &names {
                        let path = self.mount.path().join(name);
                        let start = Instant::now();
                        let read =
                            File::open(&path).and_then(|file| file.read_exact_at(&mut buffer, 0));
                        sample.latency.record(start.elapsed());
                        sample.ops += 1;
                        match read {
                            Ok(()) => {
                                sample.bytes += first;
                                bytes += first;
                                mismatches += self.fixture.data.mismatches(0, 0, &buffer);
                            }
                            Err(error) => sample.fail(format!("{error} ({name})")),
                        }
                    }
                    sample.elapsed = begun.elapsed();
                    sample.cpu_seconds = cpu.seconds();
                    Ok(sample)
                }),
                Arm::new(LIMIT, |round| {
                    context.step(LIMIT);
                    let names = self.create_unread_files("get", round, files, first)?;
                    let files = names.iter().map(|name| self.ufs_file(name, first));
                    let files = files.collect::<Result<Vec<_>>>()?;
                    let reading = parallel_reads(&self.ufs, &files, first, 1, None);
                    context.runtime.block_on(reading).without_errors()
                }),
            ],
        )?;
        let row = Row::measured(SCENARIO, CASE, Figure::P50, &samples[0])
            .with_limit(LIMIT, Figure::P50, &samples[1])
            .with_note(format!(
                "open and first 128 KiB of files whose attributes are known; store in the shape \
                 {}, always with its median latency",
                PRESET.1
            ));
        Ok(row.with_proof(FigureProof {
            verified_bytes: Some(bytes),
            mismatches: Some(mismatches),
            ..FigureProof::default()
        }))
    }

    /// Creates `count` files with the first `len` bytes of the data. Nothing has read them, but the mount knows their
    /// attributes. Returns their names, which `kind` and `round` make unique.
    fn create_unread_files(
        &self,
        kind: &str,
        round: usize,
        count: usize,
        len: u64,
    ) -> Result<Vec<String>> {
        let dir = |number| format!("{kind}-{round}-{number}");
        let names: Vec<_> = (0..count).map(|n| format!("{}/{FILE}", dir(n))).collect();
        for (number, name) in names.iter().enumerate() {
            // Each file has a directory of its own: a mount that sees the files of one directory read in order
            // prefetches the next.
            std::fs::create_dir(self.dir.join(dir(number)))?;
            self.create_beginning(name, len)?;
            // The mount now knows the attributes, so that the measured read has only data to fetch.
            std::fs::metadata(self.mount.path().join(name))?;
        }
        Ok(names)
    }

    /// Measures how many bytes the mount fetches from the store for small random reads. Returns the row.
    fn measure_random_reads(&self) -> Result<Row> {
        const CASE: &str = "fuse/cold/rand-4k-bytes";
        const READ: u64 = 4096;
        let (context, size) = (self.fixture.context, self.fixture.size());
        // The reads are so far apart that no read benefits from the bytes that another has fetched.
        let reads = context.pick(64, 32).min(size / ROUNDED);
        let (region, mut mismatches, mut ops) = (size / reads, 0, 0);
        let mut ratios = Vec::new();
        let (mut used, mut dropped) = (UfsUsage::default(), None);
        for round in 0..context.runs {
            context.step(format!("{CASE}, run {}", round + 1));
            let name = format!("random-{round}");
            self.create_copy(&name)?;
            let path = self.mount.path().join(&name);
            let file = File::open(&path).with_context(|| format!("opening {}", path.display()))?;
            dropped = Some(page_cache::drop_pages(
                self.mount.path(),
                &one_file(&name, size),
            )?);
            let before = self.wait_until_settled()?;
            let seed = context.seed.wrapping_add(round as u64);
            let (order, within) = (
                ShuffledOrder::new(reads, seed),
                ShuffledOrder::new(region / READ, seed),
            );
            let mut buffer = [0; READ as usize];
            for number in 0..reads {
                let place = within.get(number % (region / READ)) * READ;
                let at = order.get(number) * region + place;
                file.read_exact_at(&mut buffer, at)
                    .with_context(|| format!("reading {name} at {at}"))?;
                mismatches += self.fixture.data.mismatches(0, at, &buffer);
                ops += 1;
            }
            let fetched = self.wait_until_settled()? - before;
            self.remove(&name)?;
            used += fetched;
            ratios.push(fetched.bytes as f64 / (reads * ROUNDED) as f64);
        }
        let value = Spread::of(ratios).context("no runs")?;
        let row = Row::computed(
            SCENARIO,
            CASE,
            "amplification",
            "ratio",
            Better::Lower,
            value,
        );
        let mut row = row
            .with_note(format!(
                "bytes from the store over {reads} reads of 4 KiB, each counted as 128 KiB"
            ))
            .with_proof(FigureProof {
                verified_bytes: Some(ops * READ),
                mismatches: Some(mismatches),
                ..usage_proof(used, dropped)
            });
        row.detail.ops = ops;
        row.detail.bytes = ops * READ;
        Ok(row)
    }

    /// Waits until the mount has sent no request to the store for 300 ms, and returns its use of the store so far.
    fn wait_until_settled(&self) -> Result<UfsUsage> {
        let mut last = None;
        let mut since = Instant::now();
        wait_for(SETTLES, || {
            let now = UfsUsage::of_mounts(&[&self.mount]).ok()?;
            if last != Some(now) {
                (last, since) = (Some(now), Instant::now());
            }
            (since.elapsed() >= Duration::from_millis(300)).then_some(now)
        })
        .context("the mount does not stop reading from its store")
    }

    /// Reads the copy `name` through the mount, compares every byte with the data, and adds the result to `verified`.
    fn verify(&self, name: &str, verified: &mut VerifyResult) -> Result<()> {
        self.fixture.context.step("comparing every byte");
        let path = self.mount.path().join(name);
        let file = File::open(&path).with_context(|| format!("opening {}", path.display()))?;
        let mut buffer = vec![0; 1 << 20];
        let mut at = 0;
        while at < self.fixture.size() {
            let len = (self.fixture.size() - at).min(buffer.len() as u64) as usize;
            file.read_exact_at(&mut buffer[..len], at)?;
            let wrong = self.fixture.data.mismatches(0, at, &buffer[..len]);
            verified.bytes += len as u64 - wrong;
            verified.mismatches += wrong;
            at += len as u64;
        }
        Ok(())
    }
}
