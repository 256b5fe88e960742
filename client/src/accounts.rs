//! Counts a client's reads by directory, and the requests to stores by mount.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use millpond_net::clock::Age as _;
use millpond_net::control::UsageTotals;
use millpond_proto::usage::{Usage, UsageKey};
use millpond_proto::{ErrorKind, MountId};
use millpond_ufs::{StoreAccounts, StoreUsage};
use parking_lot::RwLock;

use crate::error::ClientError;
use crate::sources::{Origin, OriginBytes};

/// Number of directory levels below a mount that have accounts of their own.
const LEVELS: usize = 2;
/// Most directories of one mount with an account. Reads in further ones count for the root of the mount.
const MAX_PREFIXES: usize = 256;

/// All accounts of one client.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    reads: RwLock<BTreeMap<MountId, HashMap<String, Arc<ReadAccount>>>>,
    /// The requests that this client sent to the stores itself.
    pub(crate) stores: StoreAccounts,
    failed_reads: AtomicU64,
    look_up_wait_us: AtomicU64,
}

/// The reads below one directory. An open file holds its account, so that a read needs no look-up.
#[derive(Debug, Default)]
pub(crate) struct ReadAccount {
    reads: AtomicU64,
    bytes: [AtomicU64; 5],
    blocks_begun: AtomicU64,
    wait_us: AtomicU64,
    miss_wait_us: AtomicU64,
    /// Requests for file data that this client sent to the store.
    direct: StoreReads,
    /// Blocks that nodes read from the store for this client.
    fills: StoreReads,
    /// The counters of the directory's store.
    pub(crate) store: Arc<StoreUsage>,
}

/// Requests that read file data from a store.
#[derive(Debug, Default)]
struct StoreReads {
    requests: AtomicU64,
    bytes: AtomicU64,
}

impl Accounts {
    /// Returns the account for the file at `path` in the namespace, which lies at `below` in `mount`.
    pub(crate) fn of_file(&self, mount: MountId, path: &str, below: &str) -> Arc<ReadAccount> {
        let (root, prefix) = prefixes(path, below);
        let find = |accounts: &HashMap<String, Arc<ReadAccount>>| {
            let of_root = || {
                accounts
                    .get(root)
                    .filter(|_| accounts.len() >= MAX_PREFIXES)
            };
            accounts.get(prefix).or_else(of_root).map(Arc::clone)
        };
        if let Some(account) = self.reads.read().get(&mount).and_then(find) {
            return account;
        }
        let mut reads = self.reads.write();
        let accounts = reads.entry(mount).or_default();
        let name = if accounts.len() < MAX_PREFIXES {
            prefix
        } else {
            root
        };
        let new = || Arc::new(ReadAccount::new(self.stores.of(mount)));
        Arc::clone(accounts.entry(name.to_owned()).or_insert_with(new))
    }

    /// Returns all counters, as usage reports name them.
    pub(crate) fn totals(&self) -> UsageTotals {
        let mut totals: UsageTotals = self.stores.totals().into_iter().collect();
        for (&mount, accounts) in self.reads.read().iter() {
            for (prefix, account) in accounts {
                let prefix = prefix.clone();
                totals.insert(UsageKey::Reads { mount, prefix }, account.usage());
                totals
                    .entry(UsageKey::Fills(mount))
                    .or_default()
                    .add(&account.fills.usage());
            }
        }
        totals
    }

    /// Counts a program's look-up or open, which `began` then and has ended with `result`.
    pub(crate) fn count_look_up<T>(&self, began: Instant, result: &Result<T, ClientError>) {
        let waited = began.age().as_micros() as u64;
        self.look_up_wait_us.fetch_add(waited, Relaxed);
        if let Err(error) = result
            && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Invalid)
        {
            self.count_failed_read(error);
        }
    }

    /// Returns the microseconds that programs have waited for look-ups and opens.
    pub(crate) fn look_up_wait_us(&self) -> u64 {
        self.look_up_wait_us.load(Relaxed)
    }

    /// Counts a read of a changed file whose caller could not go on with the new version.
    pub(crate) fn count_stale_read(&self) {
        self.failed_reads.fetch_add(1, Relaxed);
    }

    /// Counts a read that has ended with `error`, unless its file has changed: callers often go on
    /// with the new version.
    pub(crate) fn count_failed_read(&self, error: &ClientError) {
        if error.kind() != ErrorKind::Stale {
            self.failed_reads.fetch_add(1, Relaxed);
        }
    }

    /// Returns the number of reads, look-ups and opens that have failed.
    pub(crate) fn failed_reads(&self) -> u64 {
        self.failed_reads.load(Relaxed)
    }

    /// Returns the time for which readers have waited for data, in microseconds.
    pub(crate) fn wait_us(&self) -> u64 {
        let reads = self.reads.read();
        let accounts = reads.values().flat_map(HashMap::values);
        accounts.map(|account| account.wait_us.load(Relaxed)).sum()
    }
}

