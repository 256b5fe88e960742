//! The way of a process to the logs and the nodes, and the choice of nodes for a file.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use millpond_net::block_client::{BlockClient, VerifiedData};
use millpond_net::control::{Routing, ViewWatch};
use millpond_proto::wire::call::Reserved;
use millpond_proto::wire::manage::{Rename, RenamedFile};
use millpond_proto::{ErrorKind, Member, MemberState, Mount, MountId, NodeId, compiled_once};
use millpond_write_log::Expected;
use millpond_write_log::Layout;
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::ambient;
use crate::failure::{Failure, Result};
use crate::links::{LeaderLink, NodeLink};
use crate::shards::{Label, ShardId};
use crate::sighting::Sighting;
use crate::{LogCopy, WriteBackNode};

/// Time for which a node that could not store a shard is chosen last.
const AVOID_TIME: Duration = Duration::from_secs(30);

/// The coordinators and nodes of a cluster, as write-back uses them.
#[derive(Debug)]
pub struct Cluster {
    pub(crate) leader: Arc<dyn LeaderLink>,
    pub(crate) nodes: Box<dyn NodeLink>,
    pub(crate) views: watch::Receiver<Option<Arc<Routing>>>,
    logs: Mutex<HashMap<MountId, Arc<LogCopy>>>,
    /// The node of this process, which is called without the network.
    pub(crate) own_node: OnceLock<(NodeId, Weak<WriteBackNode>)>,
    /// The time at which each node last refused a shard, as when it is full.
    refusals: Mutex<HashMap<NodeId, Instant>>,
    tasks: TaskTracker,
}

/// A call to a node about one mount. New variants go to the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum NodeCall {
    /// Stores the call's data as the piece in this slot.
    Write(ShardId, u64),
    /// Syncs a shard and ends its writing, if its pieces add up to this digest.
    Seal(ShardId, Label, u64),
    /// Answered with the piece in this slot.
    Read(ShardId, u64),
    /// Says that the writer of an unsealed shard lives.
    Touch(ShardId),
    /// Deletes an unsealed shard.
    Abort(ShardId),
    /// Answered with the entries of a directory in its last listing, or only with the named one:
    /// `Option<Vec<UfsEntry>>`, which is `None` if the directory does not exist.
    LastListing(String, Option<String>),
    /// The number of a deleted call.
    Changed(Reserved),
    /// Stores the call's data as the only piece of a shard, and seals that.
    Put(ShardId, Label),
    /// Answered with a `bool`: true if the node's store has this mark.
    HasMark(u64),
    /// Tells an answer of the store. If the node's last listing differs, all nodes renew theirs.
    Seen(Sighting),
    /// Says that the last listing of this directory is outdated.
    Outdated(String),
}

impl Cluster {
    /// Returns the cluster whose views `watch` follows.
    pub fn new(watch: &ViewWatch, nodes: BlockClient) -> Arc<Self> {
        let leader = Arc::new(watch.control().clone());
        Self::with_links(watch.subscribe(), leader, Box::new(nodes))
    }

    pub(crate) fn with_links(
        views: watch::Receiver<Option<Arc<Routing>>>,
        leader: Arc<dyn LeaderLink>,
        nodes: Box<dyn NodeLink>,
    ) -> Arc<Self> {
        Arc::new(Self {
            leader,
            nodes,
            views,
            logs: Mutex::default(),
            own_node: OnceLock::new(),
            refusals: Mutex::default(),
            tasks: TaskTracker::new(),
        })
    }

    /// Returns this process's copy of the log of `mount`.
    pub(crate) fn log(&self, mount: MountId) -> Arc<LogCopy> {
        let new = || Arc::new(LogCopy::with_link(Arc::clone(&self.leader), mount));
        Arc::clone(self.logs.lock().entry(mount).or_insert_with(new))
    }

    /// Returns the stored files that the log of `mount` renames to the path `to` or below it.
    pub fn logged_renames(&self, mount: MountId, to: &str) -> Vec<Rename> {
        self.log(mount).read(|log| {
            let last = log.latest(to).map(|record| record.commit);
            let records = log.records().filter(|record| Some(record.commit) == last);
            let renames = records.filter_map(|record| {
                let content = record.content()?;
                let source = content.source.as_ref().filter(|source| source.is_moved)?;
                let Expected::Version(old) = &source.version else {
                    return None;
                };
                Some(Rename {
                    from: source.path.clone(),
                    to: record.path.clone(),
                    file: Some(RenamedFile {
                        size: content.size,
                        old: old.clone(),
                        new: Some(content.id.version()),
                    }),
                })
            });
            renames.collect()
        })
    }

    /// Runs `task` until the returned handle is dropped.
    pub(crate) fn spawn(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(self.tasks.spawn(task))
    }

    pub(crate) fn routing(&self) -> Option<Arc<Routing>> {
        self.views.borrow().clone()
    }

    pub(crate) fn me(&self) -> Option<NodeId> {
        self.own_node.get().map(|(me, _)| *me)
    }

    fn state_of(&self, node: NodeId) -> Option<MemberState> {
        Some(self.routing()?.view.member(node)?.state)
    }

