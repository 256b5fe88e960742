//! Answers requests about paths: attributes, listings and changes.

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use millpond_names::calls::paths::AboutPaths;
use millpond_names::{LookUpAnswer, NameState};
use millpond_net::NetError;
use millpond_net::block_server::Reply;
use millpond_net::clock;
use millpond_net::roster::{self, RosterQuestion};
use millpond_net::tls::PeerIdentity;
use millpond_proto::checksum::page_checksums;
use millpond_proto::error::error_chain;
use millpond_proto::wire::call::NO_MOUNT;
use millpond_proto::wire::frame::NodeRequest;
use millpond_proto::wire::query::{PathInMount, PathQuery, StatAnswer, encode};
use millpond_proto::{Epoch, ErrorKind, PathChange};

use super::access::check_path_access;
use super::calls::admit;
use super::{NodeService, RequestRefusal, send_answer};
use crate::metadata::{LeaseHolder, LookUpRules, ResolvedPath};

impl NodeService {
    /// Answers a request about a path: its attributes, a page of its listing, or changes.
    pub(super) async fn answer_path_query(
        &self,
        caller: &PeerIdentity,
        request: NodeRequest,
        reply: Reply,
    ) -> Result<(), NetError> {
        let answer = match request.query {
            Some(query) => {
                self.run_query(caller, query, reply.connection_closed())
                    .await
            }
            None => {
                let message = "the request does not name a path";
                Err(RequestRefusal::new(ErrorKind::Invalid, message))
            }
        };
        send_answer(reply, answer.map(Bytes::from)).await
    }

    /// Answers which nodes are in service. `epoch` is that of the caller.
    pub(super) async fn answer_roster(
        &self,
        question: RosterQuestion,
        epoch: Epoch,
        reply: Reply,
    ) -> Result<(), NetError> {
        if question == RosterQuestion::Settled {
            self.view
                .wait_for(self.view.timeouts().writer_patience(), |it| {
                    (it.epoch() >= epoch).then_some(())
                })
                .await;
            self.metadata.wait_for_pending().await;
        }
        match encode(&roster::of_view(self.view.load().view())) {
            Ok(data) => {
                let checksums = page_checksums(&data);
                reply
                    .send(roster::ANSWER_TIER, data.into(), &checksums)
                    .await
            }
            Err(error) => send_answer(reply, Err(error.into())).await,
        }
    }

