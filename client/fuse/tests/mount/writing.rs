//! Writes through a mount: what the writing and other programs see at once, and what the store has
//! after `close`.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use millpond_fuse::MountOptions;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use crate::mount::reading::map::Map;
use crate::mount::support::{Rig, S3Server, errno, local, memory, pattern, sorted_names, wait_for};

/// File size in bytes that takes more than one part of an upload.
const LARGE: usize = (20 << 20) + 4321;

/// Kills the process when the test ends, also if it fails.
struct Running(std::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_running_program_cannot_be_written_or_truncated() {
    use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt};

    let (_store, uri) = local();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    let program = rig.path("program");
    let content = std::fs::read("/bin/sleep").unwrap();
    std::fs::write(&program, &content).unwrap();
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    let start = || std::process::Command::new(&program).arg("600").spawn();
    let mut running = start();
    // A process that another test starts has a copy of the writer's descriptor for a moment.
    wait_for("the writer's end", || {
        let is_busy = matches!(&running, Err(error) if error.raw_os_error() == Some(libc::ETXTBSY));
        if is_busy {
            running = start();
        }
        !is_busy
    });
    let mut running = Running(running.unwrap());
    let empty = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_TRUNC)
        .open(&program);
    assert_eq!(errno(empty), libc::ETXTBSY);
    let write = OpenOptions::new().write(true).open(&program);
    assert_eq!(errno(write), libc::ETXTBSY);
    assert!(std::fs::read(&program).unwrap() == content);
    assert!(running.0.try_wait().unwrap().is_none());
}

#[test]
fn a_file_is_in_the_store_when_it_is_closed() {
    let (store, uri) = memory();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    for (name, len) in [("empty", 0), ("small", 10_000), ("large", LARGE)] {
        let content = pattern(1, len);
        let mut file = File::create_new(rig.path(name)).unwrap();
        file.write_all(&content).unwrap();
        assert_eq!(file.metadata().unwrap().len(), len as u64);
        assert_eq!(rig.path(name).metadata().unwrap().len(), len as u64);
        assert!(
            std::fs::read(rig.path(name)).unwrap() == content,
            "{name}, open"
        );
        // The store may have the file before this: threads of other tests' mounts, in this process,
        // close copies of all its descriptors.
        drop(file);
        assert!(store.get(name).unwrap() == content, "{name}, in the store");
        assert!(
            std::fs::read(rig.path(name)).unwrap() == content,
            "{name}, closed"
        );
    }
    let open = File::create_new(rig.path("new")).unwrap();
    assert_eq!(sorted_names(rig.dir()), ["empty", "large", "new", "small"]);
    assert_eq!(errno(File::create_new(rig.path("new"))), libc::EEXIST);
    drop(open);
    assert_eq!(errno(File::create_new(rig.path("small"))), libc::EEXIST);
}

#[test]
fn a_removed_file_is_opened_again_through_its_descriptor() {
    let (_store, uri) = local();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    let path = rig.path("temporary");
    for is_writable in [true, false] {
        std::fs::write(&path, "one").unwrap();
        let mut options = OpenOptions::new();
        let file = options.read(true).write(is_writable).open(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "another file").unwrap();
        let again = format!("/proc/self/fd/{}", file.as_raw_fd());
        let mut appender = OpenOptions::new().append(true).open(&again).unwrap();
        appender.write_all(b" two").unwrap();
        drop(appender);
        assert_eq!(std::fs::read_to_string(&again).unwrap(), "one two");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "another file");
    }
}

