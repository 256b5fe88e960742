//! Reads that need no store: from the kernel's pages, from the memory tier of a mount, and from its disk tier.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use millpond_process::Size;

use super::{GoalFixture, LONG_TTL, ServedBytes, one_file, usage_proof};
use crate::cluster::{UfsUsage, standalone_mount};
use crate::limits::{NullFuse, NullFuseSettings};
use crate::measure::{Arm, interleave, interrupt};
use crate::process_cluster::{MountProcess, memory_limit_for};
use crate::read::SCENARIO;
use crate::read::page_cache;
use crate::read::pattern::ReadPattern;
use crate::read::shape::ReadShape;
use crate::read::source::DataSource;
use crate::read::verify;
use crate::record::{Row, Status};

/// Number of checks whether the file is complete on disk, 200 ms apart: two minutes in total.
const WHOLE_TRIES: u32 = 600;
const WHOLE_PAUSE: Duration = Duration::from_millis(200);

/// Measures reads from the kernel's pages, for which the mount gets no requests, in turn with reads of a local file.
pub(super) fn kernel_warm(fixture: &GoalFixture<'_>, wanted: &[&str]) -> Result<Vec<Row>> {
    const LIMIT: &str = "the same read of a local file";
    let context = fixture.context;
    let memory = memory_limit_for(fixture.ample_memory());
    let flags = [&LONG_TTL[..], &["--memory-limit", &memory]].concat();
    let mount = standalone_mount(context, &fixture.uri(), &flags)?;
    let (source, local, pids) = (
        DataSource::Dir(mount.path().to_owned()),
        fixture.local(),
        [mount.pid()],
    );
    fixture.warm(&source)?;
    fixture.warm(&local)?;
    let mut rows = Vec::new();
    for shape in [
        ReadShape::SEQUENTIAL,
        ReadShape::new(ReadPattern::Random, 4096, 1),
        ReadShape::MAPPED,
    ] {
        let case = format!("fuse/kernel-warm/{}", shape.name());
        if !wanted.contains(&&*case) {
            continue;
        }
        let workload = fixture.workload(fixture.data.files(), shape);
        let before = UfsUsage::of_mounts(&[&mount])?;
        let samples = interleave(
            context.runs,
            &mut [
                Arm::new(&*case, |_| fixture.run(&case, &workload, &source, &pids)),
                Arm::new(LIMIT, |_| fixture.run(LIMIT, &workload, &local, &[])),
            ],
        )?;
        let used = UfsUsage::of_mounts(&[&mount])? - before;
        let kept = page_cache::kept_pages(mount.path(), fixture.data.files())?;
        let figure = shape.figure();
        rows.push(
            Row::measured(SCENARIO, case, figure, &samples[0])
                .with_limit(LIMIT, figure, &samples[1])
                .with_proof(usage_proof(used, Some(kept))),
        );
    }
    verify::add_to_rows(&fixture.verify(&source), &mut rows);
    Ok(rows)
}

/// Measures reads from the memory tier of the mount's process, without pages in the kernel, in turn with a null FUSE
/// file system.
pub(super) fn tier_warm(fixture: &GoalFixture<'_>, wanted: &[&str]) -> Result<Vec<Row>> {
    const LIMIT: &str = "a null FUSE filesystem with the same settings";
    let context = fixture.context;
    let memory = memory_limit_for(fixture.ample_memory());
    // As for the limit, all reads go through the page cache.
    let flags = ["--memory-limit", &memory, "--page-cache", "always"];
    let mount = standalone_mount(context, &fixture.uri(), &[&LONG_TTL[..], &flags].concat())?;
    let settings = NullFuseSettings {
        seed: context.seed,
        metadata_ttl: Some(Duration::from_secs(3600)),
        ..NullFuseSettings::default()
    };
    let null = NullFuse::start(&context.dir().join("null"), fixture.size(), &settings)?;
    let null_files = one_file("0", fixture.size());
    let source = DataSource::Dir(mount.path().to_owned());
    fixture.warm(&source)?;
    let mut rows = Vec::new();
    for shape in [
        ReadShape::SEQUENTIAL,
        ReadShape::new(ReadPattern::Sequential, 1 << 20, 4),
        ReadShape::new(ReadPattern::Sequential, 128 << 10, 1),
        ReadShape::new(ReadPattern::Random, 4096, 4),
    ] {
        let case = format!("fuse/tier-warm/{}", shape.name());
        if !wanted.contains(&&*case) {
            continue;
        }
        let ours = fixture.workload(fixture.data.files(), shape);
        let theirs = fixture.workload(&null_files, shape);
        let (mut dropped, mut null_dropped) = (None, None);
        let before = (
            UfsUsage::of_mounts(&[&mount])?,
            ServedBytes::of_mount(&mount)?,
        );
        let samples = interleave(
            context.runs,
            &mut [
                Arm::new(&*case, |_| {
                    let files = (mount.path(), &fixture.data.files()[..]);
                    fixture.run_dropped(&case, &ours, files, &[mount.pid()], &mut dropped)
                }),
                Arm::new(LIMIT, |_| {
                    let files = (null.path(), &null_files[..]);
                    fixture.run_dropped(LIMIT, &theirs, files, &[null.pid()], &mut null_dropped)
                }),
            ],
        )?;
        let used = UfsUsage::of_mounts(&[&mount])? - before.0;
        let (from_memory, _) = ServedBytes::of_mount(&mount)?.shares_since(before.1);
        let figure = shape.figure();
        rows.push(
            Row::measured(SCENARIO, case, figure, &samples[0])
                .with_limit(LIMIT, figure, &samples[1])
                .with_proof(usage_proof(used, dropped))
                .with_extra("from_memory_tier", from_memory),
        );
    }
    page_cache::drop_pages(mount.path(), fixture.data.files())?;
    verify::add_to_rows(&fixture.verify(&source), &mut rows);
    Ok(rows)
}

