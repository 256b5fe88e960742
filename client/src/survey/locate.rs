//! Asks nodes which blocks they have, many in each request.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millpond_proto::wire::frame::Tier;
use millpond_proto::wire::manage::{Locate, Presence};
use millpond_proto::{BlockId, NodeId, Ring};

/// A node and its copies, each with the position of its block; `None` if the node did not answer.
pub(super) type NodeCopies = (NodeId, Option<Vec<(usize, Presence)>>);

/// Returns the first `count` owners of `blocks`, each with the positions of its blocks.
pub fn positions_by_owner(
    ring: &Ring,
    blocks: &[BlockId],
    count: usize,
) -> BTreeMap<NodeId, Vec<usize>> {
    let mut owners: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (at, block) in blocks.iter().enumerate() {
        for node in ring.owners(block, count).as_slice() {
            owners.entry(*node).or_default().push(at);
        }
    }
    owners
}

/// Returns one call for each node of `asked`, about the `blocks` at its positions. `send` makes it.
pub fn locate_copies<'a, F: Future<Output = Option<Vec<Presence>>> + Send + 'a>(
    blocks: &[BlockId],
    asked: BTreeMap<NodeId, Vec<usize>>,
    send: impl Fn(NodeId, Locate) -> F,
) -> Vec<BoxFuture<'a, NodeCopies>> {
    let locate = |(node, positions): (NodeId, Vec<usize>)| {
        let call = Locate {
            blocks: positions.iter().map(|at| blocks[*at]).collect(),
        };
        let copies = move |found: Vec<Presence>| {
            let found = positions.into_iter().zip(found);
            found.filter(|(_, here)| here.tier != Tier::None).collect()
        };
        send(node, call)
            .map(move |found| (node, found.map(copies)))
            .boxed()
    };
    asked.into_iter().map(locate).collect()
}
