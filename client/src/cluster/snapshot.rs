//! One view of the cluster, with the hash ring and the opened stores that belong to it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use millpond_net::block_client::PeerAddr;
use millpond_net::control::Routing;
use millpond_proto::credentials::is_nodes_only;
use millpond_proto::hedge::HedgeLimit;
use millpond_proto::overlap::PathAliases;
use millpond_proto::profile::{caches_writes, copies_on_link, prefetches_models};
use millpond_proto::sizing::Limits;
use millpond_proto::{BlockId, BlockSize, ClusterId, ClusterView, Epoch, StoreKind};
use millpond_proto::{MetadataOptions, MetadataTrust, Mount, MountId, MountTable, NodeId};
use millpond_stack::{ClusterFiles, Role};
use millpond_ufs::ahead_gate::AheadGate;
use millpond_ufs::remote::RemoteUfs;
use millpond_ufs::window::TransferWindow;
use millpond_ufs::{Ufs, UfsContext, UfsError};
use millpond_write_back::log_of;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::cluster::ClusterService;
use crate::cluster::pace::Pace;
use crate::cluster::same_directory::DirectoryProof;
use crate::cluster::through_nodes::ThroughNodes;

/// Owners of a block that are asked before the store.
// Most blocks have a single copy, at the first owner. The second one only takes its place when it cannot be reached.
pub(crate) const OWNERS: usize = 2;

/// The factor by which uploads widen in a round trip, and by which they may slow each other.
const UPLOAD_SLOWDOWN: u32 = 12;

/// Reports whether `mount` is a formatted volume.
pub(crate) fn is_volume(mount: &Mount) -> bool {
    StoreKind::of(&mount.ufs) == StoreKind::Volume
}

/// A view and everything derived from it. Immutable: a later view replaces the whole snapshot.
#[derive(Debug, Clone)]
pub(crate) struct Snapshot {
    routing: Arc<Routing>,
    /// Counts the changes of the mount table that this client saw.
    pub(crate) generation: u64,
    /// True if any mount is a formatted volume.
    pub(crate) has_volume: bool,
    pub(crate) aliases: Arc<PathAliases>,
    stores: Arc<BTreeMap<MountId, Arc<LazyStore>>>,
    metadata: Arc<BTreeMap<MountId, MetadataOptions>>,
}

impl Snapshot {
    /// Returns the snapshot for the first view of a client.
    pub(crate) fn first(routing: Arc<Routing>) -> Self {
        Self::with_new_mounts(routing, 1, &BTreeMap::new())
    }

    /// Returns the snapshot for a later view. It shares the stores whose mounts did not change.
    pub(crate) fn next(&self, routing: Arc<Routing>) -> Self {
        // Most changes of the view concern only nodes.
        if routing.view.mounts == self.view().mounts {
            return Self {
                routing,
                ..self.clone()
            };
        }
        Self::with_new_mounts(routing, self.generation + 1, &self.stores)
    }

    fn with_new_mounts(
        routing: Arc<Routing>,
        generation: u64,
        before: &BTreeMap<MountId, Arc<LazyStore>>,
    ) -> Self {
        let mounts = &routing.view.mounts;
        let has_volume = mounts.iter().any(is_volume);
        Self {
            generation,
            has_volume,
            aliases: Arc::new(PathAliases::of(&routing.view.mounts)),
            stores: Arc::new(stores(mounts, before)),
            metadata: Arc::new(metadata_options(mounts)),
            routing,
        }
    }

    /// Returns the snapshot of a standalone client: one mount at `/`, no nodes.
    pub(crate) fn standalone(
        uri: &str,
        options: BTreeMap<String, String>,
        block_size: BlockSize,
    ) -> Self {
        Self::first(Arc::new(Routing::first(ClusterView {
            cluster: ClusterId([0; 16]),
            version: 0,
            epoch: Epoch(0),
            block_size,
            members: Vec::new(),
            mounts: MountTable::standalone(uri.to_owned(), options),
            revoked: Vec::new(),
        })))
    }

