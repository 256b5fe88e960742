//! The times of the leases under which clients cache metadata.
//!
//! A client caches only while it holds a lease from one node. It renews the lease by asking that node for changes, and
//! each request confirms the changes of the answer before.
//!
//! A writer makes a change *pending* before it calls the store. Every node confirms that once each of its clients has
//! confirmed it or lost its lease. Nobody caches the paths of a pending change, so all readers pass from the old state to
//! the new one at the moment at which the store does, and the writer need not wait for anybody when it ends the change.
//!
//! Writers go on without a node that is silent for [`WRITER_PATIENCE`]. Its leases have ended by then, and it finds out
//! itself that it may have missed changes.
//!
//! All times are spans on one host: the clocks of two hosts need not agree.

use std::time::Duration;

/// Time for which a lease holds, from when the client asked for it.
pub const LEASE: Duration = Duration::from_millis(1700);

/// Longest time that a node holds a request for changes.
// Two such times and a stall of 1.2 s fit into a lease.
pub const RENEWAL: Duration = Duration::from_millis(250);

/// Time for which a node waits for a client, from its last request. A mount needs the difference to [`LEASE`] to empty
/// its kernel's caches.
pub const NODE_PATIENCE: Duration = Duration::from_millis(1900);

/// Time for which a writer waits for a node.
pub const WRITER_PATIENCE: Duration = Duration::from_secs(3);

/// Time after which a writer asks a node again that did not answer.
pub const WRITER_RETRY: Duration = Duration::from_millis(250);

/// Time for which a change stays pending unless its writer begins it again. After that the writer counts as dead.
pub const PENDING: Duration = Duration::from_secs(10);

/// Longest time for which a node may stand still or be cut off, and yet be sure that it has missed no change.
pub const LONGEST_ABSENCE: Duration = Duration::from_millis(1500);

/// Time after a longer absence in which a node answers no question about metadata. Writers notice meanwhile that it is
/// back.
pub const QUARANTINE: Duration = Duration::from_millis(1500);
