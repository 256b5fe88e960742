//! File locks that programs take with `flock` and `fcntl`, valid for all clients of a cluster.

use serde::{Deserialize, Serialize};

/// The system call that a lock belongs to. Locks of the two families do not conflict, as in Linux.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
// The coordinators keep locks as JSON in their log, so the names of the fields and variants in this file must not
// change.
pub enum LockFamily {
    /// A `flock` lock: belongs to an open file and covers the whole file.
    Flock,
    /// A `fcntl` or `lockf` lock: belongs to a process and covers a range of bytes.
    Fcntl,
}

/// The effect of a lock on other owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockKind {
    /// Other owners may hold shared locks on the same bytes.
    Shared,
    /// Other owners may hold no lock on the same bytes.
    Exclusive,
}

/// A range of bytes of a file, both ends included. It may lie past the end of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockRange {
    /// Offset of the first byte.
    pub first: u64,
    /// Offset of the last byte; not less than `first`.
    pub last: u64,
}

impl LockRange {
    /// The range that covers every byte a file can have.
    pub const WHOLE: Self = Self {
        first: 0,
        // File offsets (`off_t`) are signed.
        last: i64::MAX as u64,
    };

    /// The first of the bytes by which clients share the work of locking. No program sees these.
    pub const FIRST_HIDDEN_BYTE: u64 = Self::WHOLE.last + 2;

    /// Returns the range from `first` to `last`; `None` if `last` is less than `first`.
    pub fn new(first: u64, last: u64) -> Option<Self> {
        (first <= last).then_some(Self { first, last })
    }

    /// Reports whether the two ranges have a byte in common.
    pub const fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// Reports whether the two ranges overlap or are adjacent, so that their union is one range.
    pub const fn touches(self, other: Self) -> bool {
        self.first <= other.last.saturating_add(1) && other.first <= self.last.saturating_add(1)
    }

    /// Returns the shortest range that contains both.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
        }
    }

    /// Returns the parts of this range that lie before and after `other`.
    pub fn subtract(self, other: Self) -> [Option<Self>; 2] {
        let before = (self.first < other.first).then(|| Self {
            first: self.first,
            last: self.last.min(other.first - 1),
        });
        let after = (self.last > other.last).then(|| Self {
            first: self.first.max(other.last + 1),
            last: self.last,
        });
        [before, after]
    }
}

/// A lock that a client holds or asks for.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lock {
    /// The locked file's path in the namespace.
    pub path: String,
    /// The system call that the lock belongs to.
    pub family: LockFamily,
    /// The lock's owner: a number that the client chooses. Locks of one owner never conflict.
    pub owner: u64,
    /// The process id of the program that took the lock, on its own host.
    pub pid: u32,
    /// The effect of this lock on other owners.
    pub kind: LockKind,
    /// The locked bytes.
    pub range: LockRange,
}

/// A request of a client to change or test locks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockCall {
    /// Takes a lock. It replaces what its owner already holds of the same range.
    Take {
        /// The lock to take.
        lock: Lock,
        /// The number under which the client waits if the lock is not free. `None` makes the call fail at once instead.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ticket: Option<u64>,
    },
    /// Releases what an owner holds of a range.
    Release {
        /// The locked file's path in the namespace.
        path: String,
        /// The system call that the locks belong to.
        family: LockFamily,
        /// The owner whose locks are released.
        owner: u64,
        /// The bytes to release.
        range: LockRange,
    },
    /// Asks whether another lock conflicts with this one. Takes nothing.
    Test {
        /// The lock to test.
        lock: Lock,
    },
    /// Cancels a waiting request.
    GiveUp {
        /// The number under which the request waits.
        ticket: u64,
    },
}

/// The result of a [`LockCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockAnswer {
    /// The call succeeded: the lock is taken or released, no other lock conflicts, or the lock that was to be cancelled
    /// had been granted before.
    Done {
        /// True if other clients released locks since this client was last told. Then its cached metadata may be
        /// outdated, because those clients may have written files.
        // Programs often lock one file to guard others. So a client that hears of this drops all cached metadata, not
        // only that of the locked file.
        others: bool,
    },
    /// The lock is not free, and the request waits for it.
    Waits,
    /// Another lock conflicts.
    Held {
        /// One of the conflicting locks.
        holder: Lock,
        /// True if the conflicting lock belongs to a program of the same client.
        same_client: bool,
    },
    /// Refused: the owner would wait for somebody who waits for a lock of this owner.
    Deadlock,
    /// Refused: the limit of locks is reached.
    Full,
    /// The request was still waiting and is cancelled.
    GivenUp,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, last: u64) -> LockRange {
        LockRange::new(first, last).unwrap()
    }

    #[test]
    fn ranges_include_both_of_their_ends() {
        let middle = range(10, 19);
        assert_eq!(
            range(0, 99).subtract(middle),
            [Some(range(0, 9)), Some(range(20, 99))]
        );
        assert_eq!(middle.subtract(range(0, 99)), [None, None]);
        assert_eq!(range(15, 30).subtract(middle), [None, Some(range(20, 30))]);
        assert!(!middle.overlaps(range(20, 20)) && middle.touches(range(20, 20)));
        assert!(!middle.touches(range(21, 21)));
        assert!(middle.overlaps(LockRange::WHOLE) && LockRange::WHOLE.touches(middle));
        assert_eq!(LockRange::new(1, 0), None);
    }
}
