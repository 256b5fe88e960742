//! Writes files as programs do.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::FileData;
use crate::measure::interrupt;
use crate::workload::workers::{WorkerStep, run_threads};

/// Bytes per write call.
pub(crate) const PIECE: u64 = 1 << 20;

/// Creates the file `path`, writes the content of the file `number` with `size` bytes to it in order, and closes it.
///
/// # Errors
/// Any error of the file system, including that of the close; or when interrupted.
pub(crate) fn write_file(path: &Path, data: &FileData, number: u64, size: u64) -> Result<()> {
    // Without the directory, whose name changes from run to run, so that equal errors have equal texts.
    let name = || path.file_name().unwrap_or_default().display().to_string();
    let mut file = File::create(path).with_context(|| format!("creating {}", name()))?;
    for offset in (0..size).step_by(PIECE as usize) {
        interrupt::check()?;
        let piece = data.piece(number, offset, PIECE.min(size - offset) as usize);
        let written = file.write_all(&piece);
        written.with_context(|| format!("writing {}", name()))?;
    }
    // The mount uploads the file on close, so the close has an error to report. Dropping a `File` ignores it.
    nix::unistd::close(file).with_context(|| format!("closing {}", name()))
}

/// Writes the files `0..count`, each of `size` bytes, as `dir/0`, `dir/1` and so on, by `workers` threads.
///
/// # Errors
/// The errors of [`write_file`].
pub(crate) fn write_files(
    dir: &Path,
    data: &FileData,
    count: u64,
    size: u64,
    workers: usize,
) -> Result<()> {
    let step = |worker: u64| -> WorkerStep<'_> {
        let mut numbers = (worker..count).step_by(workers);
        let write = move |number: u64| {
            write_file(&dir.join(number.to_string()), data, number, size).map(|()| size)
        };
        Box::new(move || numbers.next().map(write).transpose())
    };
    let written = run_threads((0..workers as u64).map(step).collect(), None, &[])?;
    written.without_errors().map(drop)
}
