//! Adds up the usage reports of clients and nodes. The leader keeps the sums in memory; they are not in the log.
//!
//! | module | holds |
//! |---|---|
//! | `table` | one table of sums, with a limited number of rows |
//! | `reachability` | the nodes that the reporting processes cannot reach |
//! | `metrics` | the sums for Prometheus |

mod metrics;
mod reachability;
mod table;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use millpond_proto::price::Prices;
use millpond_proto::usage::{
    JOBS, Reporter, Usage, UsageKey, UsageReceipt, UsageReport, UsageTables,
};
use millpond_proto::{ClusterView, MountId, MountTable};

pub use self::metrics::UsageCollector;
pub use self::reachability::Reachability;

use self::table::UsageTable;

/// Number of reports per second above which processes are told to report less often than once a second.
const REPORTS_PER_SECOND: u64 = 500;
/// Most processes whose last report is remembered.
const MAX_SESSIONS: usize = 50_000;
/// Time for which a last report is remembered, so that it does not count again.
const SESSION_TIME: Duration = Duration::from_secs(600);
/// Number of pauses for which a report of unreachable nodes counts, unless a later one replaces it.
const COMPLAINT_PAUSES: u32 = 5;
/// Stands for the mount in counters that belong to none. Mounts are numbered from 1.
const NO_MOUNT: MountId = MountId(0);

/// The sums of one leader.
#[derive(Debug)]
pub struct UsageLedger {
    id: u64,
    since_ms: u64,
    totals: Tables,
    sessions: HashMap<u64, Session>,
    /// The path and the prices of each mount, including removed ones.
    mounts: BTreeMap<MountId, (String, Option<Prices>)>,
    /// The number of processes that reported lately, as of the last sweep.
    reporters: u64,
    /// The nodes that cannot be reached, as of the last update.
    pub reachability: Reachability,
}

/// The last report of a process.
#[derive(Debug)]
struct Session {
    report: UsageReport,
    at: Instant,
}

/// The same counters, summed in four ways.
#[derive(Debug, Default)]
struct Tables {
    mounts: UsageTable,
    clients: UsageTable,
    nodes: UsageTable,
    prefixes: UsageTable,
}

impl UsageLedger {
    /// Returns an empty ledger that begins at `now_ms`.
    pub fn new(now_ms: u64) -> Self {
        Self {
            id: rand::random(),
            since_ms: now_ms,
            totals: Tables::default(),
            sessions: HashMap::new(),
            mounts: BTreeMap::new(),
            reporters: 0,
            reachability: Reachability::default(),
        }
    }

    /// Takes the paths and prices of the present mounts.
    pub fn update_mounts(&mut self, mounts: &MountTable) {
        for mount in mounts.iter() {
            self.mounts.insert(
                mount.id,
                (
                    mount.path.to_string(),
                    Prices::from_options(&mount.options).unwrap_or_default(),
                ),
            );
        }
    }

    /// Counts `report`, unless it was counted before or continues another ledger.
    pub fn record(
        &mut self,
        report: UsageReport,
        mounts: &MountTable,
        now: Instant,
    ) -> UsageReceipt {
        let is_repeated = self
            .sessions
            .get(&report.session)
            .is_some_and(|last| last.report.number >= report.number);
        if !is_repeated && report.ledger.is_none_or(|ledger| ledger == self.id) {
            if report.growth.iter().any(|(key, _)| {
                mount_of(key).is_some_and(|mount| !self.mounts.contains_key(&mount))
            }) {
                self.update_mounts(mounts);
            }
            self.totals.add(&report, &self.mounts, |growth| *growth);
            if self.sessions.len() < MAX_SESSIONS || self.sessions.contains_key(&report.session) {
                self.sessions
                    .insert(report.session, Session { report, at: now });
            }
        }
        UsageReceipt {
            ledger: self.id,
            pause_ms: self.pause().as_millis() as u64,
        }
    }

    /// Forgets processes that have long been silent, and counts those that report.
    pub fn sweep(&mut self, now: Instant) {
        self.sessions
            .retain(|_, session| now.saturating_duration_since(session.at) < SESSION_TIME);
        self.reporters = self.current_reports(now).count() as u64;
    }

    /// Finds the nodes of `view` that recent reports name as unreachable.
    pub fn update_reachability(&mut self, view: &ClusterView, now: Instant) {
        let valid = COMPLAINT_PAUSES * self.pause();
        let recent = self
            .sessions
            .values()
            .filter(|session| now.saturating_duration_since(session.at) < valid);
        self.reachability
            .update(view, recent.map(|session| &session.report));
    }

    /// Returns the sums, with their present rates and their prices.
    pub fn tables(&self, now: Instant) -> UsageTables {
        let mut rates = Tables::default();
        for report in self.current_reports(now) {
            let per_minute = |count: u64, _| {
                (u128::from(count) * 60_000 / u128::from(report.period_ms.max(1000))) as u64
            };
            rates.add(report, &self.mounts, |growth| {
                growth.zip(growth, per_minute)
            });
        }
        let prices = |mount: MountId| self.mounts.get(&mount)?.1;
        UsageTables {
            since_ms: self.since_ms,
            mounts: self.totals.mounts.rows(&rates.mounts, prices),
            clients: self.totals.clients.rows(&rates.clients, prices),
            nodes: self.totals.nodes.rows(&rates.nodes, prices),
            prefixes: self.totals.prefixes.rows(&rates.prefixes, prices),
        }
    }

    /// Returns the reports that show what their processes do now. A process that has become idle sends no further one.
    fn current_reports(&self, now: Instant) -> impl Iterator<Item = &UsageReport> {
        let valid = 2 * self.pause();
        let sessions = self
            .sessions
            .values()
            .filter(move |session| now.saturating_duration_since(session.at) < valid);
        sessions.map(|session| &session.report)
    }

