//! Measures reads on a mount of this host, by its counters and by probes that pass through the kernel.

#![allow(
    clippy::disallowed_methods,
    reason = "everything here runs on blocking threads"
)]

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use millpond_fuse::control::{DIRECTORY, Stats};
use rand::seq::SliceRandom as _;

use super::counters::Counters;
use super::observation::Observation;
use super::read_ahead::ReadAheadUse;
use super::{SAMPLE_BYTES, SAMPLE_FILE_BYTES, SAMPLE_FILES, SAMPLE_READ, cpu_time};
use crate::local_mount::LocalMount;
use crate::node_transport::NodeTransport;

/// Time in which programs must read for the mount to count as busy.
const BUSY_WITHIN: Duration = Duration::from_secs(1);
/// Time after which the control file `stats` shows new counters.
const STATS_LIFETIME: Duration = Duration::from_millis(120);
/// Pause between two probes.
const PROBE_PAUSE: Duration = Duration::from_millis(2);
/// A probe that takes longer than this has waited for the mount's process to run.
const STALL: Duration = Duration::from_millis(10);
/// The operations that reading files needs.
const READ_OPERATIONS: [&str; 8] = [
    "lookup",
    "getattr",
    "open",
    "read",
    "release",
    "opendir",
    "readdir",
    "readdirplus",
];

/// Measures the reads of programs on `mount`, or if there are none a sample at `path`. The flag is true for a sample.
pub(super) fn observe(
    mount: &LocalMount,
    path: &Path,
    duration: Duration,
) -> anyhow::Result<(Observation, bool)> {
    let first = mount.stats()?;
    let watched = measure(mount, &first, || {
        std::thread::sleep(BUSY_WITHIN.min(duration));
        // A single slow read may take all of that time, but its fetches show.
        let now = mount.stats()?;
        if now.read_bytes != first.read_bytes || now.client.memory.fetching > 0 {
            std::thread::sleep(duration.saturating_sub(BUSY_WITHIN));
        }
        Ok(None)
    })?;
    if watched.bytes > 0 {
        return Ok((watched, false));
    }
    let files = find_files(path).with_context(|| format!("cannot list {}", path.display()))?;
    std::thread::sleep(STATS_LIFETIME);
    Ok((
        measure(mount, &mount.stats()?, || {
            Ok(Some(read_sample(&files, duration)?))
        })?,
        true,
    ))
}

/// Returns the reads since `before`, up to the end of `work`. That returns the number of bytes if it reads a sample.
fn measure(
    mount: &LocalMount,
    before: &Stats,
    work: impl FnOnce() -> anyhow::Result<Option<u64>>,
) -> anyhow::Result<Observation> {
    let (control, is_done) = (
        File::open(mount.dir().join(DIRECTORY))?,
        AtomicBool::new(false),
    );
    let counted_before = Counters::of_mount(mount);
    let process = mount.config()?.process;
    let cpu_before = cpu_time::of_process(process);
    let started = Instant::now();
    let (sampled, elapsed, probes) = std::thread::scope(|scope| {
        let prober = scope.spawn(|| probe(&control, &is_done));
        let (sampled, elapsed) = (work(), started.elapsed());
        is_done.store(true, Relaxed);
        (sampled, elapsed, prober.join().unwrap_or_default())
    });
    let sampled = sampled?;
    let wanted_cpus = cpu_time::wanted_since(process, cpu_before, elapsed);
    std::thread::sleep(STATS_LIFETIME);
    let after = mount.stats()?;
    let growth = |name: &str| {
        let counts = |stats: &Stats| {
            stats
                .operations
                .get(name)
                .map_or((0, 0), |op| (op.requests, op.total_us))
        };
        let (then, now) = (counts(before), counts(&after));
        (
            now.0.saturating_sub(then.0),
            Duration::from_micros(now.1.saturating_sub(then.1)),
        )
    };
    let (requests, busy) = READ_OPERATIONS
        .map(growth)
        .into_iter()
        .fold((0, Duration::ZERO), |sum, op| (sum.0 + op.0, sum.1 + op.1));
    let mut observed = Observation::of_client(&before.client, &after.client, busy);
    (observed.elapsed, observed.reads) = (elapsed, growth("read").0);
    observed.wanted_cpus = wanted_cpus;
    let counted = Counters::of_mount(mount);
    observed.read_ahead = ReadAheadUse::of_mount(&counted_before)
        .and_then(|before| ReadAheadUse::of_mount(&counted)?.since(before));
    let own_host_before = counted_before.bytes_from_own_host();
    observed.note_own_host(
        counted
            .bytes_from_own_host()
            .saturating_sub(own_host_before),
    );
    let config = mount.config()?;
    observed.is_standalone = config.cluster.is_none();
    observed.transports = NodeTransport::of_mount(&config);
    observed.bytes = sampled.unwrap_or(observed.bytes);
    observed.add_kernel(match sampled {
        Some(0) => Duration::ZERO,
        // The sample makes one request at a time, so the kernel has all of the time that the mount has not.
        Some(_) => elapsed.saturating_sub(busy),
        // The mount cannot see how long its requests are on their way.
        None => probes.round_trip.mul_f64(requests as f64) + copy_time(observed.bytes),
    });
    observed.blame_stalled_mount(probes.stalled.div_duration_f64(elapsed).min(1.0));
    Ok(observed)
}

