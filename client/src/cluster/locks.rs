//! File locks that hold for all clients of a cluster. The coordinators keep them.
//!
//! | module | holds |
//! |---|---|
//! | `delegation` | lets a client grant shared locks by itself for a moment |
//! | `lease` | the lease of locks that a formatted volume keeps |
//! | `lock_client` | sends calls to the coordinators, in order and each once |
//! | `path_locks` | takes, tests and releases the locks of one file |
//! | `session` | the lease of the locks, and callers that wait for a lock |
//!
//! # Invariants
//! - A lock is valid as long as the client's lease. Both end here before another client can get the lock.
//! - Every call ends: with an answer, or with the lease.

mod delegation;
mod lease;
mod lock_client;
mod path_locks;
mod session;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use futures::future::BoxFuture;
use millpond_net::control::ControlConfig;
use millpond_proto::profile::{Profile, is_read_only};
use millpond_proto::store_kind::is_snapshot;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::{Lock, LockAnswer, LockCall, Mount, StoreKind, compiled_once};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::cluster::ClusterService;
use crate::error::ClientError;
use crate::tasks::Tasks;
use delegation::Delegations;
pub use lease::LockLease;
use lock_client::LockClient;
pub use path_locks::PathLocks;
use session::LockSession;

/// Reports whether a lock on a file of `mount` must exclude other hosts. A volume sees to that
/// itself. In a data set, only a descriptor that `is_writer` expects changes.
pub(crate) fn must_exclude_hosts(mount: &Mount, is_writer: bool) -> bool {
    let has_writable_objects = match StoreKind::of(&mount.ufs) {
        StoreKind::Volume | StoreKind::Web | StoreKind::Hub => false,
        _ => !is_snapshot(&mount.ufs) && !is_read_only(&mount.options),
    };
    let is_data_set = || matches!(Profile::from_options(&mount.options), Ok(Profile::Dataset));
    has_writable_objects && (is_writer || !is_data_set())
}

/// Returns settings by which the control client tries each call once.
// The lock client repeats calls itself, until the lease ends.
fn single_try(timeouts: Timeouts) -> ControlConfig {
    ControlConfig {
        connect_timeout: std::time::Duration::from_secs(1),
        call_timeout: timeouts.lock_call(),
        patience: std::time::Duration::ZERO,
    }
}

/// Locks that hold for all clients of the cluster. Clones share everything.
// The locks are entries in the coordinators' log, so whoever comes to lead knows them all, and the order of the waiting
// callers.
#[derive(Debug, Clone)]
pub struct ClusterLocks {
    /// Passes calls to the task that sends them.
    calls: mpsc::UnboundedSender<PendingCall>,
    /// Number of the next lock that is waited for.
    tickets: Arc<AtomicU64>,
    /// Number of the last lease that ended.
    ended: watch::Receiver<u64>,
    session: Arc<ArcSwapOption<LockSession>>,
    closing: CancellationToken,
    cluster: Weak<ClusterService>,
    tasks: Tasks,
    /// The files on which locks are held or requested, by path.
    files: Arc<Mutex<HashMap<String, Weak<PathLocks>>>>,
    delegations: Arc<Delegations>,
}

/// A lock that was granted.
// A lock file mostly guards other files. So a client that learns of releases forgets the metadata of all paths, and not
// only that of the locked one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockGrant {
    /// The lease under which the lock is valid: see [`ClusterLocks::is_over`].
    pub lease: u64,
    /// True if other clients released locks since this client last heard of it. Its cached metadata may then be
    /// outdated, and is to be dropped with [`FileSystem::forget_everything`](crate::FileSystem::forget_everything).
    pub others: bool,
}

/// The reason why a lock was not granted.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LockError {
    /// Another owner holds it.
    #[error("it is held by process {} of {}", holder.pid, if *same_client { "this mount" } else { "another mount" })]
    Held {
        /// One of the conflicting locks.
        holder: Box<Lock>,
        /// True if its owner uses this client.
        same_client: bool,
    },
    /// The caller stopped waiting.
    #[error("the caller stopped waiting for it")]
    GivenUp,
    /// Waiting would be a deadlock.
    #[error("its holder waits for a lock of the same process")]
    Deadlock,
    /// The client or the cluster has as many locks as it may have.
    #[error("this client, or the cluster, has as many locks as it may have")]
    Full,
    /// The lease ended before the lock was granted.
    #[error("no coordinator answered before the lease of the locks ended")]
    Ended,
    /// The lock was granted, and the lease ended since.
    #[error(
        "the locks of this file are lost, and other processes may hold them now; open the file again"
    )]
    Lost,
    /// No coordinator can be asked.
    #[error("the coordinators, which keep the locks, do not answer: {0}")]
    Unreachable(String),
}

/// A call to the coordinators, and the channels for its outcome.
#[derive(Debug)]
struct PendingCall {
    call: LockCall,
    answer: oneshot::Sender<CallResult>,
    /// Receives a message when a lock that had to wait is granted.
    granted: Option<oneshot::Sender<()>>,
}

/// The answer to a call, and the lease under which the call was made.
type CallResult = Result<(LockAnswer, u64), LockError>;

