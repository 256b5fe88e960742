//! Figures about one client: counters, memory, and where the blocks of a file are.

use millpond_net::block_client::TransportChoice;
use millpond_proto::NodeId;
use millpond_proto::reachability::UnreachableNode;
use std::time::SystemTime;

use millpond_proto::clock::unix_ms;
use millpond_proto::health::StoreHealth;
use serde::{Deserialize, Serialize};

use super::FileSystem;
use crate::cluster::peers::Peers;
use crate::data::disk::LocalDisk;
use crate::data::memory::TierReservation;
use crate::metadata::outage::StoreOutage;
use crate::metrics::disk::DiskStats;
use crate::read_times::ReadTimes;
use crate::reading::prefetch::PrefetchProgress;
use crate::sources::SourceBytes;

/// Counters of a client since it started.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientStats {
    /// Bytes handed to readers, by where they came from.
    pub read_bytes: SourceBytes,
    /// Bytes of file data that this client itself read from a UFS.
    pub ufs_bytes: u64,
    /// Bytes of file data received from cache nodes.
    pub peer_bytes: u64,
    /// Bytes fetched before they were asked for.
    pub readahead_bytes: u64,
    /// Transfers that were sent a second time because the first was slow.
    pub hedges: u64,
    /// Attempts that were repeated because all sources failed.
    pub retries: u64,
    /// Cache nodes that are bypassed because the store is faster.
    pub bypassed_nodes: Vec<NodeId>,
    /// The same nodes, under the name that scripts know from the first release.
    pub gone_round: Vec<NodeId>,
    /// Cache nodes that this client cannot reach.
    pub unreachable_nodes: Vec<UnreachableNode>,
    /// Stores that are down.
    pub store_outages: Vec<StoreOutage>,
    /// Bytes of file data in memory now.
    pub cached_bytes: u64,
    /// Bytes that the memory tier can hold now.
    pub cache_capacity: u64,
    /// The use of memory.
    pub memory: MemoryUse,
    /// Fetching ahead of opens.
    pub prefetch: PrefetchProgress,
    /// The local disk tier; all 0 without one.
    pub disk: DiskStats,
    /// The time that reads spent at each hop.
    pub times: ReadTimes,
}

/// The present use of a client's memory, in bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryUse {
    /// File data that was read, and is kept for the next reader.
    pub cached: u64,
    /// Room of the memory tier for what is being fetched ahead or written, and for inodes.
    pub promised: u64,
    /// Present limit for `cached` and `promised` together. It is less than
    /// `tier_capacity` while the host or a control group is short of memory.
    pub tier_limit: u64,
    /// Configured size of the memory tier.
    pub tier_capacity: u64,
    /// Data on its way to readers who wait for it.
    pub fetching: u64,
    /// Data that waits to be written to the local disk tier.
    pub to_disk: u64,
    /// Short files that are being written. Part of `promised`.
    pub drafts: u64,
    /// Parts of written files on their way to the stores. Part of `promised`.
    pub sending: u64,
    /// Attributes and listings.
    pub metadata: u64,
}

impl FileSystem {
    /// Counts a read as failed for which a program gets ESTALE. The client counts all other failures itself.
    pub fn count_stale_read(&self) {
        self.services.cluster.accounts.count_stale_read();
    }

    /// Returns the stores with which this client has trouble now.
    pub fn stores_in_trouble(&self) -> Vec<StoreHealth> {
        let (view, now) = (self.view(), SystemTime::now());
        let complaints = self.services.cluster.accounts.stores.complaints();
        let troubles = complaints.into_iter().filter_map(|complaint| {
            Some(StoreHealth {
                mount: view.mounts.by_id(complaint.mount)?.path.to_string(),
                state: complaint.state,
                since_ms: Some(unix_ms(now - complaint.duration)),
                clients: 1,
                last_error: Some(complaint.last_error),
                ..StoreHealth::default()
            })
        });
        troubles.collect()
    }

