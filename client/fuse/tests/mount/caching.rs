//! The kernel's caches and their invalidation, and requests that must not block others.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use millpond_fuse::{MountOptions, Unmounted};
use millpond_s3_fixture::S3Op;
use millpond_test_cluster::PageCounts;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::mount::support::{Rig, S3Server, TTL, local, memory, pattern, wait_for};

const MIB: usize = 1 << 20;

/// Values of `kernel_opens`: a mount that gets a request for each open, and one where the kernel
/// opens files itself.
const OPENS: [bool; 2] = [false, true];

/// Mounts `uri` read-only, with this value of `kernel_opens`.
fn rig(uri: &str, kernel_opens: bool) -> Option<Rig> {
    Rig::with(uri, BTreeMap::new(), |options| {
        options.kernel_opens = kernel_opens;
    })
}

#[test]
fn pages_of_an_unchanged_file_stay_in_the_kernel() {
    OPENS.into_iter().for_each(pages_stay);
}

fn pages_stay(kernel_opens: bool) {
    let (store, uri) = memory();
    let data = pattern(1, 2 * MIB);
    store.put("f", data.clone());
    let Some(rig) = rig(&uri, kernel_opens) else {
        return;
    };
    // Another test has the kernel drop unused names, and with them the pages. This one is in use.
    let mut by_name = File::options();
    by_name.read(true).custom_flags(libc::O_PATH);
    let _used = by_name.open(rig.path("f")).unwrap();
    // The first pass bypasses the page cache.
    for _ in 0..2 {
        assert!(std::fs::read(rig.path("f")).unwrap() == data);
    }
    let mut allowed_reads = rig.mounted().stats().reads;
    assert!(allowed_reads > 0);
    for _ in 0..3 {
        // Longer than the TTL, so that the kernel requests the attributes again.
        std::thread::park_timeout(TTL * 3);
        let mut file = File::open(rig.path("f")).unwrap();
        allowed_reads += PageCounts::of(&file).map_or(0, |pages| pages.reclaimed);
        let mut read = Vec::new();
        file.read_to_end(&mut read).unwrap();
        assert!(read == data);
    }
    let reads = rig.mounted().stats().reads;
    assert!(reads <= allowed_reads, "{reads} reads, not {allowed_reads}");
}

#[test]
fn a_changed_file_never_reads_as_a_mix_of_versions() {
    OPENS.into_iter().for_each(read_changing_file);
}

fn read_changing_file(kernel_opens: bool) {
    let (store, uri) = memory();
    store.put("f", pattern(0, MIB));
    let Some(rig) = rig(&uri, kernel_opens) else {
        return;
    };
    let path = rig.path("f");
    // Longer, shorter, and of equal length.
    for (seed, len) in [(1, 3 * MIB), (2, MIB / 2), (3, MIB / 2), (4, 0), (5, MIB)] {
        let before = std::fs::read(&path).unwrap();
        let after = pattern(seed, len);
        store.put("f", after.clone());
        wait_for("the new version", || {
            // A read during the change may fail, but returns no mix.
            let Ok(seen) = std::fs::read(&path) else {
                return false;
            };
            assert!(seen == before || seen == after, "a mix of two versions");
            seen == after
        });
        assert_eq!(std::fs::metadata(&path).unwrap().len(), len as u64);
    }
    if !kernel_opens {
        // Those above may have been replaced while they were open, which gives a file another number.
        wait_for("the last close", || rig.mounted().stats().open_files == 0);
        let ino = std::fs::metadata(&path).unwrap().ino();
        store.put("f", "replaced while it is closed");
        wait_for("the last version", || {
            std::fs::metadata(&path).unwrap().len() < MIB as u64
        });
        assert_eq!(std::fs::metadata(&path).unwrap().ino(), ino);
    }
}

#[test]
fn opening_a_known_file_sends_no_request_where_the_kernel_opens_files() {
    let (store, uri) = memory();
    let data = pattern(1, 100_000);
    store.put("d/f", data.clone());
    let Some(rig) = Rig::with(&uri, long_ttl(), |options| {
        options.kernel_opens = true;
    }) else {
        return;
    };
    assert!(std::fs::read(rig.path("d/f")).unwrap() == data);
    // The requests of the first read are counted just after they are answered.
    wait_for("opening without a request", || {
        let requests = rig.mounted().stats().requests;
        for _ in 0..100 {
            assert!(std::fs::read(rig.path("d/f")).unwrap() == data);
        }
        rig.mounted().stats().requests == requests
    });
    // No client handle is cached for a file that was read to its end.
    assert_eq!(rig.mounted().stats().open_files, 0);
}