    /// Returns the view with its ring.
    pub(crate) fn routing(&self) -> &Routing {
        &self.routing
    }

    /// Returns the view.
    pub(crate) fn view(&self) -> &Arc<ClusterView> {
        &self.routing.view
    }

    /// Reports whether no node is in service.
    pub(crate) fn has_no_nodes(&self) -> bool {
        self.routing.ring.is_empty()
    }

    /// Returns the store behind `mount`, opened or not; `None` if the view has no such mount.
    pub(crate) fn store(&self, mount: MountId) -> Option<Arc<LazyStore>> {
        self.stores.get(&mount).map(Arc::clone)
    }

    /// Returns how long metadata of `mount` is believed; `default` where the mount does not set it.
    pub(crate) fn trust(&self, mount: MountId, default: MetadataTrust) -> MetadataTrust {
        match self.metadata.get(&mount) {
            Some(options) => options.or_default(default),
            None => default,
        }
    }

    /// Returns how long expired metadata of `mount` serves while its store is down.
    pub(crate) fn stale_if_error(&self, mount: MountId) -> Duration {
        let set = self
            .metadata
            .get(&mount)
            .and_then(|options| options.stale_if_error);
        set.unwrap_or_default()
    }

    /// Reports whether a link in `mount` may be a copy.
    pub(crate) fn copies_on_link(&self, mount: MountId) -> bool {
        let mount = self.view().mounts.by_id(mount);
        mount.is_some_and(|mount| copies_on_link(&mount.options).unwrap_or_default())
    }

    /// Reports whether a model in `mount` is fetched whole once its tensors are read.
    pub(crate) fn prefetches_models(&self, mount: MountId) -> bool {
        let mount = self.view().mounts.by_id(mount);
        mount.is_some_and(|mount| prefetches_models(&mount.options).unwrap_or_default())
    }

    /// Reports whether files written to `mount` are also put into the cache nodes.
    pub(crate) fn caches_writes(&self, mount: MountId) -> bool {
        let mount = self.view().mounts.by_id(mount);
        // The coordinator rejects mounts with an invalid value.
        mount.is_some_and(|mount| caches_writes(&mount.options).unwrap_or_default())
    }

    /// Returns how much of `mount` may be read from its store in place of slow nodes.
    pub(crate) fn hedge_limit(&self, mount: MountId) -> HedgeLimit {
        let mount = self.view().mounts.by_id(mount);
        let limit = mount.and_then(|mount| HedgeLimit::from_options(&mount.options).ok());
        limit.unwrap_or_default()
    }

    /// Returns the first `most` owners of `block`, in ring order.
    pub(crate) fn owners(&self, block: &BlockId, most: usize) -> Vec<PeerAddr> {
        let owners = self.routing.ring.owners(block, most);
        let peers = owners.as_slice().iter().filter_map(|id| self.peer(*id));
        peers.collect()
    }

    /// Returns the address of the member `id`.
    pub(crate) fn peer(&self, id: NodeId) -> Option<PeerAddr> {
        self.routing.peer(id)
    }
}

/// Returns the metadata options of each mount.
fn metadata_options(mounts: &MountTable) -> BTreeMap<MountId, MetadataOptions> {
    // The coordinator rejects invalid options. Those of a later release, which this client cannot read, count as not
    // set.
    let options = |mount: &Mount| MetadataOptions::from_options(&mount.options).unwrap_or_default();
    let mounts = mounts.iter();
    mounts.map(|mount| (mount.id, options(mount))).collect()
}

