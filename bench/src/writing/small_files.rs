//! Many small files that are written in one run: through a mount, in turn with direct PUTs.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use super::{WriteStore, direct, files};
use crate::measure::Sample;
use crate::scenario::{Comparison, Context};

/// Number of files, or PUTs, that are written at the same time.
const WORKERS: usize = 16;

/// Name of the direct PUTs in rows.
const LIMIT: &str = "direct PUTs, 16 workers";

/// The files of one run, and the mount that they are written through.
#[derive(Debug)]
pub(crate) struct SmallFileWrites<'a> {
    pub(crate) context: &'a Context,
    pub(crate) store: &'a WriteStore,
    /// Directory in the mount that shows the store's root.
    pub(crate) root: PathBuf,
    /// Ids of the processes whose CPU time counts.
    pub(crate) pids: Vec<u32>,
    /// Number of files.
    pub(crate) count: u64,
    /// Size of each file in bytes.
    pub(crate) size: u64,
}

impl SmallFileWrites<'_> {
    /// Writes all files through the mount, in turn with PUTs of the same files, as often as the context says. Returns
    /// the samples of both, and the number of requests that the store got for each file written through the mount.
    ///
    /// # Errors
    /// The first error of a write, or when interrupted.
    pub(crate) fn compare(&self, case: &str) -> Result<(Comparison, f64)> {
        let mut requests = 0;
        let ours = |run| {
            let before = self.store.requests();
            let sample = self.write_through_mount(run);
            requests += self.store.requests() - before;
            sample
        };
        let compared = self
            .context
            .compare((case, ours), (LIMIT, |run| self.put(run)))?;
        Ok((
            compared,
            requests as f64 / (self.count as f64 * self.context.runs as f64),
        ))
    }

    /// Creates, writes and closes all files in a new directory of the mount, then verifies them in the store.
    fn write_through_mount(&self, run: usize) -> Result<Sample> {
        let name = format!("small-{run}");
        let dir = self.root.join(&name);
        fs::create_dir(&dir).with_context(|| format!("creating {name}"))?;
        self.measure(&name, || {
            files::write_files(&dir, &self.store.data, self.count, self.size, WORKERS)
        })
    }

    /// Writes all files as objects by direct PUTs, then verifies them in the store.
    fn put(&self, run: usize) -> Result<Sample> {
        let dir = format!("puts-{run}");
        self.measure(&dir, || {
            direct::put_files(self.store, &dir, self.count, self.size, WORKERS)
        })
    }

    /// Measures `write`, then verifies and removes the objects below `dir`, which it has written.
    fn measure(&self, dir: &str, write: impl FnOnce() -> Result<()>) -> Result<Sample> {
        let bytes = self.count * self.size;
        let sample = super::measure(&self.pids, bytes, self.count, write)?;
        self.store
            .verify_and_remove_all(dir, self.count, self.size)?;
        Ok(sample)
    }
}
