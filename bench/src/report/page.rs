//! The HTML page: a single file without external resources.

use maud::{DOCTYPE, Html, html};

use super::view::ReportView;
use super::{about, bars, goals, header, latency, series, side_by_side, table};

const STYLE: &str = include_str!("page.css");
/// Content security policy of the page. It forbids requests, whatever a label or a note contains.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// Returns the whole document, with a navigation and all sections that have content.
pub(super) fn page(view: &ReportView<'_>) -> Html {
    let labels: Vec<&str> = view.runs.iter().map(|run| run.label.as_str()).collect();
    let has_goals = view.runs.iter().any(|run| !run.goals.is_empty());
    let sections = [
        (
            "goals",
            "Goals: first those that users feel (★), and the worst first",
            has_goals.then(|| goals::section(view)),
        ),
        (
            "ratios",
            "Ratios to the limit, the worst first",
            Some(ratios(view)),
        ),
        ("time", "Throughput over time", series::section(view)),
        ("latency", "Latency", latency::section(view)),
        ("side", "Side by side", side_by_side::section(view)),
        ("figures", "Every figure", Some(figures(view))),
        ("about", "Machine and settings", Some(about::section(view))),
    ];
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                meta http-equiv="Content-Security-Policy" content=(POLICY);
                title { "millpond-bench: " (labels.join(", ")) }
                // The style sheet is part of this program. All other texts are escaped, because
                // they come from files.
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                (header::head(view))
                nav aria-label="Sections" {
                    @for (id, title, content) in &sections {
                        @if content.is_some() { a href=(format!("#{id}")) { (short(title)) } }
                    }
                }
                main {
                    @for (id, title, content) in &sections {
                        @if let Some(content) = content {
                            section id=(id) { h2 { (title) } (content) }
                        }
                    }
                }
                footer {
                    "Written by millpond-bench " (env!("CARGO_PKG_VERSION"))
                    ". A ratio is taken between runs in turn on the same machine; figures are "
                    "medians, ± is half the distance between the least and the most."
                }
            }
        }
    }
}

/// Returns the part of a section's title before the first comma, for the navigation.
fn short(title: &str) -> &str {
    title.split(',').next().unwrap_or(title)
}

/// Returns the section with the ratios as bars, and its legend.
fn ratios(view: &ReportView<'_>) -> Html {
    html! {
        p.legend {
            @if view.several() {
                @for run in &view.runs { span { i class=(view.class(run)) {} (run.label) } }
            } @else {
                span { i.met {} "meets its goal" }
                span { i.missed {} "misses its goal" }
                span { i.plain {} "has no goal" }
            }
            span { i.mark-goal {} "goal" }
            span { i.mark-limit {} "limit" }
            span { i.mark-spread {} "least to most" }
        }
        (bars::section(view))
    }
}

/// Returns the section with the tables of all figures, collapsed if there are several runs.
fn figures(view: &ReportView<'_>) -> Html {
    html! {
        @for run in &view.runs {
            @if view.several() {
                details { summary { (run.label) } (table::section(run)) }
            } @else {
                (table::section(run))
            }
        }
    }
}
