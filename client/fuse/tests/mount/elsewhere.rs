//! Changes of a file through one mount, as programs see them that have it open on another.

use std::collections::BTreeMap;
use std::fs::{self, File, FileTimes};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use crate::mount::support::{Rig, S3Server, local, wait_for};

/// Runs `test` on a local directory, and on a bucket that stores attributes.
fn on_each_store(test: impl Fn(&str, &BTreeMap<String, String>)) {
    let (_dir, uri) = local();
    test(&uri, &BTreeMap::new());
    let s3 = S3Server::start();
    let mut options = s3.options();
    options.insert("posix_attributes".into(), "full".into());
    test("s3://data", &options);
}

/// Mounts a store writable.
fn mount(uri: &str, options: &BTreeMap<String, String>) -> Option<Rig> {
    Rig::with(uri, options.clone(), |mount| mount.read_only = false)
}

/// Values of `read_only` and `kernel_opens` for each kind of mount.
const KINDS: [(bool, bool); 3] = [(false, false), (true, false), (true, true)];

#[test]
fn changed_modes_and_times_show_on_another_mount_that_has_the_file_open() {
    on_each_store(|uri, options| {
        let (Some(here), Some(there)) = (mount(uri, options), mount(uri, options)) else {
            return;
        };
        fs::write(here.path("f"), "content").unwrap();
        wait_for("the file", || there.path("f").exists());
        let open = File::open(there.path("f")).unwrap();
        assert_eq!(fs::read(there.path("f")).unwrap(), b"content");

        let mode = PermissionsExt::from_mode(0o600);
        fs::set_permissions(here.path("f"), mode).unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        let times = FileTimes::new().set_modified(time);
        File::open(here.path("f"))
            .unwrap()
            .set_times(times)
            .unwrap();
        let shows = |metadata: fs::Metadata| {
            metadata.mode() & 0o7777 == 0o600 && metadata.modified().unwrap() == time
        };
        wait_for("the attributes by name", || {
            shows(fs::metadata(there.path("f")).unwrap())
        });
        wait_for("the attributes of the open file", || {
            shows(open.metadata().unwrap())
        });
    });
}

#[test]
fn appended_bytes_that_stat_has_shown_can_be_read_although_their_version_is_gone() {
    let s3 = S3Server::start();
    for (read_only, kernel_opens) in KINDS {
        s3.put("data", "log", "first\n");
        let rig = Rig::with("s3://data", s3.options(), |mount| {
            (mount.read_only, mount.kernel_opens) = (read_only, kernel_opens);
        });
        let Some(rig) = rig else {
            return;
        };
        let (mut log, mut text) = (File::open(rig.path("log")).unwrap(), String::new());
        log.read_to_string(&mut text).unwrap();
        s3.put("data", "log", "first\nsecond\n");
        wait_for("the new size", || log.metadata().unwrap().len() == 13);

        s3.put("data", "log", "another");
        wait_for("the other file", || {
            fs::metadata(rig.path("log")).unwrap().len() == 7
        });
        log.read_to_string(&mut text).unwrap();
        assert_eq!(text, "first\nsecond\n");
    }
}

/// A running `tail -F`, and the lines that it has printed.
struct Tail {
    child: Child,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Tail {
    /// Starts `tail -F` on `path`, from the first line on.
    fn follow(path: &Path) -> Self {
        let mut child = Command::new("tail")
            .args(["-F", "-n", "+1", "-s", "0.05"])
            .arg(path)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = Arc::new(Mutex::new(Vec::new()));
        let (output, printed) = (child.stdout.take().unwrap(), Arc::clone(&lines));
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                printed.lock().push(line);
            }
        });
        Self { child, lines }
    }

    /// Waits until exactly the `expected` lines are printed. Fails at the first other line.
    fn wait_for(&self, expected: &[String]) {
        wait_for(&format!("{:?} in the log", expected.last()), || {
            let lines = self.lines.lock();
            assert!(expected.starts_with(&lines[..]), "{lines:?}");
            lines.len() == expected.len()
        });
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Appends a line to the log and closes it.
fn append(rig: &Rig, line: &str) {
    let mut log = File::options();
    let mut log = log.append(true).open(rig.path("log")).unwrap();
    writeln!(log, "{line}").unwrap();
}

#[test]
fn tail_prints_each_line_of_a_log_once() {
    on_each_store(|uri, options| {
        for (read_only, kernel_opens) in KINDS {
            println!("{uri}, read_only: {read_only}, kernel_opens: {kernel_opens}");
            let reader = Rig::with(uri, options.clone(), |mount| {
                mount.read_only = read_only;
                mount.kernel_opens = kernel_opens;
            });
            let (Some(here), Some(there)) = (mount(uri, options), reader) else {
                return;
            };
            follow_log(&here, &there);
        }
    });
}

/// Appends to a log in `here` while `tail -F` follows it in `there`, and then rotates it.
fn follow_log(here: &Rig, there: &Rig) {
    // Longer than the part that is compared, and than a page.
    let mut lines: Vec<String> = (0..500).map(|n| format!("line {n} of the log")).collect();
    fs::write(here.path("log"), lines.join("\n") + "\n").unwrap();
    wait_for("the log", || there.path("log").exists());
    let number = fs::metadata(there.path("log")).unwrap().ino();
    let tail = Tail::follow(&there.path("log"));
    tail.wait_for(&lines);
    for n in 0..6 {
        lines.push(format!("appended {n}"));
        append(here, &lines[lines.len() - 1]);
        tail.wait_for(&lines);
        // A listing does not detach the file from its readers.
        for entry in fs::read_dir(there.dir()).unwrap() {
            entry.unwrap().metadata().unwrap();
        }
    }
    // Faster than `tail` looks at the file.
    for n in 0..30 {
        lines.push(format!("appended at once {n}"));
        append(here, &lines[lines.len() - 1]);
    }
    tail.wait_for(&lines);
    assert_eq!(fs::metadata(there.path("log")).unwrap().ino(), number);

    // A rotated log is another file.
    fs::write(here.path("next"), "first of the next\n").unwrap();
    fs::rename(here.path("next"), here.path("log")).unwrap();
    lines.push("first of the next".to_owned());
    tail.wait_for(&lines);
}

#[test]
fn tail_prints_each_line_of_a_log_that_two_mounts_write_once() {
    on_each_store(|uri, options| {
        let (Some(here), Some(there)) = (mount(uri, options), mount(uri, options)) else {
            return;
        };
        File::create(here.path("log")).unwrap();
        wait_for("the log", || there.path("log").exists());
        let tail = Tail::follow(&there.path("log"));
        let mut lines = Vec::new();
        for (n, rig) in [&here, &there, &here, &here, &there]
            .into_iter()
            .enumerate()
        {
            // The end at which a mount appends may be as old as its cached attributes.
            let len: u64 = lines
                .iter()
                .map(|line: &String| line.len() as u64 + 1)
                .sum();
            wait_for("the end of the log", || {
                fs::metadata(rig.path("log")).unwrap().len() == len
            });
            lines.push(format!("line {n}"));
            append(rig, &lines[n]);
            tail.wait_for(&lines);
        }
    });
}
