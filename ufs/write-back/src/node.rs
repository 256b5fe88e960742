//! A cache node's part in write-back.
//!
//! | module | holds |
//! |---|---|
//! | `schedule` | the choice of the records that this node ships |
//! | `lease` | a shipper's claim on one record |
//! | `shipment` | the way of one record into the store, and conflicts with other programs |
//! | `sending` | the upload of a file from its shards |
//! | `refusals` | changes that the store refuses for good |
//! | `room` | removals that go first while the store is full |
//! | `reporting` | refusals and lost shards, for the leader |
//! | `marking` | the mark on a new shared directory |
//! | `times` | the order of the times that an object store gives to files |
//! | `packing` | short shards that are synced together |
//! | `repair` | shards that are lost, damaged, or under another node's name |
//! | `upkeep` | the release of shards |
//! | `listings` | the last listings of directories, for outages of the store |

mod lease;
mod listings;
mod marking;
mod packing;
mod refusals;
mod repair;
mod reporting;
mod room;
mod schedule;
mod sending;
mod shipment;
mod times;
mod upkeep;

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use millpond_net::block_client::VerifiedData;
use millpond_proto::metadata::MetadataOptions;
use millpond_proto::wire::query::{decode, encode};
use millpond_proto::{ErrorKind, Mount, MountId, NodeId};
use millpond_ufs::{Ufs, UfsContext};
use millpond_write_log::Record;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use self::listings::Listings;
use self::packing::Packer;
use self::refusals::Refusals;
use self::schedule::give_up;
use crate::cluster::NodeCall;
use crate::failure::{Failure, Result, blocking};
use crate::shards::store::ShortShard;
use crate::shards::{FIRST_SLOT, ShardId, piece_digest};
use crate::shared_dir::has_mark;
use crate::{Cluster, LogCopy, ShardStore, log_of};

/// Interval of a node's routine checks, and the pause after a failure.
const TICK: Duration = Duration::from_secs(1);

/// Time that a piece waits while shipped shards make room for it.
const ROOM_TIMEOUT: Duration = Duration::from_secs(4);

/// The services of a cache node that write-back needs.
pub trait NodeHooks: Debug + Send + Sync + 'static {
    /// Returns the context in which the store of `mount` is opened.
    fn context(&self, mount: MountId) -> UfsContext;

    /// Drops the cached metadata of a path of the namespace, also at the node's clients.
    fn forget(&self, path: String, recursive: bool);

    /// Returns the store through which the node reaches `store`. A simulation adds its faults here.
    fn wrap_store(&self, store: Arc<dyn Ufs>) -> Arc<dyn Ufs> {
        store
    }
}

/// Keeps shards, and ships the records of all write-back mounts.
#[derive(Debug)]
pub struct WriteBackNode {
    me: NodeId,
    cluster: Arc<Cluster>,
    shards: Arc<ShardStore>,
    packer: Arc<Packer>,
    listings: Mutex<HashMap<MountId, Listings>>,
    /// The directory with a file of listings for each mount.
    listings_dir: OnceLock<PathBuf>,
    /// The stores that shippers have open.
    stores: Mutex<HashMap<MountId, Weak<dyn Ufs>>>,
    /// KiB that shipping may hold in memory, and the number of mounts that have a share of them.
    memory: (u32, AtomicU32),
    /// The last time at which a piece found no room.
    was_full: Mutex<Option<Instant>>,
}

/// One mount as this node ships it.
#[derive(Debug)]
struct Shipper {
    node: Arc<WriteBackNode>,
    log: Arc<LogCopy>,
    /// The store below write-back and encryption.
    store: Arc<dyn Ufs>,
    /// True once the store was tested for checking the conditions of writes.
    knows_conditions: AtomicBool,
    /// The mount's share of the memory. It is its own, so that a hanging store stops no other.
    memory: Semaphore,
    refusals: Arc<Refusals>,
}

impl WriteBackNode {
    /// Returns the node `me` of `cluster`, whose shipping takes at most `memory` bytes.
    pub fn new(me: NodeId, cluster: Arc<Cluster>, shards: ShardStore, memory: u64) -> Arc<Self> {
        let node = Arc::new(Self {
            me,
            cluster,
            shards: Arc::new(shards),
            packer: Arc::default(),
            listings: Mutex::default(),
            listings_dir: OnceLock::new(),
            stores: Mutex::default(),
            memory: (
                (memory >> 10).clamp(1 << 10, 1 << 20) as u32,
                AtomicU32::new(1),
            ),
            was_full: Mutex::default(),
        });
        node.cluster
            .own_node
            .get_or_init(|| (me, Arc::downgrade(&node)));
        node
    }

