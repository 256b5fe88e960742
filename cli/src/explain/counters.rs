//! The counters of a mount's client at one moment, which it tells only as metrics.

use crate::local_mount::LocalMount;

/// The metrics of a mount as text. Empty if they cannot be read.
pub(super) struct Counters(String);

impl Counters {
    pub(super) fn of_mount(mount: &LocalMount) -> Self {
        Self(mount.metrics().unwrap_or_default())
    }

    /// Returns the counter whose name and labels begin with `millpond_client_<name>`.
    pub(super) fn get(&self, name: &str) -> Option<u64> {
        let prefix = format!("millpond_client_{name}");
        let line = self.0.lines().find(|line| line.starts_with(&prefix))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    /// Returns the bytes that cache nodes on the mount's host have given without the network.
    pub(super) fn bytes_from_own_host(&self) -> u64 {
        let bytes = |way| self.get(&format!("peer_read_bytes_total{{transport=\"{way}\""));
        ["socket", "descriptor"].into_iter().filter_map(bytes).sum()
    }
}
