//! openraft's state machine: the engine's state in memory, and its snapshots on disk.
//!
//! After a restart the state is the last snapshot and the committed entries after it, which openraft applies again.
//! Applying an entry therefore needs no disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt as _};
use millpond_proto::{ClusterView, NodeId};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, SnapshotMeta, StoredMembership};
use redb::ReadableTable as _;
use tokio::sync::watch;

use super::db::{DbError, LogDatabase, META, blocking, from_json, to_json};
use super::wire::NamedSnapshotMeta;
use super::{LogId, RaftTypes, Snapshot};
use crate::engine::backup::Backup;
use crate::engine::jobs::JobTable;
use crate::engine::tokens::TokenRecord;
use crate::engine::write_back::WriteLogs;
use crate::engine::{
    AppliedCommand, AuditTrail, ClusterState, Effect, LockRegistry, RequestedWeights, SecretText,
};

/// Key of the stored snapshot's metadata.
const SNAPSHOT_META: &str = "snapshot_meta";
/// Key of the stored snapshot.
const SNAPSHOT_DATA: &str = "snapshot_data";

type ClusterSnapshotMeta = SnapshotMetaOf<RaftTypes>;

/// The parts of the state that the rest of the process reads. It is replaced as a whole after every batch of applied
/// entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct PublishedState {
    /// The cluster view. `None` before the cluster has an id.
    pub view: Option<Arc<ClusterView>>,
    /// The certificate of the cluster's authority. `None` before it is recorded.
    pub ca_pem: Option<Arc<str>>,
    /// The key of the authority. `None` before it is recorded.
    pub ca_key: Option<Arc<SecretText>>,
    /// True if the cluster has ever had an access key.
    pub had_access_key: bool,
    /// The secret behind the keys of the nodes' disks.
    pub disk_secret: Option<SecretText>,
    /// The tokens by id, including expired ones.
    pub tokens: Arc<BTreeMap<String, TokenRecord>>,
    /// The latest changes, oldest first.
    pub audit: Arc<AuditTrail>,
    /// The nodes that are to hand over their blocks, and to leave.
    pub draining: Arc<BTreeSet<NodeId>>,
    /// The weight that each node requests, and its capacity.
    pub requested_weights: Arc<RequestedWeights>,
    /// The addresses of all coordinators.
    pub coordinators: Arc<[String]>,
    /// The cache jobs and pins.
    pub jobs: Arc<JobTable>,
    /// The content of a backup. `None` before the cluster has an id and an authority.
    pub backup: Option<Arc<Backup>>,
    /// The latest format among the commands that made the state.
    pub format: u32,
}

impl PublishedState {
    /// Copies the published parts out of the state.
    fn from_applied(
        AppliedState {
            state, membership, ..
        }: &AppliedState,
    ) -> Self {
        let coordinators = membership.nodes().map(|(_, node)| node.addr.clone());
        Self {
            coordinators: coordinators.collect(),
            jobs: Arc::new(state.jobs.clone()),
            backup: state.backup().map(Arc::new),
            format: state.format,
            view: state.view().map(Arc::new),
            ca_pem: state.ca_pem.as_deref().map(Arc::from),
            had_access_key: state.had_access_key,
            disk_secret: state.disk_secret.clone(),
            tokens: Arc::new(state.tokens.clone()),
            audit: Arc::new(state.audit.clone()),
            draining: Arc::new(state.draining()),
            requested_weights: Arc::new(state.requested_weights()),
            ca_key: state.ca_key_pem.clone().map(Arc::new),
        }
    }
}

/// The engine's state, its snapshots, and the channels that publish it.
pub(super) struct ClusterStateMachine {
    db: LogDatabase,
    applied: AppliedState,
    published: watch::Sender<PublishedState>,
    /// File locks have a channel of their own, because they change often and have few readers.
    locks: watch::Sender<Arc<LockRegistry>>,
    /// Copies of the write-back logs. They follow by deltas, because a log can be large.
    write_logs: watch::Sender<WriteLogs>,
}

