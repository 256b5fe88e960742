//! Tests of the real binary: kills, restarts, and wrong input.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::common::{Client, PATIENCE, connect, join, mount, status, view_where};
use millpond_net::control::{ControlClient, ViewWatch, WatchConfig};
use millpond_proto::MemberState;
use millpond_proto::wire::pb::WatchRequest;
use millpond_test_cluster::{ManagedProcess, run_to_end};
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// A coordinator process, which is killed when this is dropped.
pub(crate) struct Process {
    pub(crate) running: ManagedProcess,
    pub(crate) listen: SocketAddr,
}

/// Returns the command that starts a coordinator on `dir`, at a free port.
fn command(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_coordinator"));
    command
        .arg("--data-dir")
        .arg(dir)
        .args(["--listen", "127.0.0.1:0"])
        .args(args)
        .env_remove("MILLPOND_LOG");
    command
}

impl Process {
    /// Starts a coordinator, and waits until it serves.
    pub(crate) fn start(dir: &Path, args: &[&str]) -> Self {
        let mut command = command(dir, args);
        if !args.contains(&"--admin") {
            command.args(["--admin", "none"]);
        }
        let log = dir.join("test.log");
        let running = ManagedProcess::start("coordinator", command, &log, PATIENCE).unwrap();
        let listen = running.ready_field("listen").parse().unwrap();
        Self { running, listen }
    }

    fn kill(mut self) {
        self.running.kill9();
    }
}

/// Runs a process that must end soon, and returns its exit code and output.
fn output(command: Command) -> (Option<i32>, String) {
    let output = run_to_end(command, PATIENCE).unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

/// Adds mounts until the coordinator is killed. Returns the acknowledged ones.
async fn add_until_killed(mut client: Client, round: u32) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for n in 0.. {
        let path = format!("/r{round}/m{n}");
        match client.add_mount(mount(&path, &[("n", "1")])).await {
            Ok(_) => acknowledged.push(path),
            Err(_) => break,
        }
    }
    acknowledged
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_changes_survive_kill_9_at_any_point() {
    let dir = tempfile::tempdir().unwrap();
    let seed = rand::random();
    eprintln!("seed {seed}");
    let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
    let mut acknowledged: BTreeSet<String> = BTreeSet::new();
    let mut cluster = None;
    for round in 0..8 {
        // Some processes are killed before they serve, the very first one among them.
        if round % 2 == 0 {
            let (early, log) = (
                command(dir.path(), &["--admin", "none"]),
                dir.path().join("test.log"),
            );
            let mut early = ManagedProcess::spawn("early", early, &log).unwrap();
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..150))).await;
            early.kill9();
        }
        let process = Process::start(dir.path(), &[]);
        let id = process.running.ready_field("cluster").to_owned();
        // The early process of round 0 may have been killed before the cluster had an id.
        assert_eq!(
            *cluster.get_or_insert_with(|| id.clone()),
            id,
            "the cluster has kept its id"
        );

        let mut client = connect(process.listen).await;
        let (view, _) = status(&mut client).await;
        let present: BTreeSet<_> = view.mounts.iter().map(|m| m.path.to_string()).collect();
        let lost: Vec<_> = acknowledged.difference(&present).collect();
        assert!(lost.is_empty(), "round {round}, seed {seed}: lost {lost:?}");
        let unasked = present.len() - acknowledged.len();
        assert!(
            unasked <= round as usize,
            "at most one unanswered change per kill"
        );
        let ids: BTreeSet<_> = view.mounts.iter().map(|m| m.id.0).collect();
        assert_eq!(ids.len(), present.len(), "mount ids are unique");

        // With a busy disk, the kill can come before any later change is acknowledged.
        let first = format!("/r{round}/first");
        client.add_mount(mount(&first, &[])).await.unwrap();
        acknowledged.insert(first);
        let adding = tokio_util::task::TaskTracker::new().spawn(add_until_killed(client, round));
        tokio::time::sleep(Duration::from_millis(rng.random_range(50..500))).await;
        assert!(!adding.is_finished(), "a change was refused");
        process.kill();
        let added = adding.await.unwrap();
        eprintln!("round {round}: {} acknowledged", added.len());
        acknowledged.extend(added);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_coordinator_with_the_same_data_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let first = Process::start(dir.path(), &[]);
    let pid = first.running.pid();
    let (code, text) = output(command(dir.path(), &["--admin", "none"]));
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("in use by another coordinator"), "{text}");
    assert!(text.contains(&format!("pid {pid}")), "{text}");
    assert!(text.contains(&dir.path().display().to_string()), "{text}");
    // The first process is not disturbed.
    status(&mut connect(first.listen).await).await;
}

