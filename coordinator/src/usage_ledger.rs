//! Adds up the usage reports of clients and nodes. The leader keeps the sums in memory; they are not in the log.
//!
//! | module | holds |
//! |---|---|
//! | `sums` | the rows that each counter of a report belongs to |
//! | `sharing` | the requests of nodes, shared among the reads that have caused them |
//! | `table` | one table of sums, with a limited number of rows |
//! | `reachability` | the nodes that the reporting processes cannot reach |
//! | `stores` | the state of each store |
//! | `history` | the sums of the last hour |
//! | `metrics` | the sums for Prometheus |

mod history;
mod metrics;
mod reachability;
mod sharing;
mod stores;
mod sums;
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
use self::sums::{KnownMounts, NO_MOUNT, Sums, client_of, mount_of, without_requests};
use self::table::UsageTable;
use crate::usage_history::{HOUR_MS, HourlyUsage, KnownMount, Period};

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
/// Number of pauses in a window of the sharing of requests. Each busy process reports in it.
const SHARING_PAUSES: u32 = 2;
/// Most clients that the history names for one hour.
const MAX_CLIENTS_OF_HOUR: usize = 256;

/// The sums of one leader.
#[derive(Debug)]
pub(crate) struct UsageLedger {
    id: u64,
    /// The time at which this coordinator began to lead; `None` until then.
    since_ms: Option<u64>,
    totals: Sums,
    /// The end of the last window in which requests were shared.
    shared_at: Option<Instant>,
    /// The beginning of the present hour, or of the lead within it.
    hour_began_ms: u64,
    /// The failed requests to stores since then.
    store_errors: u64,
    sessions: HashMap<u64, Session>,
    mounts: KnownMounts,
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

impl UsageLedger {
    /// Returns an empty ledger.
    pub(crate) fn new() -> Self {
        Self {
            id: rand::random(),
            since_ms: None,
            totals: Sums::default(),
            shared_at: None,
            hour_began_ms: 0,
            store_errors: 0,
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
            let known = KnownMount {
                path: mount.path.to_string(),
                owner: Some(mounts.quota_holder(mount).id),
                prices: Prices::of(mount),
            };
            self.mounts.insert(mount.id, known);
        }
    }

    /// Begins the history of this leader at `now_ms`, unless it has begun.
    pub(crate) const fn begin(&mut self, now_ms: u64) {
        if self.since_ms.is_none() {
            self.since_ms = Some(now_ms);
            self.hour_began_ms = now_ms;
        }
    }

    /// Returns the usage of the present hour up to `now_ms`.
    pub(crate) fn present_hour(&self, now_ms: u64) -> HourlyUsage {
        self.hour_of(&self.totals.hour_with_all_costs(), now_ms)
    }

    /// Returns the usage of an hour that has ended before `now_ms`, and begins the next one. That
    /// gets the requests that are not shared yet.
    pub(crate) fn take_ended_hour(&mut self, now_ms: u64) -> Option<HourlyUsage> {
        if self.since_ms.is_none() || now_ms < end_of_hour(self.hour_began_ms) {
            return None;
        }
        let sums = std::mem::take(&mut self.totals.hour);
        let ended = self.hour_of(&sums, now_ms);
        self.store_errors = 0;
        self.hour_began_ms = now_ms - now_ms % HOUR_MS;
        Some(ended)
    }

    /// Returns the usage of the present hour at the end of the lead, and forgets all.
    pub(crate) fn end(&mut self, now_ms: u64) -> HourlyUsage {
        std::mem::replace(self, Self::new()).present_hour(now_ms)
    }

    /// Returns `sums` as the usage of the present hour up to `now_ms`.
    fn hour_of(&self, sums: &UsageTable, now_ms: u64) -> HourlyUsage {
        let from_ms = self.since_ms.map_or(now_ms, |_| self.hour_began_ms);
        let period = Period {
            from_ms,
            to_ms: now_ms.clamp(from_ms, end_of_hour(from_ms)),
            ledger: self.id,
        };
        let mut usage = HourlyUsage::new(period, self.store_errors);
        let none = KnownMount::default();
        for ((client, mount), sum) in sums.busiest(MAX_CLIENTS_OF_HOUR) {
            usage.add_row(self.mounts.get(&mount).unwrap_or(&none), client, &sum);
        }
        usage
    }

