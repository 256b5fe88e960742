//! The S3 server that is written to, and the verification of its objects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};
use millpond_s3_fixture::S3Fixture;
use millpond_ufs::Ufs;
use tokio::runtime::Handle;

use super::FileData;
use crate::measure::interrupt;
use crate::record::FigureProof;
use crate::scenario::Context;
use crate::workload::gets::open_store;

const BUCKET: &str = "lake";

/// An S3 server in this process, with a client of its own.
#[derive(Debug)]
pub(crate) struct WriteStore {
    // The CPU time of the server counts for the mount and for the direct writes alike.
    pub(crate) s3: S3Fixture,
    shape: String,
    /// A client like the one that mounts and nodes use.
    pub(super) store: Arc<dyn Ufs>,
    pub(super) runtime: Handle,
    pub(crate) data: FileData,
    verified: AtomicU64,
    mismatches: AtomicU64,
}

impl WriteStore {
    /// Starts the server. All clients that open it get the latency shape `shape`.
    pub(crate) fn start(context: &Context, shape: &str) -> Result<Self> {
        let s3 = context.runtime.block_on(S3Fixture::start());
        s3.create_bucket(BUCKET);
        let shape = shape.to_owned();
        let store = open_store(&context.runtime, &Self::uri(), &options(&s3, &shape))?;
        Ok(Self {
            s3,
            shape,
            store,
            runtime: context.runtime.clone(),
            data: FileData::new(),
            verified: AtomicU64::new(0),
            mismatches: AtomicU64::new(0),
        })
    }

    /// Returns the URI under which mounts and clients open the store.
    pub(crate) fn uri() -> String {
        format!("s3://{BUCKET}")
    }

    /// Returns the options with which mounts and clients open the store.
    pub(crate) fn options(&self) -> BTreeMap<String, String> {
        options(&self.s3, &self.shape)
    }

    /// Returns the number of requests that the server has got so far, of any kind and from any client.
    pub(crate) fn requests(&self) -> u64 {
        self.s3.counters().requests
    }

    /// Returns the number of bytes read from the store so far.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.s3.counters().get_bytes
    }

    /// Compares the object `key` with the file `number` of `size` bytes, and removes it. Wrong bytes are counted for
    /// [`take_proof`](Self::take_proof).
    ///
    /// # Errors
    /// If the object does not exist, although `close` has returned; or when interrupted.
    pub(crate) fn verify_and_remove(&self, key: &str, number: u64, size: u64) -> Result<()> {
        interrupt::check()?;
        let object = self.s3.object(BUCKET, key);
        let object = object.with_context(|| format!("{key} is not in the store"))?;
        let wrong = self.data.count_differing(number, size, &object.content);
        self.count_verified(size, wrong);
        // The server keeps its objects in the memory of this process.
        self.s3.delete(BUCKET, key);
        Ok(())
    }

    /// Compares the objects `dir/0`, `dir/1` and so on with the files `0..count` of `size` bytes each, and removes
    /// them.
    ///
    /// # Errors
    /// The errors of [`verify_and_remove`](Self::verify_and_remove).
    pub(crate) fn verify_and_remove_all(&self, dir: &str, count: u64, size: u64) -> Result<()> {
        (0..count)
            .try_for_each(|number| self.verify_and_remove(&format!("{dir}/{number}"), number, size))
    }

    /// Adds `verified` compared bytes, of which `wrong` were wrong, to the counts for [`take_proof`](Self::take_proof).
    pub(crate) fn count_verified(&self, verified: u64, wrong: u64) {
        self.verified.fetch_add(verified, Ordering::Relaxed);
        self.mismatches.fetch_add(wrong, Ordering::Relaxed);
    }

    /// Returns the number of compared and of wrong bytes since the last call.
    pub(crate) fn take_proof(&self) -> FigureProof {
        FigureProof {
            verified_bytes: Some(self.verified.swap(0, Ordering::Relaxed)),
            mismatches: Some(self.mismatches.swap(0, Ordering::Relaxed)),
            ..FigureProof::default()
        }
    }
}

/// Returns the options of a client that gets the latency shape `shape` from `s3`.
fn options(s3: &S3Fixture, shape: &str) -> BTreeMap<String, String> {
    let mut options = s3.options();
    options.insert("shape".to_owned(), shape.to_owned());
    options
}
