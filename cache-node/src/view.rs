//! The cluster view in use: which nodes own a block, and which ones owned it before.

mod misplaced;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

use millpond_proto::overlap::PathAliases;
use millpond_proto::ring::MAX_OWNERS;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::{BlockId, ClusterView, Epoch, MemberState, Mount, MountId, NodeId, Ring};

use self::misplaced::Misplaced;

/// Time after which the previous owners of blocks are no longer asked for them first.
const HAND_OVER: Duration = Duration::from_secs(600);

/// Number of previous rings that are remembered. Nodes often join in bursts, each with a ring of its own.
const PAST_RINGS: usize = 4;

/// Largest number of nodes that are asked for a block before others are searched.
const MAX_HOLDERS: usize = 2;

/// A cluster view with its ring and the previous rings. Immutable: a new view replaces the whole value.
#[derive(Debug, Clone)]
pub struct Placement {
    view: Arc<ClusterView>,
    ring: Arc<Ring>,
    past: VecDeque<PastRing>,
    aliases: PathAliases,
}

/// A previous ring and the time until which its owners are asked.
#[derive(Debug, Clone)]
struct PastRing {
    ring: Arc<Ring>,
    until: Instant,
}

impl Placement {
    /// Creates the placement of the first view. `ring` belongs to the view's epoch.
    pub fn new(view: Arc<ClusterView>, ring: Arc<Ring>) -> Self {
        Self {
            aliases: PathAliases::of(&view.mounts),
            view,
            ring,
            past: VecDeque::new(),
        }
    }

    /// Returns the placement after `view` and its `ring` have replaced the present ones. If the epoch has changed, the
    /// present ring becomes a previous one.
    #[must_use]
    pub fn next(&self, view: Arc<ClusterView>, ring: Arc<Ring>, now: Instant) -> Self {
        let mut past = self.past.clone();
        past.retain(|p| p.until > now);
        // In the same epoch every block keeps its owner.
        if ring.epoch() != self.ring.epoch() && !self.ring.is_empty() {
            past.push_front(PastRing {
                ring: Arc::clone(&self.ring),
                until: now + HAND_OVER,
            });
            past.truncate(PAST_RINGS);
        }
        Self {
            past,
            ..Self::new(view, ring)
        }
    }

    /// Returns the directories that the view's mount table shows under several paths.
    pub(crate) const fn aliases(&self) -> &PathAliases {
        &self.aliases
    }

    /// Returns the cluster view.
    pub fn view(&self) -> &Arc<ClusterView> {
        &self.view
    }

    /// Returns the ring of the view's epoch.
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Returns the view's epoch.
    pub fn epoch(&self) -> Epoch {
        self.view.epoch
    }

    /// Reports whether two nodes are in the same zone. Those without one are, too.
    pub(crate) fn share_zone(&self, one: NodeId, other: NodeId) -> bool {
        let zone = |node| self.view.member(node).map(|member| &member.zone);
        zone(one) == zone(other)
    }

    /// Reports whether `node` is the first of a block's `owners` in its zone.
    pub(crate) fn leads_zone(&self, owners: &[NodeId], node: NodeId) -> bool {
        owners.iter().find(|owner| self.share_zone(**owner, node)) == Some(&node)
    }

    /// Returns the last few previous rings.
    pub(crate) fn past_rings(&self) -> impl Iterator<Item = &Ring> {
        self.past.iter().map(|past| &*past.ring)
    }

    /// Reports whether the ring has changed so lately that previous owners are still asked first.
    pub(crate) fn has_changed_lately(&self, now: Instant) -> bool {
        self.past.iter().any(|past| past.until > now)
    }

    /// Returns at most two nodes other than `me` that may hold `block`: its present owner first, then its
    /// previous owners. One that no longer answers is replaced by the next in its ring, which may have a replica.
    pub fn holders(&self, block: &BlockId, me: NodeId, now: Instant) -> Vec<NodeId> {
        let current = std::iter::once(&self.ring);
        let past = self.past.iter().filter(|p| p.until > now).map(|p| &p.ring);
        let mut holders = Vec::new();
        for ring in current.chain(past) {
            let Some(owner) = self.first_serving(ring, block) else {
                continue;
            };
            if owner != me && !holders.contains(&owner) {
                holders.push(owner);
            }
            if holders.len() == MAX_HOLDERS {
                break;
            }
        }
        holders
    }

    /// Returns the first owner of `block` in `ring` that still serves blocks.
    fn first_serving(&self, ring: &Ring, block: &BlockId) -> Option<NodeId> {
        let serves = |node: &NodeId| serves_blocks(&self.view, *node);
        ring.owner(block).filter(serves).or_else(|| {
            let owners = ring.owners(block, MAX_OWNERS);
            owners.as_slice().iter().copied().find(serves)
        })
    }
}

