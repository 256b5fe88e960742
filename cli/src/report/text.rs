//! A report as a table with notes.

use millpond_proto::clock::from_unix_ms;
use millpond_proto::report::{Grouping, Report, ReportRow};

use super::subject;
use crate::output::{self, human, or_dash, printable};

/// Most changes of the cluster that are shown.
const MAX_CHANGES: usize = 20;

/// Most cluster mounts that a note names.
const MAX_NAMED: usize = 5;

/// The columns after the first.
const COLUMNS: [&str; 7] = [
    ">read",
    ">hits",
    ">saved: bytes",
    ">requests",
    ">money",
    ">waiting, up to",
    ">spent",
];

/// The further columns of hours and days, which tell why a job was slow.
const COLUMNS_OF_TIMES: [&str; 4] = [">waited: misses", ">hits", ">lookups", ">store errors"];

/// Returns the whole text.
pub(super) fn render(report: &Report, by: &Grouping) -> String {
    let subject = printable(subject(by));
    let mut header = [&[subject.as_str()][..], &COLUMNS].concat();
    if matches!(by, Grouping::Hour | Grouping::Day) {
        header.extend(COLUMNS_OF_TIMES);
    }
    let mut table = output::table(&header);
    let total = (report.rows.len() > 1).then_some(&report.total);
    for row in report.rows.iter().chain(total) {
        table.add_row(cells(row).into_iter().take(header.len()));
    }
    let mut parts = vec![match report.rows.is_empty() {
        true => "No usage is recorded for this period.".to_owned(),
        false => table.trim_fmt(),
    }];
    if !report.changes.is_empty() {
        let latest = &report.changes[report.changes.len().saturating_sub(MAX_CHANGES)..];
        let lines = latest
            .iter()
            .map(|it| format!("\n  {}  {}", time(it.at_ms), printable(&it.what)));
        let lines = String::from_iter(lines);
        parts.push(format!(
            "The latest changes of the cluster in this period:{lines}"
        ));
    }
    parts.push(notes(report));
    parts.join("\n\n")
}

/// Returns the lines that say what the figures mean, and what they lack.
pub(super) fn notes(report: &Report) -> String {
    let (since, until) = (time(report.since_ms), time(report.until_ms));
    let mut lines = vec![
        format!("Period: {since} to {until} UTC."),
        format!("Baseline: {}.", report.baseline),
    ];
    for prices in &report.prices {
        let mut mounts = printable(&prices.mounts[..prices.mounts.len().min(MAX_NAMED)].join(", "));
        if prices.mounts.len() > MAX_NAMED {
            mounts = format!("{mounts} and {} more", prices.mounts.len() - MAX_NAMED);
        }
        lines.push(match &prices.source {
            Some(source) => format!("Money for {mounts}: {source}."),
            None => {
                format!("No money for {mounts}: there is no option price_per_…, and no list price.")
            }
        });
    }
    for gap in &report.gaps {
        let why = match gap.is_damaged {
            true => "its file is damaged",
            false => "nothing was recorded",
        };
        lines.push(format!(
            "Gap from {} to {}: {why}.",
            time(gap.from_ms),
            time(gap.to_ms)
        ));
    }
    lines.join("\n")
}

/// Returns the cells of `row` for all columns.
fn cells(row: &ReportRow) -> [String; 12] {
    let usage = &row.usage;
    let shown = |text: Option<String>| or_dash(&text.unwrap_or_default());
    let waited = |us: u64| duration(us as f64 / 1e6);
    let sign = if row.saved_bytes < 0 { "-" } else { "" };
    [
        or_dash(&printable(&row.name)),
        human(usage.read_bytes),
        shown(usage.hit_ratio().map(|it| format!("{:.0} %", 100.0 * it))),
        format!("{sign}{}", human(row.saved_bytes.unsigned_abs())),
        row.saved_requests.to_string(),
        shown(row.saved_money.map(money)),
        shown(row.saved_wait_seconds.map(duration)),
        shown(row.spent_money.map(money)),
        waited(usage.miss_wait_us),
        waited(usage.wait_us.saturating_sub(usage.miss_wait_us)),
        shown(row.look_up_wait_us.map(waited)),
        shown(row.store_errors.map(|it| it.to_string())),
    ]
}

fn money(amount: f64) -> String {
    let digits = if amount.abs() < 1.0 { 4 } else { 2 };
    format!("{amount:.digits$}")
}

fn duration(seconds: f64) -> String {
    match seconds.abs() {
        ..120.0 => format!("{seconds:.1} s"),
        120.0..7200.0 => format!("{:.0} min", seconds / 60.0),
        _ => format!("{:.0} h", seconds / 3600.0),
    }
}

/// Returns a date with its time in UTC.
fn time(unix_ms: u64) -> String {
    let text = humantime::format_rfc3339_seconds(from_unix_ms(unix_ms)).to_string();
    text.trim_end_matches('Z').replace('T', " ")
}
