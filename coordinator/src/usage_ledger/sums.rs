//! Puts the counters of reports into the rows that they belong to.

use std::collections::BTreeMap;

use millpond_proto::MountId;
use millpond_proto::usage::{JOBS, NODES, Reporter, Usage, UsageKey, UsageReport};

use super::sharing::{Cause, CostSharing};
use super::table::UsageTable;
use crate::usage_history::KnownMount;

/// Stands for the mount in counters that belong to none. Mounts are numbered from 1.
pub(super) const NO_MOUNT: MountId = MountId(0);

/// All mounts, including removed ones.
pub(super) type KnownMounts = BTreeMap<MountId, KnownMount>;

/// The same counters, summed in several ways. Those of clients and of directories add up to those of
/// mounts, once the requests are [shared](Self::share_costs).
#[derive(Debug, Default)]
pub(super) struct Sums {
    pub(super) mounts: UsageTable,
    pub(super) clients: UsageTable,
    pub(super) nodes: UsageTable,
    pub(super) prefixes: UsageTable,
    /// The part of `clients` that belongs to the present hour.
    pub(super) hour: UsageTable,
    among_clients: CostSharing,
    among_prefixes: CostSharing,
}

impl Sums {
    /// Adds what `scale` makes of each growth in `report` to the rows that it belongs to.
    pub(super) fn add(
        &mut self,
        report: &UsageReport,
        mounts: &KnownMounts,
        scale: impl Fn(&Usage) -> Usage,
    ) {
        let client = client_of(report);
        let node = match &report.reporter {
            Reporter::Client(_) => None,
            Reporter::Node(node) => Some(node.to_string()),
        };
        for (key, growth) in &report.growth {
            let growth = scale(growth);
            let mount = mount_of(key).unwrap_or(NO_MOUNT);
            let path = mounts.get(&mount).map(|it| it.path.as_str());
            let (fetched, read) = (growth.store_read_bytes, growth.read_bytes);
            // A request counts as its sender reports it. That of a reader only tells whose it is.
            match (key, path, &node) {
                (UsageKey::Reads { prefix, .. }, Some(path), None) => {
                    let reads = without_requests(&growth);
                    self.mounts.add(path, mount, &reads);
                    self.prefixes.add(prefix, mount, &reads);
                    self.add_to_client(client, mount, &reads);
                    (self.among_prefixes).add_cause(mount, prefix, Cause { fetched, read });
                    (self.among_clients).add_cause(mount, client, Cause { fetched: 0, read });
                }
                (UsageKey::Store(_), Some(path), node) => {
                    let for_reads = caused_by_reads(&growth);
                    let rest = growth.since(&for_reads);
                    self.mounts.add(path, mount, &growth);
                    self.among_prefixes.add_cost(mount, &for_reads);
                    if rest != Usage::default() {
                        self.prefixes.add(path, mount, &rest);
                    }
                    let Some(node) = node else {
                        self.add_to_client(client, mount, &growth);
                        continue;
                    };
                    self.nodes.add(node, mount, &growth);
                    self.among_clients.add_cost(mount, &for_reads);
                    if rest != Usage::default() {
                        self.add_to_client(NODES, mount, &rest);
                    }
                }
                (UsageKey::Fills(_), Some(_), node) => {
                    let cause = Cause { fetched, read: 0 };
                    self.among_clients.add_cause(mount, client, cause);
                    if node.is_some() {
                        self.among_prefixes.add_cause(mount, JOBS, cause);
                    }
                }
                (UsageKey::Served, _, Some(node)) => self.nodes.add(node, mount, &growth),
                _ => {}
            }
        }
    }

    /// Ends a window of the [sharing](super::sharing) of requests.
    pub(super) fn share_costs(&mut self, mounts: &KnownMounts) {
        for share in self.among_clients.advance() {
            let client = share.name.as_deref().unwrap_or(NODES);
            self.add_to_client(client, share.mount, &share.cost);
        }
        for share in self.among_prefixes.advance() {
            let root = mounts.get(&share.mount).map(|it| &it.path);
            if let Some(prefix) = share.name.as_ref().or(root) {
                self.prefixes.add(prefix, share.mount, &share.cost);
            }
        }
    }

    /// Shares all requests, without waiting for further reports.
    pub(super) fn share_all_costs(&mut self, mounts: &KnownMounts) {
        self.share_costs(mounts);
        self.share_costs(mounts);
    }

    /// Returns `hour` as it would be if all requests were shared now.
    pub(super) fn hour_with_all_costs(&self) -> UsageTable {
        let mut hour = self.hour.clone();
        let mut sharing = self.among_clients.clone();
        for share in [sharing.advance(), sharing.advance()].into_iter().flatten() {
            let client = share.name.as_deref().unwrap_or(NODES);
            hour.add(client, share.mount, &share.cost);
        }
        hour
    }

    fn add_to_client(&mut self, name: &str, mount: MountId, growth: &Usage) {
        self.clients.add(name, mount, growth);
        self.hour.add(name, mount, growth);
    }
}

/// Returns the client whose reads `report` has. A node reads only for jobs.
pub(super) fn client_of(report: &UsageReport) -> &str {
    match &report.reporter {
        Reporter::Client(name) => name,
        Reporter::Node(_) => JOBS,
    }
}

/// Returns a client's `reads` without the requests to stores, which their senders report too.
pub(super) const fn without_requests(reads: &Usage) -> Usage {
    Usage {
        store_reads: 0,
        store_read_bytes: 0,
        ..*reads
    }
}

/// Returns the part of a process's `requests` that reads and lookups cause.
fn caused_by_reads(requests: &Usage) -> Usage {
    Usage {
        store_reads: requests.store_reads,
        store_heads: requests.store_heads,
        store_lists: requests.store_lists,
        store_read_bytes: requests.store_read_bytes,
        store_read_us: requests.store_read_us,
        ..Usage::default()
    }
}

/// Returns the mount that counters belong to.
pub(super) const fn mount_of(key: &UsageKey) -> Option<MountId> {
    match key {
        UsageKey::Reads { mount, .. } | UsageKey::Store(mount) | UsageKey::Fills(mount) => {
            Some(*mount)
        }
        UsageKey::Served => None,
    }
}
