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

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo};
use prometheus_client::encoding::text::encode;

use crate::access_log::AccessLog;
use crate::inode::ROOT;
use crate::mount_state::MountState;
use crate::mounting::options::MountOptions;
use crate::reply::{
    ReplyAttr, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEntry, ReplyOpen,
};

pub use config::{Config, ConfigMount, ConfigNode};
use entry::ControlEntry;
pub(crate) use entry::is_control;
pub use entry::{ACCESS_DIRECTORY, DIRECTORY};
pub(crate) use pipes::{ControlPipes, serve};
pub(crate) use refresh::ioctl;
pub use refresh::{RefreshStats, request_refresh};
use snapshots::Snapshots;
pub use stats::Stats;
use stats::StatsFile;

pub use crate::access_log::{AccessBatch, AccessRecord};
pub use crate::metrics::OperationStats;

/// The control directory of one mount.
#[derive(Debug)]
pub(crate) struct Control {
    /// Contents that the kernel may still read.
    snapshots: Snapshots,
    /// Start of the mount.
    started: Instant,
    /// The mount point.
    dir: PathBuf,
    /// The options of the mount.
    pub(crate) options: MountOptions,
    /// The pipes, and what serves them.
    pub(crate) pipes: ControlPipes,
    /// The access log.
    pub(crate) access_log: Arc<AccessLog>,
}

impl Control {
    /// Returns the directory of the mount at `dir`. Earlier processes of the mount have used up to
    /// `used_numbers` inode numbers for snapshots.
    pub(crate) fn new(dir: PathBuf, options: MountOptions, used_numbers: u64) -> Self {
        Self {
            snapshots: Snapshots::after(used_numbers),
            started: Instant::now(),
            dir,
            options,
            pipes: ControlPipes::default(),
            access_log: Arc::default(),
        }
    }

