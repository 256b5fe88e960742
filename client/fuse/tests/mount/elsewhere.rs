//! Changes of a file through one mount, as programs see them that have it open on another.

use std::collections::BTreeMap;
use std::fs::{self, File, FileTimes};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use crate::mount::support::{Rig, S3Server, errno, local, wait_for};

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

#[test]
fn a_file_can_be_opened_anew_as_soon_as_its_close_has_found_it_replaced() {
    let s3 = S3Server::start();
    // Too long to be copied at its first change.
    s3.put("data", "f", vec![1; 10 << 20]);
    let Some(rig) = mount("s3://data", &s3.options()) else {
        return;
    };
    let file = File::options().write(true).open(rig.path("f")).unwrap();
    file.write_all_at(b"new", 0).unwrap();
    s3.put("data", "f", "another");

    // Each close uploads, and this one leaves the file open, so nothing in the background ends the draft.
    drop(file.try_clone().unwrap());
    wait_for("the store's file", || {
        fs::read(rig.path("f")).is_ok_and(|read| read == b"another")
    });
}

/// Length of the table that [`replace_open_table`] begins with.
const TABLE_LEN: usize = 3 << 20;

/// On each kind of mount, opens a table and reads it from `read_from` on. Replaces it by a longer
/// one that begins with `first_row` in place of blanks, and gives the descriptor to `check`.
fn replace_open_table(read_from: usize, first_row: [u8; 3], check: impl Fn(&File)) {
    let s3 = S3Server::start();
    for (read_only, kernel_opens) in KINDS {
        s3.put("data", "table", vec![b' '; TABLE_LEN]);
        let rig = Rig::with("s3://data", s3.options(), |mount| {
            mount.read_only = read_only;
            mount.kernel_opens = kernel_opens;
        });
        let Some(rig) = rig else {
            return;
        };
        let table = File::open(rig.path("table")).unwrap();
        let mut rows = vec![0; TABLE_LEN - read_from];
        table.read_exact_at(&mut rows, read_from as u64).unwrap();
        let longer = [&first_row[..], &vec![b' '; TABLE_LEN - 3], b"end"].concat();
        s3.put("data", "table", longer.clone());
        wait_for("the longer table", || {
            fs::metadata(rig.path("table")).unwrap().len() == longer.len() as u64
        });
        check(&table);
        assert!(fs::read(rig.path("table")).unwrap() == longer);
    }
}

/// Returns up to three bytes at `offset`, or the errno.
fn row_at(file: &File, offset: usize) -> Result<Vec<u8>, Option<i32>> {
    let mut row = [0; 3];
    let len = file.read_at(&mut row, offset as u64);
    Ok(row[..len.map_err(|error| error.raw_os_error())?].to_vec())
}

#[test]
fn a_longer_file_with_the_same_end_is_no_append_if_a_row_that_was_read_differs() {
    replace_open_table(0, *b"new", |table| {
        assert_ne!(row_at(table, 0), Ok(b"new".to_vec()));
        assert_eq!(row_at(table, TABLE_LEN), Ok(Vec::new()));
    });
}

#[test]
fn a_reader_of_a_whole_file_can_go_on_and_back_after_an_append() {
    replace_open_table(0, [b' '; 3], |table| {
        assert_eq!(row_at(table, TABLE_LEN), Ok(b"end".to_vec()));
        assert_eq!(row_at(table, 0), Ok(vec![b' '; 3]));
    });
}

#[test]
fn a_reader_of_the_end_can_go_on_but_gets_no_earlier_byte_of_the_new_file() {
    replace_open_table(TABLE_LEN - 100, *b"new", |table| {
        assert_eq!(row_at(table, TABLE_LEN), Ok(b"end".to_vec()));
        assert_eq!(row_at(table, 0), Err(Some(libc::ESTALE)));
    });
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

/// On each kind of mount, reads `read_len` bytes of a local file, lets `change` alter it in the
/// store, and gives the result of reading its last row to `check`.
fn change_open_local_file(
    read_len: usize,
    change: impl Fn(&File),
    check: impl Fn(Result<Vec<u8>, Option<i32>>),
) {
    const LEN: usize = 256 << 20;
    let (dir, uri) = local();
    for (n, (read_only, kernel_opens)) in KINDS.into_iter().enumerate() {
        let name = format!("shard{n}");
        let stored = File::create(dir.path().join(&name)).unwrap();
        stored.write_all_at(b"end", LEN as u64).unwrap();
        let rig = Rig::with(&uri, BTreeMap::new(), |mount| {
            mount.read_only = read_only;
            mount.kernel_opens = kernel_opens;
        });
        let Some(rig) = rig else {
            return;
        };
        let mut shard = File::open(rig.path(&name)).unwrap();
        shard.read_exact(&mut vec![0; read_len]).unwrap();
        change(&stored);
        check(row_at(&shard, LEN));
    }
}

fn make_read_only(file: &File) {
    file.set_permissions(PermissionsExt::from_mode(0o444))
        .unwrap();
}

#[test]
fn a_reader_goes_on_after_a_chmod_in_the_store() {
    for read_len in [0, 100] {
        change_open_local_file(read_len, make_read_only, |row| {
            assert_eq!(row, Ok(b"end".to_vec()))
        });
    }
}

#[test]
fn a_rewrite_whose_time_was_set_back_is_not_taken_for_a_chmod() {
    let check = |row| assert_ne!(row, Ok(b"new".to_vec()));
    // The second place is read, but not summed.
    for (read_len, place) in [(100, 0), (67 << 20, 66 << 20)] {
        let rewrite = |file: &File| {
            let before = file.metadata().unwrap();
            file.write_all_at(b"new", place).unwrap();
            file.write_all_at(b"new", before.len() - 3).unwrap();
            file.set_modified(before.modified().unwrap()).unwrap();
            make_read_only(file);
        };
        change_open_local_file(read_len, rewrite, check);
    }
}

#[test]
fn a_descriptor_is_stale_and_not_missing_after_a_rename_that_no_cluster_has_told() {
    on_each_store(|uri, options| {
        let (Some(here), Some(there)) = (mount(uri, options), mount(uri, options)) else {
            return;
        };
        fs::write(there.path("f"), "content").unwrap();
        let file = File::options().write(true).open(here.path("f")).unwrap();
        fs::rename(there.path("f"), there.path("g")).unwrap();
        assert_eq!(errno(file.set_modified(SystemTime::now())), libc::ESTALE);
        drop(file);
        assert!(!there.path("f").exists());
    });
}
