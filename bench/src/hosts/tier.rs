//! A coordinator and a node that has all data on one host, and mounts on the other.

use std::path::{Path, PathBuf};

use anyhow::Result;
use millpond_process::Size;

use super::network::{SERVER, TwoHosts};
use crate::cluster::UfsUsage;
use crate::process_cluster::{Binaries, ManagedProcess, MountProcess, READY};
use crate::read::dataset::SeededFiles;

/// Name of the data in the root of the namespace.
const DATA: &str = "data";

/// The running cluster.
#[derive(Debug)]
pub(super) struct WarmNode<'a> {
    hosts: &'a TwoHosts,
    dir: &'a Path,
    binaries: Binaries,
    /// Memory of the node and of each mount: a quarter of the data.
    memory: String,
    _processes: [ManagedProcess; 2],
}

impl<'a> WarmNode<'a> {
    /// Starts the cluster with its files in `dir`, and loads `data` into the node.
    pub(super) fn start(hosts: &'a TwoHosts, dir: &'a Path, data: &SeededFiles) -> Result<Self> {
        let binaries = Binaries::here()?;
        let bytes: u64 = data.files().iter().map(|file| file.size).sum();
        let memory = Size((bytes / 4).max(64 << 20)).to_string();
        let start = |program: &str, flags: String| {
            let mut command = binaries.command(program);
            command.args(flags.split(' ')).args(["--admin", "none"]);
            command.arg("--data-dir").arg(dir.join(program));
            let log = dir.join(format!("{program}.log"));
            (hosts.server).enter(|| ManagedProcess::start(program, command, &log, READY))
        };
        let coordinator = start("coordinator", "--listen 0.0.0.0:7000 --open-join".into())?;
        // It permits reads without encryption, and encrypts all others.
        let node = format!(
            "--join {SERVER}:7000 --listen {SERVER}:7100 --memory {memory} --disk-capacity {} --local-socket off \
             --encryption off",
            Size(4 * bytes)
        );
        let node = start("cache-node", node)?;
        let (path, uri) = (
            format!("/{DATA}"),
            format!("file://{}", data.dir().display()),
        );
        for args in [
            &["mounts", "add", &path, &uri][..],
            &["load", &path, "--wait"],
        ] {
            let mut command = binaries.command("millpond");
            command.args(args).args(["--coordinator", "127.0.0.1:7000"]);
            hosts.server.run(command)?;
        }
        // Writing the node's files back would count as CPU time of the first readers.
        rustix::fs::sync();
        Ok(Self {
            hosts,
            dir,
            binaries,
            memory,
            _processes: [node, coordinator],
        })
    }

    /// Mounts the cluster on the reading host as `name`, with `flags`.
    pub(super) fn mount(&self, name: &str, flags: &[&str]) -> Result<MountProcess> {
        let flags = [&["--memory-limit", &self.memory], flags].concat();
        let coordinator = format!("{SERVER}:7000");
        self.hosts.reader.enter(|| {
            MountProcess::of_cluster_writable(&self.binaries, &coordinator, self.dir, name, &flags)
        })
    }

    /// Returns the directory of the data on `mount`.
    pub(super) fn files_in(mount: &MountProcess) -> PathBuf {
        mount.path().join(DATA)
    }

    /// Returns the bytes that `mount` has read from the store instead of the node.
    pub(super) fn store_bytes(&self, mount: &MountProcess) -> Result<u64> {
        (self.hosts.reader).enter(|| Ok(UfsUsage::of_mounts(&[mount])?.bytes))
    }
}
