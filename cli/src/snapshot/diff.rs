//! `millpond snapshot diff`: prints the files in which two versions of a data set differ.

use std::io::{self, Write as _};

use millpond_process::UsageError;
use millpond_snapshot::{DataSet, Difference};
use serde::Serialize;

use super::{DataSetArgs, show_progress};
use crate::connect::ClusterArgs;
use crate::output::{self, human, printable};

/// Bytes that are printed at a time.
const BUFFER_LEN: usize = 64 << 10;

/// Name the files that were added, removed or changed between two snapshots
///
/// With one name, the command compares that snapshot with the bucket as it is now. The exit code is
/// 0 if there is no difference, 1 if there is one, and 2 after an error.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond snapshot diff /train v1 v2
  millpond snapshot diff s3://bucket/train v2 --summary")]
pub(super) struct DiffArgs {
    #[command(flatten)]
    data_set: DataSetArgs,
    /// Name of the earlier snapshot
    old: String,
    /// Name of the later snapshot [default: the bucket]
    new: Option<String>,
    /// Print only the totals
    #[arg(long)]
    summary: bool,
}

/// The end of a comparison that has found differences: exit code 1, without a message.
#[derive(Debug, thiserror::Error)]
#[error("the versions differ")]
pub(crate) struct Differences;

/// The totals. A changed file counts with its new size.
#[derive(Debug, Default, Serialize)]
struct Summary {
    added: Total,
    removed: Total,
    changed: Total,
}

#[derive(Debug, Default, Serialize)]
struct Total {
    files: u64,
    bytes: u64,
}

/// A file, as JSON has it.
#[derive(Debug, Serialize)]
struct FileRow<'a> {
    change: &'static str,
    path: &'a str,
    old_bytes: Option<u64>,
    new_bytes: Option<u64>,
}

/// Prints the files as they come, and counts them.
struct Printer<'a> {
    args: &'a DiffArgs,
    buffer: Vec<u8>,
    summary: Summary,
}

/// Runs `millpond snapshot diff`.
pub(super) async fn run(args: &DiffArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut printer = Printer::new(args);
    let work = async |opened: &DataSet, _: &ClusterArgs| {
        let (progress, bar) = show_progress()?;
        let mut bar = Some(bar);
        let report = |path: &str, difference| {
            if let Some(bar) = bar.take() {
                bar.finish_and_clear();
            }
            printer.push(path, difference)
        };
        opened
            .diff(&args.old, args.new.as_deref(), &progress, report)
            .await?;
        drop(bar);
        printer.finish()
    };
    let compared = args.data_set.run(cluster, work).await;
    // A reader such as `head` has seen enough.
    let is_closed = |it: &io::Error| it.kind() == io::ErrorKind::BrokenPipe;
    match compared {
        Err(error) if !error.downcast_ref().is_some_and(is_closed) => {
            Err(UsageError(millpond_process::run::chain(&error)).into())
        }
        _ if printer.summary.files() == 0 => Ok(()),
        _ => Err(Differences.into()),
    }
}

impl<'a> Printer<'a> {
    fn new(args: &'a DiffArgs) -> Self {
        let start = match args.data_set.output.is_json() {
            true if args.summary => "{",
            true => "{\n  \"files\": [",
            false => "",
        };
        Self {
            args,
            buffer: start.into(),
            summary: Summary::default(),
        }
    }

    fn push(&mut self, path: &str, difference: Difference) -> anyhow::Result<()> {
        let is_first = self.summary.files() == 0;
        let Summary {
            added,
            removed,
            changed,
        } = &mut self.summary;
        let (change, total, old_bytes, new_bytes) = match difference {
            Difference::Added(size) => ("added", added, None, Some(size)),
            Difference::Removed(size) => ("removed", removed, Some(size), None),
            Difference::Changed { from, to } => ("changed", changed, Some(from), Some(to)),
        };
        let bytes = new_bytes.or(old_bytes).unwrap_or_default();
        total.files += 1;
        total.bytes = total.bytes.saturating_add(bytes);
        if self.args.summary {
            return Ok(());
        }
        let out = &mut self.buffer;
        if self.args.data_set.output.is_json() {
            out.extend_from_slice(if is_first { b"\n    " } else { b",\n    " });
            let row = FileRow {
                change,
                path,
                old_bytes,
                new_bytes,
            };
            serde_json::to_writer(&mut *out, &row)?;
        } else {
            write!(out, "{change:<7} {bytes:>12}  ")?;
            match path.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
                true => out.extend_from_slice(path.as_bytes()),
                false => out.extend(printable(path).into_bytes()),
            }
            out.push(b'\n');
        }
        if out.len() >= BUFFER_LEN {
            output::bytes(out)?;
            out.clear();
        }
        Ok(())
    }

    /// Prints the rest, and the totals.
    fn finish(&mut self) -> anyhow::Result<()> {
        output::bytes(&self.buffer)?;
        let Summary {
            added,
            removed,
            changed,
        } = &self.summary;
        let text = match self.args.data_set.output.is_json() {
            true => {
                let end_of_files = if self.args.summary { "" } else { "\n  ]," };
                let summary = serde_json::to_string(&self.summary)?;
                format!("{end_of_files}\n  \"summary\": {summary}\n}}")
            }
            false if self.summary.files() == 0 => "no differences".to_owned(),
            false => [("added", added), ("removed", removed), ("changed", changed)]
                .map(|(word, it)| format!("{} {word} ({})", it.files, human(it.bytes)))
                .join(", "),
        };
        Ok(output::line(text)?)
    }
}

impl Summary {
    const fn files(&self) -> u64 {
        self.added.files + self.removed.files + self.changed.files
    }
}
