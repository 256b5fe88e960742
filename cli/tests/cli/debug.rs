//! `millpond debug collect` writes a complete bundle without secrets.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use flate2::read::GzDecoder;
use millpond_test_cluster::free_addrs;
use nix::sys::signal::Signal;
use serde_json::Value;

use super::support::lake::Lake;
use super::support::mount_fixture::{MountFixture, can_mount, succeeds};
use super::support::process::{Process, isolated_millpond};

/// Returns the files of a bundle, by their names below its directory.
fn unpack(path: &Path) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(path).unwrap()));
    let files = archive.entries().unwrap().map(|entry| {
        let (mut entry, mut text) = (entry.unwrap(), String::new());
        entry.read_to_string(&mut text).unwrap();
        let path = entry.path().unwrap().display().to_string();
        (path.split_once('/').unwrap().1.to_owned(), text)
    });
    files.collect()
}

#[test]
fn a_bundle_has_all_parts_and_none_of_the_planted_secrets() {
    if !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 1, &[]);
    lake.put_files("set", 2, 1000);
    lake.run(&["load", "/data/set", "--wait"]);
    lake.mount_with("mnt", &[]);
    let endpoint = format!("endpoint=http://{}", lake.store.addr());
    let other = [
        &endpoint,
        "access_key_id=planted-id",
        "secret_access_key=planted-key",
        "session_token=planted-session",
    ];
    let options = other.into_iter().flat_map(|option| ["--option", option]);
    lake.run(
        &["mounts", "add", "/other", "s3://other", "--no-check"]
            .into_iter()
            .chain(options)
            .collect::<Vec<_>>(),
    );
    let token = lake
        .run(&["token", "create", "--role", "operator"])
        .trim()
        .to_owned();
    fs::write(lake.path("token"), &token).unwrap();
    let gateway_key = lake.json(&["token", "create", "--role", "s3"]);
    let identity = fs::read_to_string(lake.path("mnt.state/identity.pem")).unwrap();
    let (key_id, key) = (
        lake.store.access_key().to_owned(),
        lake.store.secret_key().to_owned(),
    );
    let mut log = File::create(lake.path("mnt.state/mount.log")).unwrap();
    writeln!(
        log,
        "first line\n{token}\n{identity}\nrefused {key_id} {key} planted-id and planted-variable"
    )
    .unwrap();
    writeln!(
        log,
        "GET https://me:planted-password@example.invalid/a?sig=planted-signature"
    )
    .unwrap();
    writeln!(
        log,
        "millpond mount --option sas_token=planted-argument\nlast line"
    )
    .unwrap();

    let file = lake.path("bundle.tar.gz");
    let mut command = isolated_millpond();
    command
        .args(["debug", "collect"])
        .arg(lake.path("mnt"))
        .arg("--output")
        .arg(&file);
    command
        .arg("--token-file")
        .arg(lake.path("token"))
        .env("AWS_SECRET_ACCESS_KEY", "planted-variable");
    succeeds(
        &command
            .env("ANYTHING", "planted-elsewhere")
            .output()
            .unwrap(),
    );
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let files = unpack(&file);
    for (name, text) in [
        ("doctor.txt", "1 of 1 answer"),
        ("versions.json", "node-1"),
        ("system/host.json", "kernel"),
        ("cluster/status.json", "epoch"),
        ("cluster/nodes.json", "node-1"),
        ("cluster/coordinators.json", "leader"),
        ("cluster/mounts.json", "s3://other"),
        ("cluster/jobs.json", "/data/set"),
        ("cluster/usage.json", "since_ms"),
        ("cluster/audit.json", "/other"),
        ("metrics/node-1.txt", "millpond_node_"),
        ("mounts/1/config.json", "staging_dir"),
        ("mounts/1/stats.json", "uptime_seconds"),
        ("mounts/1/metrics.txt", "millpond_fuse_"),
        ("mounts/1/mount.log", "last line"),
    ] {
        assert!(
            files.get(name).is_some_and(|file| file.contains(text)),
            "{name}: {}",
            files["missing.txt"]
        );
    }
    let (token_secret, private_key) = (
        token.split('.').nth(2).unwrap(),
        identity.lines().nth(1).unwrap(),
    );
    let gateway =
        ["access_key_id", "secret_access_key"].map(|name| gateway_key[name].as_str().unwrap());
    for (name, text) in &files {
        for secret in [
            "planted",
            &key_id,
            &key,
            token_secret,
            private_key,
            gateway[0],
            gateway[1],
        ] {
            assert!(!text.contains(secret), "{name} has {secret}:\n{text}");
        }
        assert!(!name.ends_with(".json") || serde_json::from_str::<Value>(text).is_ok());
    }
    assert_eq!(
        command.output().unwrap().status.code(),
        Some(2),
        "an existing file is replaced"
    );
}

#[test]
fn parts_that_fail_are_listed_and_do_not_fail_the_bundle() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    Process(fixture.foreground(isolated_millpond(), &fixture.uri(), &[])).end(Signal::SIGKILL);
    let nobody = free_addrs(1).remove(0);
    let mut command = isolated_millpond();
    command.args([
        "debug",
        "collect",
        "--coordinator",
        &nobody,
        "--admin",
        &nobody,
        "--include-log",
        "absent",
    ]);
    let name = succeeds(
        &command
            .arg(fixture.dir())
            .current_dir(fixture.root())
            .output()
            .unwrap(),
    );
    let files = unpack(&fixture.root().join(name.trim()));
    assert!(files["doctor.txt"].contains("is dead"));
    for part in [
        "mounts/1:",
        "cluster:",
        "logs/1.log:",
        "metrics/admin-1.txt:",
    ] {
        assert!(
            files["missing.txt"].contains(part),
            "{}",
            files["missing.txt"]
        );
    }
}
