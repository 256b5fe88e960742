//! Writes through the mounts of a product.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::mounts::ProductMounts;
use crate::cluster::wait_until;
use crate::field::{MountResults, tools};
use crate::measure::{Sample, interrupt};
use crate::writing::{self, FileData, files};

/// Case of one long file, which `dd` writes.
pub(super) const LONG: &str = "write/dd-fsync";
/// Case of many small files, which several threads write.
pub(super) const SMALL: &str = "write/small-8";

/// Number of threads that write small files.
const WORKERS: usize = 8;
/// Size of a small file in bytes.
const SMALL_SIZE: u64 = 64 << 10;
/// Directory of the written files.
const DIR: &str = "written";
/// Time limit for the store to get written data, or to lose removed data.
const ARRIVES: Duration = Duration::from_secs(60);

/// Writes one long file and many small ones through a new mount, and adds the samples to `found`. Then another mount,
/// which has only what is in the store, reads and removes them.
///
/// A write is finished when the store has every byte: some products upload files after `close` has returned.
///
/// # Errors
/// If a write or a read fails, if data does not arrive in the store, or when interrupted.
pub(super) fn run(
    mounts: &ProductMounts<'_>,
    data: &FileData,
    name: &str,
    found: &mut MountResults,
) -> Result<()> {
    let fixture = mounts.fixture;
    let source = &fixture.large(fixture.data.dir())[0];
    let (size, count) = (source.metadata()?.len(), fixture.small().len() as u64);
    let stored = mounts.stored_bytes();

    interrupt::check()?;
    let mounted = mounts.start()?;
    let (dir, pids) = (mounted.root.join(DIR), mounted.pids());
    fs::create_dir(&dir).context("creating a directory")?;
    let long = dir.join("long");
    // This brings the file into the page cache, so that reading it costs little.
    tools::dd(std::slice::from_ref(source), &[])?;
    fixture.context.step(format!("{name}/{LONG}"));
    let sample = measure(mounts, &pids, size, 1, || tools::dd_to(source, &long))?;
    found.add(LONG, sample);
    fixture.context.step(format!("{name}/{SMALL}"));
    let sample = measure(mounts, &pids, count * SMALL_SIZE, count, || {
        files::write_files(&dir, data, count, SMALL_SIZE, WORKERS)
    })?;
    found.add(SMALL, sample);
    found.add_memory(&mounted)?;
    drop(mounted);

    // Nobody measures the rest.
    fixture.store.faults().clear();
    fixture.context.step("comparing every written byte");
    let mounted = mounts.start()?;
    let dir = mounted.root.join(DIR);
    verify(&dir, source, data, count, found)?;
    fs::remove_dir_all(&dir).context("removing the written files")?;
    wait_until(ARRIVES, || mounts.stored_bytes() <= stored)
        .context("removed files are still in the store")
}

/// Calls `write`, which writes `ops` files of `bytes` bytes in total, and waits until the store has them. Returns the
/// sample of both.
fn measure(
    mounts: &ProductMounts<'_>,
    pids: &[u32],
    bytes: u64,
    ops: u64,
    write: impl FnOnce() -> Result<()>,
) -> Result<Sample> {
    let before = mounts.stored_bytes();
    writing::measure(pids, bytes, ops, || {
        write()?;
        wait_until(ARRIVES, || mounts.stored_bytes() >= before + bytes)
            .context("written files are not in the store")
    })
}

/// Compares the files in `dir` with what was written, and adds the result to `found`.
fn verify(
    dir: &Path,
    source: &Path,
    data: &FileData,
    count: u64,
    found: &mut MountResults,
) -> Result<()> {
    let mut add = |name: &str, content: &[u8], is_right: bool| {
        if is_right {
            found.verified.bytes += content.len() as u64;
        } else {
            found
                .verified
                .record_difference(name, "written bytes differ");
        }
    };
    let long = fs::read(dir.join("long")).context("reading the long file")?;
    add("long", &long, long == fs::read(source)?);
    for number in 0..count {
        let name = number.to_string();
        let content = fs::read(dir.join(&name)).with_context(|| format!("reading {name}"))?;
        let wrong = data.count_differing_at(number, 0, &content);
        let is_right = wrong == 0 && content.len() as u64 == SMALL_SIZE;
        add(&name, &content, is_right);
    }
    Ok(())
}
