//! Two hosts: network namespaces without a name, which end with their last process. Nothing else can reach them.

use std::fs::File;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CloneFlags, setns, unshare};

use super::slow_link;
use crate::cluster::run_to_end;

/// The address of the host that has the data.
pub(super) const SERVER: &str = "10.77.0.1";
const READER: &str = "10.77.0.2";

/// The network namespace of the calling thread.
const OWN: &str = "/proc/thread-self/ns/net";

/// The host that has the data, and the one that reads them.
#[derive(Debug)]
pub(super) struct TwoHosts {
    pub(super) server: Host,
    pub(super) reader: Host,
}

/// A network namespace.
#[derive(Debug)]
pub struct Host(File);

impl TwoHosts {
    /// Creates the hosts, with a link of `mtu` between them.
    pub(super) fn new(mtu: u32) -> Result<Self> {
        let (server, reader) = (Host::new()?, Host::new()?);
        let other = format!("/proc/{}/fd/{}", std::process::id(), reader.0.as_raw_fd());
        server.ip(&format!(
            "link add eth0 mtu {mtu} type veth peer name eth0 mtu {mtu} netns {other}"
        ))?;
        Self::bring_up(server, reader)
    }

    /// Creates the hosts, with a [link that has a rate and a delay](slow_link) between them.
    pub(super) fn far_apart(flow_rate: f64) -> Result<Self> {
        let server = Host::new()?;
        let reader = Host::new()?;
        let one = server.enter(slow_link::open_device)?;
        let other = reader.enter(slow_link::open_device)?;
        let hosts = Self::bring_up(server, reader)?;
        slow_link::forward(Arc::clone(&one), Arc::clone(&other), flow_rate);
        slow_link::forward(other, one, flow_rate);
        Ok(hosts)
    }

    fn bring_up(server: Host, reader: Host) -> Result<Self> {
        for (host, address) in [(&server, SERVER), (&reader, READER)] {
            host.ip(&format!("address add {address}/24 dev eth0"))?;
            host.ip("link set eth0 up")?;
            host.ip("link set lo up")?;
        }
        Ok(Self { server, reader })
    }
}

impl Drop for TwoHosts {
    fn drop(&mut self) {
        // This ends the threads of a slow link. A veth pair is gone after the first call.
        for host in [&self.server, &self.reader] {
            let _ = host.ip("link delete eth0");
        }
    }
}

impl Host {
    /// Creates a host whose processes reach each other with packets of 1,500 bytes, as over ordinary Ethernet.
    ///
    /// # Errors
    /// If this process is not root, or `ip` is missing.
    pub fn with_small_packets() -> Result<Self> {
        let host = Self::new()?;
        host.ip("link set lo mtu 1500 up")?;
        Ok(host)
    }

    fn new() -> Result<Self> {
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET).context("network namespaces need root")?;
            Ok(Self(File::open(OWN)?))
        };
        let created = std::thread::spawn(create).join();
        created.ok().context("a thread panicked")?
    }

    /// Calls `work` on this host. The sockets that it opens and the processes that it starts stay there.
    ///
    /// # Errors
    /// Fails if `work` does, or if the thread cannot change its network.
    pub fn enter<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let home = File::open(OWN)?;
        setns(self.0.as_fd(), CloneFlags::CLONE_NEWNET)?;
        let result = work();
        setns(home.as_fd(), CloneFlags::CLONE_NEWNET)?;
        result
    }

    /// Runs `command` on this host to its end, and fails if it does.
    pub(super) fn run(&self, command: Command) -> Result<()> {
        let program = command.get_program().display().to_string();
        let output = self.enter(|| run_to_end(command, Duration::from_secs(300)));
        let output = output.with_context(|| format!("cannot run {program}"))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{program}: {}", stderr.trim());
        Ok(())
    }

    fn ip(&self, args: &str) -> Result<()> {
        let mut command = Command::new("ip");
        command.args(args.split(' '));
        self.run(command)
    }
}
