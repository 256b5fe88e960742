//! The commands in README.md and `docs/` work as documented, on the hosts that their comments name.
//!
//! The tests read them from blocks marked `console`, where commands begin with `$`. Each host is a network namespace with
//! a root directory of its own, and stores are buckets of the S3 fixture. New commands and pages are included
//! automatically. Commands that cannot run belong in [`NOT_RUN`].

mod hub;

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use millpond_s3_fixture::S3Fixture;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_util::task::TaskTracker;

use crate::cli::support::host::{Host, wait_ready};
use crate::cli::support::mount_fixture::can_mount;
use crate::cli::support::network::Networks;

/// Beginnings of commands that are not run, with the reason.
const NOT_RUN: [(&str, &str); 14] = [
    ("aws ", "`.ci/clients` installs and runs it"),
    ("cargo ", "builds and tests this very workspace"),
    (".ci/", "tests this very workspace"),
    ("MILLPOND_BIN_DIR=", "tests this very workspace"),
    ("MILLPOND_TEST_", "runs tests of this workspace for long"),
    ("PROPTEST_CASES", "runs tests of this workspace for long"),
    (
        "python examples/",
        "needs PyTorch; test_training_page.py of `.ci/python` runs it",
    ),
    ("install target/", "each host has the programs already"),
    (
        "millpond-bench ",
        "measures for minutes; tests of their own run each subcommand",
    ),
    (
        "coordinator … ",
        "adds flags to a command that the reader has",
    ),
    (
        "millpond mount … ",
        "adds flags to a command that the reader has",
    ),
    ("systemctl ", "the hosts of a test have no systemd"),
    ("runuser ", "needs the user and settings of the package"),
    ("sysctl ", "changes this machine"),
];

/// Addresses in the documents, in the order of the hosts that they stand for. Buckets and paths keep their names,
/// because each host has them for itself.
const ADDRESSES: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];

/// Size of a disk in the example of a node's settings, which may exceed that of this machine, with its replacement.
const DISK: (&str, &str) = ("disk_capacity = \"20GiB\"", "disk_capacity = \"1GiB\"");

/// Texts in comments that name the hosts for a command, with the indexes of these hosts. All other commands run on the
/// first.
const PLACES: [(&str, &[usize]); 5] = [
    ("on 10.0.0.2", &[1]),
    ("on 10.0.0.3", &[2]),
    ("on each node", &[1, 2, 3]),
    ("on each GPU host", &[3]),
    ("on any other host", &[3]),
];

/// Beginnings of commands that run until they are interrupted.
const ENDLESS: [&str; 1] = ["millpond stats "];

/// Beginnings of commands that start a program which keeps running while others are used.
const DAEMONS: [&str; 4] = [
    "coordinator",
    "cache-node",
    "millpond mount ",
    "millpond gateway",
];

/// Script that creates the files and directories which the documents assume. Other software installs the directories for
/// completions.
const FILES: &str = r#"
mkdir -p /mnt/data /mnt/shared /mnt/nvme/train /srv/data/train train photos /etc/millpond
mkdir -p /usr/share/bash-completion/completions /usr/local/share/zsh/site-functions /usr/share/fish/vendor_completions.d
echo 127.0.0.1 coord >>/etc/hosts
for n in 3 7; do echo "$n" | tee /srv/data/train/000$n.jpg photos/$n.jpg train/$n.jpg >/mnt/nvme/train/$n.jpg; done
echo 0.tar >epoch-1.txt
mkdir -p samples/images/red samples/models samples/checkpoints/run-1
echo 0 | tee samples/images/red/000.jpg samples/models/base.safetensors >samples/checkpoints/run-1/epoch-0001.pt
printf '#!/bin/sh\ncat /mnt/data/train/* >/dev/null\n' >/usr/bin/run-an-epoch
chmod +x /usr/bin/run-an-epoch
"#;

/// The example of a node's settings, which a host has where the documents expect it.
const NODE_SETTINGS: &str = include_str!("../../../../deploy/cache-node.toml");