/// Returns the store of each mount. Stores in `before` with the same URI and options are reused.
fn stores(
    mounts: &MountTable,
    before: &BTreeMap<MountId, Arc<LazyStore>>,
) -> BTreeMap<MountId, Arc<LazyStore>> {
    let mut stores: BTreeMap<MountId, Arc<LazyStore>> = BTreeMap::new();
    for mount in mounts.iter() {
        let same = |store: &&Arc<LazyStore>| store.matches_mount(mount);
        let known = before
            .get(&mount.id)
            .filter(same)
            .or_else(|| before.values().find(same))
            .or_else(|| stores.values().find(same));
        let store = known.map_or_else(|| Arc::new(LazyStore::new(mount)), Arc::clone);
        stores.insert(mount.id, store);
    }
    stores
}

/// A store that is opened on its first use. Mounts with the same URI and options share one, also across views.
pub(crate) struct LazyStore {
    uri: String,
    options: BTreeMap<String, String>,
    /// The mount by which the nodes know this store, if the client reaches it only through them.
    reached_through: Option<MountId>,
    /// The mount whose write-back log lies over this store.
    pub(crate) log: Option<MountId>,
    opened: OnceCell<Arc<dyn Ufs>>,
    /// The measured speed of the store.
    pub(crate) pace: Arc<Mutex<Pace>>,
    pub(crate) ahead_gate: Arc<AheadGate>,
    upload_window: OnceLock<Arc<TransferWindow>>,
    pub(super) directory_proof: DirectoryProof,
}

impl LazyStore {
    /// Returns the store of `mount`, not opened yet.
    fn new(mount: &Mount) -> Self {
        Self {
            uri: mount.ufs.clone(),
            options: MetadataOptions::store_options(&mount.ufs, &mount.options),
            reached_through: nodes_only_mount(mount),
            log: log_of(mount),
            opened: OnceCell::new(),
            pace: Arc::default(),
            ahead_gate: Arc::default(),
            upload_window: OnceLock::new(),
            directory_proof: DirectoryProof::default(),
        }
    }

    /// Returns the window, in MiB, of the parts that a client with `memory` sends to this store.
    pub(crate) fn upload_window(&self, memory: u64) -> Arc<TransferWindow> {
        Arc::clone(self.upload_window.get_or_init(|| {
            let is_set = |name: &str| {
                self.options
                    .get(name)
                    .is_some_and(|value| value != "none" && value != "unlimited")
            };
            // All other stores make copies of a part, which the memory limit does not count.
            let is_plain = StoreKind::of(&self.uri) == StoreKind::Other
                && self.reached_through.or(self.log).is_none()
                && !is_set("encryption")
                && !is_set("compression");
            // With these, readers would wait behind the further parts.
            let is_limited = ["ufs_bandwidth", "ufs_requests"].into_iter().any(is_set)
                || (self.options.get("concurrency"))
                    .is_some_and(|it| it.parse().is_ok_and(|n: u32| n < Limits::SMALL.requests));
            let widest = if is_plain && !is_limited {
                Limits::for_memory(memory)
            } else {
                Limits::SMALL
            };
            let [least, most] = [Limits::SMALL, widest].map(|it| (it.sending >> 20) as u32);
            Arc::new(TransferWindow::new(least, most, UPLOAD_SLOWDOWN))
        }))
    }

    /// Reports whether `mount` has this store's URI and options.
    fn matches_mount(&self, mount: &Mount) -> bool {
        self.uri == mount.ufs
            && self.reached_through == nodes_only_mount(mount)
            && self.log == log_of(mount)
            && self.options == MetadataOptions::store_options(&mount.ufs, &mount.options)
    }

    /// Uses `ufs` as this store, which must not be open yet.
    #[cfg(test)]
    pub(crate) fn preset(&self, ufs: Arc<dyn Ufs>) {
        assert!(self.opened.set(ufs).is_ok(), "already open");
    }

    /// Returns the store if it is open.
    pub(crate) fn opened(&self) -> Option<&Arc<dyn Ufs>> {
        self.opened.get()
    }

