//! Calls about attributes, listings and leases. [`PathQuery`] describes their fields.

use millpond_proto::PathChange;
use millpond_proto::lease::WatchedPaths;
use millpond_proto::wire::query::{
    LeaseAnswer, ListAnswer, MaxAge, PathInMount, PathQuery, StatAnswer, WatchAnswer, WatchPosition,
};

use crate::LookUpAnswer;

calls! {
    /// A received call about paths.
    enum AboutPaths travels as PathQuery, by super::path_query;

    /// Asks the owner of a path for its attributes, as releases without [`LookUp`] do.
    Stat { at: PathInMount, oldest: MaxAge } -> StatAnswer,
        from All, as [PathQuery::Stat { at, oldest }];
    /// Asks the owner of a path's directory for its state.
    LookUp { at: PathInMount, oldest: MaxAge, listed_absence_ms: u64, wants_page: bool }
        -> LookUpAnswer,
        from All, as [PathQuery::LookUp { at, oldest, listed_absence_ms, wants_page }];
    /// Asks for a state of any age, without a request to the store.
    LastKnown { at: PathInMount } -> LookUpAnswer,
        from All, as [PathQuery::LastKnown(at)];
    /// Asks for a page of a listing.
    List { at: PathInMount, oldest: MaxAge, listing: Option<u64>, page: u32 } -> ListAnswer,
        from All, as [PathQuery::List { at, oldest, listing, page }];
    /// Has the node, and with `publish` its clients, drop what they have cached of some paths.
    Forget { changes: Vec<PathChange>, origin: u64, publish: bool } -> (),
        from All, as [PathQuery::Forget { changes, origin, publish }];
    /// Begins and ends pending changes.
    Pending { begun: Vec<(u64, PathChange)>, ended: Vec<u64>, origin: u64 } -> (),
        from All, as [PathQuery::Pending { begun, ended, origin }];
    /// Waits for changes without a lease, as clients of earlier releases do.
    Watch { seen: Option<WatchPosition>, origin: u64 } -> WatchAnswer,
        from All, as [PathQuery::Watch { seen, origin }];
    /// Waits for changes, and renews a lease.
    Lease { seen: Option<WatchPosition>, origin: u64 } -> LeaseAnswer,
        from All, as [PathQuery::Lease { seen, origin }];
    /// Names the paths that a lease covers. Answered with the change that must be received first.
    WatchPaths { origin: u64, version: u64, paths: WatchedPaths } -> u64,
        from All, as [PathQuery::WatchPaths { origin, version, paths }];
}
