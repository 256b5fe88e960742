//! Consensus: the engine behind a replicated log on disk. Only this module uses openraft and redb.
//!
//! | module | holds |
//! |---|---|
//! | `db` | the database file |
//! | `log` | the votes and log entries in the database |
//! | `state_machine` | the engine's state and its snapshots |
//! | `network` | Raft messages to the other coordinators |
//! | `wire` | the JSON of those messages, which all releases share |
//! | `timer` | the moments of heartbeats and elections |
//! | `contact` | checks that the others can call this coordinator, and that a leader is in touch |
//! | `membership` | the members of the group, its leader, and changes of both |
//! | `recovery` | recovery of a group that has lost the disks of its majority |
//!
//! # Guarantees
//! - An acknowledged command is in the log on the disks of a majority. Killing any minority of the processes or
//!   machines loses no acknowledged change.
//! - The log is cut after every [`SNAPSHOT_EVERY`] entries, so the file stays small however old the cluster is.
//!   With long write-back logs it is cut less often.

mod contact;
mod db;
mod log;
mod membership;
mod network;
mod recovery;
#[cfg(test)]
mod simulation;
mod state_machine;
#[cfg(test)]
mod tests;
mod timer;
mod wire;

use std::fmt::Display;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::pb::ConsensusKind;
use millpond_proto::{ClusterView, ErrorKind};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, Fatal, LinearizableReadError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::{ClientWriteResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::{LogIdOf, SnapshotOf, VoteOf};
use openraft::{BasicNode, Config, Instant as _, ReadPolicy, SnapshotPolicy, StepDownPolicy};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};

use crate::engine::state::NOT_BOOTSTRAPPED;
use crate::engine::write_back::WriteLogs;
use crate::engine::{AppliedCommand, ClusterCommand, LockRegistry};
use crate::failure::Failure;
use crate::secret::Sealer;
use db::DbError;

pub(crate) use contact::Unfit;
pub(crate) use membership::{GroupMember, GroupStanding, unknown_member};
pub(crate) use network::RaftTransport;
pub(crate) use recovery::recover;
pub(crate) use state_machine::PublishedState;

openraft::declare_raft_types!(
    /// The type parameters of openraft: commands go into the log, and their results come back.
    pub(crate) RaftTypes: D = ClusterCommand, R = AppliedCommand
);

type Raft = openraft::Raft<RaftTypes, state_machine::ClusterStateMachine>;
type LogId = LogIdOf<RaftTypes>;
type Vote = VoteOf<RaftTypes>;
/// The engine's state as JSON, with its place in the log.
type Snapshot = SnapshotOf<RaftTypes, Vec<u8>>;

/// Least number of log entries after which a new snapshot is made.
pub(crate) const SNAPSHOT_EVERY: u64 = 256;

/// Write-back records for which snapshots are one more entry apart. An entry's share of the work
/// for snapshots then does not grow with the state.
const RECORDS_PER_ENTRY: usize = 4;

/// Number of log entries that stay behind a snapshot. A follower that is less far behind needs no snapshot.
const KEEP_BEHIND_SNAPSHOT: u64 = 64;

/// Largest number of entries in one message to another coordinator. Each entry is at most as long as a request.
const ENTRIES_PER_MESSAGE: u64 = 16;

/// Most bytes of entries, or of a snapshot, in one message. A longer entry is sent alone.
const BYTES_PER_MESSAGE: usize = 128 << 10;

/// Largest number of commands in flight. Further ones are refused as busy.
const MAX_PROPOSALS: usize = 256;

/// Time limit for a command, including its commit to the disks of a majority.
const PROPOSAL_DEADLINE: Duration = Duration::from_secs(10);

/// The error of a commit that took too long, or whose leader was replaced meanwhile.
const NOT_IN_TIME: Failure = Failure::fixed(
    ErrorKind::Timeout,
    "the change was not committed in time; it may still take effect",
);

/// Name of the database file in the data directory.
const DB_FILE: &str = "raft.redb";

/// Key of the stored id of this coordinator.
const MEMBER: &str = "member";

/// Key of the stored flag that this coordinator began with an empty log, and has not entered its group yet. Logs of
/// earlier releases do not have it.
const ENTERING: &str = "entering";

/// Id of a coordinator whose log has entries and no stored id. Earlier releases did not store one: their groups had one
/// member.
const IMPLICIT_ID: u64 = 1;

/// Range of new ids for coordinators that may found a group. It is large enough that no id is drawn twice, and leaves
/// out the small ids that earlier releases derived from the position in `--peers`.
pub(crate) const FOUNDER_IDS: Range<u64> = 1_000_000..500_000_000;

