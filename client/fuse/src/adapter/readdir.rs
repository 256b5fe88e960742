//! The FUSE calls `readdir` and `readdirplus`.
//!
//! An entry's offset is its position in the listing: 1 for `.`, 2 for `..`, then one more for each
//! entry. The kernel sends the offset of the last entry that it received.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fuser::{Errno, FileAttr, FileHandle, FileType, Generation, INodeNo};
use millpond_client::{ClientError, Directory};

use super::resolve::{self, Resolved};
use super::{MountState, entry, volume};
use crate::attr::placeholder_attr;
use crate::control;
use crate::errno::log_failure;
use crate::inode::{InodeTable, ROOT};
use crate::metrics::{FuseOp, FuseOutcome};
use crate::open_dirs::FuseDir;
use crate::open_dirs::dir_cursor::{DirCursor, ListedEntry, is_listable};
use crate::open_dirs::in_memory_dir::InMemoryDir;
use crate::reply::{DeviceReply, Reply, ReplyDirectory, ReplyDirectoryPlus};

/// Answers with the entries after `offset`, as many as fit. `op` tells the metrics which of the two
/// calls this is.
pub(super) fn readdir<D: DeviceReply>(
    mount: &Arc<MountState>,
    ino: INodeNo,
    fh: FileHandle,
    offset: u64,
    reply: Reply<D>,
    op: FuseOp,
) where
    Reply<D>: DirReply,
{
    let timer = mount.metrics.start(op);
    let Some(dir) = mount.dirs.get(fh, || mount.path(ino).ok()) else {
        return timer.fail(reply, Errno::EBADF);
    };
    // A read from the start may have to wait for a newer listing. All others are answered on this
    // thread.
    if let FuseDir::InMemory(whole) = &*dir
        && offset > 0
    {
        let listing = whole.listing(mount.kernel.listings());
        let reply = fill_from_listing(mount, (ino.0, fh), offset, (whole, &listing), reply);
        timer.finish(FuseOutcome::Hit);
        return reply.send();
    }
    let task = Arc::clone(mount);
    mount.tasks.run(async move {
        let filled = match &*dir {
            FuseDir::Stream(cursor) => read_stream(&task, (ino.0, fh), offset, cursor, reply).await,
            FuseDir::InMemory(whole) => read_from_start(&task, (ino, fh), whole, reply).await,
        };
        match filled {
            Ok((reply, at_hand)) => {
                timer.finish(if at_hand {
                    FuseOutcome::Hit
                } else {
                    FuseOutcome::Miss
                });
                reply.send();
            }
            Err((reply, error)) => timer.fail(reply, log_failure("readdir", &error)),
        }
    });
}

/// A filled reply and whether its entries were in memory; or the empty reply and the error to send
/// with it.
type Filled<L> = Result<(L, bool), (L, ClientError)>;

/// Fills the reply from a listing that streams from the store.
async fn read_stream<L: DirReply>(
    mount: &MountState,
    dir: (u64, FileHandle),
    offset: u64,
    cursor: &tokio::sync::Mutex<DirCursor>,
    reply: L,
) -> Filled<L> {
    let mut cursor = cursor.lock().await;
    match resolve::directory(mount, INodeNo(dir.0)) {
        Resolved::Volume(dir) => cursor.set_volume_dir(dir, mount.volumes.numbers),
        Resolved::Control | Resolved::Object(_) => {}
    }
    // After `rewinddir` a program expects the current entries. The first read begins at 0 too, but
    // has nothing to drop.
    if offset == 0 && cursor.has_moved() {
        cursor.rewind();
    }
    let first = entry_number(offset);
    let at_hand = cursor.is_buffered(first);
    if let Err(error) = cursor.seek(first).await {
        return Err((reply, error));
    }
    Ok((
        fill_from_cursor(mount, dir, offset, &cursor, reply),
        at_hand,
    ))
}

/// Fills the reply with the first entries of a listing in memory. Takes a newer listing if the old
/// one has expired.
async fn read_from_start<L: DirReply>(
    mount: &MountState,
    (ino, fh): (INodeNo, FileHandle),
    whole: &InMemoryDir,
    reply: L,
) -> Filled<L> {
    let listings = mount.kernel.listings();
    let found = match mount.path(ino) {
        Ok(path) => whole.listing_from_start(listings, &mount.fs, &path).await,
        // Without a path there can be no newer listing. This is rare, as an open handle keeps its
        // inode known.
        Err(_) => Ok((whole.listing(listings), true)),
    };
    match found {
        Ok((listing, at_hand)) => {
            let reply = fill_from_listing(mount, (ino.0, fh), 0, (whole, &listing), reply);
            Ok((reply, at_hand))
        }
        Err(error) => Err((reply, error)),
    }
}

