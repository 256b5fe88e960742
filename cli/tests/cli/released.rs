//! Names that scripts and dashboards may use since the first release: all of them still work.
//!
//! The lists in `tests/released` have one name a line. They stay as they are. When a name changes, the old one becomes a
//! hidden alias.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use clap::Args as _;
use millpond_cache_node::NodeArgs;
use millpond_client::Unsent;
use millpond_coordinator::CoordinatorArgs;
use millpond_fuse::control::Config;
use millpond_net::metrics::{
    BlockClientMetrics, BlockRequestLabels, BlockServerMetrics, CallOutcome, Component,
    DataTransport, LocalFailure, RejectReason,
};
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use serde_json::Value;

use super::support::cluster::Cluster;
use super::support::mount_fixture::{MILLPOND, succeeds, wait_for};
use super::support::released_names::{has_field, unknown_arguments};

const NONE: [&str; 0] = [];

#[test]
fn released_commands_flags_and_variables_are_understood() {
    let node = clap::Command::new("cache-node").version("1");
    let coordinator = clap::Command::new("coordinator").version("1");
    for (mut program, released) in [
        (
            millpond::command_line(),
            include_str!("../released/millpond-arguments.txt"),
        ),
        (
            NodeArgs::augment_args(node),
            include_str!("../released/cache-node-arguments.txt"),
        ),
        (
            CoordinatorArgs::augment_args(coordinator),
            include_str!("../released/coordinator-arguments.txt"),
        ),
    ] {
        let name = program.get_name().to_owned();
        assert_eq!(unknown_arguments(&mut program, released), NONE, "{name}");
    }
}

#[test]
fn released_settings_are_read_from_files_and_variables() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    for (process, file) in [
        (&["mount", "/mnt"][..], "mount-settings.toml"),
        (&["dev-node"], "cache-node-settings.toml"),
        (&["dev-coordinator"], "coordinator-settings.toml"),
    ] {
        let print = || {
            let mut command = Command::new(MILLPOND);
            command.args(process).arg("--print-config").env_clear();
            command
        };
        let path = dir.join(file);
        let from_file = succeeds(&print().arg("--config").arg(&path).output().unwrap());
        let mut with_variables = print();
        for line in fs::read_to_string(&path).unwrap().lines() {
            let (key, value) = line.split_once(" = ").unwrap();
            assert!(from_file.contains(value), "{file}: {line}: {from_file}");
            let variable = format!("MILLPOND_{}", key.replace('.', "__").to_uppercase());
            with_variables.env(variable, value.trim_matches('"'));
        }
        let from_variables = succeeds(&with_variables.output().unwrap());
        assert_eq!(from_variables, from_file, "{file}");
    }
}

/// Checks the JSON fields of `millpond dev`.
pub(super) fn check_dev_report(report: &Value) {
    let is_of_dev = |line: &&str| line.starts_with("dev: ");
    let missing = missing_fields(&[("dev", report.clone())], is_of_dev);
    assert_eq!(missing, NONE, "{report}");
}

/// Checks all names that need running processes: JSON fields, metrics, and the files and attributes of a mount.
///
/// Tests that have a cluster with mounts call this, because it takes long to start one.
pub(super) fn check_cluster(cluster: &mut Cluster) {
    let (store, cache) = (cluster.path("store"), cluster.path("cache"));
    for name in ["early", "late"] {
        fs::write(store.join(name), vec![1; 100_000]).unwrap();
    }
    let flags = ["--cache-dir", cache.to_str().unwrap()];
    cluster.mount_with("released", &flags);
    let mount = cluster.path("released");
    // Before there is a node, so that the read falls back to the store.
    fs::read(mount.join("early")).unwrap();
    cluster.node("node", 0);
    succeeds(&cluster.command(&["mounts", "update", "/data", "--option", "cache_writes=true"]));
    wait_for("counters of the node, and a mount that knows it", || {
        let status = cluster.status().unwrap_or_default();
        let config = control_file(&mount, "config");
        status["nodes"][0]["stats"].is_object() && config["nodes"][0].is_object()
    });

    let outputs = json_outputs(cluster, &mount);
    let is_of_cluster = |line: &&str| !line.starts_with("dev: ");
    assert_eq!(missing_fields(&outputs, is_of_cluster), NONE);

    for name in include_str!("../released/mount-files.txt").lines() {
        assert!(mount.join(name).symlink_metadata().is_ok(), "{name}");
    }
    for name in include_str!("../released/mount-attributes.txt").lines() {
        let value = rustix::fs::getxattr(mount.join("late"), name, &mut vec![0; 64 << 10]);
        assert!(value.is_ok(), "{name}: {value:?}");
    }

    // The mount then counts errors of its disk.
    fs::rename(&cache, cluster.path("cache-aside")).unwrap();
    let mut missing = Vec::new();
    for round in 0..200 {
        // New files each time: others are in the kernel's page cache.
        let name = format!("new-{round}");
        fs::write(store.join(&name), vec![2; 100_000]).unwrap();
        fs::read(mount.join(&name)).unwrap();
        fs::write(mount.join(format!("written-{round}")), vec![3; 100_000]).unwrap();
        missing = missing_metrics(cluster);
        if missing.is_empty() {
            break;
        }
        std::thread::park_timeout(Duration::from_millis(50));
    }
    assert_eq!(missing, NONE);
}