/// Range of new ids for coordinators that enter a running group. Lists are sorted by id, so they show them after the
/// founders.
pub(crate) const NEWCOMER_IDS: Range<u64> = 500_000_000..1_000_000_000;

/// This coordinator's part in the consensus.
pub(crate) struct Consensus {
    id: u64,
    pub(crate) timeouts: Timeouts,
    raft: Raft,
    db: db::LogDatabase,
    published: watch::Receiver<PublishedState>,
    locks: watch::Receiver<Arc<LockRegistry>>,
    write_logs: watch::Receiver<WriteLogs>,
    _tasks: JoinSet<()>,
    timer: timer::RaftTimer,
    timer_task: AbortHandle,
    contact: Arc<contact::Contact>,
    contact_task: AbortHandle,
    incoming_snapshot: parking_lot::Mutex<wire::IncomingSnapshot>,
    proposals: Semaphore,
    /// Locked while a command is written to this coordinator's log.
    appending: tokio::sync::Mutex<()>,
    /// True while the leader is to send no heartbeats.
    is_muted: Arc<AtomicBool>,
    /// Locked while the set of voters changes.
    membership_change: tokio::sync::Mutex<()>,
    /// `true` if this coordinator began with an empty log, and has not entered its group yet.
    entering: AtomicBool,
    /// `true` if this process has founded the cluster.
    has_founded: AtomicBool,
}

millpond_proto::debug_fields!(Consensus { id });

impl Consensus {
    /// Opens the log in `dir`. A coordinator with an empty log gets a random id from `new_ids`: it may have lost its
    /// disk, and must not vote under its old id. Data that is sealed with the second of `sealers` is sealed again with
    /// the first. The coordinator answers others from now on, but is in no group before
    /// [`found_group`](Self::found_group) or [`add_member`](Self::add_member).
    ///
    /// # Errors
    /// The database cannot be opened, or openraft cannot continue from it.
    pub(crate) async fn open(
        dir: &Path,
        new_ids: Range<u64>,
        sealers: (Sealer, Option<Sealer>),
        transport: Arc<dyn RaftTransport>,
        timeouts: Timeouts,
    ) -> Result<Self, Failure> {
        let (db, path) = open_db(dir, sealers).await?;
        Self::start(db, &path, new_ids, transport, timeouts).await
    }

    /// Starts the consensus on the open database `db`. `path` is its file, for error messages.
    async fn start(
        db: db::LogDatabase,
        path: &str,
        new_ids: Range<u64>,
        transport: Arc<dyn RaftTransport>,
        timeouts: Timeouts,
    ) -> Result<Self, Failure> {
        let open = |error: DbError| cannot_open(path, &error);
        let id = load_or_draw_id(&db, new_ids).await.map_err(open)?;
        let entering: Option<bool> = db.read_value(ENTERING).await.map_err(open)?;
        let machine = state_machine::ClusterStateMachine::open(db.clone())
            .await
            .map_err(open)?;
        let (published, locks) = (machine.published(), machine.locks());
        let write_logs = machine.write_logs();
        let log = log::LogStore::new(db.clone());
        let votes = log.votes();
        let network = network::RaftClientFactory::new(Arc::clone(&transport));
        let raft = Raft::new(id, raft_config(timeouts)?, network, log, machine).await;
        let raft = raft.map_err(cannot_start)?;
        let is_muted = Arc::default();
        let mut tasks = JoinSet::new();
        let contact = Arc::new(contact::Contact::new(id, timeouts));
        let checking = Arc::clone(&contact).run(raft.metrics(), Arc::clone(&transport));
        let contact_task = tasks.spawn(async { match checking.await {} });
        tasks.spawn(Arc::clone(&contact).follow_progress(raft.metrics()));
        let timer = timer::RaftTimer {
            id,
            raft: raft.clone(),
            contact: Arc::clone(&contact),
            transport,
            votes,
            election_timeout: timeouts.election(),
            is_muted: Arc::clone(&is_muted),
        };
        // `failed` reports the reason for its end.
        let running = timer.clone().run();
        let timer_task = tasks.spawn(async { drop(running.await) });
        tasks.spawn(make_snapshots(raft.clone(), write_logs.clone()));
        Ok(Self {
            id,
            raft,
            db,
            published,
            locks,
            write_logs,
            _tasks: tasks,
            timeouts,
            is_muted,
            appending: tokio::sync::Mutex::default(),
            incoming_snapshot: parking_lot::Mutex::default(),
            proposals: Semaphore::new(MAX_PROPOSALS),
            has_founded: AtomicBool::new(false),
            timer,
            timer_task,
            contact,
            contact_task,
            membership_change: tokio::sync::Mutex::default(),
            entering: AtomicBool::new(entering.unwrap_or(false)),
        })
    }

