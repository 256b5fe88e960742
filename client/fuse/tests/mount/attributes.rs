//! Attributes that are set through a mount are stored, or refused where it matters that they are not.

use std::fs::{File, FileTimes};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, SystemTime};

use millpond_s3_fixture::{Need, lacks};

use crate::mount::support::{Rig, S3Server, errno, local, memory, wait_for};

/// Mounts a store writable so that it keeps attributes.
fn keeping(uri: &str) -> Option<Rig> {
    let mut options = std::collections::BTreeMap::new();
    if uri.starts_with("memory:") {
        options.insert("posix_attributes".into(), "full".into());
    }
    Rig::with(uri, options, |mount| mount.read_only = false)
}

#[test]
fn times_are_kept_to_the_nanosecond_on_either_side_of_1970() {
    let (_dir, directory) = local();
    let (_store, objects) = memory();
    for uri in [&directory, &objects] {
        let Some(rig) = keeping(uri) else { return };
        let path = rig.path("f");
        std::fs::write(&path, "x").unwrap();
        let distance = Duration::new(300_000_000, 250_000_001);
        for time in [
            SystemTime::UNIX_EPOCH + distance,
            SystemTime::UNIX_EPOCH - distance,
            SystemTime::UNIX_EPOCH - Duration::from_secs(1),
        ] {
            let times = FileTimes::new().set_modified(time).set_accessed(time);
            File::open(&path).unwrap().set_times(times).unwrap();
            let kept = path.metadata().unwrap();
            assert_eq!(kept.modified().unwrap(), time, "{uri}");
            assert_eq!(kept.accessed().unwrap(), time, "{uri}");
        }
    }
}

/// A program that copies a tree into a mount sets the times of the mount's root too.
#[test]
fn the_root_of_a_bucket_accepts_times_but_no_mode() {
    let (_store, uri) = memory();
    let Some(rig) = keeping(&uri) else { return };
    let times = FileTimes::new().set_modified(SystemTime::UNIX_EPOCH);
    File::open(rig.dir()).unwrap().set_times(times).unwrap();
    let closed = std::fs::set_permissions(rig.dir(), PermissionsExt::from_mode(0o700));
    assert_eq!(errno(closed), libc::EOPNOTSUPP);
}

/// Mounts a bucket that keeps no attributes, for all users and with this `umask`.
fn for_all_users(uri: &str, umask: u32) -> Option<Rig> {
    if lacks(&[Need::OtherUser]) {
        return None;
    }
    Rig::with(uri, Default::default(), |options| {
        options.read_only = false;
        options.allow_other = true;
        options.umask = umask;
    })
}

/// Runs `script` in the mount, and reports whether it succeeds.
fn succeeds(rig: &Rig, script: &str) -> bool {
    let mut shell = Command::new("sh");
    let script = format!("cd \"$0\"; {script}");
    shell.args(["-ec", &script]).arg(rig.dir());
    shell.status().unwrap().success()
}

#[test]
fn a_bucket_without_attributes_takes_the_present_time_and_no_other() {
    let s3 = S3Server::start();
    let Some(rig) = Rig::with("s3://data", s3.options(), |it| it.read_only = false) else {
        return;
    };
    assert!(succeeds(&rig, "echo 1 | tee a b >c; mkdir d"));
    let time = |name| rig.path(name).metadata().unwrap().modified().unwrap();
    let mut unsent = File::create(rig.path("unsent")).unwrap();
    unsent.write_all(b"x").unwrap();
    let before = SystemTime::now() + Duration::from_secs(1);
    wait_for("a later time", || {
        before.elapsed().is_ok_and(|it| it.as_secs() >= 2)
    });

    assert!(succeeds(&rig, "touch a d unsent"));
    let now = SystemTime::now();
    File::open(rig.path("b"))
        .unwrap()
        .set_modified(now)
        .unwrap();
    for name in ["a", "b", "d", "unsent"] {
        assert!(time(name) > before, "{name}");
    }
    assert!(!succeeds(&rig, "touch -d 2020-01-01 c"));
    assert!(time("c") < before);
    // Another program's idle descriptor does not stop one that copies times.
    let _idle = File::options().write(true).open(rig.path("c")).unwrap();
    assert!(succeeds(&rig, "touch -h -d 2020-01-01 c"));
    assert!(succeeds(&rig, "touch -d @1000 d"));
    assert_eq!(
        time("d"),
        SystemTime::UNIX_EPOCH + Duration::from_secs(1000)
    );
    assert_eq!(std::fs::read(rig.path("a")).unwrap(), b"1\n");
}

#[test]
fn a_mode_that_should_hide_a_file_from_other_users_is_refused() {
    let (_store, uri) = memory();
    let Some(rig) = for_all_users(&uri, 0) else {
        return;
    };
    assert!(succeeds(
        &rig,
        "echo 1 >f; mkdir d; chmod 755 f d; chmod 444 f"
    ));
    let set =
        |name, mode| std::fs::set_permissions(rig.path(name), PermissionsExt::from_mode(mode));
    for (name, mode) in [
        ("f", 0o600),
        ("f", 0o640),
        ("d", 0o700),
        ("d", 0o711),
        ("d", 0o744),
    ] {
        assert_eq!(errno(set(name, mode)), libc::EPERM, "{name} {mode:o}");
    }
    let private = || PermissionsExt::from_mode(0o600);
    for name in ["new", "f"] {
        let file = File::create(rig.path(name)).unwrap();
        assert_eq!(
            errno(file.set_permissions(private())),
            libc::EPERM,
            "{name}"
        );
    }
    assert!(!succeeds(&rig, "install -m 600 /etc/passwd installed"));
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "key").unwrap();
    let copy = format!("cp -p {} copied", secret.path().display());
    assert!(!succeeds(&rig, &copy));

    // A writer may hide what it has overwritten, but not leave it so.
    let mut file = File::create(rig.path("f")).unwrap();
    file.write_all(b"2").unwrap();
    file.set_permissions(private()).unwrap();
    assert_eq!(nix::unistd::close(file), Err(nix::errno::Errno::EPERM));

    let Some(closed) = for_all_users(&uri, 0o077) else {
        return;
    };
    assert!(succeeds(&closed, "chmod 600 f; chmod 700 d"));
}

#[test]
fn programs_copy_files_with_their_attributes_to_a_bucket_for_all_users() {
    if lacks(&["rsync", "tar", "git", "python3"].map(Need::Tool)) {
        return;
    }
    let (_store, uri) = memory();
    let Some(rig) = for_all_users(&uri, 0) else {
        return;
    };
    let source = tempfile::tempdir().unwrap();
    let prepare = format!(
        "umask 022; s={}/s; mkdir -p $s/d; echo 1 >$s/f; : >$s/d/empty; chown 4242 $s/f
         touch -d 2020-01-01 $s/f $s/d/empty $s/d;",
        source.path().display()
    );
    for script in [
        "tar cf - -C $s/.. s | tar xf -",
        "cp -a $s copied",
        "cp -p $s/f $s/d/empty .",
        "install -m 755 $s/f installed; install -p -m 644 $s/f $s/d/empty copied",
        "rsync -a $s/ synced/; rsync -a --size-only $s/ synced/",
        "python3 -c \"import shutil; shutil.copytree('$s', 'tree', dirs_exist_ok=True)\"",
        "git init -q --template= repo; cd repo; cp $s/f .; git add f; git config a.b c",
    ] {
        // The second time, the files exist.
        for round in 0..2 {
            assert!(
                succeeds(&rig, &format!("{prepare} {script}")),
                "{round}: {script}"
            );
        }
    }
}