/// Reports whether `node` answers requests in this view. A draining node still does, though it owns no blocks.
pub(crate) fn answers_requests(view: &ClusterView, node: NodeId) -> bool {
    let state = view.member(node).map(|member| member.state);
    matches!(state, Some(MemberState::Active | MemberState::Draining))
}

/// Reports whether `node` sends heartbeats, but waits for its share. That takes minutes if it has
/// died repeatedly.
pub(crate) fn is_joining(view: &ClusterView, node: NodeId) -> bool {
    view.member(node)
        .is_some_and(|member| member.state == MemberState::Joining)
}

/// Reports whether `node` is asked for the blocks that it has, before the store is.
pub(crate) fn serves_blocks(view: &ClusterView, node: NodeId) -> bool {
    answers_requests(view, node) || is_joining(view, node)
}

/// The placement in use, which all parts of the node share.
#[derive(Debug)]
pub struct CurrentView {
    placement: watch::Sender<Arc<Placement>>,
    /// The blocks that have not followed it yet.
    pub(crate) misplaced: Misplaced,
}

impl CurrentView {
    /// Reports whether `mount` has write-back.
    pub(crate) fn writes_back(&self, mount: MountId) -> bool {
        let placement = self.load();
        let mount = placement.view().mounts.by_id(mount);
        mount.and_then(millpond_write_back::log_of).is_some()
    }

    /// Starts with `view` and its ring.
    pub fn new(view: Arc<ClusterView>, ring: Arc<Ring>) -> Self {
        Self {
            placement: watch::Sender::new(Arc::new(Placement::new(view, ring))),
            misplaced: Misplaced::default(),
        }
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        self.placement.borrow().view.cluster.timeouts()
    }

    /// Returns the present placement.
    pub fn load(&self) -> Arc<Placement> {
        Arc::clone(&self.placement.borrow())
    }

    /// Replaces the placement if `view` is newer than the present one. Reports whether it was.
    pub fn advance(&self, view: Arc<ClusterView>, ring: Arc<Ring>, now: Instant) -> bool {
        self.placement.send_if_modified(|present| {
            // Coordinators that have lost changes may use a version again.
            let newer = view.version >= present.view().version && view != *present.view();
            if newer {
                *present = Arc::new(present.next(view, ring, now));
            }
            newer
        })
    }

