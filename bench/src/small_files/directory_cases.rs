//! Cases of a directory that the user names, in turn with the same on local files.

use std::path::Path;

use anyhow::Result;
use millpond_process::UsageError;

use super::{SCENARIO, SmallFilesArgs};
use crate::measure::Sample;
use crate::read::target_cases::LOCAL_BYTES;
use crate::record::{Figure, Row};
use crate::scenario::Context;
use crate::workload::{
    DataSource, FileInfo, FileOrder, FileTask, FileWork, SeededFiles, first_bytes,
};

/// Work on files that are cached.
#[derive(Debug)]
pub(super) struct CachedCase {
    pub(super) name: String,
    pub(super) task: FileTask,
    pub(super) workers: usize,
    pub(super) is_shuffled: bool,
}

/// Measures `stat`, listings and reads of the files in `dir`, in turn with the same on local files.
///
/// # Errors
/// If it cannot be listed, contains no file, or the local files cannot be written.
pub(super) fn run(context: &Context, args: &SmallFilesArgs, dir: &Path) -> Result<Vec<Row>> {
    context.step("listing the files");
    let source = DataSource::Dir(dir.to_owned());
    let files = source.files()?;
    if files.is_empty() {
        return Err(UsageError::new(format!("{} contains no file", dir.display())).into());
    }
    context.step("writing the local files to compare with");
    let local = SeededFiles::write(
        &context.new_dir("local")?,
        first_bytes(&files, LOCAL_BYTES),
        context.seed,
    )?;
    warm_up(context, &source, &files)?;
    warm_up(context, &local.source(), local.files())?;
    let cases = CachedCase::all("dir", "", args.workers());
    let wanted = cases.iter().filter(|case| context.wanted.wants(&case.name));
    wanted
        .map(|case| case.measure(context, (&source, &files, &[]), &local))
        .collect()
}

/// Drops the kernel's pages of all files, then reads everything once without measuring it.
///
/// # Errors
/// If the pages cannot be counted, or when interrupted.
pub(super) fn warm_up(
    context: &Context,
    source: &DataSource,
    files: &[FileInfo],
) -> Result<Sample> {
    context.step("warming up");
    source.drop_pages(files)?;
    FileWork::new(FileTask::Read, source, files).run(None, &[])
}

impl CachedCase {
    /// Returns the cases below `prefix`: `stat` and listings, whose names end with `suffix`, and reads in both orders by
    /// each number of `workers`.
    pub(super) fn all(prefix: &str, suffix: &str, workers: &[usize]) -> Vec<Self> {
        let case = |name: String, task, workers, is_shuffled| Self {
            name: format!("{prefix}/{name}"),
            task,
            workers,
            is_shuffled,
        };
        let mut all = vec![
            case(format!("stat{suffix}"), FileTask::Stat, 1, false),
            case(format!("ls-l{suffix}"), FileTask::LongList, 1, false),
        ];
        for &workers in workers {
            let plural = if workers == 1 { "" } else { "s" };
            for (order, is_shuffled) in [("in-order", false), ("shuffled", true)] {
                let name = format!("warm/{order}-{workers}worker{plural}");
                all.push(case(name, FileTask::Read, workers, is_shuffled));
            }
        }
        all
    }

    /// Measures the case on `files` of `source`, which the processes `pids` serve, in turn with the files `local`.
    pub(super) fn measure(
        &self,
        context: &Context,
        (source, files, pids): (&DataSource, &[FileInfo], &[u32]),
        local: &SeededFiles,
    ) -> Result<Row> {
        let work = |source: &DataSource, files: &[FileInfo]| {
            let work = FileWork::new(self.task, source, files).workers(self.workers);
            match self.is_shuffled {
                true => work.order(FileOrder::Shuffled(context.seed)),
                false => work,
            }
        };
        let (ours, theirs) = (work(source, files), work(&local.source(), local.files()));
        let limit = format!("the same on local files ({})", file_system(local.dir()));
        let time = Some(context.duration);
        let compared = context.compare(
            (&self.name, |_| ours.run(time, pids)),
            (&limit, |_| theirs.run(time, &[])),
        )?;
        let unit = match self.task {
            FileTask::Stat => "stats/s",
            FileTask::LongList => "entries/s",
            FileTask::Open | FileTask::Read => "files/s",
        };
        Ok(compared.row(SCENARIO, Figure::Ops(unit)))
    }
}

/// Returns the name of the file system that contains `dir`: `ext4`.
fn file_system(dir: &Path) -> String {
    // The kernel has no names for file systems here, only the numbers of statfs(2).
    let known = [
        (0xef53, "ext4"),
        (0x5846_5342, "xfs"),
        (0x9123_683e, "btrfs"),
        (0x0102_1994, "tmpfs"),
        (0x794c_7630, "overlayfs"),
        (0x2fc1_2fc1, "zfs"),
        (0x6573_5546, "FUSE"),
    ];
    match rustix::fs::statfs(dir) {
        Ok(found) => {
            let magic = found.f_type as u64;
            let name = known.into_iter().find(|(number, _)| *number == magic);
            name.map_or_else(
                || format!("file system {magic:#x}"),
                |(_, name)| name.to_owned(),
            )
        }
        Err(_) => "unknown file system".to_owned(),
    }
}
