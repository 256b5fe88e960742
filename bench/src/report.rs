//! `millpond-bench report`: presents runs as an HTML page, as Markdown tables or as a chart. See
//! [`record`](crate::record) for the words figure and limit.
//!
//! | module | contains |
//! |---|---|
//! | `view` | a run with its goals, and each figure with the goal that it decides |
//! | `page` | the page: a single file without external resources |
//! | `style` | style elements that several sections share |
//! | `header` | the number of goals met, and reasons to doubt the figures |
//! | `goals` | every goal, the worst first |
//! | `bars` | ratios as bars, the worst first |
//! | `series` | throughput over time |
//! | `latency` | latency percentiles |
//! | `side_by_side` | the figures of several runs in one table |
//! | `table` | every figure with its checks |
//! | `about` | machine, settings and noise |
//! | `plot` | `Plot`: a frame with axes that fits any width |
//! | `scale` | positions of values on an axis |
//! | `number` | formatting of values |
//! | `markdown` | the tables for a document |
//! | `chart` | the README's chart |

mod about;
mod bars;
mod chart;
mod goals;
mod header;
mod latency;
mod markdown;
mod number;
mod page;
mod plot;
mod scale;
mod series;
mod side_by_side;
mod style;
mod table;
mod view;

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::Args;

use crate::record::RunRecord;
use view::ReportView;

/// Present the results of runs as an HTML page, as tables for a document, or as a chart.
///
/// The page is a single file without external resources. Several runs appear side by side, under the names that
/// `--label` gave them. If the output file ends in `.svg`, it gets a chart of Millpond beside JuiceFS and rclone, from one
/// run that includes the scenario `hosts`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  millpond-bench all --out run.json
  millpond-bench report run.json -o report.html
  millpond-bench report before.json after.json -o report.html
  millpond-bench report run.json --markdown > RESULTS.md
  millpond-bench report run.json -o speed.svg")]
pub struct ReportArgs {
    /// Files that runs wrote with --out or --json
    #[arg(required = true, value_name = "RUN")]
    pub runs: Vec<PathBuf>,
    /// Output file [default: report.html; with --markdown the standard output]
    #[arg(long, short, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Write Markdown tables instead of a page
    #[arg(long)]
    pub markdown: bool,
}

/// Reads the runs that the flags name, and writes the report to a file, whose path is printed to `stdout`. With
/// `--markdown` and without `--out`, `stdout` receives the report itself.
///
/// # Errors
/// If a run cannot be read, or the report cannot be written.
pub fn run(args: &ReportArgs, stdout: &mut impl Write) -> Result<()> {
    let records = args.runs.iter().map(|path| RunRecord::load(path));
    let records = records.collect::<Result<Vec<_>>>()?;
    let extension = args.out.as_ref().and_then(|path| path.extension());
    let text = if args.markdown {
        markdown(&records)?
    } else if extension.is_some_and(|extension| extension.eq_ignore_ascii_case("svg")) {
        let [record] = &records[..] else {
            bail!("a chart shows one run; name only one, or write a page with `-o report.html`");
        };
        chart::image(record)?.into_string() + "\n"
    } else {
        html(&records)?
    };
    if args.markdown && args.out.is_none() {
        write!(stdout, "{text}")?;
        return Ok(());
    }
    let path = args
        .out
        .clone()
        .unwrap_or_else(|| PathBuf::from("report.html"));
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    writeln!(stdout, "wrote {}", path.display())?;
    Ok(())
}

/// Returns the report on `records` as an HTML page.
///
/// # Errors
/// If the built-in goals are malformed.
pub fn html(records: &[RunRecord]) -> Result<String> {
    Ok(page::page(&ReportView::of(records)?).into_string())
}

/// Returns the report on `records` as tables in GitHub's Markdown.
///
/// # Errors
/// If the built-in goals are malformed.
pub fn markdown(records: &[RunRecord]) -> Result<String> {
    Ok(markdown::tables(&ReportView::of(records)?))
}
