//! The kinds of request that have limits of their own, so that none waits behind another kind.

use millpond_proto::wire::frame::{NodeOp, NodeRequest};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Requests that move the bytes of files.
    Data,
    /// Requests to fill a block that nobody reads yet. They wait for the store, behind the readers.
    FillAhead,
    /// Look-ups, listings, probes and all else.
    Question,
}

impl Lane {
    pub(crate) const fn of(request: &NodeRequest) -> Self {
        match request.op {
            NodeOp::Read | NodeOp::Peek | NodeOp::Batch | NodeOp::Put | NodeOp::Store => Self::Data,
            NodeOp::Probe if request.cached_only => Self::FillAhead,
            NodeOp::Probe
            | NodeOp::Stats
            | NodeOp::Stat
            | NodeOp::List
            | NodeOp::Forget
            | NodeOp::Watch
            | NodeOp::Local
            | NodeOp::Manage => Self::Question,
        }
    }
}
