//! Keeps fills that no reader waits for behind those of readers.
//!
//! They take whatever requests the store's limits leave free, but only a few of them wait there,
//! and a quarter of the memory for fills is not theirs. The others wait before they become fills, so
//! a reader that wants one of their blocks does not wait with them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::MountId;
use millpond_store::Demand;
use millpond_ufs::ahead_gate::{AheadGate, AheadRequest};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::budget::FillBudget;
use super::{FillJob, FillReader};

/// Bytes of the fills in one lane whose requests are not sent yet.
const UNSENT_BYTES: u64 = 48 << 20;

/// A shorter block counts as this long in its lane.
const MIN_COUNTED_LEN: u32 = 1 << 20;

/// Admits the fills of jobs, and those ahead of readers.
#[derive(Debug)]
pub(super) struct BackgroundGate {
    memory: FillBudget,
    /// For each mount, a lane for jobs (`true`) and one for fills ahead.
    lanes: Mutex<HashMap<(MountId, bool), FillBudget>>,
    /// For each mount, the limit of its fills ahead. Each job has a window of its own.
    links: Mutex<HashMap<MountId, Arc<AheadGate>>>,
}

/// The permission for one such fill.
#[derive(Debug)]
pub(super) struct BackgroundPermit {
    unsent: OwnedSemaphorePermit,
    _memory: OwnedSemaphorePermit,
    on_link: Option<AheadRequest>,
}

impl BackgroundGate {
    /// Creates the gate of a node that has `bytes` for all fills.
    pub(super) fn new(bytes: u64) -> Self {
        Self {
            memory: FillBudget::new(bytes - bytes / 4),
            lanes: Mutex::default(),
            links: Mutex::default(),
        }
    }

    /// Waits until `job` may begin. Returns `None` if a wait is longer than `patience`.
    pub(super) async fn admit(
        &self,
        mount: MountId,
        job: &FillJob,
        patience: Duration,
    ) -> Option<BackgroundPermit> {
        let key = (mount, job.demand == Demand::Load);
        let new_lane = || FillBudget::new(UNSENT_BYTES);
        let lane = self
            .lanes
            .lock()
            .entry(key)
            .or_insert_with(new_lane)
            .clone();
        let len = job.block_len();
        let enqueue = || {
            self.links
                .lock()
                .entry(mount)
                .or_default()
                .enqueue(len.into())
        };
        let mut on_link = (job.demand != Demand::Load).then(enqueue);
        if let Some(request) = &mut on_link {
            // The other half is for the block to arrive.
            timeout(patience / 2, request.admitted()).await.ok()?;
        }
        // The lane comes first, so that the queue of a slow store holds no memory.
        Some(BackgroundPermit {
            unsent: lane.reserve(len.max(MIN_COUNTED_LEN), patience).await?,
            _memory: self.memory.reserve(len, patience).await?,
            on_link,
        })
    }
}

impl BackgroundPermit {
    /// Leaves the lane when the request of `fill` is sent, and returns when the fill has ended.
    pub(super) async fn hold_during(self, mut fill: FillReader) {
        fill.wait_for_source().await;
        drop(self.unsent);
        if let Some(request) = &self.on_link {
            let mut counted = 0;
            while let Some(arrived) = fill.arrived_beyond(counted).await {
                request.gate().record_arrival((arrived - counted).into());
                counted = arrived;
            }
        }
        let _ = fill.finished().await;
    }
}
