//! Examines the mounts of this host.
//!
//! A thread whose request a mount has taken but never answers cannot even be killed, and keeps its process from ending.
//! So each mount and its disks are examined by a child process, which is left behind if it hangs.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use futures::future::join_all;
use millpond_fuse::control::{Config, Stats};
use millpond_fuse::mountinfo;
use millpond_net::tls::TlsIdentity;
use millpond_process::UsageError;
use millpond_process::run::chain;
use millpond_proto::error::error_chain;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::time::timeout;

use crate::local_mount::{LocalMount, millpond_source};
use crate::output;

/// Time after which a mount or its disk counts as hanging.
const PATIENCE: Duration = Duration::from_secs(5);

/// Arguments of the child process.
#[derive(Debug, clap::Args)]
pub(crate) struct ExamineMountArgs {
    /// Mount point
    dir: PathBuf,
}

/// One mount of this host.
#[derive(Debug)]
pub(crate) struct MountFacts {
    pub(crate) dir: PathBuf,
    pub(crate) answer: MountAnswer,
    /// `None` if the mount did not answer, or one of its disks hangs.
    pub(super) files: Option<MountFiles>,
}

/// The answer of a mount to a read of its control files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum MountAnswer {
    Alive(Box<Config>, Box<Stats>),
    /// Its process has ended.
    Dead,
    /// It did not answer in time.
    Hanging,
    /// It belongs to another user.
    Denied,
    Failed(String),
}

/// The files of a mount on local disks.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct MountFiles {
    pub(super) cache: Option<Result<DiskSpace, String>>,
    pub(super) staging: Option<Result<DiskSpace, String>>,
    /// `None` for a mount without a cluster.
    pub(super) certificate: Option<Result<CertificateTimes, String>>,
}

/// The file system of a directory.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct DiskSpace {
    /// Bytes that can still be written.
    pub(super) free: u64,
    pub(super) is_read_only: bool,
}

/// The times of a certificate.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct CertificateTimes {
    pub(super) renewal: SystemTime,
    pub(super) end: SystemTime,
}

impl MountFacts {
    /// Returns the settings of a mount that answered.
    pub(crate) fn config(&self) -> Option<&Config> {
        match &self.answer {
            MountAnswer::Alive(config, ..) => Some(config),
            _ => None,
        }
    }

    /// Returns the state directory, if its disk has answered.
    pub(crate) fn state_dir(&self) -> Option<&Path> {
        let config = self.config().filter(|_| self.files.is_some())?;
        config.state_dir.as_deref().map(Path::new)
    }
}

/// Examines the mount that contains `path`, or all mounts.
///
/// # Errors
/// [`UsageError`] if `path` is on no mount of Millpond.
pub(super) async fn gather(path: Option<&Path>) -> anyhow::Result<Vec<MountFacts>> {
    let entries = mountinfo::mounts().context("cannot list the mounts of this host")?;
    let ours = entries
        .into_iter()
        .filter(|entry| millpond_source(entry).is_some());
    let mut dirs: Vec<PathBuf> = ours.map(|entry| entry.mount_point).collect();
    dirs.sort();
    dirs.dedup();
    if let Some(path) = path {
        dirs = vec![containing(&dirs, path).await?];
    }
    Ok(join_all(dirs.into_iter().map(examine)).await)
}

/// Returns the one of the sorted mount points `dirs` that contains `path`.
async fn containing(dirs: &[PathBuf], path: &Path) -> anyhow::Result<PathBuf> {
    let deepest = |path: &Path| dirs.iter().rfind(|dir| path.starts_with(dir)).cloned();
    // By the name first: resolving links sends requests to the mount.
    if let Some(dir) = deepest(&std::path::absolute(path)?) {
        return Ok(dir);
    }
    let resolved = timeout(PATIENCE, tokio::fs::canonicalize(path)).await;
    let found = resolved
        .ok()
        .and_then(Result::ok)
        .and_then(|path| deepest(&path));
    found.ok_or_else(|| {
        let path = path.display();
        UsageError(format!(
            "{path} is not on a Millpond mount of this host: name a mount point, or leave it out"
        ))
        .into()
    })
}

