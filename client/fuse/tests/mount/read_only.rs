//! Changes on a read-only mount: refused by the kernel, and by the mount itself.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::mount::{MsFlags, mount};
use rustix::fs::{Mode, XattrFlags};

use crate::mount::support::{Rig, S3Server, errno, memory, skip};

/// Attempts every call that would change the files `f` and `new` or the directory `d` in `dir`.
/// Returns the name and the result of each.
fn all_writes(dir: &Path) -> Vec<(&'static str, io::Result<()>)> {
    let file = dir.join("f");
    let new = dir.join("new");
    let open = |options: &mut OpenOptions, path: &Path| options.open(path).map(drop);
    let os = |result: rustix::io::Result<()>| result.map_err(io::Error::from);
    let fifo = rustix::fs::FileType::Fifo;
    let mode = Mode::from_raw_mode(0o600);
    let cwd = rustix::fs::CWD;
    // The kernel lets only root give a file away.
    let owner = rustix::process::geteuid().as_raw().max(1);
    vec![
        ("create", File::create_new(&new).map(drop)),
        (
            "open for writing",
            open(OpenOptions::new().write(true), &file),
        ),
        (
            "open for appending",
            open(OpenOptions::new().append(true), &file),
        ),
        (
            "open for both",
            open(OpenOptions::new().read(true).write(true), &file),
        ),
        (
            "open and truncate",
            open(OpenOptions::new().write(true).truncate(true), &file),
        ),
        (
            "truncate",
            nix::unistd::truncate(&file, 0).map_err(io::Error::from),
        ),
        ("mkdir", std::fs::create_dir(&new)),
        ("unlink", std::fs::remove_file(&file)),
        ("rmdir", std::fs::remove_dir(dir.join("d"))),
        ("rename", std::fs::rename(&file, &new)),
        ("symlink", std::os::unix::fs::symlink("f", &new)),
        ("link", std::fs::hard_link(&file, &new)),
        ("mknod", os(rustix::fs::mknodat(cwd, &new, fifo, mode, 0))),
        (
            "chmod",
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)),
        ),
        ("chown", std::os::unix::fs::chown(&file, Some(owner), None)),
        ("utimes", set_times(&file)),
        (
            "setxattr",
            os(rustix::fs::setxattr(
                &file,
                "user.x",
                b"1",
                XattrFlags::empty(),
            )),
        ),
        ("removexattr", os(rustix::fs::removexattr(&file, "user.x"))),
    ]
}

/// Sets the times of a file.
fn set_times(path: &Path) -> io::Result<()> {
    let now = rustix::fs::Timespec {
        tv_sec: 1,
        tv_nsec: 0,
    };
    let times = rustix::fs::Timestamps {
        last_access: now,
        last_modification: now,
    };
    let flags = rustix::fs::AtFlags::empty();
    rustix::fs::utimensat(rustix::fs::CWD, path, &times, flags).map_err(io::Error::from)
}

#[test]
fn every_write_answers_erofs() {
    let (store, uri) = memory();
    store.put("f", "content");
    store.put("d/x", "");
    let Some(rig) = Rig::new(&uri) else { return };
    for (what, result) in all_writes(rig.dir()) {
        assert_eq!(errno(result), libc::EROFS, "{what}");
    }
    assert_eq!(std::fs::read(rig.path("f")).unwrap(), b"content");
    let access = rustix::fs::access(rig.path("f"), rustix::fs::Access::WRITE_OK);
    assert_eq!(access, Err(rustix::io::Errno::ROFS));
    assert!(rustix::fs::access(rig.path("f"), rustix::fs::Access::READ_OK).is_ok());
}

#[test]
fn every_write_answers_erofs_also_when_remounted_writable() {
    let (store, uri) = memory();
    store.put("f", "content");
    store.put("d/x", "");
    let Some(rig) = Rig::new(&uri) else { return };
    let none = None::<&str>;
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    if let Err(error) = mount(none, rig.dir(), none, flags, none) {
        return skip(format!("cannot remount: {error}"));
    }
    for (what, result) in all_writes(rig.dir()) {
        assert_eq!(errno(result), libc::EROFS, "{what}");
    }
    assert_eq!(std::fs::read(rig.path("f")).unwrap(), b"content");
}

/// Covers a read-only mount, and a writable mount of a read-only store.
#[test]
fn a_refused_write_sends_no_request_to_the_store() {
    let s3 = S3Server::start();
    s3.put("data", "f", "content");
    s3.put("data", "d/x", "");
    for is_mount in [true, false] {
        let mut options = s3.options();
        options.insert("metadata".into(), "immutable".into());
        options.insert("posix_attributes".into(), "full".into());
        if !is_mount {
            options.insert("read_only".into(), "true".into());
        }
        let rig = Rig::with("s3://data", options, |mount| mount.read_only = is_mount);
        let Some(rig) = rig else { return };
        // The kernel looks names up before it changes them. These look-ups are cached here.
        for dir in [rig.dir(), &rig.path("d")] {
            for entry in std::fs::read_dir(dir).unwrap() {
                entry.unwrap().path().symlink_metadata().unwrap();
            }
        }
        assert_eq!(errno(rig.path("new").metadata()), libc::ENOENT);
        s3.reset_counters();
        for (what, result) in all_writes(rig.dir()) {
            assert_eq!(errno(result), libc::EROFS, "{what}, {is_mount}");
            assert_eq!(s3.counters().requests, 0, "{what}, {is_mount}");
        }
    }
}
