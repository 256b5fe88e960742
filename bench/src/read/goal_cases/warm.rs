//! Reads that need no store: from the kernel's pages, from the tiers of a mount, and from the memory of the library.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use millpond_client::ClientConfig;

use super::{GoalFixture, SCENARIO, ServedBytes};
use crate::cluster::{LONG_TTL, LibraryClient, MountProcess, StoreMount, memory_limit_for};
use crate::limits::{NullFuse, NullFuseSettings};
use crate::measure::interrupt;
use crate::record::{FigureProof, Row};
use crate::scenario::{Impossible, need_fuse};
use crate::workload::{
    DataSource, FileInfo, ReadPattern, ReadShape, ReadWorkload, RunLength, pages, verify,
};

/// Number of checks whether the file is complete on disk, 200 ms apart: two minutes in total.
const WHOLE_TRIES: u32 = 600;
const WHOLE_PAUSE: Duration = Duration::from_millis(200);
const LOCAL: &str = "the same read of a local file";
const HOUR: Duration = Duration::from_secs(3600);
const SEQUENTIAL: ReadShape = ReadShape::SEQUENTIAL;
const RANDOM: ReadShape = ReadShape::RANDOM_4K;

/// The wanted cases of a group, by their names.
type Cases<'a> = &'a [(String, ReadShape)];

impl GoalFixture<'_> {
    /// Calls `run` with the wanted cases of `group`, which has one for each of `shapes`, and returns their rows.
    fn group(
        &self,
        group: &str,
        shapes: &[ReadShape],
        run: impl FnOnce(Cases<'_>) -> Result<Vec<Row>>,
    ) -> Result<Vec<Row>> {
        let cases = shapes
            .iter()
            .map(|it| (format!("{group}/{}", it.name()), *it));
        let cases: Vec<_> = cases
            .filter(|(case, _)| self.context.wanted.wants(case))
            .collect();
        let figures = cases.iter().map(|(case, it)| (case, it.figure().name()));
        self.context.measure(SCENARIO, figures, || run(&cases))
    }

    /// Starts a mount with `flags` and with memory for all data, and reads the data into it.
    fn warm_mount(&self, flags: &[&str]) -> Result<StoreMount> {
        need_fuse()?;
        let memory = memory_limit_for(self.ample_cache());
        let flags = [
            &LONG_TTL,
            &["--read-only", "--memory-limit", &memory][..],
            flags,
        ]
        .concat();
        let mount = StoreMount::start(
            self.context,
            (&self.data.uri(), &BTreeMap::new()),
            None,
            &flags,
        )?;
        self.warm(&mount.source())?;
        Ok(mount)
    }

    /// Measures a case on `source`, which the processes `pids` serve, in turn with its limit: the same reads of the file
    /// `local`.
    fn beside_file(
        &self,
        (case, shape): &(String, ReadShape),
        (source, pids): (&DataSource, &[u32]),
        (limit, local): (&str, &Path),
    ) -> Result<Row> {
        let file = FileInfo::single(&local.to_string_lossy(), self.size());
        let (ours, theirs) = (
            self.workload(*shape),
            ReadWorkload::new(&file, *shape, self.context.seed),
        );
        let (length, root) = (
            RunLength::Time(self.context.duration),
            DataSource::Dir("/".into()),
        );
        let compared = self.context.compare(
            (case, |_| ours.run(source, length, pids)),
            (limit, |_| theirs.run(&root, length, &[])),
        )?;
        Ok(compared.row(SCENARIO, shape.figure()))
    }

    /// Returns the path of the data in the store, whose pages the kernel has afterwards.
    fn warm_local_file(&self) -> Result<PathBuf> {
        self.warm(&self.data.source())?;
        Ok(self.data.dir().join(super::FILE))
    }

    /// Compares every byte of `source`, and adds the result to `rows`.
    fn verified(&self, source: &DataSource, mut rows: Vec<Row>) -> Vec<Row> {
        self.context.step("comparing every byte");
        verify::add_to_rows(&verify::compare_with_seed(source, &self.data), &mut rows);
        rows
    }
}

/// Measures reads from the kernel's pages, for which the mount gets no requests, in turn with reads of a local file.
pub(super) fn kernel_warm(fixture: &GoalFixture<'_>) -> Result<Vec<Row>> {
    fixture.group(
        "fuse/kernel-warm",
        &[SEQUENTIAL, RANDOM, ReadShape::MAPPED],
        |cases| {
            let (mount, local) = (fixture.warm_mount(&[])?, fixture.warm_local_file()?);
            let mut rows = Vec::new();
            for case in cases {
                let before = mount.ufs_usage()?;
                let row =
                    fixture.beside_file(case, (&mount.source(), &mount.pids()), (LOCAL, &local))?;
                let used = mount.ufs_usage()? - before;
                let kept = pages::kept_pages(&mount.root, fixture.data.files())?;
                rows.push(row.with_proof(FigureProof::of_caches(used, Some(kept))));
            }
            Ok(fixture.verified(&mount.source(), rows))
        },
    )
}