/// The result of probing a mount.
#[derive(Debug, Default)]
struct Probes {
    /// The median time of a request that the mount answers at once.
    round_trip: Duration,
    /// The time for which the mount did not answer.
    stalled: Duration,
}

/// Sends the mount a request that needs no work again and again, until `is_done`.
fn probe(control: &File, is_done: &AtomicBool) -> Probes {
    let mut times = Vec::new();
    while !is_done.load(Relaxed) {
        // In pairs: the first request wakes the threads up, which those of a busy reader need not do.
        for _ in 0..2 {
            let started = Instant::now();
            // Only the time matters.
            let _ = rustix::fs::fstatfs(control);
            times.push(started.elapsed());
        }
        std::thread::sleep(PROBE_PAUSE);
    }
    times.sort_unstable();
    Probes {
        round_trip: times.get(times.len() / 2).copied().unwrap_or_default(),
        stalled: times.iter().filter(|time| **time > STALL).sum(),
    }
}

/// Returns the time in which this host copies `bytes` twice: from the mount into the kernel, and on to the program.
fn copy_time(bytes: u64) -> Duration {
    let (from, mut to) = (vec![1_u8; 8 << 20], vec![2_u8; 8 << 20]);
    let started = Instant::now();
    std::hint::black_box(&mut to).copy_from_slice(std::hint::black_box(&from));
    started
        .elapsed()
        .mul_f64(2.0 * bytes as f64 / from.len() as f64)
}

/// Returns some files at or below `path`, in a random order.
fn find_files(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let (mut dirs, mut files) = (vec![fs::read_dir(path)?], Vec::new());
    while files.len() < SAMPLE_FILES
        && let Some(dir) = dirs.last_mut()
    {
        match dir.next().and_then(|entry| {
            entry
                .and_then(|entry| Ok((entry.file_type()?, entry.path())))
                .ok()
        }) {
            Some((kind, path)) if kind.is_dir() => dirs.extend(fs::read_dir(path)),
            Some((kind, path)) if kind.is_file() => files.push(path),
            Some(_) => {}
            None => drop(dirs.pop()),
        }
    }
    files.shuffle(&mut rand::rng());
    Ok(files)
}

/// Reads `files` past the kernel's page cache for at most `duration`. Returns the number of bytes.
fn read_sample(files: &[PathBuf], duration: Duration) -> anyhow::Result<u64> {
    // A file that the kernel reads from the mount's disk cache needs an aligned buffer.
    let mut memory = vec![1; SAMPLE_READ + 4096];
    let aligned = memory.as_ptr().align_offset(4096);
    let buffer = &mut memory[aligned..aligned + SAMPLE_READ];
    let (started, mut bytes) = (Instant::now(), 0);
    for path in files {
        let cannot = || format!("cannot read {}", path.display());
        let file = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_DIRECT)
            .open(path)
            .with_context(cannot)?;
        for offset in (0..SAMPLE_FILE_BYTES).step_by(SAMPLE_READ) {
            let len = file.read_at(buffer, offset).with_context(cannot)?;
            bytes += len as u64;
            if started.elapsed() >= duration || bytes >= SAMPLE_BYTES {
                return Ok(bytes);
            }
            if len < SAMPLE_READ {
                break;
            }
        }
    }
    Ok(bytes)
}
