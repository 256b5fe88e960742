//! Mounts by Millpond, each with a process of its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

use crate::{
    Binaries, ManagedProcess, READY, STOPS_WITHIN, ScrapedMetrics, is_mounted, unmount_lazily,
};

/// The flag of `millpond mount` for a mount that refuses writes.
pub const READ_ONLY: &str = "--read-only";

/// Returns the flags `--option=KEY=VALUE` that give `options` to `millpond mount` or `millpond mounts add`.
pub fn option_flags(options: &BTreeMap<String, String>) -> Vec<String> {
    let flag = |(key, value)| format!("--option={key}={value}");
    options.iter().map(flag).collect()
}

/// A mount of the namespace or of one UFS, and its process. Killed and unmounted when dropped.
#[derive(Debug)]
pub struct MountProcess {
    pub(crate) process: ManagedProcess,
    dir: PathBuf,
}

impl MountProcess {
    /// Starts a process that mounts the UFS `uri` read-only at `dir`, without a cluster. Creates `dir` if it does not
    /// exist.
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn standalone(
        binaries: &Binaries,
        uri: &str,
        dir: &Path,
        log: &Path,
        flags: &[&str],
    ) -> Result<Self> {
        let flags = [&[READ_ONLY], flags].concat();
        Self::standalone_writable(binaries, uri, dir, log, &flags)
    }

    /// Does the same as [`standalone`](Self::standalone), but for reading and writing.
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn standalone_writable(
        binaries: &Binaries,
        uri: &str,
        dir: &Path,
        log: &Path,
        flags: &[&str],
    ) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut command = binaries.command("millpond");
        command
            .args(["mount", uri])
            .arg(dir)
            .args(["--admin", "127.0.0.1:0"])
            .args(flags);
        let process = ManagedProcess::start("standalone mount", command, log, READY)?;
        Ok(Self {
            process,
            dir: dir.to_owned(),
        })
    }

    /// Starts a process that mounts the namespace of the cluster at `coordinator` read-only, at the new directory
    /// `name` in `parent`.
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn of_cluster(
        binaries: &Binaries,
        coordinator: &str,
        parent: &Path,
        name: &str,
        flags: &[&str],
    ) -> Result<Self> {
        let flags = [&[READ_ONLY], flags].concat();
        Self::of_cluster_writable(binaries, coordinator, parent, name, &flags)
    }

    /// Does the same as [`of_cluster`](Self::of_cluster), but for reading and writing.
    ///
    /// # Errors
    /// If the mount does not start.
    pub fn of_cluster_writable(
        binaries: &Binaries,
        coordinator: &str,
        parent: &Path,
        name: &str,
        flags: &[&str],
    ) -> Result<Self> {
        let mut mount = binaries.command("millpond");
        mount.args(["mount", "--coordinator", coordinator]);
        Self::start(name, mount, parent, flags)
    }

    /// Starts `mount`, a command `millpond mount` with its source, for the directory `name` in
    /// `parent`. Its state and its log lie beside that.
    pub(crate) fn start(
        name: &str,
        mut mount: Command,
        parent: &Path,
        flags: &[&str],
    ) -> Result<Self> {
        let dir = parent.join(name);
        std::fs::create_dir_all(&dir)?;
        mount
            .arg(&dir)
            .arg("--state-dir")
            .arg(parent.join(format!("{name}.state")))
            .args(["--admin", "127.0.0.1:0"])
            .args(flags);
        let log = parent.join(format!("{name}.log"));
        let process = ManagedProcess::start(name, mount, &log, READY)?;
        Ok(Self { process, dir })
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Returns `HOST:PORT` of the mount's metrics.
    pub fn admin(&self) -> &str {
        self.process.ready_field("admin")
    }

    /// Returns the id of the mount's process.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns the current metrics of the mount.
    ///
    /// # Errors
    /// If the process does not answer.
    pub fn metrics(&self) -> Result<ScrapedMetrics> {
        ScrapedMetrics::scrape(self.admin())
    }

    /// Returns the process of the mount.
    pub fn process(&mut self) -> &mut ManagedProcess {
        &mut self.process
    }

    /// Checks that nothing is mounted at [`path`](Self::path) any more. If the process still runs, first ends it with
    /// SIGTERM and waits for it.
    ///
    /// # Errors
    /// If the process does not end in time or with exit code 0, or left its mount behind.
    pub fn stop(&mut self) -> Result<()> {
        self.process.stop_if_running(STOPS_WITHIN)?;
        if is_mounted(&self.dir) {
            bail!("{} is still mounted", self.dir.display());
        }
        Ok(())
    }
}

impl Drop for MountProcess {
    fn drop(&mut self) {
        self.process.kill9();
        // A killed process leaves its mount behind, and every access to it fails.
        unmount_lazily(&self.dir);
    }
}
