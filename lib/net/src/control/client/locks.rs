//! Calls for the file locks of a cluster.

use std::time::Duration;

use futures::TryFutureExt;
use futures::future::BoxFuture;
use millpond_proto::wire::{BadMessage, pb};
use millpond_proto::{LockAnswer, LockCall};

use super::{ControlClient, Stub};
use crate::NetError;
use crate::control::types::LockInfo;

impl ControlClient {
    /// Opens a lock session for `client` under the random number `session`. Returns the lease: the time for which the
    /// session's locks stay valid, counted from when the last answered call was sent.
    ///
    /// # Errors
    /// `Denied`; `Unsupported` if the coordinators' release has no locks; `Unavailable`.
    // Counted from the sending, the lease ends at the client before the coordinators can give its locks to others.
    pub fn open_locks(
        &self,
        session: u64,
        client: &str,
    ) -> BoxFuture<'_, Result<Duration, NetError>> {
        let request = pb::OpenLocksRequest {
            session,
            client: client.to_owned(),
        };
        let call = self.call("open locks", Stub::open_locks, request);
        Box::pin(call.map_ok(|response| Duration::from_millis(response.lease_ms)))
    }

    /// Carries out `calls` in order and returns their results. `number` must grow by one with each new message. To
    /// repeat a message that was not answered, send it again under the same number.
    ///
    /// # Errors
    /// `Stale` if the session has ended, and with it its locks; `Denied`; `Unavailable`.
    // The coordinators remember the last answers by number. So a repeated message is carried out once, and a late
    // duplicate cannot take a lock that was released since.
    pub fn change_locks<'a>(
        &'a self,
        session: u64,
        number: u64,
        calls: &'a [LockCall],
    ) -> BoxFuture<'a, Result<Vec<LockAnswer>, NetError>> {
        let request = pb::ChangeLocksRequest {
            session,
            number,
            calls: calls.iter().map(Into::into).collect(),
        };
        let call = self.call("change locks", Stub::change_locks, request);
        Box::pin(async move {
            let answers = call.await?.answers.into_iter().map(LockAnswer::try_from);
            let answers = answers.collect::<Result<Vec<_>, _>>()?;
            if answers.len() != calls.len() {
                let why = format!("{} answers to {} calls", answers.len(), calls.len());
                return Err(NetError::Message(BadMessage(why)));
            }
            Ok(answers)
        })
    }

    /// Renews the lease of `session`. Then waits until requests among `tickets` are settled, and returns those; returns
    /// none after a while.
    ///
    /// # Errors
    /// Like [`change_locks`](Self::change_locks).
    pub fn await_locks(
        &self,
        session: u64,
        tickets: &[u64],
    ) -> BoxFuture<'_, Result<Vec<u64>, NetError>> {
        let request = pb::AwaitLocksRequest {
            session,
            tickets: tickets.to_vec(),
        };
        let call = self.call("await locks", Stub::await_locks, request);
        Box::pin(call.map_ok(|response| response.settled))
    }

    /// Ends `session` and releases all its locks.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`.
    pub fn close_locks(&self, session: u64) -> BoxFuture<'_, Result<(), NetError>> {
        let request = pb::CloseLocksRequest { session };
        let call = self.call("close locks", Stub::close_locks, request);
        Box::pin(call.map_ok(drop))
    }

    /// Returns all locks that clients hold or wait for.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`.
    pub fn locks(&self) -> BoxFuture<'_, Result<Vec<LockInfo>, NetError>> {
        let request = pb::ListLocksRequest {};
        let call = self.call("list locks", Stub::list_locks, request);
        Box::pin(async move {
            let locks = call.await?.locks.into_iter().map(LockInfo::try_from);
            Ok(locks.collect::<Result<_, _>>()?)
        })
    }
}
