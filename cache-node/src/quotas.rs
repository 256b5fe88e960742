//! Quotas: the largest part of the tiers that the blocks of one mount may take.
//!
//! A quota applies to the whole cluster. Each node enforces its share of it, in proportion to its share of the ring.
//! Requests say which mount a block belongs to. The accounts are stored in the data directory, so that they survive a
//! restart. When a mount gets a quota later, its earlier blocks count too.
//!
//! A pinned block is in one account, that of its [`main_path`]. Any other is in the account of each mount that reads it.
//! A snapshot with a base shares the account of that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use millpond_proto::profile::cache_quota;
use millpond_proto::wire::frame::Tier;
use millpond_proto::{BlockId, ClusterView, FileId, Mount, MountId, MountTable, NodeId};
use millpond_store::{BlockStore, Demand, Policy, Quota};

use crate::catalog::{CatalogEntry, FileCatalog, strength};
use crate::view::CurrentView;

/// Interval at which the accounts are compared with the tiers and saved. A change of the mount table takes effect at
/// once.
const RECONCILE_EVERY: Duration = Duration::from_secs(30);

/// Name of the accounts' file in the data directory.
const FILE: &str = "quotas";

/// The accounts of all mounts with a quota, and the mounts of all cached files.
#[derive(Debug, Default)]
pub struct Quotas {
    accounts: Mutex<BTreeMap<MountId, Quota>>,
    /// The base of each snapshot that has one, as of the last round.
    bases: Mutex<BTreeMap<MountId, MountId>>,
    /// Mounts whose accounts include the blocks that were cached before the quota was set.
    complete: Mutex<BTreeSet<MountId>>,
    /// True from a start until the accounts know which of their blocks are pinned.
    lacks_pins: AtomicBool,
    /// The cached files. It says which mount the blocks belong to that were cached before a quota was set.
    pub catalog: FileCatalog,
}

/// The quota of one mount on this node.
#[derive(Debug, Clone)]
pub struct Allowance {
    quotas: Arc<Quotas>,
    mount: MountId,
    bytes: u64,
}

/// The content of the accounts' file: the blocks of each mount with their sizes, least recently used first.
type SavedAccounts = Vec<(MountId, Vec<(BlockId, u32)>)>;

impl Quotas {
    /// Returns accounts and a catalog that are still to be loaded.
    pub(crate) fn after_start() -> Self {
        let quotas = Self {
            lacks_pins: true.into(),
            ..Self::default()
        };
        quotas.catalog.set_loading(true);
        quotas
    }

    /// Returns the number of blocks in all accounts.
    pub(crate) fn block_count(&self) -> u64 {
        self.accounts
            .lock()
            .values()
            .map(|it| it.block_count() as u64)
            .sum()
    }

    /// Returns the quota of `mount` on the node `me`. Returns `None` if the mount has no quota or the node owns no part
    /// of the ring.
    pub fn allowance(
        self: &Arc<Self>,
        mount: &Mount,
        view: &ClusterView,
        me: NodeId,
    ) -> Option<Allowance> {
        Some(Allowance {
            quotas: Arc::clone(self),
            mount: view.mounts.quota_holder(mount).id,
            bytes: node_share(quota_of(mount)?, view, me)?,
        })
    }

    /// Takes blocks out of the accounts, because they are removed from the tiers.
    pub fn remove(&self, blocks: &[BlockId]) {
        self.update(blocks, Quota::remove);
    }

    /// Records whether blocks are pinned.
    pub fn set_pinned(&self, blocks: &[BlockId], pin: bool) {
        self.update(blocks, |account, block| account.set_pinned(block, pin));
    }

    /// Calls `change` for each account with each of `blocks`.
    pub(crate) fn update(&self, blocks: &[BlockId], change: impl Fn(&mut Quota, &BlockId)) {
        for account in self.accounts.lock().values_mut() {
            blocks.iter().for_each(|block| change(account, block));
        }
    }

    /// Lets loaded blocks take the room of those that are not used from now on.
    pub(crate) fn begin_load(&self) {
        self.accounts
            .lock()
            .values_mut()
            .for_each(Quota::begin_load);
    }

    /// Counts a reader's miss of a block that is not fetched.
    pub(crate) fn count_miss(&self, mount: MountId, block: &BlockId) {
        self.with_account(mount, |quota| quota.count_miss(block));
    }