/// A state with its position in the log and the group's membership at that position. A snapshot has the same parts.
#[derive(Clone, Default)]
struct AppliedState {
    state: ClusterState,
    last_applied: Option<LogId>,
    membership: StoredMembershipOf<RaftTypes>,
}

impl ClusterStateMachine {
    /// Restores the state from the last snapshot in `db`.
    pub(super) async fn open(db: LogDatabase) -> Result<Self, DbError> {
        let mut applied = AppliedState::default();
        if let Some((meta, data)) = read_snapshot(&db).await? {
            applied = AppliedState {
                state: from_json(SNAPSHOT_DATA, &data)?,
                last_applied: meta.last_log_id,
                membership: meta.last_membership,
            };
        }
        let published = watch::Sender::new(PublishedState::from_applied(&applied));
        let locks = watch::Sender::new(Arc::new(applied.state.locks.clone()));
        let write_logs = watch::Sender::new(applied.state.write_back.clone());
        Ok(Self {
            db,
            applied,
            published,
            locks,
            write_logs,
        })
    }

    /// Subscribes to the file locks. They are sent after every batch of entries that changed them.
    pub(super) fn locks(&self) -> watch::Receiver<Arc<LockRegistry>> {
        self.locks.subscribe()
    }

    /// Sends the file locks to the subscribers.
    fn publish_locks(&self) {
        let locks = Arc::new(self.applied.state.locks.clone());
        // Not `send`, which keeps the old value while nobody is subscribed.
        self.locks.send_replace(locks);
    }

    /// Subscribes to the write-back logs.
    pub(super) fn write_logs(&self) -> watch::Receiver<WriteLogs> {
        self.write_logs.subscribe()
    }

    /// Brings the subscribers' copies of the write-back logs up to date.
    fn publish_write_logs(&self) {
        self.write_logs.send_if_modified(|copies| {
            let mut has_changed = false;
            for (mount, log) in &self.applied.state.write_back {
                let copy = copies.entry(*mount).or_default();
                has_changed |= copy.follow(log.delta(copy.header().position));
            }
            has_changed
        });
    }

    /// Subscribes to the published state. It is sent after every batch of entries that changed it.
    pub(super) fn published(&self) -> watch::Receiver<PublishedState> {
        self.published.subscribe()
    }
}

/// Returns the stored snapshot with its metadata. `None` if there is none.
async fn read_snapshot(
    db: &LogDatabase,
) -> Result<Option<(ClusterSnapshotMeta, Vec<u8>)>, DbError> {
    let sealer = db.sealer();
    db.read(move |tx| {
        let table = tx.open_table(META)?;
        let (Some(meta), Some(data)) = (table.get(SNAPSHOT_META)?, table.get(SNAPSHOT_DATA)?)
        else {
            return Ok(None);
        };
        let meta = sealer.decode(SNAPSHOT_META, meta.value())?;
        let data = sealer.unseal(SNAPSHOT_DATA, data.value())?;
        Ok(Some((meta, data)))
    })
    .await
}

/// Stores a snapshot, unless a later one is stored already.
async fn store_snapshot(
    db: &LogDatabase,
    meta: ClusterSnapshotMeta,
    data: Vec<u8>,
) -> Result<(), DbError> {
    let sealer = db.sealer();
    db.write(move |tx| {
        let stored = {
            let table = tx.open_table(META)?;
            let stored = table.get(SNAPSHOT_META)?;
            stored
                .map(|b| sealer.decode::<ClusterSnapshotMeta>(SNAPSHOT_META, b.value()))
                .transpose()?
        };
        // Snapshots are built while entries are applied, and a later one may have been received from the leader.
        if stored.is_some_and(|s| s.last_log_id > meta.last_log_id) {
            return Ok(());
        }
        sealer.put_value(tx, SNAPSHOT_META, &NamedSnapshotMeta::new(meta))?;
        tx.open_table(META)?
            .insert(SNAPSHOT_DATA, sealer.seal(&data).as_slice())?;
        Ok(())
    })
    .await
}

