//! The requests and the memory that a server has left, for each [`Lane`].

use std::sync::Arc;

use tokio::sync::{Semaphore, SemaphorePermit};

use super::ServerLimits;
use super::memory::ResponseMemory;
use crate::lane::Lane;
use crate::metrics::BlockServerMetrics;

#[derive(Debug)]
pub(super) struct Capacity {
    transfers: Semaphore,
    fills_ahead: Semaphore,
    questions: Semaphore,
    data_memory: Arc<ResponseMemory>,
    // An answer is in memory before it waits here, so a limit of its own takes none from the host.
    answer_memory: Arc<ResponseMemory>,
}

impl Capacity {
    pub(super) fn new(limits: &ServerLimits, metrics: &Arc<BlockServerMetrics>) -> Self {
        let memory = || {
            Arc::new(ResponseMemory::new(
                limits.in_flight_bytes,
                Arc::clone(metrics),
            ))
        };
        Self {
            transfers: Semaphore::new(limits.requests),
            fills_ahead: Semaphore::new(limits.requests),
            questions: Semaphore::new(limits.requests),
            data_memory: memory(),
            answer_memory: memory(),
        }
    }

    /// Counts a request until the permit is dropped. Returns `None` if its `lane` is full.
    pub(super) fn try_admit(&self, lane: Lane) -> Option<SemaphorePermit<'_>> {
        let requests = match lane {
            Lane::Data => &self.transfers,
            Lane::FillAhead => &self.fills_ahead,
            Lane::Question => &self.questions,
        };
        requests.try_acquire().ok()
    }

    pub(super) const fn memory(&self, lane: Lane) -> &Arc<ResponseMemory> {
        match lane {
            Lane::Data => &self.data_memory,
            Lane::FillAhead | Lane::Question => &self.answer_memory,
        }
    }
}