    /// Returns this coordinator's id in its group.
    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    /// Handles a Raft message of another coordinator, and returns the encoded answer.
    ///
    /// # Errors
    /// Fails when the message cannot be decoded.
    pub(crate) async fn receive(
        &self,
        kind: ConsensusKind,
        body: &[u8],
    ) -> Result<Vec<u8>, serde_json::Error> {
        match kind {
            ConsensusKind::Append => {
                let append = |entries| async move {
                    let result = self.raft.append_entries(entries).await;
                    result
                        .map(wire::AppendAnswer::from)
                        .map_err(wire::Refusal::stopped)
                };
                answer_message(body, append).await
            }
            ConsensusKind::Vote => answer_message(body, |m| self.answer_candidate(m)).await,
            ConsensusKind::Snapshot => answer_message(body, |m| self.receive_piece(m)).await,
            contact::CHECK => {
                serde_json::to_vec(&self.contact.answer(&serde_json::from_slice(body)?))
            }
        }
    }

    /// Answers a request for a vote. A leader's lease holds off candidates only for the time of one answer.
    // openraft has one lease for this and for the leader's right to accept commands, which must outlast slow syncs. To
    // end it early is safe because no read relies on it: `catch_up` asks a majority each time.
    async fn answer_candidate(
        &self,
        mut request: VoteRequest<RaftTypes>,
    ) -> wire::Answer<VoteResponse<RaftTypes>> {
        let lease = self.timeouts.raft_answer();
        // `with_raft_state` would log an error if the candidate gives up first.
        let (tell, silent_leader) = oneshot::channel();
        let asked = self.raft.external_request(move |state| {
            let heard = state.vote_last_modified();
            let is_silent = heard.is_none_or(|heard| heard.elapsed() > lease);
            let _ = tell.send(is_silent.then_some(*state.vote_ref()));
        });
        asked.await.map_err(wire::Refusal::stopped)?;
        request.leadership_transfer_from = silent_leader.await.map_err(wire::Refusal::stopped)?;
        self.raft
            .vote(request)
            .await
            .map_err(wire::Refusal::stopped)
    }

    /// Keeps a piece of a snapshot, and installs the snapshot after the last one.
    async fn receive_piece(
        &self,
        piece: wire::SnapshotPiece,
    ) -> wire::Answer<SnapshotResponse<RaftTypes>> {
        let leader = piece.vote;
        let own = self.raft.metrics().borrow_watched().vote;
        // A replaced leader must not disturb the transfer of the present one.
        if own > leader {
            return Ok(SnapshotResponse::new(own));
        }
        let Some(snapshot) = self.incoming_snapshot.lock().add(piece)? else {
            return Ok(SnapshotResponse::new(own));
        };
        let installed = self.raft.install_full_snapshot(leader, snapshot).await;
        installed.map_err(wire::Refusal::stopped)
    }

