//! The scope of file locks: this host or the whole cluster.

use std::path::Path;

use millpond_client::{ClientError, ClusterLocks, FileSystem};
use millpond_fuse::settings::LocksMode;

/// Connects the mount of `fs` at `dir` to the cluster's locks. Returns `None` if the kernel keeps them.
pub(super) fn open(
    mode: LocksMode,
    fs: &FileSystem,
    dir: &Path,
) -> Result<Option<ClusterLocks>, ClientError> {
    match mode {
        LocksMode::Local => Ok(None),
        LocksMode::Cluster => fs.cluster_locks(&client_name(dir)).map(Some),
    }
}

/// Returns the name `HOST:DIR` by which `millpond locks` lists the mount, cut to [`MAX_CLIENT_NAME`] bytes.
fn client_name(dir: &Path) -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = format!("{}:{}", host.trim(), dir.display());
    let end = name.floor_char_boundary(MAX_CLIENT_NAME);
    // Coordinators refuse names with control characters.
    name[..end].chars().filter(|c| !c.is_control()).collect()
}

/// Longest client name that coordinators accept, in bytes.
const MAX_CLIENT_NAME: usize = 255;
