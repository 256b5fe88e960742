//! Tests of the `cache-node` program: its answers to bad input, and its behaviour while no coordinator answers.

use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use millpond_test_cluster::ManagedProcess;
use nix::sys::signal::Signal;
use tempfile::NamedTempFile;

/// An address at which no coordinator answers: TCP port 1 of the loopback interface.
const NOBODY: &str = "127.0.0.1:1";

/// Longest time for a line to appear in the log of a node.
const PATIENCE: Duration = Duration::from_secs(60);

/// A running node. It is killed when the test ends.
struct Node {
    process: ManagedProcess,
    _log: NamedTempFile,
}

impl Node {
    /// Starts a node with small tiers, without an admin endpoint, and with the arguments `more`.
    fn start(data_dir: &Path, more: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cache-node"));
        command
            .args(["--listen", "127.0.0.1:0", "--admin", "none"])
            .args(["--memory", "64MiB", "--disk-capacity", "64MiB"])
            .arg("--data-dir")
            .arg(data_dir)
            .args(more)
            .env_remove("MILLPOND_LOG");
        let log = NamedTempFile::new().unwrap();
        let process = ManagedProcess::spawn("node", command, log.path()).unwrap();
        Self { process, _log: log }
    }

    /// Waits until `count` lines of stderr contain `text`.
    fn wait_for(&mut self, text: &str, count: usize) {
        self.process.wait_for_log(text, count, PATIENCE).unwrap();
    }

    /// Waits for the end of the process. Returns its exit status and its stderr.
    fn end(mut self) -> (ExitStatus, String) {
        (
            self.process.wait_exit(PATIENCE).unwrap(),
            self.process.log(),
        )
    }
}

#[test]
fn an_unreachable_coordinator_is_tried_again_and_reported_once() {
    let dir = tempfile::tempdir().unwrap();
    let more = [
        "--join",
        NOBODY,
        "--log-level",
        "info,millpond_cache_node=debug",
    ];
    let mut node = Node::start(dir.path(), &more);
    node.wait_for("still no coordinator", 3);
    let log = node.process.log();
    assert_eq!(log.matches("cannot join yet").count(), 1, "{log}");
    assert!(log.contains(NOBODY), "{log}");
    node.process.signal(Signal::SIGTERM).unwrap();
    let (status, text) = node.end();
    assert_eq!(status.code(), Some(0), "{text}");
}

#[test]
fn a_second_node_with_the_same_data_directory_names_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = Node::start(dir.path(), &["--join", NOBODY]);
    first.wait_for("cannot join yet", 1);
    let pid = first.process.pid();
    let (status, text) = Node::start(dir.path(), &["--join", NOBODY]).end();
    assert_eq!(status.code(), Some(1), "{text}");
    let expected = format!("is in use by another cache-node (pid {pid})");
    assert!(text.contains(&expected), "{text}");
}

#[test]
fn an_error_names_the_taken_port() {
    let dir = tempfile::tempdir().unwrap();
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap().to_string();
    let join = ["--join", NOBODY, "--config"];
    let file = dir.path().join("node.toml");
    std::fs::write(&file, "weight = 100\n").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_cache-node"));
    command
        .args(join)
        .arg(&file)
        .args(["--listen", &addr, "--admin", "none"]);
    command
        .args(["--memory", "64MiB"])
        .arg("--data-dir")
        .arg(dir.path());
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains(&addr) && text.contains("--listen"), "{text}");
}

#[test]
fn an_error_names_the_directory_that_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, b"").unwrap();
    let below = file.join("blocks");
    let disk = ["--join", NOBODY, "--disk", below.to_str().unwrap()];
    let (status, text) = Node::start(&dir.path().join("data"), &disk).end();
    assert_eq!(status.code(), Some(1), "{text}");
    assert!(text.contains(below.to_str().unwrap()), "{text}");
}

#[test]
fn wrong_usage_exits_with_2_and_names_the_setting() {
    let dir = tempfile::tempdir().unwrap();
    let unknown = dir.path().join("wrong.toml");
    std::fs::write(&unknown, "memroy = \"1GiB\"\n").unwrap();
    let unknown = unknown.to_str().unwrap();
    for (args, says) in [
        (&["--weight", "5"][..], "--join"),
        (&["--join", NOBODY, "--weight", "0"], "weight"),
        (&["--join", "host:port"], "HOST:PORT"),
        (&["--join", NOBODY, "--config", unknown], "`memory`"),
        (&["--join", NOBODY, "--advertise", "nowhere"], "--advertise"),
    ] {
        let (status, text) = Node::start(dir.path(), args).end();
        assert_eq!(status.code(), Some(2), "{args:?}: {text}");
        assert!(text.contains(says), "{args:?}: {text}");
    }
}
