//! Mounts that are stopped while programs write to them.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::{Command, Stdio};

use millpond_s3_fixture::{Need, lacks};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::killed::MountProcessFixture;
use super::support::mount_fixture::{MILLPOND, millpond, succeeds, wait_for};

/// A way in which a mount ends.
#[derive(Debug, Clone, Copy)]
enum MountEnd {
    Signal(Signal),
    Umount(&'static str),
    /// A lazy unmount, followed by a signal.
    Lazy,
    /// A signal to both processes of a mount in the background.
    Service,
}

/// Size of the long file in bytes. Its upload begins while it is written.
const LONG_FILE: usize = 12 << 20;

/// Ends a mount while a short and a long file are rewritten. Checks that the store has the old files, and the staging
/// directory the new data.
fn stop_while_writing(end: MountEnd) {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    let names = ["d/01", "d/02"];
    match end {
        MountEnd::Service => drop(succeeds(&fixture.mount(&fixture.options("")))),
        _ => drop(fixture.mount_in_foreground()),
    }
    let has_connections = fs::read_dir("/sys/fs/fuse/connections").is_ok_and(|it| it.count() > 0);
    if matches!(end, MountEnd::Umount("--force")) && !has_connections && lacks(&[Need::Admin]) {
        return;
    }
    let open: Vec<File> = names
        .iter()
        .zip([5, LONG_FILE])
        .map(|(name, len)| {
            let mut file = File::create(fixture.dir().join(name)).unwrap();
            file.write_all(&vec![b'x'; len]).unwrap();
            file
        })
        .collect();
    let stop = |signal| {
        for process in fixture.processes("mount") {
            kill(process, signal).unwrap();
        }
    };
    match end {
        MountEnd::Signal(signal) => stop(signal),
        MountEnd::Umount(how) => drop(succeeds(&millpond(&["umount", how], &fixture.dir()))),
        MountEnd::Lazy => {
            succeeds(&millpond(&["umount", "--lazy"], &fixture.dir()));
            stop(Signal::SIGTERM);
        }
        MountEnd::Service => stop(Signal::SIGTERM),
    }
    fixture.wait_for_the_end();
    drop(open);
    for (n, name) in (1..).zip(names) {
        let stored = fs::read(fixture.store().join(name)).unwrap();
        assert!(stored == vec![n; 10_000], "{end:?}: {name} was sent");
    }
    let left = fs::read_dir(fixture.store().join("d")).unwrap().count();
    assert_eq!(left, 20, "{end:?}: an upload is left in the store");

    succeeds(&fixture.mount(&fixture.options("")));
    let status = succeeds(&millpond(&["status"], &fixture.dir()));
    for name in names {
        assert!(
            status.contains(&format!("/{name} (it was not closed)")),
            "{end:?}: {status}"
        );
    }
    let kept = fs::read_dir(fixture.root().join("state/staging/unsent")).unwrap();
    let mut kept: Vec<usize> = kept
        .map(|file| fs::read(file.unwrap().path()).unwrap())
        .filter(|bytes| bytes.iter().all(|byte| *byte == b'x'))
        .map(|bytes| bytes.len())
        .collect();
    kept.sort_unstable();
    assert_eq!(kept, [5, LONG_FILE], "{end:?}");
    // The mount's processes are killed by the fixture. They may not end by themselves, because a container of another
    // test may have a copy of the mount.
    succeeds(&millpond(&["umount"], &fixture.dir()));
}

#[test]
fn files_that_are_open_when_a_mount_ends_are_not_uploaded() {
    let ends = [
        MountEnd::Signal(Signal::SIGTERM),
        MountEnd::Signal(Signal::SIGINT),
        MountEnd::Umount("--force"),
        MountEnd::Lazy,
        MountEnd::Service,
    ];
    std::thread::scope(|scope| {
        for end in ends {
            scope.spawn(move || stop_while_writing(end));
        }
    });
}

#[test]
fn even_with_send_killed_a_file_is_not_uploaded_if_its_writer_is_killed_with_the_mount() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    let flags = ["--send-killed".to_owned()];
    let mut mount = fixture.foreground(Command::new(MILLPOND), &fixture.uri(), &flags);
    // Not a shell, which closes a copy of its descriptor after each line.
    let mut writer = Command::new("tee")
        .arg(fixture.dir().join("d/03"))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    writer.stdin.as_ref().unwrap().write_all(b"half\n").unwrap();
    wait_for("the first line", || {
        fs::read(fixture.dir().join("d/03")).is_ok_and(|bytes| bytes == b"half\n")
    });
    writer.kill().unwrap();
    kill(Pid::from_raw(mount.id() as i32), Signal::SIGTERM).unwrap();
    writer.wait().unwrap();
    assert!(mount.wait().unwrap().success());
    assert!(fs::read(fixture.store().join("d/03")).unwrap() == vec![3; 10_000]);
    let kept = fs::read_dir(fixture.root().join("state/staging/unsent")).unwrap();
    let data = kept.map(|file| fs::read(file.unwrap().path()).unwrap_or_default());
    assert_eq!(data.filter(|bytes| bytes == b"half\n").count(), 1);
}
