//! `millpond fs cp`, `get`, `put`, `sync`, `mv` and `rm` between this host and an S3 store.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant, SystemTime};

use millpond_s3_fixture::{S3Fixture, S3Op};
use serde_json::Value;
use tempfile::TempDir;

use super::files::pattern;
use super::support::mount_fixture::MILLPOND;

const MIB: usize = 1 << 20;

/// An S3 store with a bucket, and a local directory in which commands run.
struct TransferFixture {
    s3: S3Fixture,
    local_dir: TempDir,
}

impl TransferFixture {
    /// Starts the store, with an empty bucket.
    async fn new() -> Self {
        let s3 = S3Fixture::start().await;
        s3.create_bucket("bucket");
        Self {
            s3,
            local_dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Returns the command `millpond fs ARGS`, with access to the store.
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(MILLPOND);
        command
            .arg("fs")
            .args(args)
            .current_dir(self.local_dir.path());
        for (key, value) in self.s3.options() {
            command.arg("--option").arg(format!("{key}={value}"));
        }
        command
    }

    /// Runs `millpond fs ARGS`.
    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its JSON output.
    fn json(&self, args: &[&str]) -> Value {
        let args: Vec<_> = args.iter().copied().chain(["--json"]).collect();
        let output = self.run(&args);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{args:?}: {stderr}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Writes a local file.
    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.local_dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        path
    }

    /// Reads a local file.
    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.local_dir.path().join(name)).unwrap()
    }

    /// Returns the bytes of an object, or `None` if it does not exist.
    fn object(&self, key: &str) -> Option<Vec<u8>> {
        let object = self.s3.object("bucket", key)?;
        let len = usize::try_from(object.content.len()).unwrap();
        Some(object.content.read(0, len).to_vec())
    }
}