/// Measures reads through the client library in this process, from its memory, in turn with reads of a local file.
pub(super) fn library(fixture: &GoalFixture<'_>) -> Result<Vec<Row>> {
    fixture.group("library/tier-warm", &[SEQUENTIAL, RANDOM.by(4)], |cases| {
        let (context, uri) = (fixture.context, fixture.data.uri());
        let config = ClientConfig {
            memory: fixture.ample_cache().bytes(),
            metadata_ttl: HOUR,
            ..ClientConfig::default()
        };
        let client = LibraryClient::connect(context, Some((&uri, BTreeMap::new())), config)?;
        let source = DataSource::library(&client.filesystem, "/", &context.runtime);
        fixture.warm(&source)?;
        let (local, mut rows) = (fixture.warm_local_file()?, Vec::new());
        for case in cases {
            let before = client.ufs_usage()?;
            let row = fixture.beside_file(case, (&source, &[]), (LOCAL, &local))?;
            rows.push(row.with_proof(FigureProof::of_caches(client.ufs_usage()? - before, None)));
        }
        Ok(fixture.verified(&source, rows))
    })
}

/// Measures reads from the memory tier of the mount's process, without pages in the kernel, in turn with a null FUSE
/// file system.
pub(super) fn tier_warm(fixture: &GoalFixture<'_>) -> Result<Vec<Row>> {
    const LIMIT: &str = "a null FUSE filesystem with the same settings";
    let short = ReadShape::new(ReadPattern::Sequential, 128 << 10, 1);
    fixture.group(
        "fuse/tier-warm",
        &[SEQUENTIAL, SEQUENTIAL.by(4), short, RANDOM.by(4)],
        |cases| {
            // As for the limit, all reads go through the page cache.
            let (context, mount) = (
                fixture.context,
                fixture.warm_mount(&["--page-cache", "always"])?,
            );
            let settings = NullFuseSettings {
                seed: context.seed,
                metadata_ttl: Some(HOUR),
                ..NullFuseSettings::default()
            };
            let null = NullFuse::start(&context.dir().join("null"), fixture.size(), &settings)?;
            let (source, null_source) = (mount.source(), DataSource::Dir(null.path().to_owned()));
            let (time, mut rows) = (context.duration, Vec::new());
            for (case, shape) in cases {
                let theirs =
                    ReadWorkload::new(&FileInfo::single("0", fixture.size()), *shape, context.seed);
                let (used, served) = (mount.ufs_usage()?, ServedBytes::of_mount(&mount.process)?);
                let mut dropped = None;
                let ours = |_| {
                    let sample;
                    (sample, dropped) =
                        fixture
                            .workload(*shape)
                            .run_dropped(&source, time, &mount.pids())?;
                    Ok(sample)
                };
                let theirs = |_| Ok(theirs.run_dropped(&null_source, time, &[null.pid()])?.0);
                let row = context
                    .compare((case, ours), (LIMIT, theirs))?
                    .row(SCENARIO, shape.figure());
                let proof = FigureProof::of_caches(mount.ufs_usage()? - used, dropped);
                let (from_memory, _) = ServedBytes::of_mount(&mount.process)?.shares_since(served);
                rows.push(
                    row.with_proof(proof)
                        .with_extra("from_memory_tier", from_memory),
                );
            }
            source.drop_pages(fixture.data.files())?;
            Ok(fixture.verified(&source, rows))
        },
    )
}

/// Measures reads of a file that the kernel reads by itself from the disk tier of a mount, in turn with direct reads of
/// the same file there.
pub(super) fn passthrough(fixture: &GoalFixture<'_>) -> Result<Vec<Row>> {
    let shapes = [SEQUENTIAL, SEQUENTIAL.by(4), RANDOM, ReadShape::MAPPED];
    fixture.group("fuse/passthrough", &shapes, |cases| {
        let cache = fixture.context.new_dir("cache")?;
        let (dir, size) = (cache.to_string_lossy(), fixture.ample_cache().to_string());
        let mount = fixture.warm_mount(&["--cache-dir", &dir, "--cache-size", &size])?;
        wait_for_passthrough(fixture, &mount.process)?;
        let (backing, mut rows) = (backing_file(&cache)?, Vec::new());
        for case in cases {
            let (used, requests) = (mount.ufs_usage()?, read_requests(&mount.process)?);
            let ours = (&mount.source(), &mount.pids()[..]);
            let row = fixture.beside_file(case, ours, ("the backing file", &backing))?;
            let row = row.with_proof(FigureProof::of_caches(mount.ufs_usage()? - used, None));
            let requests = read_requests(&mount.process)? - requests;
            rows.push(row.with_extra("reads_asked_of_the_mount", requests));
        }
        Ok(fixture.verified(&mount.source(), rows))
    })
}

/// Waits until the kernel reads the file by itself. Fails at once if that is [`Impossible`] on this machine.
fn wait_for_passthrough(fixture: &GoalFixture<'_>, mount: &MountProcess) -> Result<()> {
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
            let why = "FUSE passthrough is not available here; the log of a mount names the reason";
            bail!(Impossible(why.to_owned()));
        }
        let before = opens()?;
        // The mount decides at each open whether the kernel may read the file by itself. It has to
        // have the whole file on disk.
        drop(std::fs::File::open(&path)?);
        if opens()? > before {
            return Ok(());
        }
        interrupt::sleep(WHOLE_PAUSE)?;
    }
    bail!("the file was not completely cached on disk in time")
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
    bail!("nothing is in the cache directory")
}
