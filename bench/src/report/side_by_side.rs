//! Section with every figure of several runs side by side.

use maud::{Html, html};

use super::number;
use super::style::breakable;
use super::view::{FigureEntry, ReportView};
use crate::summary;

/// Returns the section with a table that has a column for each run, or `None` for a single run.
pub(super) fn section(view: &ReportView<'_>) -> Option<Html> {
    view.several().then(|| {
        html! {
            p.muted {
                "The figure with its spread, and below it the ratio to the limit of the same run. "
                code { "millpond-bench compare OLD NEW" }
                " says which differences are more than noise."
            }
            div.scroll tabindex="0" role="region" aria-label="Runs side by side" {
                table {
                    thead {
                        tr {
                            th { "case" }
                            th { "figure" }
                            @for run in &view.runs { th.number { (run.label) } }
                        }
                    }
                    tbody {
                        @for (id, runs) in view.by_id() {
                            @let row = runs.iter().flatten().next().map(|entry| entry.row);
                            tr {
                                th scope="row" {
                                    @match row {
                                        Some(row) => { (row.scenario) " " (breakable(&row.case)) }
                                        None => (id),
                                    }
                                }
                                td { @if let Some(row) = row { (row.figure) } }
                                @for entry in runs { td.number { (cell(entry)) } }
                            }
                        }
                    }
                }
            }
        }
    })
}

/// Returns value, noise and ratio of a figure in one run, or a dash if the run lacks the figure.
fn cell(entry: Option<&FigureEntry<'_>>) -> Html {
    let Some(row) = entry.map(|entry| entry.row) else {
        return html! { "–" };
    };
    html! {
        @match &row.value {
            Some(value) => {
                (number::quantity(value.median, &row.unit)) " "
                span.muted { (number::noise(value)) }
            }
            None => span.muted { (summary::status_text(row.status)) },
        }
        @if let Some(ratio) = &row.ratio {
            br;
            span.muted { "÷ " (number::ratio(ratio.median)) " " (number::noise(ratio)) }
        }
    }
}
