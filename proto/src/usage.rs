//! Usage of the cache: the counters that processes report, and the tables that the leading coordinator makes of them.

use serde::{Deserialize, Serialize};

use crate::id::{MountId, NodeId};
use crate::process::ProcessState;
use crate::reachability::UnreachableNode;

/// The name of the row that collects everything beyond the limit of a table.
pub const OTHER: &str = "(other)";
/// The name of the client for which the requests of cache jobs count.
pub const JOBS: &str = "(jobs)";
/// The name of the client for which the requests of cache nodes count that no read explains.
pub const NODES: &str = "(nodes)";
/// Longest name of a client, in bytes.
pub const MAX_CLIENT_NAME: usize = 200;

/// Defines [`Usage`] and the operations that treat all its counters alike.
macro_rules! usage {
    ($($(#[$doc:meta])* $counter:ident,)*) => {
        /// Counters of reads, and of the requests to stores that they cause.
        #[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        pub struct Usage {
            $($(#[$doc])* pub $counter: u64,)*
        }

        impl Usage {
            /// Returns the counters that `combine` makes of each of these and the same one of `other`.
            #[must_use]
            pub fn zip(&self, other: &Self, combine: impl Fn(u64, u64) -> u64) -> Self {
                Self { $($counter: combine(self.$counter, other.$counter),)* }
            }

            /// Returns the counters in the order of their declaration.
            pub fn to_counters(&self) -> Vec<u64> {
                vec![$(self.$counter),*]
            }

            /// Does the reverse. Missing counters are 0.
            pub fn from_counters(counters: &[u64]) -> Self {
                let mut counters = counters.iter().copied();
                Self { $($counter: counters.next().unwrap_or_default(),)* }
            }
        }
    };
}

// The history stores the counters in this order, so add new ones at the end.
usage! {
    /// Read calls; for a node, the requests for blocks that it answered.
    reads,
    /// Bytes that these reads returned.
    read_bytes,
    /// The part of `read_bytes` from the memory of the client.
    client_memory_bytes,
    /// The part from the disk cache of the client.
    client_disk_bytes,
    /// The part from the memory of a cache node.
    node_memory_bytes,
    /// The part from the disk of a cache node.
    node_disk_bytes,
    /// The part that no cache had.
    missed_bytes,
    /// Time for which readers waited for data, in microseconds, summed over all readers.
    wait_us,
    /// Requests to stores that read data or attributes.
    store_reads,
    /// Requests to stores that list names. On object stores this includes look-ups.
    store_lists,
    /// Requests to stores that write, copy or complete something.
    store_writes,
    /// Bytes that were read from stores.
    store_read_bytes,
    /// Bytes that were written to stores.
    store_written_bytes,
    /// Look-ups and listings that got the last known state, because their store was down.
    stale_answers,
    /// Seconds for which a client cached no metadata, because it had held up writers again and again.
    suspended_seconds,
    /// The part of `store_reads` that asks only for attributes.
    store_heads,
    /// Requests to stores that delete something. They have no price.
    store_deletes,
    /// Time that reading `store_read_bytes` took, in microseconds, summed over all calls.
    store_read_us,
    /// Number of times that a read began a block: it got the first byte of it.
    blocks_begun,
    /// The part of `wait_us` for reads of which no cache had all bytes.
    miss_wait_us,
}

impl Usage {
    /// Adds the counters of `other`.
    pub fn add(&mut self, other: &Self) {
        *self = self.zip(other, u64::saturating_add);
    }

    /// Returns the growth since `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        self.zip(earlier, u64::saturating_sub)
    }

    /// Returns the number of all requests to stores.
    pub const fn store_requests(&self) -> u64 {
        let requests = self.store_reads.saturating_add(self.store_lists);
        requests.saturating_add(self.store_writes.saturating_add(self.store_deletes))
    }

    /// Returns the share of the bytes read that came from a cache; `None` if none were read.
    pub fn hit_ratio(&self) -> Option<f64> {
        (self.read_bytes > 0).then(|| 1.0 - self.missed_bytes as f64 / self.read_bytes as f64)
    }
}

/// The subject of some counters in a report.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UsageKey {
    /// A client's reads below a directory, with the requests for file data that they caused.
    Reads {
        /// The mount of the directory.
        mount: MountId,
        /// The directory, as a path of the namespace.
        prefix: String,
    },
    /// Requests that the reporting process itself sent to the store of a mount.
    Store(MountId),
    /// Requests that cache nodes sent to the store of a mount for the reads of the reporting client.
    Fills(MountId),
    /// Reads that the reporting node answered.
    Served,
}

/// The reporting process.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reporter {
    /// A client, with its labels or host name.
    Client(String),
    /// A cache node.
    Node(NodeId),
}

/// The growth of a process's counters since its last report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// The process.
    pub reporter: Reporter,
    /// A random number that tells this process from others of the same name.
    pub session: u64,
    /// Number of the report. One that is sent again counts once.
    pub number: u64,
    /// A number that the receipt repeats. Only processes of 0.9.0 send it.
    pub ledger: Option<u64>,
    /// Time in which the counters grew, in milliseconds.
    pub period_ms: u64,
    /// The counters that grew.
    pub growth: Vec<(UsageKey, Usage)>,
    /// The nodes that the process cannot reach at present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<UnreachableNode>,
    /// The present state of the process.
    #[serde(default)]
    pub state: ProcessState,
}

/// The answer to a [`UsageReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReceipt {
    /// The number in the report. For any other, a process of 0.9.0 would report its totals again.
    pub ledger: u64,
    /// Pause before the next report, in milliseconds. It grows with the number of processes.
    pub pause_ms: u64,
}

/// The usage of a cluster, in four tables of the same reads.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UsageTables {
    /// Time at which this leader began to count, in Unix milliseconds.
    pub since_ms: u64,
    /// A row for each mount.
    pub mounts: Vec<UsageRow>,
    /// A row for each name of a client.
    pub clients: Vec<UsageRow>,
    /// A row for each cache node.
    pub nodes: Vec<UsageRow>,
    /// A row for each directory, at most two levels below its mount.
    pub prefixes: Vec<UsageRow>,
    /// The nodes that scan their disks, sorted. The REST API and `millpond top` leave them out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub scanning: Vec<NodeId>,
}

/// The usage of one mount, client, node or directory.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UsageRow {
    /// Its name.
    pub name: String,
    /// The counters so far.
    pub total: Usage,
    /// The present growth of the counters per minute.
    // Not per second: whole numbers would hide a request every few seconds.
    pub per_minute: Usage,
    /// The price of the store's requests and bytes in `total`; `None` if no mount of this row has prices.
    pub cost: Option<f64>,
}
