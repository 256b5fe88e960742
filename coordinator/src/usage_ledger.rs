//! Adds up the usage reports of clients and nodes. The leader keeps the sums in memory; they are not in the log.
//!
//! | module | holds |
//! |---|---|
//! | `table` | one table of sums, with a limited number of rows |
//! | `reachability` | the nodes that the reporting processes cannot reach |
//! | `stores` | the state of each store |
//! | `history` | the sums of the last hour |
//! | `metrics` | the sums for Prometheus |

mod history;
mod metrics;
mod reachability;
mod stores;
mod table;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use millpond_proto::history::{History, HistoryStep};
use millpond_proto::price::Prices;
use millpond_proto::process::ClientGroup;
use millpond_proto::usage::{
    JOBS, Reporter, Usage, UsageKey, UsageReceipt, UsageReport, UsageTables,
};
use millpond_proto::{ClusterView, MountId, MountTable, NodeId};

pub(crate) use self::metrics::UsageCollector;
pub(crate) use self::reachability::Reachability;

use self::history::RecentUsage;
use self::stores::{HeardComplaint, StoreStates};
use self::table::UsageTable;

/// Number of reports per second above which processes are told to report less often than once a second.
const REPORTS_PER_SECOND: u64 = 500;
/// Most processes whose last report is remembered.
const MAX_SESSIONS: usize = 50_000;
/// Time for which a last report is remembered, so that it does not count again.
const SESSION_TIME: Duration = Duration::from_secs(600);
/// Number of pauses for which a report of unreachable nodes or stores counts, unless a later one replaces it.
const COMPLAINT_PAUSES: u32 = 5;
/// Number of pauses for which a silent client is listed. An idle one reports after ten.
const CLIENT_PAUSES: u32 = 25;
/// Stands for the mount in counters that belong to none. Mounts are numbered from 1.
const NO_MOUNT: MountId = MountId(0);