#[test]
fn a_damaged_log_is_named_and_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("raft.redb");
    std::fs::write(&file, "this is no database").unwrap();
    let (code, text) = output(command(dir.path(), &["--admin", "none"]));
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains(file.to_str().unwrap()), "{text}");
    assert_eq!(
        std::fs::read_to_string(&file).unwrap(),
        "this is no database"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_taken_port_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = taken.local_addr().unwrap().to_string();
    for flag in ["--listen", "--admin"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_coordinator"));
        let other = if flag == "--listen" {
            "--admin"
        } else {
            "--listen"
        };
        command
            .args([flag, &addr, other, "127.0.0.1:0", "--data-dir"])
            .arg(dir.path());
        let (code, text) = output(command);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains(&addr) && text.contains(flag), "{text}");
    }
}

#[test]
fn wrong_configuration_is_named_and_exits_with_2() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("coordinator.toml");
    std::fs::write(&file, "heartbeat_intervall = \"2s\"\n").unwrap();
    let config = file.to_str().unwrap();
    let cases: [(&[&str], &[&str]); 6] = [
        (
            &["--config", config],
            &["heartbeat_intervall", "heartbeat_interval`", config],
        ),
        (&["--config", "/does/not/exist"], &["/does/not/exist"]),
        (&["--block-size", "3MiB"], &["3145728", "power of two"]),
        (&["--block-size", "4 elephants"], &["elephants"]),
        (&["--patience", "0"], &["--patience", "1..=8"]),
        (&["--death-timeout", "1s"], &["death_timeout", "heartbeat"]),
    ];
    for (args, expected) in cases {
        let (code, text) = output(command(&dir.path().join("data"), args));
        assert_eq!(code, Some(2), "{args:?}: {text}");
        for part in expected {
            assert!(text.contains(part), "{args:?}: {part:?} not in {text}");
        }
    }
}

