//! Draws the history as SVG. The pictures contain only numbers and words of this file, and the
//! dashboard's style sheet gives their text and axes the colours of its theme.

use millpond_proto::history::{History, HistoryStep};
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};
use serde::Serialize;
use utoipa::ToSchema;

/// Width and height of a picture, which the page scales.
const SIZE: (u32, u32) = (480, 170);
/// The minutes that a picture may span. It takes the least that holds the history.
const SPANS: [f64; 4] = [2.0, 10.0, 30.0, 60.0];

const TEAL: RGBColor = RGBColor(0x1a, 0x9b, 0xb3);
const ORANGE: RGBColor = RGBColor(0xe6, 0x9f, 0x37);
const VIOLET: RGBColor = RGBColor(0x7d, 0x6f, 0xd9);
const LEAF: RGBColor = RGBColor(0x4a, 0xa8, 0x6b);
const ROSE: RGBColor = RGBColor(0xd9, 0x66, 0x8f);
const GREY: RGBColor = RGBColor(0x84, 0x91, 0x9c);

/// One picture of the last hour.
#[derive(Serialize, ToSchema)]
pub(super) struct Graph {
    title: &'static str,
    /// The unit of the vertical axis and of the values in `series`.
    unit: &'static str,
    /// The picture, as an SVG document.
    svg: String,
    series: Vec<GraphSeries>,
}

/// The legend of one line.
#[derive(Serialize, ToSchema)]
struct GraphSeries {
    name: &'static str,
    /// Its colour, as `#rrggbb`.
    colour: String,
    /// Its latest value; `None` if it has none.
    latest: Option<f64>,
}

/// One line, with a value for each step. It has a gap where a step has none.
struct Line {
    name: &'static str,
    colour: RGBColor,
    values: Vec<Option<f64>>,
}

/// Draws throughput, hit rate, requests and errors of stores, and waits and failures of readers.
pub(super) fn draw_all(history: &History) -> anyhow::Result<[Graph; 6]> {
    let seconds = history.step_ms as f64 / 1000.0;
    let rate = |name, colour, count: fn(&HistoryStep) -> u64| {
        let steps = history.steps.iter();
        let values = steps.map(|it| Some(count(it) as f64 / seconds)).collect();
        Line {
            name,
            colour,
            values,
        }
    };
    let mut throughput = [
        rate("Client cache", LEAF, |it| {
            (it.usage.client_memory_bytes).saturating_add(it.usage.client_disk_bytes)
        }),
        rate("Node memory", TEAL, |it| it.usage.node_memory_bytes),
        rate("Node disk", VIOLET, |it| it.usage.node_disk_bytes),
        rate("Store", ORANGE, |it| it.usage.missed_bytes),
        rate("Loaded by jobs", ROSE, |it| it.loaded_bytes),
    ];
    let unit = scale_bytes(&mut throughput);
    let ratios = history.steps.iter().map(|it| it.usage.hit_ratio());
    let hits = [Line {
        name: "Read from a cache",
        colour: TEAL,
        values: ratios.map(|ratio| Some(100.0 * ratio?)).collect(),
    }];
    let requests = [
        rate("Reads", TEAL, |it| it.usage.store_reads),
        rate("Listings", VIOLET, |it| it.usage.store_lists),
        rate("Writes", LEAF, |it| {
            it.usage.store_writes.saturating_add(it.usage.store_deletes)
        }),
    ];
    let errors = [
        rate("Throttled", ORANGE, |it| it.errors.throttled),
        rate("Refused", VIOLET, |it| it.errors.refused),
        rate("Failed", ROSE, |it| it.errors.failed),
    ];
    let mut waits = [
        rate("Data", ORANGE, |it| it.usage.wait_us),
        rate("Lookups and opens", VIOLET, |it| it.look_up_wait_us),
    ];
    for microseconds in waits.iter_mut().flat_map(|it| &mut it.values).flatten() {
        *microseconds /= 1e6;
    }
    let failures = [rate("All readers", ROSE, |it| it.failed_reads)];
    let graph = |title, unit, least_top: f64, lines: &[Line]| {
        let top = least_top.max(peak(lines));
        anyhow::Ok(Graph {
            title,
            unit,
            svg: draw(lines, top, seconds / 60.0)?,
            series: lines.iter().map(Line::legend).collect(),
        })
    };
    Ok([
        graph("Throughput by source", unit, 1.0, &throughput)?,
        graph("Hit rate", "%", 100.0, &hits)?,
        graph("Requests to stores", "per second", 1.0, &requests)?,
        graph("Errors of stores", "per second", 1.0, &errors)?,
        graph("Time that readers wait", "seconds per second", 1.0, &waits)?,
        graph("Failed reads", "per second", 1.0, &failures)?,
    ])
}

