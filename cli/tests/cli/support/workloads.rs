//! Programs that use a mount without pause and check every byte, while a test replaces the mount's process.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{Advice, fadvise};

use super::map::Map;
use super::mount_fixture::wait_for;

/// The file that readers verify. Its content is `pattern(0, ..)`.
pub(crate) const DATA: &str = "data";
/// Its length in bytes.
pub(crate) const DATA_LEN: usize = 6 << 20;
/// A file to which lines are appended.
pub(crate) const LOG: &str = "log";

/// A mount and its store, as one workload sees them.
pub(crate) struct Scene<'a> {
    pub(crate) mount: &'a Path,
    pub(crate) store: &'a dyn Store,
    is_over: &'a AtomicBool,
    rounds: &'a AtomicU64,
}

/// Access to a store that bypasses the mount, as another host has it.
pub(crate) trait Store: Sync {
    fn get(&self, path: &str) -> Option<Vec<u8>>;
    fn put(&self, path: &str, content: &[u8]);
    fn append(&self, path: &str, more: &[u8]);
}

impl Store for std::path::PathBuf {
    fn get(&self, path: &str) -> Option<Vec<u8>> {
        fs::read(self.join(path)).ok()
    }

    fn put(&self, path: &str, content: &[u8]) {
        fs::write(self.join(path), content).unwrap();
    }

    fn append(&self, path: &str, more: &[u8]) {
        let mut file = OpenOptions::new()
            .append(true)
            .open(self.join(path))
            .unwrap();
        file.write_all(more).unwrap();
    }
}

/// A program that runs until its scene is over.
pub(crate) type Workload = fn(&Scene<'_>);

impl Scene<'_> {
    /// Returns the numbers of the rounds, until the scene is over.
    fn rounds(&self) -> impl Iterator<Item = u64> {
        let next = || {
            (!self.is_over.load(Ordering::Relaxed))
                .then(|| self.rounds.fetch_add(1, Ordering::Relaxed))
        };
        std::iter::from_fn(next)
    }
}

/// Runs `workloads` on `mount` from before `disturb` until each has done a whole round after it.
pub(crate) fn run_during(
    mount: &Path,
    store: &dyn Store,
    workloads: &[Workload],
    disturb: impl FnOnce(),
) {
    /// Ends the scene, also when the test fails.
    struct Curtain<'a>(&'a AtomicBool);
    impl Drop for Curtain<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_over = &AtomicBool::new(false);
    let rounds: Vec<AtomicU64> = workloads.iter().map(|_| AtomicU64::new(0)).collect();
    std::thread::scope(|scope| {
        let _curtain = Curtain(is_over);
        let start = |(workload, rounds): (&Workload, _)| {
            let workload = *workload;
            scope.spawn(move || {
                workload(&Scene {
                    mount,
                    store,
                    is_over,
                    rounds,
                })
            })
        };
        let threads: Vec<_> = workloads.iter().zip(&rounds).map(start).collect();
        let wait_for_a_round = || {
            for (thread, rounds) in threads.iter().zip(&rounds) {
                let before = rounds.load(Ordering::Relaxed);
                wait_for("a round of a workload", || {
                    thread.is_finished() || rounds.load(Ordering::Relaxed) > before + 1
                });
            }
        };
        wait_for_a_round();
        disturb();
        wait_for_a_round();
    });
    eprintln!("rounds of the workloads: {rounds:?}");
}

