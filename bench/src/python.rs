//! `millpond-bench python`: measures the Python package, in turn with a mount, S3 libraries, the Rust client and a local
//! disk.
//!
//! | module | contains |
//! |---|---|
//! | `driver` | the Python process, which runs `driver.py` |
//! | `fixture` | a store and a cluster, and the comparison of several ways to the same bytes |
//! | `epochs` | the cases with a DataLoader |
//! | `long_files` | the cases that read one long file |

mod driver;
mod epochs;
mod fixture;
mod long_files;

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::measure::interrupt;
use crate::record::{Row, Status};
use crate::scenario::{CommonArgs, Context};
use driver::Driver;
use fixture::PythonFixture;

const SCENARIO: &str = "python";
/// The interpreter if no flag names one.
const DEFAULT_PYTHON: &str = "python3";

/// Measures the cases below one name, such as `one-host/batches`.
type Measure = fn(&PythonFixture<'_>, &str) -> Result<Vec<Row>>;
/// The groups of cases. Each is measured with the node on the same host, and through the network.
const GROUPS: [(&str, Measure); 4] = [
    ("batches", epochs::measure_batches),
    ("accelerators", epochs::measure_accelerator),
    ("sequential", long_files::measure_sequential),
    ("safetensors", long_files::measure_safetensors),
];

/// Read through the Python package, in turn with a mount, boto3, s3fs, the Rust client and a local disk.
///
/// All data is cached in one node. In the cases `one-host` its files are read directly, and in the cases `network` through
/// QUIC. Python needs the packages millpond, torch, safetensors, boto3 and s3fs.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  All cases:
    millpond-bench python
  With the interpreter of another environment:
    millpond-bench python --python venv/bin/python --case one-host/safetensors")]
pub struct PythonArgs {
    /// Interpreter that has the packages
    #[arg(long, value_name = "PROGRAM", default_value = DEFAULT_PYTHON)]
    pub python: PathBuf,
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

/// Measures the selected cases and returns their rows. Without the packages, one row says what is missing.
///
/// # Errors
/// If a cluster does not start, a way gives wrong bytes, or when interrupted.
pub fn run(context: &Context, args: &PythonArgs) -> Result<Vec<Row>> {
    let driver = match Driver::start(&args.python, &context.new_dir("driver")?) {
        Ok(driver) => driver,
        Err(error) => {
            interrupt::check()?;
            let why = format!("{error:#}; install the packages that --help names");
            return Ok(vec![Row::unmeasured(
                SCENARIO,
                "",
                "",
                Status::Impossible,
                why,
            )]);
        }
    };
    let mut rows = Vec::new();
    for (place, one_host) in [("one-host", true), ("network", false)] {
        for (group, measure) in GROUPS {
            let case = format!("{place}/{group}");
            if context.wanted.wants_any(&case) {
                let fixture = PythonFixture::start(context, &driver, one_host)?;
                context.step(&case);
                rows.extend(measure(&fixture, &case)?);
                // Its workers have files of the fixture open.
                driver.call("configure", &serde_json::json!({"options": {}}))?;
            }
        }
    }
    Ok(rows)
}
