//! The pinned paths of the cluster, and the eviction policy that follows from them and from a mount's options.

use std::collections::HashSet;
use std::sync::Arc;

use millpond_proto::change::parent;
use millpond_proto::{Mount, MountPath, MountTable, Profile};
use millpond_store::Policy;
use tokio::sync::watch;

use crate::hub_pins::HubPins;

/// The pins, as this node last heard of them. Clones share them.
#[derive(Debug, Default, Clone)]
pub struct Pins(watch::Sender<Option<Arc<PinSet>>>);

/// A set of pinned paths.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PinSet(HashSet<String>);

impl Pins {
    /// Replaces the pins.
    pub fn replace(&self, paths: &[MountPath]) {
        let next = Some(Arc::new(PinSet(
            paths.iter().map(ToString::to_string).collect(),
        )));
        self.0
            .send_if_modified(|known| std::mem::replace(known, next.clone()) != next);
    }

    /// Subscribes to the pins. They are `None` until a coordinator has named them.
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<PinSet>>> {
        self.0.subscribe()
    }

    /// Returns the pins in the hubs of `mounts`; `None` until a coordinator has named the pins.
    pub(crate) fn of_hubs(&self, mounts: &MountTable) -> Option<HubPins> {
        Some(self.0.borrow().as_ref()?.of_hubs(mounts))
    }

    /// Returns the policy for the blocks of the file at `below` in `mount`.
    pub fn policy(&self, mount: &Mount, below: &str) -> Policy {
        match &*self.0.borrow() {
            Some(pins) => pins.policy(mount, below),
            None => mount_policy(mount),
        }
    }
}

impl PinSet {
    /// Returns those that lie in the hubs of `mounts`.
    pub(crate) fn of_hubs(&self, mounts: &MountTable) -> HubPins {
        HubPins::new(mounts, self.0.iter().map(String::as_str))
    }

    /// Returns the policy for the blocks of the file at `below` in `mount`.
    pub fn policy(&self, mount: &Mount, below: &str) -> Policy {
        let is_pinned = || {
            let path = mount.path.join(below);
            std::iter::successors(Some(path.as_str()), |path| parent(path))
                .any(|path| self.0.contains(path))
        };
        match !self.0.is_empty() && is_pinned() {
            true => Policy::Pin,
            false => mount_policy(mount),
        }
    }
}

/// Returns the eviction policy for the blocks of a mount that are not pinned by their paths.
pub(crate) fn mount_policy(mount: &Mount) -> Policy {
    // A newer release may write values that this one does not understand. They count as the default.
    Profile::from_options(&mount.options)
        .unwrap_or_default()
        .into()
}
