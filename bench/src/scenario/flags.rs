//! Flags that every scenario has.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use millpond_process::{Size, UsageError};

/// Length and number of runs, and where they take place.
#[derive(Debug, Clone, Args)]
pub struct CommonArgs {
    /// Seed of everything random
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Runs of each case, in turn with runs of its limit; the figure is their median [default: 5, with --quick 3]
    #[arg(long, value_name = "N")]
    pub runs: Option<usize>,
    /// Length of a run that has no natural end [default: 2s, with --quick 400ms]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub duration: Option<Duration>,
    /// Use smaller data and shorter runs: for a quick look, not for publication
    #[arg(long)]
    pub quick: bool,
    /// Measure only this case, or all cases that begin with it; may be repeated
    #[arg(long = "case", value_name = "CASE")]
    pub cases: Vec<String>,
    /// Directory for datasets, caches and mounts, on a real disk [default: the system's directory for temporary files]
    #[arg(long, value_name = "DIR")]
    pub work_dir: Option<PathBuf>,
    /// Use this much memory once before the measurements. A virtual machine can be very slow to provide a page that was
    /// not used since its start, which distorts figures of anything that fills page caches
    #[arg(long, value_name = "SIZE")]
    pub touch_memory: Option<Size>,
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub output: OutputArgs,
}

/// Destination and form of the results.
#[derive(Debug, Clone, Default, Args)]
pub struct OutputArgs {
    /// Print one JSON object instead of a table
    #[arg(long)]
    pub json: bool,
    /// Also write that JSON object to a file, for `report` and `compare`
    #[arg(long, short, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Name of the run in reports and comparisons
    #[arg(long, value_name = "NAME", default_value = "millpond")]
    pub label: String,
}

/// Splits the value `KEY=VALUE` of a flag into key and value.
///
/// # Errors
/// A message for the user if `text` has no `=`.
pub(crate) fn key_value(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .ok_or_else(|| format!("{text:?} is not KEY=VALUE"))
}

impl CommonArgs {
    /// Returns the flags of a run with nothing but `--quick`.
    pub fn quick() -> Self {
        Self {
            seed: 1,
            runs: None,
            duration: None,
            quick: true,
            cases: Vec::new(),
            work_dir: None,
            touch_memory: None,
            output: OutputArgs::default(),
        }
    }

    /// Refuses values that the parser accepts but that make no sense.
    ///
    /// # Errors
    /// [`UsageError`] that names the flag.
    pub fn validate(&self) -> Result<(), UsageError> {
        if self.runs == Some(0) {
            return Err(UsageError::new("--runs 0 measures nothing"));
        }
        if self.duration.is_some_and(|duration| duration.is_zero()) {
            return Err(UsageError::new("--duration 0s measures nothing"));
        }
        if let Some(dir) = &self.work_dir
            && !dir.is_dir()
        {
            let dir = dir.display();
            return Err(UsageError::new(format!(
                "--work-dir {dir} is not a directory"
            )));
        }
        Ok(())
    }
}