impl ClusterService {
    /// Returns locks that hold for all clients of the cluster. Lists of locks show them as those of `client`.
    ///
    /// # Errors
    /// `Invalid` for a client without a cluster, since the coordinators keep the locks.
    pub fn cluster_locks(&self, client: &str) -> Result<ClusterLocks, ClientError> {
        let Some(peers) = &self.peers else {
            return Err(ClientError::Config {
                setting: "locks",
                why: "cluster-wide locks need coordinators, and this client has none".to_owned(),
            });
        };
        let control = peers
            .watch
            .control()
            .with_patience(single_try(peers.client.timeouts()))?;
        #[expect(
            clippy::disallowed_methods,
            reason = "each call has a waiting program or a lock behind it, and a drop cannot wait"
        )]
        let (calls, requests) = mpsc::unbounded_channel();
        let (ending, ended) = watch::channel(0);
        let tasks = self.tasks.clone();
        let session = Arc::new(ArcSwapOption::empty());
        let current = Arc::clone(&session);
        let sender = LockClient::new(control, client.to_owned(), ending, current, tasks.clone());
        let closing = CancellationToken::new();
        tasks.start(sender.run(requests, closing.clone()));
        Ok(ClusterLocks {
            calls,
            tickets: Arc::default(),
            ended,
            session,
            closing,
            cluster: Weak::clone(&self.me),
            tasks,
            files: Arc::default(),
            delegations: Arc::default(),
        })
    }
}

impl ClusterLocks {
    /// Returns a number that this client has not used for a ticket yet.
    fn new_ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::Relaxed)
    }

    /// Takes `lock`. If other owners hold it, `waits` has a ticket, and the patience with which the
    /// request waits under that.
    async fn take(
        &self,
        lock: Lock,
        waits: Option<(u64, impl Future<Output = ()> + Send)>,
    ) -> Result<LockGrant, LockError> {
        let ticket = waits.as_ref().map(|(ticket, _)| *ticket);
        let (granted, mut is_granted) = oneshot::channel();
        let take = LockCall::Take { lock, ticket };
        let (answer, lease) = self.ask(take, Some(granted)).await?;
        let others = match answer {
            LockAnswer::Done { others } => return Ok(LockGrant { lease, others }),
            LockAnswer::Waits => true,
            other => return Err(error_for(other)),
        };
        let Some((ticket, patience)) = waits else {
            return Err(LockError::GivenUp);
        };
        tokio::select! {
            granted = &mut is_granted => match granted {
                Ok(()) => return Ok(LockGrant { lease, others }),
                Err(_) => return Err(LockError::Ended),
            },
            () = patience => {}
        }
        match self.ask(LockCall::GiveUp { ticket }, None).await? {
            // The lock was granted at the same moment.
            (LockAnswer::Done { .. }, now) if now == lease => Ok(LockGrant { lease, others }),
            (LockAnswer::Done { .. }, _) => Err(LockError::Ended),
            _ => Err(LockError::GivenUp),
        }
    }

    /// Reports whether `lease` has ended, and with it the locks granted under it.
    pub fn is_over(&self, lease: u64) -> bool {
        // Looks at the clock, since a process that was stopped may ask before any of its tasks has noticed the end.
        let session = self.session.load();
        let is_its = |session: &&Arc<LockSession>| session.lease == lease;
        *self.ended.borrow() >= lease
            || session
                .as_ref()
                .filter(is_its)
                .is_some_and(|session| session.is_over())
    }

    /// Waits for the end of a lease, and returns its number; `None` when there will be no further lease.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn next_end(&mut self) -> Option<u64> {
        self.ended.changed().await.ok()?;
        Some(*self.ended.borrow_and_update())
    }

    /// Releases all locks, and takes no new ones. Returns when the coordinators know, or after a moment.
    #[compiled_once]
    pub async fn close(&self) {
        self.closing.cancel();
        self.calls.closed().await;
    }

    /// Has `call` sent to the coordinators, behind all earlier ones, also if nobody awaits the answer.
    /// If a lock has to wait, `granted` receives a message when it is granted.
    fn ask(
        &self,
        call: LockCall,
        granted: Option<oneshot::Sender<()>>,
    ) -> BoxFuture<'static, CallResult> {
        let (answer, answered) = oneshot::channel();
        // A call that is not taken drops the sender of its answer.
        let _ = self.calls.send(PendingCall {
            call,
            answer,
            granted,
        });
        let gone = |_| Err(LockError::Unreachable("the client is shut down".to_owned()));
        Box::pin(async move { answered.await.unwrap_or_else(gone) })
    }
}

/// Converts an answer that grants nothing into an error.
fn error_for(answer: LockAnswer) -> LockError {
    match answer {
        LockAnswer::Held {
            holder,
            same_client,
        } => LockError::Held {
            holder: Box::new(holder),
            same_client,
        },
        LockAnswer::Deadlock => LockError::Deadlock,
        LockAnswer::Full => LockError::Full,
        LockAnswer::Done { .. } | LockAnswer::Waits | LockAnswer::GivenUp => LockError::GivenUp,
    }
}