    /// Returns the stores in which this client has [slow opens](StoreHealth::slow_opens).
    pub fn stores_with_slow_opens(&self) -> Vec<StoreHealth> {
        let cluster = &self.services.cluster;
        let slow = cluster.mounts_with_slow_opens().into_iter();
        slow.filter_map(|mount| cluster.slow_store(mount)).collect()
    }

    /// Returns what this client has counted so far.
    pub fn stats(&self) -> ClientStats {
        let (cluster, data) = (&self.services.cluster, &self.services.data);
        let metrics = &cluster.metrics;
        let peers = cluster.peers.as_ref();
        let bypassed_nodes = peers.map(Peers::bypassed_nodes).unwrap_or_default();
        let mut times = cluster.hops.times();
        times.waited_us = cluster.accounts.wait_us();
        times.metadata.store_us += cluster.accounts.stores.metadata_time().as_micros() as u64;
        ClientStats {
            times,
            read_bytes: metrics.sources(),
            ufs_bytes: metrics.ufs_read_bytes.get(),
            peer_bytes: metrics.peer_read_bytes.get(),
            readahead_bytes: metrics.readahead_bytes.get(),
            hedges: metrics.hedges.get(),
            retries: metrics.retries.get(),
            unreachable_nodes: peers.map(|it| it.client.unreachable()).unwrap_or_default(),
            gone_round: bypassed_nodes.clone(),
            bypassed_nodes,
            store_outages: self.services.metadata.store_outages(),
            cached_bytes: data.memory.live_bytes(),
            cache_capacity: data.memory.capacity(),
            memory: self.memory(),
            prefetch: self.services.reading.prefetch.progress(),
            disk: data.disk.as_ref().map(LocalDisk::stats).unwrap_or_default(),
        }
    }

    /// Returns what the memory of this client is used for.
    pub fn memory(&self) -> MemoryUse {
        let data = &self.services.data;
        let (drafts, sending) = self.services.changing.staging.memory_used();
        let (cached, promised) = data.memory.occupied_and_promised();
        MemoryUse {
            cached,
            promised,
            tier_limit: data.memory.capacity(),
            tier_capacity: data.budget.tier,
            fetching: data.budget.fetching(),
            to_disk: data.budget.spill.used(),
            drafts,
            sending,
            metadata: self.services.metadata.cache.bytes(),
        }
    }

    /// Returns an empty reservation, by which memory of the caller counts against the client's limit.
    pub fn reserve_memory(&self) -> TierReservation {
        self.services.data.memory.lend(0)
    }

    /// Limits the memory tier to `bytes`, or to its configured size if that is less. Memory for written data and for
    /// transfers that readers wait for is not affected.
    pub fn limit_memory_tier(&self, bytes: u64) {
        let data = &self.services.data;
        data.memory.set_capacity(bytes.min(data.budget.tier));
        let live = data.memory.live_bytes() as i64;
        self.services.cluster.metrics.cached_bytes.set(live);
    }

    /// Returns the transport in use for `node`; `None` while this client is not connected to it.
    pub fn transport_to(&self, node: NodeId) -> Option<TransportChoice> {
        (self.services.cluster.peers.as_ref()?.client).transport_to(node)
    }

    /// Returns the bytes that cache nodes on this host have given without the network.
    pub fn bytes_from_own_host(&self) -> u64 {
        let peers = self.services.cluster.peers.as_ref();
        peers.map_or(0, |peers| peers.client.bytes_from_own_host())
    }

    /// Returns the bytes handed to readers so far, by where they came from.
    pub fn sources(&self) -> SourceBytes {
        self.services.cluster.metrics.sources()
    }

    /// Returns the bytes of file data that this client itself has read from the UFS.
    pub fn ufs_bytes(&self) -> u64 {
        self.services.cluster.metrics.ufs_read_bytes.get()
    }
}
