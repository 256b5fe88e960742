//! Threads that read and list at random, and compare every byte with the [`SoakStore`].

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::store::{self, CHANGING, FileGroup, LARGE, SMALL, SoakStore};

/// Operations and errors of readers or writers.
#[derive(Debug, Default)]
pub(super) struct SoakTally {
    pub(super) ops: u64,
    pub(super) bytes: u64,
    /// Wrong bytes, and wrong entries of listings.
    pub(super) mismatches: u64,
    pub(super) errors: u64,
    /// Operations that failed with ESTALE, because the file was replaced. They are no errors.
    pub(super) stale: u64,
    /// Description of the first error or mismatch.
    pub(super) first: Option<String>,
}

impl SoakTally {
    /// Adds the results of another reader or writer.
    pub(super) fn add(&mut self, other: Self) {
        self.ops += other.ops;
        self.bytes += other.bytes;
        self.mismatches += other.mismatches;
        self.errors += other.errors;
        self.stale += other.stale;
        self.first = self.first.take().or(other.first);
    }

    /// Counts an error of an operation on `path`.
    pub(super) fn record_io_error(&mut self, path: &Path, error: &io::Error) {
        self.record_error(format!("{error} ({})", path.display()));
    }

    /// Counts an error, and keeps its description if it is the first.
    pub(super) fn record_error(&mut self, error: String) {
        self.errors += 1;
        self.first.get_or_insert(error);
    }

    /// Counts `wrong` mismatches in what was read at `path`. Does nothing if there are none.
    pub(super) fn record_mismatches(&mut self, path: &Path, wrong: u64) {
        if wrong > 0 {
            self.mismatches += wrong;
            let text = || format!("{wrong} mismatches ({})", path.display());
            self.first.get_or_insert_with(text);
        }
    }

    /// Counts the `differences` between the listing of the directory `path` and its content. Does nothing if there are
    /// none.
    fn record_listing_differences(&mut self, path: &Path, differences: &[String]) {
        if !differences.is_empty() {
            self.mismatches += differences.len() as u64;
            let text = || format!("{} ({})", differences.join(", "), path.display());
            self.first.get_or_insert_with(text);
        }
    }
}

/// Reads and lists random files below `root`, where `store` is mounted, until `stop` is set. Returns the results.
pub(super) fn run(root: &Path, store: &SoakStore, seed: u64, stop: &AtomicBool) -> SoakTally {
    let mut reader = SoakReader {
        root,
        store,
        random: StdRng::seed_from_u64(seed),
        buffer: vec![0; 1 << 20],
        tally: SoakTally::default(),
    };
    while !stop.load(Ordering::Relaxed) {
        reader.tally.ops += 1;
        match reader.random.random_range(0..100) {
            0..15 => reader.read_large_file(stop),
            15..45 => reader.read_random_pieces(),
            45..75 => reader.read_small_file(),
            75..90 => reader.read_changing_file(),
            _ => reader.list_directory(),
        }
    }
    reader.tally
}

/// One reader with its results so far.
struct SoakReader<'a> {
    root: &'a Path,
    store: &'a SoakStore,
    random: StdRng,
    buffer: Vec<u8>,
    tally: SoakTally,
}

