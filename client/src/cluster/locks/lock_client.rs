//! Sends lock calls to the coordinators.
//!
//! One message is in flight at a time, with all calls that came meanwhile. It is repeated under the same number until
//! it is answered. So each call is carried out once, and in order, whatever the network does.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use millpond_net::clock::BootTime;
use millpond_net::control::ControlClient;
use millpond_proto::{ErrorKind, LockAnswer, LockCall};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::session::LockSession;
use super::{LockError, PendingCall};
use crate::tasks::Tasks;

/// Most calls in one message.
// A lock takes a commit to the disks of a majority. Calls that share a message pay for it once.
const CALLS_PER_MESSAGE: usize = 64;

/// Pause before a message without an answer is repeated.
const PAUSE: Duration = Duration::from_millis(100);

/// The task that sends lock calls.
pub(super) struct LockClient {
    control: ControlClient,
    client: String,
    ending: watch::Sender<u64>,
    tasks: Tasks,
    /// The latest session, also read by callers that check their lease.
    session: Arc<ArcSwapOption<LockSession>>,
    /// Number of leases so far.
    leases: u64,
    /// Messages of the present session that were answered.
    answered: u64,
}

impl LockClient {
    /// Returns the task's state, before any call. Lists of locks show them as those of `client`; `ending` receives the
    /// number of each lease that ends.
    pub(super) const fn new(
        control: ControlClient,
        client: String,
        ending: watch::Sender<u64>,
        session: Arc<ArcSwapOption<LockSession>>,
        tasks: Tasks,
    ) -> Self {
        Self {
            control,
            client,
            ending,
            tasks,
            session,
            leases: 0,
            answered: 0,
        }
    }

    /// Sends `requests` until `closing` is cancelled or no caller is left. Then releases all locks.
    pub(super) async fn run(
        mut self,
        mut requests: mpsc::UnboundedReceiver<PendingCall>,
        closing: CancellationToken,
    ) {
        let mut batch = Vec::new();
        loop {
            let more = requests.recv_many(&mut batch, CALLS_PER_MESSAGE);
            if closing.run_until_cancelled(more).await.unwrap_or(0) == 0 {
                break;
            }
            let batch = std::mem::take(&mut batch);
            match self.session_for(&batch).await {
                Ok(Some(session)) => self.send(&session, batch).await,
                // Without a session there are no locks to release.
                Ok(None) => answer_all(batch, &Ok((LockAnswer::Done { others: false }, 0))),
                Err(error) => answer_all(batch, &Err(error)),
            }
        }
        if let Some(session) = self.session.load_full() {
            session.close().await;
        }
    }

    /// Returns the session for `batch`, and opens one if a call needs it; `None` if there is none and none is needed.
    async fn session_for(
        &mut self,
        batch: &[PendingCall],
    ) -> Result<Option<Arc<LockSession>>, LockError> {
        let session = self.session.load_full();
        if let Some(session) = session.filter(|session| !session.is_over()) {
            return Ok(Some(session));
        }
        let is_needed = |request: &PendingCall| {
            matches!(request.call, LockCall::Take { .. } | LockCall::Test { .. })
        };
        if !batch.iter().any(is_needed) {
            return Ok(None);
        }
        self.leases += 1;
        let (lease, ending) = (self.leases, self.ending.clone());
        let session = LockSession::open(self.control.clone(), &self.client, lease, ending).await;
        let session = session.map_err(|error| {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "files cannot be locked"
            );
            LockError::Unreachable(error.to_string())
        })?;
        self.tasks.start(Arc::clone(&session).keep());
        self.answered = 0;
        self.session.store(Some(Arc::clone(&session)));
        Ok(Some(session))
    }

    /// Sends `batch` in one message, and gives each caller its answer.
    async fn send(&mut self, session: &LockSession, batch: Vec<PendingCall>) {
        let calls: Vec<LockCall> = batch.iter().map(|request| request.call.clone()).collect();
        match self.answers(session, &calls).await {
            Ok(answers) => {
                self.answered += 1;
                for (request, answer) in batch.into_iter().zip(answers) {
                    if let LockCall::Take {
                        ticket: Some(ticket),
                        ..
                    } = request.call
                        && answer == LockAnswer::Waits
                        && let Some(granted) = request.granted
                    {
                        session.wait_for(ticket, granted);
                    }
                    // A caller that went away releases its lock when the file is closed.
                    let _ = request.answer.send(Ok((answer, session.lease)));
                }
            }
            Err(error) => answer_all(batch, &Err(error)),
        }
    }

    /// Sends `calls` in one message, and repeats it until a coordinator answers or the lease ends.
    async fn answers(
        &self,
        session: &LockSession,
        calls: &[LockCall],
    ) -> Result<Vec<LockAnswer>, LockError> {
        loop {
            let sent = BootTime::now();
            let asked = self
                .control
                .change_locks(session.id, self.answered + 1, calls);
            let error = tokio::select! {
                // If the lease has ended, an answer that just arrived is void: another client may hold the lock.
                biased;
                () = session.ended() => return Err(LockError::Ended),
                answers = asked => match answers {
                    Ok(answers) => {
                        session.extend(sent);
                        return Ok(answers);
                    }
                    Err(error) => error,
                }
            };
            match error.kind() {
                ErrorKind::Stale => {
                    session.end(&error.to_string());
                    return Err(LockError::Ended);
                }
                // The coordinators refused the message before they carried out any call.
                ErrorKind::Invalid | ErrorKind::Denied | ErrorKind::Unsupported => {
                    tracing::warn!(error = &error as &dyn std::error::Error, "locks refused");
                    return Err(LockError::Unreachable(error.to_string()));
                }
                _ => {
                    tracing::debug!(
                        error = &error as &dyn std::error::Error,
                        "no answer to calls for locks, asking again"
                    );
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}

/// Gives `answer` to all callers in `batch`.
fn answer_all(batch: Vec<PendingCall>, answer: &super::CallResult) {
    for request in batch {
        let _ = request.answer.send(answer.clone());
    }
}
