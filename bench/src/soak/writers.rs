//! Threads that write, change, read, list and remove files of mixed lengths on one mount, each like a program of its
//! own, while the mount's memory is observed.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::cluster::{MEMORY_BESIDE_LIMIT, StoreMount, rss};
use crate::measure::{Spread, interrupt};
use crate::record::{Better, FigureProof, Row};
use crate::scenario::Context;

use super::readers::SoakTally;
use super::{MIB, SCENARIO};

pub(super) const CASE: &str = "writers";

/// Memory limit of the mount in bytes.
const LIMIT: u64 = 128 * MIB;
/// Number of writers.
const WRITERS: u64 = 3;
/// Number of files of each writer.
const FILES: u64 = 400;
/// Maximum length of a file in bytes.
const LONGEST: u64 = 24 * MIB;
/// Interval between measurements of the memory.
const LOOK: Duration = Duration::from_millis(50);
/// Maximum ratio of the memory in the last quarter to that in the second.
const MOST_GROWTH: f64 = 1.15;

/// Runs the writers on a new mount for `time`, and returns rows with their errors and the mount's memory use.
///
/// # Errors
/// If the mount does not start, or ends during the run, or when interrupted.
pub(super) fn run(context: &Context, time: Duration) -> Result<Vec<Row>> {
    let store = context.new_dir("written")?;
    let limit = format!("--memory-limit={}MiB", LIMIT / MIB);
    let uri = format!("file://{}", store.display());
    let mount = StoreMount::start(context, (&uri, &[].into()), None, &[&limit])?.process;
    let stop = AtomicBool::new(false);
    let (tally, looks) = thread::scope(|scope| {
        let stop = &stop;
        let writers: Vec<_> = (0..WRITERS)
            .map(|number| {
                let root = mount.path().join(format!("w{number}"));
                let seed = context.seed.wrapping_add(number);
                scope.spawn(move || run_writer(&root, seed, stop))
            })
            .collect();
        // An error is only returned after the writers were told to stop. The scope waits for them, and would never end.
        let looks = watch_memory(context, mount.pid(), time);
        stop.store(true, Ordering::Relaxed);
        let mut tally = SoakTally::default();
        for writer in writers {
            tally.add(writer.join().map_err(|_| anyhow!("a writer panicked"))?);
        }
        Ok::<_, anyhow::Error>((tally, looks?))
    })?;
    Ok(rows(tally, &looks, time))
}

/// Returns the resident memory of the process `pid` in bytes, measured every 50 ms for `time`.
fn watch_memory(context: &Context, pid: u32, time: Duration) -> Result<Vec<u64>> {
    let (begun, mut looks) = (Instant::now(), Vec::new());
    while begun.elapsed() < time {
        interrupt::check()?;
        context.step(format!("writing for {} s", begun.elapsed().as_secs()));
        looks.push(rss(pid)?);
        thread::park_timeout(LOOK);
    }
    Ok(looks)
}

/// Returns rows with errors, peak memory and its growth. `looks` are the measurements of the memory. Too much memory,
/// and growth above the limit, count as errors, too.
fn rows(mut tally: SoakTally, looks: &[u64], time: Duration) -> Vec<Row> {
    let peak = looks.iter().copied().max().unwrap_or_default();
    let quarters: Vec<f64> = looks
        .chunks(looks.len().div_ceil(4).max(1))
        .map(|quarter| quarter.iter().sum::<u64>() as f64 / quarter.len() as f64)
        .collect();
    // The caches may still be filling in the first quarter, so it says nothing about growth.
    let (early, late) = match quarters[..] {
        [_, early, _, late] => (early.max(1.0), late),
        _ => (1.0, 1.0),
    };
    let growth = late / early;
    let used = peak as f64 / (LIMIT + MEMORY_BESIDE_LIMIT) as f64;
    if used > 1.0 {
        let (peak, limit) = (peak / MIB, LIMIT / MIB);
        tally.record_error(format!(
            "the mount used {peak} MiB with a limit of {limit} MiB"
        ));
    }
    // Below the limit, the caches may still have been filling.
    if growth > MOST_GROWTH && late > LIMIT as f64 {
        tally.record_error(format!(
            "the mount used {growth:.2} times as much memory at the end as at first"
        ));
    }
    let row = |figure: &str, unit: &str, value: f64| {
        let value = Spread::once(value);
        Row::computed(SCENARIO, CASE, figure, unit, Better::Lower, value)
    };
    let what = format!(
        "{} s of {WRITERS} programs that write, change, read, list and remove files of up to {} MiB",
        time.as_secs(),
        LONGEST / MIB
    );
    let mut errors = row("errors", "errors", tally.errors as f64).with_note(what);
    errors.detail.ops = tally.ops;
    errors.detail.bytes = tally.bytes;
    errors.detail.errors = tally.errors;
    errors.detail.first_error = tally.first;
    let proof = FigureProof {
        verified_bytes: Some(tally.bytes),
        mismatches: Some(tally.mismatches),
        ..FigureProof::default()
    };
    vec![
        errors.with_proof(proof),
        row("rss", "ratio", used)
            .with_extra("peak_mib", (peak / MIB) as f64)
            .with_note("most resident memory of the mount, by its limit and 64 MiB"),
        row("growth", "ratio", growth)
            .with_note("resident memory in the last quarter, by that in the second"),
    ]
}

