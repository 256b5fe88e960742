//! The JSON of the messages for which openraft has no format, and the assembly of snapshots.
//!
//! Coordinators of 0.9.0 send and expect this JSON, so it must not change. The other messages are
//! openraft's own types.

use openraft::raft::{AppendError, AppendResult};
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};
use serde::{Deserialize, Serialize};

use super::{LogId, RaftTypes, Vote};

/// The body of every answer of the consensus.
pub(super) type Answer<T> = Result<T, Refusal>;

/// The reason why a coordinator has not handled a message.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Refusal {
    #[error("it has refused a piece of a snapshot: {0:?}")]
    #[serde(rename = "APIError")]
    Snapshot(SnapshotRefusal),
    /// The form of the reason depends on the release, so it is only shown.
    #[error("its consensus has ended: {0}")]
    Fatal(serde_json::Value),
}

impl Refusal {
    /// Returns the refusal of a consensus that has ended, in a form that every release reads. The
    /// reason is in this coordinator's own log.
    pub(super) fn stopped<E>(_reason: E) -> Self {
        Self::Fatal("Stopped".into())
    }
}

/// The reason why a piece of a snapshot is refused.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SnapshotRefusal {
    /// Earlier pieces are missing. The leader begins again.
    SnapshotMismatch { expect: PieceId, got: PieceId },
}

/// The place of a piece in a transfer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PieceId {
    id: String,
    offset: usize,
}

/// The answer to a message with entries, or to a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AppendAnswer {
    /// All entries are on the follower's disk.
    Success,
    /// The follower lacks the entry before the first one.
    Conflict,
    /// The follower knows a later candidate or leader.
    HigherVote(Vote),
}

impl From<AppendResult<RaftTypes>> for AppendAnswer {
    fn from(result: AppendResult<RaftTypes>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// A snapshot's metadata, with an id that tells its pieces from those of any other.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NamedSnapshotMeta {
    last_log_id: Option<LogId>,
    last_membership: StoredMembershipOf<RaftTypes>,
    snapshot_id: String,
}

impl NamedSnapshotMeta {
    /// Gives `meta` a new id.
    pub(super) fn new(meta: SnapshotMetaOf<RaftTypes>) -> Self {
        let index = meta.last_log_id.map_or(0, |id| id.index);
        Self {
            last_log_id: meta.last_log_id,
            last_membership: meta.last_membership,
            snapshot_id: format!("{index}-{:08x}", rand::random::<u32>()),
        }
    }
}

/// A piece of a snapshot. Its answer is openraft's `SnapshotResponse`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SnapshotPiece {
    pub(super) vote: Vote,
    pub(super) meta: NamedSnapshotMeta,
    pub(super) offset: usize,
    pub(super) data: Vec<u8>,
    /// True in the last piece.
    pub(super) done: bool,
}

/// The part of a snapshot that has arrived.
#[derive(Default)]
pub(super) struct IncomingSnapshot {
    id: String,
    data: Vec<u8>,
}

impl IncomingSnapshot {
    /// Adds `piece`, which may be a repetition. Returns the snapshot after its last piece.
    pub(super) fn add(&mut self, piece: SnapshotPiece) -> Answer<Option<super::Snapshot>> {
        let SnapshotPiece { meta, offset, .. } = piece;
        if offset > 0 && (meta.snapshot_id != self.id || offset > self.data.len()) {
            let at = |offset| PieceId {
                id: meta.snapshot_id.clone(),
                offset,
            };
            return Err(Refusal::Snapshot(SnapshotRefusal::SnapshotMismatch {
                expect: at(0),
                got: at(offset),
            }));
        }
        self.id = meta.snapshot_id;
        self.data.truncate(offset);
        self.data.extend(piece.data);
        Ok(piece.done.then(|| super::Snapshot {
            meta: openraft::SnapshotMeta {
                last_log_id: meta.last_log_id,
                last_membership: meta.last_membership,
            },
            snapshot: std::mem::take(self).data,
        }))
    }
}

#[cfg(test)]
mod tests {
    use openraft::raft::{AppendEntriesRequest, SnapshotResponse, VoteRequest, VoteResponse};
    use serde::de::DeserializeOwned;

    use super::*;

