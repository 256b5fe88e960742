//! Questions about a path to the cache node that owns it or its directory, which asks the store once for all clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use millpond_names::calls::paths::{List, LookUp};
use millpond_names::{LONG_LIFETIME, LookUpAnswer, NameState, instant_before};
use millpond_net::block_client::PeerAddr;
use millpond_net::clock::{self, Age as _};
use millpond_proto::StoreKind;
use millpond_proto::backoff::jittered;
use millpond_proto::store_kind::is_snapshot;
use millpond_proto::wire::call::{CallRequest, NodeCall};
use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::query::{MaxAge, PathInMount};
use millpond_proto::{ErrorKind, MetadataMode, MetadataTrust, MountId, change, compiled_once};
use millpond_ufs::{Metadata, UfsEntry};

use crate::cluster::snapshot::{OWNERS, Snapshot};
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::LookupContext;
use crate::metadata::late_owner::PAGE_WAIT;
use crate::metrics::Fallback;

/// Pause before a node that is busy is asked again.
const BUSY_PAUSE: Duration = Duration::from_millis(300);

/// A question about a path, and the nodes to ask.
// The question names the oldest answer that will do. So clients with different rules can share a node, and the node
// needs no rules of its own.
#[derive(Debug, Clone)]
pub(crate) struct OwnerQuery {
    pub(crate) at: PathInMount,
    pub(crate) oldest: MaxAge,
    /// The nodes, the best first.
    pub(super) peers: Vec<PeerAddr>,
}

/// A page of a listing, and when its store was asked.
pub(crate) type TimedPage = (Vec<UfsEntry>, Instant);

impl MetadataService {
    /// Returns the question about the path `below` under `mount` for its owners; `None` if no node is to be asked.
    pub(crate) fn owner_query(
        &self,
        snapshot: &Snapshot,
        mount: MountId,
        below: &str,
    ) -> Option<OwnerQuery> {
        // Also without a lease: the nodes hear of every change, even if this client does not.
        let trust = snapshot.trust(mount, self.cache.default_trust());
        self.query_with_trust(snapshot, mount, below, trust)
    }

    /// Does the same as [`owner_query`](Self::owner_query) for a client that believes answers as `trust` says.
    pub(super) fn query_with_trust(
        &self,
        snapshot: &Snapshot,
        mount: MountId,
        below: &str,
        trust: MetadataTrust,
    ) -> Option<OwnerQuery> {
        let peers = self.cluster.peers.as_ref()?;
        if trust.mode == MetadataMode::Strict || snapshot.has_no_nodes() {
            return None;
        }
        let at = PathInMount {
            mount,
            below: below.to_owned(),
        };
        let uri = &snapshot.view().mounts.by_id(mount)?.ufs;
        // A volume's database answers as fast as a node, and with all the times that nodes do not
        // keep. The rows of a snapshot are spread over all nodes, as blocks.
        if StoreKind::of(uri) == StoreKind::Volume || is_snapshot(uri) {
            return None;
        }
        let mut owners = snapshot.owners(&at.ring_key(uri), OWNERS);
        owners.retain(|peer| !peers.client.is_down(peer.id) && !peers.client.is_suspect(peer.id));
        if owners.is_empty() {
            self.cluster.metrics.count_fallback(Fallback::BreakerOpen);
            return None;
        }
        let ms = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Some(OwnerQuery {
            at,
            oldest: MaxAge {
                presence_ms: ms(trust.presence()),
                absence_ms: ms(trust.absence()),
            },
            peers: owners,
        })
    }

    /// Returns the question about the same path for the owners of its directory, which have its listing.
    pub(crate) fn directory_owner_query(
        &self,
        snapshot: &Snapshot,
        mount: MountId,
        below: &str,
    ) -> Option<OwnerQuery> {
        let dir = below.rsplit_once('/').map_or("", |(dir, _)| dir);
        let mut question = self.owner_query(snapshot, mount, dir)?;
        below.clone_into(&mut question.at.below);
        Some(question)
    }