#[test]
fn all_handles_see_what_is_written_through_one() {
    let (store, uri) = memory();
    store.put("f", pattern(1, 3 << 20));
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    let path = rig.path("f");
    let before = File::open(&path).unwrap();
    let mapped = Map::of(&before, 3 << 20, true);
    let mut expected = pattern(1, 3 << 20);
    assert!(mapped.bytes() == expected);

    let writer = OpenOptions::new().write(true).open(&path).unwrap();
    let put = |at: usize, bytes: &[u8], expected: &mut Vec<u8>| {
        writer.write_all_at(bytes, at as u64).unwrap();
        expected.resize(expected.len().max(at + bytes.len()), 0);
        expected[at..at + bytes.len()].copy_from_slice(bytes);
    };
    let read = |file: &File, len: usize| {
        let mut got = vec![0; len];
        file.read_exact_at(&mut got, 0).unwrap();
        got
    };
    put(5000, b"hello", &mut expected);
    put((3 << 20) + 10, &pattern(2, 100_000), &mut expected);
    assert!(
        read(&before, expected.len()) == expected,
        "a handle from before"
    );
    assert!(
        mapped.bytes() == &expected[..3 << 20],
        "a mapping from before"
    );
    let after = File::open(&path).unwrap();
    assert!(
        read(&after, expected.len()) == expected,
        "a handle from after"
    );
    assert!(store.get("f").unwrap() == pattern(1, 3 << 20), "the store");
    writer.sync_all().unwrap();
    assert!(
        store.get("f").unwrap() == expected,
        "the store, after fsync"
    );

    put(0, b"again", &mut expected);
    assert!(read(&before, expected.len()) == expected, "after fsync");
    drop(writer);
    assert!(store.get("f").unwrap() == expected, "the store, closed");
    assert!(read(&before, expected.len()) == expected, "closed");
    assert!(std::fs::read(&path).unwrap() == expected, "opened again");

    // Another client replaces the file.
    store.put("f", "other");
    wait_for("the other version", || {
        std::fs::read(&path).unwrap() == b"other"
    });
    let mut appended = OpenOptions::new().append(true).open(&path).unwrap();
    appended.write_all(b" and more").unwrap();
    drop(appended);
    assert_eq!(store.get("f").unwrap(), "other and more");
    let emptied = OpenOptions::new()
        .write(true)
        .truncate(true)
        .open(&path)
        .unwrap();
    assert_eq!(path.metadata().unwrap().len(), 0);
    drop(emptied);
    assert_eq!(store.get("f").unwrap(), "");
}

/// A write. Offsets and lengths are in 65,536ths of the file size. No step writes through a
/// mapping: the kernel would wait for the mount while it holds the memory of this process, which
/// serves the mount.
#[derive(Debug, Clone)]
enum Op {
    Write(u16, u16, bool),
    Truncate(u16),
    Punch(u16, u16),
    Read(u16, u16, bool),
    ReadMapped,
    Sync,
    Reopen,
}

fn op() -> impl Strategy<Value = Op> {
    let (at, len) = (any::<u16>(), any::<u16>());
    prop_oneof![
        8 => (at, len, any::<bool>()).prop_map(|(at, len, by)| Op::Write(at, len, by)),
        2 => at.prop_map(Op::Truncate),
        1 => (at, len).prop_map(|(at, len)| Op::Punch(at, len)),
        6 => (at, len, any::<bool>()).prop_map(|(at, len, by)| Op::Read(at, len, by)),
        2 => Just(Op::ReadMapped),
        1 => Just(Op::Sync),
        1 => Just(Op::Reopen),
    ]
}

/// The longest file in bytes: more than stays in memory, and more than is copied as a whole before
/// a change.
const LONGEST: usize = 9 << 20;

/// One file with two open handles.
struct Walk {
    path: PathBuf,
    files: [File; 2],
    content: Vec<u8>,
    seed: u64,
}

impl Walk {
    fn open(path: PathBuf, content: Vec<u8>) -> Self {
        let open = || {
            OpenOptions::new()
                .read(true)
                .write(true)
                .open(&path)
                .unwrap()
        };
        Self {
            files: [open(), open()],
            path,
            content,
            seed: 0,
        }
    }

    fn step(&mut self, op: &Op) {
        let place = |at: u16| (LONGEST * usize::from(at)) >> 16;
        let length = |len: u16| (LONGEST / 4) >> (len % 16) | usize::from(len % 999);
        let range = |at, len| place(at)..LONGEST.min(place(at) + length(len));
        match *op {
            Op::Write(at, len, by) => {
                let range = range(at, len);
                self.seed += 1;
                let data = pattern(self.seed, range.len());
                let file = &self.files[usize::from(by)];
                file.write_all_at(&data, range.start as u64).unwrap();
                if !data.is_empty() {
                    let len = self.content.len().max(range.end);
                    self.content.resize(len, 0);
                    self.content[range].copy_from_slice(&data);
                }
            }
            Op::Truncate(at) => {
                self.files[0].set_len(place(at) as u64).unwrap();
                self.content.resize(place(at), 0);
            }
            Op::Punch(at, len) => {
                use rustix::fs::{FallocateFlags, fallocate};
                let range = range(at, len);
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                if range.is_empty() {
                    return;
                }
                fallocate(
                    &self.files[1],
                    flags,
                    range.start as u64,
                    range.len() as u64,
                )
                .unwrap();
                let end = range.end.min(self.content.len());
                self.content[range.start.min(end)..end].fill(0);
            }
            Op::Read(at, len, by) => {
                let all = range(at, len);
                let range = all.start.min(self.content.len())..all.end.min(self.content.len());
                let mut got = vec![0; all.len()];
                let mut read = 0;
                while read < got.len() {
                    let file = &self.files[usize::from(by)];
                    match file
                        .read_at(&mut got[read..], (all.start + read) as u64)
                        .unwrap()
                    {
                        0 => break,
                        more => read += more,
                    }
                }
                assert_eq!(read, range.len(), "bytes read at {}", all.start);
                assert!(got[..read] == self.content[range], "wrong bytes");
            }
            Op::ReadMapped => {
                if !self.content.is_empty() {
                    let map = Map::of(&self.files[1], self.content.len(), true);
                    assert!(map.bytes() == self.content, "wrong bytes");
                }
            }
            Op::Sync => self.files[0].sync_data().unwrap(),
            Op::Reopen => {
                let content = std::mem::take(&mut self.content);
                let path = self.path.clone();
                let seed = self.seed;
                *self = Self {
                    seed,
                    ..Self::open(path, content)
                };
            }
        }
        assert_eq!(
            self.files[1].metadata().unwrap().len(),
            self.content.len() as u64
        );
    }
}

