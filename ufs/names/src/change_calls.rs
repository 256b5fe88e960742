//! Calls by which clients order their changes at the nodes.

use millpond_proto::{FileId, PathChange};
use serde::{Deserialize, Serialize};

use crate::turns::TurnRequest;

/// A call about changes. It travels in `PathQuery::Store`, with the operation `Forget`. Nodes before
/// 0.8.0 refuse it as `Invalid`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ChangeCall {
    /// Does the same as `PathQuery::Pending`, and asks for turns. Answered with the numbers of
    /// the calls that have to wait.
    Begin {
        /// The changes that begin, each with the number of its call.
        begun: Vec<(u64, PathChange)>,
        /// The numbers of the calls that have ended.
        ended: Vec<u64>,
        /// The id of the client.
        origin: u64,
        /// The requests of those calls that take turns.
        turns: Vec<TurnRequest>,
    },
    /// Asks for a turn again. Answered like `Begin`, when it is granted or after a moment.
    AwaitTurn(TurnRequest),
    /// Asks whether an open file has lost its name. Answered with a `bool`.
    WasUnlinked {
        /// Its path.
        path: String,
        /// The version that was opened.
        version: FileId,
        /// The time since then.
        age_ms: u64,
    },
}

#[cfg(test)]
mod tests {
    use postcard::to_stdvec as encode;

    use super::*;

    #[test]
    fn the_bytes_of_the_calls_are_unchanged() {
        let change = PathChange {
            path: "/f".to_owned(),
            recursive: false,
        };
        let turn = TurnRequest {
            number: 1,
            client: 2,
            since_us: 3,
            round: 4,
            is_exclusive: true,
            paths: vec![change.clone()],
        };
        let turn_bytes = [1, 2, 3, 4, 1, 1, 2, b'/', b'f', 0];
        let begin = ChangeCall::Begin {
            begun: vec![(1, change)],
            ended: vec![5],
            origin: 6,
            turns: vec![turn.clone()],
        };
        let begin_bytes = [0, 1, 1, 2, b'/', b'f', 0, 1, 5, 6, 1];
        assert_eq!(
            encode(&begin).unwrap(),
            [&begin_bytes[..], &turn_bytes].concat()
        );
        let waiting = ChangeCall::AwaitTurn(turn);
        assert_eq!(encode(&waiting).unwrap(), [&[1][..], &turn_bytes].concat());
        let question = ChangeCall::WasUnlinked {
            path: "/f".to_owned(),
            version: FileId([7; 16]),
            age_ms: 8,
        };
        let question_bytes = [&[2, 2, b'/', b'f'][..], &[7; 16], &[8]].concat();
        assert_eq!(encode(&question).unwrap(), question_bytes);
    }
}