impl SoakReader<'_> {
    /// Reads a random large file from start to end, unless `stop` is set meanwhile.
    fn read_large_file(&mut self, stop: &AtomicBool) {
        let (path, number) = self.pick_file(LARGE);
        let Some(mut file) = self.open(&path) else {
            return;
        };
        let mut at = 0;
        while !stop.load(Ordering::Relaxed) {
            match file.read(&mut self.buffer) {
                Ok(0) => break,
                Ok(len) => {
                    self.verify_buffer(LARGE, &path, number, at, len);
                    at += len as u64;
                }
                Err(error) => return self.tally.record_io_error(&path, &error),
            }
        }
        let whole = at == LARGE.size || stop.load(Ordering::Relaxed);
        self.tally.record_mismatches(&path, u64::from(!whole));
    }

    /// Reads some random pieces of a random large file.
    fn read_random_pieces(&mut self) {
        let (path, number) = self.pick_file(LARGE);
        let Some(file) = self.open(&path) else {
            return;
        };
        for _ in 0..self.random.random_range(1..20) {
            let len = 1 << self.random.random_range(12..18);
            let at = self.random.random_range(0..LARGE.size - len as u64);
            match file.read_exact_at(&mut self.buffer[..len], at) {
                Ok(()) => self.verify_buffer(LARGE, &path, number, at, len),
                Err(error) => return self.tally.record_io_error(&path, &error),
            }
        }
    }

    /// Reads a random small file as a whole.
    fn read_small_file(&mut self) {
        let (path, number) = self.pick_file(SMALL);
        let Some(mut file) = self.open(&path) else {
            return;
        };
        let mut found = Vec::new();
        match file.read_to_end(&mut found) {
            Ok(len) => {
                let wrong = store::content(SMALL, number, 0).mismatches(0, &found);
                let missing = SMALL.size.abs_diff(len as u64);
                self.tally.bytes += len as u64;
                self.tally.record_mismatches(&path, wrong + missing);
            }
            Err(error) => self.tally.record_io_error(&path, &error),
        }
    }

    /// Reads a random changing file as a whole. Its bytes must all be of the same version. If the file is replaced
    /// meanwhile, the read may instead fail with ESTALE, which counts as [`stale`](SoakTally::stale).
    fn read_changing_file(&mut self) {
        let (path, number) = self.pick_file(CHANGING);
        let Some(mut file) = self.open(&path) else {
            return;
        };
        let mut found = Vec::new();
        match file.read_to_end(&mut found) {
            Ok(len) => {
                // After the read, because the file may have been replaced during it.
                let latest = self.store.version(number);
                let version = store::version_of(CHANGING, number, &found, 0..=latest);
                let wrong = version.map_or(1, |version| {
                    store::content(CHANGING, number, version).mismatches(0, &found)
                });
                let missing = CHANGING.size.abs_diff(len as u64);
                self.tally.bytes += len as u64;
                self.tally.record_mismatches(&path, wrong + missing);
            }
            Err(error) => self.record_stale_or_error(&path, &error),
        }
    }

    /// Lists a random directory with the attributes of its entries, and compares them with the store.
    fn list_directory(&mut self) {
        let groups = [LARGE, SMALL, CHANGING];
        let group = groups[self.random.random_range(0..groups.len())];
        let path = self.root.join(group.dir);
        let listed = || -> io::Result<Vec<(String, u64)>> {
            let entries = fs::read_dir(&path)?;
            let described = entries.map(|entry| {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                Ok((name, entry.metadata()?.len()))
            });
            described.collect()
        };
        match listed() {
            Ok(found) => self
                .tally
                .record_listing_differences(&path, &store::listing_differences(group, &found)),
            Err(error) => self.tally.record_io_error(&path, &error),
        }
    }

    /// Returns path and number of a random file of `group`.
    fn pick_file(&mut self, group: FileGroup) -> (PathBuf, u64) {
        let number = self.random.random_range(0..group.count);
        let path = self.root.join(group.dir).join(store::file_name(number));
        (path, number)
    }

    /// Opens a file. If that fails, returns `None` and counts the failure: as a replaced file if it is ESTALE,
    /// otherwise as an error.
    fn open(&mut self, path: &Path) -> Option<File> {
        File::open(path)
            .inspect_err(|error| self.record_stale_or_error(path, error))
            .ok()
    }

    /// Counts a failed operation: as a replaced file if it is ESTALE, otherwise as an error.
    fn record_stale_or_error(&mut self, path: &Path, error: &io::Error) {
        if error.raw_os_error() == Some(libc::ESTALE) {
            self.tally.stale += 1;
        } else {
            self.tally.record_io_error(path, error);
        }
    }

    /// Compares the first `len` bytes of the buffer, which were read at `at`, with file `number` of `group`. Counts the
    /// wrong ones.
    fn verify_buffer(&mut self, group: FileGroup, path: &Path, number: u64, at: u64, len: usize) {
        let wrong = store::content(group, number, 0).mismatches(at, &self.buffer[..len]);
        self.tally.bytes += len as u64;
        self.tally.record_mismatches(path, wrong);
    }
}
