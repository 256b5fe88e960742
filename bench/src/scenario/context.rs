//! The context in which a scenario runs.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result};
use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use millpond_process::Size;
use tempfile::TempDir;
use tokio::runtime::Handle;

use super::case_filter::CaseFilter;
use super::flags::CommonArgs;
use crate::workload::workers::MOVED_BYTES;

/// Settings and resources of a scenario. Scenarios run on a blocking thread, and their asynchronous work on
/// [`runtime`](Self::runtime).
#[derive(Debug)]
pub struct Context {
    /// `true` for smaller data and shorter runs.
    pub quick: bool,
    /// Seed of everything random.
    pub seed: u64,
    /// Number of runs of each case, at least 1.
    pub runs: usize,
    /// Length of a run that has no natural end.
    pub duration: Duration,
    /// Selection of cases.
    pub wanted: CaseFilter,
    touched_memory: Option<Size>,
    /// Runtime for asynchronous work.
    pub runtime: Handle,
    progress: ProgressBar,
    dir: TempDir,
}

impl Context {
    /// Creates the context that the flags describe. Must be called within a runtime.
    ///
    /// # Errors
    /// If no working directory can be created.
    pub fn new(args: &CommonArgs) -> Result<Self> {
        args.validate()?;
        let (runs, millis) = if args.quick { (3, 400) } else { (5, 2000) };
        let parent = args.work_dir.clone().unwrap_or_else(std::env::temp_dir);
        let dir = tempfile::Builder::new()
            .prefix("millpond-bench-")
            .tempdir_in(&parent)
            .with_context(|| format!("cannot make a directory in {}", parent.display()))?;
        let progress = spinner();
        if let Some(size) = args.touch_memory {
            progress.set_message("using memory");
            // The first use of a page can be very slow on a virtual machine. See `--touch-memory`.
            touch_memory(size);
        }
        Ok(Self {
            quick: args.quick,
            seed: args.seed,
            runs: args.runs.unwrap_or(runs),
            duration: args
                .duration
                .unwrap_or_else(|| Duration::from_millis(millis)),
            wanted: CaseFilter::of(args.cases.iter().cloned()),
            touched_memory: args.touch_memory,
            runtime: Handle::current(),
            progress,
            dir,
        })
    }

    /// Returns a context with the same settings, the selection of cases `wanted`, and a working directory of its own in
    /// that of this context.
    ///
    /// # Errors
    /// If no working directory can be created.
    pub fn with_wanted(&self, wanted: CaseFilter) -> Result<Self> {
        let parent = self.dir.path();
        let dir = tempfile::Builder::new()
            .tempdir_in(parent)
            .with_context(|| format!("cannot make a directory in {}", parent.display()))?;
        Ok(Self {
            wanted,
            runtime: self.runtime.clone(),
            // Both contexts write to the same line of the terminal.
            progress: self.progress.clone(),
            dir,
            ..*self
        })
    }

    /// Returns the working directory. It is removed when the context is dropped.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Creates the directory `name` in the working directory, if it does not exist, and returns its path.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn new_dir(&self, name: &str) -> Result<PathBuf> {
        let path = self.dir.path().join(name);
        std::fs::create_dir_all(&path)
            .with_context(|| format!("cannot make the directory {}", path.display()))?;
        Ok(path)
    }

    /// Returns `quick` if `--quick` is set, otherwise `full`.
    pub fn pick<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// Shows the text `what` on the terminal, if there is one, as the step that the scenario is at.
    pub fn step(&self, what: impl Into<String>) {
        let what = what.into();
        tracing::debug!(what, "step");
        self.progress.set_message(what);
    }

    /// Returns the settings in force, for the record.
    pub fn settings(&self) -> BTreeMap<String, String> {
        let duration = humantime::format_duration(self.duration).to_string();
        let touched = self
            .touched_memory
            .map(|size| ("touched memory", size.to_string()));
        [
            ("quick", self.quick.to_string()),
            ("seed", self.seed.to_string()),
            ("runs", self.runs.to_string()),
            ("duration", duration),
        ]
        .into_iter()
        .chain(touched)
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
    }
}

/// Writes to every page of `size` bytes of new memory, then frees it.
fn touch_memory(size: Size) {
    /// Size of the smallest page of any platform, in bytes.
    const PAGE: usize = 4096;

    let mut memory = vec![0_u8; usize::try_from(size.bytes()).unwrap_or(usize::MAX)];
    for page in memory.iter_mut().step_by(PAGE) {
        *page = 1;
    }
    std::hint::black_box(memory);
}

/// Creates the line on the terminal that shows the current step.
fn spinner() -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} [{elapsed}, {moved}] {msg}") {
        bar.set_style(
            style.with_key("moved", |_: &ProgressState, out: &mut dyn Write| {
                let _ = write!(out, "{} MiB", MOVED_BYTES.load(Ordering::Relaxed) >> 20);
            }),
        );
    }
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