impl ReadAccount {
    fn new(store: Arc<StoreUsage>) -> Self {
        Self {
            store,
            ..Self::default()
        }
    }

    /// Counts a read that returned `bytes`, among which are the first ones of `blocks_begun` blocks.
    pub(crate) fn count_read(&self, bytes: OriginBytes, blocks_begun: u64) {
        self.reads.fetch_add(1, Relaxed);
        if blocks_begun > 0 {
            self.blocks_begun.fetch_add(blocks_begun, Relaxed);
        }
        for (counter, bytes) in self.bytes.iter().zip(bytes.by_origin) {
            if bytes > 0 {
                counter.fetch_add(bytes, Relaxed);
            }
        }
    }

    /// Counts the time for which a reader waited for `bytes`.
    pub(crate) fn count_wait(&self, waited: Duration, bytes: OriginBytes) {
        let waited = waited.as_micros() as u64;
        self.wait_us.fetch_add(waited, Relaxed);
        if bytes.of(Origin::Ufs) > 0 {
            self.miss_wait_us.fetch_add(waited, Relaxed);
        }
    }

    /// Counts a request for `bytes` that this client sent to the store.
    pub(crate) fn count_direct(&self, bytes: u64) {
        self.direct.count(bytes);
    }

    /// Counts a block of `bytes` that a node read from the store for this client.
    pub(crate) fn count_fill(&self, bytes: u64) {
        self.fills.count(bytes);
    }

    /// Returns the counters.
    fn usage(&self) -> Usage {
        let bytes = OriginBytes {
            by_origin: self.bytes.each_ref().map(|counter| counter.load(Relaxed)),
            ..OriginBytes::default()
        };
        let mut usage = Usage {
            reads: self.reads.load(Relaxed),
            read_bytes: bytes.total(),
            client_memory_bytes: bytes.of(Origin::Memory),
            client_disk_bytes: bytes.of(Origin::Disk),
            node_memory_bytes: bytes.of(Origin::NodeMemory),
            node_disk_bytes: bytes.of(Origin::NodeDisk),
            missed_bytes: bytes.of(Origin::Ufs),
            blocks_begun: self.blocks_begun.load(Relaxed),
            wait_us: self.wait_us.load(Relaxed),
            miss_wait_us: self.miss_wait_us.load(Relaxed),
            ..self.direct.usage()
        };
        usage.add(&self.fills.usage());
        usage
    }
}

impl StoreReads {
    fn count(&self, bytes: u64) {
        self.requests.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    fn usage(&self) -> Usage {
        Usage {
            store_reads: self.requests.load(Relaxed),
            store_read_bytes: self.bytes.load(Relaxed),
            ..Usage::default()
        }
    }
}

/// Returns the path of the mount, and of the directory that the file counts for. `path` ends with `below`.
fn prefixes<'p>(path: &'p str, below: &str) -> (&'p str, &'p str) {
    let start = path.len().saturating_sub(below.len());
    let up_to = |end: usize| path.get(..end).filter(|dir| !dir.is_empty()).unwrap_or("/");
    let root = up_to(start.saturating_sub(1));
    let deepest = below.match_indices('/').take(LEVELS).last();
    (root, deepest.map_or(root, |(at, _)| up_to(start + at)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_counts_for_its_directory_at_most_two_levels_below_the_mount() {
        assert_eq!(prefixes("/data/f", "f"), ("/data", "/data"));
        assert_eq!(prefixes("/data/a/f", "a/f"), ("/data", "/data/a"));
        assert_eq!(prefixes("/data/a/é/c/f", "a/é/c/f"), ("/data", "/data/a/é"));
        assert_eq!(prefixes("/f", "f"), ("/", "/"));
    }

    #[test]
    fn any_number_of_directories_takes_a_limited_number_of_accounts_and_loses_no_read() {
        let accounts = Accounts::default();
        for n in 0..10 * MAX_PREFIXES {
            let below = format!("{n}/f");
            let account = accounts.of_file(MountId(1), &format!("/m/{below}"), &below);
            account.count_read(OriginBytes::default(), 0);
        }
        let totals = accounts.totals();
        assert!(totals.len() <= MAX_PREFIXES + 3);
        assert_eq!(
            totals.values().map(|usage| usage.reads).sum::<u64>(),
            10 * MAX_PREFIXES as u64
        );
    }
}
