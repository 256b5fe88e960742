//! A coordinator and cache nodes, each as a process on this host.

use std::ffi::OsString;
use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::future::{join_all, try_join_all};
use millpond_process::config::ENV_PREFIX;
use millpond_process::{Size, ready, telemetry};
use millpond_proto::NodeId;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::args::DevArgs;
use crate::terminate::terminate;

/// Time that a process has to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Time that a process has to end after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A running cluster. Its processes end when this value is dropped, and when this process ends.
#[derive(Debug)]
pub(crate) struct DevCluster {
    coordinator: DevProcess,
    nodes: Vec<DevNode>,
}

/// A running cache node.
#[derive(Debug)]
struct DevNode {
    id: NodeId,
    process: DevProcess,
}

impl DevCluster {
    /// Starts all processes, and waits until they are ready. Their data and logs are below `root`.
    /// `disk` is the size of each node's disk cache.
    ///
    /// # Errors
    /// If a process ends or is not ready in time. The error contains the last lines of its log.
    pub(crate) async fn start(root: &Path, flags: &DevArgs, disk: Size) -> anyhow::Result<Self> {
        // The kernel chooses the ports, so that several clusters can run on one host. Each process reports its port
        // when it is ready.
        let loopback = "127.0.0.1:0";
        let dir = |name: &str| root.join(name).display().to_string();
        let block_size = Size(flags.block_size.bytes()).to_string();
        let data_dir = dir("coordinator");
        let args = [
            "dev-coordinator",
            "--data-dir",
            &data_dir,
            "--listen",
            loopback,
            "--admin",
            loopback,
            "--block-size",
            &block_size,
            "--heartbeat-interval",
            "500ms",
            "--death-timeout",
            "3s",
        ];
        let coordinator = DevProcess::start("coordinator", root, &args).await?;
        let join = coordinator.field("listen")?.to_owned();
        let (memory, disk) = (flags.node_memory.to_string(), disk.to_string());
        let nodes = (1..=flags.nodes).map(async |number| {
            let name = format!("node-{number}");
            let data_dir = dir(&name);
            let args = [
                "dev-node",
                "--join",
                &join,
                "--data-dir",
                &data_dir,
                "--listen",
                loopback,
                "--admin",
                loopback,
                "--memory",
                &memory,
                "--disk-capacity",
                &disk,
            ];
            let process = DevProcess::start(&name, root, &args).await?;
            let id = process.field("node")?.parse()?;
            anyhow::Ok(DevNode { id, process })
        });
        let nodes = try_join_all(nodes).await?;
        Ok(Self { coordinator, nodes })
    }

    /// Returns the coordinator's address as `host:port`.
    pub(crate) fn coordinator(&self) -> anyhow::Result<&str> {
        self.coordinator.field("listen")
    }

    /// Returns the IDs of all nodes that were started, dead ones included.
    pub(crate) fn node_ids(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|node| node.id)
    }

    /// Returns the names of all live processes with the addresses of their metrics.
    pub(crate) fn admins(&self) -> Vec<(String, String)> {
        let nodes = self.nodes.iter().map(|node| &node.process);
        std::iter::once(&self.coordinator)
            .chain(nodes)
            .filter(|process| process.is_alive())
            .filter_map(|process| {
                Some((
                    process.name.clone(),
                    process.field("admin").ok()?.to_owned(),
                ))
            })
            .collect()
    }

    /// Kills the node with SIGKILL, so that it cannot tell the cluster.
    pub(crate) async fn kill(&mut self, id: NodeId) -> anyhow::Result<()> {
        match self.nodes.iter_mut().find(|node| node.id == id) {
            Some(node) => Ok(node.process.child.kill().await?),
            None => bail!("{id} was not started here"),
        }
    }

    /// Ends all processes in order.
    pub(crate) async fn stop(self) {
        // Nodes first: they report their departure to the coordinator.
        join_all(self.nodes.into_iter().map(|node| node.process.stop())).await;
        self.coordinator.stop().await;
    }
}

/// A child process that runs this executable.
#[derive(Debug)]
struct DevProcess {
    name: String,
    child: Child,
    ready: String,
    // Held open, because a write into a closed pipe would end the process.
    _stdout: Lines<BufReader<ChildStdout>>,
}

impl DevProcess {
    /// Starts the process `name`, and waits until it is ready.
    ///
    /// Must be called on the main thread.
    // The child asks the kernel to kill it when its parent ends. For the kernel, the parent is the thread that started
    // it.
    async fn start(name: &str, root: &Path, args: &[&str]) -> anyhow::Result<Self> {
        let log = root.join(format!("{name}.log"));
        let cannot = || format!("cannot start {name}");
        let mut child = Self::command(args, &log)
            .and_then(|mut command| Ok(command.spawn()?))
            .with_context(cannot)?;
        let stdout = child.stdout.take().with_context(cannot)?;
        let mut lines = BufReader::new(stdout).lines();
        let ready = match timeout(START_TIMEOUT, lines.next_line()).await {
            Ok(Ok(Some(line))) => line,
            Ok(_) => {
                let ended = timeout(STOP_TIMEOUT, child.wait()).await;
                let how = match ended {
                    Ok(Ok(status)) => format!("it ended with {status}"),
                    _ => "it closed its output".to_owned(),
                };
                bail!("{name} did not start: {how}\n{}", last_lines(&log));
            }
            Err(_) => bail!(
                "{name} was not ready within {START_TIMEOUT:?}\n{}",
                last_lines(&log)
            ),
        };
        Ok(Self {
            name: name.to_owned(),
            child,
            ready,
            _stdout: lines,
        })
    }

    /// Returns the command that starts a child with the arguments `args` and writes its log to `log`.
    fn command(args: &[&str], log: &Path) -> anyhow::Result<Command> {
        let exe = std::env::current_exe().context("cannot find this executable")?;
        let mut command = Command::new(exe);
        command
            .args(args)
            // `kill_on_drop` has no effect if this process is killed. With --parent, the kernel ends the child then,
            // too.
            .args(["--parent", &std::process::id().to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(log)?)
            // Ctrl-C at the terminal must only reach this process, which then ends the others in order.
            .process_group(0)
            .kill_on_drop(true);
        if let Some(url) = telemetry::endpoint() {
            command.args(["--otlp-endpoint", &url]);
        }
        for name in own_variables() {
            command.env_remove(name);
        }
        Ok(command)
    }

    /// Returns the value of `key` in the line with which the process reported that it is ready.
    fn field(&self, key: &str) -> anyhow::Result<&str> {
        let missing = || format!("{} did not say its {key}: {:?}", self.name, self.ready);
        ready::field(&self.ready, key).with_context(missing)
    }

    /// Reports whether the process has not been seen to end.
    fn is_alive(&self) -> bool {
        self.child.id().is_some()
    }

    /// Ends the process by SIGTERM, or by SIGKILL if it takes too long.
    async fn stop(mut self) {
        terminate(&self.child);
        if timeout(STOP_TIMEOUT, self.child.wait()).await.is_err() {
            tracing::warn!(process = self.name, "did not end in time, killing it");
            let _ = self.child.kill().await;
        }
    }
}

/// Returns the names of environment variables with settings for this process, which its children must not inherit.
// Only the log level is meant for all processes.
fn own_variables() -> impl Iterator<Item = OsString> {
    std::env::vars_os().map(|(name, _)| name).filter(|name| {
        let name = name.to_string_lossy();
        name.starts_with(ENV_PREFIX) && name != "MILLPOND_LOG"
    })
}

/// Returns the last 15 lines of a log.
fn last_lines(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}