/// The sums of one leader.
#[derive(Debug)]
pub(crate) struct UsageLedger {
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
    /// The state of each store, as of the last update.
    pub(crate) stores: StoreStates,
    recent: RecentUsage,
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
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            id: rand::random(),
            since_ms: now_ms,
            totals: Tables::default(),
            sessions: HashMap::new(),
            mounts: BTreeMap::new(),
            reporters: 0,
            reachability: Reachability::default(),
            stores: StoreStates::default(),
            recent: RecentUsage::default(),
        }
    }

    /// Takes the paths and prices of the present mounts.
    pub(crate) fn update_mounts(&mut self, mounts: &MountTable) {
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
    pub(crate) fn record(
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
            self.add_to_recent(&report, now);
            if self.sessions.len() < MAX_SESSIONS || self.sessions.contains_key(&report.session) {
                let at = now;
                self.sessions.insert(report.session, Session { report, at });
            }
        }
        UsageReceipt {
            ledger: self.id,
            pause_ms: self.pause().as_millis() as u64,
        }
    }

    /// Adds a report to the history, and notes the stores that it has used.
    fn add_to_recent(&mut self, report: &UsageReport, now: Instant) {
        let state = &report.state;
        let mut step = HistoryStep::default();
        for (key, growth) in &report.growth {
            match (key, &report.reporter) {
                (UsageKey::Reads { .. }, _) => step.usage.add(&without_requests(growth)),
                (UsageKey::Store(mount), _) => {
                    step.usage.add(growth);
                    if growth.store_requests() > 0 && !state.silent_stores.contains(mount) {
                        self.stores.note_requests(*mount, now);
                    }
                }
                (UsageKey::Fills(_), Reporter::Node(_)) => {
                    step.loaded_bytes = step.loaded_bytes.saturating_add(growth.store_read_bytes);
                }
                _ => {}
            }
        }
        let last = self.sessions.get(&report.session);
        // A report that continues a forgotten one does not tell which errors are new.
        if last.is_some() || report.ledger.is_none() {
            let known = last
                .map(|it| it.report.state.store_errors)
                .unwrap_or_default();
            step.errors = state.store_errors.zip(&known, u64::saturating_sub);
            let known = last.map_or(0, |it| it.report.state.failed_reads);
            step.failed_reads = state.failed_reads.saturating_sub(known);
            let known = last.map_or(0, |it| it.report.state.look_up_wait_us);
            step.look_up_wait_us = state.look_up_wait_us.saturating_sub(known);
        }
        self.recent.add(&step, report.period_ms, now);
    }

    /// Forgets processes that have long been silent, and counts those that report.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.sessions
            .retain(|_, session| now.saturating_duration_since(session.at) < SESSION_TIME);
        self.reporters = self.current_reports(now).count() as u64;
        self.recent.advance(now);
    }

    /// Finds the nodes of `view` that recent reports name as unreachable.
    pub(crate) fn update_reachability(&mut self, view: &ClusterView, now: Instant) {
        let valid = COMPLAINT_PAUSES * self.pause();
        let recent = self
            .sessions
            .values()
            .filter(|session| now.saturating_duration_since(session.at) < valid);
        self.reachability
            .update(view, recent.map(|session| &session.report));
    }

    /// Finds the state of the store of each of `mounts`. `now_ms` is `now` in Unix time.
    pub(crate) fn update_stores(&mut self, mounts: &MountTable, now: Instant, now_ms: u64) {
        let valid = COMPLAINT_PAUSES * self.pause();
        let complaints = self.sessions.values().flat_map(|session| {
            let age = now.saturating_duration_since(session.at);
            let from = &session.report.reporter;
            let complaints = session.report.state.complaints.iter();
            complaints.map(move |complaint| HeardComplaint {
                from,
                complaint,
                age,
            })
        });
        let recent = complaints.filter(|heard| heard.age < valid);
        self.stores.update(mounts, recent, now, now_ms);
    }

    /// Returns the nodes that have lately said that they scan their disks, sorted.
    pub(crate) fn scanning_nodes(&self, now: Instant) -> Vec<NodeId> {
        let valid = COMPLAINT_PAUSES * self.pause();
        let scanning = self.sessions.values().filter_map(|session| {
            let is_recent = now.saturating_duration_since(session.at) < valid;
            match session.report.reporter {
                Reporter::Node(node) if is_recent && session.report.state.is_scanning => Some(node),
                _ => None,
            }
        });
        scanning.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the steps of the last hour to which no report will add. `now_ms` is `now` in Unix time.
    pub(crate) fn history(&mut self, now: Instant, now_ms: u64) -> History {
        self.recent.history(2 * self.pause(), now, now_ms)
    }

    /// Returns the running clients by name and release, without those that are part of a node.
    pub(crate) fn clients(&self, now: Instant) -> Vec<ClientGroup> {
        let mut groups: BTreeMap<_, ClientGroup> = BTreeMap::new();
        for Session { report, at } in self.sessions.values() {
            let Reporter::Client(name) = &report.reporter else {
                continue;
            };
            let state = &report.state;
            let age = now.saturating_duration_since(*at);
            if name == JOBS || state.is_ending || age >= CLIENT_PAUSES * self.pause() {
                continue;
            }
            let group = groups.entry((name, &state.release)).or_default();
            group.name.clone_from(name);
            group.release.clone_from(&state.release);
            group.processes += 1;
            if age < 2 * self.pause() {
                let read = report.growth.iter().map(|(_, growth)| growth.read_bytes);
                let read = read.fold(0, u64::saturating_add).saturating_mul(1000);
                let rate = read / report.period_ms.max(1000);
                group.bytes_per_second = group.bytes_per_second.saturating_add(rate);
            }
        }
        groups.into_values().collect()
    }

    /// Returns the sums, with their present rates and their prices.
    pub(crate) fn tables(&self, now: Instant) -> UsageTables {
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
            scanning: self.scanning_nodes(now),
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
                    let reads = without_requests(&growth);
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

/// Returns a client's `reads` without the requests to stores, which their senders report too.
const fn without_requests(reads: &Usage) -> Usage {
    Usage {
        store_reads: 0,
        store_read_bytes: 0,
        ..*reads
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
    use millpond_proto::health::{StoreComplaint, StoreState};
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
            state: Default::default(),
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
    fn a_store_has_the_worst_state_that_a_recent_report_names() {
        let (mut ledger, now) = (UsageLedger::new(0), Instant::now());
        let reports = [
            (Reporter::Node(NodeId(2)), StoreState::Failing, 9, "older"),
            (Reporter::Node(NodeId(1)), StoreState::Throttling, 1, "mild"),
            (Reporter::Client("a".into()), StoreState::Failing, 2, "last"),
        ];
        for (session, (reporter, fault, seconds, error)) in (1..).zip(reports) {
            let age = Duration::from_secs(seconds);
            let mut report = report(reporter, session, Vec::new());
            report.state.complaints =
                vec![StoreComplaint::new(MOUNT, fault, age, error.into(), age)];
            ledger.record(report, &mounts(), now);
        }
        let mut health_at = |seconds: u64| {
            let at = now + Duration::from_secs(seconds);
            ledger.update_stores(&mounts(), at, 100_000 + 1000 * seconds);
            ledger.stores.of(&mounts()).remove(0)
        };
        let health = health_at(1);
        assert_eq!(
            health.describe(101_000).unwrap(),
            "store of /m has been failing for 10 s, on node-2 and 1 client"
        );
        assert_eq!(health.last_error.unwrap(), "last");
        // The processes have gone silent.
        assert_eq!(health_at(6).state, StoreState::Idle);
    }

    #[test]
    fn requests_without_an_answer_do_not_make_a_store_ok() {
        let now = Instant::now();
        for (silent, expected) in [(vec![MOUNT], StoreState::Idle), (vec![], StoreState::Ok)] {
            let mut ledger = UsageLedger::new(0);
            let sent = Usage {
                store_lists: 1,
                ..Usage::default()
            };
            let mut usage = report(
                Reporter::Node(NodeId(1)),
                1,
                vec![(UsageKey::Store(MOUNT), sent)],
            );
            usage.state.silent_stores = silent;
            ledger.record(usage, &mounts(), now);
            ledger.update_stores(&mounts(), now, 0);
            assert_eq!(ledger.stores.of(&mounts())[0].state, expected);
        }
    }

    #[test]
    fn each_failed_read_is_in_the_history_once() {
        let mut ledger = UsageLedger::new(0);
        let mut now = Instant::now();
        ledger.sweep(now);
        for (number, total) in [(1, 2), (2, 2), (3, 5)] {
            now += Duration::from_secs(2);
            let mut usage = UsageReport {
                number,
                ..cold_read("a", 1)
            };
            usage.state.failed_reads = total;
            usage.state.look_up_wait_us = 100 * total;
            ledger.record(usage, &mounts(), now);
        }
        let history = ledger.history(now + Duration::from_secs(10), 0);
        assert_eq!(history.steps[0].failed_reads, 5);
        assert_eq!(history.steps[0].look_up_wait_us, 500);
    }

    #[test]
    fn running_clients_are_listed_and_ended_ones_are_not() {
        let (mut ledger, now) = (UsageLedger::new(0), Instant::now());
        for (session, is_ending) in [(2, false), (3, false), (4, true)] {
            let mut report = cold_read("a", session);
            report.state.release = "9.0.0".to_owned();
            report.state.is_ending = is_ending;
            ledger.record(report, &mounts(), now);
        }
        let clients = ledger.clients(now);
        let clients = clients.iter();
        let rows = clients.map(|it| (it.release.as_str(), it.processes, it.bytes_per_second));
        assert_eq!(rows.collect::<Vec<_>>(), [("9.0.0", 2, 100)]);
        assert_eq!(ledger.clients(now + Duration::from_secs(30)), []);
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