    /// Counts a read through `mount` of a block of `len` bytes, which `store` has.
    pub fn record_use(&self, mount: MountId, block: BlockId, len: u32, store: &BlockStore) {
        self.with_account(mount, |quota| {
            if quota.contains(&block) || !store.is_pinned(&block) {
                quota.record_use(block, len);
            }
        });
    }

    /// Calls `change` with the account that `mount` uses, if it has one.
    fn with_account(&self, mount: MountId, change: impl FnOnce(&mut Quota)) {
        let mut accounts = self.accounts.lock();
        if accounts.is_empty() {
            return;
        }
        let base = self.bases.lock().get(&mount).copied();
        if let Some(account) = accounts.get_mut(&base.unwrap_or(mount)) {
            change(account);
        }
    }

    /// Puts `blocks` of `store` with their lengths into the account of `mount`, and into no other.
    pub(crate) fn charge(&self, mount: MountId, blocks: &[(BlockId, u32)], store: &BlockStore) {
        for (id, account) in self.accounts.lock().iter_mut() {
            for (block, len) in blocks {
                if *id == mount {
                    account.record_use(*block, *len);
                    account.set_pinned(block, store.is_pinned(block));
                } else {
                    account.remove(block);
                }
            }
        }
    }

    /// Returns the entry of `file` at its [`main_path`].
    pub(crate) fn main_entry(&self, file: FileId, mounts: &MountTable) -> Option<CatalogEntry> {
        main_path(&self.catalog.paths(file), mounts).cloned()
    }

    /// Returns the bytes in the account of each mount.
    pub(crate) fn used(&self) -> Vec<(MountId, u64)> {
        let accounts = self.accounts.lock();
        accounts.iter().map(|(id, it)| (*id, it.bytes())).collect()
    }

    /// Returns the size of the mount's cached blocks in bytes, or 0 if the mount has no quota.
    #[cfg(test)]
    fn used_bytes(&self, mount: MountId) -> u64 {
        self.accounts.lock().get(&mount).map_or(0, Quota::bytes)
    }

    /// Reports whether [`complete_accounts`](Self::complete_accounts) must be called: a mount has just got a quota.
    fn needs_completion(&self, view: &ClusterView) -> bool {
        let complete = self.complete.lock();
        limited(&view.mounts).any(|(mount, _)| !complete.contains(&mount))
    }

    /// Adds the cached blocks of each mount with a quota to its account. `cached` lists all blocks that the node has.
    fn complete_accounts(&self, view: &ClusterView, cached: &[BlockId]) {
        let limited = BTreeSet::from_iter(limited(&view.mounts).map(|(mount, _)| mount));
        for block in cached {
            if let Some(CatalogEntry { mount, size, .. }) =
                self.main_entry(block.file, &view.mounts)
                && let mount = account_of(mount, &view.mounts)
                && limited.contains(&mount)
            {
                let len = view.block_size.block_len(block.index, size);
                self.accounts
                    .lock()
                    .entry(mount)
                    .or_default()
                    .record_use(*block, len);
            }
        }
        *self.complete.lock() = limited;
    }

    /// Updates all accounts to the mount table of `view` and to the blocks in `store`. Returns the blocks that exceed
    /// their quotas, which the caller must remove.
    fn reconcile(&self, view: &ClusterView, me: NodeId, store: &BlockStore) -> Vec<BlockId> {
        let bases = view
            .mounts
            .iter()
            .filter_map(|it| Some((it.id, view.mounts.base_of(it)?.id)));
        *self.bases.lock() = bases.collect();
        let limited = BTreeMap::from_iter(limited(&view.mounts));
        let mut accounts = self.accounts.lock();
        accounts.retain(|id, _| limited.contains_key(id));
        let mut excess = Vec::new();
        for (mount, quota) in limited {
            let account = accounts.entry(mount).or_default();
            // A draining node owns no part of the ring. It keeps its blocks until other nodes have them.
            let room = node_share(quota, view, me).unwrap_or(u64::MAX);
            // The tiers evict blocks without telling the accounts, so each block is looked up.
            let is_kept = |block: &BlockId| store.locate(block) != Tier::None;
            let pinned = account
                .blocks()
                .map(|(block, _)| block)
                .filter(|block| store.is_pinned(block));
            for block in pinned.collect::<Vec<_>>() {
                account.set_pinned(&block, true);
            }
            excess.extend(account.reconcile(is_kept, room));
        }
        self.lacks_pins.store(false, Ordering::Relaxed);
        excess
    }

