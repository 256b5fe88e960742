//! The progress and the report of `millpond fs prefetch`.

use crate::output::printable;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::bail;
use indicatif::{ProgressBar, ProgressStyle};
use millpond_client::LoadSummary;
use parking_lot::Mutex;
use serde::Serialize;

use crate::fs::transfer::FileFailure;
use crate::output::{self, PrintArgs, human};

/// Number of failures that the report lists. Each failure is also printed when it happens.
const MAX_LISTED_FAILURES: usize = 1000;

/// Interval between progress lines where stderr is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The result of a prefetch, as it is printed.
#[derive(Debug, Default, Clone, Serialize)]
pub(super) struct PrefetchReport {
    /// Mount point of the mount that read the files. `None` if cache nodes loaded them.
    pub(super) mount: Option<String>,
    /// Number of loaded files.
    files: u64,
    /// Bytes and blocks that cache nodes loaded. `None` if a mount read the files.
    #[serde(flatten)]
    loaded: Option<LoadSummary>,
    /// Bytes that were read through a mount. `None` if cache nodes loaded the files.
    #[serde(rename = "bytes", skip_serializing_if = "Option::is_none")]
    read: Option<u64>,
    /// Reason why some files are missing in the mount's cache directory. `None` if all are there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) not_kept_because: Option<String>,
    /// Everything there was to load. `None` if all of it was loaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    total: Option<PrefetchTotal>,
    /// Number of files that could not be loaded, and of directories that could not be listed.
    #[serde(skip_serializing_if = "is_zero")]
    failed: u64,
    /// The first [`MAX_LISTED_FAILURES`] failures.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failures: Vec<FileFailure>,
}

/// Number and size of the files to load.
#[derive(Debug, Default, Clone, Copy, Serialize)]
struct PrefetchTotal {
    files: u64,
    bytes: u64,
}

/// Counts loaded files, and shows the progress.
#[derive(Debug)]
pub(super) struct PrefetchMonitor {
    bar: ProgressBar,
    state: Mutex<PrefetchCounters>,
}

/// The counters behind the lock of [`PrefetchMonitor`].
#[derive(Debug)]
struct PrefetchCounters {
    report: PrefetchReport,
    total: PrefetchTotal,
    shown: Instant,
}

impl PrefetchMonitor {
    /// Starts a progress bar. `mount` is the mount point if files are read through a mount.
    pub(super) fn new(mount: Option<PathBuf>) -> anyhow::Result<Self> {
        let template =
            "{bar:30} {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec} {wide_msg}";
        let bar = ProgressBar::new(0).with_style(ProgressStyle::with_template(template)?);
        bar.enable_steady_tick(Duration::from_millis(200));
        let report = PrefetchReport {
            read: mount.is_some().then_some(0),
            loaded: mount.is_none().then(LoadSummary::default),
            mount: mount.map(|dir| dir.display().to_string()),
            ..PrefetchReport::default()
        };
        let state = PrefetchCounters {
            report,
            total: PrefetchTotal::default(),
            shown: Instant::now(),
        };
        Ok(Self {
            bar,
            state: Mutex::new(state),
        })
    }

    /// Adds a file of `bytes` bytes to the total.
    pub(super) fn expect(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.total.files += 1;
        state.total.bytes += bytes;
        self.bar.set_length(state.total.bytes);
    }

    /// Shows that `bytes` more bytes have arrived.
    pub(super) fn advance(&self, bytes: u64) {
        self.bar.inc(bytes);
        let mut state = self.state.lock();
        // Without a terminal there is no bar. Lines now and then show in a log that the command is alive.
        if self.bar.is_hidden() && state.shown.elapsed() >= PROGRESS_INTERVAL {
            state.shown = Instant::now();
            let (total, done) = (state.total, human(self.bar.position()));
            output::notice(format!(
                "{} of {} files, {done} of {}",
                state.report.files,
                total.files,
                human(total.bytes)
            ));
        }
    }

    /// Counts a file that was read through a mount.
    pub(super) fn count_read(&self, path: &str, bytes: u64) {
        self.count_file(path, |report| *report.read.get_or_insert(0) += bytes);
    }

