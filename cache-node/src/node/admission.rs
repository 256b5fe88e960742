//! Lets a node answer for metadata only while all writers tell it of their changes.
//!
//! A writer may not have the view in which this node enters service. But it learns of that view from
//! any node that confirms its next change. So this node waits until some older nodes have the view,
//! and the changes that were begun before have ended or were announced again.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_net::roster::RosterQuestion;
use millpond_proto::PathChange;
use tokio::time::Instant;

use crate::server::NodeService;
use crate::view::Placement;

/// Most nodes that are asked. One that all writers know is enough, but some may be dead.
const WITNESSES: usize = 3;

/// Admits the node each time that it enters service, until it leaves it. Never ends.
pub(super) async fn follow(service: Arc<NodeService>, peers: BlockClient) {
    let metadata = &service.metadata;
    let mut has_left_while_absent = false;
    loop {
        wait_for_service(&service, true).await;
        ask_witnesses(&service, &peers).await;
        // Such a node catches up with all changes since its absence began.
        if !has_left_while_absent {
            metadata.forget(&PathChange::everything());
        }
        metadata.set_admitted(true);
        wait_for_service(&service, false).await;
        metadata.set_admitted(false);
        has_left_while_absent = metadata.may_miss_changes();
    }
}

/// Waits until the view shows that this node `serves`, or does not.
async fn wait_for_service(service: &NodeService, serves: bool) {
    let has_come = |placement: &Placement| {
        let me = placement.view().member(service.me);
        (me.is_some_and(|me| me.state.serves()) == serves).then_some(())
    };
    service.view.wait_for(Duration::MAX, has_come).await;
}

/// Waits until the oldest other nodes have settled in the present epoch, or have failed.
async fn ask_witnesses(service: &NodeService, peers: &BlockClient) {
    let placement = service.view.load();
    let others = placement.view().serving().filter(|it| it.id != service.me);
    let witnesses: Vec<_> = others.take(WITNESSES).map(PeerAddr::from).collect();
    let deadline = Instant::now() + service.view.timeouts().pending();
    join_all(
        witnesses
            .iter()
            .map(|it| RosterQuestion::Settled.ask(peers, it, placement.epoch(), deadline)),
    )
    .await;
}