    /// Returns the content for the accounts' file.
    fn snapshot(&self) -> SavedAccounts {
        let accounts = self.accounts.lock();
        let blocks = accounts.iter();
        blocks
            .map(|(id, quota)| (*id, quota.blocks().collect()))
            .collect()
    }

    /// Adds the content of the accounts' file to the accounts.
    fn restore(&self, saved: SavedAccounts) {
        let mut accounts = self.accounts.lock();
        for (mount, blocks) in saved {
            let account = accounts.entry(mount).or_default();
            for (block, len) in blocks {
                account.record_use(block, len);
            }
        }
    }
}

impl Allowance {
    /// Reports whether a block of `len` bytes fits without removing another one.
    pub(crate) fn has_free_room(&self, len: u32) -> bool {
        let used = self
            .quotas
            .accounts
            .lock()
            .get(&self.mount)
            .map_or(0, Quota::bytes);
        used + u64::from(len) <= self.bytes
    }

    /// Reports whether the quota would hold a block of `len` bytes.
    pub(crate) fn would_hold(&self, len: u32) -> bool {
        let accounts = self.quotas.accounts.lock();
        accounts
            .get(&self.mount)
            .is_none_or(|it| it.would_hold(len, self.bytes))
    }

    /// Reports whether a block of `len` bytes fits without removing a pinned one.
    pub(crate) fn has_room_to_pin(&self, len: u32) -> bool {
        let accounts = self.quotas.accounts.lock();
        match accounts.get(&self.mount) {
            Some(account) => account.has_room_to_pin(len, self.bytes),
            None => u64::from(len) <= self.bytes,
        }
    }

    /// Runs `insert`, which puts `block` into `store`, if the quota admits the block. Returns `false` if it does not.
    pub(crate) async fn insert(
        &self,
        store: &BlockStore,
        block: BlockId,
        len: u32,
        policy: Policy,
        demand: Demand,
        insert: impl Future,
    ) -> bool {
        let admit = || self.admit(store, block, len, policy, demand);
        if !admit().await {
            return false;
        }
        insert.await;
        // Before it was stored, it may have given way to another block, or have been taken for evicted.
        let is_counted =
            (self.quotas.accounts.lock().get(&self.mount)).is_some_and(|it| it.contains(&block));
        let stays = is_counted || admit().await;
        if !stays {
            store.remove(&block).await;
        }
        stays
    }

    /// Adds a new block to the mount's account and removes others from `store` to make room for it. Returns `false` if
    /// the quota does not admit the block, which must then not be stored.
    pub async fn admit(
        &self,
        store: &BlockStore,
        block: BlockId,
        len: u32,
        policy: Policy,
        demand: Demand,
    ) -> bool {
        let evicted = {
            let mut accounts = self.quotas.accounts.lock();
            let account = accounts.entry(self.mount).or_default();
            // A block that gave way now might be a pinned one.
            if self.quotas.lacks_pins.load(Ordering::Relaxed)
                && account.bytes() + u64::from(len) > self.bytes
            {
                return false;
            }
            account.admit(demand, block, len, policy, self.bytes)
        };
        let Some(evicted) = evicted else {
            return false;
        };
        for block in evicted {
            store.remove(&block).await;
        }
        true
    }
}

/// Keeps the accounts up to date in the background.
pub(crate) struct QuotaKeeper {
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) view: Arc<CurrentView>,
    pub(crate) me: NodeId,
    pub(crate) store: BlockStore,
    pub(crate) dir: PathBuf,
}