#[test]
fn patience_and_the_time_to_forget_nodes_have_keys_that_flags_override() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("coordinator.toml");
    let printed = |keys: &str, flags: &[&str]| {
        std::fs::write(&file, keys).unwrap();
        let args = [
            &["--print-config", "--config", file.to_str().unwrap()],
            flags,
        ]
        .concat();
        output(command(&dir.path().join("data"), &args))
    };
    let (_, text) = printed("patience = 3\nforget_nodes_after = '2h'", &[]);
    assert!(
        text.contains("forget_nodes_after = \"2h\"\n") && text.contains("\npatience = 3\n"),
        "{text}"
    );
    let (_, text) = printed(&text, &["--patience=1"]);
    assert!(
        text.contains("forget_nodes_after = \"2h\"\n") && text.contains("\npatience = 1\n"),
        "{text}"
    );
    let (code, text) = printed("patience = 9", &[]);
    assert!(code == Some(2) && text.contains("from 1 to 8"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_block_size_is_fixed_by_the_first_start() {
    let dir = tempfile::tempdir().unwrap();
    let first = Process::start(dir.path(), &["--block-size", "1MiB"]);
    let (view, _) = status(&mut connect(first.listen).await).await;
    assert_eq!(view.block_size.bytes(), 1 << 20);
    first.kill();

    let (code, text) = output(command(
        dir.path(),
        &["--admin", "none", "--block-size", "4MiB"],
    ));
    assert_eq!(code, Some(2), "{text}");
    assert!(
        text.contains("1 MiB") && text.contains("fixed at bootstrap"),
        "{text}"
    );

    // It starts without the flag, and with the same size.
    Process::start(dir.path(), &[]).kill();
    Process::start(dir.path(), &["--block-size", "1MiB"]).kill();
}

/// Sends an HTTP request to the admin endpoint, and returns the whole answer.
async fn get(addr: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_and_health_are_served_until_sigterm_ends_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start(dir.path(), &["--admin", "127.0.0.1:0"]);
    let admin = process.running.ready_field("admin").to_owned();
    assert!(get(&admin, "/healthz").await.starts_with("HTTP/1.1 200"));
    assert!(get(&admin, "/readyz").await.starts_with("HTTP/1.1 200"));
    let mut client = connect(process.listen).await;
    client.add_mount(mount("/a", &[])).await.unwrap();
    let mut watch = client
        .watch(WatchRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert!(watch.message().await.unwrap().is_some());

    let deadline = Instant::now() + PATIENCE;
    loop {
        let metrics = get(&admin, "/metrics").await;
        let expected = [
            "millpond_coordinator_mounts 1",
            "millpond_coordinator_epoch 0",
            "millpond_coordinator_raft_leader 1",
            "millpond_coordinator_watchers 1",
            "millpond_coordinator_rpcs_total{rpc=\"add_mount\",outcome=\"ok\"} 1",
            "millpond_coordinator_members{state=\"dead\"} 0",
        ];
        let missing = expected.iter().find(|line| !metrics.contains(**line));
        let Some(line) = missing else { break };
        assert!(Instant::now() < deadline, "{line} not in {metrics}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    assert!(process.running.is_running());
    process.running.stop_if_running(PATIENCE).unwrap();
    assert!(!matches!(watch.message().await, Ok(Some(_))));
}

#[test]
fn the_printed_configuration_can_be_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let args = [
        "--print-config",
        "--heartbeat-interval",
        "250ms",
        "--open-join",
    ];
    let (code, printed) = output(command(dir.path(), &args));
    assert_eq!(code, Some(0), "{printed}");
    for line in [
        "heartbeat_interval = \"250ms\"",
        "open_join = true",
        "[log]",
    ] {
        assert!(printed.contains(line), "{line} not in {printed}");
    }
    let file = dir.path().join("c.toml");
    std::fs::write(&file, &printed).unwrap();
    let args = ["--print-config", "--config", file.to_str().unwrap()];
    let (code, again) = output(command(dir.path(), &args));
    assert_eq!((code, again), (Some(0), printed));
}

#[tokio::test]
async fn a_cluster_keeps_its_first_patience() {
    for (first, later) in [(3, 1), (1, 3)] {
        let dir = tempfile::tempdir().unwrap();
        Process::start(dir.path(), &[&format!("--patience={first}")]).kill();
        let process = Process::start(dir.path(), &[&format!("--patience={later}")]);
        let present = ControlClient::new(vec![process.listen.to_string()]).unwrap();
        let lease = present.open_locks(1, "test").await.unwrap();
        assert_eq!(lease, Duration::from_secs(30));
        let watch = ViewWatch::start(present, WatchConfig::default())
            .await
            .unwrap();
        let routing = watch.wait_for_view(PATIENCE).await.unwrap();
        assert_eq!(routing.view.cluster.timeouts().patience(), first);
    }
}

#[tokio::test]
async fn a_restart_without_patience_does_not_shorten_the_death_timeout() {
    let dir = tempfile::tempdir().unwrap();
    Process::start(dir.path(), &["--patience=8"]).kill();
    let flags = ["--heartbeat-interval=50ms", "--death-timeout=125ms"];
    let process = Process::start(dir.path(), &flags);
    let mut client = connect(process.listen).await;
    let joined = Instant::now();
    client.join(join(1, 1)).await.unwrap();
    view_where(&mut client, "the node dies of silence", |view| {
        view.members.iter().any(|it| it.state == MemberState::Dead)
    })
    .await;
    assert!(joined.elapsed() >= Duration::from_secs(1));
}
