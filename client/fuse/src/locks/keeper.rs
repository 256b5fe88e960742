//! Names the keeper that grants the locks of a file, and the lease under which they hold.

use std::sync::Arc;
use std::time::Duration;

use millpond_client::{ClusterLocks, Draft, LockLease, PathLocks};
use tokio::sync::RwLock;
use tokio_util::sync::CancellationToken;

/// The one that decides whether a lock on a file is free. A file stays with its keeper while locks
/// are held or requested, also if it is renamed or the options of its store change.
#[derive(Debug, Clone, Default)]
pub(crate) enum Keeper {
    /// This mount, for its own programs only.
    #[default]
    Host,
    /// This mount among its programs, and the database of a formatted volume among the mounts.
    Volume,
    Coordinators(Arc<ClusterFile>),
}

impl Keeper {
    /// Returns the path by which the coordinators know the file.
    pub(crate) fn path(&self) -> Option<&str> {
        match self {
            Self::Host | Self::Volume => None,
            Self::Coordinators(file) => Some(&file.path),
        }
    }
}

/// A file as the coordinators know it.
#[derive(Debug)]
pub(crate) struct ClusterFile {
    pub(crate) cluster: ClusterLocks,
    pub(crate) path: String,
    pub(crate) locks: Arc<PathLocks>,
    /// Read by each request for a lock, until that is recorded, refused or dropped.
    pub(crate) requests: RwLock<()>,
}

/// The time for which no other host gets the locks of a file.
#[derive(Debug, Clone)]
pub(crate) enum Lease {
    Volume(VolumeLease),
    /// The lease with this number, which the client renews for all files.
    Cluster(Arc<ClusterFile>, u64),
}

/// A lease that the mount renews for one file.
#[derive(Debug, Clone)]
pub(crate) struct VolumeLease {
    /// The random number under which the volume has the locks. A late call of one lease so cannot
    /// replace the locks of the next.
    pub(crate) client: u64,
    pub(crate) time: Arc<LockLease>,
    /// Cancelled when the file has no locks any more.
    pub(crate) finished: CancellationToken,
}

impl Lease {
    pub(crate) fn of_volume(client: u64, end: Duration) -> Self {
        Self::Volume(VolumeLease {
            client,
            time: Arc::new(LockLease::until(end)),
            finished: CancellationToken::new(),
        })
    }

    pub(crate) fn ended() -> Self {
        Self::of_volume(0, Duration::ZERO)
    }

    pub(crate) fn is_over(&self) -> bool {
        match self {
            Self::Volume(lease) => lease.time.is_over(),
            Self::Cluster(file, number) => file.cluster.is_over(*number),
        }
    }

    /// Keeps `draft` from overwriting the changes of others once this lease is over.
    pub(crate) fn limit(&self, draft: &Draft) {
        match self {
            Self::Volume(lease) => draft.note_lease(&lease.time),
            Self::Cluster(file, number) => draft.note_lock(&file.cluster, *number),
        }
    }
}

impl VolumeLease {
    /// Ends the renewals. Locks that were released in time are never lost.
    pub(super) fn finish(&self) {
        self.time.move_end(Duration::MAX);
        self.finished.cancel();
    }
}