#[test]
fn random_writes_match_a_model() {
    let (store, uri) = memory();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    let mut runner = TestRunner::new(Config {
        cases: 6,
        max_shrink_iters: 40,
        failure_persistence: None,
        ..Config::default()
    });
    let made = std::cell::Cell::new(0);
    let first = prop_oneof![
        Just(0),
        Just(5000),
        Just((2 << 20) + 17),
        Just((9 << 20) - 5)
    ];
    let walks = (first, proptest::collection::vec(op(), 20..60));
    let walked = runner.run(&walks, |(first, ops)| {
        made.set(made.get() + 1);
        let name = format!("walk-{}", made.get());
        let content = pattern(made.get(), first);
        store.put(&name, content.clone());
        let mut walk = Walk::open(rig.path(&name), content);
        for op in &ops {
            walk.step(op);
        }
        let Walk { files, content, .. } = walk;
        drop(files);
        prop_assert!(
            store.get(&name).unwrap() == content,
            "the store has other bytes"
        );
        store.delete(&name);
        Ok(())
    });
    walked.unwrap();
}

#[test]
fn an_s3_store_gets_whole_objects() {
    let s3 = S3Server::start();
    let writable = |options: &mut MountOptions| options.read_only = false;
    let Some(rig) = Rig::with("s3://data", s3.options(), writable) else {
        return;
    };
    let stored = |key: &str| {
        let object = s3.object("data", key).unwrap();
        let len = usize::try_from(object.content.len()).unwrap();
        object.content.read(0, len).to_vec()
    };
    std::fs::write(rig.path("small"), b"a few bytes").unwrap();
    assert_eq!(stored("small"), b"a few bytes");
    assert!(!s3.object("data", "small").unwrap().etag.contains('-'));

    let mut expected = pattern(1, LARGE);
    std::fs::write(rig.path("large"), &expected).unwrap();
    assert!(stored("large") == expected);
    let parts = s3.object("data", "large").unwrap().etag.clone();
    assert!(parts.contains('-'), "in parts: {parts}");

    // Only the middle changes. The store copies the rest.
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(rig.path("large"))
        .unwrap();
    file.write_all_at(b"changed", 10 << 20).unwrap();
    expected[10 << 20..(10 << 20) + 7].copy_from_slice(b"changed");
    drop(file);
    assert!(stored("large") == expected);
    assert!(std::fs::read(rig.path("large")).unwrap() == expected);
    assert_eq!(s3.backend().open_uploads("data").unwrap(), 0);

    let mut walk = {
        let content = pattern(3, 5000);
        std::fs::write(rig.path("walk"), &content).unwrap();
        Walk::open(rig.path("walk"), content)
    };
    for op in [
        Op::Write(60_000, 5000, false),
        Op::Read(0, 60_000, true),
        Op::Truncate(30_000),
        Op::Sync,
        Op::Write(20_000, 3, true),
        Op::ReadMapped,
        Op::Reopen,
        Op::Punch(10, 16),
        Op::Read(0, 65_000, false),
    ] {
        walk.step(&op);
    }
    let Walk { files, content, .. } = walk;
    drop(files);
    assert!(stored("walk") == content);
}

#[test]
fn an_upload_that_fails_leaves_nothing_in_its_renamed_directory() {
    let (store, uri) = local();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    let entries = |dir| std::fs::read_dir(store.path().join(dir)).unwrap().count();
    std::fs::create_dir(rig.path("before")).unwrap();
    let mut file = File::create(rig.path("before/f")).unwrap();
    file.write_all(&vec![1; 20 << 20]).unwrap();
    wait_for("the temporary file", || entries("before") > 0);
    std::fs::rename(store.path().join("before"), store.path().join("after")).unwrap();
    file.sync_all().unwrap_err();
    drop(file);
    wait_for("an empty directory", || entries("after") == 0);
}