/// Measures reads of a file that the kernel reads by itself from the disk tier of a mount, in turn with direct reads of
/// the same file there.
pub(super) fn passthrough(fixture: &GoalFixture<'_>, wanted: &[&str]) -> Result<Vec<Row>> {
    const LIMIT: &str = "the backing file";
    let context = fixture.context;
    let cache = context.new_dir("cache")?;
    // Has room for the data and for its map at any size.
    let size = Size::mib(fixture.size() / (512 << 10) + 64).to_string();
    let memory = memory_limit_for(fixture.ample_memory());
    let dir = cache.display().to_string();
    let disk = ["--cache-dir", &dir, "--cache-size", &size];
    let flags = [&LONG_TTL[..], &["--memory-limit", &memory], &disk].concat();
    let mount = standalone_mount(context, &fixture.uri(), &flags)?;
    let source = DataSource::Dir(mount.path().to_owned());
    fixture.warm(&source)?;
    if let Some(why) = wait_for_passthrough(fixture, &mount)? {
        let row = |case: &&str| {
            let figure = if case.contains("rand") {
                "rate"
            } else {
                "throughput"
            };
            Row::unmeasured(SCENARIO, *case, figure, Status::Impossible, why.clone())
        };
        return Ok(wanted.iter().map(row).collect());
    }
    let backing = backing_file(&cache)?;
    let parent = backing
        .parent()
        .context("a cached file is in a directory")?;
    let name = backing.file_name().context("a cached file has a name")?;
    let backing_files = one_file(&name.to_string_lossy(), fixture.size());
    let backing = DataSource::Dir(parent.to_owned());

    let mut rows = Vec::new();
    for shape in [
        ReadShape::SEQUENTIAL,
        ReadShape::new(ReadPattern::Sequential, 1 << 20, 4),
        ReadShape::new(ReadPattern::Random, 4096, 1),
        ReadShape::MAPPED,
    ] {
        let case = format!("fuse/passthrough/{}", shape.name());
        if !wanted.contains(&&*case) {
            continue;
        }
        let ours = fixture.workload(fixture.data.files(), shape);
        let theirs = fixture.workload(&backing_files, shape);
        let before = (UfsUsage::of_mounts(&[&mount])?, read_requests(&mount)?);
        let samples = interleave(
            context.runs,
            &mut [
                Arm::new(&*case, |_| {
                    fixture.run(&case, &ours, &source, &[mount.pid()])
                }),
                Arm::new(LIMIT, |_| fixture.run(LIMIT, &theirs, &backing, &[])),
            ],
        )?;
        let used = UfsUsage::of_mounts(&[&mount])? - before.0;
        let asked_for = read_requests(&mount)? - before.1;
        let figure = shape.figure();
        rows.push(
            Row::measured(SCENARIO, case, figure, &samples[0])
                .with_limit(LIMIT, figure, &samples[1])
                .with_proof(usage_proof(used, None))
                .with_extra("reads_asked_of_the_mount", asked_for),
        );
    }
    verify::add_to_rows(&fixture.verify(&source), &mut rows);
    Ok(rows)
}

/// Waits until the kernel reads the file by itself, and then returns `None`. If that is impossible on this machine,
/// returns the reason at once.
fn wait_for_passthrough(fixture: &GoalFixture<'_>, mount: &MountProcess) -> Result<Option<String>> {
    let path = mount.path().join(&fixture.data.files()[0].path);
    let opens = || -> Result<f64> {
        let metrics = mount.metrics()?;
        Ok(metrics.sum("millpond_fuse_passthrough_opens_total", &[]))
    };
    fixture
        .context
        .step("waiting for the file to be whole on disk");
    for _ in 0..WHOLE_TRIES {
        interrupt::check()?;
        let metrics = mount.metrics()?;
        let available = metrics.sum("millpond_fuse_passthrough", &["state=\"available\""]);
        if available < 1.0 {
            return Ok(Some(
                "FUSE passthrough is not available here; the log of a mount names the reason"
                    .to_owned(),
            ));
        }
        let before = opens()?;
        // The mount decides at each open whether the kernel may read the file by itself. It has to
        // have the whole file on disk.
        drop(std::fs::File::open(&path)?);
        if opens()? > before {
            return Ok(None);
        }
        interrupt::sleep(WHOLE_PAUSE)?;
    }
    anyhow::bail!("the file was not completely cached on disk in time")
}

/// Returns the number of read requests that the mount has got from the kernel.
fn read_requests(mount: &MountProcess) -> Result<f64> {
    let metrics = mount.metrics()?;
    Ok(metrics.sum("millpond_fuse_requests_total", &["op=\"read\""]))
}

/// Returns the path of the only cached file in the cache directory of a mount.
fn backing_file(cache: &Path) -> Result<PathBuf> {
    for fan in std::fs::read_dir(cache)? {
        let fan = fan?.path();
        if !fan.is_dir() {
            continue;
        }
        for entry in std::fs::read_dir(fan)? {
            let path = entry?.path();
            if path.extension().is_some_and(|end| end == "data") {
                return Ok(path);
            }
        }
    }
    anyhow::bail!("nothing is in the cache directory")
}
