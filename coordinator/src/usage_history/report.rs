//! Adds the hours of a period up, and calculates what the cache has saved in them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use millpond_proto::clock::from_unix_ms;
use millpond_proto::price::Prices;
use millpond_proto::report::{BASELINE, Gap, Grouping, PriceUse, Report, ReportQuery, ReportRow};
use millpond_proto::usage::{OTHER, Usage};
use millpond_proto::{MountId, MountPath};

use super::files::UsageFiles;
use super::hour::{HOUR_MS, HourlyRow, HourlyUsage, Period};

/// Most rows of a report. The smallest ones are added up as [`OTHER`]. All hours of the history fit.
const MAX_ROWS: usize = 5000;

/// Shortest gap that is named, in milliseconds.
const SHORTEST_GAP_MS: u64 = 1000;

/// The parts of the cluster's present state that a report needs.
#[derive(Debug, Default)]
pub(crate) struct ReportScope {
    /// The paths of the team that asks; `None` if the caller sees everything.
    pub(crate) visible: Option<Vec<MountPath>>,
    /// The paths of all teams.
    pub(crate) teams: Vec<MountPath>,
    /// The present cluster mounts with their prices, which apply to their past too.
    pub(crate) mounts: BTreeMap<MountId, Option<Prices>>,
}

/// A report in the making.
#[derive(Debug)]
pub(crate) struct ReportMaker {
    query: ReportQuery,
    scope: ReportScope,
    groups: BTreeMap<String, Group>,
    /// The usage of each visible cluster mount by all clients.
    mounts: BTreeMap<String, Usage>,
    /// The origins of the prices that were used, with their cluster mounts.
    price_sources: BTreeMap<Option<&'static str>, BTreeSet<String>>,
    gaps: Vec<Gap>,
    /// The end of the hours that were added.
    known_to_ms: u64,
}

/// The sums for one row.
#[derive(Debug, Default)]
struct Group {
    by_mount: BTreeMap<String, Usage>,
    saved_money: Option<f64>,
    spent_money: Option<f64>,
    look_up_wait_us: u64,
    store_errors: u64,
}

impl ReportMaker {
    /// Begins the report for `query`.
    pub(crate) fn new(mut query: ReportQuery, scope: ReportScope) -> Self {
        query.since_ms -= query.since_ms % HOUR_MS;
        Self {
            known_to_ms: query.since_ms,
            query,
            scope,
            groups: BTreeMap::new(),
            mounts: BTreeMap::new(),
            price_sources: BTreeMap::new(),
            gaps: Vec::new(),
        }
    }

    /// Returns the report of `files` and of the `present` hour, which is newer than its file.
    pub(crate) fn make(mut self, files: &UsageFiles, present: &HourlyUsage) -> io::Result<Report> {
        let now_ms = present.period.to_ms;
        let until_ms = self.query.until_ms.unwrap_or(now_ms).min(now_ms);
        let hours = self.query.since_ms..until_ms.next_multiple_of(HOUR_MS);
        let is_wanted = |it: &Period| hours.contains(&it.from_ms);
        files.read_each(
            |it| is_wanted(it) && it.start() != present.period.start(),
            |period, hour| self.add_hour(period, hour),
        )?;
        if is_wanted(&present.period) {
            self.add_hour(present.period, Some(present));
        }
        let until_ms = hours.end.min(now_ms);
        self.note_gap_until(until_ms);
        Ok(self.finish(until_ms))
    }

    /// Adds the next period, whose `hour` is `None` if its file is damaged.
    fn add_hour(&mut self, period: Period, hour: Option<&HourlyUsage>) {
        self.note_gap_until(period.from_ms);
        self.known_to_ms = self.known_to_ms.max(period.to_ms);
        let Some(hour) = hour else {
            return self.gaps.push(Gap {
                from_ms: period.from_ms,
                to_ms: period.to_ms,
                is_damaged: true,
            });
        };
        let time = self.name_of_time(period.from_ms);
        // An idle hour gets its row too. Only one of which nothing is known has none.
        if let Some(time) = &time {
            let errors = &mut self.groups.entry(time.clone()).or_default().store_errors;
            *errors = errors.saturating_add(hour.store_errors);
        }
        for row in hour.rows() {
            self.add_row(&row, time.as_deref());
        }
    }