/// Returns `len` bytes that differ for each `seed` and at each offset.
pub(crate) fn pattern(seed: u64, len: usize) -> Vec<u8> {
    // Whole pages are copied, because a debug build is slow at single bytes.
    let page: Vec<u8> = (0..4096_u64)
        .map(|at| (at * 7 + at / 251 + seed) as u8)
        .collect();
    let mut bytes = page.repeat(len.div_ceil(4096));
    for (number, page) in (0_u64..).zip(bytes.chunks_mut(4096)) {
        page[..8].copy_from_slice(&(number ^ (seed << 32)).to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

/// Makes the files that the readers need.
pub(crate) fn prepare(store: &dyn Store) {
    store.put(DATA, &pattern(0, DATA_LEN));
    store.put(LOG, line(0).as_bytes());
}

/// Returns line `number` of a log.
fn line(number: u64) -> String {
    format!("this is line {number:08} of the log\n")
}

/// Has the kernel forget the pages of `file`, so that the next read is a request.
pub(crate) fn drop_pages(file: &File) {
    fadvise(file, 0, None, Advice::DontNeed).unwrap();
}

/// Closes `file`, and checks the error that dropping it would ignore.
pub(crate) fn close(file: File) {
    nix::unistd::close(file).unwrap();
}

/// Reads at changing offsets, through descriptors that stay open: one with the page cache and one without.
pub(crate) fn read_open_file(scene: &Scene<'_>) {
    let (path, expected) = (scene.mount.join(DATA), pattern(0, DATA_LEN));
    let direct = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_DIRECT)
        .open(&path);
    let files = [File::open(&path).unwrap(), direct.unwrap()];
    let inode = files[0].metadata().unwrap().ino();
    // A direct read of a file that is passed through must be aligned.
    let mut memory = vec![0; (256 << 10) + 4096];
    let aligned = memory.as_ptr().align_offset(4096);
    let read = &mut memory[aligned..][..256 << 10];
    for round in scene.rounds() {
        let (file, at) = (
            &files[round as usize % 2],
            (round as usize * 4096 * 331) % (DATA_LEN - read.len()),
        );
        file.read_exact_at(read, at as u64).unwrap();
        assert!(
            *read == expected[at..at + read.len()],
            "wrong bytes at {at}"
        );
        assert_eq!(file.metadata().unwrap().ino(), inode);
        drop_pages(file);
        std::thread::park_timeout(Duration::from_millis(2));
    }
}

/// Opens the file anew for each read.
pub(crate) fn open_and_read(scene: &Scene<'_>) {
    let (expected, mut read) = (pattern(0, 8192), vec![0; 8192]);
    for _ in scene.rounds() {
        File::open(scene.mount.join(DATA))
            .unwrap()
            .read_exact_at(&mut read, 0)
            .unwrap();
        assert!(read == expected);
        assert!(
            fs::read_dir(scene.mount)
                .unwrap()
                .any(|entry| entry.unwrap().file_name() == DATA)
        );
        std::thread::park_timeout(Duration::from_millis(5));
    }
}

/// Reads through a mapping. A failed read would end the test with SIGBUS.
pub(crate) fn read_mapping(scene: &Scene<'_>) {
    let (file, expected) = (
        File::open(scene.mount.join(DATA)).unwrap(),
        pattern(0, DATA_LEN),
    );
    let mut map = Map::read_only(&file, DATA_LEN);
    for round in scene.rounds() {
        let at = (round as usize * 4096 * 173) % (DATA_LEN - 65_536);
        assert!(
            map.bytes()[at..at + 65_536] == expected[at..at + 65_536],
            "wrong bytes at {at}"
        );
        map.release_pages();
        drop_pages(&file);
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

/// Writes through a mapping, and syncs it.
pub(crate) fn write_mapping(scene: &Scene<'_>) {
    const LEN: usize = 200_000;
    let file = File::create_new(scene.mount.join("mapped")).unwrap();
    file.set_len(LEN as u64).unwrap();
    let mut map = Map::of(&file, LEN);
    for round in scene.rounds() {
        let content = pattern(round, LEN);
        map.bytes().copy_from_slice(&content);
        map.sync();
        assert!(
            scene.store.get("mapped").unwrap() == content,
            "round {round}"
        );
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

/// A program that is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Appends lines with `append`, and checks that `tail -f` prints each of them once.
fn follow(scene: &Scene<'_>, name: &str, mut append: impl FnMut(&[u8])) {
    let (output, input) = UnixStream::pair().unwrap();
    output
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let mut tail = Command::new("tail");
    tail.args(["-n", "+1", "-s", "0.02", "-f"])
        .arg(scene.mount.join(name));
    let _tail = Running(tail.stdout(OwnedFd::from(input)).spawn().unwrap());
    let mut lines = BufReader::new(output);
    for round in scene.rounds() {
        let mut printed = String::new();
        let read = lines.read_line(&mut printed);
        assert_eq!(printed, line(round), "{name}: {read:?}");
        append(line(round + 1).as_bytes());
    }
}

/// Follows a log that another host appends to.
pub(crate) fn follow_remote_log(scene: &Scene<'_>) {
    follow(scene, LOG, |line| scene.store.append(LOG, line));
}

/// Follows a log that a program on this mount appends to.
pub(crate) fn follow_local_log(scene: &Scene<'_>) {
    let path = scene.mount.join("local-log");
    let mut log = OpenOptions::new()
        .append(true)
        .create_new(true)
        .open(path)
        .unwrap();
    log.write_all(line(0).as_bytes()).unwrap();
    follow(scene, "local-log", |line| log.write_all(line).unwrap());
    let len = log.metadata().unwrap().len() as usize;
    close(log);
    let lines: String = (0..len / line(0).len())
        .map(|number| line(number as u64))
        .collect();
    assert!(scene.store.get("local-log").unwrap() == lines.as_bytes());
}

/// Writes checkpoints as a training job does: to a temporary name, with the header last, and then renamed.
pub(crate) fn write_checkpoints(scene: &Scene<'_>) {
    for round in scene.rounds() {
        // Every third is sent in parts.
        let content = pattern(
            round,
            if round % 3 == 2 {
                10_000_000
            } else {
                2_500_000
            },
        );
        let temporary = scene.mount.join(format!("checkpoint-{round}.tmp"));
        let mut file = File::create_new(&temporary).unwrap();
        file.write_all(&[0; 100]).unwrap();
        for chunk in content[100..].chunks(1 << 20) {
            file.write_all(chunk).unwrap();
        }
        file.write_all_at(&content[..100], 0).unwrap();
        if round % 2 == 0 {
            file.sync_all().unwrap();
        }
        close(file);
        fs::rename(&temporary, scene.mount.join("checkpoint")).unwrap();
        assert!(
            scene.store.get("checkpoint").unwrap() == content,
            "round {round}"
        );
        assert!(
            scene
                .store
                .get(&format!("checkpoint-{round}.tmp"))
                .is_none()
        );
    }
}

/// Makes, renames and removes names. None of these calls may be done twice.
pub(crate) fn change_names(scene: &Scene<'_>) {
    for round in scene.rounds() {
        let dir = scene.mount.join(format!("names-{round}"));
        fs::create_dir(&dir).unwrap();
        let mut file = OpenOptions::new()
            .append(true)
            .create_new(true)
            .open(dir.join("new"))
            .unwrap();
        file.write_all(b"one ").unwrap();
        fs::rename(dir.join("new"), dir.join("renamed")).unwrap();
        file.write_all(b"two").unwrap();
        close(file);
        assert_eq!(
            scene.store.get(&format!("names-{round}/renamed")).unwrap(),
            b"one two"
        );
        symlink("renamed", dir.join("link")).unwrap();
        assert_eq!(fs::read(dir.join("link")).unwrap(), b"one two");
        let names = fs::read_dir(&dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        assert_eq!(
            names.collect::<BTreeSet<_>>(),
            ["link".into(), "renamed".into()].into()
        );
        fs::remove_file(dir.join("link")).unwrap();
        fs::remove_file(dir.join("renamed")).unwrap();
        fs::remove_dir(&dir).unwrap();
    }
}
