//! The virtual directory `.millpond` at the root of a mount: statistics, settings and hints.
//!
//! | name | kind | content |
//! |---|---|---|
//! | `access/` | directory, 0500 | the access log, for readers that poll it ([`AccessBatch`]) |
//! | `stats` | file, 0444 | statistics of the mount, as JSON ([`Stats`]) |
//! | `config` | file, 0444 | its settings, as JSON ([`Config`]) |
//! | `metrics` | file, 0444 | its metrics, in the OpenMetrics format |
//! | `prefetch` | pipe, 0222 | accepts paths that will be read, in order |
//! | `record` | pipe, 0200 | accepts `start NAME` or `stop` |
//! | `refresh` | pipe, 0222 | accepts paths that changed in their store |
//! | `traces/NAME` | file, 0400 | files opened between `start NAME` and `stop`, as a list for `prefetch` |
//!
//! - The directory is found by its name, but not listed. An entry of the store with that name is
//!   hidden.
//! - Each look-up of a file returns a new inode with a snapshot of the content (the same one for
//!   100 ms). So the size is right, the kernel may cache the pages, and the content does not change
//!   while it is read.
//! - Input goes through pipes because a mount may be read-only. The kernel lets nobody open a file
//!   for writing there, but a write to a pipe does not count as a change (see `pipes`).
//! - Requests for this directory are not counted in the metrics.

mod access;
mod config;
mod entry;
mod isolated_open;
mod pipes;
mod refresh;
mod snapshots;
mod stats;

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo};
use millpond_client::FileSystem;
use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use tokio_util::sync::CancellationToken;

use crate::access_log::AccessLog;
use crate::attr::AttrDefaults;
use crate::inode::ROOT;
use crate::metrics::FuseMetrics;
use crate::options::MountOptions;
use crate::options::page_cache_mode::PageCacheMode;
use crate::reply::{
    ReplyAttr, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEntry, ReplyOpen,
};
pub use config::{Config, ConfigMount, ConfigNode};
use entry::ControlEntry;
pub(crate) use entry::is_control;
pub use entry::{ACCESS_DIRECTORY, DIRECTORY};
pub use refresh::{RefreshStats, request_refresh};
use snapshots::Snapshots;
pub use stats::Stats;

pub use crate::access_log::{AccessBatch, AccessRecord};
pub use crate::metrics::OperationStats;

/// The control directory of one mount.
#[derive(Debug)]
pub(crate) struct Control {
    fs: FileSystem,
    attr_defaults: AttrDefaults,
    metrics: Arc<FuseMetrics>,
    options: MountOptions,
    /// The mount point.
    dir: PathBuf,
    /// Start of the mount.
    started: Instant,
    /// Contents that the kernel may still read.
    snapshots: Snapshots,
    access_log: Arc<AccessLog>,
    /// Cancelled to stop serving the pipes.
    closing: CancellationToken,
    /// The copy of the mount through which the pipes are served.
    private_copy: Mutex<Weak<OwnedFd>>,
    /// Results of the paths written to `refresh`.
    refreshed: Mutex<RefreshStats>,
}

/// The state of the mount's other parts, which `stats` and `config` show.
#[derive(Debug)]
pub struct MountStats {
    /// Bytes of file data sent to the kernel.
    pub read_bytes: u64,
    /// Read requests.
    pub reads: u64,
    /// Requests of all kinds.
    pub requests: u64,
    /// Inodes that the kernel knows, including the root.
    pub inodes: usize,
    /// Open files. Where the kernel opens files without a request, those that were read recently.
    pub open_files: usize,
    /// Open directories.
    pub open_dirs: usize,
    /// Opens of files that the kernel then read itself.
    pub passthrough_opens: u64,
    /// The reason why the kernel reads no files of the cache directory itself; `None` if it may.
    pub passthrough_off_because: Option<&'static str>,
    pub(crate) page_cache: PageCacheMode,
    pub(crate) page_cache_because: Option<&'static str>,
    pub(crate) takeovers: Option<u64>,
}

/// Generation of all inodes here: their numbers are never reused.
const GENERATION: Generation = Generation(0);

/// Time for which the kernel may cache entries that do not change.
const TTL: Duration = Duration::from_secs(3600);

/// Time for which look-ups of `stats` and `config` return the same snapshot. `cp` expects to open
/// the file that it has just examined.
const SNAPSHOT_TTL: Duration = Duration::from_millis(100);

/// Reports whether `name` in the directory `parent` is the control directory, which listings leave
/// out.
pub(crate) fn is_control_name(parent: u64, name: &str) -> bool {
    parent == ROOT && name == DIRECTORY
}

/// Reports whether a look-up of `name` in `parent` concerns the control directory.
pub(crate) fn handles_lookup(parent: INodeNo, name: &str) -> bool {
    is_control_name(parent.0, name) || is_control(parent)
}

