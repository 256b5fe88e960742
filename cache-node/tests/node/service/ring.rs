//! Tests that blocks follow the ring, and are found until they have.

use millpond_cache_node::hand_over::HandOver;
use millpond_proto::pinned_load::{LoadToKeep, LoadsToKeep};
use millpond_proto::wire::manage::{BlockChange, Change, Find};
use millpond_store::Block;
use millpond_test_cluster::Wait;
use tokio::task::coop;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::*;

const BLOCKS: u64 = 40;

/// Nodes with the numbers from 1, of which the first few are members.
struct Cluster {
    world: World,
    nodes: Vec<Node>,
    zones: &'static [&'static str],
    crosses_zones: bool,
    tasks: TaskTracker,
}

impl Cluster {
    /// Starts the nodes. They take turns in `zones`.
    async fn start(
        options: &[(&str, &str)],
        zones: &'static [&'static str],
        crosses_zones: bool,
    ) -> Self {
        let (world, mut nodes) = (World::with_options(BLOCKS, options).await, Vec::new());
        for id in 1..=12 {
            let store = StoreConfig::new(64 << 20, None, None);
            let store = BlockStore::open(store).await.unwrap();
            nodes.push(Node::start_searching(
                &world.ca,
                id,
                &world.mounts,
                store,
                crosses_zones,
            ));
        }
        Self {
            world,
            nodes,
            zones,
            crosses_zones,
            tasks: TaskTracker::new(),
        }
    }

    /// Makes the first `count` nodes the members. The others get no view. Returns the ring.
    fn grow_to(&self, count: usize) -> Arc<Ring> {
        let members = Vec::from_iter(&self.nodes[..count]);
        let mut next = (*view(count as u64 + 1, &members, &self.world.mounts)).clone();
        for (member, zone) in next.members.iter_mut().zip(self.zones.iter().cycle()) {
            member.zone = (*zone).to_owned();
        }
        let (ring, next) = (
            Arc::new(Ring::new(next.epoch, &next.members)),
            Arc::new(next),
        );
        for node in members {
            node.view
                .advance(Arc::clone(&next), Arc::clone(&ring), Instant::now());
        }
        ring
    }

    fn hand_over(&self, rate: u64) {
        for node in &self.nodes {
            let task = HandOver::new(
                Arc::clone(&node.service),
                node.peers.clone(),
                rate,
                self.crosses_zones,
            );
            self.tasks.spawn(task.run(CancellationToken::new()));
        }
    }

    /// Returns the first `count` owners of a block, sorted by their numbers.
    fn owners(&self, ring: &Ring, index: u64, count: usize) -> Vec<NodeId> {
        let mut owners = ring
            .owners(&self.world.block(index), count)
            .as_slice()
            .to_vec();
        owners.sort_unstable();
        owners
    }

    fn holders(&self, index: u64) -> Vec<NodeId> {
        let has_it = |node: &&Node| node.store.locate(&self.world.block(index)) != Tier::None;
        self.nodes
            .iter()
            .filter(has_it)
            .map(|node| node.id)
            .collect()
    }

    fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0 as usize - 1]
    }

    /// Reads each block at its first `count` owners, and waits until they have stored it.
    async fn read_all(&self, ring: &Ring, count: usize) {
        for index in 0..BLOCKS {
            for owner in self.owners(ring, index, count) {
                self.world.read(self.node(owner), index).await.unwrap();
                until(|| self.holders(index).contains(&owner)).await;
            }
        }
    }

    async fn wait_for_copies(&self, ring: &Ring, count: usize) {
        until(|| (0..BLOCKS).all(|index| self.holders(index) == self.owners(ring, index, count)))
            .await;
    }

    fn store_reads(&self) -> u64 {
        self.nodes
            .iter()
            .map(|node| node.metrics.ufs_reads.get())
            .sum()
    }
}