    /// Returns the store, and opens it if necessary. A failure is not remembered: the next call tries again. `client`
    /// is needed for stores that are reached through the nodes.
    pub(crate) async fn open(
        &self,
        context: UfsContext,
        role: Role<'_>,
        cache: Option<&ClusterFiles>,
        client: &Weak<ClusterService>,
    ) -> Result<Arc<dyn Ufs>, UfsError> {
        let open = || async {
            let Some(mount) = self.reached_through else {
                return millpond_stack::open(&self.uri, &self.options, context, role, cache).await;
            };
            let service = Weak::clone(client);
            let nodes = Arc::new(ThroughNodes { service, mount });
            let ufs: Arc<dyn Ufs> = Arc::new(RemoteUfs::open(nodes, &self.uri).await?);
            Ok(ufs)
        };
        self.opened.get_or_try_init(open).await.map(Arc::clone)
    }
}

/// Returns the id of `mount` if its store is reached through the nodes.
fn nodes_only_mount(mount: &Mount) -> Option<MountId> {
    // The coordinator rejects mounts with an invalid value.
    let is_behind = is_nodes_only(&mount.options).unwrap_or_default();
    is_behind.then_some(mount.id)
}

millpond_proto::debug_fields!(LazyStore as it { uri, opened: it.opened.initialized() });

#[cfg(test)]
mod tests {
    use millpond_proto::{Member, MemberState, MountPath};

    use super::*;

    fn mount(id: u64, path: &str, ufs: &str) -> Mount {
        Mount {
            id: MountId(id),
            path: MountPath::parse(path).unwrap(),
            ufs: ufs.to_owned(),
            options: BTreeMap::new(),
        }
    }

    fn view(version: u64, mounts: &[Mount], nodes: u64) -> Arc<Routing> {
        let mut table = MountTable::default();
        for mount in mounts {
            table.add(mount.clone()).unwrap();
        }
        let member = |id| Member {
            id: NodeId(id),
            addr: format!("127.0.0.1:{id}"),
            admin: String::new(),
            zone: String::new(),
            weight: 100,
            capacity: 1,
            state: MemberState::Active,
            incarnation: 1,
        };
        Arc::new(Routing::first(ClusterView {
            cluster: ClusterId([1; 16]),
            version,
            epoch: Epoch(nodes),
            block_size: BlockSize::DEFAULT,
            members: (1..=nodes).map(member).collect(),
            mounts: table,
            revoked: Vec::new(),
        }))
    }

    #[test]
    fn a_store_survives_changes_that_do_not_concern_it() {
        let a = mount(1, "/a", "memory:///a");
        let first = Snapshot::first(view(1, std::slice::from_ref(&a), 1));
        let second = first.next(view(2, &[a.clone(), mount(2, "/b", "memory:///b")], 2));
        let shared = |id| {
            (
                first.store(MountId(1)).unwrap(),
                second.store(MountId(id)).unwrap(),
            )
        };
        let (before, after) = shared(1);
        assert!(Arc::ptr_eq(&before, &after));
        let (before, other) = shared(2);
        assert!(!Arc::ptr_eq(&before, &other));
        assert_eq!((first.generation, second.generation), (1, 2));

        let updated = Mount {
            options: BTreeMap::from([("region".to_owned(), "x".to_owned())]),
            ..a
        };
        let third = second.next(view(3, &[updated], 2));
        assert!(!Arc::ptr_eq(&before, &third.store(MountId(1)).unwrap()));
        assert!(third.store(MountId(2)).is_none());
    }

    #[test]
    fn mounts_of_one_store_share_it() {
        let mounts = [mount(1, "/a", "memory:///x"), mount(2, "/b", "memory:///x")];
        let snapshot = Snapshot::first(view(1, &mounts, 0));
        let (a, b) = (snapshot.store(MountId(1)), snapshot.store(MountId(2)));
        assert!(Arc::ptr_eq(&a.unwrap(), &b.unwrap()));
        let block = BlockId::new(millpond_proto::FileId([0; 16]), 0);
        assert_eq!(snapshot.owners(&block, OWNERS), []);
    }
}