/// Objects that the documents assume, by bucket.
const OBJECTS: [(&str, &[&str]); 4] = [
    (
        "my-bucket",
        &[
            "datasets/a.tar",
            "datasets/train/0.tar",
            "datasets/labels.csv",
            "datasets/runs/7/model.pt",
        ],
    ),
    (
        "bucket",
        &[
            "prefix/file",
            "datasets/v2/file",
            "logs/2026-01/day.gz",
            "models/a.pt",
            "scratch/a",
            "imagenet/a",
        ],
    ),
    ("shared", &["file"]),
    ("archive", &["file"]),
];

/// A command and its position in the documents.
#[derive(Debug, Clone)]
struct Step {
    file: String,
    line: usize,
    heading: String,
    /// The command without its comment.
    command: String,
    comment: String,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.command)
    }
}

/// Reads the commands of README.md and of all pages below `docs/`, page by page, without those in [`NOT_RUN`].
fn documented() -> Vec<Step> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut found = steps(&root, "README.md".to_owned());
    for page in pages(&root, "docs") {
        found.extend(steps(&root, page));
    }
    found
}

/// Lists the pages at any depth in `dir`, sorted. All paths are relative to `root`.
fn pages(root: &Path, dir: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root.join(dir)).unwrap() {
        let entry = entry.unwrap();
        let path = format!("{dir}/{}", entry.file_name().to_str().unwrap());
        if entry.path().is_dir() {
            found.extend(pages(root, &path));
        } else if entry.path().extension().is_some_and(|end| end == "md") {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Reads the commands of the page `file` below `root`.
fn steps(root: &Path, file: String) -> Vec<Step> {
    let text = std::fs::read_to_string(root.join(&file)).unwrap();
    let (mut found, mut heading, mut fence) = (Vec::new(), String::new(), None);
    for (number, line) in (1..).zip(text.lines()) {
        if let Some(kind) = line.strip_prefix("```") {
            fence = fence.is_none().then_some(kind);
            continue;
        }
        if fence.is_none() && line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']).to_owned();
        }
        let Some(command) = line.strip_prefix("$ ").filter(|_| fence == Some("console")) else {
            continue;
        };
        let (command, comment) = command.split_once(" # ").unwrap_or((command, ""));
        if NOT_RUN.iter().any(|(begin, _)| command.starts_with(begin)) {
            continue;
        }
        found.push(Step {
            file: file.clone(),
            line: number,
            heading: heading.clone(),
            command: command.trim().to_owned(),
            comment: comment.to_owned(),
        });
    }
    found
}

/// Hosts, and a store that all of them can reach.
struct World {
    hosts: Vec<Host>,
    addrs: Vec<String>,
    /// Directory in which all commands run.
    home: TempDir,
    /// Commands that were started and need not be ready yet, with their logs.
    starting: Vec<(String, PathBuf)>,
    started: usize,
    failures: Vec<String>,
    networks: Networks,
    _store: S3Fixture,
    runtime: Runtime,
}

impl World {
    /// Starts `count` hosts. Returns `None` if this machine cannot.
    fn new(count: usize) -> Option<Self> {
        if !can_mount() {
            return None;
        }
        let networks = Networks::new(count)?;
        let runtime = Runtime::new().unwrap();
        let store = runtime.block_on(S3Fixture::start());
        for (bucket, keys) in OBJECTS {
            for key in keys {
                store.put(bucket, key, *key);
            }
        }
        let endpoint = reachable_url(&runtime, &networks, store.addr());

        let home = tempfile::tempdir().unwrap();
        let hosts = (0..count).map(|index| {
            let mut host = Host::start(&networks.namespace(index), home.path());
            host.set("AWS_ENDPOINT_URL", &endpoint);
            host.set("AWS_ACCESS_KEY_ID", store.access_key());
            host.set("AWS_SECRET_ACCESS_KEY", store.secret_key());
            host
        });
        Some(Self {
            hosts: hosts.collect(),
            addrs: (0..count).map(|index| networks.addr(index)).collect(),
            home,
            starting: Vec::new(),
            started: 0,
            failures: Vec::new(),
            networks,
            _store: store,
            runtime,
        })
    }

    /// Runs the commands in order, each on the hosts that its comment names.
    fn follow(&mut self, steps: &[Step]) {
        // Variables that a section sets. They apply to all hosts.
        let mut set = String::new();
        let mut last = None;
        for step in steps {
            if last.replace(&step.heading) != Some(&step.heading) {
                set.clear();
            }
            let mut command = step.command.clone();
            for (documented, addr) in ADDRESSES.iter().zip(&self.addrs) {
                command = command.replace(documented, addr);
            }
            let assigns = !command.contains(' ') && command.contains('=');
            if assigns || command.starts_with("export ") {
                set.push_str(&format!("{command}\n"));
                continue;
            }
            let place = PLACES.iter().find(|(text, _)| step.comment.contains(text));
            let hosts = place.map_or(&[0][..], |(_, hosts)| *hosts);
            let count = self.hosts.len();
            for &host in hosts.iter().filter(|host| **host < count) {
                self.run(host, step, &format!("{set}{command}"), &command);
            }
        }
        self.await_daemons();
    }

    fn run(&mut self, host: usize, step: &Step, script: &str, command: &str) {
        let program = without_variables(command);
        let keeps_running = DAEMONS.iter().any(|name| program.starts_with(name))
            && !program.contains("--print-config");
        if keeps_running {
            if program.starts_with("cache-node") {
                // Each command is an example of its own, and a host has one node.
                self.await_daemons();
                self.hosts[host]
                    .run("pkill -x cache-node; while pgrep -x cache-node; do sleep 0.1; done");
            }
            if let Some(dir) = program.strip_prefix("millpond mount ") {
                // The documents mount several things at one directory, each as an example of its own.
                let dir = dir.split(' ').find(|word| word.starts_with("/mnt"));
                self.hosts[host].run(&format!("millpond umount {}", dir.unwrap_or_default()));
                self.await_daemons();
            }
            self.started += 1;
            let log = self.home.path().join(format!("{}.log", self.started));
            self.hosts[host].spawn(script, &log);
            self.starting.push((step.to_string(), log));
            return;
        }
        self.await_daemons();
        if let Some(mount) = command.strip_prefix("millpond mounts add ") {
            let path = mount.split(' ').next().unwrap_or_default();
            self.hosts[host].run(&format!("millpond mounts rm {path}"));
        }
        let script = match ENDLESS.iter().any(|name| command.starts_with(name)) {
            true => script.replace(
                command,
                &format!("timeout --preserve-status -s INT 2 {command}"),
            ),
            false => script.to_owned(),
        };
        let output = self.hosts[host].run(&script);
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            self.failures
                .push(format!("{step}\n    {}: {error}", output.status));
        }
    }

    /// Waits until all started programs are ready.
    fn await_daemons(&mut self) {
        // The coordinators of a group wait for each other, so all are started before any has to be ready.
        for (step, log) in self.starting.drain(..) {
            if let Err(log) = wait_ready(&log) {
                self.failures
                    .push(format!("{step}\n    is not ready: {log}"));
            }
        }
    }

    /// Ends the test, which fails if a command failed.
    fn end(self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
    }
}

