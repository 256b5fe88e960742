//! The tables for `bench/RESULTS.md`, in GitHub's Markdown.

use std::fmt::Write as _;

use super::header::warnings;
use super::view::{FigureEntry, ReportView, RunView};
use super::{about, goals, number, table};
use crate::goals::mark;
use crate::measure::Spread;
use crate::record::{GoalRow, Latency};
use crate::summary;

/// Returns goals, figures and settings of each run. If there are several, a comparison comes first.
pub(super) fn tables(view: &ReportView<'_>) -> String {
    let mut text = String::new();
    for warning in warnings(view) {
        let _ = writeln!(text, "> **Read with care**: {}\n", escape(&warning));
    }
    if view.several() {
        text.push_str(&side_by_side(view));
    }
    for run in &view.runs {
        text.push_str(&run_tables(run));
    }
    text
}

/// Returns the tables of one run: its settings, its goals, and the figures of each scenario.
fn run_tables(run: &RunView<'_>) -> String {
    let mut text = format!("## {}\n\n", escape(&run.label));
    let facts = about::facts().map(|(name, words)| vec![name.to_owned(), words(run.record)]);
    text.push_str(&format_table(&["", ""], &[], facts));
    let _ = writeln!(
        text,
        "```console\n$ {}\n```\n",
        run.record.command.join(" ")
    );
    if !run.goals.is_empty() {
        let _ = writeln!(
            text,
            "### Goals: {} of {} met\n",
            run.met(),
            run.goals.len()
        );
        text.push_str("Those that users feel have a ★, and come first.\n\n");
        text.push_str(&goal_table(&run.goals));
    }
    for scenario in run.scenarios() {
        let _ = writeln!(text, "### `{}`\n", scenario.replace('`', "'"));
        text.push_str(&figure_table(run, scenario));
    }
    text
}

/// Returns a table with a line for each goal.
fn goal_table(goals: &[GoalRow]) -> String {
    let header = [
        "goal", "ratio", "demanded", "verdict", "figure", "limit", "note",
    ];
    let lines = goals.iter().map(|row| {
        let verdict = if row.met {
            "met"
        } else if row.ratio.is_some() {
            "**missed**"
        } else {
            "no figure"
        };
        vec![
            format!("`{}`{}", row.id, mark(&row.id)),
            goals::ratio(row),
            goals::demanded(row),
            verdict.to_owned(),
            goals::optional(row.value, &row.unit),
            goals::optional(row.limit, &row.unit),
            row.note.clone(),
        ]
    });
    format_table(&header, &[1, 2, 4, 5], lines)
}

/// Returns a table with a line for each figure of one scenario.
fn figure_table(run: &RunView<'_>, scenario: &str) -> String {
    let header = [
        "case", "figure", "value", "limit", "ratio", "p50", "p99", "CPU s/GB", "proof", "note",
    ];
    let of_scenario = run
        .entries
        .iter()
        .filter(|entry| entry.row.scenario == scenario);
    let lines = of_scenario.map(|entry| {
        let row = entry.row;
        let detail = &row.detail;
        let latency = |pick: fn(&Latency) -> f64| {
            let words = |latency| number::quantity(pick(latency), "µs");
            detail.latency.as_ref().map_or_else(String::new, words)
        };
        vec![
            row.case.clone(),
            row.figure.clone(),
            row.value.as_ref().map_or_else(
                || summary::status_text(row.status).to_owned(),
                |value| with_noise(number::quantity(value.median, &row.unit), value),
            ),
            row.limit.as_ref().map_or_else(String::new, |limit| {
                number::quantity(limit.value.median, &row.unit)
            }),
            row.ratio.as_ref().map_or_else(String::new, |ratio| {
                with_noise(number::ratio(ratio.median), ratio)
            }),
            latency(|latency| latency.p50),
            latency(|latency| latency.p99),
            detail
                .cpu_seconds_per_gb
                .as_ref()
                .map_or_else(String::new, |cpu| number::digits(cpu.median)),
            table::proofs(&row.proof).join(", "),
            table::remarks(row).join("; "),
        ]
    });
    format_table(&header, &[2, 3, 4, 5, 6, 7], lines)
}

/// Returns a table of all figures with a column for each run.
fn side_by_side(view: &ReportView<'_>) -> String {
    let labels: Vec<&str> = view.runs.iter().map(|run| run.label.as_str()).collect();
    let header: Vec<&str> = ["figure"].into_iter().chain(labels).collect();
    let lines = view.by_id().into_iter().map(|(id, runs)| {
        let cell = |entry: Option<&FigureEntry<'_>>| {
            let Some(row) = entry.map(|entry| entry.row) else {
                return String::new();
            };
            let Some(value) = &row.value else {
                return summary::status_text(row.status).to_owned();
            };
            let value = with_noise(number::quantity(value.median, &row.unit), value);
            match &row.ratio {
                Some(ratio) => format!("{value}, ÷ {}", number::ratio(ratio.median)),
                None => value,
            }
        };
        [id].into_iter().chain(runs.into_iter().map(cell)).collect()
    });
    let right: Vec<usize> = (1..header.len()).collect();
    let table = format_table(&header, &right, lines);
    format!("## Side by side\n\n{table}")
}

/// Returns the formatted median `text`, followed by the noise of its `spread` if there were several runs.
fn with_noise(text: String, spread: &Spread) -> String {
    match number::noise(spread) {
        noise if noise.is_empty() => text,
        noise => format!("{text} {noise}"),
    }
}

/// Formats a table with a title for each column and a list of cells for each line. The columns with the indexes `right`
/// are aligned to the right.
fn format_table(
    header: &[&str],
    right: &[usize],
    lines: impl IntoIterator<Item = Vec<String>>,
) -> String {
    let mut text = format_line(header.iter().map(|cell| escape(cell)));
    let sides = (0..header.len()).map(|column| match right.contains(&column) {
        true => "---:".to_owned(),
        false => "---".to_owned(),
    });
    text.push_str(&format_line(sides));
    for cells in lines {
        text.push_str(&format_line(cells.iter().map(|cell| escape(cell))));
    }
    text.push('\n');
    text
}

/// Joins escaped cells to a line of a table.
fn format_line(cells: impl Iterator<Item = String>) -> String {
    format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
}

/// Escapes characters that would end a cell or begin HTML.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '|' => escaped.push_str("\\|"),
            '<' => escaped.push_str("&lt;"),
            '\n' | '\r' => escaped.push(' '),
            letter => escaped.push(letter),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_cannot_end_its_row() {
        let text = format_table(
            &["a", "b"],
            &[1],
            [vec!["x|y\nz".to_owned(), "<b>".to_owned()]],
        );
        assert_eq!(text, "| a | b |\n| --- | ---: |\n| x\\|y z | &lt;b> |\n\n");
    }
}
