//! The store, a cluster, and the mounts that write and read.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result};
use millpond_process::Size;

use super::CheckpointArgs;
use crate::cluster::{Cluster, ClusterSpec, MountProcess};
use crate::measure::{Sample, interrupt};
use crate::scenario::Context;
use crate::writing::files::PIECE;
use crate::writing::{self, SmallFileWrites, WriteStore, direct, files};

/// Everything that the cases use.
#[derive(Debug)]
pub(super) struct CheckpointFixture<'a> {
    context: &'a Context,
    /// Size of the large file in bytes.
    size: u64,
    /// Number of small files in a run.
    files: u64,
    /// Size of each small file in bytes.
    file_size: u64,
    writer: MountProcess,
    reader: MountProcess,
    cluster: Cluster,
    pub(super) store: WriteStore,
}

impl<'a> CheckpointFixture<'a> {
    /// Starts the store, a cluster of two nodes, and a mount for writing and one for reading.
    pub(super) fn start(context: &'a Context, args: &CheckpointArgs) -> Result<Self> {
        let store = WriteStore::start(context, &args.shape)?;
        let spec = ClusterSpec::measured(2, Size::mib(256)).with_disk(Size::gib(8));
        let cluster = Cluster::start_in(context, spec)?;
        cluster.add_ufs("/data", &WriteStore::uri(), &store.options())?;
        let mut kept = store.options();
        // The same store again, with written files in the cache. Only the read-back uses this
        // mount.
        kept.insert("cache_writes".to_owned(), "true".to_owned());
        cluster.add_ufs("/kept", &WriteStore::uri(), &kept)?;
        let default = context.pick(1 << 30, 256 << 20);
        Ok(Self {
            context,
            size: args.size.map_or(default, |size| size.bytes()),
            files: args.files.unwrap_or_else(|| context.pick(2000, 500)),
            file_size: args.file_size.bytes(),
            writer: cluster.new_writable_mount(&[])?,
            reader: cluster.new_mount(&[])?,
            cluster,
            store,
        })
    }

    /// Writes the large file through the mount, in the run `run`, and verifies it in the store.
    pub(super) fn write_large(&self, run: usize) -> Result<Sample> {
        let (key, number) = (format!("ours-{run}"), run as u64);
        let path = self.writer.path().join("data").join(&key);
        let sample = writing::measure(&self.pids(), self.size, 1, || {
            files::write_file(&path, &self.store.data, number, self.size)
        })?;
        self.store.verify_and_remove(&key, number, self.size)?;
        Ok(sample)
    }

    /// Uploads the large file directly to the store, in the run `run`, and verifies it there.
    pub(super) fn upload_large(&self, run: usize) -> Result<Sample> {
        let (key, number) = (format!("direct-{run}"), run as u64);
        let sample = writing::measure(&self.pids(), self.size, 1, || {
            direct::upload_in_parts(&self.store, &key, number, self.size)
        })?;
        self.store.verify_and_remove(&key, number, self.size)?;
        Ok(sample)
    }

    /// Returns the small files, which are written through the mount or directly.
    pub(super) fn small_files(&self) -> SmallFileWrites<'_> {
        SmallFileWrites {
            context: self.context,
            store: &self.store,
            root: self.writer.path().join("data"),
            pids: self.pids(),
            count: self.files,
            size: self.file_size,
        }
    }

    /// Writes the large file where written data stays in the nodes' cache, and reads and verifies it through the other
    /// mount. Returns the number of bytes that the store had to send for the reads.
    pub(super) fn read_back(&self) -> Result<u64> {
        self.context.step("checkpoint: reading back elsewhere");
        let (key, number) = ("read-back", 1);
        let written = self.writer.path().join("kept").join(key);
        files::write_file(&written, &self.store.data, number, self.size)?;
        let before = self.store.bytes_read();
        let path = self.reader.path().join("kept").join(key);
        let file = File::open(&path).with_context(|| format!("opening {}", path.display()))?;
        let (mut offset, mut wrong) = (0, 0);
        let mut buffer = vec![0; PIECE as usize];
        while offset < self.size {
            interrupt::check()?;
            let len = PIECE.min(self.size - offset) as usize;
            file.read_exact_at(&mut buffer[..len], offset)?;
            let data = &self.store.data;
            wrong += data.count_differing_at(number, offset, &buffer[..len]);
            offset += len as u64;
        }
        let read = self.store.bytes_read() - before;
        self.store.verify_and_remove(key, number, self.size)?;
        self.store.count_verified(self.size, wrong);
        Ok(read)
    }

    /// Returns the ids of the processes of the cluster and of the writing mount.
    fn pids(&self) -> Vec<u32> {
        let writer = [self.writer.pid()];
        self.cluster.pids().into_iter().chain(writer).collect()
    }
}