impl QuotaKeeper {
    /// Loads the saved accounts and updates them until `stop` is cancelled, and once more after that.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let keeper = Arc::new(self);
        let mut last_saved = digest(&SavedAccounts::new());
        let loader = Arc::clone(&keeper);
        if let Ok(Some(saved)) = tokio::task::spawn_blocking(move || loader.load()).await {
            last_saved = digest(&saved);
            keeper.quotas.restore(saved);
        }
        // Blocks that the scan has not reached would look evicted.
        let catalog = &keeper.quotas.catalog;
        tokio::select! {
            biased;
            _ = futures::future::join(catalog.wait_until_loaded(), keeper.store.wait_for_scan()) => {}
            () = stop.cancelled() => return,
        }
        // The mount table of the last round.
        let mut mounts: Option<MountTable> = None;
        loop {
            // A change of the mount table ends the wait at once, because it may change quotas.
            let changed = keeper.view.wait_for(RECONCILE_EVERY, |placement| {
                (mounts.as_ref() != Some(&placement.view().mounts)).then_some(())
            });
            // A cancelled `stop` still lets this round finish, which saves the accounts.
            let goes_on = stop.run_until_cancelled(changed).await.is_some();
            let placement = keeper.view.load();
            let view = placement.view();
            mounts = Some(view.mounts.clone());
            if keeper.quotas.needs_completion(view) {
                let cached = keeper.store.list().await;
                let quotas = Arc::clone(&keeper.quotas);
                let placement = Arc::clone(&placement);
                // Fails only if the task panics.
                let _ = tokio::task::spawn_blocking(move || {
                    quotas.complete_accounts(placement.view(), &cached)
                })
                .await;
            }
            // On a blocking thread, because it writes files.
            let saver = Arc::clone(&keeper);
            let reconciled =
                tokio::task::spawn_blocking(move || saver.reconcile_and_save(last_saved));
            // Fails only if the task panics.
            let Ok((excess, saved)) = reconciled.await else {
                return;
            };
            last_saved = saved;
            for block in excess {
                debug!(%block, "dropped: its mount exceeds its quota");
                keeper.store.remove(&block).await;
            }
            if !goes_on {
                return;
            }
        }
    }

    /// Updates the accounts and saves them unless their digest is `last_saved`. Returns the blocks
    /// that exceed their quotas, and the new digest.
    fn reconcile_and_save(&self, last_saved: u64) -> (Vec<BlockId>, u64) {
        let excess = self
            .quotas
            .reconcile(self.view.load().view(), self.me, &self.store);
        let saved = self.quotas.snapshot();
        let digest = digest(&saved);
        if digest != last_saved {
            self.save(&saved);
        }
        (excess, digest)
    }

    /// Returns the saved accounts, or `None` if there are none or they are damaged.
    fn load(&self) -> Option<SavedAccounts> {
        let bytes = std::fs::read(self.dir.join(FILE)).ok()?;
        let saved = postcard::from_bytes(&bytes);
        saved
            .inspect_err(
                |error| warn!(%error, "the saved quota accounts are damaged and start empty"),
            )
            .ok()
    }

    /// Replaces the accounts' file.
    fn save(&self, saved: &SavedAccounts) {
        // Written to another file and renamed, so that a crash leaves either the old or the new content.
        let (path, aside) = (self.dir.join(FILE), self.dir.join("quotas.new"));
        // Not synced: a file that a power failure damages is ignored at the next start.
        let written = postcard::to_vec(saved)
            .map_err(std::io::Error::other)
            .and_then(|bytes| std::fs::write(&aside, bytes))
            .and_then(|()| std::fs::rename(&aside, &path));
        if let Err(error) = written {
            warn!(path = %path.display(), %error, "cannot save the quota accounts");
        }
    }
}

/// Returns a hash of the accounts, which spares a copy of them.
fn digest(accounts: &SavedAccounts) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(accounts)
}

/// Returns the one of the `paths` of a file that decides its policy and its quota: a pinned one if
/// there is any, and of several the one with the largest quota. So no smaller quota evicts it.
pub(crate) fn main_path<'a>(
    paths: &'a [CatalogEntry],
    mounts: &MountTable,
) -> Option<&'a CatalogEntry> {
    if let [only] = paths {
        return Some(only);
    }
    let room = |mount: &Mount| quota_of(mount).unwrap_or(u64::MAX);
    paths.iter().max_by_key(|path| {
        let room = mounts.by_id(path.mount).map(room);
        (strength(path.rule), room, Reverse(path.mount))
    })
}

/// Returns the mount whose account the blocks of `mount` are in.
pub(crate) fn account_of(mount: MountId, mounts: &MountTable) -> MountId {
    (mounts.by_id(mount)).map_or(mount, |it| mounts.quota_holder(it).id)
}

/// Returns the mounts that have accounts, with their quotas.
fn limited(mounts: &MountTable) -> impl Iterator<Item = (MountId, u64)> {
    let holders = mounts.iter().filter(|it| it.snapshot_of().is_none());
    holders.filter_map(|it| Some((it.id, quota_of(it)?)))
}

/// Returns the quota of a mount in bytes, or `None` if it has none.
fn quota_of(mount: &Mount) -> Option<u64> {
    // A newer release may write values that this one does not understand. They count as no quota.
    cache_quota(&mount.options).unwrap_or_default()
}

