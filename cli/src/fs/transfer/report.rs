//! The progress and the report of a copy.

use crate::output::printable;
use std::time::{Duration, Instant};

use anyhow::bail;
use indicatif::{ProgressBar, ProgressStyle};
use millpond_proto::SpecialFile;
use parking_lot::Mutex;
use serde::Serialize;

use crate::fs::tree_path::TreePath;
use crate::output::{self, PrintArgs, human};

/// Number of failures that the report lists. Each failure is also printed when it happens.
const MAX_LISTED_FAILURES: usize = 1000;

/// The result of a copy, as it is printed.
#[derive(Debug, Default, Clone, Serialize)]
pub(in crate::fs) struct TransferReport {
    /// The destination.
    pub(in crate::fs) to: String,
    /// Number of copied files. With `dry_run`, of files that would be copied.
    pub(in crate::fs) files: u64,
    /// Bytes that were transferred.
    pub(in crate::fs) bytes: u64,
    /// Number of files that were skipped because the destination has them.
    pub(in crate::fs) left_out: u64,
    /// Number of files that were removed because the source does not have them.
    pub(in crate::fs) removed: u64,
    /// Number of files that could not be copied or removed.
    pub(in crate::fs) failed: u64,
    /// The first [`MAX_LISTED_FAILURES`] failures.
    pub(in crate::fs) failures: Vec<FileFailure>,
    pub(in crate::fs) seconds: f64,
    pub(in crate::fs) dry_run: bool,
    /// True if a signal stopped the copy before its end.
    pub(in crate::fs) interrupted: bool,
}

/// A file that could not be loaded, copied or removed, and the reason.
#[derive(Debug, Clone, Serialize)]
pub(in crate::fs) struct FileFailure {
    pub(in crate::fs) path: String,
    pub(in crate::fs) error: String,
}

/// Counts copied files, and shows the progress on a terminal.
#[derive(Debug)]
pub(in crate::fs) struct TransferProgress {
    bar: ProgressBar,
    report: Mutex<TransferReport>,
    began: Instant,
    /// True if a dry run prints its plan: only in text output, to keep JSON valid.
    plain: bool,
}

impl TransferProgress {
    /// Starts a progress bar.
    pub(in crate::fs) fn new(dry_run: bool, output: PrintArgs) -> anyhow::Result<Self> {
        let template =
            "{bar:30} {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec} {wide_msg}";
        let bar = ProgressBar::new(0).with_style(ProgressStyle::with_template(template)?);
        bar.enable_steady_tick(Duration::from_millis(200));
        let report = TransferReport {
            dry_run,
            ..TransferReport::default()
        };
        Ok(Self {
            bar,
            report: Mutex::new(report),
            began: Instant::now(),
            plain: !output.is_json(),
        })
    }

    /// Adds `bytes` bytes to the total.
    pub(super) fn expect(&self, bytes: u64) {
        self.bar.inc_length(bytes);
    }

    /// Shows that `bytes` more bytes have been transferred.
    pub(super) fn advance(&self, bytes: u64) {
        self.bar.inc(bytes);
    }

    /// Counts a copied file, for which `bytes` bytes were transferred.
    pub(super) fn count_copied(&self, from: &TreePath, bytes: u64) {
        let files = self.count_file(bytes);
        let text = format!("{files} files  {}", printable(&from.path));
        self.bar.set_message(text);
    }

    /// Counts a file that the destination already has.
    pub(super) fn count_skipped(&self) {
        self.report.lock().left_out += 1;
    }

    /// Prints that a pipe, socket or device is skipped, and counts it.
    pub(super) fn skip_special(&self, place: &TreePath, special: SpecialFile) {
        let text = format!("skipped {place}: it is a {special}");
        self.bar.suspend(|| output::notice(printable(&text)));
        self.count_skipped();
    }

    /// Counts and prints a file that a dry run would copy.
    pub(super) fn plan_copy(&self, from: &TreePath, to: &TreePath, size: u64) {
        self.count_file(size);
        self.print_plan(&format!("would copy {from} to {to}"));
    }

    /// Counts a removed file. Prints it in a dry run.
    pub(in crate::fs) fn count_removed(&self, place: &TreePath) {
        let dry_run = {
            let mut report = self.report.lock();
            report.removed += 1;
            report.dry_run
        };
        if dry_run {
            self.print_plan(&format!("would remove {place}"));
        }
    }

    /// Prints why the file `path` failed, and counts the failure.
    pub(in crate::fs) fn report_failure(&self, path: &str, error: &anyhow::Error) {
        let failure = FileFailure {
            path: path.to_owned(),
            error: format!("{error:#}"),
        };
        let text = format!("{path}: {}", failure.error);
        self.bar.suspend(|| output::notice(printable(&text)));
        let mut report = self.report.lock();
        report.failed += 1;
        if report.failures.len() < MAX_LISTED_FAILURES {
            report.failures.push(failure);
        }
    }

    /// Removes the progress bar and returns the report.
    pub(in crate::fs) fn finish(&self, interrupted: bool) -> TransferReport {
        self.bar.finish_and_clear();
        let mut report = self.report.lock().clone();
        report.seconds = self.began.elapsed().as_secs_f64();
        report.interrupted = interrupted;
        report
    }

    /// Counts a file of `bytes`, and returns the number of files so far.
    fn count_file(&self, bytes: u64) -> u64 {
        let mut report = self.report.lock();
        report.files += 1;
        report.bytes += bytes;
        report.files
    }

    /// Prints a line of the plan of a dry run.
    fn print_plan(&self, text: &str) {
        if self.plain {
            // A reader that closed the pipe has seen enough.
            let _ = self.bar.suspend(|| output::line(printable(text)));
        }
    }
}

impl TransferReport {
    /// Prints the report.
    ///
    /// # Errors
    /// If a file failed, or the copy was interrupted.
    pub(in crate::fs) fn print(&self, args: PrintArgs) -> anyhow::Result<()> {
        args.print(self, self.text())?;
        if self.interrupted {
            bail!("interrupted: repeat the command to copy the remaining files");
        }
        if let failed @ 1.. = self.failed {
            bail!("{failed} failed, see above; repeat the command when the cause is fixed");
        }
        Ok(())
    }

    /// Returns the report as a sentence.
    fn text(&self) -> String {
        let copied = if self.dry_run { "would copy" } else { "copied" };
        let mut text = format!("{copied} {} files, {}", self.files, human(self.bytes));
        if !self.dry_run && self.bytes > 0 && self.seconds > 0.0 {
            let rate = human((self.bytes as f64 / self.seconds) as u64);
            text.push_str(&format!(" ({rate}/s)"));
        }
        text.push_str(&format!(" to {}", printable(&self.to)));
        for (count, what) in [
            (self.left_out, "there already"),
            (self.removed, "removed"),
            (self.failed, "failed"),
        ] {
            if count > 0 {
                text.push_str(&format!(", {count} {what}"));
            }
        }
        text
    }
}