/// Has a child process examine the mount at `dir`.
async fn examine(dir: PathBuf) -> MountFacts {
    let mut printed = Vec::new();
    let ended = timeout(PATIENCE, read_child(&dir, &mut printed)).await;
    let mut lines = printed.split(|byte| *byte == b'\n');
    let answer = lines
        .next()
        .and_then(|line| serde_json::from_slice(line).ok());
    let answer = answer.unwrap_or_else(|| match ended {
        Err(_) => MountAnswer::Hanging,
        Ok(Err(error)) => MountAnswer::Failed(format!("cannot start a process: {error}")),
        Ok(Ok(())) => MountAnswer::Failed("the examining process gave no result".to_owned()),
    });
    let files = lines
        .next()
        .and_then(|line| serde_json::from_slice(line).ok());
    MountFacts { dir, answer, files }
}

/// Starts the child, and appends its output to `printed` as it comes.
async fn read_child(dir: &Path, printed: &mut Vec<u8>) -> io::Result<()> {
    let mut child = Command::new(std::env::current_exe()?)
        .arg("examine-mount")
        .arg(dir)
        // A child that is left behind must not hold the pipes of this command's caller open.
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut stdout) = child.stdout.take() {
        while stdout.read_buf(printed).await? > 0 {}
    }
    Ok(())
}

/// Runs the child: prints a line with the mount's answer, and then one about its files.
pub(crate) fn run_child(args: ExamineMountArgs) -> anyhow::Result<()> {
    let answer = ask(&LocalMount::at(args.dir)).unwrap_or_else(|error| {
        let cause = error.downcast_ref::<io::Error>();
        match cause.and_then(io::Error::raw_os_error) {
            Some(libc::ENOTCONN | libc::ECONNABORTED) => MountAnswer::Dead,
            Some(libc::EACCES) => MountAnswer::Denied,
            _ => MountAnswer::Failed(chain(&error)),
        }
    });
    output::line(serde_json::to_string(&answer)?)?;
    if let MountAnswer::Alive(config, ..) = answer {
        let state_dir = config.cluster.as_ref().and(config.state_dir.as_deref());
        let files = MountFiles {
            cache: config.cache_dir.as_deref().map(disk_space),
            staging: config.staging_dir.as_deref().map(disk_space),
            certificate: state_dir.map(certificate_times),
        };
        output::line(serde_json::to_string(&files)?)?;
    }
    Ok(())
}

/// Reads the control files of `mount`.
fn ask(mount: &LocalMount) -> anyhow::Result<MountAnswer> {
    // The kernel may still have the control files in its cache, but always passes this call on.
    rustix::fs::statvfs(mount.dir().join(millpond_fuse::control::DIRECTORY))
        .map_err(io::Error::from)?;
    let (config, stats) = (mount.config()?, mount.stats()?);
    Ok(MountAnswer::Alive(Box::new(config), Box::new(stats)))
}

/// Examines the file system of `dir`.
fn disk_space(dir: &str) -> Result<DiskSpace, String> {
    let found = rustix::fs::statvfs(dir).map_err(|error| error.to_string())?;
    Ok(DiskSpace {
        free: found.f_bavail.saturating_mul(found.f_frsize),
        is_read_only: found.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY),
    })
}

/// Reads the times of the certificate in the state directory `dir`.
fn certificate_times(dir: &str) -> Result<CertificateTimes, String> {
    let identity = TlsIdentity::load(Path::new(dir)).map_err(|error| error_chain(&error))?;
    let identity = identity.ok_or_else(|| format!("{dir} has none"))?;
    Ok(CertificateTimes {
        renewal: identity.renew_at().map_err(|error| error_chain(&error))?,
        end: identity.expires_at().map_err(|error| error_chain(&error))?,
    })
}
