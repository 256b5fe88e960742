//! Decides which locks hold between hosts.

use std::sync::Once;

use fuser::Errno;
use millpond_client::FileSystem;
use millpond_proto::MemberState;

use crate::options::MountOptions;
use crate::options::lock_scope::LockScope;

/// Applies the [`LockScope`] of a mount to its files.
#[derive(Debug)]
pub(crate) struct LockPolicy {
    fs: FileSystem,
    scope: LockScope,
    /// The directory of the namespace that is mounted.
    subtree: String,
    has_volume: bool,
}

impl LockPolicy {
    pub(crate) fn new(fs: &FileSystem, options: &MountOptions) -> Self {
        Self {
            fs: fs.clone(),
            scope: options.locks.clone(),
            subtree: options.subtree.clone(),
            has_volume: fs.has_volume(&options.subtree),
        }
    }

    /// Returns the keeper of the locks of files outside volumes.
    pub(crate) const fn scope(&self) -> &LockScope {
        &self.scope
    }

    /// Reports whether the kernel sends lock requests. Otherwise it keeps all locks, for this host.
    pub(crate) const fn gets_requests(&self) -> bool {
        !self.scope.is_host() || self.has_volume
    }

    /// Reports whether the coordinators keep new locks of the object `path`, if the locking
    /// descriptor `is_writer` or not.
    pub(crate) fn is_cluster_wide(&self, path: &str, is_writer: bool) -> bool {
        match self.scope {
            LockScope::Host | LockScope::SharedOnly => false,
            LockScope::Cluster(_) => self.fs.needs_cluster_lock(path, is_writer),
            LockScope::Everywhere(_) => true,
        }
    }

    /// Fails if nobody could keep other hosts from an exclusive lock on the object `path`.
    pub(crate) fn check_exclusive(&self, path: &str, is_writer: bool) -> Result<(), Errno> {
        static EXPLAINED: Once = Once::new();
        if !matches!(self.scope, LockScope::SharedOnly)
            || !self.fs.needs_cluster_lock(path, is_writer)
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

    /// Lets a program that has just got a lock see what other hosts changed before they released
    /// theirs.
    pub(crate) async fn see_changes_of_others(&self) {
        if self.scope.is_everywhere() {
            return self.fs.forget_everything();
        }
        // The nodes have told this mount and its kernel of each change before it returned.
        if !has_active_node(&self.fs) {
            // It fails only for a malformed path.
            let _ = self.fs.refresh(&self.subtree, true).await;
        }
    }
}

fn has_active_node(fs: &FileSystem) -> bool {
    let view = fs.view();
    view.members
        .iter()
        .any(|it| it.state == MemberState::Active)
}