/// Runs all commands that print JSON, except `dev`. Returns their outputs, and the files of `mount` that contain JSON.
fn json_outputs(cluster: &Cluster, mount: &Path) -> Vec<(&'static str, Value)> {
    let mut outputs = vec![
        (".millpond/config", control_file(mount, "config")),
        (".millpond/stats", control_file(mount, "stats")),
        ("stats", stats_while_reading(mount)),
    ];
    // No written data is left over here, so its fields come from the type that mounts print.
    let unsent = Unsent {
        path: "/a".to_owned(),
        kept: "/b".into(),
        why: "c".to_owned(),
        missing: Vec::new(),
    };
    let config = Config {
        unsent: vec![unsent],
        ..Config::default()
    };
    for command in [".millpond/config", "status DIR"] {
        outputs.push((command, serde_json::to_value(&config).unwrap()));
    }

    let (mount, store) = (mount.to_str().unwrap(), cluster.path("store"));
    let unfinished = ".millpond-unfinished-0123456789abcdef-f";
    fs::write(store.join(unfinished), "half").unwrap();
    fs::write(store.join("removed"), "").unwrap();
    let store = format!("file://{}", store.display());
    let mut locker = cluster.locker("one", "locked");
    assert_eq!(locker.ask("flock exclusive"), "ok");
    let mut run = |command: &'static str, args: &[&str]| {
        let words = command.split(' ').filter(|word| *word != "DIR");
        let words: Vec<&str> = words
            .chain(args.iter().copied())
            .chain(["--json"])
            .collect();
        let output = json_of(&words, &cluster.command(&words));
        outputs.push((command, output.clone()));
        output
    };
    let token = run("token create", &["--role", "client", "--uses", "2"]);
    let holder = format!("client-{}", token["id"].as_str().unwrap());
    succeeds(&cluster.command(&["cert", "revoke", &holder]));
    run("audit", &[]);
    run("cert ls", &[]);
    run("coordinators ls", &[]);
    run("fs prefetch", &["/data"]);
    run("fs du", &["/data"]);
    run("fs find", &["/data"]);
    run("fs ls", &["/data"]);
    run("fs refresh", &["/data"]);
    run("fs rm", &["/data/removed"]);
    run("fs stat", &["/data/late"]);
    run("gc", &[&store, "--older-than", "0s"]);
    run("info", &["/data/late"]);
    run("locks", &[]);
    run("mounts add", &["/more", &store]);
    run("node ls", &[]);
    run("ring show", &["/data/late"]);
    run("status", &[]);
    run("status DIR", &[mount]);

    // Names must be UTF-8, so one of these files is reported as a failure.
    let from = cluster.path("from");
    fs::create_dir(&from).unwrap();
    for name in [&b"good"[..], b"\xff"] {
        fs::write(from.join(std::ffi::OsStr::from_bytes(name)), "").unwrap();
    }
    let from = format!("file://{}", from.display());
    for (command, flags) in [
        ("fs cp", &["-r"][..]),
        ("fs get", &["-r"]),
        ("fs put", &["-r"]),
        ("fs sync", &[]),
        ("fs mv", &[]),
    ] {
        let to = cluster.path(&command.replace(' ', "-"));
        let to = format!("file://{}", to.display());
        run(command, &[flags, &[from.as_str(), to.as_str()]].concat());
    }
    outputs
}

