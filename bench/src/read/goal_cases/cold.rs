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
use millpond_ufs::Ufs;

use super::{FILE, GoalFixture, SCENARIO};
use crate::cluster::{LONG_TTL, StoreMount, UfsUsage, wait_for};
use crate::measure::Spread;
use crate::record::{Better, Figure, FigureProof, Row};
use crate::scenario::need_fuse;
use crate::workload::gets::{GetWorkload, open_store};
use crate::workload::workers::run_threads;
use crate::workload::{
    FileInfo, ReadShape, ReadWorkload, RunLength, SeededFiles, ShuffledOrder, verify,
};

const SEQUENTIAL: &str = "fuse/cold/seq-1m-1job";
const FIRST_BYTE: &str = "fuse/cold/first-byte";
const RANDOM: &str = "fuse/cold/rand-4k-bytes";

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
    mount: StoreMount,
    ufs: Arc<dyn Ufs>,
}

/// Measures the wanted cases, each on a new mount, and returns their rows.
pub(super) fn run(fixture: &GoalFixture<'_>) -> Result<Vec<Row>> {
    let measure = |figure, shape: &[_], run: fn(&ColdStore<'_>) -> Result<Row>| {
        let row = || Ok(vec![run(&ColdStore::open(fixture, shape)?)?]);
        fixture.context.measure(SCENARIO, [figure], row)
    };
    let rows = [
        measure((SEQUENTIAL, "throughput"), &[PRESET], |it| {
            it.measure_sequential_reads()
        })?,
        measure((FIRST_BYTE, "p50"), &[PRESET, STEADY], |it| {
            it.measure_first_reads()
        })?,
        measure((RANDOM, "amplification"), &[PRESET], |it| {
            it.measure_random_reads()
        })?,
    ];
    Ok(rows.concat())
}