/// The name is cached for an hour, so only the failed read can show that the file was replaced.
#[test]
fn after_a_stale_read_the_next_open_sees_the_new_version() {
    let (dir, uri) = local();
    let (old, new) = (pattern(1, 3 * MIB), pattern(2, 2 * MIB));
    std::fs::write(dir.path().join("f"), &old).unwrap();
    let Some(rig) = Rig::with(&uri, long_ttl(), |options| {
        options.kernel_opens = true;
    }) else {
        return;
    };
    let reader = File::open(rig.path("f")).unwrap();
    let aside = dir.path().join("aside");
    std::fs::write(&aside, &new).unwrap();
    std::fs::rename(&aside, dir.path().join("f")).unwrap();
    // Until the client's metadata has expired.
    std::thread::park_timeout(TTL * 3);
    let mut some = vec![0; 1000];
    let error = reader.read_exact_at(&mut some, 0).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::ESTALE));
    assert_eq!(reader.metadata().unwrap().len(), old.len() as u64);
    wait_for("the new version", || {
        std::fs::read(rig.path("f")).is_ok_and(|seen| seen == new)
    });
}

#[test]
fn a_deleted_file_is_stale_to_its_reader_and_absent_to_others() {
    let (store, uri) = memory();
    store.put("f", pattern(1, MIB));
    let Some(rig) = Rig::with(&uri, long_ttl(), |options| {
        options.kernel_opens = true;
    }) else {
        return;
    };
    let reader = File::open(rig.path("f")).unwrap();
    store.delete("f");
    std::thread::park_timeout(TTL * 3);
    let error = reader.read_exact_at(&mut [0; 100], 0).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::ESTALE));
    wait_for("the name to go", || !rig.path("f").exists());
}

#[test]
fn a_reader_keeps_its_version_while_others_see_the_new_one() {
    OPENS.into_iter().for_each(reader_keeps_its_version);
}

fn reader_keeps_its_version(kernel_opens: bool) {
    let (dir, uri) = local();
    let (old, new) = (pattern(1, 2 * MIB), pattern(2, 3 * MIB));
    std::fs::write(dir.path().join("f"), &old).unwrap();
    let Some(rig) = rig(&uri, kernel_opens) else {
        return;
    };
    let path = rig.path("f");
    let reader = File::open(&path).unwrap();
    let ino = reader.metadata().unwrap().ino();
    let mut half = vec![0; MIB];
    reader.read_exact_at(&mut half, 0).unwrap();
    assert!(half == old[..MIB]);

    let aside = dir.path().join("aside");
    std::fs::write(&aside, &new).unwrap();
    std::fs::rename(&aside, dir.path().join("f")).unwrap();
    wait_for("the new version", || {
        std::fs::read(&path).is_ok_and(|seen| seen == new)
    });

    // The reader keeps its attributes and cached pages. Other reads return its version or ESTALE.
    let held = reader.metadata().unwrap();
    assert_eq!((held.len(), held.ino()), (old.len() as u64, ino));
    reader.read_exact_at(&mut half, 0).unwrap();
    assert!(half == old[..MIB]);
    match reader.read_exact_at(&mut half, MIB as u64) {
        Ok(()) => assert!(half == old[MIB..]),
        Err(error) => assert_eq!(error.raw_os_error(), Some(libc::ESTALE)),
    }
    // A file that was replaced while open has another inode, as on a local file system.
    let second = File::open(&path).unwrap();
    assert_ne!(second.metadata().unwrap().ino(), ino);
    let mut all = vec![0; new.len()];
    second.read_exact_at(&mut all, 0).unwrap();
    assert!(all == new);
    drop(reader);
    assert!(std::fs::read(&path).unwrap() == new);
}

#[test]
fn a_slow_read_delays_no_stat() {
    let s3 = S3Server::start();
    s3.put("data", "slow", pattern(1, 4 * MIB));
    s3.put("data", "quick", pattern(2, 100));
    let one_thread = |options: &mut MountOptions| options.threads = 1;
    let Some(rig) = Rig::with("s3://data", s3.options(), one_thread) else {
        return;
    };
    let slow = File::open(rig.path("slow")).unwrap();
    let gate = s3.faults().hold(Some(S3Op::Get));
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut got = vec![0; 1000];
            slow.read_exact_at(&mut got, 0).unwrap();
            got
        });
        wait_for("the read to arrive at the store", || gate.waiting() > 0);
        // The only session thread answers these, whether they need the store or not.
        let stats = scope.spawn(|| {
            for _ in 0..20 {
                std::thread::park_timeout(TTL / 4);
                assert_eq!(slow.metadata().unwrap().len(), 4 * MIB as u64);
                assert_eq!(std::fs::metadata(rig.path("quick")).unwrap().len(), 100);
                assert!(!rig.path("missing").exists());
            }
        });
        let deadline = Instant::now() + Duration::from_secs(20);
        while !stats.is_finished() && Instant::now() < deadline {
            std::thread::park_timeout(Duration::from_millis(10));
        }
        let (in_time, read_hung) = (stats.is_finished(), !reader.is_finished());
        gate.release();
        assert!(in_time, "stat waited for the read");
        assert!(read_hung, "the read was not slow");
        assert!(reader.join().unwrap() == pattern(1, 4 * MIB)[..1000]);
    });
}

