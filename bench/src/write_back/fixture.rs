//! Three nodes, and one store that is mounted with and without write-back.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use millpond_process::Size;

use crate::cluster::{Cluster, ClusterSpec, MountProcess};
use crate::measure::Sample;
use crate::scenario::{Context, need_fuse};
use crate::writing::{self, WriteStore, files};

/// The mount with `write_back=2+1`. Its name is also the prefix of its keys.
pub(super) const BACK: &str = "back";
/// The mount without write-back.
pub(super) const DIRECT: &str = "direct";

/// Bytes per second that the limited store takes from all processes together.
const STORE_RATE: u64 = 50_000_000;

/// Length of a small file.
const SMALL: u64 = 64 << 10;

/// Length of each of many files, and the number of their writers.
const TINY: u64 = 16 << 10;
const MANY_WRITERS: usize = 32;

/// The processes of one case.
pub(super) struct Fixture<'a> {
    pub(super) context: &'a Context,
    /// Length of the long file.
    pub(super) size: u64,
    mount: MountProcess,
    cluster: Cluster,
    pub(super) store: WriteStore,
}

impl<'a> Fixture<'a> {
    pub(super) fn start(context: &'a Context) -> Result<Self> {
        need_fuse()?;
        let store = WriteStore::start(context, "none")?;
        let mut cluster = Cluster::start_in(context, ClusterSpec::measured(0, Size::mib(512)))?;
        let coordinator = cluster.coordinator_addr().to_owned();
        for _ in 0..3 {
            cluster.add_node_with(&coordinator, &["--shard-size=16GiB"])?;
        }
        for (name, layout) in [(BACK, "2+1"), (DIRECT, "off")] {
            let mut options = store.options();
            // As over HTTPS.
            options.insert("unsigned_payload".into(), "true".into());
            options.insert("write_back".into(), layout.into());
            cluster.add_ufs(
                &format!("/{name}"),
                &format!("{}/{name}", WriteStore::uri()),
                &options,
            )?;
        }
        Ok(Self {
            context,
            size: context.pick(1 << 30, 128 << 20),
            mount: cluster.new_writable_mount(&[])?,
            cluster,
            store,
        })
    }

    /// Returns the file that the store gets as `key`.
    pub(super) fn path(&self, key: &str) -> PathBuf {
        self.mount.path().join(key)
    }

    /// Measures `write`, which moves the bytes of the long file, while the store is limited.
    pub(super) fn measure_limited(&self, write: impl FnOnce() -> Result<()>) -> Result<Sample> {
        let faults = self.store.s3.faults();
        faults.set_total_bandwidth(Some(STORE_RATE));
        let sample = writing::measure(&[], self.size, 1, write);
        faults.set_total_bandwidth(None);
        sample
    }

    /// Measures the writing and closing of the long file at `path`.
    pub(super) fn write_long(&self, path: &Path) -> Result<Sample> {
        // No run should pay for the data that the one before has left in the page cache.
        nix::unistd::sync();
        self.measure_limited(|| files::write_file(path, &self.store.data, 0, self.size))
    }

    /// Saves the long file in `mount`. Shipping and verification follow outside of the sample.
    pub(super) fn save(&self, mount: &str, round: usize) -> Result<Sample> {
        let key = format!("{mount}/{round}");
        let sample = self.write_long(&self.path(&key))?;
        self.verify_long(&key).map(|()| sample)
    }

    /// Waits until the store has the long file as `key`, compares it, and removes it.
    pub(super) fn verify_long(&self, key: &str) -> Result<()> {
        self.flush()?;
        self.store.verify_and_remove(key, 0, self.size)
    }

    /// Measures the saving of `count` small files, one after the other, in the new directory `dir`.
    pub(super) fn write_small(&self, dir: &str, count: u64) -> Result<Sample> {
        let dir = self.path(dir);
        fs::create_dir(&dir)?;
        writing::measure(&[], count * SMALL, count, || {
            files::write_files(&dir, &self.store.data, count, SMALL, 1)
        })
    }

    /// Does the same, and verifies the files in the store afterwards.
    pub(super) fn save_small(&self, dir: &str, count: u64) -> Result<Sample> {
        let sample = self.write_small(dir, count)?;
        self.flush()?;
        self.store
            .verify_and_remove_all(dir, count, SMALL)
            .map(|()| sample)
    }

    /// Measures the saving of many tiny files from many writers in the new directory `dir`, and
    /// with `until_shipped` their way to the store, too. Verifies them there afterwards.
    pub(super) fn save_many(&self, dir: &str, until_shipped: bool) -> Result<Sample> {
        let (path, count) = (self.path(dir), self.context.pick(2000, 400));
        fs::create_dir(&path)?;
        let sample = writing::measure(&[], count * TINY, count, || {
            files::write_files(&path, &self.store.data, count, TINY, MANY_WRITERS)?;
            if until_shipped {
                self.flush()?;
            }
            Ok(())
        })?;
        self.flush()?;
        self.store
            .verify_and_remove_all(dir, count, TINY)
            .map(|()| sample)
    }

    pub(super) fn flush(&self) -> Result<()> {
        self.cluster
            .command_output(&["write-back", "flush", &format!("/{BACK}")])
            .map(drop)
    }
}