    /// Returns the node's cluster.
    pub const fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Returns the most bytes of a shard that the encoded `call` reads into its answer.
    pub fn read_len(call: &[u8]) -> u32 {
        match decode(call) {
            Ok(NodeCall::Read(..)) => crate::shards::PIECE as u32,
            _ => 0,
        }
    }

    /// Carries out the encoded `call` of a process that may use `mount`.
    ///
    /// # Errors
    /// `Busy` without room; `NotFound` for an unknown shard or listing; failures of the disk.
    pub async fn answer(
        &self,
        mount: MountId,
        call: &[u8],
        data: Option<VerifiedData>,
    ) -> Result<Bytes> {
        self.carry_out(mount, decode(call)?, data).await
    }

    pub(crate) async fn carry_out(
        &self,
        mount: MountId,
        call: NodeCall,
        data: Option<VerifiedData>,
    ) -> Result<Bytes> {
        let shards = Arc::clone(&self.shards);
        let empty = || Failure::new(ErrorKind::Invalid, "the piece is empty");
        let piece = || data.map(Arc::new).ok_or_else(empty);
        match call {
            NodeCall::Read(id, slot) => {
                return blocking(move || shards.read(mount, id, slot)).await;
            }
            NodeCall::Write(id, slot) => {
                self.write_piece(mount, id, slot, piece()?).await?;
            }
            NodeCall::Seal(..) | NodeCall::Put(..) if !self.cluster.may_keep_shards(self.me) => {
                return Err(Failure::new(
                    ErrorKind::Unavailable,
                    "the node is not in service",
                ));
            }
            NodeCall::Seal(id, label, digest) => {
                blocking(move || shards.seal(mount, id, &label, digest)).await?
            }
            NodeCall::Put(id, label) => {
                let (piece, _under_way) = (piece()?, self.packer.enter());
                let short = ShortShard {
                    mount,
                    id,
                    label: label.clone(),
                    piece: piece.bytes.clone(),
                };
                if self.put_in_pack(short).await {
                    return Ok(Bytes::new());
                }
                let digest = piece_digest(FIRST_SLOT, &piece.checksums);
                self.write_piece(mount, id, FIRST_SLOT, piece).await?;
                blocking(move || shards.seal(mount, id, &label, digest)).await?;
            }
            NodeCall::Touch(id) => blocking(move || shards.touch(mount, id)).await?,
            NodeCall::Abort(id) => blocking(move || shards.abort(mount, id)).await?,
            NodeCall::LastListing(dir, name) => {
                // The caller may know of shipped records that have not arrived here yet.
                self.cluster.log(mount).refresh().await?;
                let entries =
                    self.with_listings(mount, |listings| listings.entries(&dir, name.as_deref()));
                return Ok(encode(&entries.ok_or_else(Failure::not_found)?)?.into());
            }
            NodeCall::Seen(sighting) => Box::pin(self.compare_listing(mount, sighting)).await?,
            NodeCall::Outdated(dir) => self.with_listings(mount, |listings| listings.outdate(&dir)),
            NodeCall::HasMark(id) => {
                let store = self.store_of(mount).await.ok_or_else(Failure::not_found)?;
                let has_it = Box::pin(has_mark(&*store, id)).await?;
                return Ok(encode(&has_it)?.into());
            }
        }
        Ok(Bytes::new())
    }

    /// Returns the store of `mount`. Waits a moment for it, since the mount may be new.
    async fn store_of(&self, mount: MountId) -> Option<Arc<dyn Ufs>> {
        let began = Instant::now();
        loop {
            let store = self.stores.lock().get(&mount).and_then(Weak::upgrade);
            if store.is_some() || began.elapsed() > 2 * TICK {
                return store;
            }
            sleep(TICK / 20).await;
        }
    }

    /// Stores a piece. Without room it fails at once, unless shipped shards can make some.
    async fn write_piece(
        &self,
        mount: MountId,
        id: ShardId,
        slot: u64,
        piece: Arc<VerifiedData>,
    ) -> Result<()> {
        let (began, mut may_get_room) = (Instant::now(), true);
        loop {
            let (shards, piece) = (Arc::clone(&self.shards), Arc::clone(&piece));
            match blocking(move || shards.write(mount, id, slot, &piece)).await {
                Err(error) if error.kind() == ErrorKind::Busy && may_get_room => {
                    may_get_room =
                        Box::pin(self.make_room()).await && began.elapsed() < ROOM_TIMEOUT;
                }
                written => return written,
            }
        }
    }