/// Returns `command` without the variables that it sets for its program.
fn without_variables(mut command: &str) -> &str {
    while let Some((word, rest)) = command.split_once(' ')
        && word.contains('=')
    {
        command = rest;
    }
    command
}

/// Returns a URL at which all hosts reach a fixture, which listens only at the loopback device.
fn reachable_url(runtime: &Runtime, networks: &Networks, fixture: SocketAddr) -> String {
    let listener = runtime.block_on(TcpListener::bind((networks.gateway(), 0)));
    let listener = listener.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    TaskTracker::new().spawn_on(forward(listener, fixture), runtime.handle());
    url
}

async fn forward(listener: TcpListener, to: SocketAddr) {
    let tasks = TaskTracker::new();
    while let Ok((mut from, _)) = listener.accept().await {
        tasks.spawn(async move {
            let mut to = TcpStream::connect(to).await?;
            tokio::io::copy_bidirectional(&mut from, &mut to).await
        });
    }
}

/// Headings of the sections that involve several hosts, except for the group of coordinators.
const SEVERAL_HOSTS: [&str; 3] = ["Several hosts", "Tokens", "Taking a node out"];

/// Heading of the section about a group of coordinators.
const GROUP: &str = "Several coordinators";

/// Pages that begin with nothing: their commands start the cluster that they use.
const FIRST_PAGES: [&str; 2] = ["README.md", "docs/start/quick-start.md"];

