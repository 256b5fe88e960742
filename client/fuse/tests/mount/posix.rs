//! Runs pjdfstest, the POSIX test suite for file systems, through mounts. Each case must pass, or
//! be covered by a reason in `docs/reference/system-calls.md`.
//!
//! `.ci/pjdfstest` installs the suite and runs these tests. They need root.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use millpond_s3_fixture::{Need, lacks};

use crate::mount::support::{Rig, S3Server, fuse_is_usable, local};
use crate::mount::volume::TestVolume;

const DOCUMENT: &str = include_str!("../../../../docs/reference/system-calls.md");

/// Configuration of the suite. Its users exist on every system; its pause is longer than the
/// resolution of file times.
const CONFIG: &str = r#"
[features]
posix_fallocate = {}
[settings]
naptime = 0.02
allow_remount = false
expected_failures = []
[dummy_auth]
entries = [["nobody", "nogroup"], ["daemon", "daemon"]]
"#;

/// The cases that each reason covers. `*` matches anything.
const REASONS: [(&str, &[&str]); 5] = [
    ("closing", &["ftruncate::unchanged_ctime_failed"]),
    (
        "special-files",
        &[
            "*::fifo",
            "*::socket",
            "*::block",
            "*::char",
            "mkfifo::*",
            "mknod::changed_time_fields_success",
            "mknod::permission_bits_from_mode",
            "mknod::uid_gid_eq_euid_egid",
            "open::fifo_nonblock_wronly",
            "open::socket_error",
        ],
    ),
    (
        "hard-links",
        &[
            "link::changed_ctime_success::*",
            "link::remove_link::*",
            "link::share_metadata::*",
            "rename::preserve_metadata::*",
            "rename::to_multiply_linked::*",
            "unlink::unchanged_ctime_failed::*",
            "unlink::update_ctime_success::*",
        ],
    ),
    ("long-paths", &["*::enametoolong_path"]),
    ("directory-links", &["rename::updates_link_parent"]),
];

/// Returns the reasons in the document that apply to `store`.
fn documented(store: &str) -> Vec<&'static str> {
    let lines = DOCUMENT.lines();
    let table = lines.skip_while(|line| !line.starts_with("| reason |"));
    let rows = table.skip(2).take_while(|line| line.starts_with('|'));
    rows.filter_map(|line| {
        let mut cells = line.trim_matches('|').split('|').map(str::trim);
        let (reason, of) = (cells.next()?, cells.next()?);
        (of == store || (of == "both" && store != "volume")).then_some(reason)
    })
    .collect()
}

/// Reports whether `pattern`, which has at most one `*`, matches `case`.
fn covers(pattern: &str, case: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => case.starts_with(start) && case.ends_with(end),
        None => case == pattern,
    }
}

/// All cases of the suite but `open::interact_2gb`, which would send an object store 2 GiB.
const WITHOUT_LARGE_FILES: [&str; 21] = [
    "chmod::",
    "chown::",
    "ftruncate::",
    "link::",
    "mkdir::",
    "mkfifo::",
    "mknod::",
    "open::changed",
    "open::e",
    "open::fifo",
    "open::o",
    "open::p",
    "open::s",
    "open::u",
    "posix_fallocate::",
    "rename::",
    "rmdir::",
    "symlink::",
    "truncate::",
    "unlink::",
    "utimensat::",
];

/// Runs the cases of the suite whose names contain one of `patterns`, or all, in `dir`. Fails if the failed cases and
/// the documented reasons for `store` do not match.
fn run_suite(store: &str, dir: &Path, patterns: &[&str]) {
    let temp = tempfile::tempdir().unwrap();
    let config = temp.path().join("config.toml");
    std::fs::write(&config, CONFIG).unwrap();
    let open = |dir: &Path, mode| {
        std::fs::set_permissions(dir, PermissionsExt::from_mode(mode)).unwrap();
    };
    // Other users need access to the mount.
    open(dir.parent().unwrap(), 0o755);
    let tested = dir.join("tested");
    std::fs::create_dir(&tested).unwrap();
    open(&tested, 0o777);
    let suite = Command::new("timeout")
        .args(["900", "pjdfstest", "-c"])
        .arg(&config)
        .arg("-p")
        .arg(&tested)
        .args(patterns)
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&suite.stdout) + String::from_utf8_lossy(&suite.stderr);
    assert_ne!(suite.status.code(), Some(124), "timed out after: {report}");
    assert!(report.contains("Summary:"), "{report}");

    let mut seen = Vec::new();
    let mut unexplained = String::new();
    let mut lines = report.lines().peekable();
    while let Some(line) = lines.next() {
        let Some(case) = line.strip_suffix("FAILED").map(str::trim) else {
            continue;
        };
        let reason = REASONS
            .iter()
            .find(|(_, patterns)| patterns.iter().any(|pattern| covers(pattern, case)));
        match reason {
            Some((reason, _)) if documented(store).contains(reason) => seen.push(*reason),
            _ => {
                let why = lines.peek().copied().unwrap_or_default().trim();
                unexplained += &format!("\n{case}: {why}");
            }
        }
    }
    assert!(unexplained.is_empty(), "no reason covers:{unexplained}");
    // A reason that covers no failure has to be removed from the document.
    for reason in documented(store) {
        assert!(seen.contains(&reason), "nothing fails because of {reason}");
    }
}

/// Reports whether the suite can run. If not, prints the reason.
fn can_be_run() -> bool {
    fuse_is_usable() && !lacks(&[Need::Admin, Need::OtherUser, Need::Tool("pjdfstest")])
}

/// Mounts a store writable for all users.
fn mount(uri: &str, options: BTreeMap<String, String>) -> Option<Rig> {
    Rig::with(uri, options, |mount| {
        mount.read_only = false;
        mount.allow_other = true;
    })
}

#[test]
#[ignore = "long"]
fn local_directories_pass_pjdfstest_except_for_documented_reasons() {
    if !can_be_run() {
        return;
    }
    let (_store, uri) = local();
    let rig = mount(&uri, BTreeMap::new()).unwrap();
    run_suite("local", rig.dir(), &[]);
}

#[test]
#[ignore = "long"]
fn s3_passes_pjdfstest_except_for_documented_reasons() {
    if !can_be_run() {
        return;
    }
    let s3 = S3Server::start();
    let mut options = s3.options();
    options.insert("posix_attributes".into(), "full".into());
    let rig = mount("s3://data", options).unwrap();
    run_suite("S3", rig.dir(), &WITHOUT_LARGE_FILES);
}

#[test]
#[ignore = "long"]
fn volumes_pass_pjdfstest_on_each_store_and_database() {
    if !can_be_run() {
        return;
    }
    for volume in TestVolume::all() {
        let rig = mount(volume.volume.uri(), volume.options.clone()).unwrap();
        run_suite("volume", rig.dir(), &[]);
    }
}
