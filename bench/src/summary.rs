//! A run record as tables for the terminal. See [`record`](crate::record) for the words figure and limit.

use std::fmt::Write as _;

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};

use crate::goals::{mark, sort_worst_first};
use crate::record::{GoalRow, Row, RunRecord, Status};

/// Formats a table of all figures, a table of the goals with the worst first, and lines about machine, build and noise.
pub fn tables(record: &RunRecord) -> String {
    let mut text = String::new();
    if !record.figures.is_empty() {
        let _ = writeln!(text, "{}", figures(&record.figures));
    }
    if !record.goals.is_empty() {
        let met = record.goals.iter().filter(|goal| goal.met).count();
        let _ = writeln!(text, "{}", goals(&record.goals));
        let _ = writeln!(
            text,
            "{met} of {} goals met; users feel those with a ★",
            record.goals.len()
        );
    }
    text.push_str(&origin_text(record));
    text
}

/// Returns a table with a line for each figure.
fn figures(rows: &[Row]) -> Table {
    let mut table = table(&[
        "case", "figure", "value", "limit", "ratio", "p50 µs", "p99 µs", "CPU s/GB", "",
    ]);
    for row in rows {
        let detail = &row.detail;
        let latency = |pick: fn(&crate::record::Latency) -> f64| {
            detail
                .latency
                .as_ref()
                .map_or_else(String::new, |latency| format_number(pick(latency)))
        };
        let value = row.value.as_ref().map_or_else(
            || status_text(row.status).to_owned(),
            |value| {
                format!(
                    "{} {} ±{:.0}%",
                    format_number(value.median),
                    row.unit,
                    value.noise() * 100.0
                )
            },
        );
        let limit = row.limit.as_ref();
        let limit = limit.map_or_else(String::new, |limit| format_number(limit.value.median));
        let ratio = row.ratio.as_ref();
        let ratio = ratio.map_or_else(String::new, |ratio| format!("{:.3}", ratio.median));
        let cpu = detail.cpu_seconds_per_gb.as_ref();
        let cpu = cpu.map_or_else(String::new, |cpu| format!("{:.2}", cpu.median));
        table.add_row([
            format!("{}/{}", row.scenario, row.case),
            row.figure.clone(),
            value,
            limit,
            ratio,
            latency(|latency| latency.p50),
            latency(|latency| latency.p99),
            cpu,
            row_remark(row),
        ]);
    }
    align_right(table, 2..=7)
}

/// Returns the text in the last column: failures, the name of the limit, and the note of the row.
fn row_remark(row: &Row) -> String {
    let mut parts = Vec::new();
    if row.detail.errors > 0 {
        let first = row.detail.first_error.as_deref().unwrap_or("unknown");
        parts.push(format!("{} ERRORS, the first: {first}", row.detail.errors));
    }
    if let Some(mismatches) = row.proof.mismatches.filter(|count| *count > 0) {
        parts.push(format!("{mismatches} MISMATCHES"));
    }
    if let Some(limit) = &row.limit {
        parts.push(format!("÷ {}", limit.name));
    }
    parts.extend(row.note.clone());
    parts.join("; ")
}

/// Returns a table with a line for each goal, the worst first.
fn goals(rows: &[GoalRow]) -> Table {
    let mut table = table(&["goal", "value", "limit", "ratio", "goal", "", "note"]);
    let mut rows = rows.to_vec();
    sort_worst_first(&mut rows);
    for row in rows {
        let optional = |value: Option<f64>| value.map_or_else(String::new, format_number);
        table.add_row([
            format!("{}{}", row.id, mark(&row.id)),
            format!("{} {}", optional(row.value), row.unit),
            optional(row.limit),
            row.ratio
                .map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.3}")),
            row.goal,
            if row.met { "met" } else { "MISSED" }.to_owned(),
            row.note,
        ]);
    }
    align_right(table, 1..=3)
}

/// Formats lines about machine, build and noise, by which a reader can judge how reliable the figures are.
fn origin_text(record: &RunRecord) -> String {
    let RunRecord {
        machine,
        tool,
        noise,
        ..
    } = record;
    let commit = tool.commit.as_deref().unwrap_or("unknown commit");
    let mut text = format!(
        "{} CPUs ({}), {:.1} GiB, Linux {}; millpond-bench {} ({commit}{}, {}), {:.0} s\n",
        machine.cpus,
        machine.cpu,
        machine.memory as f64 / (1u64 << 30) as f64,
        machine.kernel,
        tool.version,
        if tool.modified == Some(true) {
            ", modified"
        } else {
            ""
        },
        tool.profile,
        record.seconds,
    );
    if tool.profile == "debug" {
        text.push_str("a debug build: the figures say nothing about speed\n");
    }
    if noise.noisy {
        let _ = writeln!(
            text,
            "NOISY: {}; trust the ratios, or measure again",
            noise.why.join("; ")
        );
    }
    text
}

/// Returns the text that tables show in place of a missing figure.
pub const fn status_text(status: Status) -> &'static str {
    match status {
        Status::Measured => "measured",
        Status::NotBuilt => "not built",
        Status::Impossible => "impossible here",
        Status::Failed => "FAILED",
    }
}

/// Formats a number with three significant digits, or with all digits before the decimal point if there are more.
pub fn format_number(value: f64) -> String {
    // The bounds allow for rounding: 9.996 becomes 10.0 and not 10.00.
    let decimals = match value.abs() {
        size if size >= 99.95 || size == 0.0 => 0,
        size if size >= 9.995 => 1,
        size if size >= 0.9995 => 2,
        size if size >= 0.09995 => 3,
        _ => 4,
    };
    format!("{value:.decimals$}")
}

/// Returns an empty table with the columns `header`, which fits the width of the terminal.
fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::UTF8_BORDERS_ONLY)
        .set_content_arrangement(ContentArrangement::Dynamic)
        .set_header(header);
    table
}

/// Aligns the cells of `columns` to the right.
fn align_right(mut table: Table, columns: std::ops::RangeInclusive<usize>) -> Table {
    for index in columns {
        if let Some(column) = table.column_mut(index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_three_digits() {
        for (value, text) in [
            (0.0, "0"),
            (0.01234, "0.0123"),
            (0.5, "0.500"),
            (1.5, "1.50"),
            (12.34, "12.3"),
            (9.996, "10.0"),
            (1234.5, "1234"),
        ] {
            assert_eq!(format_number(value), text);
        }
    }

    #[test]
    fn errors_and_mismatches_are_shown() {
        let mut row = Row::unmeasured("s", "c", "f", Status::Failed, "broken");
        row.detail.errors = 2;
        row.proof.mismatches = Some(3);
        let text = figures(&[row]).to_string();
        assert!(text.contains("FAILED") && text.contains('3'), "{text}");
    }
}