impl Control {
    /// Returns the directory of the mount at `dir`. Earlier processes of the mount have used up to
    /// `used_numbers` inode numbers for snapshots.
    pub(crate) fn new(
        fs: &FileSystem,
        attr_defaults: &AttrDefaults,
        metrics: &Arc<FuseMetrics>,
        options: &MountOptions,
        dir: &Path,
        used_numbers: u64,
    ) -> Self {
        Self {
            fs: fs.clone(),
            attr_defaults: attr_defaults.clone(),
            metrics: Arc::clone(metrics),
            options: options.clone(),
            dir: dir.to_owned(),
            started: Instant::now(),
            snapshots: Snapshots::after(used_numbers),
            access_log: Arc::default(),
            closing: CancellationToken::new(),
            private_copy: Mutex::default(),
            refreshed: Mutex::default(),
        }
    }

    pub(crate) const fn access_log(&self) -> &Arc<AccessLog> {
        &self.access_log
    }

    /// Returns the directory of the namespace that is mounted; "" for the root of the namespace.
    pub(crate) fn root(&self) -> &str {
        self.options.subtree.trim_end_matches('/')
    }

    /// Answers a look-up of the control directory or of an entry in it.
    pub(crate) fn lookup(
        &self,
        parent: INodeNo,
        name: &str,
        mount: &MountStats,
        reply: ReplyEntry,
    ) {
        let issue = |entry| Ok((self.issue_attr(&entry, mount)?, entry_ttl(&entry)));
        let found = if parent.0 == ControlEntry::Access.ino() {
            (self.poll_access_log(name)).map(|attr| (attr, Duration::ZERO))
        } else if is_control_name(parent.0, name) {
            issue(ControlEntry::Directory)
        } else {
            let named = self
                .entries_of(parent)
                .into_iter()
                .find(|it| *it.0 == *name);
            named.map_or(Err(Errno::ENOENT), |(_, entry)| issue(entry))
        };
        match found {
            Ok((attr, ttl)) => reply.entry(&ttl, &attr, GENERATION),
            Err(errno) => reply.error(errno),
        }
    }

    /// Drops the snapshot `ino`, which the kernel has forgotten.
    pub(crate) fn forget(&self, ino: INodeNo) {
        self.snapshots.remove(ino.0);
    }

    /// Answers with the attributes of an entry.
    pub(crate) fn getattr(&self, ino: INodeNo, reply: ReplyAttr) {
        match self.current_attr(ino) {
            Ok(attr) => reply.succeed().attr(&TTL, &attr),
            Err(errno) => reply.error(errno),
        }
    }

    /// Answers a read of a snapshot. ESTALE if it was dropped.
    pub(crate) fn read(&self, ino: INodeNo, offset: u64, size: u32, reply: ReplyData) {
        match self.snapshots.get(ino.0) {
            Some((content, _)) => {
                let len = content.len();
                let start = usize::try_from(offset).unwrap_or(len).min(len);
                let end = start.saturating_add(size as usize).min(len);
                reply.data(&content[start..end]);
            }
            None => reply.error(Errno::ESTALE),
        }
    }

    /// Answers with the entries after `offset`.
    pub(crate) fn readdir(&self, ino: INodeNo, offset: u64, mut reply: ReplyDirectory) {
        let entries = self.entries_with_dots(ino);
        for (at, (name, entry)) in entries.iter().enumerate().skip(offset as usize) {
            let number = INodeNo(entry.ino());
            if reply
                .body()
                .add(number, at as u64 + 1, entry.kind(), &**name)
            {
                break;
            }
        }
        reply.succeed().ok();
    }

    /// Answers with the entries after `offset` and their attributes, which counts as a look-up of
    /// each.
    pub(crate) fn readdirplus(
        &self,
        ino: INodeNo,
        offset: u64,
        mount: &MountStats,
        mut reply: ReplyDirectoryPlus,
    ) {
        let entries = self.entries_with_dots(ino);
        for (at, (name, entry)) in entries.iter().enumerate().skip(offset as usize) {
            let Ok(attr) = self.issue_attr(entry, mount) else {
                continue;
            };
            let ttl = entry_ttl(entry);
            let next = at as u64 + 1;
            if reply.body().add(next, &**name, &ttl, &attr, GENERATION) {
                // The kernel does not receive the entry, so it will never forget this snapshot.
                self.snapshots.remove(attr.ino.0);
                break;
            }
        }
        reply.succeed().ok();
    }

    /// Returns the attributes of an entry. Takes a snapshot if the entry has content.
    fn issue_attr(&self, entry: &ControlEntry, mount: &MountStats) -> Result<FileAttr, Errno> {
        if entry.has_fixed_ino() {
            return Ok(self.fixed_attr(entry));
        }
        Ok(self.add_snapshot(self.render(entry, mount)?, entry.mode()))
    }

