//! The mount(8) helper, and the commands that show and refresh mounts.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, ErrorKind, Read, Write as _};
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use millpond_s3_fixture::{Need, lacks};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::support::lake::Lake;
use super::support::mount_fixture::{MILLPOND, MountFixture, millpond, succeeds, wait_for};
use super::support::supervised::SupervisedMount;

#[test]
fn the_helper_mounts_with_the_options_of_fstab() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let options =
        fixture.options(",_netdev,noauto,x-systemd.automount,metadata_ttl=5s,file_mode=0640");
    succeeds(&fixture.mount(&options));
    assert!(fixture.is_mounted());
    assert_eq!(
        fs::read(fixture.dir().join("d/07")).unwrap(),
        vec![7; 10_000]
    );
    let config = fs::read(fixture.dir().join(".millpond/config")).unwrap();
    let config: Value = serde_json::from_slice(&config).unwrap();
    assert_eq!(config["file_mode"], "0640");
    assert_eq!(
        config["memory_limit"]
            .as_u64()
            .map(|limit| limit >= 64 << 20),
        Some(true)
    );
    // `mount -a` mounts everything a second time.
    succeeds(&fixture.mount(&options));
    succeeds(&millpond(&["umount"], &fixture.dir()));
    assert!(!fixture.is_mounted());
}

#[test]
fn umount_waits_for_a_brief_user_and_fails_for_a_lasting_one() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    let in_use = File::open(fixture.dir().join("d/07")).unwrap();
    let refused = millpond(&["umount"], &fixture.dir());
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(stderr.contains("--lazy"), "{stderr}");
    assert!(!refused.status.success() && fixture.is_mounted());

    let mut umount = Command::new(MILLPOND);
    umount.arg("umount").arg(fixture.dir());
    let mut umount = umount.stderr(Stdio::piped()).spawn().unwrap();
    let mut notices = BufReader::new(umount.stderr.take().unwrap()).lines();
    assert!(notices.any(|line| line.unwrap().contains("trying again")));
    drop(in_use);
    assert!(umount.wait().unwrap().success());
    assert!(!fixture.is_mounted());
}

/// Mounts with the options that libmount passes on for `user,sync` in fstab.
#[test]
fn flags_of_mount_8_take_effect() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let options = fixture.options(",noexec,nosuid,nodev,sync,relatime,user,_netdev,nofail");
    succeeds(&fixture.mount(&options));
    let program = fixture.dir().join("true");
    fs::copy("/bin/true", &program).unwrap();
    let run = Command::new(&program).status();
    assert_eq!(run.unwrap_err().kind(), ErrorKind::PermissionDenied);
    let flags = || {
        let mounts = fs::read("/proc/self/mounts").unwrap();
        // Another test has a mount point whose name is no text.
        let mounts = String::from_utf8_lossy(&mounts);
        let at = format!(" {} ", fixture.dir().display());
        let line = mounts.lines().find(|line| line.contains(&at)).unwrap();
        line.split(' ').nth(3).unwrap().to_owned()
    };
    for flag in ["rw", "noexec", "nosuid", "nodev", "sync"] {
        assert!(flags().split(',').any(|it| it == flag), "{}", flags());
    }
    // With `sync`, the store has the data when `write` returns.
    let mut file = File::create(fixture.dir().join("new")).unwrap();
    file.write_all(b"content").unwrap();
    assert_eq!(fs::read(fixture.store().join("new")).unwrap(), b"content");
    drop(file);

    if lacks(&[Need::Admin]) {
        return;
    }
    succeeds(&fixture.mount("remount,ro"));
    let error = fs::write(&program, "").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ReadOnlyFilesystem);
    succeeds(&fixture.mount("remount,rw"));
    assert!(Command::new(&program).status().unwrap().success());
    succeeds(&millpond(&["umount"], &fixture.dir()));
}

#[test]
fn errors_of_the_helper_name_the_wrong_option() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let output = fixture.mount(&fixture.options(",metadata_tll=5s"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && stderr.contains("metadata_tll"),
        "{stderr}"
    );
    let output = fixture.mount(&fixture.options(",memory_limit=1MiB"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && stderr.contains("40MiB"),
        "{stderr}"
    );
    assert!(!fixture.is_mounted());
}

#[test]
fn mount_8_finds_the_helper_by_the_type() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    if lacks(&[Need::Admin, Need::Tool("mount")]) {
        return;
    }
    let helpers = fixture.root().join("sbin");
    fs::create_dir(&helpers).unwrap();
    symlink(MILLPOND, helpers.join("mount.fuse.millpond")).unwrap();
    // Only these namespaces see the helper in /sbin, and the mount ends with them.
    let script = r#"mount -t overlay -o "lowerdir=$1:/sbin/" overlay /sbin/ || exit 77
        mount -t fuse.millpond "$2" "$3" -o "$4" >&2
        cat "$3/d/03"
        umount "$3"
        ls -A "$3""#;
    let output = Command::new("unshare")
        .args(["--mount-proc", "--pid", "--fork", "sh", "-ec", script, "sh"])
        .arg(helpers)
        .arg(fixture.uri())
        .arg(fixture.dir())
        .arg(fixture.options(",ro,nosuid,umask=022"))
        .output()
        .unwrap();
    if output.status.code() == Some(77) {
        return millpond_s3_fixture::skip("it needs an overlay file system");
    }
    assert_eq!(succeeds(&output).as_bytes(), [3; 10_000]);
    assert!(!fixture.is_mounted());
}

