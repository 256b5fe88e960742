//! Calls about the turns of changes, and their outcome.

use millpond_proto::wire::frame::{BlockSource, NodeOp};
use millpond_proto::wire::query::PathQuery;
use millpond_proto::{FileId, MountId, PathChange};
use millpond_ufs::object_call::ObjectInfo;

use crate::turns::TurnRequest;
use crate::unlinks::NameFate;

millpond_proto::calls! {
    /// A call about changes, as it travels.
    enum ChangeCall, received as AboutChanges, sent by change_query;

    /// Begins and ends changes as [`Pending`](super::paths::Pending) does, and asks for `turns`.
    /// Answered with the numbers of the calls that have to wait.
    Begin { begun: Vec<(u64, PathChange)>, ended: Vec<u64>, origin: u64, turns: Vec<TurnRequest> }
        -> Vec<u64>, from All;
    /// Asks for a turn again. Answered like [`Begin`], when it is granted or after a moment.
    AwaitTurn(turn: TurnRequest) -> Vec<u64>, from All;
    [reserved: WasUnlinked]
    /// Asks what others than `client` have done to the name of a file, since the look-up of these
    /// ages that found `version` at `path`.
    AskFate {
        path: String, version: Option<FileId>, is_blank: bool,
        asked_age_us: u64, answered_age_us: u64, client: u64
    } -> NameFate, from All;

    // This concerns no change, but has its number here.

    /// Has the only block of a file of `size` bytes filled. Answered with the description that the
    /// store sends with the bytes; with `None` if this call causes no such read.
    FillAndDescribe { source: BlockSource, size: u64 } -> Option<ObjectInfo>, from All;
}

fn change_query(call: ChangeCall, mount: MountId) -> (NodeOp, PathQuery) {
    (NodeOp::Forget, super::wrap(&call, mount))
}
