//! The README's chart: many hosts, warm reads and cold reads, by Millpond, other products and plain GETs.

use anyhow::{Context as _, Result};
use maud::{Html, html};

use super::number;
use crate::hosts::STORE_BYTES;
use crate::measure::Spread;
use crate::record::{Figure, RunRecord};

/// A row of panels, whose bars have the same names.
struct Section {
    heading: &'static str,
    /// The name of each bar, and the text that its cases have in place of `*`.
    bars: &'static [(&'static str, &'static str)],
    panels: &'static [Panel],
}

/// Bars on one scale.
struct Panel {
    title: &'static str,
    /// The cases of the scenario `hosts`, with `*` for the bar.
    cases: &'static str,
    figure: &'static str,
    /// The factor from the figure's unit to that in the title.
    factor: f64,
}

/// Returns a panel of speeds in MB/s.
const fn speeds(title: &'static str, cases: &'static str) -> Panel {
    Panel {
        title,
        cases,
        figure: Figure::Throughput.name(),
        factor: 1e3,
    }
}

const PEERS: [(&str, &str); 2] = [("JuiceFS", "/juicefs"), ("rclone", "/rclone")];

const SECTIONS: [Section; 4] = [
    Section {
        heading: "Eight hosts load one model at once, from a store that sends 1 Gbit/s in all. Less is better",
        bars: &[("Millpond, empty nodes", ""), PEERS[0], PEERS[1]],
        panels: &[
            Panel {
                title: "Seconds until the last has it",
                cases: "eight-hosts/model*",
                figure: Figure::Seconds.name(),
                factor: 1.0,
            },
            Panel {
                title: "MB from the store",
                cases: "eight-hosts/model*",
                figure: STORE_BYTES,
                factor: 1e3,
            },
        ],
    },
    Section {
        heading: "Warm, in MB/s: encrypted, from another host, which has a cache node, or nginx for the others. MTU 1500",
        bars: &[("Millpond", ""), PEERS[0], PEERS[1]],
        panels: &[
            speeds("Long reads by four dd", "mtu-1500*/4"),
            speeds("Shuffled dataset of 112 KiB files", "loaders/data-set*"),
            speeds("A model, as safetensors loads it", "loaders/model*"),
        ],
    },
    Section {
        heading: "Warm, in MB/s: the same long reads with O_DIRECT, so that no product pays for the page cache",
        bars: &[("Millpond", ""), PEERS[0], PEERS[1]],
        panels: &[
            speeds("Through a mount in use", "mtu-1500*/direct-4"),
            speeds("Through a new mount", "loaders/direct*"),
        ],
    },
    Section {
        heading: "Cold, in MB/s: one host reads from a store as slow as S3, without TLS",
        bars: &[
            ("Millpond, mount alone", "/mount-alone"),
            ("Millpond, empty node", ""),
            PEERS[0],
            PEERS[1],
            ("GETs without a mount", "/gets"),
        ],
        panels: &[
            speeds("Long reads by four dd", "cold/long-reads*"),
            speeds("Shuffled files of 112 KiB", "cold/shuffled-files*"),
            speeds("A model, as safetensors loads it", "cold/model*"),
        ],
    },
];

// Lengths in pixels.
const WIDTH: usize = 900;
const MARGIN: usize = 20;
const NAME_WIDTH: usize = 165;
const PANEL_WIDTH: usize = 236;
const LONGEST_BAR: f64 = 170.0;
const BAR_DISTANCE: usize = 25;
/// The distance from the top of a section to its first bar.
const HEADING_HEIGHT: usize = 46;

const CAPTION: [&str; 2] = [
    "Bars show the median, lines the slowest and fastest run. Each panel has its own scale. \
     All readers and servers share one machine.",
    "JuiceFS and rclone count with the best of several settings. The GETs discard their bytes, \
     except that they download and load the model.",
];

/// Returns the chart of `record` as an SVG image. Fails if the run lacks one of its figures.
pub(super) fn image(record: &RunRecord) -> Result<Html> {
    let mut top = MARGIN;
    let mut sections = Vec::new();
    for section in &SECTIONS {
        sections.push((top, section.draw(record)?));
        top += HEADING_HEIGHT + section.bars.len() * BAR_DISTANCE + MARGIN;
    }
    let height = top + 2 * MARGIN;
    Ok(html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox=(format!("0 0 {WIDTH} {height}"))
            width=(WIDTH) height=(height) font-family="Helvetica, Arial, sans-serif"
            font-size="14" fill="#1f2933" {
            title { "Speed of Millpond, JuiceFS, rclone, and S3 without a cache" }
            rect width=(WIDTH) height=(height) rx="8" fill="#fff" {}
            @for (top, section) in sections {
                g transform=(format!("translate({MARGIN} {top})")) { (section) }
            }
            g font-size="13" fill="#52606d" {
                text x=(MARGIN) y=(top + 4) { (CAPTION[0]) }
                text x=(MARGIN) y=(top + 22) { (CAPTION[1]) }
            }
        }
    })
}

impl Section {
    fn draw(&self, record: &RunRecord) -> Result<Html> {
        let panels = self.panels.iter().map(|panel| panel.draw(self, record));
        let panels = panels.collect::<Result<Vec<_>>>()?;
        Ok(html! {
            text y="14" font-weight="bold" { (self.heading) }
            @for (index, (name, _)) in self.bars.iter().enumerate() {
                text y=(HEADING_HEIGHT + index * BAR_DISTANCE + 15) { (name) }
            }
            @for (index, panel) in panels.iter().enumerate() {
                g transform=(format!("translate({})", NAME_WIDTH + index * PANEL_WIDTH)) { (panel) }
            }
        })
    }
}

impl Panel {
    fn draw(&self, section: &Section, record: &RunRecord) -> Result<Html> {
        let values = section.bars.iter().map(|(_, way)| self.value(record, way));
        let values = values.collect::<Result<Vec<_>>>()?;
        let longest = values.iter().map(|value| value.max);
        let pixels_per_unit = LONGEST_BAR / longest.fold(f64::MIN_POSITIVE, f64::max);
        let x = |value: f64| format!("{:.1}", value * pixels_per_unit);
        Ok(html! {
            text y="37" font-size="13" fill="#52606d" { (self.title) }
            @for (index, ((name, _), value)) in section.bars.iter().zip(values).enumerate() {
                @let colour = if name.starts_with("Millpond") { "#5b9bdd" } else { "#bcc5ce" };
                g transform=(format!("translate(0 {})", HEADING_HEIGHT + index * BAR_DISTANCE)) {
                    rect width=(x(value.median)) height="20" rx="2" fill=(colour) {}
                    line x1=(x(value.min)) x2=(x(value.max)) y1="10" y2="10" stroke="#1f2933" {}
                    text x=(x(value.max)) dx="6" y="15" { (number::digits(value.median * self.factor)) }
                }
            }
        })
    }

    /// Returns the figure that `record` has for the bar `way`.
    fn value<'a>(&self, record: &'a RunRecord, way: &str) -> Result<&'a Spread> {
        // In the middle of a case, Millpond's way has a name too.
        let is_named = way.is_empty() && !self.cases.ends_with('*');
        let case = self
            .cases
            .replace('*', if is_named { "/default" } else { way });
        let mut rows = record.figures.iter();
        let row =
            rows.find(|it| it.scenario == "hosts" && it.case == case && it.figure == self.figure);
        row.and_then(|row| row.value.as_ref()).with_context(|| {
            format!(
                "the chart needs the case {case}, which this run has not measured; \
                 `millpond-bench hosts --out run.json` does"
            )
        })
    }
}
