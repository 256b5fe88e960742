//! The scope of the locks on a mount.
//!
//! A granted lock must exclude everybody who may write the file. The kernel sends all lock requests
//! of a mount or none, and is told which when the mount is made.

use std::path::Path;

use millpond_client::{ClientError, ClusterLocks, FileSystem};

use super::MountOptions;
use super::settings::LocksMode;

/// Longest client name that coordinators accept, in bytes.
const MAX_CLIENT_NAME: usize = 255;

/// The keeper of the locks on a mount, outside of formatted volumes.
#[derive(Debug, Clone, Default)]
pub enum LockScope {
    /// This host keeps them: the mount is read-only, or its user has promised to be alone.
    #[default]
    Host,
    /// There is no cluster, so files that others may write get only shared locks.
    SharedOnly,
    /// The coordinators keep those of files that others may write.
    Cluster(ClusterLocks),
    /// The coordinators keep all. The kernel must send a request for each open and look-up.
    Everywhere(ClusterLocks),
}

impl LockScope {
    /// Returns the scope of a new mount of `fs` at `dir`, whose user may have chosen a `mode`.
    ///
    /// # Errors
    /// `Invalid` for [`LocksMode::Cluster`] without a cluster.
    pub fn choose(
        mode: Option<LocksMode>,
        options: &MountOptions,
        fs: &FileSystem,
        dir: &Path,
    ) -> Result<Self, ClientError> {
        Ok(match mode {
            Some(LocksMode::Cluster) => Self::Everywhere(connect(fs, dir)?),
            Some(LocksMode::Local) => Self::Host,
            None if options.read_only => Self::Host,
            None if !fs.config().coordinators.is_empty() => Self::Cluster(connect(fs, dir)?),
            None if fs.is_volume(&options.subtree) => Self::Host,
            None => Self::SharedOnly,
        })
    }

    /// Returns the way to the coordinators, if they keep any locks.
    pub(crate) const fn cluster(&self) -> Option<&ClusterLocks> {
        match self {
            Self::Cluster(locks) | Self::Everywhere(locks) => Some(locks),
            Self::Host | Self::SharedOnly => None,
        }
    }

    /// Reports whether the kernel may keep all locks.
    pub(crate) const fn is_host(&self) -> bool {
        matches!(self, Self::Host)
    }

    pub(crate) const fn is_everywhere(&self) -> bool {
        matches!(self, Self::Everywhere(_))
    }

    /// Reports whether readers of files that this host locks need not report their `close`.
    pub(crate) const fn spares_readers(&self) -> bool {
        matches!(self, Self::SharedOnly | Self::Cluster(_))
    }

    /// Returns the scope as `.millpond/config` shows it.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Host => "local",
            Self::SharedOnly => "shared-only",
            Self::Cluster(_) | Self::Everywhere(_) => "cluster",
        }
    }
}

/// Connects the mount at `dir` to the cluster's locks. `millpond locks` lists it as `HOST:DIR`.
pub(crate) fn connect(fs: &FileSystem, dir: &Path) -> Result<ClusterLocks, ClientError> {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = format!("{}:{}", host.trim(), dir.display());
    let end = name.floor_char_boundary(MAX_CLIENT_NAME);
    // Coordinators refuse names with control characters.
    fs.cluster()
        .cluster_locks(&name[..end].replace(char::is_control, ""))
}
