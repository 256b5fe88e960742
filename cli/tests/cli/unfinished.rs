//! Files that their writers have not finished: they are stored, but do not replace a stored one.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use millpond_s3_fixture::{Need, lacks};
use nix::mount::{MntFlags, MsFlags};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::support::mount_fixture::{MountFixture, wait_for};
use super::support::supervised::SupervisedMount;

/// Starts `command`, which copies its input to `name` in the mount, and waits until the file ends with `data`. The
/// command has the path in `$1`.
fn start_writer(fixture: &MountFixture, command: &str, name: &str, data: &[u8]) -> Child {
    let path = fixture.dir().join(name);
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("exec {command}"), "sh"])
        .arg(&path);
    let writer = shell
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    writer.stdin.as_ref().unwrap().write_all(data).unwrap();
    wait_for("the written bytes", || {
        fs::read(&path).is_ok_and(|bytes| bytes.ends_with(data))
    });
    writer
}

fn end(mut writer: Child, signal: Signal) {
    // `wait` would close the input, and so let the program finish.
    let _input = writer.stdin.take();
    kill(Pid::from_raw(writer.id().cast_signed()), signal).unwrap();
    writer.wait().unwrap();
}

fn stored(fixture: &MountFixture, name: &str) -> Option<Vec<u8>> {
    fs::read(fixture.store().join(name)).ok()
}

/// Checks that the store and the mount have `d/07` as the fixture has made it.
#[track_caller]
fn assert_unchanged(fixture: &MountFixture) {
    let old = Some(vec![7; 10_000]);
    assert!(stored(fixture, "d/07") == old, "the store has another file");
    let path = fixture.dir().join("d/07");
    assert_eq!(fs::metadata(&path).unwrap().len(), 10_000);
    assert!(fs::read(path).ok() == old, "the mount shows another file");
}