    /// Looks up `path` at the first owner of its directory, and caches the page that comes with the answer. Returns
    /// the answer, and when the store was asked for it; `None` if the owner fails.
    #[compiled_once]
    pub(super) async fn look_up_at_owner(
        &self,
        question: &OwnerQuery,
        path: &str,
        asked: LookupContext,
    ) -> Option<(Option<Metadata>, Instant)> {
        let peer = question.peers.first()?;
        let call = LookUp {
            at: question.at.clone(),
            oldest: question.oldest,
            listed_absence_ms: asked.trust.absence_from_listing().as_millis() as u64,
            wants_page: asked.trust.presence() >= LONG_LIFETIME && self.cache.has_room_for_page(),
        };
        let deadline = clock::now() + self.cluster.config.deadline;
        let LookUpAnswer { known, page, .. } = self.ask_node(peer, call, deadline).await.ok()?;
        let (state, age_ms) = known.filter(|(state, _)| *state != NameState::Doubtful)?;
        let at = instant_before(age_ms, clock::now());
        if let (Some(page), Some(dir)) = (page, change::parent(path)) {
            self.cache.add_shared_page(dir, page, asked);
        }
        Some((state.metadata().cloned(), at))
    }

    /// Returns the pages of the directory `question.at` from the node that owns it. The last may be empty. The stream ends after its first
    /// error; then the store has to be asked.
    pub(crate) fn pages_by_owner(
        self: &Arc<Self>,
        question: OwnerQuery,
    ) -> BoxStream<'static, Result<TimedPage, ClientError>> {
        let state = Some((Arc::clone(self), question, None, 0));
        stream::unfold(state, |state| async {
            let (service, question, listing, page) = state?;
            let peer = question.peers.first()?;
            let call = List {
                at: question.at.clone(),
                oldest: question.oldest,
                listing,
                page,
            };
            let deadline = clock::now() + service.cluster.config.deadline;
            let asking = Box::pin(service.ask_node(peer, call, deadline));
            let answer = service.unless_late(&question, PAGE_WAIT, asking).await;
            let late = || Err(service.cluster.timeout_error("listing", &question.at.below));
            match answer.unwrap_or_else(late) {
                Ok(answer) => {
                    let asked_at = instant_before(answer.age_ms, clock::now());
                    let entry = |(name, attr)| UfsEntry {
                        name,
                        metadata: Metadata::from(attr),
                    };
                    let entries = answer.entries.into_iter().map(entry).collect();
                    let more = !answer.end;
                    let next = more.then_some((service, question, Some(answer.listing), page + 1));
                    Some((Ok((entries, asked_at)), next))
                }
                Err(error) => Some((Err(error), None)),
            }
        })
        .boxed()
    }

    /// Sends `call` to `peer`. Repeats a question about a path while the node is briefly busy.
    pub(crate) async fn ask_node<C: NodeCall>(
        &self,
        peer: &PeerAddr,
        call: C,
        deadline: Instant,
    ) -> Result<C::Answer, ClientError> {
        let Some(peers) = &self.cluster.peers else {
            return Err(ClientError::no_such_node(peer.id));
        };
        let call = CallRequest::new(call, self.cluster.snapshot().view().epoch);
        let is_about_path = matches!(call.request().op, NodeOp::Stat | NodeOp::List);
        let started = clock::now();
        let answered = loop {
            match peers.client.send_call(peer, &call, deadline.into()).await {
                Err(error)
                    if is_about_path
                        && error.kind() == ErrorKind::Busy
                        && peers.client.health(peer).record_refusal()
                        && clock::now() + BUSY_PAUSE < deadline => {}
                answered => break answered.map_err(ClientError::from),
            }
            tokio::time::sleep(jittered(BUSY_PAUSE, rand::random())).await;
        };
        let (answer, head) = answered.inspect_err(|error| {
            if is_about_path {
                let fallback = Fallback::from(error.kind());
                self.cluster.metrics.count_fallback(fallback);
            }
        })?;
        peers.report_epoch(head.epoch);
        if is_about_path {
            (self.cluster.hops).add_metadata(peer.id, started.age(), head.effort);
            peers.client.health(peer).record_answer();
            self.count_answer();
        }
        Ok(answer)
    }
}
