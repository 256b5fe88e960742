//! Threads that read and compare continuously while a test causes faults.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use millpond_s3_fixture::Content;
use millpond_test_cluster::wait_until;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::tree::Tree;

/// Readers of random pieces. They bypass the kernel's page cache, so that every read reaches the mount.
#[derive(Debug)]
pub(crate) struct Readers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    reads: AtomicU64,
    slowest_ms: AtomicU64,
    errors: Mutex<Vec<String>>,
}

impl Readers {
    pub(crate) fn start(root: &Path, tree: &Tree, threads: u64) -> Self {
        let shared = Arc::new(Shared::default());
        let files: Arc<Vec<(PathBuf, Content)>> = Arc::new(
            tree.0
                .iter()
                .map(|(path, c)| (root.join(path), c.clone()))
                .collect(),
        );
        let threads = (0..threads)
            .map(|seed| {
                let (shared, files) = (Arc::clone(&shared), Arc::clone(&files));
                std::thread::spawn(move || shared.read_until_stopped(&files, seed))
            })
            .collect();
        Self { shared, threads }
    }

    /// Waits for `more` further reads, all of which must succeed.
    pub(crate) fn expect_reads(&self, more: u64, during: &str) {
        let start = Instant::now();
        let goal = self.shared.reads.load(Ordering::SeqCst) + more;
        let waited = wait_until(Duration::from_secs(120), || {
            self.shared.reads.load(Ordering::SeqCst) >= goal || !self.errors().is_empty()
        });
        assert!(self.errors().is_empty(), "{during}: {:?}", self.errors());
        let done = self.shared.reads.load(Ordering::SeqCst) + more - goal;
        assert!(waited.is_ok(), "{during}: only {done} of {more} reads");
        let slowest = self.shared.slowest_ms.swap(0, Ordering::SeqCst);
        println!(
            "{during}: {more} reads in {:?}, slowest {slowest} ms",
            start.elapsed()
        );
    }

    /// Stops the threads. Fails if any of their reads was wrong.
    pub(crate) fn stop(self) {
        self.shared.stop.store(true, Ordering::SeqCst);
        for thread in self.threads {
            thread.join().unwrap();
        }
        let errors = std::mem::take(
            &mut *self
                .shared
                .errors
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        );
        assert!(errors.is_empty(), "{errors:?}");
    }

    fn errors(&self) -> Vec<String> {
        self.shared
            .errors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

impl Shared {
    fn read_until_stopped(&self, files: &[(PathBuf, Content)], seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        while !self.stop.load(Ordering::SeqCst) {
            let (path, content) = &files[rng.random_range(0..files.len())];
            let len = rng.random_range(1..400_000).min(content.len() as usize);
            let offset = rng.random_range(0..=content.len() - len as u64);
            let start = Instant::now();
            if let Err(error) = read_piece(path, content, offset, len) {
                let error = format!("{} at {offset}+{len}: {error}", path.display());
                self.errors
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(error);
                return;
            }
            self.slowest_ms
                .fetch_max(start.elapsed().as_millis() as u64, Ordering::SeqCst);
            self.reads.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// Reads a piece, bypassing the page cache, and compares it.
pub(crate) fn read_piece(
    path: &Path,
    content: &Content,
    offset: u64,
    len: usize,
) -> Result<(), String> {
    compare_piece(&open_directly(path)?, content, offset, len)
}

fn open_directly(path: &Path) -> Result<File, String> {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(libc::O_DIRECT);
    options.open(path).map_err(|error| error.to_string())
}

fn compare_piece(file: &File, content: &Content, offset: u64, len: usize) -> Result<(), String> {
    let mut buffer = vec![0; len];
    let read = file.read_exact_at(&mut buffer, offset);
    read.map_err(|error| error.to_string())?;
    if content.read(offset, len) == buffer {
        Ok(())
    } else {
        Err("wrong bytes".to_owned())
    }
}

/// Reads all files once, bypassing the page cache.
pub(crate) fn read_all(root: &Path, tree: &Tree) {
    const PIECE: u64 = 1 << 20;
    for (path, content) in &tree.0 {
        let file =
            open_directly(&root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
        let mut at = 0;
        while at < content.len() {
            let len = PIECE.min(content.len() - at);
            compare_piece(&file, content, at, len as usize)
                .unwrap_or_else(|error| panic!("{path} at {at}: {error}"));
            at += len;
        }
    }
}
