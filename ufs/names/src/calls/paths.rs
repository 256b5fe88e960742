//! Calls about attributes, listings and leases. [`PathQuery`] describes their fields. The codec of
//! frames needs that enum, and cannot know these answers.

use millpond_proto::lease::WatchedPaths;
use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::query::{
    LeaseAnswer, ListAnswer, MaxAge, PathInMount, PathQuery, StatAnswer, WatchPosition,
};
use millpond_proto::{MountId, PathChange};

use crate::LookUpAnswer;

millpond_proto::calls! {
    impl PathQuery, received as AboutPaths, sent by path_query;

    /// Asks the owner of a path for its attributes.
    Stat { at: PathInMount, oldest: MaxAge } -> StatAnswer, from All;
    /// Asks the owner of a path's directory for its state.
    LookUp { at: PathInMount, oldest: MaxAge, listed_absence_ms: u64, wants_page: bool }
        -> LookUpAnswer, from All;
    /// Asks for a state of any age, without a request to the store.
    LastKnown(at: PathInMount) -> LookUpAnswer, from All;
    /// Asks for a page of a listing.
    List { at: PathInMount, oldest: MaxAge, listing: Option<u64>, page: u32 }
        -> ListAnswer, from All;
    /// Has the node, and with `publish` its clients, drop what they have cached of some paths.
    Forget { changes: Vec<PathChange>, origin: u64, publish: bool } -> (), from All;
    /// Begins and ends pending changes.
    Pending { begun: Vec<(u64, PathChange)>, ended: Vec<u64>, origin: u64 } -> (), from All;
    /// Waits for changes, and renews a lease.
    Lease { seen: Option<WatchPosition>, origin: u64 } -> LeaseAnswer, from All;
    /// Names the paths that a lease covers. Answered with the change that must be received first.
    WatchPaths { origin: u64, version: u64, paths: WatchedPaths } -> u64, from All;
}

const fn path_query(query: PathQuery, _: MountId) -> (NodeOp, PathQuery) {
    let op = match query {
        PathQuery::Stat { .. } | PathQuery::LookUp { .. } | PathQuery::LastKnown(_) => NodeOp::Stat,
        PathQuery::List { .. } => NodeOp::List,
        PathQuery::Forget { .. } | PathQuery::Pending { .. } => NodeOp::Forget,
        PathQuery::Lease { .. } | PathQuery::WatchPaths { .. } => NodeOp::Watch,
        PathQuery::Store { .. } | PathQuery::WriteBack { .. } => NodeOp::Store,
        PathQuery::Manage(_) => NodeOp::Manage,
        PathQuery::Batch(_) => NodeOp::Batch,
    };
    (op, query)
}