    pub(crate) fn is_running(&self, node: NodeId) -> bool {
        !matches!(
            self.state_of(node),
            None | Some(MemberState::Dead | MemberState::Left)
        )
    }

    /// Reports whether `node` is neither gone nor about to leave.
    pub(crate) fn may_keep_shards(&self, node: NodeId) -> bool {
        matches!(
            self.state_of(node),
            Some(MemberState::Active | MemberState::Joining)
        )
    }

    /// Returns the running nodes, in the same order in every process.
    pub(crate) fn running_nodes(&self) -> Vec<NodeId> {
        let routing = self.routing();
        let members = routing.iter().flat_map(|routing| &routing.view.members);
        members
            .map(|member| member.id)
            .filter(|node| self.is_running(*node))
            .collect()
    }

    /// Chooses up to `count` nodes for further shards of a file that has some on `holders`.
    pub(crate) fn choose_nodes(&self, holders: &[NodeId], count: usize) -> Vec<NodeId> {
        let Some(routing) = self.routing() else {
            return Vec::new();
        };
        let (taken, mut free): (Vec<_>, Vec<_>) = routing
            .view
            .serving()
            .partition(|it| holders.contains(&it.id));
        ambient::with_rng(|rng| free.shuffle(rng));
        let mut refusals = self.refusals.lock();
        refusals.retain(|_, at| at.elapsed() < AVOID_TIME);
        spread(taken, free, count, |node| {
            refusals.contains_key(&node) || self.nodes.is_down(node)
        })
    }

    /// Has `node` chosen last for a while.
    pub(crate) fn avoid(&self, node: NodeId) {
        self.refusals.lock().insert(node, Instant::now());
    }

    /// Reports whether `node` is running, and its last call has not failed.
    pub(crate) fn answers(&self, node: NodeId) -> bool {
        self.is_running(node) && !self.nodes.is_down(node)
    }

    /// Sends `call` to `node`, with `data` if there is any, and returns the answer.
    #[compiled_once]
    pub(crate) async fn call(
        &self,
        node: NodeId,
        mount: MountId,
        call: NodeCall,
        data: Option<&VerifiedData>,
    ) -> Result<Bytes> {
        if let Some((me, own)) = self.own_node.get()
            && *me == node
            && let Some(own) = own.upgrade()
        {
            return own.carry_out(mount, call, data.cloned()).await;
        }
        let routing = self.routing().filter(|_| self.is_running(node));
        let peer = routing.and_then(|routing| Some((routing.peer(node)?, routing.view.epoch)));
        let (peer, epoch) = peer.ok_or_else(|| {
            Failure::new(ErrorKind::Unavailable, format!("{node} is not running"))
        })?;
        self.nodes.call(&peer, epoch, mount, call, data).await
    }
}

/// Returns the id of `mount` if it uses write-back. Such a mount shares its open store with no other.
pub fn log_of(mount: &Mount) -> Option<MountId> {
    Layout::from_options(&mount.options).ok()?.map(|_| mount.id)
}

/// Takes up to `count` nodes from `free`, so that as few as possible share a host or a zone with
/// each other and with `taken`. Nodes that have just failed come last.
fn spread<'a>(
    mut taken: Vec<&'a Member>,
    mut free: Vec<&'a Member>,
    count: usize,
    is_down: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let host = |member: &'a Member| member.addr.rsplit_once(':').map(|(host, _)| host);
    let next = || {
        let (best, _) = free.iter().enumerate().min_by_key(|(_, node)| {
            let on_host = taken
                .iter()
                .filter(|other| host(other) == host(node))
                .count();
            (
                is_down(node.id),
                on_host,
                taken.iter().filter(|other| other.zone == node.zone).count(),
            )
        })?;
        let node = free.swap_remove(best);
        taken.push(node);
        Some(node.id)
    };
    std::iter::from_fn(next).take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases work together, so the bytes of a line must never change.
    #[test]
    fn calls_keep_their_bytes() {
        use millpond_proto::wire::query::{decode, encode};
        for line in include_str!("calls.tsv").lines() {
            let (hex, value) = line.split_once('\t').unwrap();
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
            let call: NodeCall = decode(&bytes).unwrap();
            assert_eq!(format!("{call:?}"), value);
            assert_eq!(encode(&call).unwrap(), bytes);
        }
    }

    #[test]
    fn shards_go_to_other_hosts_and_zones_first() {
        let places = [
            ("a", "east"),
            ("a", "east"),
            ("b", "east"),
            ("c", "west"),
            ("d", "north"),
        ];
        let members: Vec<_> = (1..)
            .zip(places)
            .map(|(id, (host, zone))| Member {
                id: NodeId(id),
                addr: format!("{host}:{id}"),
                admin: String::new(),
                zone: zone.to_owned(),
                weight: 100,
                capacity: 0,
                state: MemberState::Active,
                incarnation: 1,
            })
            .collect();
        let chosen = spread(
            vec![&members[0]],
            members[1..].iter().collect(),
            9,
            |node| node.0 == 5,
        );
        assert_eq!(chosen, [4, 3, 2, 5].map(NodeId));
    }
}