/// Returns the numbers of copied, skipped, removed and failed files.
fn counts(report: &Value) -> [u64; 4] {
    ["files", "left_out", "removed", "failed"].map(|key| report[key].as_u64().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trees_are_copied_to_a_store_within_it_and_back() {
    let fixture = TransferFixture::new().await;
    fixture.write("tree/a.txt", "0123456789");
    fixture.write("tree/sub/big", pattern(20 * MIB));
    fs::create_dir_all(fixture.local_dir.path().join("tree/empty")).unwrap();
    let sent = fixture.json(&["cp", "-r", "--checksum", "./tree", "s3://bucket/new/place/"]);
    assert_eq!(counts(&sent), [2, 0, 0, 0]);
    assert!(fixture.object("new/place/tree/sub/big").unwrap() == pattern(20 * MIB));

    fixture.s3.reset_counters();
    fixture.json(&["cp", "-r", "s3://bucket/new/place/tree", "s3://bucket/copy"]);
    assert_eq!(fixture.object("copy/a.txt").unwrap(), b"0123456789");
    assert!(fixture.object("copy/sub/big").unwrap() == pattern(20 * MIB));
    assert_eq!(fixture.s3.counters().gets, 0, "the store copies by itself");

    let got = fixture.json(&["get", "-r", "--checksum", "s3://bucket/copy", "back/again"]);
    assert_eq!(counts(&got), [2, 0, 0, 0]);
    assert!(fixture.read("back/again/sub/big") == pattern(20 * MIB));
    assert!(fixture.local_dir.path().join("back/again/empty").is_dir());
    let names = fs::read_dir(fixture.local_dir.path().join("back/again/sub")).unwrap();
    assert_eq!(names.count(), 1);

    fixture.s3.create_bucket("other");
    fixture.json(&["mv", "s3://bucket/copy/a.txt", "s3://other/moved/"]);
    assert_eq!(fixture.object("copy/a.txt"), None);
    assert!(fixture.s3.object("other", "moved/a.txt").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_sync_transfers_only_what_changed() {
    let fixture = TransferFixture::new().await;
    let first = fixture.write("tree/a", "first");
    fixture.write("tree/sub/b.log", "log");
    fixture.write("tree/sub/c", pattern(9 * MIB));
    let sync = |args: &[&str]| {
        let all = [&["sync", "tree", "s3://bucket/set"], args].concat();
        counts(&fixture.json(&all))
    };
    assert_eq!(sync(&["--exclude", "*.log"]), [2, 0, 0, 0]);
    assert_eq!(sync(&[]), [1, 2, 0, 0]);
    fixture.s3.reset_counters();
    assert_eq!(sync(&[]), [0, 3, 0, 0]);
    assert_eq!(sync(&["--checksum"]), [0, 3, 0, 0]);
    let counted = fixture.s3.counters();
    assert_eq!((counted.gets, counted.writes), (0, 0), "ETags are enough");

    // The file is changed right after its upload, and keeps its size.
    fs::write(&first, "FIRST").unwrap();
    assert_eq!(sync(&[]), [1, 2, 0, 0]);
    assert_eq!(fixture.object("set/a").unwrap(), b"FIRST");
    // The file is changed, but its modification time is older than the upload. Only --checksum finds this.
    fs::write(&first, "other").unwrap();
    let old = SystemTime::now() - Duration::from_secs(3600);
    fs::File::options()
        .write(true)
        .open(&first)
        .unwrap()
        .set_modified(old)
        .unwrap();
    fixture.s3.put("bucket", "set/extra/x", "x");
    fs::remove_file(fixture.local_dir.path().join("tree/sub/b.log")).unwrap();
    let plan = fixture.run(&["sync", "tree", "s3://bucket/set", "--delete", "-n", "-c"]);
    let plan = String::from_utf8(plan.stdout).unwrap();
    for line in [
        "would copy tree/a to s3://bucket/set/a",
        "would remove s3://bucket/set/sub/b.log",
        "would remove s3://bucket/set/extra",
    ] {
        assert!(plan.contains(line), "{line}: {plan}");
    }
    assert!(fixture.object("set/extra/x").is_some());
    assert_eq!(sync(&["--delete", "--checksum"]), [1, 1, 2, 0]);
    assert_eq!(fixture.object("set/a").unwrap(), b"other");
    assert_eq!(
        (
            fixture.object("set/extra/x"),
            fixture.object("set/sub/b.log")
        ),
        (None, None)
    );

    // Local files keep the modification times of the store, so a second run reads no object.
    let back = |args: &[&str]| {
        let all = [&["sync", "s3://bucket/set", "back"], args].concat();
        counts(&fixture.json(&all))
    };
    assert_eq!(back(&[]), [2, 0, 0, 0]);
    fixture.s3.reset_counters();
    assert_eq!(back(&["--delete"]), [0, 2, 0, 0]);
    assert_eq!(fixture.s3.counters().gets, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_download_continues_only_with_the_same_version() {
    let fixture = TransferFixture::new().await;
    // More than is read at once, so that the download can be interrupted in the middle.
    let size = 160 * MIB;
    let bytes = pattern(size);
    fixture.s3.put("bucket", "big", bytes.clone());
    let interrupt = async || {
        fixture.s3.faults().set_bandwidth(Some(2 << 20));
        let mut child = fixture.command(&["get", "s3://bucket/big"]);
        let mut child = child.stdout(Stdio::null()).spawn().unwrap();
        let left = wait_for_part(fixture.local_dir.path(), 6 * MIB as u64).await;
        child.kill().unwrap();
        child.wait().unwrap();
        fixture.s3.faults().clear();
        assert!(!fixture.local_dir.path().join("big").exists());
        fixture.s3.reset_counters();
        left
    };
    let left = interrupt().await;
    let got = fixture.json(&["get", "s3://bucket/big"]);
    assert!(
        got["bytes"].as_u64().unwrap() <= size as u64 - left,
        "{got}"
    );
    // A sum of bytes would include the requests that the killed process had on their way.
    let fetches = fixture.s3.fetches();
    assert!(
        fetches.iter().all(|it| it.range.end > left),
        "{left}: {fetches:?}"
    );
    assert!(fixture.read("big") == bytes);
    fs::remove_file(fixture.local_dir.path().join("big")).unwrap();

    interrupt().await;
    let mut other = bytes;
    other.reverse();
    fixture.s3.put("bucket", "big", other.clone());
    let got = fixture.json(&["get", "s3://bucket/big"]);
    assert_eq!(got["bytes"], size as u64);
    assert!(fixture.read("big") == other);
    assert_eq!(fs::read_dir(fixture.local_dir.path()).unwrap().count(), 1);
}

/// Waits until an incomplete download in `dir` has at least `least` bytes, and returns its size.
async fn wait_for_part(dir: &Path, least: u64) -> u64 {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        let dirs = fs::read_dir(dir).unwrap().flatten();
        let parts = dirs.flat_map(|dir| fs::read_dir(dir.path()).into_iter().flatten().flatten());
        let len = parts
            .filter_map(|part| Some(part.metadata().ok()?.len()))
            .max();
        if let Some(len) = len.filter(|len| *len >= least) {
            return len;
        }
        assert!(Instant::now() < until, "nothing is fetched");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_files_are_named_and_the_others_are_copied() {
    let fixture = TransferFixture::new().await;
    for name in ["a", "b", "c"] {
        fixture.write(&format!("tree/{name}"), name);
    }
    symlink("nowhere", fixture.local_dir.path().join("tree/dangling")).unwrap();
    symlink("..", fixture.local_dir.path().join("tree/loop")).unwrap();
    let output = fixture.run(&["put", "-r", "tree", "s3://bucket/", "--json"]);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    for name in ["tree/dangling", "tree/loop", "2 failed"] {
        assert!(stderr.contains(name), "{name}: {stderr}");
    }
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(counts(&report), [3, 0, 0, 2]);

    // 403 is not retried.
    fixture.s3.faults().fail_next_of(S3Op::Get, 1, 403);
    let output = fixture.run(&["get", "s3://bucket/tree/?", "back/", "--jobs", "1"]);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("s3://bucket/tree/a: "), "{stderr}");
    let there = fs::read_dir(fixture.local_dir.path().join("back"));
    let there = there.expect(&stderr).count();
    assert_eq!(there, 2, "{stderr}");
    fixture.json(&["get", "-u", "s3://bucket/tree/?", "back/"]);
    assert_eq!(fixture.read("back/a"), b"a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rm_removes_all_files_that_a_pattern_matches() {
    let fixture = TransferFixture::new().await;
    for key in [
        "logs/2026-01/x1.gz",
        "logs/2026-02/x2.gz",
        "logs/2025-12/x1.gz",
    ] {
        fixture.s3.put("bucket", key, "x");
    }
    let removed = fixture.json(&["rm", "s3://bucket/logs/2026-*/x?.gz"]);
    assert_eq!(
        (&removed["files"], &removed["failed"]),
        (&2.into(), &0.into())
    );
    assert!(fixture.object("logs/2025-12/x1.gz").is_some());
    let none = fixture.run(&["rm", "s3://bucket/logs/2026-*/x?.gz"]);
    let stderr = String::from_utf8(none.stderr).unwrap();
    assert_eq!(none.status.code(), Some(1));
    assert!(
        stderr.contains("nothing matches /logs/2026-*/x?.gz"),
        "{stderr}"
    );

    for number in 0..200 {
        fixture
            .s3
            .put("bucket", &format!("big/{}/{number}", number % 7), "x");
    }
    fixture.s3.reset_counters();
    let removed = fixture.json(&["rm", "-r", "s3://bucket/big"]);
    assert_eq!(
        (&removed["files"], &removed["directories"]),
        (&200.into(), &8.into())
    );
    assert!(
        fixture.s3.counters().writes < 220,
        "one request for each file"
    );
    assert!(fixture.s3.object("bucket", "big/").is_none());
    let root = fixture.run(&["rm", "-r", "s3://bucket"]);
    let stderr = String::from_utf8(root.stderr).unwrap();
    assert!(stderr.contains("/*"), "{stderr}");
    assert!(fixture.object("logs/2025-12/x1.gz").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_paths_are_refused_before_anything_is_copied() {
    let fixture = TransferFixture::new().await;
    let here = fixture.write("tree/a", "a");
    fixture.s3.put("bucket", "d/x", "x");
    let fails = |args: &[&str], code: i32, words: &str| {
        let output = fixture.run(args);
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {stderr}");
        assert!(stderr.contains(words), "{args:?}: {stderr}");
    };
    fails(&["cp", "tree", "s3://bucket/"], 2, "-r");
    fails(
        &["cp", "-r", "s3://bucket/d", "s3://bucket/d/e"],
        2,
        "into itself",
    );
    fails(&["cp", "s3://bucket/d/x", "s3://bucket/d/"], 2, "replace");
    fails(&["sync", "s3://bucket/none", "x"], 1, "does not exist");
    fails(&["cp", "s3://bucket/d/x", "tree/a/"], 2, "not a directory");
    // An absolute path is in the store of --uri. The error message contains the URI of the local file.
    let here = here.to_str().unwrap();
    let uri = format!("file://{here}");
    fails(&["cp", here, "/y", "--uri", "s3://bucket"], 1, &uri);
    assert_eq!(fixture.object("y"), None);
    fixture.json(&["cp", &uri, "/y", "--uri", "s3://bucket"]);
    assert_eq!(fixture.object("y").unwrap(), b"a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_creates_nothing() {
    let fixture = TransferFixture::new().await;
    fixture.write("from/a", "a");
    fs::create_dir(fixture.local_dir.path().join("to")).unwrap();
    fixture.json(&["cp", "-r", "./from", "s3://bucket/from"]);
    let report = fixture.json(&["cp", "--dry-run", "-r", "s3://bucket/from", "./to/new/sub"]);
    assert_eq!(counts(&report), [1, 0, 0, 0], "{report}");
    let created = fs::read_dir(fixture.local_dir.path().join("to")).unwrap();
    assert_eq!(created.count(), 0);
}