impl<'a> ColdStore<'a> {
    /// Creates an empty directory as a store with the options `shape`, and opens it directly and through a mount.
    fn open(fixture: &'a GoalFixture<'a>, shape: &[(&str, &str)]) -> Result<Self> {
        need_fuse()?;
        let context = fixture.context;
        let dir = tempfile::tempdir_in(context.dir())?.keep();
        let uri = format!("file://{}", dir.display());
        let owned = |&(key, value): &(&str, &str)| (key.to_owned(), value.to_owned());
        let options: BTreeMap<_, _> = shape.iter().map(owned).collect();
        let mount = StoreMount::start(context, (&uri, &options), None, &LONG_TTL)?;
        let ufs = open_store(&context.runtime, &uri, &options)?;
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

    /// Measures how fast a file is read in order for the first time, in turn with parallel GETs. Returns the row.
    fn measure_sequential_reads(&self) -> Result<Row> {
        const LIMIT: &str = "16 parallel ranged GETs of the same store";
        let (context, size) = (self.fixture.context, self.fixture.size());
        let part = (size / PARALLEL as u64).clamp(1, PART);
        self.create_copy("gets")?;
        let gets = GetWorkload::new(
            &context.runtime,
            &self.ufs,
            &FileInfo::single("gets", size),
            part,
        )?;
        let (source, before) = (self.mount.source(), self.mount.ufs_usage()?);
        let (mut used, mut verified) = Default::default();
        let ours = |round| {
            let name = format!("sequential-{round}");
            self.create_copy(&name)?;
            let copy = SeededFiles::new(FileInfo::single(&name, size), context.seed);
            let workload = ReadWorkload::new(copy.files(), ReadShape::SEQUENTIAL, context.seed);
            let sample = workload.run(&source, RunLength::Pass, &self.mount.pids())?;
            // The comparison reads the file once more, so it has to come after the counts are taken.
            if round + 1 == context.runs {
                used = self.mount.ufs_usage()? - before;
                verified = verify::compare_with_seed(&source, &copy);
            }
            // Otherwise each run would need more of the machine's memory than the one before.
            source.drop_pages(copy.files())?;
            self.remove(&name)?;
            Ok(sample)
        };
        let compared = context.compare((SEQUENTIAL, ours), (LIMIT, |_| gets.pass(PARALLEL)))?;
        self.remove("gets")?;
        let note = format!(
            "store in the shape {}; GETs of {} KiB",
            PRESET.1,
            part >> 10
        );
        let row = compared.row(SCENARIO, Figure::Throughput).with_note(note);
        let mut row = row.with_proof(FigureProof::of_caches(used, None));
        verify::add_to_rows(&verified, std::slice::from_mut(&mut row));
        Ok(row)
    }

    /// Measures how long the first read of a file takes, in turn with a GET. Returns the row.
    fn measure_first_reads(&self) -> Result<Row> {
        const LIMIT: &str = "one GET of 128 KiB of the same store";
        let context = self.fixture.context;
        let (count, len) = (context.pick(30, 15), ROUNDED.min(self.fixture.size()));
        let expected = self.fixture.data.content(0).bytes(0, len as usize);
        let ours = |round| {
            let files = self.create_unread_files("first", round, count, len)?;
            let (mut files, mut buffer) = (files.iter(), vec![0; len as usize]);
            let mut read = |info: &FileInfo| {
                File::open(self.mount.root.join(&info.path))?.read_exact_at(&mut buffer, 0)?;
                anyhow::ensure!(buffer == expected, "bytes of {} are wrong", info.path);
                Ok(len)
            };
            let step = Box::new(|| files.next().map(&mut read).transpose());
            run_threads(vec![step], None, &self.mount.pids())?.without_errors()
        };
        let gets = |round| {
            let files = self.create_unread_files("get", round, count, len)?;
            GetWorkload::new(&context.runtime, &self.ufs, &files, len)?.pass(1)
        };
        let row = context
            .compare((FIRST_BYTE, ours), (LIMIT, gets))?
            .row(SCENARIO, Figure::P50);
        let proof = FigureProof::verified(row.detail.bytes);
        Ok(row.with_proof(proof).with_note(format!(
            "open and first 128 KiB of files whose attributes are known; store in the shape {}, always with its \
             median latency",
            PRESET.1
        )))
    }

    /// Creates `count` files with the first `len` bytes of the data. Nothing has read them, but the mount knows their
    /// attributes. Returns these beginnings, whose names `kind` and `round` make unique.
    fn create_unread_files(
        &self,
        kind: &str,
        round: usize,
        count: usize,
        len: u64,
    ) -> Result<Arc<[FileInfo]>> {
        let dir = |number| format!("{kind}-{round}-{number}");
        let names: Vec<_> = (0..count).map(|n| format!("{}/{FILE}", dir(n))).collect();
        for (number, name) in names.iter().enumerate() {
            // Each file has a directory of its own: a mount that sees the files of one directory read in order
            // prefetches the next.
            std::fs::create_dir(self.dir.join(dir(number)))?;
            self.create_beginning(name, len)?;
            // The mount now knows the attributes, so that the measured read has only data to fetch.
            std::fs::metadata(self.mount.root.join(name))?;
        }
        Ok(names
            .into_iter()
            .map(|path| FileInfo { path, size: len })
            .collect())
    }

    /// Measures how many bytes the mount fetches from the store for small random reads. Returns the row.
    fn measure_random_reads(&self) -> Result<Row> {
        const READ: u64 = 4096;
        let (context, size) = (self.fixture.context, self.fixture.size());
        // The reads are so far apart that no read benefits from the bytes that another has fetched.
        let reads = context.pick(64, 32).min(size / ROUNDED);
        let (region, mut mismatches, mut ops) = (size / reads, 0, 0);
        let mut ratios = Vec::new();
        let (mut used, mut dropped) = (UfsUsage::default(), None);
        for round in 0..context.runs {
            context.step(format!("{RANDOM}, run {}", round + 1));
            let name = format!("random-{round}");
            self.create_copy(&name)?;
            let path = self.mount.root.join(&name);
            let file = File::open(&path).with_context(|| format!("opening {}", path.display()))?;
            dropped = self
                .mount
                .source()
                .drop_pages(&FileInfo::single(&name, size))?;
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
            RANDOM,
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
                ..FigureProof::of_caches(used, dropped)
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
            let now = self.mount.ufs_usage().ok()?;
            if last != Some(now) {
                (last, since) = (Some(now), Instant::now());
            }
            (since.elapsed() >= Duration::from_millis(300)).then_some(now)
        })
        .context("the mount does not stop reading from its store")
    }
}
