//! Tells the metadata cache again and again that this node runs and is part of the cluster.

use std::convert::Infallible;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rand::seq::IteratorRandom as _;
use tokio::time::{Instant, sleep};

use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_net::control::ViewWatch;
use millpond_net::roster::{Roster, RosterQuestion};
use millpond_proto::Epoch;

use crate::server::NodeService;

/// Pause between two checks.
const INTERVAL: Duration = Duration::from_millis(250);

/// Most other nodes that are asked while no coordinator is connected.
const WITNESSES: usize = 3;

/// Longest wait for their answers.
const WITNESS_PATIENCE: Duration = Duration::from_secs(1);

/// Reports the node's presence for as long as it reaches a coordinator or another node. Also sweeps its metadata.
pub(super) async fn report(
    service: &NodeService,
    watch: &ViewWatch,
    peers: &BlockClient,
) -> Infallible {
    loop {
        if watch.is_live() || has_company(service, peers).await {
            service.metadata.record_presence();
        }
        service.metadata.sweep();
        sleep(INTERVAL).await;
    }
}

/// Reports whether another node answers, or there is none. Otherwise this one may be cut off together with its clients.
async fn has_company(service: &NodeService, peers: &BlockClient) -> bool {
    let placement = service.view.load();
    let others = placement
        .view()
        .serving()
        .filter(|member| member.id != service.me);
    let witnesses = others.sample(&mut rand::rng(), WITNESSES);
    let epoch = placement.epoch();
    let deadline = Instant::now() + WITNESS_PATIENCE;
    let answers: FuturesUnordered<_> = witnesses
        .into_iter()
        .map(PeerAddr::from)
        .map(|peer| async move {
            let answer = RosterQuestion::Present
                .ask(peers, &peer, epoch, deadline)
                .await;
            // The coordinators may have declared this node dead, and then no writer tells it anything.
            let is_dropped = |(theirs, roster): (Epoch, Roster)| {
                theirs > epoch && roster.iter().all(|((id, _), _)| *id != service.me)
            };
            answer.is_ok_and(|answer| !is_dropped(answer))
        })
        .collect();
    answers.is_empty() || answers.any(std::future::ready).await
}