/// Returns the part of `quota` that the node `me` enforces: its share of the ring, but at least one block unless the
/// quota is 0. Returns `None` if the node owns no part of the ring.
fn node_share(quota: u64, view: &ClusterView, me: NodeId) -> Option<u64> {
    let all: u128 = view.serving().map(|member| u128::from(member.weight)).sum();
    let own = view.serving().find(|member| member.id == me)?;
    let share = u128::from(quota) * u128::from(own.weight) / all.max(1);
    let least = quota.min(u32::from(view.block_size).into());
    Some((share as u64).max(least))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use bytes::Bytes;
    use millpond_proto::{BlockSize, ClusterId, Epoch, Member, MemberState, Ring};
    use millpond_store::{Block, StoreConfig};

    use super::*;

    const BLOCK: u32 = 64 << 10;

    /// Returns a view with a node of each weight, numbered from 1, and one mount with this quota.
    fn view(version: u64, quota: &str, weights: &[u32]) -> Arc<ClusterView> {
        let member = |(id, weight): (u64, &u32)| Member {
            id: NodeId(id),
            addr: String::new(),
            admin: String::new(),
            zone: String::new(),
            weight: *weight,
            capacity: 0,
            state: MemberState::Active,
            incarnation: 1,
        };
        let options = [("cache_quota".to_owned(), quota.to_owned())];
        Arc::new(ClusterView {
            cluster: ClusterId([1; 16]),
            version,
            epoch: Epoch(version),
            block_size: BlockSize::MIN,
            members: (1..).zip(weights).map(member).collect(),
            mounts: MountTable::standalone("memory:///x".into(), options.into()),
            revoked: Vec::new(),
        })
    }

    #[test]
    fn a_node_enforces_its_share_of_a_quota() {
        let view = view(1, "0", &[100, 300]);
        let of = |quota, node| node_share(quota, &view, NodeId(node));
        assert_eq!(
            (of(4 << 20, 1), of(4 << 20, 2)),
            (Some(1 << 20), Some(3 << 20))
        );
        assert_eq!((of(100_000, 1), of(0, 1)), (Some(BLOCK.into()), Some(0)));
        assert_eq!(of(4 << 20, 3), None);
    }

    #[tokio::test]
    async fn after_a_start_a_full_quota_evicts_only_once_it_knows_its_pins() {
        let store = BlockStore::open(StoreConfig::new(8 << 20, None, None))
            .await
            .unwrap();
        let block = |index| BlockId::new(FileId([1; 16]), index);
        let view = view(1, "128KiB", &[100]);
        let mount = view.mounts.iter().next().unwrap();
        let quotas = Arc::new(Quotas::after_start());
        quotas.restore(vec![(mount.id, vec![(block(0), BLOCK)])]);
        store
            .insert(block(0), Block::new("a".into()).with_policy(Policy::Pin))
            .await;
        let allowance = quotas.allowance(mount, &view, NodeId(1)).unwrap();
        let admit =
            |index| allowance.admit(&store, block(index), BLOCK, Policy::default(), Demand::Read);
        assert!(admit(1).await && !admit(2).await);
        quotas.reconcile(&view, NodeId(1), &store);
        assert!(admit(2).await && admit(3).await && store.is_pinned(&block(0)));
    }

    #[tokio::test]
    async fn a_block_counts_whatever_happens_while_it_is_being_stored() {
        for is_displaced in [true, false] {
            let store = BlockStore::open(StoreConfig::new(8 << 20, None, None));
            let store = store.await.unwrap();
            let block = |index| BlockId::new(FileId([1; 16]), index);
            let view = view(1, "64KiB", &[100]);
            let mount = view.mounts.iter().next().unwrap();
            let quotas = Arc::new(Quotas::default());
            let allowance = quotas.allowance(mount, &view, NodeId(1)).unwrap();
            let put = |index| store.insert(block(index), Block::new("a".into()));
            let (policy, read) = (Policy::default(), Demand::Read);
            let slowly = async {
                if is_displaced {
                    let other = allowance.insert(&store, block(1), BLOCK, policy, read, put(1));
                    assert!(other.await);
                } else {
                    quotas.reconcile(&view, NodeId(1), &store);
                }
                put(0).await
            };
            let first = allowance.insert(&store, block(0), BLOCK, policy, read, slowly);
            assert!(first.await);
            assert_eq!(store.list().await, [block(0)]);
            assert_eq!(quotas.snapshot(), [(mount.id, vec![(block(0), BLOCK)])]);
        }
    }

    #[tokio::test]
    async fn accounts_survive_a_restart_and_follow_the_mount_table() {
        let dir = tempfile::tempdir().unwrap();
        let store = BlockStore::open(StoreConfig::new(8 << 20, None, None))
            .await
            .unwrap();
        let block = |index| BlockId::new(FileId([1; 16]), index);
        let first = view(1, "256KiB", &[100]);
        let ring = Arc::new(Ring::new(first.epoch, &first.members));
        let current = Arc::new(CurrentView::new(Arc::clone(&first), ring));
        // Runs the keeper for one round, and returns the blocks that are still cached.
        let kept = async |quotas: &Arc<Quotas>| {
            let keeper = QuotaKeeper {
                quotas: Arc::clone(quotas),
                view: Arc::clone(&current),
                me: NodeId(1),
                store: store.clone(),
                dir: dir.path().to_owned(),
            };
            let stop = CancellationToken::new();
            stop.cancel();
            keeper.run(stop).await;
            (0..4)
                .filter(|i| store.locate(&block(*i)) != Tier::None)
                .collect::<Vec<_>>()
        };
        let quotas = Arc::new(Quotas::default());
        let mount = first.mounts.iter().next().unwrap();
        for index in 0..4 {
            let allowance = quotas.allowance(mount, &first, NodeId(1)).unwrap();
            assert!(
                allowance
                    .admit(&store, block(index), BLOCK, Policy::default(), Demand::Read)
                    .await
            );
            store
                .insert(
                    block(index),
                    Block::new(Bytes::from(vec![0; BLOCK as usize])),
                )
                .await;
        }
        assert_eq!(kept(&quotas).await, [0, 1, 2, 3]);

        let again = Arc::new(Quotas::default());
        assert_eq!(kept(&again).await, [0, 1, 2, 3]);
        assert_eq!(again.used_bytes(mount.id), 256 << 10);
        let less = view(2, "128KiB", &[100]);
        let ring = Arc::new(Ring::new(less.epoch, &less.members));
        assert!(current.advance(less, ring, Instant::now()));
        assert_eq!(kept(&again).await, [2, 3]);
    }

    #[tokio::test]
    async fn a_quota_includes_blocks_that_were_cached_before_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = BlockStore::open(StoreConfig::new(8 << 20, None, None));
        let store = store.await.unwrap();
        let block = |file, index| BlockId::new(FileId([file; 16]), index);
        let quotas = Arc::new(Quotas::default());
        let mut now = view(1, "1GiB", &[100]);
        let ring = Arc::new(Ring::new(now.epoch, &now.members));
        let mount = now.mounts.iter().next().unwrap().id;
        Arc::make_mut(&mut now).mounts = MountTable::default();
        let current = Arc::new(CurrentView::new(now, Arc::clone(&ring)));
        let entry = |mount, size| move || CatalogEntry::new(mount, "f", size, None);
        quotas
            .catalog
            .record(FileId([1; 16]), entry(mount, 4 * u64::from(BLOCK)));
        quotas
            .catalog
            .record(FileId([2; 16]), entry(MountId(77), u64::from(BLOCK)));
        let all = [block(1, 0), block(1, 1), block(1, 2), block(2, 0)];
        for id in all {
            let data = Block::new(Bytes::from(vec![0; BLOCK as usize]));
            store.insert(id, data).await;
        }
        let keeper = QuotaKeeper {
            quotas: Arc::clone(&quotas),
            view: Arc::clone(&current),
            me: NodeId(1),
            store: store.clone(),
            dir: dir.path().to_owned(),
        };
        let stop = CancellationToken::new();
        let tasks = tokio_util::task::TaskTracker::new();
        tasks.spawn(keeper.run(stop.clone()));
        let left = || {
            all.iter()
                .filter(|id| store.locate(id) != Tier::None)
                .count()
        };
        for (version, quota, expected) in [(2, "128KiB", 3), (3, "0", 1)] {
            assert!(current.advance(
                view(version, quota, &[100]),
                Arc::clone(&ring),
                Instant::now()
            ));
            let deadline = Instant::now() + RECONCILE_EVERY / 2;
            while left() != expected {
                assert!(Instant::now() < deadline, "{} blocks with {quota}", left());
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        assert_ne!(
            store.locate(&block(2, 0)),
            Tier::None,
            "it is of another mount"
        );
        stop.cancel();
        tasks.close();
        tasks.wait().await;
    }
}
