//! The pinned paths of the cluster, and the eviction policy that follows from them and from a mount's options.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use millpond_proto::change::parent;
use millpond_proto::pinned_load::{Census, LoadToKeep, LoadsToKeep};
use millpond_proto::store_kind::SNAPSHOT_OBJECT_PREFIX;
use millpond_proto::{Mount, MountPath, MountTable, Profile};
use millpond_store::Policy;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::catalog::CatalogEntry;
use crate::other_paths::OtherPaths;
use crate::ufs_table::is_snapshot;

/// The pins, as this node last heard of them. Clones share them.
#[derive(Debug, Default, Clone)]
pub struct Pins {
    paths: watch::Sender<Option<Arc<PinSet>>>,
    /// The pins that have ended, until their job has come by. The news of it is faster.
    ended: Arc<Mutex<PinSet>>,
    /// The present pins by the places in their stores, as they were last applied.
    pub(crate) other_paths: watch::Sender<Arc<OtherPaths>>,
    pub(crate) loads: watch::Sender<Arc<KeptLoads>>,
    /// This node's part of those loads; `None` until it has counted.
    pub(crate) census: watch::Sender<Option<Census>>,
}

/// The pinned loads, which are among the pinned paths.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct KeptLoads {
    all: LoadsToKeep,
    replicas: HashMap<String, u8>,
}

/// A set of pinned paths.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PinSet(HashSet<String>);

impl Pins {
    /// Replaces the pins.
    pub fn replace(&self, paths: &[MountPath]) {
        let next = Arc::new(PinSet(paths.iter().map(ToString::to_string).collect()));
        self.paths.send_if_modified(|known| {
            let earlier = known.replace(Arc::clone(&next));
            let ended = earlier.iter().flat_map(|it| it.0.difference(&next.0));
            self.ended.lock().0.extend(ended.cloned());
            earlier != *known
        });
    }

    /// Reports whether a pin of the file at `below` in `mount` has ended ahead of its job.
    pub(crate) fn has_just_ended(&self, mount: &Mount, below: &str) -> bool {
        self.ended.lock().covers(mount, below)
    }

    /// Forgets the ended pins at and below `path`, whose job has come by.
    pub(crate) fn forget_ended(&self, path: &MountPath) {
        self.ended.lock().0.retain(|pin| !path.covers(pin));
    }

    /// Replaces the pinned loads.
    pub fn replace_loads(&self, all: LoadsToKeep) {
        if self.loads.borrow().all != all {
            let replicas = all
                .loads
                .iter()
                .map(|it| (it.path.to_string(), it.replicas));
            let replicas = replicas.collect();
            self.loads
                .send_replace(Arc::new(KeptLoads { all, replicas }));
        }
    }

    /// Returns the replicas of the pinned load that has the file at `below` in `mount`, if any.
    pub(crate) fn replicas(&self, mount: &Mount, below: &str) -> Option<u8> {
        self.loads.borrow().replicas(mount, below)
    }

    /// Subscribes to the pins. They are `None` until a coordinator has named them.
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<PinSet>>> {
        self.paths.subscribe()
    }

    /// Returns the most replicas that a load has ordered at any of the `paths` of a file.
    pub(crate) fn most_replicas(&self, mounts: &MountTable, paths: &[CatalogEntry]) -> Option<u8> {
        self.loads.borrow().most_replicas(mounts, paths)
    }

    /// Returns the policy for the blocks of the file at `below` in `mount`.
    pub fn policy(&self, mount: &Mount, below: &str) -> Policy {
        match &*self.paths.borrow() {
            Some(pins) => pins.policy(mount, below),
            None => PinSet::default().policy(mount, below),
        }
    }
}

impl KeptLoads {
    pub(crate) fn all(&self) -> &[LoadToKeep] {
        &self.all.loads
    }

    pub(crate) const fn last_stamp(&self) -> u64 {
        self.all.last_stamp
    }

    /// Returns the most replicas that a load has ordered at any of the `paths` of a file.
    pub(crate) fn most_replicas(&self, mounts: &MountTable, paths: &[CatalogEntry]) -> Option<u8> {
        let ordered = |path: &CatalogEntry| self.replicas(mounts.by_id(path.mount)?, &path.below);
        paths.iter().filter_map(ordered).max()
    }

    /// Returns the most replicas that a load has ordered of the file at `below` in `mount`.
    pub(crate) fn replicas(&self, mount: &Mount, below: &str) -> Option<u8> {
        if self.replicas.is_empty() {
            return None;
        }
        let path = mount.path.join(below);
        let around = std::iter::successors(Some(path.as_str()), |path| parent(path));
        around
            .filter_map(|path| self.replicas.get(path).copied())
            .max()
    }
}

impl PinSet {
    /// Returns them by their places in the stores of `mounts`.
    pub(crate) fn by_place(&self, mounts: &MountTable) -> OtherPaths {
        OtherPaths::new(mounts, self.0.iter().map(String::as_str))
    }

    /// Returns the policy for the blocks of the file at `below` in `mount`.
    pub fn policy(&self, mount: &Mount, below: &str) -> Policy {
        // Each look-up needs a snapshot's own object, which a full cache would otherwise refuse.
        match is_snapshot_object(mount, below) || self.covers(mount, below) {
            true => Policy::Pin,
            false => mount_policy(mount),
        }
    }

    fn covers(&self, mount: &Mount, below: &str) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let path = mount.path.join(below);
        std::iter::successors(Some(path.as_str()), |path| parent(path))
            .any(|path| self.0.contains(path))
    }
}

/// Reports whether the file at `below` is the object that lists the files of the snapshot in `mount`.
pub(crate) fn is_snapshot_object(mount: &Mount, below: &str) -> bool {
    is_snapshot(mount) && below.starts_with(SNAPSHOT_OBJECT_PREFIX)
}

/// Returns the eviction policy for the blocks of a mount that are not pinned by their paths.
pub(crate) fn mount_policy(mount: &Mount) -> Policy {
    // A newer release may write values that this one does not understand. They count as the default.
    Profile::from_options(&mount.options)
        .unwrap_or_default()
        .into()
}