async fn until(is_met: impl Fn() -> bool) {
    let wait = Wait::at_most(PATIENCE / 2).every(Duration::from_millis(2));
    wait.until_async("the blocks of the ring", async || is_met())
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_move_with_their_pins_and_replicas_but_those_without_a_file_stay() {
    for copies in [1, 2] {
        let tier = Cluster::start(&[("cache_profile", "pin")], &[""], true).await;
        for node in &tier.nodes {
            let load = LoadToKeep {
                path: MountPath::root(),
                replicas: copies as u8,
                stamp: 1,
            };
            node.service.pins.replace_loads(LoadsToKeep {
                last_stamp: 1,
                loads: vec![load],
            });
        }
        tier.read_all(&tier.grow_to(3), copies).await;
        let pages = Vec::from_iter((0..20).map(|n| BlockId::new(FileId([7; 16]), n)));
        for page in &pages {
            tier.nodes[0]
                .store
                .insert(*page, Block::new(Bytes::from_static(b"names")))
                .await;
        }
        let (reads, ring) = (tier.store_reads(), tier.grow_to(8));
        tier.hand_over(1 << 30);
        tier.wait_for_copies(&ring, copies).await;
        for index in 0..BLOCKS {
            let is_pinned = |id| tier.node(id).store.is_pinned(&tier.world.block(index));
            assert!(tier.holders(index).into_iter().all(is_pinned));
        }
        assert!(
            pages
                .iter()
                .all(|page| tier.nodes[0].store.locate(page) != Tier::None)
        );
        assert_eq!(tier.store_reads(), reads);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_blocks_are_counted_and_found_after_many_joins_but_lost_ones_are_read_again() {
    let tier = Cluster::start(&[], &[""], true).await;
    tier.read_all(&tier.grow_to(1), 1).await;
    tier.hand_over(1);
    (2..12).for_each(|count| drop(tier.grow_to(count)));
    let ring = tier.grow_to(12);
    let first = &tier.nodes[0];
    until(|| first.metrics.node_stats(&first.store).drain_left > BLOCKS / 2).await;
    let lost = tier.world.block(0);
    let free = Change {
        mount: MountId(0),
        blocks: vec![lost],
        change: BlockChange::Free,
    };
    for node in &tier.nodes {
        first
            .peers
            .call(&node.peer(), free.clone(), PATIENCE)
            .await
            .unwrap();
    }
    // A client's small read gets the block from the cluster, too.
    let peek = NodeRequest {
        op: NodeOp::Peek,
        ..tier.world.request(NodeOp::Read, BLOCKS / 2)
    };
    let owner = tier.node(ring.owner(&peek.block).unwrap());
    tier.world.ask(owner, &peek).await.unwrap();
    tier.read_all(&ring, 1).await;
    assert!(tier.store_reads() <= BLOCKS + 1 && !tier.holders(0).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_handed_everything_over_says_so() {
    let tier = Cluster::start(&[], &[""], true).await;
    tier.read_all(&tier.grow_to(1), 1).await;
    let (ring, first) = (tier.grow_to(2), tier.nodes[0].peer());
    let waiting = async |epoch| {
        let call = Find {
            block: tier.world.block(0),
            epoch,
        };
        let answer = tier.nodes[1].peers.call(&first, call, PATIENCE);
        answer.await.unwrap().1
    };
    assert_eq!(waiting(ring.epoch()).await, None);
    tier.hand_over(1 << 30);
    let settling = async { while waiting(ring.epoch()).await != Some(Vec::new()) {} };
    tokio::time::timeout(PATIENCE, settling).await.unwrap();
    assert!((0..BLOCKS).all(|index| tier.holders(index) == tier.owners(&ring, index, 1)));
    assert_eq!(waiting(Epoch(99)).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zone_fills_from_another_unless_that_is_turned_off() {
    for crosses_zones in [true, false] {
        let tier = Cluster::start(&[], &["a", "b", "c"], crosses_zones).await;
        tier.grow_to(3);
        for node in &tier.nodes[..3] {
            for index in 0..BLOCKS {
                tier.world.read(node, index).await.unwrap();
                until(|| tier.holders(index).contains(&node.id)).await;
            }
        }
        assert_eq!(tier.store_reads() == BLOCKS, crosses_zones);
        // Each zone keeps its copy as it grows.
        let ring = tier.grow_to(6);
        tier.hand_over(1 << 30);
        tier.wait_for_copies(&ring, 3).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scans_of_disks_hold_up_only_the_blocks_of_a_drain_that_they_concern() {
    let world = World::new(40).await;
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::new(ScanGate::default());
    let closed = gate.0.write().await;
    let start_scanning = async |id: u64| {
        let disk = dir.path().join(id.to_string());
        let mut config = StoreConfig::new(64 << 20, Some((disk.clone(), 16 << 20)), None);
        BlockStore::open(config.clone())
            .await
            .unwrap()
            .shutdown()
            .await;
        std::fs::create_dir_all(disk.join("00")).unwrap();
        config.disks[0].faults = Some(Arc::clone(&gate) as Arc<dyn DiskFaults>);
        config.disks[0].read_limit = PATIENCE;
        let store = BlockStore::start(config, u64::MAX).await.unwrap();
        Node::start_searching(&world.ca, id, &world.mounts, store, true)
    };
    let leaves = start_scanning(1).await;
    let scans = start_scanning(2).await;
    let ready = world.node(3).await;
    let all = [&leaves, &scans, &ready];
    world.set_members(2, &[&leaves], &all);
    for index in 0..40 {
        world.read(&leaves, index).await.unwrap();
    }
    let mut drains = (*view(3, &all, &world.mounts)).clone();
    drains.members[0].state = MemberState::Draining;
    let ring = Arc::new(Ring::new(drains.epoch, &drains.members));
    for node in all {
        node.view
            .advance(Arc::new(drains.clone()), Arc::clone(&ring), Instant::now());
    }
    let has_its_blocks = |node: &Node| {
        let blocks = (0..40).map(|index| world.block(index));
        blocks
            .filter(|block| ring.owner(block) == Some(node.id))
            .all(|block| node.store.locate(&block) != Tier::None)
    };
    let drain = Drain {
        service: Arc::clone(&leaves.service),
        peers: leaves.peers.clone(),
        rate: 256 << 20,
    };
    let end_scans = async {
        until(|| has_its_blocks(&ready)).await;
        assert!(!has_its_blocks(&scans));
        drop(closed);
    };
    tokio::join!(drain.run(), end_scans);
    assert!(has_its_blocks(&scans));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pass_keeps_the_replicas_of_a_mount_that_was_added_after_the_ring_changed() {
    let tier = Cluster::start(&[("cache_profile", "pin")], &[""], true).await;
    tier.read_all(&tier.grow_to(2), 1).await;
    let members = Vec::from_iter(&tier.nodes[..4]);
    let without_mount = view(5, &members, &MountTable::default());
    let ring = Arc::new(Ring::new(without_mount.epoch, &without_mount.members));
    let with_mount = Arc::new(ClusterView {
        version: 6,
        mounts: tier.world.mounts.clone(),
        ..(*without_mount).clone()
    });
    let mut passes = Vec::new();
    for node in &members {
        let hand_over = HandOver::new(Arc::clone(&node.service), node.peers.clone(), 1 << 30, true);
        let mut pass = hand_over.run(CancellationToken::new());
        let show = |view| {
            node.view
                .advance(Arc::clone(view), Arc::clone(&ring), Instant::now())
        };
        show(&without_mount);
        // Without a budget, the pass stops before it has looked at any block.
        while coop::has_budget_remaining() {
            coop::consume_budget().await;
        }
        assert!(futures::poll!(&mut pass).is_pending());
        show(&with_mount);
        node.service.pins.replace_loads(LoadsToKeep {
            last_stamp: 1,
            loads: vec![LoadToKeep {
                path: MountPath::root(),
                replicas: 2,
                stamp: 1,
            }],
        });
        passes.push(pass);
    }
    tier.read_all(&ring, 2).await;
    for pass in passes {
        tier.tasks.spawn(pass);
    }
    tier.wait_for_copies(&ring, 2).await;
    for index in 0..BLOCKS {
        let is_pinned = |id| tier.node(id).store.is_pinned(&tier.world.block(index));
        assert!(tier.holders(index).into_iter().all(is_pinned));
    }
}