    fn add_row(&mut self, row: &HourlyRow<'_>, time: Option<&str>) {
        let path = &row.mount.path;
        let is_of_look_ups = path.is_empty();
        let owner = row.mount.owner.and_then(|it| self.scope.mounts.get(&it));
        let prices = owner.map_or(row.mount.prices, |prices| *prices);
        let is_visible = match &self.scope.visible {
            _ if is_of_look_ups => self.shows_look_ups(),
            // A removed cluster mount may have been another team's.
            Some(own) => owner.is_some() && own.iter().any(|it| it.covers(path)),
            None => true,
        };
        if !is_visible {
            return;
        }
        if !is_of_look_ups {
            self.mounts.entry(path.clone()).or_default().add(&row.usage);
        }
        let has_label = |label: &String| labels_of(row.client).any(|it| it == label);
        if !self.query.labels.iter().all(has_label) {
            return;
        }
        let name = time.unwrap_or_else(|| self.name_of(row)).to_owned();
        let group = self.groups.entry(name).or_default();
        if is_of_look_ups {
            group.look_up_wait_us = group.look_up_wait_us.saturating_add(row.usage.wait_us);
            return;
        }
        let sum = group.by_mount.entry(path.clone()).or_default();
        sum.add(&row.usage);
        add_known(
            &mut group.saved_money,
            prices.map(|it| saved_money(&row.usage, &it)),
        );
        add_known(&mut group.spent_money, prices.map(|it| it.cost(&row.usage)));
        let source = prices.map(|it| it.source());
        self.price_sources
            .entry(source)
            .or_default()
            .insert(path.clone());
    }

    /// Returns the name of the row for `time_ms`, if the rows are hours or days.
    fn name_of_time(&self, time_ms: u64) -> Option<String> {
        let time = humantime::format_rfc3339_seconds(from_unix_ms(time_ms)).to_string();
        let (day, clock) = time.split_once('T')?;
        match self.query.by {
            Grouping::Day => Some(day.to_owned()),
            Grouping::Hour => Some(format!("{day} {}:00", &clock[..2])),
            _ => None,
        }
    }

    /// Returns the name of the row that `row` belongs to, if the rows are no times.
    fn name_of<'a>(&'a self, row: &HourlyRow<'a>) -> &'a str {
        match &self.query.by {
            Grouping::Team => {
                let teams = self
                    .scope
                    .teams
                    .iter()
                    .filter(|it| it.covers(&row.mount.path));
                let innermost = teams.map(MountPath::as_str).max_by_key(|it| it.len());
                innermost.unwrap_or_default()
            }
            Grouping::Label(key) => {
                let mut labels = labels_of(row.client).filter_map(|it| it.split_once('='));
                labels
                    .find(|(of, _)| of == key)
                    .map_or("", |(_, value)| value)
            }
            Grouping::Mount => &row.mount.path,
            _ => row.client,
        }
    }

    /// Reports whether the rows have the waits for lookups, which belong to no cluster mount.
    const fn shows_look_ups(&self) -> bool {
        self.scope.visible.is_none() && !matches!(self.query.by, Grouping::Mount | Grouping::Team)
    }

    const fn is_by_time(&self) -> bool {
        matches!(self.query.by, Grouping::Hour | Grouping::Day)
    }

    fn note_gap_until(&mut self, to_ms: u64) {
        if to_ms.saturating_sub(self.known_to_ms) >= SHORTEST_GAP_MS {
            self.gaps.push(Gap {
                from_ms: self.known_to_ms,
                to_ms,
                is_damaged: false,
            });
        }
    }

    fn finish(mut self, until_ms: u64) -> Report {
        let mut groups = Vec::from_iter(std::mem::take(&mut self.groups));
        if !self.is_by_time() {
            groups.sort_by_cached_key(|(_, group)| Reverse(group.sum().read_bytes));
        }
        if groups.len() > MAX_ROWS {
            let other = Group::of_all(&groups[MAX_ROWS..]);
            groups.truncate(MAX_ROWS);
            groups.push((OTHER.to_owned(), other));
        }
        let prices = self
            .price_sources
            .iter()
            .rev()
            .map(|(source, mounts)| PriceUse {
                source: source.map(str::to_owned),
                mounts: Vec::from_iter(mounts.iter().cloned()),
            });
        Report {
            since_ms: self.query.since_ms,
            until_ms,
            baseline: BASELINE.to_owned(),
            total: self.row("total", &Group::of_all(&groups)),
            rows: Vec::from_iter(groups.iter().map(|(name, group)| self.row(name, group))),
            prices: prices.collect(),
            gaps: self.gaps,
            changes: Vec::new(),
        }
    }