    /// Commits `command` to the disks of a majority, applies it, and returns its result.
    ///
    /// # Errors
    /// The command was not committed. After a `Timeout` it may still be applied. A refusal by the
    /// engine is not an error here: it is in the result.
    ///
    /// # Cancel safety
    /// If the call is dropped, the command may or may not be applied.
    pub(crate) async fn propose(
        &self,
        command: impl Into<ClusterCommand>,
    ) -> Result<AppliedCommand, Failure> {
        // Refused at once and not queued: a caller that gives up in a queue cannot know whether its change was made.
        let busy = || {
            let count = MAX_PROPOSALS - self.proposals.available_permits();
            let message = format!("{count} changes are in flight already; try again in a moment");
            Failure::new(ErrorKind::Busy, message)
        };
        let _permit = self.proposals.try_acquire().map_err(|_| busy())?;
        let limit = self.proposal_deadline();
        let turn = tokio::time::timeout(limit, self.appending.lock()).await;
        let write = self.write_in_turn(command.into(), turn.map_err(|_| busy())?);
        let written = tokio::time::timeout(limit, write).await;
        match written.map_err(|_| NOT_IN_TIME)? {
            Ok(written) => Ok(written.data),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(not_leader(to.leader_node))
            }
            // Another coordinator may have the entry, and commit it.
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(NOT_IN_TIME),
            Err(error) => Err(not_committed(error)),
        }
    }

    /// Returns the time for which a command may wait for its turn, and then for its commit.
    pub(crate) const fn proposal_deadline(&self) -> Duration {
        self.timeouts.scale(PROPOSAL_DEADLINE)
    }

    /// Passes `command` to openraft, ends its `turn` when it is on disk, and waits for its result.
    // openraft syncs all commands in its queue, one by one, before it does anything else.
    async fn write_in_turn(
        &self,
        command: ClusterCommand,
        turn: tokio::sync::MutexGuard<'_, ()>,
    ) -> Result<ClientWriteResponse<RaftTypes>, RaftError<RaftTypes, ClientWriteError<RaftTypes>>>
    {
        let (responder, result) = ProgressResponder::complete_only();
        self.raft.client_write_ff(command, Some(responder)).await?;
        self.raft.with_raft_state(|_| ()).await?;
        drop(turn);
        let result = result.await.map_err(|_| Fatal::Stopped)?;
        result.map_err(RaftError::APIError)
    }

    /// Waits until every change that was acknowledged before the call is in the published state. A majority has then
    /// confirmed that this coordinator leads.
    ///
    /// # Errors
    /// It does not lead, or no majority answers.
    pub(crate) async fn catch_up(&self) -> Result<(), Failure> {
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        let confirmed = tokio::time::timeout(self.proposal_deadline(), confirmed).await;
        let leader = match confirmed.map_err(|_| NOT_IN_TIME)? {
            Ok(_) => return Ok(()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => to.leader_node,
            // openraft has waited for the longest silence after which a leader still counts as one.
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => None,
            Err(RaftError::Fatal(error)) => return Err(not_committed(error)),
        };
        Err(not_leader(leader))
    }

    /// Records that this process has founded the cluster.
    pub(crate) fn note_founding(&self) {
        self.has_founded.store(true, Ordering::Relaxed);
    }

    /// Reports whether this process has founded the cluster. Only then can its log not come from a backup.
    pub(crate) fn has_founded_cluster(&self) -> bool {
        self.has_founded.load(Ordering::Relaxed)
    }

    /// Subscribes to the state. The receiver keeps only the latest value, so a slow reader skips some.
    pub(crate) fn published(&self) -> watch::Receiver<PublishedState> {
        self.published.clone()
    }

    /// Returns the present published state. The next change waits until the reference is dropped.
    pub(crate) fn state(&self) -> watch::Ref<'_, PublishedState> {
        self.published.borrow()
    }

    /// Subscribes to the file locks. The receiver keeps only the latest value.
    pub(crate) fn locks(&self) -> watch::Receiver<Arc<LockRegistry>> {
        self.locks.clone()
    }

    /// Subscribes to the write-back logs. A borrowed value blocks the state machine.
    pub(crate) fn write_logs(&self) -> watch::Receiver<WriteLogs> {
        self.write_logs.clone()
    }

    /// Returns the current cluster view.
    ///
    /// # Errors
    /// [`NOT_BOOTSTRAPPED`] before the cluster has an id.
    pub(crate) fn view(&self) -> Result<Arc<ClusterView>, Failure> {
        let view = self.published.borrow().view.clone();
        view.ok_or(NOT_BOOTSTRAPPED)
    }

    /// Returns the index of the last applied log entry.
    pub(crate) fn last_applied_index(&self) -> u64 {
        let metrics = self.raft.metrics();
        let applied = metrics.borrow_watched().last_applied;
        applied.map_or(0, |id| id.index)
    }

    /// Waits until the consensus fails for good, for example because of the disk, and returns the reason. The process
    /// should end then, so that a supervisor restarts it.
    pub(crate) async fn failed(&self) -> String {
        let mut metrics = self.raft.metrics();
        let failed = metrics.wait_until(|m| m.running_state.is_err()).await;
        match failed {
            Ok(metrics) => match &metrics.running_state {
                Err(fatal) => fatal.to_string(),
                Ok(()) => "unknown".to_owned(),
            },
            Err(_) => "stopped".to_owned(),
        }
    }

    /// Stops the consensus and closes the database. Every acknowledged change is on disk already.
    pub(crate) async fn shutdown(&self) {
        // openraft logs an error for each call after its end.
        self.timer_task.abort();
        self.contact_task.abort();
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(%error, "consensus did not stop cleanly");
        }
        self.db.close().await;
    }
}

/// Has snapshots made at intervals that follow the size of the state, until the consensus stops.
async fn make_snapshots(raft: Raft, logs: watch::Receiver<WriteLogs>) {
    let mut metrics = raft.metrics();
    let mut last = 0;
    while metrics.changed().await.is_ok() {
        let [applied, stored] = {
            let now = metrics.borrow_watched();
            [now.last_applied, now.snapshot].map(|id| id.map_or(0, |id| id.index))
        };
        let records: usize = logs.borrow().values().map(|log| log.records().len()).sum();
        if applied >= stored.max(last) + SNAPSHOT_EVERY + (records / RECORDS_PER_ENTRY) as u64 {
            last = applied;
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
        }
    }
}