#[test]
fn a_killed_program_leaves_the_stored_version_and_its_data_is_kept() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--metadata", "immutable"]);
    let long = millpond_s3_fixture::pattern(1, 0, 12 << 20);
    let cases = [
        (r#"tee "$1""#, Signal::SIGKILL, &b"half"[..]),
        (r#"tee "$1""#, Signal::SIGTERM, &long),
        (r#"dd of="$1" bs=4 status=none"#, Signal::SIGKILL, b"copy"),
    ];
    for (command, signal, data) in cases {
        assert_unchanged(&fixture);
        end(start_writer(&fixture, command, "d/07", data), signal);
        assert_unchanged(&fixture);
        // The settings may be those of 100 ms ago.
        let mut unsent = Vec::new();
        wait_for("the kept file", || {
            unsent = mount.config().unsent;
            unsent.iter().any(|unsent| unsent.kept.exists())
        });
        let [unsent] = &unsent[..] else {
            panic!("{}", mount.log())
        };
        assert_eq!(
            (&*unsent.path, &*unsent.why),
            ("/d/07", "its writer was killed")
        );
        assert!(fs::read(&unsent.kept).unwrap() == data);
        fs::remove_file(&unsent.kept).unwrap();
    }
    assert_eq!(fs::read_dir(fixture.store().join("d")).unwrap().count(), 20);

    fs::write(fixture.dir().join("d/07"), "whole").unwrap();
    assert_eq!(stored(&fixture, "d/07").unwrap(), b"whole");
}

#[test]
fn a_reader_can_sync_a_file_whose_writer_was_killed() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let _mount = SupervisedMount::start(&fixture, &fixture.uri(), &[]);
    let reader = File::open(fixture.dir().join("d/07")).unwrap();
    let writer = start_writer(&fixture, r#"tee "$1""#, "d/07", b"half");
    end(writer, Signal::SIGKILL);
    reader.sync_all().unwrap();
    assert_unchanged(&fixture);
}

#[test]
fn with_send_killed_the_file_of_a_killed_program_is_stored() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let _mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--send-killed"]);
    end(
        start_writer(&fixture, r#"tee "$1""#, "d/07", b"half"),
        Signal::SIGKILL,
    );
    assert_eq!(stored(&fixture, "d/07").unwrap(), b"half");
}

#[test]
fn new_files_and_changes_in_place_outlive_their_killed_writer() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &[]);
    let long = millpond_s3_fixture::pattern(1, 0, 12 << 20);
    let in_place = r#"dd of="$1" bs=4 seek=2499 conv=notrunc status=none"#;
    for (command, name, data, len) in [
        (r#"tee "$1""#, "short", &b"rows"[..], 4),
        (r#"tee "$1""#, "long", &long, long.len()),
        (in_place, "d/07", b"rows", 10_000),
    ] {
        end(start_writer(&fixture, command, name, data), Signal::SIGKILL);
        // A killed program does not wait for a long upload.
        wait_for(name, || {
            stored(&fixture, name).is_some_and(|file| file.len() == len && file.ends_with(data))
        });
    }
    mount.assert_nothing_staged();
}

#[test]
fn a_replacement_is_stored_only_if_a_living_program_finishes_it() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let _mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--metadata", "immutable"]);
    let path = fixture.dir().join("d/07");
    let first = start_writer(&fixture, r#"tee "$1""#, "d/07", b"half");
    let second = r#"dd of="$1" bs=4 seek=1 conv=notrunc status=none"#;
    let second = start_writer(&fixture, second, "d/07", b"more");
    end(first, Signal::SIGKILL);
    end(second, Signal::SIGKILL);
    wait_for("the stored version", || {
        fs::metadata(&path).is_ok_and(|file| file.len() == 10_000)
    });
    assert_unchanged(&fixture);

    let own = File::create(&path).unwrap();
    let other = r#"dd of="$1" bs=4 conv=notrunc status=none"#;
    end(
        start_writer(&fixture, other, "d/07", b"half"),
        Signal::SIGKILL,
    );
    assert_eq!(stored(&fixture, "d/07").unwrap().len(), 10_000);
    own.write_all_at(b" and more", 4).unwrap();
    drop(own);
    assert_eq!(stored(&fixture, "d/07").unwrap(), b"half and more");
}

#[test]
fn fsync_through_a_descriptor_for_reading_sends_the_file() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let _mount = SupervisedMount::start(&fixture, &fixture.uri(), &[]);
    let writer = start_writer(&fixture, r#"tee "$1""#, "d/07", b"synced");
    assert_eq!(stored(&fixture, "d/07").unwrap().len(), 10_000);
    let reader = File::open(fixture.dir().join("d/07")).unwrap();
    reader.sync_all().unwrap();
    assert_eq!(stored(&fixture, "d/07").unwrap(), b"synced");
    end(writer, Signal::SIGKILL);
}

#[test]
fn a_refused_size_changes_nothing_in_a_new_file_and_holds_back_a_replacement() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let _mount = SupervisedMount::start(&fixture, &fixture.uri(), &[]);
    for (name, closed) in [("new", Ok(())), ("d/07", Err(nix::errno::Errno::EIO))] {
        let file = File::create(fixture.dir().join(name)).unwrap();
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 1 << 50).unwrap_err();
        file.set_len(1 << 62).unwrap_err();
        assert_eq!(nix::unistd::close(file), closed, "{name}");
    }
    assert_eq!(stored(&fixture, "new").unwrap(), b"");
    assert_unchanged(&fixture);
}

#[test]
fn a_held_back_half_gives_way_to_the_next_writer() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--staging-size", "6MiB"]);
    let data = millpond_s3_fixture::pattern(1, 0, 4 << 20);
    end(
        start_writer(&fixture, r#"tee "$1""#, "d/07", &data),
        Signal::SIGKILL,
    );
    wait_for("the kept file", || mount.config().unsent.len() == 1);
    let kept = mount.config().unsent.remove(0).kept;
    fs::write(fixture.dir().join("fits"), &data[..3 << 19]).unwrap();
    assert!(kept.exists());
    fs::write(fixture.dir().join("d/07"), &data).unwrap();
    assert!(stored(&fixture, "d/07").unwrap() == data && !kept.exists());
    assert!(mount.log().contains("to make room"), "{}", mount.log());
}

#[test]
fn a_log_may_grow_beyond_the_staging_size_after_it_was_sent() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let _mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--staging-size", "10MiB"]);
    let data = millpond_s3_fixture::pattern(1, 0, 35 << 20);
    let path = fixture.dir().join("d/07");
    let mut log = File::options().append(true).open(path).unwrap();
    log.write_all(&data).unwrap();
    nix::unistd::close(log).unwrap();
    assert!(stored(&fixture, "d/07").unwrap() == [&[7; 10_000], &data[..]].concat());
}