    /// Returns the sums and the savings of `group`.
    fn row(&self, name: &str, group: &Group) -> ReportRow {
        let usage = group.sum();
        let shows_errors = self.is_by_time() && self.scope.visible.is_none();
        let mut row = ReportRow {
            name: name.to_owned(),
            usage,
            saved_bytes: difference(usage.read_bytes, usage.store_read_bytes),
            saved_requests: difference(
                usage.blocks_begun,
                usage.store_reads.saturating_add(usage.store_lists),
            ),
            saved_money: group.saved_money,
            spent_money: group.spent_money,
            look_up_wait_us: self.shows_look_ups().then_some(group.look_up_wait_us),
            store_errors: shows_errors.then_some(group.store_errors),
            ..ReportRow::default()
        };
        for (mount, usage) in &group.by_mount {
            let all = &self.mounts[mount];
            if all.store_read_bytes > 0 && all.store_read_us > 0 {
                let per_byte = all.store_read_us as f64 / 1e6 / all.store_read_bytes as f64;
                let saved = difference(usage.read_bytes, usage.store_read_bytes);
                add_known(&mut row.saved_wait_seconds, Some(saved as f64 * per_byte));
            }
        }
        row
    }
}

impl Group {
    fn of_all(groups: &[(String, Self)]) -> Self {
        let mut all = Self::default();
        for (_, group) in groups {
            all.look_up_wait_us = all.look_up_wait_us.saturating_add(group.look_up_wait_us);
            all.store_errors = all.store_errors.saturating_add(group.store_errors);
            add_known(&mut all.saved_money, group.saved_money);
            add_known(&mut all.spent_money, group.spent_money);
            for (mount, usage) in &group.by_mount {
                all.by_mount.entry(mount.clone()).or_default().add(usage);
            }
        }
        all
    }

    fn sum(&self) -> Usage {
        let mut sum = Usage::default();
        self.by_mount.values().for_each(|usage| sum.add(usage));
        sum
    }
}

/// Returns the labels in the name of a client. A comma that no further key follows is part of a value.
fn labels_of(client: &str) -> impl Iterator<Item = &str> {
    let has_key = |at: &usize| {
        client[at + 1..]
            .split(',')
            .next()
            .is_some_and(|it| it.contains('='))
    };
    let ends = client.match_indices(',').map(|(at, _)| at).filter(has_key);
    let mut start = 0;
    ends.chain([client.len()])
        .map(move |end| &client[std::mem::replace(&mut start, end + 1)..end])
}

/// Adds `more` to `sum`, which stays unknown only while all its parts are.
fn add_known(sum: &mut Option<f64>, more: Option<f64>) {
    if let Some(more) = more {
        *sum.get_or_insert_default() += more;
    }
}

/// Returns the price of the baseline's reads, less that of those in `usage`. Both have the same writes.
fn saved_money(usage: &Usage, prices: &Prices) -> f64 {
    let baseline = Usage {
        store_reads: usage.blocks_begun,
        store_lists: 0,
        store_read_bytes: usage.read_bytes,
        ..*usage
    };
    prices.cost(&baseline) - prices.cost(usage)
}