    /// Returns the attributes of an entry that always has the same inode.
    fn fixed_attr(&self, entry: &ControlEntry) -> FileAttr {
        let mut attr = self
            .attr_defaults
            .control_attr(entry.ino(), entry.kind(), entry.mode(), 0);
        if matches!(entry, ControlEntry::Access) {
            // The log shows what all users do. It is for the user who mounted, not for the one whom `--uid` names.
            attr.uid = nix::unistd::geteuid().as_raw();
        }
        attr
    }

    /// Gives `content` a new inode, and returns its attributes.
    fn add_snapshot(&self, content: Bytes, mode: u16) -> FileAttr {
        let size = content.len() as u64;
        let number = self.snapshots.insert(content, mode);
        self.attr_defaults
            .control_attr(number, FileType::RegularFile, mode, size)
    }

    /// Returns the attributes of an inode that the kernel knows.
    fn current_attr(&self, ino: INodeNo) -> Result<FileAttr, Errno> {
        if let Some(entry) = ControlEntry::with_fixed_ino(ino.0) {
            return Ok(self.fixed_attr(&entry));
        }
        let (content, mode) = self.snapshots.get(ino.0).ok_or(Errno::ESTALE)?;
        let size = content.len() as u64;
        let kind = FileType::RegularFile;
        Ok(self.attr_defaults.control_attr(ino.0, kind, mode, size))
    }

    /// Returns the entries of the directory `ino`, by name.
    fn entries_of(&self, ino: INodeNo) -> Vec<(Arc<str>, ControlEntry)> {
        let fixed = |entry: ControlEntry| (Arc::from(entry.name()), entry);
        match ControlEntry::with_fixed_ino(ino.0) {
            Some(ControlEntry::Directory) => {
                ControlEntry::CHILDREN.into_iter().map(fixed).collect()
            }
            Some(ControlEntry::Traces) => {
                let traces = self.fs.traces().into_iter();
                traces
                    .map(|t| (Arc::clone(&t.name), ControlEntry::Trace(t)))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the entries of the directory `ino`, with `.` and `..` before them.
    fn entries_with_dots(&self, ino: INodeNo) -> Vec<(Arc<str>, ControlEntry)> {
        let here = ControlEntry::with_fixed_ino(ino.0).unwrap_or(ControlEntry::Directory);
        let dots = [
            (Arc::from("."), here),
            (Arc::from(".."), ControlEntry::Directory),
        ];
        dots.into_iter().chain(self.entries_of(ino)).collect()
    }

    /// Returns the current content of a file.
    fn render(&self, entry: &ControlEntry, mount: &MountStats) -> Result<Bytes, Errno> {
        let text = match entry {
            ControlEntry::Stats => json(&Stats::collect(self, mount))?,
            ControlEntry::Config => json(&Config::collect(self, mount))?,
            ControlEntry::Metrics => {
                let mut text = String::new();
                if let Some(registry) = &self.options.registry {
                    encode(&mut text, &registry.lock()).map_err(|_| Errno::EIO)?;
                }
                text
            }
            ControlEntry::Trace(trace) => paths_below(&trace.list, self.root()),
            ControlEntry::Directory
            | ControlEntry::Access
            | ControlEntry::Traces
            | ControlEntry::Prefetch
            | ControlEntry::Record
            | ControlEntry::Refresh => {
                return Err(Errno::EINVAL);
            }
        };
        Ok(Bytes::from(text))
    }
}

/// Answers an open for reading.
pub(crate) fn open(reply: ReplyOpen) {
    // The pages stay valid: an inode has one content for life.
    let flags = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH;
    reply.succeed().opened(FileHandle(0), flags);
}

/// Returns how long the kernel may cache the entry. Entries with snapshots are looked up again
/// soon, and then have another inode.
fn entry_ttl(entry: &ControlEntry) -> Duration {
    if entry.has_fixed_ino() {
        TTL
    } else {
        SNAPSHOT_TTL
    }
}

/// Returns the paths in `list` that lie below `root`, relative to it.
fn paths_below(list: &str, root: &str) -> String {
    let inside = list.lines().filter_map(|line| line.strip_prefix(root));
    let inside = inside.filter_map(|line| line.strip_prefix('/'));
    inside.flat_map(|line| [line, "\n"]).collect()
}

/// Formats `value` as JSON with a final newline.
fn json(value: &impl serde::Serialize) -> Result<String, Errno> {
    let text = serde_json::to_string_pretty(value).map_err(|_| Errno::EIO)?;
    Ok(text + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_lists_paths_relative_to_the_root_of_the_mount() {
        let list = "/data/a/b\n/other\n/data/c\n/database\n";
        assert_eq!(paths_below(list, "/data"), "a/b\nc\n");
        assert_eq!(paths_below("/x/y\n", ""), "x/y\n");
    }
}