/// Returns options of a store that keep names and attributes cached for longer than any test runs.
fn long_ttl() -> BTreeMap<String, String> {
    [("metadata_ttl".to_owned(), "1h".to_owned())].into()
}

/// Only requests that need the store wait for it.
#[test]
fn a_hanging_store_delays_only_requests_that_need_it() {
    OPENS.into_iter().for_each(use_mount_of_hanging_store);
}

fn use_mount_of_hanging_store(kernel_opens: bool) {
    let s3 = S3Server::start();
    s3.put("data", "d/known", pattern(1, 1000));
    s3.put("data", "d/other", pattern(2, 1000));
    let mut store = s3.options();
    store.extend(long_ttl());
    let Some(mut rig) = Rig::with("s3://data", store, |options| {
        options.kernel_opens = kernel_opens;
        options.threads = 1;
    }) else {
        return;
    };
    let (known, other) = (rig.path("d/known"), rig.path("d/other"));
    assert!(std::fs::read(&known).unwrap() == pattern(1, 1000));
    let other = File::open(other).unwrap();
    let gate = s3.faults().hold(None);
    let mounted = rig.mounted.take().unwrap();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| other.read_exact_at(&mut [0; 1000], 0));
        wait_for("the read to arrive at the store", || gate.waiting() > 0);
        let (dir, runtime) = (rig.dir(), &rig.runtime);
        let rest = scope.spawn(|| {
            assert!(nix::sys::statvfs::statvfs(dir).is_ok());
            assert_eq!(std::fs::metadata(&known).unwrap().len(), 1000);
            assert!(std::fs::read(&known).unwrap() == pattern(1, 1000));
            runtime.block_on(mounted.unmount()).unwrap()
        });
        let deadline = Instant::now() + Duration::from_secs(20);
        while !rest.is_finished() && Instant::now() < deadline {
            std::thread::park_timeout(Duration::from_millis(10));
        }
        let (in_time, read_hung) = (rest.is_finished(), !reader.is_finished());
        gate.release();
        assert!(in_time, "something waited for the store");
        assert!(read_hung, "the store did not hang");
        assert_eq!(rest.join().unwrap(), Unmounted::Lazy);
        reader.join().unwrap().unwrap();
    });
}

/// A program that waits for a read can be killed at once, whatever the store does.
#[test]
fn a_reader_that_waits_for_a_hanging_store_can_be_killed() {
    OPENS.into_iter().for_each(kill_waiting_readers);
}

fn kill_waiting_readers(kernel_opens: bool) {
    let s3 = S3Server::start();
    // Not SIGINT: programs that a shell starts in the background ignore it, and so perhaps these
    // tests.
    let signals = [Signal::SIGUSR1, Signal::SIGTERM, Signal::SIGKILL];
    for signal in signals {
        s3.put("data", signal.as_str(), pattern(1, 4 * MIB));
    }
    let mut store = s3.options();
    store.extend(long_ttl());
    let Some(rig) = Rig::with("s3://data", store, |options| {
        options.kernel_opens = kernel_opens;
    }) else {
        return;
    };
    for signal in signals {
        // Each signal has a file that nobody has read yet.
        let path = rig.path(signal.as_str());
        assert_eq!(std::fs::metadata(&path).unwrap().len(), 4 * MIB as u64);
        let gate = s3.faults().hold(Some(S3Op::Get));
        let mut reader = Command::new("cat");
        let mut reader = reader.arg(&path).stdout(Stdio::null()).spawn().unwrap();
        wait_for("the read to arrive at the store", || gate.waiting() > 0);
        let pid = Pid::from_raw(i32::try_from(reader.id()).unwrap());
        kill(pid, signal).unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        let mut ended = None;
        while ended.is_none() && Instant::now() < deadline {
            std::thread::park_timeout(Duration::from_millis(10));
            ended = reader.try_wait().unwrap();
        }
        gate.release();
        let status = reader.wait().unwrap();
        assert_eq!(ended, Some(status), "it waited for the store");
        assert_eq!(status.signal(), Some(signal as i32));
        assert!(std::fs::read(&path).unwrap() == pattern(1, 4 * MIB));
    }
}