/// Converts bytes per second to the unit that suits the peak, and returns that unit.
fn scale_bytes(lines: &mut [Line]) -> &'static str {
    const UNITS: [&str; 4] = ["KiB/s", "MiB/s", "GiB/s", "TiB/s"];
    let power = (peak(lines).max(1024.0).log2() as usize / 10).min(UNITS.len());
    for value in lines.iter_mut().flat_map(|line| &mut line.values).flatten() {
        *value /= 1024_f64.powi(power as i32);
    }
    UNITS[power - 1]
}

fn peak(lines: &[Line]) -> f64 {
    let values = lines.iter().flat_map(|line| &line.values).flatten();
    values.copied().fold(0.0, f64::max)
}

/// Draws `lines` with values up to `top`, in steps of `step` minutes that end now.
fn draw(lines: &[Line], top: f64, step: f64) -> anyhow::Result<String> {
    let known = step * lines.first().map_or(0, |line| line.values.len()) as f64;
    let span = SPANS.into_iter().find(|span| *span >= known);
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(8)
            .margin_right(16)
            .x_label_area_size(22)
            .y_label_area_size(46)
            .build_cartesian_2d(-span.unwrap_or(known)..0.0, 0.0..1.05 * top)?;
        let font = TextStyle::from(("sans-serif", 14)).pos(Pos::new(HPos::Center, VPos::Top));
        chart
            .configure_mesh()
            .max_light_lines(0)
            .bold_line_style(GREY.mix(0.25))
            .axis_style(GREY)
            .label_style(font)
            .x_labels(7)
            .y_labels(6)
            .x_label_formatter(&|minutes| match -minutes {
                ago if ago < 0.01 => "now".to_owned(),
                ago => format!("-{} min", round(ago)),
            })
            .y_label_formatter(&|value| round(*value).to_string())
            .draw()?;
        for line in lines {
            for stretch in line.stretches(step) {
                chart.draw_series(LineSeries::new(stretch, line.colour.stroke_width(2)))?;
            }
        }
        area.present()?;
    }
    Ok(svg)
}

/// Rounds to two decimals.
fn round(value: f64) -> f64 {
    (100.0 * value).round() / 100.0
}

impl Line {
    fn legend(&self) -> GraphSeries {
        let RGBColor(red, green, blue) = self.colour;
        GraphSeries {
            name: self.name,
            colour: format!("#{red:02x}{green:02x}{blue:02x}"),
            latest: self.values.last().copied().flatten().map(round),
        }
    }

    /// Returns the corners of the parts between gaps, as minutes and values. A line that is always
    /// zero has none: it would hide the others.
    fn stretches(&self, step: f64) -> Vec<Vec<(f64, f64)>> {
        let mut stretches = Vec::new();
        if self.values.iter().all(|value| *value == Some(0.0)) {
            return stretches;
        }
        let mut corners = Vec::new();
        let mut start = -step * self.values.len() as f64;
        for equal in self.values.chunk_by(|a, b| a == b) {
            let end = (start + step * equal.len() as f64).min(0.0);
            match equal[0] {
                Some(value) => corners.extend([(start, value), (end, value)]),
                None => stretches.push(std::mem::take(&mut corners)),
            }
            start = end;
        }
        stretches.push(corners);
        stretches.retain(|corners| !corners.is_empty());
        stretches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_per_second_and_a_step_without_reads_has_no_hit_rate() {
        let mut busy = HistoryStep::default();
        busy.usage.read_bytes = 40 << 20;
        busy.usage.node_memory_bytes = 30 << 20;
        busy.usage.missed_bytes = 10 << 20;
        busy.usage.wait_us = 25_000_000;
        busy.failed_reads = 3;
        busy.look_up_wait_us = 5_000_000;
        let mut history = History {
            step_ms: 10_000,
            ..History::default()
        };
        assert!(draw_all(&history).is_ok());

        history.steps = vec![busy, HistoryStep::default(), busy];
        let [throughput, hits, .., waits, failures] = draw_all(&history).unwrap();
        assert_eq!(waits.series[0].latest, Some(2.5));
        assert_eq!(waits.series[1].latest, Some(0.5));
        assert_eq!(failures.series[0].latest, Some(0.3));
        assert_eq!(throughput.unit, "MiB/s");
        let latest = throughput.series.iter().filter_map(|it| it.latest);
        assert_eq!(latest.collect::<Vec<_>>(), [0.0, 3.0, 0.0, 1.0, 0.0]);
        assert_eq!(hits.series[0].latest, Some(75.0));
        assert_eq!(hits.svg.matches("#1A9BB3").count(), 2, "{}", hits.svg);
    }
}
