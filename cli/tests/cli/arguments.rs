//! The command line: help, completion and man pages, and errors. Wrong input ends with exit code 2, a failure with 1,
//! each with a message that says what to do.

use std::process::{Command, Output};

use super::support::mount_fixture::MILLPOND;

/// Runs `millpond` with `args`.
fn millpond(args: &[&str]) -> Output {
    Command::new(MILLPOND)
        .args(args)
        .env_remove("MILLPOND_COORDINATOR")
        .output()
        .unwrap()
}

/// Runs `millpond` with `args`, and checks its exit code and that its error message contains all `words`.
fn fails(args: &[&str], code: i32, words: &[&str]) {
    let output = millpond(args);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{args:?}: {stderr}");
    for word in words {
        assert!(stderr.contains(word), "{args:?} lacks {word:?}: {stderr}");
    }
    assert!(!stderr.contains("panicked"), "{args:?}: {stderr}");
}

#[test]
fn common_mistakes_get_their_remedy() {
    for (line, remedy) in [
        ("mount s3://b /tmp --region eu-west-1", "--option region="),
        ("mounts add /d s3://b --region=x", "--option region="),
        ("fs ls s3://b --endpoint-url x", "--option endpoint="),
        ("status --region x", "unexpected argument"),
        ("mount /tmp s3://b", "the source comes first"),
        ("mount /tmp coord:7000/data", "the source comes first"),
        ("mounts add s3://b /data", "mounts add /data s3://BUCKET"),
        ("mount add /data s3://b", "`millpond mounts add`"),
        ("mount add s3://b", "`millpond mounts add`"),
        ("mount list", "`millpond mounts ls`"),
        (
            "mount --coordinator c:1 add /d s3://b",
            "`millpond mounts add`",
        ),
        ("mount s3://b", "name a directory after the source"),
    ] {
        fails(&line.split(' ').collect::<Vec<_>>(), 2, &[remedy]);
    }
}

#[test]
fn missing_keys_are_said_once() {
    let home = tempfile::tempdir().unwrap();
    let output = Command::new(MILLPOND)
        .args(["fs", "ls", "s3://b", "--option=endpoint=http://127.0.0.1:9"])
        .env_clear()
        .env("HOME", home.path())
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
    assert_eq!(stderr.matches("default profile").count(), 1, "{stderr}");
    assert!(stderr.contains("give access_key_id"), "{stderr}");
}

#[test]
fn usage_errors_exit_with_2_and_name_what_is_wrong() {
    fails(&["frobnicate"], 2, &["frobnicate"]);
    fails(&["dev", "--nodes", "many"], 2, &["--nodes", "many"]);
    fails(&["dev", "--nodes", "0"], 2, &["--nodes", "64"]);
    fails(
        &["dev", "--block-size", "3MiB"],
        2,
        &["power of two", "4MiB"],
    );
    fails(
        &["dev", "--block-size", "4 elephants"],
        2,
        &["elephants", "64MiB"],
    );
    fails(&["dev", "--option", "a=b"], 2, &["--ufs"]);
    fails(&["dev", "--once", "--ufs", "foo://x"], 2, &["foo", "s3"]);
    fails(
        &["mounts", "add", "data", "file:///tmp"],
        2,
        &["start with /"],
    );
    fails(
        &["mounts", "add", "/data", "file:///tmp", "--option", "x"],
        2,
        &["key=value"],
    );
    fails(
        &[
            "mounts",
            "add",
            "/data",
            "file:///tmp",
            "--option",
            "endpiont=x",
        ],
        2,
        &["endpiont"],
    );
    fails(
        &[
            "mounts",
            "add",
            "/d",
            "file:///tmp",
            "--ufs-bandwidth",
            "fast",
        ],
        2,
        &["ufs_bandwidth", "fast", "85MB/s"],
    );
    fails(
        &["mounts", "add", "/d", "file:///tmp", "--ufs-requests", "0"],
        2,
        &["ufs_requests", "above zero"],
    );
    fails(
        &[
            "mount",
            "coord:7000/data",
            "/mnt",
            "--ufs-bandwidth",
            "1GB/s",
        ],
        2,
        &["--ufs-bandwidth", "millpond mounts"],
    );
    fails(&["mounts", "update", "/data"], 2, &["--option", "--unset"]);
    fails(
        &["mounts", "ls", "--coordinator", "nowhere"],
        2,
        &["nowhere", "HOST:PORT"],
    );
    fails(&["fs", "ls", "/a/../b"], 2, &[".."]);
    fails(&["fs", "find", "/", "--size", "+x"], 2, &["+x"]);
    fails(&["fs", "refresh", "/a/../b"], 2, &[".."]);
    fails(&["fs", "refresh"], 2, &["PATH", "Usage"]);
    fails(&["fs", "ls", "/", "--option", "a=b"], 2, &["--uri"]);
}

