//! The outcomes of inserting a block into a tier or into the whole store.

use std::io;

use tokio::sync::oneshot;

/// The outcome of an insert into one tier. A cache may always decline a block, so this is not an error. Each outcome is
/// counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// The tier stores the block, until the block is evicted, removed, or found damaged.
    Accepted,
    /// The tier already had the block.
    Present,
    /// The block was evicted for other blocks before its file was complete.
    Evicted,
    /// The tier did not store the block.
    Refused(RefusalReason),
}

impl Admission {
    /// Reports whether the tier has the block.
    pub const fn is_in(self) -> bool {
        matches!(self, Self::Accepted | Self::Present)
    }
}

millpond_proto::named_enum! {
    /// The reason why a tier did not store a block.
    #[derive(PartialOrd, Ord)]
    pub enum RefusalReason {
        /// The block is larger than the whole tier.
        TooLarge = "too_large",
        /// Too many bytes are being written at the moment, or the disk is still being scanned.
        Busy = "busy",
        /// Held blocks fill the tier, and none of them has been idle long enough to be evicted.
        Held = "held",
        /// The file system is full, or a disk quota is used up.
        Full = "full",
        /// The write failed.
        Failed = "failed",
        /// The disk is failing, so writes bypass it.
        Bypassed = "out",
        /// The store is shutting down.
        Closed = "closed",
    }
}

impl RefusalReason {
    /// Returns the reason for a write that failed with `error`.
    pub(crate) fn from_error(error: &io::Error) -> Self {
        match millpond_disk::is_full(error) {
            true => Self::Full,
            false => Self::Failed,
        }
    }
}

/// The outcome on disk of an insert into a [`BlockStore`](crate::BlockStore), or the means to wait
/// for it. Dropping it does not cancel the write.
#[derive(Debug)]
pub enum InsertOutcome {
    /// The final outcome. `None` if the store has no disk tier.
    Known(Option<Admission>),
    /// The block is being written.
    Pending(oneshot::Receiver<Admission>),
}

impl InsertOutcome {
    /// Waits until the disk tier has stored or refused the block, and returns that outcome. Returns `None` if the store
    /// has no disk tier. After `Accepted` or `Present` the block survives a restart of the process.
    pub async fn on_disk(self) -> Option<Admission> {
        match self {
            Self::Known(disk) => disk,
            Self::Pending(outcome) => {
                let closed = Admission::Refused(RefusalReason::Closed);
                Some(outcome.await.unwrap_or(closed))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_system_and_a_failing_one_have_different_reasons() {
        for (code, refusal) in [
            (rustix::io::Errno::NOSPC, RefusalReason::Full),
            (rustix::io::Errno::DQUOT, RefusalReason::Full),
            (rustix::io::Errno::ROFS, RefusalReason::Failed),
            (rustix::io::Errno::IO, RefusalReason::Failed),
        ] {
            assert_eq!(RefusalReason::from_error(&code.into()), refusal, "{code}");
        }
    }
}
