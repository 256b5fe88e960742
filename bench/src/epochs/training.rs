//! Epochs that read a dataset through a cluster, whose memory tier can hold a part of it.

use anyhow::Result;
use millpond_client::ClientConfig;

use super::epoch_order::EpochOrder;
use crate::cluster::Cluster;
use crate::measure::{Sample, interrupt};
use crate::scenario::Context;
use crate::workload::{DataSource, FileOrder, FileWork, SeededFiles};

/// Number of samples that are read at the same time.
const WORKERS: usize = 4;

/// The parameters of a training job.
#[derive(Debug)]
pub(super) struct Training<'a> {
    pub(super) context: &'a Context,
    pub(super) cluster: &'a Cluster,
    /// Path of the dataset in the namespace.
    pub(super) mount: String,
    pub(super) order: EpochOrder,
    /// The samples, each a file of one block.
    pub(super) data: &'a SeededFiles,
    pub(super) epochs: usize,
}

/// The results of the epochs, one entry for each.
#[derive(Debug, Default)]
pub(super) struct TrainingResult {
    /// Samples in the order in which all epochs together requested them.
    pub(super) trace: Vec<u32>,
    /// Measurements of the reads.
    pub(super) runs: Vec<Sample>,
    /// Bytes that the cluster read from the UFS.
    pub(super) ufs_bytes: Vec<u64>,
    /// Requests that the cluster sent to the UFS in all epochs.
    pub(super) ufs_requests: u64,
}

impl Training<'_> {
    /// Runs all epochs one after the other. Measures the reads of each, and what the cluster reads from the UFS
    /// meanwhile.
    ///
    /// # Errors
    /// If a sample could not be read or had wrong bytes. The other samples of its epoch are read before this returns.
    pub(super) fn run(&self) -> Result<TrainingResult> {
        let mut outcome = TrainingResult::default();
        for epoch in 0..self.epochs {
            interrupt::check()?;
            self.context.step(format!(
                "epochs: {}, epoch {} of {}",
                self.mount.trim_start_matches('/'),
                epoch + 1,
                self.epochs
            ));
            let order =
                self.order
                    .samples_of(self.data.files().len() as u32, epoch, self.context.seed);
            let before = self.cluster.ufs_usage(&[])?;
            let sample = self.read_epoch(&order)?;
            let used = self.cluster.ufs_usage(&[])? - before;
            outcome.trace.extend(order);
            outcome.runs.push(sample);
            outcome.ufs_bytes.push(used.bytes);
            outcome.ufs_requests += used.requests;
        }
        Ok(outcome)
    }

    /// Reads and verifies all samples in the given order.
    fn read_epoch(&self, order: &[u32]) -> Result<Sample> {
        // Each epoch has a new client. Data that a client keeps from one epoch to the next is no hit of the nodes'
        // tier.
        let config = ClientConfig {
            memory: ClientConfig::MIN_MEMORY,
            ..ClientConfig::default()
        };
        let client = self.cluster.client(self.context, config)?;
        let source = DataSource::library(&client, &self.mount, &self.context.runtime);
        let work = FileWork::verified_reads(&source, self.data).workers(WORKERS);
        let sample = work
            .order(FileOrder::Queue(order.into()))
            .pass(&self.cluster.pids())?;
        self.cluster.end_clients().map(|()| sample)
    }
}
