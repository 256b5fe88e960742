//! The scope of file locks: this host or the whole cluster.

use std::path::Path;

use millpond_client::{ClientError, ClusterLocks, FileSystem};
use millpond_fuse::control::{Config, ConfigMount};
use millpond_fuse::settings::LocksMode;
use millpond_fuse::takeover::Takeover;
use millpond_proto::StoreKind;

use super::settings::MountSetup;
use crate::local_mount::LocalMount;
use crate::output;

/// The note of a mount whose locks no coordinator keeps.
const LOCAL_LOCKS: &str = "file locks hold on this host only; \
    for locks between hosts, give a cluster mount the option shared=true";

/// The files whose locks the coordinators keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockScope {
    Nowhere,
    /// Files in cluster mounts with the option `shared`.
    SharedMounts,
    Everywhere,
}

impl LockScope {
    /// Chooses the scope of a new mount, and logs it if locks hold on this host only.
    pub(super) fn choose(setup: &MountSetup, fs: &FileSystem) -> Self {
        let root = &setup.mount.subtree;
        if setup.locks == Some(LocksMode::Cluster) {
            return Self::Everywhere;
        }
        if fs.shared_mounts(root).is_empty() {
            if !fs.is_volume(root) {
                tracing::info!("{LOCAL_LOCKS}");
            }
            return Self::Nowhere;
        }
        match setup.locks == Some(LocksMode::Local) || setup.client.coordinators.is_empty() {
            true => Self::Nowhere,
            false => Self::SharedMounts,
        }
    }

    /// Returns the scope with which the mount was made, because the kernel relies on it.
    pub(super) const fn of_takeover(takeover: &Takeover) -> Self {
        if takeover.has_cluster_locks() {
            Self::Everywhere
        } else if takeover.has_shared_locks() {
            Self::SharedMounts
        } else {
            Self::Nowhere
        }
    }

    /// Connects the mount of `fs` at `dir` to the cluster's locks, if it uses them.
    pub(super) fn open(
        self,
        fs: &FileSystem,
        dir: &Path,
    ) -> Result<Option<ClusterLocks>, ClientError> {
        let connect = || fs.cluster_locks(&client_name(dir));
        Ok(match self {
            Self::Nowhere => None,
            Self::SharedMounts => Some(connect()?.for_shared_mounts()),
            Self::Everywhere => Some(connect()?),
        })
    }
}

/// Tells the user if the locks of the new mount of a cluster at `dir` hold on this host only.
pub(super) fn print_notes(dir: &Path) {
    let mount = LocalMount::at(dir.to_owned());
    let Some(config) = mount.config().ok().filter(|it| it.cluster.is_some()) else {
        return;
    };
    for (path, text) in config.unshared_locks() {
        output::notice(format!("{path}: {text}"));
    }
    if config.locks == "local" && config.unshared_locks().next().is_none() {
        output::notice(describe_locks(&config));
    }
}

/// Says where the locks of a mount hold.
pub(crate) fn describe_locks(config: &Config) -> String {
    let is_volume = |it: &ConfigMount| StoreKind::of(&it.ufs) == StoreKind::Volume;
    let text = match config.locks.as_str() {
        "cluster" => return "file locks hold between hosts".to_owned(),
        "shared" => {
            "file locks hold between hosts in cluster mounts with shared=true, elsewhere on this host only"
        }
        _ => LOCAL_LOCKS,
    };
    match config.mounts.iter().any(is_volume) {
        true => format!("outside formatted volumes, {text}"),
        false => text.to_owned(),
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
