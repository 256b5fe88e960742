//! The calls that were added after 0.7.0. Nodes that do not know one refuse it as `Invalid`.

use millpond_proto::wire::frame::BlockSource;
use millpond_proto::{FileId, PathChange};
use millpond_ufs::object_call::ObjectInfo;
use serde::{Deserialize, Serialize};

use crate::turns::TurnRequest;
use crate::unlinks::NameFate;

/// An added call, as it travels. New variants go to the end, because their order numbers them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AddedCall {
    Begin {
        begun: Vec<(u64, PathChange)>,
        ended: Vec<u64>,
        origin: u64,
        turns: Vec<TurnRequest>,
    },
    AwaitTurn(TurnRequest),
    WasUnlinked {
        path: String,
        version: FileId,
        age_ms: u64,
    },
    AskFate {
        path: String,
        version: Option<FileId>,
        is_blank: bool,
        asked_age_us: u64,
        answered_age_us: u64,
        client: u64,
    },
    FillAndDescribe {
        source: BlockSource,
        size: u64,
    },
}

calls! {
    /// A received call that was added after 0.7.0.
    enum Added travels as AddedCall, by super::added_query;

    /// Does the same as [`Pending`](super::paths::Pending), and asks for `turns`. Answered with
    /// the numbers of the calls that have to wait.
    Begin { begun: Vec<(u64, PathChange)>, ended: Vec<u64>, origin: u64, turns: Vec<TurnRequest> }
        -> Vec<u64>,
        from All, as [AddedCall::Begin { begun, ended, origin, turns }];
    /// Asks for a turn again. Answered like [`Begin`], when it is granted or after a moment.
    AwaitTurn { turn: TurnRequest } -> Vec<u64>,
        from All, as [AddedCall::AwaitTurn(turn)];
    /// Asks whether a file that was opened in `version`, `age_ms` ago, has lost its name since.
    /// Clients send it only to nodes that refuse [`AskFate`].
    WasUnlinked { path: String, version: FileId, age_ms: u64 } -> bool,
        from All, as [AddedCall::WasUnlinked { path, version, age_ms }];
    /// Asks what others than `client` have done to the name of a file, since the look-up of these
    /// ages that found `version` at `path`.
    AskFate { path: String, version: Option<FileId>, is_blank: bool, asked_age_us: u64, answered_age_us: u64, client: u64 }
        -> NameFate,
        from All, as [AddedCall::AskFate { path, version, is_blank, asked_age_us, answered_age_us, client }];
    /// Has the only block of a file of `size` bytes filled. Answered with the description that the
    /// store sends with the bytes; with `None` if this call causes no such read.
    FillAndDescribe { source: BlockSource, size: u64 } -> Option<ObjectInfo>,
        from All, as [AddedCall::FillAndDescribe { source, size }];
}
