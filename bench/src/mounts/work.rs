//! The work that is done on each mount. All that it writes is read back and compared.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::kinds::Mounted;
use crate::measure::Sample;
use crate::record::Figure;
use crate::scenario::Context;
use crate::workload::workers::{WorkerStep, run_threads};
use crate::workload::{FileInfo, pages};
use crate::writing::files::{self, PIECE};
use crate::writing::{self, FileData};

/// One kind of work, and the figure that describes its speed.
pub(super) struct Work {
    pub(super) name: &'static str,
    pub(super) figure: Figure,
    pub(super) measure: fn(&Run<'_>) -> Result<Sample>,
}

pub(super) const WORK: [Work; 6] = [
    Work {
        name: "checkpoint",
        figure: Figure::Throughput,
        measure: |run| run.write(run.long_file()),
    },
    Work {
        name: "read",
        figure: Figure::Throughput,
        measure: |run| run.read_again(run.long_file()),
    },
    Work {
        name: "small-files/write",
        figure: Figure::Ops("files/s"),
        measure: |run| run.write(run.small_files()),
    },
    Work {
        name: "small-files/read",
        figure: Figure::Ops("files/s"),
        measure: |run| run.read_again(run.small_files()),
    },
    Work {
        name: "appends",
        figure: Figure::Ops("appends/s"),
        measure: |run| run.append(),
    },
    Work {
        name: "rename",
        figure: Figure::Ops("files/s"),
        measure: |run| run.rename(),
    },
];

/// Bytes of an append, and of a file that is renamed.
const PAGE: u64 = 4096;

/// Files of one size, which are named by their numbers, and the threads that work on them.
#[derive(Clone, Copy)]
struct FileSet {
    count: u64,
    size: u64,
    workers: usize,
}

/// One measurement on one mount.
pub(super) struct Run<'a> {
    pub(super) context: &'a Context,
    pub(super) data: &'a FileData,
    pub(super) mounted: &'a Mounted,
    /// An empty directory in the mount.
    pub(super) dir: PathBuf,
}

impl Run<'_> {
    fn long_file(&self) -> FileSet {
        FileSet {
            count: 1,
            size: self.context.pick(512 << 20, 16 << 20),
            workers: 1,
        }
    }

    fn small_files(&self) -> FileSet {
        FileSet {
            count: self.context.pick(1000, 32),
            size: 64 << 10,
            workers: 8,
        }
    }

    /// Measures until all files are closed.
    fn write(&self, set: FileSet) -> Result<Sample> {
        let sample = writing::measure(&[], set.count * set.size, set.count, || {
            files::write_files(&self.dir, self.data, set.count, set.size, set.workers)
        })?;
        self.mounted.flush()?;
        self.read(&self.dir, set).map(|_| sample)
    }

    /// Measures a read of files that the mount has read before, and that the page cache lacks.
    fn read_again(&self, set: FileSet) -> Result<Sample> {
        self.write(set)?;
        let file = |number: u64| FileInfo {
            path: number.to_string(),
            size: set.size,
        };
        let files = Vec::from_iter((0..set.count).map(file));
        let read = || {
            pages::drop_pages(&self.dir, &files)?;
            self.read(&self.dir, set)
        };
        // The page cache may have answered the read that checks the write.
        read()?;
        read()
    }

    /// Measures appends to one file, each with an `fsync`.
    fn append(&self) -> Result<Sample> {
        let count = self.context.pick(100, 10);
        let mut log = File::options()
            .append(true)
            .create(true)
            .open(self.dir.join("0"))?;
        let sample = writing::measure(&[], count * PAGE, count, || {
            for number in 0..count {
                log.write_all(&self.data.piece(0, number * PAGE, PAGE as usize))?;
                log.sync_all()?;
            }
            Ok(())
        })?;
        nix::unistd::close(log)?;
        self.mounted.flush()?;
        self.compare(&self.dir, 0, count * PAGE, &mut vec![0; PIECE as usize])?;
        Ok(sample)
    }

    /// Measures the move of small files to another directory, one after the other.
    fn rename(&self) -> Result<Sample> {
        let set = FileSet {
            count: self.context.pick(100, 10),
            size: PAGE,
            workers: 8,
        };
        self.write(set)?;
        let target = self.dir.join("moved");
        fs::create_dir(&target)?;
        let sample = writing::measure(&[], 0, set.count, || {
            let mut names = (0..set.count).map(|number| number.to_string());
            Ok(names.try_for_each(|name| fs::rename(self.dir.join(&name), target.join(&name)))?)
        })?;
        self.mounted.flush()?;
        self.read(&target, set).map(|_| sample)
    }

    /// Measures the reading and comparing of `set` in `dir`.
    fn read(&self, dir: &Path, set: FileSet) -> Result<Sample> {
        let reader = |first: u64| -> WorkerStep<'_> {
            let mut numbers = (first..set.count).step_by(set.workers);
            let mut buffer = vec![0; PIECE as usize];
            Box::new(move || {
                let read = |number| self.compare(dir, number, set.size, &mut buffer);
                numbers.next().map(read).transpose()
            })
        };
        run_threads((0..set.workers as u64).map(reader).collect(), None, &[])?.without_errors()
    }

    /// Reads the file `number` in `dir`, and fails unless it has the `size` bytes that were
    /// written. Returns `size`.
    fn compare(&self, dir: &Path, number: u64, size: u64, buffer: &mut [u8]) -> Result<u64> {
        let mut file = File::open(dir.join(number.to_string()))?;
        for offset in (0..size).step_by(buffer.len()) {
            let written = self
                .data
                .piece(number, offset, PIECE.min(size - offset) as usize);
            let found = &mut buffer[..written.len()];
            file.read_exact(found)?;
            ensure!(
                *found == *written,
                "file {number} differs after byte {offset}"
            );
        }
        ensure!(file.read(buffer)? == 0, "file {number} is too long");
        Ok(size)
    }
}
