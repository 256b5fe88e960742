//! Recovery of a group whose other coordinators lost their disks: the last one with a log becomes its only member.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

use millpond_proto::clock::unix_ms;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt as _};
use openraft::{BasicNode, Entry, EntryPayload, Membership, RaftLogReader as _};

use super::db::LogDatabase;
use super::log::LogStore;
use super::{IMPLICIT_ID, LogId, MEMBER, Vote, cannot_start, open_db};
use crate::engine::ClusterOp;
use crate::failure::Failure;
use crate::secret::Sealer;

/// Removes all other coordinators from the group in the log in `dir`, whose process must not be running. Changes that
/// this log lacks are lost. Returns the id of the coordinator, whose address is `addr`.
///
/// # Errors
/// The log is empty, or cannot be read or written.
pub(crate) async fn recover(
    dir: &Path,
    sealers: (Sealer, Option<Sealer>),
    addr: &str,
) -> Result<u64, Failure> {
    let (db, path) = open_db(dir, sealers).await?;
    let recovered = append_sole_member(&db, addr).await;
    db.close().await;
    let empty = || {
        let why = format!(
            "the log in {path} is empty, so there is no group to recover: run this on a coordinator that \
             still has its data"
        );
        cannot_start(why)
    };
    recovered?.ok_or_else(empty)
}

/// Appends a membership that has only this coordinator, and the start of a new history. openraft uses the last membership in a log from the next start
/// on, whether it was committed or not. Returns the coordinator's id, or `None` for an empty log.
async fn append_sole_member(db: &LogDatabase, addr: &str) -> Result<Option<u64>, Failure> {
    let id = db.read_value(MEMBER).await.map_err(cannot_start)?;
    let id = id.unwrap_or(IMPLICIT_ID);
    let mut log = LogStore::new(db.clone());
    let state = log.get_log_state().await.map_err(cannot_start)?;
    let Some(last) = state.last_log_id else {
        return Ok(None);
    };
    let given = log.read_vote().await.map_err(cannot_start)?;
    // No leader of the old group had this term, so no entry of the old group can be mistaken for this one.
    let term = given.map_or(0, |vote| vote.leader_id.term) + 1;
    let vote = Vote::new(term, id);
    let nodes = BTreeMap::from([(id, BasicNode::new(addr))]);
    let alone = Membership::from(nodes);
    let history = ClusterOp::NewHistory {
        now_ms: unix_ms(SystemTime::now()),
    };
    let payloads = [
        EntryPayload::Membership(alone),
        EntryPayload::Normal(history.into()),
    ];
    let entries = payloads
        .into_iter()
        .zip(last.index + 1..)
        .map(|(payload, index)| Entry {
            log_id: LogId::new(vote.leader_id, index),
            payload,
        });
    // Not a committed vote: the coordinator stands for election at its next start.
    let voted = log.save_vote(&vote).await;
    voted.map_err(cannot_start)?;
    // After the vote: the stored term must never be below that of the last log entry, not even after a crash in
    // between.
    let appended = log.blocking_append(entries).await;
    appended.map_err(cannot_start)?;
    Ok(Some(id))
}