    /// Carries out `query` and returns its encoded answer. `gone` is cancelled when the caller's
    /// connection ends.
    async fn run_query(
        &self,
        caller: &PeerIdentity,
        query: PathQuery,
        gone: CancellationToken,
    ) -> Result<Vec<u8>, RequestRefusal> {
        if let PathQuery::Store { call, .. } = &query {
            return self.run_change_call(caller, call).await;
        }
        let call = admit(caller, Some(query), NO_MOUNT)?;
        let needs_all_changes = matches!(
            call,
            AboutPaths::Stat(..)
                | AboutPaths::LookUp(..)
                | AboutPaths::LastKnown(..)
                | AboutPaths::List(..)
                | AboutPaths::Lease(..)
        );
        if needs_all_changes {
            self.check_hears_changes().await?;
        }
        Ok(match call {
            AboutPaths::Stat(call, to) => {
                let rules = LookUpRules {
                    oldest: call.oldest,
                    listed_absence_ms: call.oldest.absence_ms,
                    wants_page: false,
                };
                let known = self.look_up(caller, &call.at, rules).await?.known;
                let (state, age_ms) = known.unwrap_or((NameState::Absent, u64::MAX));
                let found = state.metadata().cloned().map(Into::into);
                to.encode(&StatAnswer { age_ms, found })
            }
            AboutPaths::LookUp(call, to) => {
                let rules = LookUpRules {
                    oldest: call.oldest,
                    listed_absence_ms: call.listed_absence_ms,
                    wants_page: call.wants_page,
                };
                to.encode(&self.look_up(caller, &call.at, rules).await?)
            }
            AboutPaths::LastKnown(call, to) => {
                let resolved = self.resolve(caller, &call.at).await?;
                let known = self.metadata.last_known_in_cluster(&resolved).await;
                to.encode(&LookUpAnswer::at(clock::now(), known, None))
            }
            AboutPaths::List(call, to) => {
                let resolved = self.resolve(caller, &call.at).await?;
                let page = self
                    .metadata
                    .list(resolved, call.oldest, call.listing, call.page);
                to.encode(&page.await?)
            }
            AboutPaths::Forget(call, to) => {
                // All are checked first, so that a refused request changes nothing.
                for change in &call.changes {
                    check_path_access(caller, &change.path)?;
                }
                self.forget_under_all_paths(&call.changes, call.origin, call.publish)
                    .await;
                to.encode(&())
            }
            AboutPaths::Pending(call, to) => {
                self.update_pending(caller, call.begun, call.ended, call.origin, Vec::new())
                    .await?;
                to.encode(&())
            }
            AboutPaths::WatchPaths(call, to) => {
                let no_lease = || RequestRefusal::new(ErrorKind::Stale, "the lease has ended");
                let first = self
                    .metadata
                    .watch_paths(call.origin, call.version, &call.paths);
                to.encode(&first.ok_or_else(no_lease)?)
            }
            AboutPaths::Lease(call, to) => {
                let client = caller.clone();
                let hears_of = Box::new(move |change: &PathChange| may_hear_of(&client, change));
                let holder = LeaseHolder {
                    origin: call.origin,
                    gone,
                    hears_of,
                };
                let mut answer = self.metadata.renew_lease(holder, call.seen).await;
                for changes in answer.news.changes.iter_mut().chain([&mut answer.pending]) {
                    changes.retain(|change| may_hear_of(caller, change));
                }
                to.encode(&answer)
            }
        }?)
    }

    /// Refuses a question about names unless all writers tell this node of their changes.
    pub(super) async fn check_hears_changes(&self) -> Result<(), RequestRefusal> {
        let message = if !self.metadata.standing.is_admitted().await {
            "this node is not in service, or has only just entered it"
        } else if self.metadata.may_miss_changes() {
            "this node stalled or is cut off, and may have missed changes"
        } else {
            return Ok(());
        };
        Err(RequestRefusal::new(ErrorKind::Busy, message))
    }

    /// Returns the state of a path for `caller`.
    async fn look_up(
        &self,
        caller: &PeerIdentity,
        at: &PathInMount,
        rules: LookUpRules,
    ) -> Result<LookUpAnswer, RequestRefusal> {
        let resolved = self.resolve(caller, at).await?;
        let answer = self.metadata.look_up(resolved, rules).await;
        answer.map_err(|error| RequestRefusal::new(error.kind(), error_chain(&error)))
    }

    /// Returns the path in the namespace, and the path below the mount with its open store. Refuses callers that may
    /// not use the mount.
    pub(super) async fn resolve(
        &self,
        caller: &PeerIdentity,
        at: &PathInMount,
    ) -> Result<ResolvedPath, RequestRefusal> {
        let mount = self.known_mount(at.mount).await?;
        check_path_access(caller, mount.path.as_str())?;
        let ufs = self.open_ufs(&mount).await?;
        let (path, placement) = (mount.path.join(&at.below), self.view.load());
        // Names are cached by path, so those that another mount hides must not get in.
        if placement
            .view()
            .mounts
            .resolve(&path)
            .is_none_or(|(found, _)| found.id != mount.id)
        {
            let message = format!("{path} belongs to another mount now");
            return Err(RequestRefusal::new(ErrorKind::Stale, message));
        }
        Ok(ResolvedPath {
            path,
            mount: mount.id,
            below: at.below.clone(),
            ufs,
        })
    }
}

/// Reports whether the caller may be told about a change.
fn may_hear_of(caller: &PeerIdentity, change: &PathChange) -> bool {
    let mounts = caller.mounts.iter().flatten();
    // A change above the caller's mounts concerns it, too: it may have cached what was there before.
    caller.may_use(&change.path)
        || mounts
            .into_iter()
            .any(|mount| change.concerns(mount.as_str()))
}
