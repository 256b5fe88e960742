//! Section with every goal, the worst first.

use maud::{Html, html};

use super::number;
use super::style::breakable;
use super::view::ReportView;
use crate::goals::mark;
use crate::record::GoalRow;

/// Returns the goals in detail for one run, or the verdicts of several runs side by side.
pub(super) fn section(view: &ReportView<'_>) -> Html {
    html! {
        div.scroll tabindex="0" role="region" aria-label="Goals" {
            @match &view.runs[..] {
                [run] => (table(&run.goals)),
                _ => (side_by_side(view)),
            }
        }
    }
}

/// Returns a table with a line for each goal of one run.
fn table(goals: &[GoalRow]) -> Html {
    html! {
        table {
            thead {
                tr {
                    th { "goal" }
                    th.number { "ratio" }
                    th.number { "demanded" }
                    th { "verdict" }
                    th.number { "figure" }
                    th.number { "limit" }
                    th { "note" }
                }
            }
            tbody {
                @for row in goals {
                    tr {
                        th scope="row" { (breakable(&row.id)) (mark(&row.id)) }
                        td.number { (ratio(row)) }
                        td.number { (demanded(row)) }
                        td { (verdict(row)) }
                        td.number { (optional(row.value, &row.unit)) }
                        td.number { (optional(row.limit, &row.unit)) }
                        td.note { (row.note) }
                    }
                }
            }
        }
    }
}

/// Returns a table with a line for each goal and a column for each run.
fn side_by_side(view: &ReportView<'_>) -> Html {
    // Goals keep the order of the first run that has any.
    let mut goals: Vec<&GoalRow> = Vec::new();
    for row in view.runs.iter().flat_map(|run| &run.goals) {
        if !goals.iter().any(|goal| goal.id == row.id) {
            goals.push(row);
        }
    }
    html! {
        table {
            thead {
                tr {
                    th { "goal" }
                    th.number { "demanded" }
                    @for run in &view.runs { th.number { (run.label) } }
                }
            }
            tbody {
                @for goal in goals {
                    tr {
                        th scope="row" { (breakable(&goal.id)) (mark(&goal.id)) }
                        td.number { (demanded(goal)) }
                        @for run in &view.runs {
                            td.number {
                                @match run.goals.iter().find(|row| row.id == goal.id) {
                                    Some(row) => { (ratio(row)) " " (verdict(row)) }
                                    None => "–",
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the coloured word `met`, `missed` or `no figure`.
fn verdict(row: &GoalRow) -> Html {
    html! {
        @if row.met {
            span.met { "✓ met" }
        } @else if row.ratio.is_some() {
            span.missed { "✗ missed" }
        } @else {
            span.muted { "no figure" }
        }
    }
}

/// Formats the ratio that decides the goal, or a dash without a figure.
pub(super) fn ratio(row: &GoalRow) -> String {
    row.ratio.map_or_else(|| "–".to_owned(), number::ratio)
}

/// Formats the demand of a goal: `≥ 0.90`.
pub(super) fn demanded(row: &GoalRow) -> String {
    row.goal.replace(">=", "≥").replace("<=", "≤")
}

/// Formats a value with its unit, or a dash for `None`.
pub(super) fn optional(value: Option<f64>, unit: &str) -> String {
    value.map_or_else(|| "–".to_owned(), |value| number::quantity(value, unit))
}
