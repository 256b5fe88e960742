//! The times after which one process of a cluster gives up on another, and the factor that
//! scales them all. Pauses between polls, and waits for stores, disks and kernels are not here.
//!
//! Unequal [leases](crate::lease) would give old answers. So the factor is a part of the
//! [`ClusterId`], which every process has before it caches anything, and which never changes.

use std::num::NonZeroU8;
use std::time::Duration;

use crate::ClusterId;

/// The bytes before the last one of an id that has a factor there.
const ID_MARK: &[u8; 7] = b"patient";

/// The gRPC header by which a caller says that it takes its times from the cluster's id.
/// Coordinators of 0.9.0 need it in a cluster with a factor.
pub const SCALES_TIMEOUTS_HEADER: &str = "millpond-scales-timeouts";

/// The timeouts of one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts(NonZeroU8);

/// Declares a method for each timeout, with its usual milliseconds.
macro_rules! timeouts {
    ($($(#[$doc:meta])* $name:ident = $millis:literal,)*) => {
        impl Timeouts {$(
            $(#[$doc])*
            pub const fn $name(self) -> Duration {
                self.scale(Duration::from_millis($millis))
            }
        )*}
    };
}

timeouts! {
    /// A coordinator's message is sent again. Fits a round trip of 300 ms and a sync of 1 s.
    raft_answer = 1500,
    /// A follower stands for election. Voters refuse it for `raft_answer` after a heartbeat.
    election = 1650,
    /// A call for locks goes to the next coordinator.
    lock_call = 4000,
    /// A gateway answers an access key that it does not know with 503.
    new_access_key = 3000,
    /// A node ends without having left, and is later declared dead. Fits two syncs of 1 s.
    leave = 3000,
    /// A client ends without its last report of usage.
    last_report = 500,

    /// A client's lease ends, and it forgets its metadata.
    lease = 1700,
    /// A node goes on without a client's confirmation of a change.
    node_patience = 1900,
    /// A node that has left service is told of no more changes. It may learn half a second late
    /// that it has left, and grants leases until then.
    leaving_node = 2400,
    /// A writer goes on without a node's confirmation.
    writer_patience = 3000,
    /// The writer of a pending change counts as dead.
    pending = 10_000,
    /// A node that stood still or was cut off may have missed changes.
    longest_absence = 1500,
    /// A node that was absent forgets its names, because others stay silent on what it has missed.
    catch_up = 10_000,
    /// A client counts its own renewal as late. A kernel may take 0.5 s to forget a name.
    late_renewal = 700,
    /// A look-up goes on without a lease for its directory, and caches nothing.
    new_lease = 500,
    /// A node that is entering service refuses a question.
    admission = 400,
    /// A node refuses a request for a mount that its view lacks.
    newer_view = 1000,

    /// A node that owes the answer to a probe is passed by.
    probe = 300,
    /// A node whose process exists, but sends nothing, counts as dead.
    longest_stall = 3000,
    /// A read on one host takes the network in place of the node's socket.
    local_socket = 150,
    /// The files of a batch are read one by one, which finds out why their node is late.
    batch = 250,
    /// The store is asked beside a node that works on a look-up.
    look_up = 2000,
    /// A call fails during an outage of the store, because no node has sent the last known state.
    last_known = 1500,
    /// A caller does without what a node has in memory, and asks the store.
    memory_answer = 400,
    /// A caller does without a node's confirmation that a file is verified, or forgotten.
    hint = 1000,
    /// A node's blocks count as missing or unknown.
    inventory = 2000,
    /// The holder of a flat listing counts as frozen.
    tree_holder = 1800,
}

impl Timeouts {
    /// The timeouts with the factor 1.
    pub const USUAL: Self = Self(NonZeroU8::MIN);

    /// Returns the usual timeouts times `factor`. Zero counts as 1.
    pub const fn with_patience(factor: u8) -> Self {
        match NonZeroU8::new(factor) {
            Some(factor) => Self(factor),
            None => Self::USUAL,
        }
    }

    /// Returns the factor.
    pub const fn patience(self) -> u8 {
        self.0.get()
    }

    /// Multiplies a time that is not in the table, such as a setting.
    pub const fn scale(self, time: Duration) -> Duration {
        time.saturating_mul(self.patience() as u32)
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self::USUAL
    }
}

impl ClusterId {
    /// Returns the id of a new cluster with `timeouts`.
    pub fn with_timeouts(mut random: [u8; 16], timeouts: Timeouts) -> Self {
        if timeouts != Timeouts::USUAL {
            random[8..15].copy_from_slice(ID_MARK);
            random[15] = timeouts.patience();
        }
        Self(random)
    }

    /// Returns the timeouts of the cluster's nodes and clients.
    pub fn timeouts(self) -> Timeouts {
        match self.0[8..15] == *ID_MARK {
            true => Timeouts::with_patience(self.0[15]),
            false => Timeouts::USUAL,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marked_id_has_a_factor() {
        let usual = ClusterId::with_timeouts([7; 16], Timeouts::USUAL);
        assert_eq!(usual, ClusterId([7; 16]));
        assert_eq!(usual.timeouts(), Timeouts::USUAL);
        let patient = ClusterId::with_timeouts([7; 16], Timeouts::with_patience(3));
        assert_eq!(patient.to_string(), "070707070707070770617469656e7403");
        assert_eq!(patient.timeouts().lease(), 3 * crate::lease::LEASE);
    }
}
