//! The cost of a step: the time, memory and requests that all processes need for it.

use std::time::Instant;

use anyhow::{Context as _, Result};
use millpond_process::memory::allocator;

use crate::cluster::{Cluster, rss};
use crate::measure::CpuMeter;

/// The cost of one step of a run, and the work that was done.
#[derive(Debug, Clone, Copy)]
pub(super) struct StepCost {
    /// Amount of work, in the unit of the step.
    pub(super) work: f64,
    pub(super) cpu_seconds: f64,
    pub(super) seconds: f64,
    /// Growth of the physical memory in bytes; 0 if it shrank.
    pub(super) memory: f64,
    /// Requests to the store.
    pub(super) requests: f64,
}

/// Measures a step that runs on a cluster, from its start on.
#[derive(Debug)]
pub(super) struct CostMeter {
    memory: u64,
    requests: u64,
    cpu: CpuMeter,
    begun: Instant,
}

impl CostMeter {
    /// Starts the measurement.
    ///
    /// # Errors
    /// If a process of the cluster does not answer.
    pub(super) fn start(cluster: &Cluster) -> Result<Self> {
        Ok(Self {
            requests: cluster.ufs_usage(&[])?.requests,
            memory: used_memory(cluster)?,
            cpu: CpuMeter::start(&cluster.pids()),
            begun: Instant::now(),
        })
    }

    /// Ends the measurement of a step that did `work`. Memory counts if its owners still exist.
    ///
    /// # Errors
    /// If a process of the cluster does not answer.
    pub(super) fn finish(self, cluster: &Cluster, work: f64) -> Result<StepCost> {
        let (seconds, cpu_seconds) = (self.begun.elapsed().as_secs_f64(), self.cpu.seconds());
        let requests = cluster.ufs_usage(&[])?.requests - self.requests;
        Ok(StepCost {
            work,
            cpu_seconds,
            seconds,
            memory: used_memory(cluster)?.saturating_sub(self.memory) as f64,
            requests: requests as f64,
        })
    }
}

/// Returns the physical memory of this process and of those of `cluster` in bytes, without pages of files.
fn used_memory(cluster: &Cluster) -> Result<u64> {
    // Otherwise a step would use the memory that an earlier one has freed, and seem to need none.
    allocator::trim();
    let own = allocator::resident().context("the system does not tell the memory of a process")?;
    let others = cluster.pids().into_iter().map(rss).sum::<Result<u64>>()?;
    Ok(own.all - own.files + others)
}