#[test]
fn a_mount_says_once_that_it_cannot_see_how_programs_end() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    if lacks(&[Need::Admin]) {
        return;
    }
    let log = fixture.root().join("blind.log");
    let mut unshare = Command::new("unshare");
    unshare.args([
        "--pid",
        "--fork",
        "--kill-child",
        env!("CARGO_BIN_EXE_millpond"),
    ]);
    unshare.args(["mount", &fixture.uri()]).arg(fixture.dir());
    unshare.arg("--state-dir").arg(fixture.root().join("state"));
    unshare
        .stdout(Stdio::null())
        .stderr(File::create(&log).unwrap());
    let mut mount = unshare.spawn().unwrap();
    wait_for("the mount", || fixture.dir().join("d/07").exists());
    let warnings = |name: &str| {
        fs::write(fixture.dir().join(name), "whole").unwrap();
        assert_eq!(stored(&fixture, name).unwrap(), b"whole");
        fs::read_to_string(&log)
            .unwrap()
            .matches("CAP_SYS_PTRACE")
            .count()
    };
    let counts = ["new", "d/07", "d/08"].map(warnings);
    nix::mount::umount2(&fixture.dir(), MntFlags::MNT_DETACH).unwrap();
    mount.wait().unwrap();
    assert_eq!(counts, [1, 1, 1]);
}