#[test]
fn a_new_user_gets_a_mount_and_then_a_cluster_on_one_host() {
    let Some(mut world) = World::new(1) else {
        return;
    };
    let mut first = documented();
    first.retain(|step| {
        FIRST_PAGES.contains(&step.file.as_str()) && !SEVERAL_HOSTS.contains(&step.heading.as_str())
    });
    world.follow(&first);
    world.end();
}

#[test]
fn tokens_lead_to_a_cluster_on_several_hosts() {
    let Some(mut world) = World::new(4) else {
        return;
    };
    let documented = documented();
    for heading in SEVERAL_HOSTS {
        let mut section = documented.clone();
        section.retain(|step| step.heading == heading);
        assert!(!section.is_empty(), "no page has a section {heading}");
        world.follow(&section);
    }
    // A GPU host needs neither an address nor a token, and its mount no token file at a restart.
    let coordinator = format!("{}:7000", world.addrs[0]);
    let mount =
        format!("millpond mount {coordinator}/ /mnt/data --token-file removed --background");
    for command in [
        "millpond du --cached /mnt/data/data",
        "millpond fs ls /data",
        "millpond umount /mnt/data",
        &mount,
        "millpond umount /mnt/data",
    ] {
        world.hosts[3].succeeds(command);
    }
    // Other users of the coordinator's host need a token, like other hosts, at each of its addresses.
    for addr in ["127.0.0.1:7000", &coordinator] {
        let create = format!("millpond token create --role node --coordinator {addr}");
        world.hosts[0].succeeds(&create);
        let refused = world.hosts[0].run(&format!("setpriv --reuid 65534 --clear-groups {create}"));
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && error.contains("root"),
            "{error}"
        );
    }
    world.end();
}

#[test]
fn three_coordinators_begin_a_group() {
    let Some(mut world) = World::new(3) else {
        return;
    };
    let mut group = documented();
    group.retain(|step| step.heading == GROUP);
    assert!(!group.is_empty(), "no page has a section {GROUP}");
    world.follow(&group);
    let all: Vec<_> = world.addrs.iter().map(|ip| format!("{ip}:7000")).collect();
    for host in &world.hosts {
        host.succeeds(&format!(
            "millpond token ls --coordinator {}",
            all.join(",")
        ));
    }
    world.end();
}

#[test]
fn the_commands_of_all_other_pages_work_on_a_running_cluster() {
    let Some(mut world) = World::new(1) else {
        return;
    };
    let host = &mut world.hosts[0];
    host.succeeds(FILES);
    let settings = NODE_SETTINGS.replace(DISK.0, DISK.1);
    host.succeeds(&format!(
        "cat >/etc/millpond/cache-node.toml <<'END'\n{settings}\nEND"
    ));
    let small = "--memory 128MiB --disk-capacity 1GiB";
    let node = format!("cache-node --join coord {small}");
    // A node learns with its heartbeat that it must check a store, which happens for each new mount.
    let coordinator = "coordinator --heartbeat-interval 100ms";
    for (name, daemon) in [("coordinator", coordinator), ("node", &node)] {
        let log = world.home.path().join(format!("{name}.daemon.log"));
        host.spawn(daemon, &log);
        wait_ready(&log).unwrap();
    }
    let mut rest = documented();
    rest.retain(|step| {
        !FIRST_PAGES.contains(&step.file.as_str())
            && !SEVERAL_HOSTS.contains(&step.heading.as_str())
            && step.heading != GROUP
            && step.file != hub::PAGE
    });
    for page in rest.chunk_by(|a, b| a.file == b.file) {
        // Each page assumes this mount, and may replace it.
        let host = &world.hosts[0];
        host.run("millpond umount /mnt/data; millpond mounts rm /data");
        host.succeeds("millpond mounts add /data s3://my-bucket/datasets");
        host.succeeds("millpond mount coord:7000/data /mnt/data --background");
        world.follow(page);
    }
    world.end();
}