    /// Counts a file that cache nodes loaded.
    pub(super) fn count_loaded(&self, path: &str, loaded: LoadSummary) {
        self.count_file(path, |report| {
            report.loaded = Some(report.loaded.unwrap_or_default().and(loaded));
        });
    }

    /// Prints why `path` could not be loaded, and counts the failure.
    pub(super) fn report_failure(&self, path: &str, error: impl Into<anyhow::Error>) {
        let error = format!("{:#}", error.into());
        let text = match error.contains(path) {
            true => error.clone(),
            false => format!("{path}: {error}"),
        };
        // The progress bar would otherwise overwrite the message.
        self.bar.suspend(|| output::notice(printable(&text)));
        let report = &mut self.state.lock().report;
        report.failed += 1;
        if report.failures.len() < MAX_LISTED_FAILURES {
            let path = path.to_owned();
            report.failures.push(FileFailure { path, error });
        }
    }

    /// Removes the progress bar and returns the report.
    pub(super) fn finish(&self) -> PrefetchReport {
        self.bar.finish_and_clear();
        let state = self.state.lock();
        let mut report = state.report.clone();
        report.total = (report.failed > 0).then_some(state.total);
        report
    }

    /// Counts a file that is done, with what `add` records of it, and shows it beside the bar.
    fn count_file(&self, path: &str, add: impl FnOnce(&mut PrefetchReport)) {
        let mut state = self.state.lock();
        state.report.files += 1;
        add(&mut state.report);
        let (files, total) = (state.report.files, state.total.files);
        self.bar
            .set_message(format!("{files}/{total} files  {}", printable(path)));
    }
}

impl PrefetchReport {
    /// Prints the report.
    ///
    /// # Errors
    /// If anything could not be loaded.
    pub(super) fn print(&self, args: PrintArgs) -> anyhow::Result<()> {
        args.print(self, self.text())?;
        match self.failed {
            0 => Ok(()),
            failed => {
                bail!(
                    "{failed} could not be loaded, see above; repeat the command when the cause is fixed"
                )
            }
        }
    }

    /// Returns the report as a sentence.
    fn text(&self) -> String {
        let bytes = self
            .loaded
            .map_or(self.read, |l| Some(l.bytes))
            .unwrap_or(0);
        let mut text = match self.total {
            Some(total) => format!(
                "{} of {} files, {} of {}",
                self.files,
                total.files,
                human(bytes),
                human(total.bytes)
            ),
            None => format!("{} files, {}", self.files, human(bytes)),
        };
        if let Some(loaded) = &self.loaded {
            let LoadSummary { blocks, filled, .. } = loaded;
            text.push_str(&format!(": {blocks} blocks, {filled} of them fetched"));
            if loaded.not_kept > 0 {
                let not_kept = loaded.not_kept;
                text.push_str(&format!(
                    ", {not_kept} not kept: the cache nodes have no room for them"
                ));
            }
        }
        if let Some(mount) = &self.mount {
            text.push_str(&format!(" read through the mount at {}", mount));
        }
        if let Some(why) = &self.not_kept_because {
            text.push_str(&format!(", not all kept: {why}"));
        }
        text
    }
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde hands over references"
)]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_has_the_total_only_after_failures() {
        let monitor = PrefetchMonitor::new(Some("/mnt".into())).unwrap();
        monitor.expect(2048);
        monitor.count_read("/mnt/a", 2048);
        let report = monitor.finish();
        let json = serde_json::to_value(&report).unwrap();
        let all = serde_json::json!({ "mount": "/mnt", "files": 1, "bytes": 2048 });
        assert_eq!(json, all);
        assert!(
            report.text().starts_with("1 files, 2.0 KiB"),
            "{}",
            report.text()
        );

        monitor.expect(1024);
        monitor.report_failure("/mnt/b", anyhow::anyhow!("gone"));
        let report = monitor.finish();
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(
            json["total"],
            serde_json::json!({ "files": 2, "bytes": 3072 })
        );
        assert_eq!(json["failures"][0]["path"], "/mnt/b");
        let text = report.text();
        assert!(
            text.starts_with("1 of 2 files, 2.0 KiB of 3.0 KiB"),
            "{text}"
        );
        assert!(report.print(PrintArgs::default()).is_err());
    }
}