impl RaftStateMachine<RaftTypes> for ClusterStateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = ClusterSnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogId>, StoredMembershipOf<RaftTypes>)> {
        Ok((self.applied.last_applied, self.applied.membership.clone()))
    }

    /// Applies committed entries, and publishes the new state once for all of them.
    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<RaftTypes>>> + Unpin + OptionalSend,
    {
        let mut answers = Vec::new();
        let mut responders = Vec::new();
        let mut must_publish = false;
        while let Some((entry, responder)) = entries.try_next().await? {
            responders.push(responder);
            self.applied.last_applied = Some(entry.log_id);
            answers.push(match entry.payload {
                // A new leader begins its term with an entry that has no command.
                EntryPayload::Blank => AppliedCommand::unchanged(),
                EntryPayload::Normal(command) => {
                    let answer = self.applied.state.apply(&command);
                    // The audit is a part of the published state.
                    must_publish |= command.origin.is_some() && !answer.effects.is_empty();
                    answer
                }
                EntryPayload::Membership(membership) => {
                    self.applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                    must_publish = true;
                    AppliedCommand::unchanged()
                }
            });
        }
        let effects = || answers.iter().flat_map(|answer| &answer.effects);
        // Publishing copies most of the state. The frequent entries about single files skip it.
        if must_publish
            || effects().any(|effect| !matches!(effect, Effect::Locks | Effect::WriteBack))
        {
            self.published
                .send_replace(PublishedState::from_applied(&self.applied));
        }
        if effects().any(|effect| *effect == Effect::Locks) {
            self.publish_locks();
        }
        if effects().any(|effect| *effect == Effect::WriteBack) {
            self.publish_write_logs();
        }
        // Only now, because a caller expects its change in the published state.
        for (responder, answer) in responders.into_iter().zip(answers) {
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> ClusterSnapshotBuilder {
        ClusterSnapshotBuilder {
            db: self.db.clone(),
            applied: Arc::new(self.applied.clone()),
        }
    }

    /// Stores a snapshot that the leader sent, and continues from its state.
    async fn install_snapshot(
        &mut self,
        meta: &ClusterSnapshotMeta,
        data: Vec<u8>,
    ) -> io::Result<()> {
        // Decoded first: a snapshot that this release cannot read must not be stored.
        let decoded = blocking(move || Ok((from_json(SNAPSHOT_DATA, &data)?, data))).await;
        let (state, data) = decoded.map_err(io::Error::other)?;
        let stored = store_snapshot(&self.db, meta.clone(), data).await;
        stored.map_err(io::Error::other)?;
        self.applied = AppliedState {
            state,
            last_applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
        };
        // The entries behind the snapshot are unknown, so anything may have changed.
        self.published
            .send_replace(PublishedState::from_applied(&self.applied));
        self.publish_locks();
        self.publish_write_logs();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let read = read_snapshot(&self.db).await;
        let read = read.map_err(io::Error::other)?;
        Ok(read.map(|(meta, data)| Snapshot {
            meta,
            snapshot: data,
        }))
    }
}

/// Writes a copy of the state as a snapshot, while the state machine continues.
pub(super) struct ClusterSnapshotBuilder {
    db: LogDatabase,
    applied: Arc<AppliedState>,
}

impl RaftSnapshotBuilder<RaftTypes> for ClusterSnapshotBuilder {
    type SnapshotData = Vec<u8>;

    /// Stores the copied state as a snapshot, and returns it.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let index = self.applied.last_applied.map_or(0, |id| id.index);
        let meta = SnapshotMeta {
            last_log_id: self.applied.last_applied,
            last_membership: self.applied.membership.clone(),
        };
        let applied = Arc::clone(&self.applied);
        let data = blocking(move || to_json(&applied.state))
            .await
            .map_err(io::Error::other)?;
        let stored = store_snapshot(&self.db, meta.clone(), data.clone()).await;
        stored.map_err(io::Error::other)?;
        tracing::debug!(index, bytes = data.len(), "state snapshot written");
        Ok(Snapshot {
            meta,
            snapshot: data,
        })
    }
}