    /// Counts `report`, unless it was counted before.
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
        let ledger = report.ledger.unwrap_or_default();
        if !is_repeated {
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
            ledger,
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
        if last.is_some() || report.number == 1 {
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
        let errors = [
            step.errors.failed,
            step.errors.refused,
            step.errors.throttled,
        ];
        self.store_errors = errors
            .into_iter()
            .fold(self.store_errors, u64::saturating_add);
        if step.look_up_wait_us > 0 {
            let waits = Usage {
                wait_us: step.look_up_wait_us,
                ..Usage::default()
            };
            self.totals.hour.add(client_of(report), NO_MOUNT, &waits);
        }
    }

    /// Forgets processes that have long been silent, counts those that report, and shares the requests of nodes.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.sessions
            .retain(|_, session| now.saturating_duration_since(session.at) < SESSION_TIME);
        self.reporters = self.current_reports(now).count() as u64;
        self.recent.advance(now);
        let window = SHARING_PAUSES * self.pause();
        if (self.shared_at).is_none_or(|at| now.saturating_duration_since(at) >= window) {
            self.totals.share_costs(&self.mounts);
            self.shared_at = Some(now);
        }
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
        let mut rates = Sums::default();
        for report in self.current_reports(now) {
            let per_minute = |count: u64, _| {
                (u128::from(count) * 60_000 / u128::from(report.period_ms.max(1000))) as u64
            };
            rates.add(report, &self.mounts, |growth| {
                growth.zip(growth, per_minute)
            });
        }
        rates.share_all_costs(&self.mounts);
        let prices = |mount: MountId| self.mounts.get(&mount)?.prices;
        UsageTables {
            since_ms: self.since_ms.unwrap_or_default(),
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

/// Returns the end of the hour in which `time_ms` lies.
const fn end_of_hour(time_ms: u64) -> u64 {
    (time_ms / HOUR_MS + 1) * HOUR_MS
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
            store_read_bytes: 200,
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
        let (mut ledger, now) = (UsageLedger::new(), Instant::now());
        let sent = vec![(
            UsageKey::Store(MOUNT),
            Usage {
                store_reads: 2,
                ..Usage::default()
            },
        )];
        for report in [
            cold_read("a", 1),
            cold_read("a", 1),
            report(Reporter::Node(NodeId(1)), 2, sent),
        ] {
            ledger.record(report, &mounts(), now);
        }
        let hour = ledger.present_hour(0);
        let at_once = hour.rows().map(|row| row.usage.store_reads);
        assert_eq!(Vec::from_iter(at_once), [2]);
        ledger.totals.share_all_costs(&ledger.mounts);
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
    fn a_process_of_0_9_0_is_not_made_to_send_its_totals_again() {
        let (mut ledger, now) = (UsageLedger::new(), Instant::now());
        let continued = UsageReport {
            ledger: Some(7),
            number: 30,
            ..cold_read("a", 1)
        };
        assert_eq!(ledger.record(continued, &mounts(), now).ledger, 7);
        assert_eq!(ledger.tables(now).mounts[0].total.read_bytes, 100);
    }

    #[test]
    fn each_read_is_in_one_hour_and_the_hours_leave_no_gap() {
        let (mut ledger, now) = (UsageLedger::new(), Instant::now());
        let summary = |hour: HourlyUsage| {
            let bytes = hour.rows().map(|row| row.usage.read_bytes).sum::<u64>();
            (
                hour.period.from_ms..hour.period.to_ms,
                bytes,
                hour.rows().count(),
            )
        };
        ledger.begin(500);
        for session in 0..300 {
            ledger.record(cold_read(&session.to_string(), session), &mounts(), now);
        }
        assert!(ledger.take_ended_hour(HOUR_MS - 1).is_none());
        let first = ledger.take_ended_hour(HOUR_MS + 400).unwrap();
        assert_eq!(
            summary(first),
            (500..HOUR_MS, 30_000, MAX_CLIENTS_OF_HOUR + 1)
        );
        ledger.record(cold_read("a", 300), &mounts(), now);
        let second = ledger.end(HOUR_MS + 900);
        assert_eq!(summary(second), (HOUR_MS..HOUR_MS + 900, 100, 1));
    }

    #[test]
    fn a_store_has_the_worst_state_that_a_recent_report_names() {
        let (mut ledger, now) = (UsageLedger::new(), Instant::now());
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
            let mut ledger = UsageLedger::new();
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
        let mut ledger = UsageLedger::new();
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
        let (mut ledger, now) = (UsageLedger::new(), Instant::now());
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
        let (mut ledger, now) = (UsageLedger::new(), Instant::now());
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