/// Returns the number of the entry that follows `offset`, not counting `.` and `..`.
fn entry_number(offset: u64) -> usize {
    usize::try_from(offset.saturating_sub(DOT_ENTRIES)).unwrap_or(usize::MAX)
}

/// Fills the reply from the window of a cursor.
fn fill_from_cursor<L: DirReply>(
    mount: &MountState,
    dir: (u64, FileHandle),
    offset: u64,
    cursor: &DirCursor,
    reply: L,
) -> L {
    let first = entry_number(offset);
    let items = (first..).map_while(|number| Some((number, cursor.item(number)?)));
    let now = Instant::now();
    let shown = items.map(|(number, item)| (number, item.listed(now)));
    fill_entries(mount, dir, offset, shown, || cursor.is_outdated(), reply)
}

/// Fills the reply from a listing in memory.
fn fill_from_listing<L: DirReply>(
    mount: &MountState,
    dir: (u64, FileHandle),
    offset: u64,
    (whole, listing): (&InMemoryDir, &Directory),
    reply: L,
) -> L {
    let first = entry_number(offset);
    let valid = listing.valid(Instant::now());
    let entries = listing.entries().iter().enumerate().skip(first);
    let listable = entries.filter(|(_, entry)| is_listable(&entry.name));
    let shown = listable.map(|(number, entry)| {
        let shown = ListedEntry {
            name: &entry.name,
            attr: mount.attr_defaults.file_attr(0, &entry.attr),
            version: entry.attr.file_id,
            valid,
        };
        (number, shown)
    });
    fill_entries(
        mount,
        dir,
        offset,
        shown,
        || whole.is_outdated(&mount.fs),
        reply,
    )
}

/// Adds `.`, `..` and the numbered entries to the reply, as many as fit. The kernel may not cache
/// their attributes if the listing `is_outdated`.
fn fill_entries<'a, L: DirReply>(
    mount: &MountState,
    (ino, fh): (u64, FileHandle),
    offset: u64,
    mut entries: impl Iterator<Item = (usize, ListedEntry<'a>)>,
    is_outdated: impl FnOnce() -> bool,
    mut reply: L,
) -> L {
    let mut inodes = mount.inodes.lock();
    // With the table locked: a later change finds the inodes there, and invalidates them.
    let is_outdated = is_outdated();
    let parent = inodes.parent(ino).unwrap_or(ROOT);
    for (at, name, ino) in [(0, ".", ino), (1, "..", parent)] {
        if offset <= at && reply.add_dot(ino, at + 1, name) {
            return reply;
        }
    }
    let mut names = Vec::new();
    for (number, mut shown) in entries.by_ref() {
        if is_outdated {
            shown.valid = Duration::ZERO;
        }
        if mount.saved.is_some() {
            names.push((number, shown.name));
        }
        if !control::is_control_name(ino, shown.name)
            && reply.add(
                mount,
                &mut inodes,
                ino,
                number as u64 + DOT_ENTRIES + 1,
                (&shown, is_outdated),
            )
        {
            break;
        }
    }
    drop(inodes);
    let following = entries.map(|(number, shown)| (number, shown.name));
    mount.dirs.save_position(fh, names, following);
    reply
}

/// A reply to `readdir` or `readdirplus`.
pub(super) trait DirReply: Send + 'static {
    /// Adds `.` or `..`. Returns true if there was no room.
    fn add_dot(&mut self, ino: u64, offset: u64, name: &str) -> bool;

    /// Adds an entry of the directory `parent`, which comes with whether its listing is outdated.
    /// Returns true if there was no room.
    fn add(
        &mut self,
        mount: &MountState,
        inodes: &mut InodeTable,
        parent: u64,
        offset: u64,
        item: (&ListedEntry<'_>, bool),
    ) -> bool;

    /// Sends the reply.
    fn send(self);
}

impl DirReply for ReplyDirectory {
    fn add_dot(&mut self, ino: u64, offset: u64, name: &str) -> bool {
        self.body()
            .add(INodeNo(ino), offset, FileType::Directory, name)
    }