    /// Works for each mount that uses write-back or still has shards here. Never returns.
    pub async fn run(self: Arc<Self>, hooks: Arc<dyn NodeHooks>) {
        let (mut views, mut workers) = (self.cluster.views.clone(), BTreeMap::new());
        loop {
            let mut wanted: BTreeMap<_, _> = self
                .shards
                .mounts()
                .into_iter()
                .map(|id| (id, None))
                .collect();
            let routing = views.borrow_and_update().clone();
            for mount in routing
                .iter()
                .flat_map(|routing| routing.view.mounts.iter())
            {
                if log_of(mount).is_some() {
                    let mut options = MetadataOptions::driver_options(&mount.options);
                    // It stops new changes. Those that were acknowledged before are still shipped.
                    options.remove("read_only");
                    wanted.insert(
                        mount.id,
                        Some(Mount {
                            options,
                            ..mount.clone()
                        }),
                    );
                }
            }
            let shipped = wanted.values().flatten().count().max(1);
            self.memory.1.store(shipped as u32, Ordering::Relaxed);
            self.retain_listings(|id| {
                routing.is_none() || matches!(wanted.get(&id), Some(Some(_)))
            });
            self.stores
                .lock()
                .retain(|_, store| store.strong_count() > 0);
            workers.retain(|id, (mount, _)| wanted.get(id) == Some(&*mount));
            for (id, mount) in wanted {
                workers.entry(id).or_insert_with(|| {
                    (
                        mount.clone(),
                        self.cluster
                            .spawn(Arc::clone(&self).work(id, mount, Arc::clone(&hooks))),
                    )
                });
            }
            if let Ok(Err(_)) = timeout(10 * TICK, views.changed()).await {
                sleep(TICK).await;
            }
        }
    }

    async fn work(self: Arc<Self>, id: MountId, mount: Option<Mount>, hooks: Arc<dyn NodeHooks>) {
        let log = self.cluster.log(id);
        let refusals = Arc::<Refusals>::default();
        let follow = async {
            loop {
                if let Err(error) = log.poll().await {
                    tracing::debug!(mount = %id, %error, "cannot follow the write-back log");
                    sleep(TICK).await;
                }
            }
        };
        let ship = async {
            let Some(mount) = &mount else { return };
            let store = open_store(mount, &*hooks, &log, self.me).await;
            self.stores.lock().insert(id, Arc::downgrade(&store));
            let shipper = Arc::new(Shipper {
                node: Arc::clone(&self),
                log: Arc::clone(&log),
                store,
                knows_conditions: AtomicBool::new(false),
                memory: Semaphore::new(self.memory.0 as usize),
                refusals: Arc::clone(&refusals),
            });
            tokio::join!(
                shipper.ship_records(),
                shipper.keep_listings(),
                shipper.test_conditions(),
                shipper.mark_share(),
                shipper.correct_caches(mount, &*hooks)
            );
        };
        tokio::join!(
            follow,
            Box::pin(ship),
            self.release_shards(&log),
            Box::pin(self.report_troubles(&log, &refusals)),
            Box::pin(self.repair_shards(&log)),
            Box::pin(self.scrub_shards(&log))
        );
    }
}

/// Opens the store of `mount` as write-back sees it, and tries until that succeeds.
async fn open_store(
    mount: &Mount,
    hooks: &dyn NodeHooks,
    log: &LogCopy,
    me: NodeId,
) -> Arc<dyn Ufs> {
    loop {
        let context = hooks.context(mount.id);
        // Shipping needs no keys, so the layers above are not opened.
        let error = match millpond_ufs::open_limited(&mount.ufs, &mount.options, &context).await {
            Ok(limited) => return hooks.wrap_store(limited.store),
            Err(error) => error,
        };
        // Records pass this node over from then on.
        let first = log.read(|now| {
            let is_news = |first: &&Arc<Record>| {
                first.claim().is_none() || now.failed_at(me, log.now_ms()).is_none()
            };
            now.pending().next().filter(is_news).cloned()
        });
        if let Some(first) = first {
            give_up(log, &first, me, Some(&Failure::from(error))).await;
        }
        sleep(5 * TICK).await;
    }
}
