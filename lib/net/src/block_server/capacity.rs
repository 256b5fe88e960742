//! The requests and the memory that a server has left, for each [`Lane`].

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::ServerLimits;
use super::memory::{MemoryShare, ResponseMemory};
use crate::lane::Lane;
use crate::metrics::BlockServerMetrics;

/// The address of a calling process, and the hash of its certificate. On the Unix socket, its process id.
pub(super) type CallerKey = (IpAddr, u64);

#[derive(Debug)]
pub(super) struct Capacity {
    transfers: Semaphore,
    fills_ahead: Semaphore,
    questions: Semaphore,
    data_memory: Arc<ResponseMemory>,
    // An answer is in memory before it waits here, so a limit of its own takes none from the host.
    answer_memory: Arc<ResponseMemory>,
    callers: Mutex<HashMap<CallerKey, Weak<CallerShares>>>,
}

/// The parts of a server's capacity that all connections of one calling process share.
#[derive(Debug)]
pub(super) struct CallerShares {
    data_memory: Arc<MemoryShare>,
    answer_memory: Arc<MemoryShare>,
    /// See [`Reply::turn`](super::Reply::turn).
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
}

impl Capacity {
    pub(super) fn new(limits: &ServerLimits, metrics: &Arc<BlockServerMetrics>) -> Self {
        let memory = || ResponseMemory::new(limits.in_flight_bytes, Arc::clone(metrics));
        Self {
            transfers: Semaphore::new(limits.requests),
            fills_ahead: Semaphore::new(limits.requests),
            questions: Semaphore::new(limits.requests),
            data_memory: memory(),
            answer_memory: memory(),
            callers: Mutex::default(),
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

    /// Returns the shares of `caller`, for a new connection. They last as long as it has one.
    pub(super) fn shares_of(&self, caller: CallerKey) -> Arc<CallerShares> {
        let mut callers = self.callers.lock();
        if let Some(shares) = callers.get(&caller).and_then(Weak::upgrade) {
            return shares;
        }
        if callers.len() == callers.capacity() {
            callers.retain(|_, shares| shares.strong_count() > 0);
            // Otherwise each new caller could cost a pass over all others.
            let left = callers.len();
            callers.reserve(left);
        }
        let shares = Arc::new(CallerShares {
            data_memory: self.data_memory.share(),
            answer_memory: self.answer_memory.share(),
            turn: Arc::default(),
        });
        callers.insert(caller, Arc::downgrade(&shares));
        shares
    }
}

impl CallerShares {
    pub(super) const fn memory(&self, lane: Lane) -> &Arc<MemoryShare> {
        match lane {
            Lane::Data => &self.data_memory,
            Lane::FillAhead | Lane::Question => &self.answer_memory,
        }
    }
}
