//! A group of coordinators, each a process of its own, which can be killed, replaced and restarted one by one.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, Result};

use crate::{Binaries, ManagedProcess, READY};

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
    pub fn on_loopback(count: usize, dir: &Path) -> Vec<Self> {
        let place = |(index, addr)| Self::at(addr, dir.join(format!("coordinator-{index}")));
        free_addrs(count)
            .into_iter()
            .enumerate()
            .map(place)
            .collect()
    }

    /// Returns a place in the network namespace of this process. Only a single coordinator may
    /// have the port 0.
    pub fn at(addr: String, data_dir: PathBuf) -> Self {
        Self {
            listen: addr.clone(),
            addr,
            namespace: None,
            data_dir,
        }
    }
}

/// Returns `count` free addresses on the loopback device. Their ports are below the range from which
/// the system assigns ports, so a process that is restarted finds its address free again.
pub fn free_addrs(count: usize) -> Vec<String> {
    // Counted for the whole program, so that two tests never get the same port.
    static NEXT: LazyLock<AtomicU32> = LazyLock::new(|| rand::random_range(0..12_000_u32).into());
    let next = || {
        format!(
            "127.0.0.1:{}",
            20_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 12_000
        )
    };
    let is_free = |addr: &String| TcpListener::bind(addr).is_ok();
    std::iter::repeat_with(next)
        .filter(is_free)
        .take(count)
        .collect()
}

/// A group of one or more coordinators. Its processes are killed when it is dropped.
#[derive(Debug)]
pub struct CoordinatorGroup {
    binaries: Binaries,
    dir: PathBuf,
    places: Vec<CoordinatorPlace>,
    flags: Vec<String>,
    /// The secret of the coordinators that start from now on. A single coordinator needs none.
    pub secret_file: Option<PathBuf>,
    pub(crate) running: BTreeMap<usize, ManagedProcess>,
}

impl CoordinatorGroup {
    /// Prepares one coordinator with `flags` for each of `places`, with logs and the shared secret
    /// in `dir`. None runs yet.
    ///
    /// # Errors
    /// If the secret cannot be written.
    pub fn new(
        binaries: &Binaries,
        dir: &Path,
        places: Vec<CoordinatorPlace>,
        flags: &[&str],
    ) -> Result<Self> {
        let mut group = Self {
            binaries: binaries.clone(),
            dir: dir.to_owned(),
            places,
            flags: flags.iter().map(ToString::to_string).collect(),
            secret_file: None,
            running: BTreeMap::new(),
        };
        if group.places.len() > 1 {
            group.change_secret("group.secret", &"s".repeat(64))?;
        }
        Ok(group)
    }

    /// Starts a group without admin endpoints. All coordinators serve when this returns.
    ///
    /// # Errors
    /// If a coordinator does not start. The error contains the end of its log.
    pub fn start(binaries: &Binaries, dir: &Path, places: Vec<CoordinatorPlace>) -> Result<Self> {
        let mut group = Self::new(binaries, dir, places, &["--admin", "none"])?;
        group.start_absent()?;
        Ok(group)
    }

    /// Writes `secret` to the new file `name`, and makes that the [`secret_file`](Self::secret_file).
    ///
    /// # Errors
    /// If the file exists or cannot be written.
    pub fn change_secret(&mut self, name: &str, secret: &str) -> Result<()> {
        let (path, mut options) = (self.dir.join(name), std::fs::OpenOptions::new());
        // Coordinators refuse a secret that other users can read.
        options.write(true).create_new(true).mode(0o600);
        options.open(&path)?.write_all(secret.as_bytes())?;
        self.secret_file = Some(path);
        Ok(())
    }

    /// Returns the addresses of all coordinators.
    pub fn addrs(&self) -> Vec<String> {
        self.places.iter().map(|place| place.addr.clone()).collect()
    }

    /// Returns the index of the coordinator at `addr`, or `None` if there is none.
    pub fn index_at(&self, addr: &str) -> Option<usize> {
        self.places.iter().position(|place| place.addr == addr)
    }

    /// Returns the data directory of coordinator `index`.
    pub fn data_dir(&self, index: usize) -> &Path {
        &self.places[index].data_dir
    }

    /// Returns the process of coordinator `index`.
    ///
    /// # Errors
    /// If it was killed.
    pub fn process(&mut self, index: usize) -> Result<&mut ManagedProcess> {
        let process = self.running.get_mut(&index);
        process.with_context(|| format!("coordinator {index} does not run"))
    }

    /// Kills coordinator `index` with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        // A process is killed when it is dropped.
        self.running.remove(&index);
    }

    /// Starts the coordinators that do not run, and waits until they serve.
    ///
    /// # Errors
    /// If one does not start. The error contains the end of its log.
    pub fn start_absent(&mut self) -> Result<()> {
        let is_absent = |index: &usize| !self.running.contains_key(index);
        let absent: Vec<_> = (0..self.places.len()).filter(is_absent).collect();
        // No coordinator is ready at its first start before all run.
        for &index in &absent {
            self.spawn(index, self.member_command(index))?;
        }
        absent
            .into_iter()
            .try_for_each(|index| self.wait_ready(index))
    }

    /// Restarts a coordinator that was killed.
    ///
    /// # Errors
    /// If it does not start. The error contains the end of its log.
    pub fn restart(&mut self, index: usize) -> Result<()> {
        self.spawn(index, self.member_command(index))?;
        self.wait_ready(index)
    }

    /// Restarts a coordinator that was killed, as if it had been upgraded to the next release. Needs a debug build.
    ///
    /// # Errors
    /// If it does not start. The error contains the end of its log.
    pub fn restart_as_next_release(&mut self, index: usize) -> Result<()> {
        let mut command = self.member_command(index);
        command.envs([NEXT_RELEASE]);
        self.spawn(index, command)?;
        self.wait_ready(index)
    }

    /// Returns the command for coordinator `index`, which does not name its peers.
    pub fn command(&self, index: usize) -> Command {
        let place = &self.places[index];
        let mut command = self.binaries.command("coordinator");
        command
            .arg("--data-dir")
            .arg(&place.data_dir)
            .args(["--listen", &place.listen])
            .args(&self.flags);
        if place.addr != place.listen {
            command.args(["--advertise", &place.addr]);
        }
        if let Some(secret) = &self.secret_file {
            command.arg("--secret-file").arg(secret);
        }
        match &place.namespace {
            Some(namespace) => in_network_namespace(namespace, &command),
            None => command,
        }
    }

    /// Returns the command for coordinator `index` as a member of the whole group.
    fn member_command(&self, index: usize) -> Command {
        let mut command = self.command(index);
        if self.places.len() > 1 {
            command.args(["--peers", &self.addrs().join(",")]);
        }
        command
    }

    /// Runs `command` as coordinator `index`, without waiting for it. The process has the name of
    /// its data directory.
    ///
    /// # Errors
    /// If the program cannot be run.
    pub fn spawn(&mut self, index: usize, command: Command) -> Result<&mut ManagedProcess> {
        self.kill(index);
        let name = self.places[index]
            .data_dir
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        let process = ManagedProcess::spawn(&name, command, &self.dir.join(format!("{name}.log")))?;
        Ok(self.running.entry(index).or_insert(process))
    }

    /// Waits until coordinator `index`, which was [spawned](Self::spawn), serves.
    ///
    /// # Errors
    /// If it ends first or takes too long. The error contains the end of its log.
    pub fn wait_ready(&mut self, index: usize) -> Result<()> {
        self.process(index)?.wait_ready(READY)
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