#[test]
fn stats_info_and_prefetch_ask_the_mount() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    let file = fixture.dir().join("d/05");
    fs::read(&file).unwrap();

    let text = succeeds(&millpond(&["stats", "--json", "--count", "2"], &file));
    let lines: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(lines.len(), 2);
    assert!(
        lines[0]["resident_bytes"].as_u64().unwrap() > 1 << 20,
        "{text}"
    );
    let text = succeeds(&millpond(&["stats", "--count", "1"], &fixture.dir()));
    assert!(
        text.contains("ops/s") && text.lines().count() == 2,
        "{text}"
    );

    // Without --count, the command runs until it is interrupted, and then succeeds.
    let mut endless = Command::new(MILLPOND);
    endless.arg("stats").arg(fixture.dir());
    endless.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut endless = endless.spawn().unwrap();
    let mut first = [0];
    let shown = endless.stdout.as_mut().unwrap();
    shown.read_exact(&mut first).unwrap();
    kill(Pid::from_raw(endless.id() as i32), Signal::SIGINT).unwrap();
    succeeds(&endless.wait_with_output().unwrap());

    let info = succeeds(&millpond(&["info", "-o", "json"], &file));
    let info: Value = serde_json::from_str(&info).unwrap();
    assert_eq!(
        (&info["size"], &info["block_count"]),
        (&10_000.into(), &1.into())
    );
    assert_eq!(info["path"], "/d/05");
    assert_eq!(info["blocks"][0]["here"], "memory", "{info}");
    assert!(
        info["version"].as_str().unwrap().starts_with("local:"),
        "{info}"
    );
    let text = succeeds(&millpond(&["info"], &fixture.dir().join("d")));
    assert!(text.contains("directory"), "{text}");

    if lacks(&[Need::Admin]) {
        return;
    }
    let stats = || -> Value {
        let text = fs::read(fixture.dir().join(".millpond/stats")).unwrap();
        serde_json::from_slice(&text).unwrap()
    };
    let text = succeeds(&millpond(&["fs", "prefetch"], &fixture.dir().join("d")));
    assert!(text.contains("20 files"), "{text}");
    wait_for("the mount to take hints", || {
        let text = fs::read(fixture.dir().join(".millpond/config")).unwrap();
        let config: Value = serde_json::from_slice(&text).unwrap();
        config["takes_hints"] == true
    });
    let list = fixture.root().join("list");
    fs::write(&list, "d/01\nd/02\n").unwrap();
    let list = list.to_str().unwrap();
    succeeds(&millpond(
        &["fs", "prefetch", "--list", list],
        &fixture.dir(),
    ));
    wait_for("the list", || stats()["client"]["prefetch"]["entries"] == 2);
}

#[test]
fn refresh_shows_changes_in_the_store() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options(",metadata=immutable")));
    let text = succeeds(&millpond(&["status"], &fixture.dir()));
    assert!(text.contains("off: there is no cache directory"), "{text}");
    assert!(text.contains("immutable"), "{text}");
    let file = fixture.dir().join("d/01");
    let new = fixture.dir().join("d/new");
    assert_eq!(fs::read(&file).unwrap().len(), 10_000);
    assert_eq!(fs::read_dir(fixture.dir().join("d")).unwrap().count(), 20);
    fs::write(fixture.store().join("d/01"), "changed").unwrap();
    fs::write(fixture.store().join("d/new"), "new").unwrap();
    assert_eq!(fs::metadata(&file).unwrap().len(), 10_000);
    let text = succeeds(&millpond(&["fs", "refresh"], &file));
    assert!(text.contains("asks the store again"), "{text}");
    wait_for("the change", || fs::read(&file).unwrap() == b"changed");
    // The mount remembers that this file did not exist.
    succeeds(&millpond(&["fs", "refresh"], &new));
    wait_for("the new file", || fs::read(&new).is_ok_and(|b| b == b"new"));
    fs::write(fixture.store().join("d/02"), "changed, too").unwrap();
    let text = succeeds(&millpond(
        &["fs", "refresh", "-r", "-o", "json"],
        &fixture.dir(),
    ));
    let report: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(report["recursive"], true);
    let file = fixture.dir().join("d/02");
    wait_for("all of it", || fs::read(&file).unwrap() == b"changed, too");
}

#[test]
fn a_store_over_plain_http_needs_no_certificate_authorities() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let lake = Lake::start(1, 0, &[]);
    lake.store.put("lake", "file", "text");
    let empty = tempfile::tempdir().unwrap();
    let mut command = Command::new(MILLPOND);
    command.env("SSL_CERT_DIR", empty.path());
    command
        .env_remove("SSL_CERT_FILE")
        .env_remove("AWS_CA_BUNDLE");
    let mut mount = fixture.foreground(command, "s3://lake", &lake.store_flags());
    assert_eq!(fs::read(fixture.dir().join("file")).unwrap(), b"text");
    succeeds(&millpond(&["umount", "--lazy"], &fixture.dir()));
    mount.kill().unwrap();
    mount.wait().unwrap();
}

#[test]
fn stats_of_a_path_on_no_mount_is_an_error() {
    let temp = tempfile::tempdir().unwrap();
    let output = millpond(&["stats"], temp.path());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("not on a Millpond mount"), "{stderr}");
}

#[test]
fn a_mount_over_its_own_directory_does_not_become_its_own_store() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let below = File::open(fixture.dir()).unwrap();
    let uri = format!("file://{}", fixture.dir().display());
    let mount = SupervisedMount::start(&fixture, &uri, &[]);
    // The store opens its path again every 0.1 s.
    let end = Instant::now() + Duration::from_millis(400);
    while Instant::now() < end {
        fs::write(mount.dir().join("file"), "bytes").unwrap();
    }
    let stored = rustix::fs::statat(&below, "file", rustix::fs::AtFlags::empty());
    assert_eq!(stored.unwrap().st_size, 5);
}
