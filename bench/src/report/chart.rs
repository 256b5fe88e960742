//! The README's chart: three kinds of reads, warm and cold, by Millpond, its peers and plain GETs.

use anyhow::{Context as _, Result};
use maud::{Markup, html};

use super::number;
use crate::measure::Spread;
use crate::record::{Figure, RunRecord};

/// The names of the bars. Only cold panels have the last.
const WAYS: [&str; 4] = ["Millpond", "JuiceFS", "rclone", "S3, no cache"];

/// A kind of reads. Its two panels have one scale.
struct Column {
    title: &'static str,
    subtitle: &'static str,
    /// The warm cases of the scenario `hosts`, in the order of [`WAYS`].
    warm: [&'static str; 3],
    /// Millpond's cold case. The cases of the other ways lie below it.
    cold: &'static str,
}

const COLUMNS: [Column; 3] = [
    Column {
        title: "Long reads",
        subtitle: "four dd, one file each",
        warm: [
            "mtu-1500/default/4",
            "mtu-1500/juicefs/4",
            "mtu-1500/rclone/4",
        ],
        cold: "cold/long-reads",
    },
    Column {
        title: "Small files",
        subtitle: "112 KiB each, shuffled, four workers",
        warm: [
            "loaders/shuffled-files",
            "loaders/shuffled-files/juicefs",
            "loaders/shuffled-files/rclone",
        ],
        cold: "cold/shuffled-files",
    },
    Column {
        title: "A model",
        subtitle: "mapped and copied, as by safetensors",
        warm: [
            "loaders/model",
            "loaders/model/juicefs",
            "loaders/model/rclone",
        ],
        cold: "cold/model",
    },
];

/// The heading of each row of panels, the top of its first bar, and its number of bars.
const ROWS: [(&str, usize, usize); 2] = [
    (
        "Warm: over TLS from another host, which has a cache node, or nginx for the peers",
        98,
        3,
    ),
    (
        "Cold: without TLS from a store as slow as S3; Millpond also fills its node",
        225,
        4,
    ),
];

// Lengths in pixels.
const WIDTH: usize = 900;
const HEIGHT: usize = 402;
const MARGIN: usize = 20;
const COLUMN_WIDTH: usize = 256;
const NAME_WIDTH: usize = 96;
const LONGEST_BAR: f64 = 195.0;
const BAR_DISTANCE: usize = 29;

const CAPTION: [&str; 2] = [
    "MB/s; more is better. Bars show the median, lines the slowest and fastest run. \
     All readers and servers share one machine.",
    "“S3, no cache” sends parallel GETs without a mount. It discards the bytes, \
     but downloads and then loads the model.",
];

/// Returns the chart of `record` as an SVG image. Fails if the run lacks one of its figures.
pub(super) fn image(record: &RunRecord) -> Result<Markup> {
    let columns = COLUMNS.iter().map(|column| column.draw(record));
    let columns = columns.collect::<Result<Vec<_>>>()?;
    Ok(html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox=(format!("0 0 {WIDTH} {HEIGHT}"))
            width=(WIDTH) height=(HEIGHT) font-family="Helvetica, Arial, sans-serif"
            font-size="14" fill="#1f2933" {
            title { "Speed of Millpond, JuiceFS, rclone, and S3 without a cache" }
            rect width=(WIDTH) height=(HEIGHT) rx="8" fill="#fff" {}
            @for (heading, top, bars) in ROWS {
                text x=(MARGIN) y=(top - 12) font-weight="bold" { (heading) }
                @for (index, way) in WAYS[..bars].iter().enumerate() {
                    text x=(MARGIN) y=(top + index * BAR_DISTANCE + 17) { (way) }
                }
            }
            @for (index, column) in columns.iter().enumerate() {
                @let left = MARGIN + NAME_WIDTH + index * COLUMN_WIDTH;
                g transform=(format!("translate({left})")) { (column) }
            }
            g font-size="13" fill="#52606d" {
                text x=(MARGIN) y=(HEIGHT - MARGIN - 18) { (CAPTION[0]) }
                text x=(MARGIN) y=(HEIGHT - MARGIN) { (CAPTION[1]) }
            }
        }
    })
}

impl Column {
    fn draw(&self, record: &RunRecord) -> Result<Markup> {
        let cold = ["", "/juicefs", "/rclone", "/gets"].map(|way| format!("{}{way}", self.cold));
        let cold = cold.each_ref().map(String::as_str);
        let cases = [&self.warm[..], &cold[..]].concat();
        let speeds = cases.iter().map(|case| throughput(record, case));
        let speeds = speeds.collect::<Result<Vec<_>>>()?;
        let fastest = speeds.iter().map(|speed| speed.max);
        let pixels_per_unit = LONGEST_BAR / fastest.fold(f64::MIN_POSITIVE, f64::max);
        let (warm, cold) = speeds.split_at(self.warm.len());
        Ok(html! {
            text y="34" font-size="16" font-weight="bold" { (self.title) }
            text y="54" font-size="13" fill="#52606d" { (self.subtitle) }
            @for ((_, top, _), speeds) in ROWS.into_iter().zip([warm, cold]) {
                @for (index, speed) in speeds.iter().enumerate() {
                    g transform=(format!("translate(0 {})", top + index * BAR_DISTANCE)) {
                        (bar(index == 0, speed, pixels_per_unit))
                    }
                }
            }
        })
    }
}

/// Returns the GB/s that `record` has for a case of the scenario `hosts`.
fn throughput<'a>(record: &'a RunRecord, case: &str) -> Result<&'a Spread> {
    let row = record.figures.iter().find(|row| {
        row.scenario == "hosts" && row.case == case && row.figure == Figure::Throughput.name()
    });
    row.and_then(|row| row.value.as_ref()).with_context(|| {
        format!(
            "the chart needs the case {case}, which this run has not measured; \
             `millpond-bench hosts --out run.json` does"
        )
    })
}

/// Returns a bar that begins at the origin, with the range of its runs and its median in MB/s.
fn bar(is_millpond: bool, speed: &Spread, pixels_per_unit: f64) -> Markup {
    let x = |value: f64| format!("{:.1}", value * pixels_per_unit);
    let colour = if is_millpond { "#5b9bdd" } else { "#bcc5ce" };
    html! {
        rect width=(x(speed.median)) height="24" rx="2" fill=(colour) {}
        line x1=(x(speed.min)) x2=(x(speed.max)) y1="12" y2="12" stroke="#1f2933" {}
        text x=(x(speed.max)) dx="6" y="17" { (number::digits(speed.median * 1e3)) }
    }
}