#[test]
fn a_gateway_refuses_wrong_settings_before_it_joins_the_cluster() {
    for (args, words) in [
        (["--bucket", "models"], ["models", "NAME=/PATH"]),
        (["--bucket", "m=/data"], ["m", "3 to 63"]),
        (["--listen", "here"], ["here", "HOST:PORT"]),
        (
            ["--listen", "0.0.0.0:9000"],
            ["--tls-certificate", "--insecure-plaintext"],
        ),
        (
            ["--keys", "/nonexistent-millpond"],
            ["/nonexistent-millpond", "No such file"],
        ),
        (["--tls-key", "k"], ["--tls-certificate", "each other"]),
        (["--memory-limit", "1MiB"], ["memory", "40MiB"]),
    ] {
        fails(&["gateway", args[0], args[1]], 2, &words);
    }
}

#[test]
fn failures_exit_with_1_and_name_the_address_or_path() {
    fails(
        &["status", "--coordinator", "127.0.0.1:1"],
        1,
        &["127.0.0.1:1"],
    );
    fails(
        &["coordinators", "rm", "7", "--coordinator", "127.0.0.1:1"],
        1,
        &["127.0.0.1:1"],
    );
    let missing = "file:///nonexistent-millpond";
    fails(
        &["mounts", "add", "/data", missing],
        1,
        &["/nonexistent-millpond"],
    );
    fails(
        &["fs", "ls", "/", "--uri", missing],
        1,
        &["/nonexistent-millpond"],
    );
    fails(
        &["dev", "--once", "--ufs", missing],
        1,
        &["/nonexistent-millpond"],
    );
}

#[test]
fn dev_checks_the_mount_point_before_any_work() {
    let full = tempfile::tempdir().unwrap();
    std::fs::write(full.path().join("file"), "x").unwrap();
    let full = full.path().to_str().unwrap();
    fails(&["dev", "--once", "--mount", full], 1, &["not empty", full]);
    let missing = "/nonexistent-millpond";
    fails(
        &["dev", "--once", "--mount", missing],
        1,
        &["mkdir", missing],
    );
}

#[test]
fn an_unknown_key_in_a_file_is_an_error_that_suggests_a_known_one() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    for (command, text, nearest) in [
        (
            "dev-coordinator",
            "heartbeat_intervall = \"1s\"",
            "heartbeat_interval",
        ),
        ("dev-node", "memroy = \"1GiB\"", "memory"),
    ] {
        std::fs::write(path, text).unwrap();
        fails(
            &[command, "--config", path],
            2,
            &[path, nearest, "did you mean"],
        );
    }
}

#[test]
fn an_invalid_value_is_an_error_that_names_its_key() {
    fails(
        &["dev-coordinator", "--block-size", "3MiB"],
        2,
        &["block_size", "power of two"],
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    std::fs::write(path, "memory = \"plenty\"").unwrap();
    fails(
        &["dev-node", "--join", "127.0.0.1:1", "--config", path],
        2,
        &["memory", "plenty"],
    );
}

#[test]
fn completion_scripts_and_man_pages_are_written() {
    let output = millpond(&["completion", "bash"]);
    assert!(output.status.success());
    assert!(
        String::from_utf8(output.stdout)
            .unwrap()
            .contains("prefetch")
    );
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("man1");
    let output = millpond(&["man", "--out", out.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
    assert!(out.join("millpond.1").is_file() && out.join("millpond-fs-cp.1").is_file());
}

#[test]
fn help_lists_commands_but_not_the_hidden_ones() {
    let output = millpond(&["--help"]);
    assert!(output.status.success());
    let help = String::from_utf8(output.stdout).unwrap();
    for command in ["dev", "mount", "umount", "mounts", "fs", "status", "ring"] {
        assert!(help.contains(command), "{help}");
    }
    assert!(!help.contains("dev-node"), "{help}");
    let dev = String::from_utf8(millpond(&["dev", "--help"]).stdout).unwrap();
    // Line breaks depend on the width of the terminal.
    let dev = dev.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        dev.contains("2000 files") && dev.contains("512 MiB"),
        "{dev}"
    );
}