/// Opens the database in `dir`, and returns it with its path.
async fn open_db(
    dir: &Path,
    (sealer, old): (Sealer, Option<Sealer>),
) -> Result<(db::LogDatabase, String), Failure> {
    let file = dir.join(DB_FILE);
    let path = file.display().to_string();
    let opening =
        tokio::task::spawn_blocking(move || db::LogDatabase::open(&file, sealer, old.as_ref()));
    match opening.await.unwrap_or(Err(DbError::Stopping)) {
        Ok(db) => Ok((db, path)),
        Err(error) => Err(cannot_open(&path, &error)),
    }
}

/// Returns this coordinator's id. A coordinator with an empty log gets a new one from `new_ids`, which is stored.
async fn load_or_draw_id(db: &db::LogDatabase, new_ids: Range<u64>) -> Result<u64, DbError> {
    if let Some(kept) = db.read_value(MEMBER).await? {
        return Ok(kept);
    }
    let has_history = log::has_history(db).await?;
    let id = match has_history {
        true => IMPLICIT_ID,
        false => rand::random_range(new_ids),
    };
    let sealer = db.sealer();
    // In one transaction: with an id but without the mark, a coordinator that is still receiving the log would take
    // itself for a removed one.
    db.write(move |tx| {
        sealer.put_value(tx, ENTERING, &!has_history)?;
        sealer.put_value(tx, MEMBER, &id)
    })
    .await?;
    Ok(id)
}

/// Decodes the message in `body`, passes it to `handle`, and encodes the answer, which may be an error.
async fn answer_message<M, A, F>(
    body: &[u8],
    handle: impl FnOnce(M) -> F,
) -> Result<Vec<u8>, serde_json::Error>
where
    M: DeserializeOwned,
    A: Serialize,
    F: Future<Output = A>,
{
    let message = serde_json::from_slice(body)?;
    serde_json::to_vec(&handle(message).await)
}

/// Returns openraft's configuration.
fn raft_config(timeouts: Timeouts) -> Result<Arc<Config>, Failure> {
    let answer_ms = timeouts.raft_answer().as_millis() as u64;
    let config = Config {
        cluster_name: "millpond".to_owned(),
        // `timer` decides. The three times, which must ascend, then only limit the wait for the answer
        // to entries, that for a vote, and the time for which a leader works without a majority's answer.
        enable_heartbeat: false,
        enable_elect: false,
        heartbeat_interval: answer_ms,
        election_timeout_min: answer_ms + 1,
        election_timeout_max: contact::longest_silence(timeouts).as_millis() as u64,
        // A restarted leader would stand at once, and could depose its successor.
        enable_leader_restore: Some(false),
        // A leader that has removed itself works until the others stand for election.
        removed_leader_step_down: StepDownPolicy::After(answer_ms),
        // An entry is sent on before the next one is synced.
        broadcast_submitted_on_append: Some(true),
        // The pause after a refused connection does not grow.
        backoff: Some("500ms 500ms 500ms".to_owned()),
        // The last piece is answered when the whole snapshot is decoded and on disk.
        install_snapshot_timeout: 20_000,
        max_payload_entries: ENTRIES_PER_MESSAGE,
        // `make_snapshots` decides.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: KEEP_BEHIND_SNAPSHOT,
        purge_batch_size: 32,
        ..Config::default()
    };
    let config = config.validate().map_err(cannot_start)?;
    Ok(Arc::new(config))
}

/// Returns the error for a database at `path` that cannot be opened.
fn cannot_open(path: &str, error: &DbError) -> Failure {
    Failure::internal(format!("cannot open the log in {path}: {error}"))
}

/// Returns the error for a consensus that cannot continue from the data on disk.
fn cannot_start(error: impl Display) -> Failure {
    Failure::internal(format!("cannot start consensus: {error}"))
}

/// Returns the error of a commit after the consensus has stopped.
fn not_committed(error: impl Display) -> Failure {
    let message = format!("the change could not be committed: {error}");
    Failure::new(ErrorKind::Unavailable, message)
}

/// Returns the error of a coordinator that does not lead, with the `leader` to ask instead.
fn not_leader(leader: Option<BasicNode>) -> Failure {
    let hint = match leader {
        Some(leader) => format!("ask {}", leader.addr),
        None => "no leader is known, try again in a moment".to_owned(),
    };
    let message = format!("this coordinator does not lead; {hint}");
    Failure::new(ErrorKind::Unavailable, message)
}