fn difference(baseline: u64, actual: u64) -> i64 {
    (i128::from(baseline) - i128::from(actual)).clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

#[cfg(test)]
mod tests {
    use millpond_proto::price::Cloud;

    use super::*;
    use crate::usage_history::KnownMount;

    const DAY_MS: u64 = 24 * HOUR_MS;

    /// Returns the hour `number` of 1970, in which two teams have read if it `has_reads`.
    fn hour(number: u64, has_reads: bool) -> HourlyUsage {
        let period = Period {
            from_ms: number * HOUR_MS,
            ledger: 1,
            to_ms: (number + 1) * HOUR_MS,
        };
        let usage = |blocks_begun, store_reads| Usage {
            read_bytes: blocks_begun * 100,
            blocks_begun,
            store_reads,
            store_read_bytes: store_reads * 100,
            store_read_us: store_reads * 1_000_000,
            store_writes: 1000,
            ..Usage::default()
        };
        let look_ups = Usage {
            wait_us: 5,
            ..Usage::default()
        };
        let mut hour = HourlyUsage::new(period, 3);
        if has_reads {
            let mount = |path: &str, owner, prices| KnownMount {
                path: path.to_owned(),
                owner: Some(MountId(owner)),
                prices,
            };
            let snapshot = mount("/a/v1", 1, Some(Cloud::Aws.prices()));
            hour.add_row(&snapshot, "job=x,y,site=s", &usage(3000, 1000));
            hour.add_row(&mount("/b", 2, None), "host", &usage(10, 30));
            hour.add_row(&KnownMount::default(), "host", &look_ups);
        }
        hour
    }

    /// Returns the report of hours 0, 1, 3 and 24, of which 1 is idle and 3 is damaged. Since then,
    /// `/a/v1` was removed, and `/b` was replaced.
    fn report(query: ReportQuery, team: Option<&str>) -> Report {
        let dir = tempfile::tempdir().unwrap();
        let files = UsageFiles::new(dir.path());
        let hours = [hour(0, true), hour(1, false), hour(3, true), hour(24, true)];
        files.store(&hours, DAY_MS).unwrap();
        let damaged = format!("usage/{}", hours[2].period);
        std::fs::write(dir.path().join(damaged), "").unwrap();
        let paths = |path| vec![MountPath::parse(path).unwrap()];
        let scope = ReportScope {
            visible: team.map(paths),
            teams: paths("/a"),
            mounts: [(MountId(1), Some(Cloud::Aws.prices())), (MountId(3), None)].into(),
        };
        ReportMaker::new(query, scope)
            .make(&files, &hours[3])
            .unwrap()
    }

    fn by(by: Grouping) -> ReportQuery {
        ReportQuery {
            since_ms: 1,
            until_ms: None,
            by,
            labels: Vec::new(),
        }
    }

    fn saved(report: &Report) -> Vec<(&str, i64)> {
        Vec::from_iter(report.rows.iter().map(|it| (&*it.name, it.saved_requests)))
    }

    #[test]
    fn every_grouping_has_the_same_total_and_a_saving_can_be_negative() {
        let hours = [
            ("1970-01-01 00:00", 1980),
            ("1970-01-01 01:00", 0),
            ("1970-01-02 00:00", 1980),
        ];
        for (grouping, rows) in [
            (Grouping::Hour, &hours[..]),
            (Grouping::Day, &[("1970-01-01", 1980), ("1970-01-02", 1980)]),
            (Grouping::Mount, &[("/a/v1", 4000), ("/b", -40)]),
            (Grouping::Team, &[("/a", 4000), ("", -40)]),
            (Grouping::Client, &[("job=x,y,site=s", 4000), ("host", -40)]),
            (Grouping::Label("job".into()), &[("x,y", 4000), ("", -40)]),
            (Grouping::Label("site".into()), &[("s", 4000), ("", -40)]),
        ] {
            let report = report(by(grouping), None);
            assert_eq!(saved(&report), rows);
            let total = report.total;
            assert_eq!((total.saved_bytes, total.usage.wait_us), (396_000, 0));
            assert!((total.saved_wait_seconds.unwrap() - 3960.0).abs() < 1e-6);
            assert!((total.saved_money.unwrap() - 0.0016).abs() < 1e-9);
            assert!((total.spent_money.unwrap() - 0.0108).abs() < 1e-9);
        }
    }

    #[test]
    fn times_without_a_whole_file_are_named() {
        let gaps = |until_ms| {
            let query = ReportQuery {
                until_ms,
                ..by(Grouping::Mount)
            };
            let gaps = report(query, None).gaps.into_iter();
            Vec::from_iter(gaps.map(|it| (it.from_ms / HOUR_MS..it.to_ms / HOUR_MS, it.is_damaged)))
        };
        assert_eq!(gaps(None), [(2..3, false), (3..4, true), (4..24, false)]);
        assert_eq!(gaps(Some(2 * HOUR_MS)), []);
        assert_eq!(gaps(Some(2 * HOUR_MS + 1)), [(2..3, false)]);
    }

    #[test]
    fn a_team_and_a_label_get_only_their_own_rows() {
        let all = report(by(Grouping::Day), None).total;
        assert_eq!((all.look_up_wait_us, all.store_errors), (Some(10), Some(9)));
        for grouping in [Grouping::Day, Grouping::Client, Grouping::Mount] {
            let of_team = report(by(grouping), Some("/a"));
            let text = serde_json::to_string(&of_team).unwrap();
            assert!(!text.contains("/b") && !text.contains("host"), "{text}");
            let total = of_team.total;
            assert_eq!(total.saved_requests, 4000);
            assert_eq!((total.look_up_wait_us, total.store_errors), (None, None));
        }
        assert_eq!(saved(&report(by(Grouping::Mount), Some("/b"))), []);
        for (label, rows) in [("site=s", &[("/a/v1", 4000)][..]), ("site=", &[])] {
            let query = ReportQuery {
                labels: vec![label.to_owned()],
                ..by(Grouping::Mount)
            };
            assert_eq!(saved(&report(query, None)), rows);
        }
    }
}