    /// Decodes `json`, after it has been checked that the value is encoded in the same way.
    fn same_both_ways<T: Serialize + DeserializeOwned>(json: &str) -> T {
        let json = json
            .replace(
                "VOTE",
                r#"{"leader_id":{"term":3,"node_id":7},"committed":true}"#,
            )
            .replace(
                "LOG_ID",
                r#"{"leader_id":{"term":2,"node_id":8},"index":5}"#,
            )
            .replace("GROUP", r#"{"configs":[[7]],"nodes":{"7":{"addr":"a:1"}}}"#);
        let value = serde_json::from_str(&json).expect(&json);
        // A reader skips fields that it does not know.
        let written = serde_json::to_string(&value).unwrap();
        assert_eq!(
            written.replace(r#","leadership_transfer_from":null"#, ""),
            json
        );
        value
    }

    fn piece(id: &str, offset: usize, data: &[u8], done: bool) -> SnapshotPiece {
        let data = serde_json::to_string(data).unwrap();
        same_both_ways(&format!(
            r#"{{"vote":VOTE,"meta":{{"last_log_id":LOG_ID,"last_membership":{{"log_id":LOG_ID,"membership":GROUP}},"snapshot_id":"{id}"}},"offset":{offset},"data":{data},"done":{done}}}"#
        ))
    }

    #[test]
    fn messages_have_the_json_of_openraft_0_9() {
        for payload in [
            r#""Blank""#,
            r#"{"Membership":GROUP}"#,
            r#"{"Normal":COMMAND}"#,
        ] {
            let command = crate::engine::ClusterCommand::new(crate::engine::ClusterOp::AuditOnly);
            let payload = payload.replace("COMMAND", &serde_json::to_string(&command).unwrap());
            same_both_ways::<AppendEntriesRequest<RaftTypes>>(&format!(
                r#"{{"vote":VOTE,"prev_log_id":LOG_ID,"entries":[{{"log_id":LOG_ID,"payload":{payload}}}],"leader_commit":null}}"#
            ));
        }
        for answer in [
            r#"{"Ok":"Success"}"#,
            r#"{"Ok":"Conflict"}"#,
            r#"{"Ok":{"HigherVote":VOTE}}"#,
            r#"{"Err":{"Fatal":"Panicked"}}"#,
            r#"{"Err":{"Fatal":{"StorageError":{"IO":{"source":{"subject":"Logs","verb":"Write"}}}}}}"#,
        ] {
            drop(same_both_ways::<Answer<AppendAnswer>>(answer));
        }
        same_both_ways::<VoteRequest<RaftTypes>>(r#"{"vote":VOTE,"last_log_id":LOG_ID}"#);
        let granted = r#"{"Ok":{"vote":VOTE,"vote_granted":true,"last_log_id":null}}"#;
        same_both_ways::<Answer<VoteResponse<RaftTypes>>>(granted).unwrap();
        same_both_ways::<Answer<SnapshotResponse<RaftTypes>>>(r#"{"Ok":{"vote":VOTE}}"#).unwrap();
        let stopped = serde_json::to_string(&Refusal::stopped("the disk is full"));
        assert_eq!(stopped.unwrap(), r#"{"Fatal":"Stopped"}"#);
    }

    #[test]
    fn a_snapshot_is_assembled_from_the_pieces_of_one_transfer_without_gaps() {
        let mut incoming = IncomingSnapshot::default();
        // A longer transfer is given up, and a piece of the next one is repeated.
        for (id, offset, data) in [
            ("a", 0, "xxxxxx"),
            ("b", 0, "12"),
            ("b", 2, "3"),
            ("b", 2, "3"),
        ] {
            let added = incoming.add(piece(id, offset, data.as_bytes(), false));
            assert!(added.unwrap().is_none());
        }
        for (id, offset) in [("a", 3), ("b", 4)] {
            let refusal = incoming.add(piece(id, offset, b"x", true)).unwrap_err();
            let expected = format!(
                r#"{{"APIError":{{"SnapshotMismatch":{{"expect":{{"id":"{id}","offset":0}},"got":{{"id":"{id}","offset":{offset}}}}}}}}}"#
            );
            assert_eq!(serde_json::to_string(&refusal).unwrap(), expected);
        }
        let whole = incoming.add(piece("b", 3, b"4", true)).unwrap().unwrap();
        assert_eq!(whole.snapshot, b"1234");
        assert_eq!(whole.meta.last_log_id.unwrap().index, 5);
        assert!(incoming.add(piece("b", 3, b"4", true)).is_err());
    }
}
