//! Files that their writers have not finished: the store keeps its version, unless they are logs.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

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
    end(
        start_writer(&fixture, r#"tee "$1""#, "d/new", b"half"),
        Signal::SIGKILL,
    );
    assert!(!fixture.dir().join("d/new").exists());
    assert_eq!(fs::read_dir(fixture.store().join("d")).unwrap().count(), 20);

    fs::write(fixture.dir().join("d/07"), "whole").unwrap();
    assert_eq!(stored(&fixture, "d/07").unwrap(), b"whole");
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
fn a_program_that_shares_a_file_with_a_killed_one_goes_on() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let _mount = SupervisedMount::start(&fixture, &fixture.uri(), &[]);
    let own = File::create(fixture.dir().join("shared")).unwrap();
    let other = start_writer(
        &fixture,
        r#"dd of="$1" bs=4 conv=notrunc status=none"#,
        "shared",
        b"half",
    );
    end(other, Signal::SIGKILL);
    assert_eq!(stored(&fixture, "shared"), None);
    own.write_all_at(b" and more", 4).unwrap();
    own.sync_all().unwrap();
    assert_eq!(stored(&fixture, "shared").unwrap(), b"half and more");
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
}

/// A file system of 32 MiB, until this is dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn new(dir: PathBuf) -> Option<Self> {
        if !nix::unistd::geteuid().is_root() {
            millpond_s3_fixture::skip("a small file system needs root");
            return None;
        }
        fs::create_dir(&dir).unwrap();
        nix::mount::mount(
            Some("none"),
            &dir,
            Some("tmpfs"),
            MsFlags::empty(),
            Some("size=32m"),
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
        disk.free() < 3 << 20
    });
    let data = millpond_s3_fixture::pattern(2, 0, 7 << 20);
    fs::write(writing.dir().join("d/07"), &data).unwrap();
    assert!(stored(&writing, "d/07").unwrap() == data);
}
