//! A group of coordinators, each a process of its own, which can be killed, replaced and restarted one by one.

use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow};

use super::{Binaries, ManagedProcess, READY};

/// Environment variable that makes a debug build of the coordinator behave like the next release, whose commands have a
/// newer format.
const NEXT_RELEASE: (&str, &str) = ("MILLPOND_TEST_NEXT_RELEASE", "1");

/// Address and directory of one coordinator.
#[derive(Debug, Clone)]
pub struct CoordinatorPlace {
    /// Address to listen at, also after a restart.
    pub listen: String,
    /// Address at which others reach the coordinator.
    pub addr: String,
    /// Network namespace to run in, or `None` for that of this process.
    pub namespace: Option<String>,
    /// Directory for the log and the state.
    pub data_dir: PathBuf,
}

impl CoordinatorPlace {
    /// Chooses `count` addresses on the loopback device, with data directories below `dir`.
    ///
    /// # Errors
    /// If the system does not tell the address of a listener.
    pub fn on_loopback(count: usize, dir: &Path) -> Result<Vec<Self>> {
        // The listeners stay open until all ports are chosen, so that no port is chosen twice.
        let mut listeners = Vec::new();
        while listeners.len() < count {
            // Below the range from which the system assigns ports, so that no other process gets the port during a
            // restart.
            let port = rand::random_range(20_000..32_000);
            listeners.extend(TcpListener::bind(("127.0.0.1", port)));
        }
        let place = |(index, listener): (usize, &TcpListener)| -> Result<Self> {
            let addr = listener.local_addr()?.to_string();
            Ok(Self {
                listen: addr.clone(),
                addr,
                namespace: None,
                data_dir: dir.join(format!("coordinator-{index}")),
            })
        };
        listeners.iter().enumerate().map(place).collect()
    }
}

/// A running group of coordinators. Its processes are killed when it is dropped.
#[derive(Debug)]
pub struct CoordinatorGroup {
    binaries: Binaries,
    dir: PathBuf,
    places: Vec<CoordinatorPlace>,
    running: Vec<Option<ManagedProcess>>,
}

impl CoordinatorGroup {
    /// Starts a group of one coordinator for each of `places`, with logs and the shared secret in `dir`. All
    /// coordinators serve when this returns.
    ///
    /// # Errors
    /// If a coordinator does not start. The error contains the end of its log.
    pub fn start(binaries: &Binaries, dir: &Path, places: Vec<CoordinatorPlace>) -> Result<Self> {
        let mut options = std::fs::OpenOptions::new();
        // Coordinators refuse a secret that other users can read.
        let secret = options.write(true).create_new(true).mode(0o600);
        let mut secret = secret.open(dir.join("group.secret"))?;
        std::io::Write::write_all(&mut secret, &[b's'; 64])?;
        let mut group = Self {
            binaries: binaries.clone(),
            dir: dir.to_owned(),
            running: places.iter().map(|_| None).collect(),
            places,
        };
        // In parallel, because no coordinator is ready at its first start before all run.
        let started: Vec<Result<ManagedProcess>> = std::thread::scope(|scope| {
            let group = &group;
            let start = |index| scope.spawn(move || group.spawn(index, None));
            let starting: Vec<_> = (0..group.places.len()).map(start).collect();
            let join = |thread: std::thread::ScopedJoinHandle<'_, Result<ManagedProcess>>| {
                let panicked = |_| Err(anyhow!("a coordinator was not started"));
                thread.join().unwrap_or_else(panicked)
            };
            starting.into_iter().map(join).collect()
        });
        for (slot, process) in group.running.iter_mut().zip(started) {
            *slot = Some(process?);
        }
        Ok(group)
    }

    /// Returns the addresses of all coordinators.
    pub fn addrs(&self) -> Vec<String> {
        self.places.iter().map(|place| place.addr.clone()).collect()
    }

    /// Returns the index of the coordinator at `addr`, or `None` if there is none.
    pub fn index_at(&self, addr: &str) -> Option<usize> {
        self.places.iter().position(|place| place.addr == addr)
    }

    /// Returns the process of coordinator `index`.
    ///
    /// # Errors
    /// If it was killed.
    pub fn process(&mut self, index: usize) -> Result<&mut ManagedProcess> {
        let process = self.running.get_mut(index).and_then(Option::as_mut);
        process.with_context(|| format!("coordinator {index} does not run"))
    }

    /// Kills coordinator `index` with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        // A process is killed when it is dropped.
        drop(self.running.get_mut(index).and_then(Option::take));
    }

    /// Restarts a coordinator that was killed.
    ///
    /// # Errors
    /// If it does not start. The error contains the end of its log.
    pub fn restart(&mut self, index: usize) -> Result<()> {
        self.running[index] = Some(self.spawn(index, None)?);
        Ok(())
    }

    /// Restarts a coordinator that was killed, as if it had been upgraded to the next release. Needs a debug build.
    ///
    /// # Errors
    /// If it does not start. The error contains the end of its log.
    pub fn restart_as_next_release(&mut self, index: usize) -> Result<()> {
        self.running[index] = Some(self.spawn(index, Some(NEXT_RELEASE))?);
        Ok(())
    }

    /// Starts the process of coordinator `index`, and waits until it serves. `variable` is an additional environment
    /// variable for it.
    fn spawn(&self, index: usize, variable: Option<(&str, &str)>) -> Result<ManagedProcess> {
        let place = &self.places[index];
        let mut command = self.binaries.command("coordinator");
        command.envs(variable);
        command
            .arg("--data-dir")
            .arg(&place.data_dir)
            .arg("--secret-file")
            .arg(self.dir.join("group.secret"))
            .args(["--listen", &place.listen, "--advertise", &place.addr])
            .args(["--peers", &self.addrs().join(",")])
            .args(["--admin", "none"]);
        if let Some(namespace) = &place.namespace {
            command = in_network_namespace(namespace, &command);
        }
        let name = format!("coordinator-{index}");
        let log = self.dir.join(format!("{name}.log"));
        ManagedProcess::start(&name, command, &log, READY)
    }
}

/// Returns `command`, changed to run in the network namespace `namespace`.
pub fn in_network_namespace(namespace: &str, command: &Command) -> Command {
    let mut inside = Command::new("ip");
    inside
        .args(["netns", "exec", namespace])
        .arg(command.get_program())
        .args(command.get_args())
        .envs(
            command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
    inside
}
