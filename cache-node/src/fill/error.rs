//! The reasons why a fill fails, apart from failures of the UFS.

use millpond_proto::{BlockId, ErrorKind};

use crate::refusal::RequestRefusal;

/// Returns the error of a fill that has reached the limit which `why` names.
pub(super) fn busy(block: BlockId, why: &str) -> RequestRefusal {
    let message = format!("block {block} cannot be filled now: {why}; try another node or the UFS");
    RequestRefusal::new(ErrorKind::Busy, message)
}

/// Returns the error of a fill that the node's shutdown has ended.
pub(super) fn shutting_down(block: BlockId) -> RequestRefusal {
    let message = format!("block {block} was not filled: the node is shutting down");
    RequestRefusal::new(ErrorKind::Unavailable, message)
}

/// Returns the error of a fill that ended without an outcome, which is a bug.
pub(super) fn lost(block: BlockId) -> RequestRefusal {
    let message = format!("the fill of block {block} ended without an outcome; this is a bug");
    RequestRefusal::new(ErrorKind::Internal, message)
}
