//! A FUSE file system without any work to do. Its files lie ready in memory and are served by a separate process with
//! the settings of a Millpond mount. No mount can be faster.

mod filesystem;
mod passthrough;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use fuser::{Filesystem, Session};
use millpond_fuse::unmount::{Force, unmount};
use millpond_fuse::{MountOptions, mountinfo, preflight, session};
use millpond_process::announce_ready;
use serde::{Deserialize, Serialize};

use super::child::{self, ChildRole, LimitChild};
use crate::cluster::unmount_lazily;
use crate::workload::content::SeededContent;

use filesystem::NullFs;
use passthrough::PassthroughFs;

/// Maximum period of the files' content in bytes. The serving process needs as much memory.
pub const MAX_PERIOD: u64 = 256 << 20;

/// Settings of the null file system. By default they equal those of a Millpond mount.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NullFuseSettings {
    /// Number of files, named `0`, `1` and so on. All have the same size and content.
    pub files: u64,
    /// Seed of the content.
    pub seed: u64,
    /// Number of serving threads, or `None` for the default of a mount.
    pub threads: Option<usize>,
    /// Time for which the kernel trusts attributes, or `None` for the default of a mount.
    pub metadata_ttl: Option<Duration>,
    /// Readahead of the kernel in KiB, or `None` for the default of a mount.
    pub read_ahead_kb: Option<u32>,
    /// `true` to bypass the page cache (`FOPEN_DIRECT_IO`), which a mount does not do.
    pub direct_io: bool,
}

impl Default for NullFuseSettings {
    fn default() -> Self {
        Self {
            files: 1,
            seed: 1,
            threads: None,
            metadata_ttl: None,
            read_ahead_kb: None,
            direct_io: false,
        }
    }
}

impl NullFuseSettings {
    /// Returns the options of a Millpond mount, changed by these settings.
    fn mount_options(&self) -> MountOptions {
        // Taken from the product instead of copied: a copy would differ from it some day and
        // flatter the figures.
        let usual = MountOptions::default();
        MountOptions {
            threads: self.threads.unwrap_or(usual.threads),
            read_ahead_kb: self.read_ahead_kb.unwrap_or(usual.read_ahead_kb),
            fs_name: "limit".to_owned(),
            ..usual
        }
    }
}

/// A mounted null file system. It is unmounted, and its process ended, when this is dropped or this process dies.
#[derive(Debug)]
pub struct NullFuse {
    // Order matters: the child ends before the mount point is checked.
    child: Option<LimitChild>,
    dir: PathBuf,
    content: SeededContent,
    size: u64,
}

impl NullFuse {
    /// Starts a child process that mounts files of `size` bytes at `dir`, and waits until they are there. `dir` must be
    /// empty, and is created if it does not exist.
    ///
    /// # Errors
    /// If this process may not mount, or the mount fails.
    pub fn start(dir: &Path, size: u64, settings: &NullFuseSettings) -> Result<Self> {
        let period = size.clamp(1, MAX_PERIOD);
        let serving = FuseChildConfig {
            dir: child::path_text(dir)?,
            size,
            settings: settings.clone(),
            source: NullFileSource::Memory { period },
        };
        let child = mount(dir, serving)?;
        Ok(Self {
            child: Some(child),
            dir: dir.to_owned(),
            content: SeededContent::new(settings.seed, period),
            size,
        })
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of file `index`.
    pub fn file(&self, index: u64) -> PathBuf {
        self.dir.join(index.to_string())
    }

    /// Returns the size of each file in bytes.
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Returns the content of each file.
    pub const fn content(&self) -> SeededContent {
        self.content
    }

    /// Returns the id of the serving process.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().map_or(0, LimitChild::pid)
    }
}

impl Drop for NullFuse {
    fn drop(&mut self) {
        drop(self.child.take());
        // The child unmounts by itself, unless it was killed.
        unmount_lazily(&self.dir);
    }
}

/// A FUSE file system with one file that the kernel reads from a local file by itself (`FOPEN_PASSTHROUGH`). Needs
/// Linux 6.9 and `CAP_SYS_ADMIN`.
#[derive(Debug)]
pub struct PassthroughFuse {
    child: Option<LimitChild>,
    dir: PathBuf,
}

impl PassthroughFuse {
    /// Starts a child process that mounts a file system at `dir`, in which the local file `backing` has the name `0`.
    ///
    /// # Errors
    /// If this process may not mount. Missing rights to pass files through are an error of the first open.
    pub fn start(dir: &Path, backing: &Path) -> Result<Self> {
        let serving = FuseChildConfig {
            dir: child::path_text(dir)?,
            size: std::fs::metadata(backing)?.len(),
            settings: NullFuseSettings::default(),
            source: NullFileSource::File {
                backing: child::path_text(backing)?,
            },
        };
        Ok(Self {
            child: Some(mount(dir, serving)?),
            dir: dir.to_owned(),
        })
    }

    /// Returns the path of the file in the mount.
    pub fn file(&self) -> PathBuf {
        self.dir.join("0")
    }

    /// Returns the id of the serving process.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().map_or(0, LimitChild::pid)
    }
}

impl Drop for PassthroughFuse {
    fn drop(&mut self) {
        drop(self.child.take());
        unmount_lazily(&self.dir);
    }
}

/// Starts a child process that mounts the file system `serving` at `dir`, and waits until it is mounted.
fn mount(dir: &Path, serving: FuseChildConfig) -> Result<LimitChild> {
    preflight::check_right()?;
    let cannot = || format!("cannot mount at {}", dir.display());
    std::fs::create_dir_all(dir).with_context(cannot)?;
    LimitChild::start(&ChildRole::Fuse(serving)).with_context(cannot)
}

/// Description of the file system that a child process serves.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FuseChildConfig {
    dir: String,
    size: u64,
    settings: NullFuseSettings,
    source: NullFileSource,
}

/// The origin of the files' bytes.
#[derive(Debug, Serialize, Deserialize)]
enum NullFileSource {
    Memory { period: u64 },
    File { backing: String },
}

/// The work of the child process: mounts the file system `serving`, and unmounts it when `stop` completes.
pub(super) async fn serve(serving: FuseChildConfig, stop: impl Future<Output = ()>) -> Result<()> {
    let options = serving.settings.mount_options();
    let dir = preflight::check_mount_point(Path::new(&serving.dir))?;
    match &serving.source {
        NullFileSource::Memory { period } => {
            let content = SeededContent::new(serving.settings.seed, *period);
            let files = NullFs::new(serving.size, &content, *period, &serving.settings);
            serve_until(files, &dir, &options, stop).await
        }
        NullFileSource::File { backing } => {
            let file =
                PassthroughFs::new(Path::new(backing), serving.size, (options.uid, options.gid))?;
            serve_until(file, &dir, &options, stop).await
        }
    }
}

/// Mounts `filesystem` at `dir`, and unmounts it when `stop` completes.
async fn serve_until(
    filesystem: impl Filesystem + 'static,
    dir: &Path,
    options: &MountOptions,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let session = Session::new(filesystem, dir, &session::config(options))?;
    let session = session.spawn()?;
    // A mount of Millpond raises the kernel's readahead in the same way.
    if let Some(entry) = mountinfo::mount_at(dir)? {
        session::raise_read_ahead(entry.device, options);
    }
    announce_ready(&[]);
    stop.await;
    // Readers with open files continue until this process ends, and get errors after that.
    unmount(dir, Force::Lazy)?;
    drop(session);
    Ok(())
}