/// Returns the output of `millpond stats` for a second in which the mount is read.
fn stats_while_reading(mount: &Path) -> Value {
    let args = ["stats", "--json", "--count", "1"];
    let mut stats = Command::new(MILLPOND)
        .args(args)
        .arg(mount)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    while stats.try_wait().unwrap().is_none() {
        let mut file = File::open(mount.join("early")).unwrap();
        // Otherwise the kernel answers from its page cache, and the mount counts nothing.
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        file.read_to_end(&mut Vec::new()).unwrap();
    }
    json_of(&args, &stats.wait_with_output().unwrap())
}

/// Returns the JSON that the command `args` printed. It may have failed otherwise.
fn json_of(args: &[&str], output: &Output) -> Value {
    let stderr = String::from_utf8_lossy(&output.stderr);
    let json = serde_json::from_slice(&output.stdout);
    json.unwrap_or_else(|error| panic!("{args:?}: {error}: {stderr}"))
}

/// Returns the content of a file in the directory `.millpond` of a mount.
fn control_file(mount: &Path, name: &str) -> Value {
    let text = fs::read(mount.join(".millpond").join(name)).unwrap();
    serde_json::from_slice(&text).unwrap()
}

/// Returns the released lines `COMMAND: FIELD` that `is_checked` selects and whose field is in no output of the command.
fn missing_fields(
    outputs: &[(&str, Value)],
    is_checked: impl Fn(&&'static str) -> bool,
) -> Vec<&'static str> {
    let is_missing = |line: &&str| {
        let (command, field) = line.split_once(": ").unwrap();
        let mut of_command = outputs.iter().filter(|(name, _)| *name == command);
        !of_command.any(|(_, output)| has_field(output, field))
    };
    let released = include_str!("../released/millpond-json.txt").lines();
    released.filter(is_checked).filter(is_missing).collect()
}

/// Returns the released metrics and labels that the processes of `cluster` do not serve.
fn missing_metrics(cluster: &Cluster) -> Vec<String> {
    let rare = rare_metrics();
    let processes = [
        (
            "coordinator-0",
            include_str!("../released/coordinator-metrics.txt"),
        ),
        ("node", include_str!("../released/cache-node-metrics.txt")),
        ("released", include_str!("../released/mount-metrics.txt")),
    ];
    let missing = processes.into_iter().flat_map(|(process, released)| {
        let text = cluster.metrics(process) + &rare;
        let missing = released.lines().filter(|line| !has_metric(&text, line));
        let missing = missing.map(|line| format!("{process}: {line}"));
        missing.collect::<Vec<_>>()
    });
    missing.collect()
}

/// Reports whether `text` has a sample of `released`: the name of a metric, or `NAME{LABEL}`.
fn has_metric(text: &str, released: &str) -> bool {
    let (name, label) = match released.trim_end_matches('}').split_once('{') {
        Some((name, label)) => (name, Some(format!("{label}=\""))),
        None => (released, None),
    };
    text.lines().any(|line| {
        let Some(rest) = line.strip_prefix(name) else {
            return false;
        };
        match &label {
            Some(label) => {
                let labels = rest.strip_prefix('{').unwrap_or_default();
                labels.split(',').any(|one| one.starts_with(label))
            }
            None => rest.starts_with(['{', ' ']),
        }
    })
}

/// Returns the metrics of connections with a sample for each label. Processes have some of them only after failures, or
/// with several nodes.
fn rare_metrics() -> String {
    let mut registry = Registry::default();
    let server = BlockServerMetrics::new(&mut registry);
    let reason = RejectReason::Busy;
    server.rejected.get_or_create(&[("reason", reason)]).inc();
    for component in [Component::Node, Component::Client] {
        let client = BlockClientMetrics::new(&mut registry, component);
        let (op, outcome) = ("read", CallOutcome::Ok);
        let transport = DataTransport::Quic;
        let reason = LocalFailure::Lost;
        client
            .requests
            .get_or_create(&BlockRequestLabels { op, outcome })
            .inc();
        client.connects.get_or_create(&[("outcome", outcome)]).inc();
        client
            .read_bytes
            .get_or_create(&[("transport", transport)])
            .inc();
        client
            .local_failures
            .get_or_create(&[("reason", reason)])
            .inc();
    }
    let mut text = String::new();
    encode(&mut text, &registry).unwrap();
    // Metrics without labels always exist, so the processes must have them.
    let with_labels = text.split_inclusive('\n').filter(|line| line.contains('{'));
    with_labels.collect()
}