    /// Returns the pause between two reports of a process.
    fn pause(&self) -> Duration {
        Duration::from_secs(1 + self.reporters / REPORTS_PER_SECOND)
    }
}

impl Tables {
    /// Adds what `scale` makes of each growth in `report` to the rows that it belongs to.
    fn add(
        &mut self,
        report: &UsageReport,
        mounts: &BTreeMap<MountId, (String, Option<Prices>)>,
        scale: impl Fn(&Usage) -> Usage,
    ) {
        let (client, node) = match &report.reporter {
            Reporter::Client(name) => (name.as_str(), None),
            Reporter::Node(node) => (JOBS, Some(node.to_string())),
        };
        for (key, growth) in &report.growth {
            let (growth, mount) = (scale(growth), mount_of(key).unwrap_or(NO_MOUNT));
            let path = mounts.get(&mount).map(|(path, _)| path.as_str());
            // Each request to a store is in two reports: as sent by a process, and as caused by reads. A mount counts the first.
            match (key, path, &node) {
                (UsageKey::Reads { prefix, .. }, Some(path), None) => {
                    let reads = Usage {
                        store_reads: 0,
                        store_read_bytes: 0,
                        ..growth
                    };
                    self.prefixes.add(prefix, mount, &growth);
                    self.mounts.add(path, mount, &reads);
                    self.clients.add(client, mount, &reads);
                }
                (UsageKey::Store(_), Some(path), node) => {
                    self.mounts.add(path, mount, &growth);
                    match node {
                        Some(node) => self.nodes.add(node, mount, &growth),
                        None => self.clients.add(client, mount, &growth),
                    }
                }
                (UsageKey::Fills(_), Some(_), _) => self.clients.add(client, mount, &growth),
                (UsageKey::Served, _, Some(node)) => self.nodes.add(node, mount, &growth),
                _ => {}
            }
        }
    }
}

/// Returns the mount that counters belong to.
const fn mount_of(key: &UsageKey) -> Option<MountId> {
    match key {
        UsageKey::Reads { mount, .. } | UsageKey::Store(mount) | UsageKey::Fills(mount) => {
            Some(*mount)
        }
        UsageKey::Served => None,
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::usage::OTHER;
    use millpond_proto::{Mount, MountPath, NodeId};

    use super::*;

    const MOUNT: MountId = MountId(1);

    fn mounts() -> MountTable {
        let mut table = MountTable::default();
        let options = [("price_per_1000_reads".to_owned(), "500".to_owned())].into();
        table
            .add(Mount {
                id: MOUNT,
                path: MountPath::parse("/m").unwrap(),
                ufs: String::new(),
                options,
            })
            .unwrap();
        table
    }

    fn report(reporter: Reporter, session: u64, growth: Vec<(UsageKey, Usage)>) -> UsageReport {
        UsageReport {
            reporter,
            session,
            number: 1,
            ledger: None,
            period_ms: 2000,
            growth,
            unreachable: Vec::new(),
        }
    }

    /// Returns the report of a client whose 100 bytes made a node read two blocks.
    fn cold_read(name: &str, session: u64) -> UsageReport {
        let fills = Usage {
            store_reads: 2,
            ..Usage::default()
        };
        let reads = (
            UsageKey::Reads {
                mount: MOUNT,
                prefix: "/m/a".to_owned(),
            },
            Usage {
                read_bytes: 100,
                ..fills
            },
        );
        report(
            Reporter::Client(name.to_owned()),
            session,
            vec![reads, (UsageKey::Fills(MOUNT), fills)],
        )
    }

    #[test]
    fn a_request_to_a_store_counts_once_in_each_table_even_if_its_report_is_repeated() {
        let (mut ledger, now) = (UsageLedger::new(0), Instant::now());
        let sent = vec![(
            UsageKey::Store(MOUNT),
            Usage {
                store_reads: 2,
                ..Usage::default()
            },
        )];
        let of_old_leader = UsageReport {
            ledger: Some(ledger.id ^ 1),
            ..cold_read("b", 3)
        };
        for report in [
            cold_read("a", 1),
            cold_read("a", 1),
            report(Reporter::Node(NodeId(1)), 2, sent),
            of_old_leader,
        ] {
            ledger.record(report, &mounts(), now);
        }
        let tables = ledger.tables(now);
        for rows in [
            &tables.mounts,
            &tables.clients,
            &tables.nodes,
            &tables.prefixes,
        ] {
            assert_eq!(
                (rows.len(), rows[0].total.store_reads, rows[0].cost),
                (1, 2, Some(1.0)),
                "{rows:?}"
            );
        }
        assert_eq!(tables.clients[0].per_minute.read_bytes, 3000);
        assert_eq!(
            ledger.tables(now + SESSION_TIME).clients[0].per_minute,
            Usage::default()
        );
    }

    #[test]
    fn any_number_of_labels_takes_a_limited_number_of_rows_and_loses_nothing() {
        let (mut ledger, now) = (UsageLedger::new(0), Instant::now());
        for session in 0..3000 {
            ledger.record(
                cold_read(&format!("job={session}"), session),
                &mounts(),
                now,
            );
        }
        let clients = ledger.tables(now).clients;
        assert!(clients.len() <= table::MAX_ROWS + 1);
        assert!(
            ["job=2999", OTHER]
                .iter()
                .all(|name| clients.iter().any(|row| row.name == *name))
        );
        assert_eq!(
            clients.iter().map(|row| row.total.read_bytes).sum::<u64>(),
            300_000
        );
    }
}
