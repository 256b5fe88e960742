//! The work that the cases do through a mount of either product.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use millpond_s3_fixture::pattern;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::measure::Sample;
use crate::scenario::Context;
use crate::workload::workers::{WorkerStep, run_threads};

pub(super) const PAGE: &[u8] = &[7; 4096];

/// One run. It gets a new directory, as each mount shows it.
pub(super) type Work = fn(&Context, &[PathBuf]) -> Result<Sample>;

/// Calls `step` with each number below `count`, for at most `duration`. It returns its bytes.
pub(super) fn repeat(
    count: u64,
    duration: Option<Duration>,
    mut step: impl FnMut(u64) -> Result<u64> + Send,
) -> Result<Sample> {
    let mut numbers = 0..count;
    run_threads(
        vec![Box::new(move || numbers.next().map(&mut step).transpose())],
        duration,
        &[],
    )?
    .without_errors()
}

pub(super) fn name(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:07}"))
}

/// Writes a file of `times` times `data`, which is stored when this returns.
pub(super) fn write(path: &Path, data: &[u8], times: u64) -> Result<u64> {
    let mut file = File::create(path)?;
    (0..times).try_for_each(|_| file.write_all(data))?;
    nix::unistd::close(file)?;
    Ok(data.len() as u64 * times)
}

pub(super) fn small_files(context: &Context, dirs: &[PathBuf]) -> Result<Sample> {
    repeat(u64::MAX, Some(context.duration), |n| {
        write(&name(&dirs[0], n), PAGE, 1)
    })
}

pub(super) fn synced_appends(context: &Context, dirs: &[PathBuf]) -> Result<Sample> {
    let mut log = File::options()
        .append(true)
        .create(true)
        .open(name(&dirs[0], 0))?;
    repeat(u64::MAX, Some(context.duration), |_| {
        log.write_all(PAGE)?;
        log.sync_all()?;
        Ok(PAGE.len() as u64)
    })
}

pub(super) fn mkdir(context: &Context, dirs: &[PathBuf]) -> Result<Sample> {
    repeat(u64::MAX, Some(context.duration), |n| {
        Ok(fs::create_dir(name(&dirs[0], n)).map(|()| 0)?)
    })
}

pub(super) fn rename(context: &Context, dirs: &[PathBuf]) -> Result<Sample> {
    with_each_file(context, &dirs[0], |path| {
        fs::rename(&path, path.with_extension("new"))
    })
}

pub(super) fn unlink(context: &Context, dirs: &[PathBuf]) -> Result<Sample> {
    with_each_file(context, &dirs[0], fs::remove_file)
}

fn with_each_file(
    context: &Context,
    dir: &Path,
    change: fn(PathBuf) -> std::io::Result<()>,
) -> Result<Sample> {
    let count = context.pick(1000, 50);
    repeat(count, None, |n| write(&name(dir, n), &[], 0))?;
    repeat(count, None, |n| Ok(change(name(dir, n)).map(|()| 0)?))
}

/// Sixteen writers make small files in one directory, through all mounts.
pub(super) fn crowd(context: &Context, dirs: &[PathBuf]) -> Result<Sample> {
    let writer = |(first, dir): (u64, &PathBuf)| {
        let (mut numbers, dir) = ((first..).step_by(16), dir.clone());
        Box::new(move || {
            numbers
                .next()
                .map(|n| write(&name(&dir, n), PAGE, 1))
                .transpose()
        }) as WorkerStep<'_>
    };
    run_threads(
        (0..16).zip(dirs.iter().cycle()).map(writer).collect(),
        Some(context.duration),
        &[],
    )?
    .without_errors()
}

pub(super) fn long_write(context: &Context, dirs: &[PathBuf]) -> Result<Sample> {
    let data = pattern(context.seed, 0, 1 << 20);
    repeat(1, None, |n| {
        write(&name(&dirs[0], n), &data, context.pick(512, 32))
    })
}

/// Overwrites pages of the file `long` above the directory.
pub(super) fn random_writes(context: &Context, dirs: &[PathBuf]) -> Result<Sample> {
    overwrite(
        context,
        &dirs[0].with_file_name("long"),
        u64::MAX,
        Some(context.duration),
    )
}

/// Makes a long file unless it exists. Then writes 256 pages at random and syncs, `count` times.
pub(super) fn overwrite(
    context: &Context,
    path: &Path,
    count: u64,
    duration: Option<Duration>,
) -> Result<Sample> {
    let mebibytes = context.pick(1024, 32);
    if !path.exists() {
        write(path, &pattern(context.seed, 0, 1 << 20), mebibytes)?;
    }
    let (file, mut random) = (
        File::options().write(true).open(path)?,
        StdRng::seed_from_u64(context.seed),
    );
    repeat(count, duration, |_| {
        for _ in 0..256 {
            file.write_all_at(PAGE, random.random_range(0..mebibytes * 256) * 4096)?;
        }
        file.sync_all()?;
        Ok(256 * 4096)
    })
}

/// Makes, renames and removes small files, so that the directory keeps its size.
pub(super) fn churn(context: &Context, dir: &Path) -> Result<Sample> {
    repeat(u64::MAX, Some(context.duration), |n| {
        let [new, moved] = ["new", "moved"].map(|end| name(dir, n).with_extension(end));
        let bytes = write(&new, PAGE, 1)?;
        fs::rename(new, &moved)?;
        Ok(fs::remove_file(moved).map(|()| bytes)?)
    })
}
