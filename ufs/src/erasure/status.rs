//! The health of a store, for `millpond status` and for metrics.

use std::fmt;
use std::path::PathBuf;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use serde::{Serialize, Serializer};

use super::ErasureStore;
use super::pass::{Depth, Progress};
use crate::write::Space;

/// The health of a store.
#[derive(Debug, Clone, Serialize)]
pub struct StoreStatus {
    /// Data shards of each object.
    pub data: usize,
    /// Parity shards of each object.
    pub parity: usize,
    /// Further disks that may fail without loss. Below zero, objects may be unreadable now.
    pub tolerated_failures: i64,
    /// Enough disks accept changes.
    pub writable: bool,
    /// Objects that the latest passes could not read.
    pub lost_objects: u64,
    /// Each directory of the option `disks`.
    pub disks: Vec<DiskStatus>,
    /// The latest pass that gave disks the shards that they lacked.
    pub rebuild: Option<Progress>,
    /// The latest pass that verified all pages.
    pub scrub: Option<Progress>,
}

/// The health of one directory of the option `disks`.
#[derive(Debug, Clone, Serialize)]
pub struct DiskStatus {
    /// The directory.
    pub path: PathBuf,
    /// Number of the shard that it holds of each object, from 0.
    pub place: Option<usize>,
    /// Its state.
    pub state: DiskState,
    /// The reason for the state; may be empty.
    pub note: String,
    /// Bytes of its file system.
    pub size: u64,
    /// Bytes that shards may still take.
    pub free: u64,
}

millpond_proto::named_enum! {
    /// The state of a disk. All but `Ok` count as a failed disk.
    pub enum DiskState {
        /// It has every change.
        Ok = "ok",
        /// It has missed changes.
        Behind = "behind",
        /// It is new, and lacks objects.
        Rebuilding = "rebuilding",
        /// Its label or one of its directories is gone.
        Damaged = "damaged",
        /// This process cannot write to it.
        ReadOnly = "read-only",
        /// A call has not returned in time.
        Hanging = "hanging",
        /// It answers with errors.
        Failed = "failed",
        /// The directory does not exist.
        Missing = "missing",
        /// The directory is empty, as a mount point without its disk is.
        Empty = "empty",
        /// The directory has other contents.
        Foreign = "foreign",
    }
}

impl DiskState {
    /// Reports whether a repair makes the disk `Ok`.
    pub fn is_repairable(self) -> bool {
        matches!(self, Self::Behind | Self::Rebuilding | Self::Damaged)
    }
}

impl fmt::Display for DiskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for DiskState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl ErasureStore {
    /// Examines the disks, but no object.
    pub async fn status(&self) -> StoreStatus {
        let disks = self.refresh().await.states.clone();
        let rebuild = self.load_progress(Depth::Footers).await;
        let scrub = self.load_progress(Depth::Pages).await;
        let healthy = disks
            .iter()
            .filter(|disk| disk.state == DiskState::Ok)
            .count();
        let repairable = disks
            .iter()
            .filter(|disk| disk.state.is_repairable())
            .count();
        StoreStatus {
            data: self.geometry.data,
            parity: self.geometry.parity,
            tolerated_failures: healthy as i64 - self.geometry.data as i64,
            writable: healthy + repairable >= self.geometry.write_quorum(),
            lost_objects: rebuild
                .iter()
                .chain(&scrub)
                .map(|pass| pass.lost)
                .max()
                .unwrap_or(0),
            disks,
            rebuild,
            scrub,
        }
    }

    /// Returns the room for objects, which the smallest disk limits.
    pub(super) fn space(&self) -> Option<Space> {
        let (members, data) = (self.members(), self.geometry.data as u64);
        let disks = || {
            members
                .states
                .iter()
                .filter(|disk| disk.place.is_some() && disk.size > 0)
        };
        let size = disks().map(|disk| disk.size).min()?;
        let free = disks().map(|disk| disk.free).min()?;
        // A shard takes at least one block of its file system.
        Some(Space {
            bytes: size * data,
            free: free * data,
            files: size / 4096,
            files_free: free / 4096,
        })
    }
}

type ByStore<M> = Family<[(&'static str, String); 1], M>;

millpond_proto::metrics! {
    /// The metrics of all erasure-coded stores that a process has open.
    #[derive(Clone)]
    pub(crate) struct ErasureMetrics {
        /// Further disks of an erasure-coded store that may fail without loss
        tolerated_failures: ByStore<Gauge> = "millpond_ec_tolerated_failures",
        /// Disks of an erasure-coded store that are unusable or lack shards
        failed_disks: ByStore<Gauge> = "millpond_ec_failed_disks",
        /// Objects that the latest scrub or rebuild could not read
        lost_objects: ByStore<Gauge> = "millpond_ec_lost_objects",
        /// Missing or damaged shards that this process has written again
        repaired_shards: ByStore<Counter> = "millpond_ec_repaired_shards",
    }
}

impl ErasureMetrics {
    pub(super) fn show(&self, store: &str, status: &StoreStatus) {
        let (labels, tolerated) = (labels(store), status.tolerated_failures);
        self.tolerated_failures
            .get_or_create(&labels)
            .set(tolerated);
        self.failed_disks
            .get_or_create(&labels)
            .set(status.parity as i64 - tolerated);
        self.lost_objects
            .get_or_create(&labels)
            .set(status.lost_objects as i64);
        self.count_repairs(store, 0);
    }

    /// Removes the gauges of a closed store, which would keep its alerts firing.
    pub(super) fn hide(&self, store: &str) {
        for gauge in [
            &self.tolerated_failures,
            &self.failed_disks,
            &self.lost_objects,
        ] {
            gauge.remove(&labels(store));
        }
    }

    pub(super) fn count_repairs(&self, store: &str, shards: usize) {
        self.repaired_shards
            .get_or_create(&labels(store))
            .inc_by(shards as u64);
    }
}

fn labels(store: &str) -> [(&'static str, String); 1] {
    [("store", format!("ec://{store}"))]
}
