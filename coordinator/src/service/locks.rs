//! File locks: clients open sessions, take and release locks, and wait for them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_proto::LockRange;
use millpond_proto::wire::pb;

use super::{ControlService, validation};
use crate::engine::locks::LOCKS_ENDED;
use crate::engine::{ClusterOp, CommandAnswer};
use crate::failure::Failure;

/// Longest time that one call waits for a lock. The client then asks again, which renews its lease.
const MAX_HOLD: Duration = Duration::from_secs(2);

impl ControlService {
    /// Opens a lock session, and returns the length of its lease.
    pub(super) async fn open_lock_session(
        &self,
        request: pb::OpenLocksRequest,
    ) -> Result<pb::OpenLocksResponse, Failure> {
        validation::check_short_text("client", &request.client)?;
        let lease = self.context.scale_timeout(self.context.config.lock_lease);
        let lease_ms = lease.as_millis() as u64;
        // Before the proposal: the first lease must not expire while the session is being committed.
        self.renew_lease(request.session);
        let open = ClusterOp::OpenLocks {
            session: request.session,
            client: request.client,
            lease_ms,
        };
        self.context.propose(open).await?;
        Ok(pb::OpenLocksResponse { lease_ms })
    }

    /// Carries out the numbered lock calls of a client, and renews its lease.
    pub(super) async fn run_lock_calls(
        &self,
        request: pb::ChangeLocksRequest,
    ) -> Result<pb::ChangeLocksResponse, Failure> {
        let (session, number) = (request.session, request.number);
        let calls = validation::lock_calls(request.calls)?;
        // Before the proposal: the lease must not expire while the calls are being committed.
        self.renew_lease(session);
        let change = ClusterOp::ChangeLocks {
            session,
            number,
            calls,
        };
        match self.context.propose(change).await? {
            CommandAnswer::Locks(answers) => Ok(pb::ChangeLocksResponse {
                answers: answers.iter().map(Into::into).collect(),
            }),
            _ => Err(Failure::internal(
                "calls for locks were answered with something else",
            )),
        }
    }

    /// Renews the client's lease, and waits until one of the requests with these tickets no longer waits. Returns an
    /// empty list after [`MAX_HOLD`] or a quarter of the lease, and at once if there are no tickets. A majority first
    /// confirms that this coordinator leads: a client whose lease counts as renewed must not lose it to another leader.
    pub(super) async fn wait_for_locks(
        &self,
        request: pb::AwaitLocksRequest,
    ) -> Result<pb::AwaitLocksResponse, Failure> {
        let session = request.session;
        // The time of arrival: the client counts its lease from when it sent the request, which is earlier.
        let heard = Instant::now();
        self.context.consensus.catch_up().await?;
        self.context.leases.lock().renew(session, heard);
        let mut locks = self.context.consensus.locks();
        let hold = {
            let locks = locks.borrow();
            let known = locks.sessions().get(&session).ok_or(LOCKS_ENDED)?;
            // A quarter of the lease, so that one lost answer does not end it.
            Duration::from_millis(known.lease_ms / 4).min(MAX_HOLD)
        };
        let mut over = std::pin::pin!(tokio::time::sleep(hold));
        loop {
            let now = Arc::clone(&locks.borrow_and_update());
            let settled = now.settled_tickets(session, &request.tickets)?;
            if !settled.is_empty() || request.tickets.is_empty() {
                return Ok(pb::AwaitLocksResponse { settled });
            }
            tokio::select! {
                changed = locks.changed() => if changed.is_err() { break },
                () = &mut over => break,
                () = self.context.stop.cancelled() => break,
            }
        }
        Ok(pb::AwaitLocksResponse::default())
    }

    /// Lists all locks of programs, held and queued.
    pub(super) fn all_file_locks(&self) -> pb::ListLocksResponse {
        let locks = Arc::clone(&self.context.consensus.locks().borrow());
        let shown = (locks.list()).filter(|it| it.lock.range.first < LockRange::FIRST_HIDDEN_BYTE);
        let listed = shown.map(|listed| pb::ListedLock {
            lock: Some((&listed.lock).into()),
            client: listed.client.to_owned(),
            waits: listed.waits,
        });
        pb::ListLocksResponse {
            locks: listed.collect(),
        }
    }

    /// Renews the lease of `session`.
    fn renew_lease(&self, session: u64) {
        self.context.leases.lock().renew(session, Instant::now());
    }
}