    /// Returns the number of threads of the session.
    pub(crate) const fn threads(&self) -> usize {
        self.options.threads
    }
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

/// Answers a look-up of the control directory or of an entry in it.
pub(crate) fn lookup(mount: &MountState, parent: INodeNo, name: &str, reply: ReplyEntry) {
    if parent.0 == ControlEntry::Access.ino() {
        return access::lookup(mount, name, reply);
    }
    let entry = if is_control_name(parent.0, name) {
        Some(ControlEntry::Directory)
    } else {
        let entries = entries_of(mount, parent).into_iter();
        entries
            .filter(|(entry_name, _)| **entry_name == *name)
            .map(|(_, entry)| entry)
            .next()
    };
    match entry.map(|entry| (issue_attr(mount, &entry), entry)) {
        Some((Ok(attr), entry)) => reply.entry(&entry_ttl(&entry), &attr, GENERATION),
        Some((Err(errno), _)) => reply.error(errno),
        None => reply.error(Errno::ENOENT),
    }
}

/// Drops the snapshot `ino`, which the kernel has forgotten.
pub(crate) fn forget(mount: &MountState, ino: INodeNo) {
    mount.control.snapshots.remove(ino.0);
}

/// Answers with the attributes of an entry.
pub(crate) fn getattr(mount: &MountState, ino: INodeNo, reply: ReplyAttr) {
    match current_attr(mount, ino) {
        Ok(attr) => reply.attr(&TTL, &attr),
        Err(errno) => reply.error(errno),
    }
}

/// Answers an open for reading.
pub(crate) fn open(reply: ReplyOpen) {
    // The pages stay valid: an inode has one content for life.
    let flags = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH;
    reply.opened(FileHandle(0), flags);
}

/// Answers a read of a snapshot. ESTALE if it was dropped.
pub(crate) fn read(mount: &MountState, ino: INodeNo, offset: u64, size: u32, reply: ReplyData) {
    match mount.control.snapshots.content(ino.0) {
        Some(content) => {
            let len = content.len();
            let start = usize::try_from(offset).unwrap_or(len).min(len);
            let end = start.saturating_add(size as usize).min(len);
            reply.data(&content[start..end]);
        }
        None => reply.error(Errno::ESTALE),
    }
}

/// Answers with the entries after `offset`.
pub(crate) fn readdir(mount: &MountState, ino: INodeNo, offset: u64, mut reply: ReplyDirectory) {
    for (at, (name, entry)) in entries_with_dots(mount, ino)
        .iter()
        .enumerate()
        .skip(offset as usize)
    {
        let number = INodeNo(entry.ino());
        if reply.add(number, at as u64 + 1, entry.kind(), name) {
            break;
        }
    }
    reply.ok();
}

/// Answers with the entries after `offset` and their attributes, which counts as a look-up of each.
pub(crate) fn readdirplus(
    mount: &MountState,
    ino: INodeNo,
    offset: u64,
    mut reply: ReplyDirectoryPlus,
) {
    for (at, (name, entry)) in entries_with_dots(mount, ino)
        .iter()
        .enumerate()
        .skip(offset as usize)
    {
        let Ok(attr) = issue_attr(mount, entry) else {
            continue;
        };
        let ttl = entry_ttl(entry);
        if reply.add(at as u64 + 1, name, &ttl, &attr, GENERATION) {
            // The kernel does not receive the entry, so it will never forget this snapshot.
            mount.control.snapshots.remove(attr.ino.0);
            break;
        }
    }
    reply.ok();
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

/// Returns the attributes of an entry. Takes a snapshot if the entry has content.
fn issue_attr(mount: &MountState, entry: &ControlEntry) -> Result<FileAttr, Errno> {
    if entry.has_fixed_ino() {
        let mut attr = mount
            .attr_defaults
            .control_attr(entry.ino(), entry.kind(), entry.mode(), 0);
        if matches!(entry, ControlEntry::Access) {
            // The log shows what all users do. It is for the user who mounted, not for the one whom `--uid` names.
            attr.uid = nix::unistd::geteuid().as_raw();
        }
        return Ok(attr);
    }
    let content = render(mount, entry)?;
    let size = content.len() as u64;
    let number = mount.control.snapshots.insert(content, entry.mode());
    Ok(mount
        .attr_defaults
        .control_attr(number, entry.kind(), entry.mode(), size))
}

/// Returns the attributes of an inode that the kernel knows.
fn current_attr(mount: &MountState, ino: INodeNo) -> Result<FileAttr, Errno> {
    if let Some(entry) = ControlEntry::with_fixed_ino(ino.0) {
        return issue_attr(mount, &entry);
    }
    let snapshot = mount.control.snapshots.size_and_mode(ino.0);
    let (size, mode) = snapshot.ok_or(Errno::ESTALE)?;
    let kind = FileType::RegularFile;
    Ok(mount.attr_defaults.control_attr(ino.0, kind, mode, size))
}

/// Returns the entries of the directory `ino`, by name.
fn entries_of(mount: &MountState, ino: INodeNo) -> Vec<(Arc<str>, ControlEntry)> {
    let fixed = |entry: ControlEntry| (Arc::from(entry.name()), entry);
    match ControlEntry::with_fixed_ino(ino.0) {
        Some(ControlEntry::Directory) => ControlEntry::CHILDREN.into_iter().map(fixed).collect(),
        Some(ControlEntry::Traces) => {
            let traces = mount.fs.traces().into_iter();
            traces
                .map(|t| (Arc::clone(&t.name), ControlEntry::Trace(t)))
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the entries of the directory `ino`, with `.` and `..` before them.
fn entries_with_dots(mount: &MountState, ino: INodeNo) -> Vec<(Arc<str>, ControlEntry)> {
    let here = ControlEntry::with_fixed_ino(ino.0).unwrap_or(ControlEntry::Directory);
    let dots = [
        (Arc::from("."), here),
        (Arc::from(".."), ControlEntry::Directory),
    ];
    dots.into_iter().chain(entries_of(mount, ino)).collect()
}

/// Returns the current content of a file.
fn render(mount: &MountState, entry: &ControlEntry) -> Result<Bytes, Errno> {
    let control = &mount.control;
    let text = match entry {
        ControlEntry::Stats => json(&StatsFile::collect(mount, control.started.elapsed()))?,
        ControlEntry::Config => json(&Config::collect(mount))?,
        ControlEntry::Metrics => {
            let mut text = String::new();
            if let Some(registry) = &control.options.registry {
                encode(&mut text, &registry.lock()).map_err(|_| Errno::EIO)?;
            }
            text
        }
        ControlEntry::Trace(trace) => paths_below(&trace.list, mount.inodes.lock().root()),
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
