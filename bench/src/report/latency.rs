//! Section with the latency percentiles of each case, on a common axis.

use std::collections::HashSet;

use maud::{Html, html};

use super::number;
use super::scale::Scale;
use super::style::{breakable, run_class};
use super::view::{FigureEntry, ReportView};
use crate::record::Latency;

/// Name of a percentile, and the function that returns it.
type Percentile = (&'static str, fn(&Latency) -> f64);

/// Percentiles in display order.
const SHOWN: [Percentile; 5] = [
    ("p50", |latency| latency.p50),
    ("p90", |latency| latency.p90),
    ("p99", |latency| latency.p99),
    ("p99.9", |latency| latency.p999),
    ("max", |latency| latency.max),
];

/// A case with the latencies of each run. If there is one run, the limit is included.
struct LatencyCase<'a> {
    name: String,
    strips: Vec<LatencyStrip<'a>>,
}

/// One line of the plot.
struct LatencyStrip<'a> {
    class: String,
    name: &'a str,
    latency: Latency,
}

/// Returns the section with a plot and a table, or `None` if no run recorded latencies.
pub(super) fn section(view: &ReportView<'_>) -> Option<Html> {
    // All figures of a case stem from the same runs, so their latencies are equal.
    let mut seen = HashSet::new();
    let by_id = view.by_id();
    let cases: Vec<LatencyCase<'_>> = by_id
        .iter()
        .filter_map(|(_, runs)| {
            let first = runs
                .iter()
                .flatten()
                .find(|entry| entry.row.detail.latency.is_some())?;
            let name = format!("{} {}", first.row.scenario, first.row.case);
            seen.insert(name.clone()).then(|| LatencyCase {
                name,
                strips: strips(view, runs),
            })
        })
        .collect();
    let all = || {
        cases
            .iter()
            .flat_map(|case| &case.strips)
            .map(|strip| &strip.latency)
    };
    let least = all()
        .map(|latency| latency.p50)
        .fold(f64::INFINITY, f64::min);
    let most = all().map(|latency| latency.max).fold(0.0, f64::max);
    let scale = Scale::powers(least, most);
    (!cases.is_empty()).then(|| {
        html! {
            p.muted {
                "From the median over p90 and p99 (thick) to p99.9 and the slowest (thin), on a "
                "logarithmic axis."
                @if !view.several() { " The grey strip below is the limit." }
            }
            (plot(&cases, &scale))
            details {
                summary { "As a table" }
                (table(&cases))
            }
        }
    })
}

/// Returns the lines of a case in the plot. `runs` has one of its figures in each run.
fn strips<'a>(
    view: &'a ReportView<'_>,
    runs: &[Option<&'a FigureEntry<'_>>],
) -> Vec<LatencyStrip<'a>> {
    let mut strips = Vec::new();
    for (number, entry) in runs.iter().enumerate() {
        let Some(row) = entry.map(|entry| entry.row) else {
            continue;
        };
        if let Some(latency) = row.detail.latency {
            let class = run_class(number);
            strips.push(LatencyStrip {
                class,
                name: &view.runs[number].label,
                latency,
            });
        }
        if !view.several()
            && let Some(limit) = &row.limit
            && let Some(latency) = limit.detail.latency
        {
            strips.push(LatencyStrip {
                class: "limit".to_owned(),
                name: &limit.name,
                latency,
            });
        }
    }
    strips
}

/// Returns the plot: the lines of all cases below a common axis.
fn plot(cases: &[LatencyCase<'_>], scale: &Scale) -> Html {
    html! {
        div.axis aria-hidden="true" {
            div.track {
                @for tick in scale.ticks(6) {
                    span style=(format!("left:{}", scale.percent(tick))) { (axis_label(tick)) }
                }
            }
        }
        ul.bars.latency {
            @for case in cases {
                li style=(format!("--strips:{}", case.strips.len())) {
                    div.what { span.case { (case.name) } }
                    @for strip in &case.strips { (strip.draw(scale)) }
                }
            }
        }
    }
}

impl LatencyStrip<'_> {
    /// Returns the line as a drawing, with its median and p99 as text.
    fn draw(&self, scale: &Scale) -> Html {
        let Self {
            class,
            name,
            latency,
        } = self;
        let values = SHOWN
            .map(|(name, of)| format!("{name} {}", time_text(of(latency))))
            .join(", ");
        let words_of_all = format!("{name}: {values}");
        let x = |value: f64| scale.percent(value);
        html! {
            svg class=(format!("track {class}")) role="img" aria-label=(words_of_all) {
                title { (words_of_all) }
                @for tick in scale.ticks(6) {
                    line.grid x1=(x(tick)) x2=(x(tick)) y1="0" y2="100%" {}
                }
                line.thin x1=(x(latency.p50)) x2=(x(latency.max)) y1="50%" y2="50%" {}
                line.thick x1=(x(latency.p50)) x2=(x(latency.p99)) y1="50%" y2="50%" {}
                line.end x1=(x(latency.max)) x2=(x(latency.max)) y1="25%" y2="75%" {}
                line.end x1=(x(latency.p999)) x2=(x(latency.p999)) y1="32%" y2="68%" {}
                line.end x1=(x(latency.p90)) x2=(x(latency.p90)) y1="25%" y2="75%" {}
                circle cx=(x(latency.p50)) cy="50%" r="4.5" {}
            }
            div.figure {
                b { (time_text(latency.p50)) }
                " " span.muted { "p99 " (time_text(latency.p99)) }
                span.run { (name) }
            }
        }
    }
}

/// Returns a table with all percentiles of all cases.
fn table(cases: &[LatencyCase<'_>]) -> Html {
    html! {
        div.scroll tabindex="0" role="region" aria-label="Latency percentiles" {
            table {
                thead {
                    tr {
                        th { "case" }
                        th { "of" }
                        @for (name, _) in SHOWN { th.number { (name) } }
                    }
                }
                tbody {
                    @for case in cases {
                        @for strip in &case.strips {
                            tr {
                                th scope="row" { (breakable(&case.name)) }
                                td { (strip.name) }
                                @for (_, of) in SHOWN {
                                    td.number { (time_text(of(&strip.latency))) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Formats a time in µs: `1.23 ms`.
fn time_text(micros: f64) -> String {
    number::quantity(micros, "µs")
}

/// Formats a time in µs as a label of the axis, without trailing zeros: `1 ms` instead of `1.00 ms`.
fn axis_label(micros: f64) -> String {
    let words = time_text(micros);
    match words.split_once(' ') {
        Some((number, unit)) if number.contains('.') => {
            format!(
                "{} {unit}",
                number.trim_end_matches('0').trim_end_matches('.')
            )
        }
        _ => words,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_labels_have_no_trailing_zeros() {
        let ticks = [0.1, 1.0, 10.0, 100.0, 1000.0, 1e6].map(axis_label);
        assert_eq!(ticks, ["100 ns", "1 µs", "10 µs", "100 µs", "1 ms", "1 s"]);
    }
}
