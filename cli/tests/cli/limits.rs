//! Mounts with a low limit of open files.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::{Child, Command};

use super::killed::MountProcessFixture;
use super::support::mount_fixture::{MILLPOND, millpond, succeeds};

/// Starts a mount in a shell that has run the command `limit`.
fn mount(fixture: &MountProcessFixture, limit: &str) -> Child {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{limit} && exec \"$0\" \"$@\""), MILLPOND]);
    fixture.foreground(shell, &fixture.uri(), &[])
}

/// Creates a file, leaves it open, and writes more than a mount keeps in memory.
fn write(fixture: &MountProcessFixture, name: &str) -> std::io::Result<File> {
    let file = File::create(fixture.dir().join(name))?;
    file.write_all_at(b"end", 3 << 20)?;
    Ok(file)
}

/// Unmounts, and checks that the mount process succeeds.
fn end(fixture: &MountProcessFixture, mut mount: Child) {
    succeeds(&millpond(&["umount"], &fixture.dir()));
    assert!(mount.wait().unwrap().success());
}

#[test]
fn a_file_that_is_written_takes_one_descriptor() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    let mount = mount(&fixture, "ulimit -Sn 64");
    let process = format!("/proc/{}", mount.id());
    let descriptors = || fs::read_dir(format!("{process}/fd")).unwrap().count();
    let before = descriptors();
    let open: Vec<File> = (0..100)
        .map(|n| write(&fixture, &format!("{n}")).unwrap())
        .collect();
    let more = descriptors() - before;
    // Requests in progress take a few more.
    assert!(more <= 110, "{more} for 100 files");
    drop(open);
    for n in 0..100 {
        let stored = fs::metadata(fixture.store().join(format!("{n}"))).unwrap();
        assert_eq!(stored.len(), (3 << 20) + 3);
    }
    end(&fixture, mount);
}

#[test]
fn a_mount_works_again_after_it_ran_out_of_descriptors() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    let mount = mount(&fixture, "ulimit -n 100");
    // Until the mount has no descriptors left.
    let files = (0..150).map(|n| write(&fixture, &format!("{n}")));
    let open: Vec<File> = files.map_while(Result::ok).collect();
    assert!((10..100).contains(&open.len()), "{} are open", open.len());
    let count = open.len();
    drop(open);
    assert_eq!(fs::read(fixture.dir().join("d/07")).unwrap(), [7; 10_000]);
    // Some uploads have failed, and `umount` would name their files.
    for n in 0..=count {
        fs::write(fixture.dir().join(n.to_string()), "again").unwrap();
    }
    drop(write(&fixture, "after").unwrap());
    let stored = fs::metadata(fixture.store().join("after")).unwrap();
    assert_eq!(stored.len(), (3 << 20) + 3);
    end(&fixture, mount);
}