    /// Adds the name and the inode number. Counts no look-up.
    fn add(
        &mut self,
        _: &MountState,
        inodes: &mut InodeTable,
        parent: u64,
        offset: u64,
        (item, _): (&ListedEntry<'_>, bool),
    ) -> bool {
        let ino = number_in_volume(inodes, parent, item);
        let ino = INodeNo(ino.unwrap_or_else(|| inodes.peek(parent, item.name)));
        self.body().add(ino, offset, item.attr.kind, item.name)
    }

    fn send(self) {
        self.succeed().ok();
    }
}

impl DirReply for ReplyDirectoryPlus {
    fn add_dot(&mut self, ino: u64, offset: u64, name: &str) -> bool {
        // The kernel uses only number and type of these entries, and counts no look-up.
        let attr = placeholder_attr(ino, FileType::Directory);
        self.body()
            .add(offset, name, &Duration::ZERO, &attr, Generation(0))
    }

    /// Adds the name and the attributes, and counts a look-up of the entry.
    fn add(
        &mut self,
        mount: &MountState,
        inodes: &mut InodeTable,
        parent: u64,
        offset: u64,
        (item, is_outdated): (&ListedEntry<'_>, bool),
    ) -> bool {
        let mut valid = mount.kernel.ttl(item.valid);
        if mount.kernel_opens && item.attr.kind == FileType::RegularFile && item.version.is_none() {
            // The kernel opens files itself, and the listing does not tell which version this inode
            // would be bound to. Without validity the kernel looks the name up before it uses it.
            // An inode number of 0 would say the same, but C libraries take such entries for
            // deleted ones.
            valid = Duration::ZERO;
        }
        // A hard-linked name needs a look-up too: it may belong to another inode by now.
        let (kind, numbered) = (item.attr.kind, number_in_volume(inodes, parent, item));
        // A listing may be outdated, so only a look-up gives a known inode of a volume another name.
        let is_unclaimed = numbered.is_some_and(|ino| !inodes.claim(parent, item.name, kind, ino));
        let is_shared = is_unclaimed || inodes.is_hard_linked(parent, item.name);
        let version = item.version.filter(|_| !is_shared);
        if is_shared {
            valid = Duration::ZERO;
        }
        let lookup = match numbered {
            Some(ino) if is_unclaimed => {
                inodes.lookup_unclaimed((parent, item.name), kind, ino, is_outdated)
            }
            Some(ino) => {
                valid = volume::entry_validity(mount, inodes, &item.attr, valid);
                inodes.lookup_number(ino, version)
            }
            None => inodes.lookup_name(parent, item.name, kind, version, true),
        };
        let Some(lookup) = lookup else {
            return true;
        };
        let ino = lookup.ino;
        if item.attr.kind == FileType::Directory
            && mount.attr_defaults.directory_times.has_time(ino)
        {
            // The listing has the store's time.
            valid = Duration::ZERO;
        }
        let mut fresh = FileAttr {
            ino: INodeNo(ino),
            ..item.attr
        };
        mount.attr_defaults.creators.apply(&mut fresh);
        let mut attr = entry::shown_attr(inodes, lookup, version, fresh);
        if lookup.version_conflict || inodes.awaits_size(ino) {
            // Only a look-up decides whether the inode switches to the new version. Until then the
            // kernel must not use a size that does not match its cached pages.
            valid = Duration::ZERO;
        }
        // The listing may be older or newer than the draft that the handles read. The kernel fills
        // its last page with zeros for any other size, and would return them later. During a switch
        // the pinned attributes have the size of the pages.
        if lookup.pinned_attr.is_none()
            && let Some(draft) = inodes.draft(ino)
        {
            attr = mount.attr_defaults.file_attr(ino, &draft.attr());
            valid = Duration::ZERO;
        }
        let generation = inodes.generation(ino);
        let full = self
            .body()
            .add(offset, item.name, &valid, &attr, generation);
        if full {
            // The kernel does not receive the entry, so its look-up must not be counted.
            inodes.forget(ino, 1);
        }
        full
    }

    fn send(self) {
        self.succeed().ok();
    }
}

/// Returns the number of the inode that `item` in `parent` has in a volume.
fn number_in_volume(inodes: &InodeTable, parent: u64, item: &ListedEntry<'_>) -> Option<u64> {
    let is_plain =
        || item.attr.kind == FileType::Directory && inodes.has_plain_directory(parent, item.name);
    Some(item.attr.ino.0).filter(|ino| *ino != 0 && !is_plain())
}

/// Number of entries before the listing: `.` and `..`.
const DOT_ENTRIES: u64 = 2;