    /// Returns the mount with this id. If this node does not know it, waits for it at most for `patience`, because a
    /// client may know a new mount before this node does. Returns `None` if it does not appear.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn mount(&self, id: MountId, patience: Duration) -> Option<Mount> {
        self.wait_for(patience, |placement| {
            placement.view().mounts.by_id(id).cloned()
        })
        .await
    }

    /// Calls `find` with the present placement and with each later one, until it returns `Some`. Returns `None` if that
    /// does not happen within `patience`.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn wait_for<T>(
        &self,
        patience: Duration,
        find: impl Fn(&Placement) -> Option<T>,
    ) -> Option<T> {
        if let Some(found) = find(&self.placement.borrow()) {
            return Some(found);
        }
        let mut changes = self.placement.subscribe();
        let appeared = changes.wait_for(|placement| find(placement).is_some());
        let placement = timeout(patience, appeared).await.ok()?.ok()?;
        find(&placement)
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::{BlockSize, ClusterId, FileId, Member, MountTable};

    use super::*;

    /// Returns a view whose epoch equals its version, with nodes of these numbers and states, and its ring.
    fn view(version: u64, nodes: &[(u64, MemberState)]) -> (Arc<ClusterView>, Arc<Ring>) {
        let member = |&(id, state): &(u64, MemberState)| Member {
            id: NodeId(id),
            addr: format!("10.0.0.{id}:7100"),
            admin: String::new(),
            zone: String::new(),
            weight: 100,
            capacity: 0,
            state,
            incarnation: 1,
        };
        let view = ClusterView {
            cluster: ClusterId([1; 16]),
            version,
            epoch: Epoch(version),
            block_size: BlockSize::DEFAULT,
            members: nodes.iter().map(member).collect(),
            mounts: MountTable::default(),
            revoked: Vec::new(),
        };
        let ring = Ring::new(view.epoch, &view.members);
        (Arc::new(view), Arc::new(ring))
    }

    fn first(view: (Arc<ClusterView>, Arc<Ring>)) -> Placement {
        Placement::new(view.0, view.1)
    }

    fn next(from: &Placement, view: (Arc<ClusterView>, Arc<Ring>), now: Instant) -> Placement {
        from.next(view.0, view.1, now)
    }

    fn advance(current: &CurrentView, view: (Arc<ClusterView>, Arc<Ring>)) -> bool {
        current.advance(view.0, view.1, Instant::now())
    }

    fn block(n: u64) -> BlockId {
        BlockId::new(FileId([n as u8; 16]), n)
    }

    const ACTIVE: MemberState = MemberState::Active;

    #[test]
    fn a_new_owner_asks_the_previous_one() {
        let now = Instant::now();
        let one = first(view(1, &[(1, ACTIVE)]));
        let two = next(&one, view(2, &[(1, ACTIVE), (2, ACTIVE)]), now);
        let moved = (0..100)
            .map(block)
            .find(|b| two.ring.owner(b) == Some(NodeId(2)));
        let moved = moved.unwrap();
        assert_eq!(two.holders(&moved, NodeId(2), now), [NodeId(1)]);
        let later = now + HAND_OVER;
        assert!(two.holders(&moved, NodeId(2), later).is_empty());
    }

    #[test]
    fn an_owner_from_the_start_asks_nobody() {
        let now = Instant::now();
        let one = first(view(1, &[(1, ACTIVE), (2, ACTIVE)]));
        for n in 0..20 {
            let owner = one.ring.owner(&block(n)).unwrap();
            assert!(one.holders(&block(n), owner, now).is_empty());
        }
    }

    #[test]
    fn a_node_that_does_not_own_a_block_asks_its_owner() {
        let now = Instant::now();
        let one = first(view(1, &[(1, ACTIVE), (2, ACTIVE)]));
        let owner = one.ring.owner(&block(7)).unwrap();
        let other = NodeId(3 - owner.0);
        assert_eq!(one.holders(&block(7), other, now), [owner]);
    }

    #[test]
    fn dead_and_departed_nodes_are_not_asked() {
        let now = Instant::now();
        for state in [MemberState::Dead, MemberState::Left] {
            let one = first(view(1, &[(1, ACTIVE), (2, ACTIVE)]));
            let two = next(&one, view(2, &[(1, state), (2, ACTIVE)]), now);
            for n in 0..20 {
                assert!(two.holders(&block(n), NodeId(2), now).is_empty());
            }
        }
        let one = first(view(1, &[(1, ACTIVE), (2, ACTIVE)]));
        let drains = [(1, MemberState::Draining), (2, ACTIVE)];
        let two = next(&one, view(2, &drains), now);
        let moved = (0..100)
            .map(block)
            .find(|b| one.ring.owner(b) == Some(NodeId(1)));
        assert_eq!(two.holders(&moved.unwrap(), NodeId(2), now), [NodeId(1)]);
    }

    #[test]
    fn the_next_owner_is_asked_in_place_of_a_dead_one() {
        let now = Instant::now();
        let (dead, new) = (NodeId(1), NodeId(4));
        let mut nodes = vec![(1, ACTIVE), (2, ACTIVE), (3, ACTIVE)];
        let before = first(view(1, &nodes));
        nodes[0].1 = MemberState::Dead;
        let without = next(&before, view(2, &nodes), now);
        // The node that follows the dead one is the new owner, and has nobody to ask.
        for block in (0..100).map(block) {
            let owner = without.ring.owner(&block).unwrap();
            assert!(without.holders(&block, owner, now).is_empty());
        }

        nodes.push((4, ACTIVE));
        let replaced = next(&before, view(2, &nodes), now);
        let has_moved = |block: &BlockId| {
            before.ring.owner(block) == Some(dead) && replaced.ring.owner(block) == Some(new)
        };
        let moved = (0..100).map(block).find(has_moved).unwrap();
        let replica = before.ring.owners(&moved, 2).as_slice()[1];
        assert_eq!(replaced.holders(&moved, new, now), [replica]);
    }

    #[test]
    fn only_newer_views_replace_the_present_one() {
        let current = {
            let (view, ring) = view(5, &[(1, ACTIVE)]);
            CurrentView::new(view, ring)
        };
        assert!(!advance(&current, view(4, &[])));
        assert!(!advance(&current, view(5, &[(1, ACTIVE)])));
        assert!(advance(&current, view(5, &[])), "a version is used again");
        assert!(advance(&current, view(6, &[(1, ACTIVE), (2, ACTIVE)])));
        assert_eq!(current.load().epoch(), Epoch(6));
    }

    #[tokio::test]
    async fn an_unknown_mount_is_waited_for() {
        let current = {
            let (view, ring) = view(1, &[]);
            CurrentView::new(view, ring)
        };
        assert_eq!(
            current.mount(MountId(0), Duration::from_millis(5)).await,
            None
        );
        let (empty, ring) = view(2, &[]);
        let mut with_mount = (*empty).clone();
        with_mount.mounts = MountTable::standalone("memory:///x".into(), [].into());
        let waiting = current.mount(MountId(0), Duration::from_secs(60));
        let advancing = async { advance(&current, (Arc::new(with_mount), ring)) };
        let (mount, advanced) = tokio::join!(waiting, advancing);
        assert!(advanced && mount.is_some());
    }
}
