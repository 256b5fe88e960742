//! Chooses the keeper of the locks of a file, and says what that costs an open file.
//!
//! A granted lock must exclude everybody who may write the file. The kernel sends all lock requests
//! of a mount or none, and is told which when the mount is made.

use std::path::Path;
use std::sync::Once;

use fuser::Errno;
use millpond_client::{ClientError, ClusterLocks, FileSystem};
use millpond_proto::MemberState;

use crate::mount_state::MountState;
use crate::mounting::options::MountOptions;
use crate::mounting::settings::LocksMode;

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
    pub const fn is_host(&self) -> bool {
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
    fs.cluster_locks(&name[..end].replace(char::is_control, ""))
}

/// The demands of locks on a handle that is being opened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenNeeds {
    /// True if the kernel must report each `close`, which ends the caller's `fcntl` locks.
    /// Otherwise they end with the handle.
    pub(crate) reports_close: bool,
    /// False if a lock may have to move the handle to another version.
    pub(crate) allows_passthrough: bool,
}

/// Reports whether the coordinators keep new locks of the object `path`, if the locking descriptor
/// `is_writer` or not.
pub(crate) fn is_cluster_wide(mount: &MountState, path: &str, is_writer: bool) -> bool {
    match mount.open.lock_scope {
        LockScope::Host | LockScope::SharedOnly => false,
        LockScope::Cluster(_) => mount.fs.needs_cluster_lock(path, is_writer),
        LockScope::Everywhere(_) => true,
    }
}

/// Fails if nobody could keep other hosts from an exclusive lock on the object `path`.
pub(crate) fn check_exclusive(
    mount: &MountState,
    path: &str,
    is_writer: bool,
) -> Result<(), Errno> {
    static EXPLAINED: Once = Once::new();
    if !matches!(mount.open.lock_scope, LockScope::SharedOnly)
        || !mount.fs.needs_cluster_lock(path, is_writer)
    {
        return Ok(());
    }
    EXPLAINED.call_once(|| {
        tracing::warn!(
            path,
            "refused an exclusive lock, because without a cluster it would not exclude other mounts \
             of this store; mount a cluster, or give --locks local if no other mount uses these files"
        );
    });
    // On this error filelock falls back to `O_EXCL`, and HDF5 goes on. ENOLCK would end both.
    Err(Errno::ENOSYS)
}

/// Returns the demands of locks on a new handle of `ino`.
pub(crate) fn needs_of_open(mount: &MountState, ino: u64) -> OpenNeeds {
    if !mount.open.lock_scope.spares_readers() {
        return OpenNeeds {
            reports_close: mount.open.gets_locks,
            allows_passthrough: true,
        };
    }
    let locks = &mount.open.locks;
    let path = mount.inodes.lock().path(ino);
    let common = path.filter(|path| is_cluster_wide(mount, path, false));
    OpenNeeds {
        reports_close: common.is_some() || mount.volumes.is_used() || locks.keeper(ino).is_some(),
        allows_passthrough: common.is_none_or(|path| !locks.may_have_writers(&path)),
    }
}

/// Lets a program that has just got a lock see what other hosts changed before they released theirs.
pub(crate) async fn see_changes_of_others(mount: &MountState) {
    if mount.open.lock_scope.is_everywhere() {
        return mount.fs.forget_everything();
    }
    // The nodes have told this mount and its kernel of each change before it returned.
    if !has_active_node(&mount.fs) {
        // It fails only for a malformed path.
        let _ = mount.fs.refresh(&mount.control.options.subtree, true).await;
    }
}

fn has_active_node(fs: &FileSystem) -> bool {
    let view = fs.view();
    view.members
        .iter()
        .any(|it| it.state == MemberState::Active)
}