/// The ways to write a log: a command, and the name of its file.
const LOGS: [(&str, &str); 4] = [
    (r#"tee -a "$1""#, "appended"),
    (r#"cat >"$1""#, "output"),
    (r#"sed -un 'w /dev/stderr' 2>"$1""#, "errors"),
    (r#"tee "$1""#, "train.log"),
];

#[test]
fn logs_are_sent_when_their_writer_is_killed_also_after_a_takeover() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--log-interval", "0s"]);
    let writers =
        LOGS.map(|(command, name)| (start_writer(&fixture, command, name, b"line\n"), name));
    mount.kill_process();
    for (writer, name) in writers {
        assert_eq!(stored(&fixture, name), None, "{name}");
        end(writer, Signal::SIGKILL);
        assert_eq!(stored(&fixture, name).unwrap(), b"line\n", "{name}");
    }
    mount.assert_nothing_staged();
}

#[test]
fn open_logs_are_sent_regularly_and_other_files_are_not() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--log-interval", "50ms"]);
    let other = start_writer(&fixture, r#"tee "$1""#, "d/07", b"half");
    for (command, name) in LOGS {
        let writer = start_writer(&fixture, command, name, b"line\n");
        wait_for(name, || {
            stored(&fixture, name).is_some_and(|log| log == b"line\n")
        });
        end(writer, Signal::SIGKILL);
    }
    let mut log = File::create(fixture.dir().join("second.log")).unwrap();
    for lines in 1..=2 {
        log.write_all(b"line\n").unwrap();
        wait_for("the next line", || {
            stored(&fixture, "second.log") == Some(b"line\n".repeat(lines))
        });
        mount.kill_process();
    }
    end(other, Signal::SIGKILL);
    assert_unchanged(&fixture);
}

#[test]
fn after_a_failed_write_the_store_keeps_its_version_also_after_a_takeover() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--staging-size", "2MiB"]);
    for has_takeover in [false, true] {
        let mut file = File::create(fixture.dir().join("d/07")).unwrap();
        let error = file.write_all(&vec![1; 4 << 20]).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ENOSPC));
        file.write_all_at(b"a header", 0).unwrap();
        if has_takeover {
            mount.kill_process();
        }
        assert_eq!(file.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
        assert_eq!(nix::unistd::close(file), Err(nix::errno::Errno::EIO));
        assert_unchanged(&fixture);
        mount.assert_nothing_staged();
    }
    let mut shell = Command::new("sh");
    shell
        .args(["-c", r#"head -c 4M /dev/zero >"$1""#, "sh"])
        .arg(fixture.dir().join("d/07"));
    assert!(!shell.output().unwrap().status.success());
    assert_unchanged(&fixture);

    let mut new = File::create(fixture.dir().join("new")).unwrap();
    new.write_all(&vec![1; 4 << 20]).unwrap_err();
    let written = new.metadata().unwrap().len();
    nix::unistd::close(new).unwrap();
    assert!(written > 0 && stored(&fixture, "new").unwrap().len() as u64 == written);
}

/// A file system of 600 inodes and usually 32 MiB, until this is dropped.
pub(super) struct SmallDisk(PathBuf);

impl SmallDisk {
    fn new(dir: PathBuf) -> Option<Self> {
        Self::of_size(dir, 32)
    }

    pub(super) fn of_size(dir: PathBuf, mib: u32) -> Option<Self> {
        if lacks(&[Need::Admin]) {
            return None;
        }
        fs::create_dir_all(&dir).unwrap();
        nix::mount::mount(
            Some("none"),
            &dir,
            Some("tmpfs"),
            MsFlags::empty(),
            Some(&*format!("size={mib}m,nr_inodes=600")),
        )
        .unwrap();
        Some(Self(dir))
    }

    fn free(&self) -> u64 {
        let space = rustix::fs::statvfs(&self.0).unwrap();
        space.f_bavail * space.f_frsize
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

#[test]
fn calls_fail_while_the_share_of_a_local_store_is_unmounted() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let share = fixture.root().join("share");
    let Some(disk) = SmallDisk::new(share.clone()) else {
        return;
    };
    let _mount = SupervisedMount::start(&fixture, &format!("file://{}", share.display()), &[]);
    let save = || {
        let mut file = File::create(fixture.dir().join("f"))?;
        file.write_all(b"saved").and_then(|()| file.sync_all())
    };
    save().unwrap();
    drop(disk);
    wait_for("a failure", || save().is_err());
    assert_eq!(fs::read_dir(&share).unwrap().count(), 0);
    let _disk = SmallDisk::new(share.clone());
    wait_for("the share", || save().is_ok());
    assert_eq!(fs::read(share.join("f")).unwrap(), b"saved");
}

#[test]
fn caches_give_way_to_written_data() {
    let (Some(reading), Some(writing)) = (MountFixture::new(), MountFixture::new()) else {
        return;
    };
    let Some(disk) = SmallDisk::new(reading.root().join("disk")) else {
        return;
    };
    for n in 0..40 {
        fs::write(reading.store().join(n.to_string()), vec![n; 1 << 20]).unwrap();
    }
    // The cache belongs to another process than the writer.
    let _reader = SupervisedMount::start(
        &reading,
        &reading.uri(),
        &["--cache-dir", &disk.path("cache")],
    );
    let _writer = SupervisedMount::start(
        &writing,
        &writing.uri(),
        &["--staging-dir", &disk.path("staging")],
    );
    let mut names = (0..40).cycle();
    wait_for("a full disk", || {
        fs::read(reading.dir().join(names.next().unwrap().to_string())).unwrap();
        disk.free() < 4 << 20
    });
    let data = millpond_s3_fixture::pattern(2, 0, 7 << 20);
    fs::write(writing.dir().join("d/07"), &data).unwrap();
    assert!(stored(&writing, "d/07").unwrap() == data);
}

#[test]
fn a_new_file_may_be_longer_than_the_staging_disk() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let Some(disk) = SmallDisk::new(fixture.root().join("disk")) else {
        return;
    };
    let _mount = SupervisedMount::start(
        &fixture,
        &fixture.uri(),
        &["--staging-dir", &disk.path("staging")],
    );
    let data = millpond_s3_fixture::pattern(3, 0, 70 << 20);
    fs::write(fixture.dir().join("long"), &data).unwrap();
    assert!(stored(&fixture, "long").unwrap() == data);
}

#[test]
fn a_cache_evicts_when_inodes_run_out() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let Some(disk) = SmallDisk::new(fixture.root().join("disk")) else {
        return;
    };
    let mount = SupervisedMount::start(
        &fixture,
        &fixture.uri(),
        &["--cache-dir", &disk.path("cache")],
    );
    for n in 0..=300 {
        let len = if n == 300 { 8 << 20 } else { 10 };
        fs::write(fixture.store().join(format!("new-{n}")), vec![1; len]).unwrap();
    }
    for n in 0..=300 {
        fs::read(fixture.dir().join(format!("new-{n}"))).unwrap();
    }
    wait_for("the last file on the disk", || disk.free() < 24 << 20);
    assert!(rustix::fs::statvfs(&disk.0).unwrap().f_favail > 10);
    assert!(!mount.log().contains("cannot write"), "{}", mount.log());
}

#[test]
fn a_mount_starts_on_a_full_disk() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let Some(disk) = SmallDisk::new(fixture.root().join("disk")) else {
        return;
    };
    fs::write(disk.path("core"), vec![1; 33 << 20]).unwrap_err();
    fs::write(fixture.store().join("file"), "content").unwrap();
    let flags = [
        "--cache-dir",
        &disk.path("cache"),
        "--staging-dir",
        &disk.path("staging"),
    ];
    let _mount = SupervisedMount::start(&fixture, &fixture.uri(), &flags);
    assert_eq!(fs::read(fixture.dir().join("file")).unwrap(), b"content");
}