/// Runs one writer on random files in the new directory `root` until `stop` is set. Returns its results.
fn run_writer(root: &Path, seed: u64, stop: &AtomicBool) -> SoakTally {
    let mut writer = SoakWriter {
        root: root.to_owned(),
        random: StdRng::seed_from_u64(seed),
        files: BTreeMap::new(),
        tally: SoakTally::default(),
    };
    if let Err(error) = fs::create_dir_all(root) {
        writer.tally.record_io_error(root, &error);
        return writer.tally;
    }
    while !stop.load(Ordering::Relaxed) {
        writer.tally.ops += 1;
        let number = writer.random.random_range(0..FILES);
        let path = writer.root.join(format!("f{number}"));
        let done = match writer.random.random_range(0..100) {
            0..35 => writer.create_file(&path, number),
            35..55 => writer.change_file(&path, number),
            55..85 => writer.verify_file(&path, number),
            85..90 => writer.verify_listing(),
            _ => writer.remove_file(&path, number),
        };
        if let Err(error) = done {
            writer.tally.record_io_error(&path, &error);
        }
    }
    writer.tally
}

/// One writer with its results so far.
struct SoakWriter {
    root: PathBuf,
    random: StdRng,
    /// Length and first byte of each file. The other bytes follow from the first.
    files: BTreeMap<u64, (u64, u8)>,
    tally: SoakTally,
}

/// Returns `len` bytes from `at` on of a file whose first byte is `first`.
fn content(first: u8, at: u64, len: u64) -> Vec<u8> {
    (at..at + len)
        // The upper bits of the position take part, so that content which is 256 bytes out of place
        // does not match.
        .map(|place| first.wrapping_add((place ^ (place >> 8)) as u8))
        .collect()
}

impl SoakWriter {
    /// Returns a random length between 1 byte and the maximum. Short lengths are more frequent than long ones.
    fn random_length(&mut self) -> u64 {
        // Each power of two is equally likely, so that short files are as frequent as in a home directory.
        let bits = self.random.random_range(0.0..(LONGEST as f64).log2());
        bits.exp2() as u64
    }

    /// Writes file `number` with new random content, in order. An existing file is replaced.
    fn create_file(&mut self, path: &Path, number: u64) -> io::Result<()> {
        let (len, first) = (self.random_length(), self.random.random());
        self.files.insert(number, (len, first));
        let file = File::create(path)?;
        let mut at = 0;
        while at < len {
            let step = self.random.random_range(1..=MIB).min(len - at);
            file.write_all_at(&content(first, at, step), at)?;
            at += step;
        }
        Ok(())
    }

    /// Writes some random pieces of file `number` again, with the same content. Some of them extend the file. Does
    /// nothing if there is no such file.
    fn change_file(&mut self, path: &Path, number: u64) -> io::Result<()> {
        let Some((len, first)) = self.files.get(&number).copied() else {
            return Ok(());
        };
        let file = OpenOptions::new().write(true).open(path)?;
        let mut end = len;
        for _ in 0..self.random.random_range(1..8) {
            let at = self.random.random_range(0..=end);
            let step = self.random.random_range(1..=MIB / 2);
            file.write_all_at(&content(first, at, step), at)?;
            end = end.max(at + step);
        }
        self.files.insert(number, (end, first));
        Ok(())
    }

    /// Reads file `number` as a whole, and counts a mismatch if its content is wrong. Does nothing if there is no such
    /// file.
    fn verify_file(&mut self, path: &Path, number: u64) -> io::Result<()> {
        let Some((len, first)) = self.files.get(&number).copied() else {
            return Ok(());
        };
        let found = fs::read(path)?;
        self.tally.bytes += found.len() as u64;
        let is_right = found == content(first, 0, len);
        self.tally.record_mismatches(path, u64::from(!is_right));
        Ok(())
    }

    /// Lists the directory, and counts a mismatch for each file that is missing or surplus.
    fn verify_listing(&mut self) -> io::Result<()> {
        let mut found = 0;
        for entry in fs::read_dir(&self.root)? {
            entry?.metadata()?;
            found += 1;
        }
        let wrong = (self.files.len() as u64).abs_diff(found);
        self.tally.record_mismatches(&self.root, wrong);
        Ok(())
    }

    /// Removes file `number`. Does nothing if there is no such file.
    fn remove_file(&mut self, path: &Path, number: u64) -> io::Result<()> {
        match self.files.remove(&number) {
            Some(_) => fs::remove_file(path),
            None => Ok(()),
        }
    }
}
