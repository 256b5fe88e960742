//! Builds the replies to look-ups: inode number, attributes and generation of a name.

use std::time::Duration;

use fuser::{Errno, FileAttr, FileType, Generation};
use millpond_client::{Attr, ChangeMark};
use millpond_proto::FileId;

use super::MountState;
use crate::attr::{file_type, placeholder_attr};
use crate::inode::{InodeLookup, InodeTable, ROOT, Replaced};
use crate::metrics::{FuseOp, FuseOutcome, OpTimer};
use crate::reply::ReplyEntry;

/// The reply to a look-up.
#[derive(Debug, Clone, Copy)]
pub(super) struct KernelEntry {
    pub(super) attr: FileAttr,
    pub(super) generation: Generation,
}

/// Counts a look-up of `name`, which holds `attr`, and returns the reply for the kernel.
pub(super) fn register_lookup(
    mount: &MountState,
    parent: u64,
    name: &str,
    attr: &Attr,
) -> Result<KernelEntry, Errno> {
    let mut inodes = mount.inodes.lock();
    let version = version_by_first_name(mount, &inodes, parent, name, attr);
    let lookup = inodes.lookup(parent, name, file_type(attr.kind), version);
    kernel_entry(mount, &mut inodes, lookup, attr, version)
}

/// Like [`register_lookup`], for an entry that `user` has just made.
pub(super) fn register_created(
    mount: &MountState,
    (parent, name): (u64, &str),
    attr: &Attr,
    user: Option<u32>,
) -> Result<KernelEntry, Errno> {
    let mut entry = register_lookup(mount, parent, name, attr)?;
    let (defaults, ino) = (&mount.attr_defaults, entry.attr.ino.0);
    defaults.creators.note(ino, attr, || user);
    entry.attr.uid = defaults.file_attr(ino, attr).uid;
    Ok(entry)
}

/// The result of [`register_or_conflict`].
pub(super) enum Registered {
    /// The look-up was counted.
    Entry { entry: KernelEntry, may_cache: bool },
    /// The inode of the name has another version than `version`. Nothing was counted.
    Conflict { ino: u64, version: FileId },
}

/// Like [`register_lookup`], unless the inode of the name has another version, and may have to
/// switch to the new one first.
pub(super) fn register_or_conflict(
    mount: &MountState,
    parent: u64,
    name: &str,
    attr: &Attr,
) -> Result<Registered, Errno> {
    let mut inodes = mount.inodes.lock();
    let version = version_by_first_name(mount, &inodes, parent, name, attr);
    let lookup = inodes.lookup_name(parent, name, file_type(attr.kind), version, true);
    if let Some(InodeLookup { ino, .. }) = lookup.filter(|lookup| lookup.version_conflict)
        && let Some(version) = version
    {
        // The kernel gets no reply for this look-up, so it must not be counted.
        inodes.forget(ino, 1);
        return Ok(Registered::Conflict { ino, version });
    }
    let entry = kernel_entry(mount, &mut inodes, lookup, attr, version)?;
    let may_cache = !inodes.awaits_size(entry.attr.ino.0);
    Ok(Registered::Entry { entry, may_cache })
}

/// Counts a look-up of `name` with the version that is open or bound, if it still leads to `ino`.
pub(super) fn register_own_version(
    mount: &MountState,
    parent: u64,
    name: &str,
    ino: u64,
) -> Option<KernelEntry> {
    let attr = super::getattr::open_attributes(mount, ino).0?;
    let mut inodes = mount.inodes.lock();
    if inodes.child(parent, name) != Some(ino) || inodes.pinned_version(ino).is_none() {
        return None;
    }
    inodes.lookup_again(parent, name)?;
    let generation = inodes.generation(ino);
    Some(KernelEntry { attr, generation })
}

/// Like [`register_lookup`], for the inode `ino`. Fails with ESTALE if the inode has lost its name.
pub(super) fn register_inode_lookup(
    mount: &MountState,
    ino: u64,
    attr: &Attr,
) -> Result<KernelEntry, Errno> {
    let name = mount.inodes.lock().owned_name(ino).ok_or(Errno::ESTALE)?;
    if ino == ROOT {
        return Ok(KernelEntry {
            attr: kernel_attr(mount, ino, attr)?,
            generation: Generation(0),
        });
    }
    let entry = register_lookup(mount, name.0, &name.1, attr)?;
    if entry.attr.ino.0 != ino {
        mount.inodes.lock().forget(entry.attr.ino.0, 1);
        return Err(Errno::ESTALE);
    }
    Ok(entry)
}

/// The reply to a request for an entry.
pub(super) struct EntryReply {
    reply: ReplyEntry,
    timer: OpTimer,
    /// A moment before the client was asked.
    mark: ChangeMark,
}

impl EntryReply {
    /// Begins to answer a request of the kind `op`.
    pub(super) fn new(mount: &MountState, op: FuseOp, reply: ReplyEntry) -> Self {
        Self {
            reply,
            timer: mount.metrics.start(op),
            mark: mount.fs.metadata().change_mark(),
        }
    }

    /// Sends a registered entry and counts it with `outcome`, or sends the error. The entry comes
    /// with the time for which the client considers it valid.
    pub(super) fn send(
        self,
        mount: &MountState,
        entry: Result<(KernelEntry, Duration), Errno>,
        outcome: FuseOutcome,
    ) {
        let (entry, mut valid) = match entry {
            Ok(entry) => entry,
            Err(errno) => return self.fail(errno),
        };
        // A later change finds the inode in the table, and invalidates it.
        if mount
            .fs
            .metadata()
            .has_changed_since(self.mark, || mount.inodes.lock().path(entry.attr.ino.0))
        {
            valid = Duration::ZERO;
        }
        self.timer.finish(outcome);
        self.reply
            .entry(&mount.kernel.ttl(valid), &entry.attr, entry.generation);
    }

    /// Answers that the name does not exist, which the kernel may cache for `valid`.
    pub(super) fn send_absence(self, valid: Duration) {
        self.timer.finish(FuseOutcome::NotFound);
        // Inode 0 stands for absence.
        let absent = placeholder_attr(0, FileType::RegularFile);
        self.reply.entry(&valid, &absent, Generation(0));
    }

    /// Answers with `errno`.
    pub(super) fn fail(self, errno: Errno) {
        self.timer.fail(self.reply, errno);
    }
}

/// Returns the version of the file. A version's identity includes the path, so a hard-linked file
/// is identified by its first name.
fn version_by_first_name(
    mount: &MountState,
    inodes: &InodeTable,
    parent: u64,
    name: &str,
    attr: &Attr,
) -> Option<FileId> {
    match inodes.first_link_path(parent, name) {
        Some(first) => mount.fs.reading().identity_at(&first, attr),
        None => attr.file_id,
    }
}

/// Builds the reply from the result of a look-up in the table.
fn kernel_entry(
    mount: &MountState,
    inodes: &mut InodeTable,
    lookup: Option<InodeLookup>,
    attr: &Attr,
    version: Option<FileId>,
) -> Result<KernelEntry, Errno> {
    let lookup = lookup.ok_or(Errno::ESTALE)?;
    let fresh = mount.attr_defaults.file_attr(lookup.ino, attr);
    Ok(KernelEntry {
        attr: shown_attr(inodes, lookup, version, fresh),
        generation: inodes.generation(lookup.ino),
    })
}

/// Returns the attributes to send to the kernel for an inode that was looked up: those of the
/// version that is open or bound, else `fresh`, which the store has for `version`. Updates the
/// inode with `fresh`.
pub(super) fn shown_attr(
    inodes: &mut InodeTable,
    lookup: InodeLookup,
    version: Option<FileId>,
    fresh: FileAttr,
) -> FileAttr {
    let ino = lookup.ino;
    match lookup.pinned_attr {
        Some(pinned_attr) if pinned_attr == fresh => pinned_attr,
        Some(pinned_attr) => {
            inodes.update_attr(ino, version, &fresh);
            inodes.pinned_attr(ino).unwrap_or(pinned_attr)
        }
        None => {
            inodes.keep_attr(ino, &fresh);
            fresh
        }
    }
}

/// Returns the attributes to send to the kernel for `ino`, whose path has `attr` in the store, and
/// updates the inode. Fails with ESTALE if the name belongs to another inode, or holds another kind
/// of file.
pub(super) fn kernel_attr(mount: &MountState, ino: u64, attr: &Attr) -> Result<FileAttr, Errno> {
    let kind = file_type(attr.kind);
    let fresh = mount.attr_defaults.file_attr(ino, attr);
    let mut inodes = mount.inodes.lock();
    inodes.update_attr(ino, attr.file_id, &fresh);
    if let Some(draft) = inodes.draft(ino) {
        draft.show_attributes(attr);
    }
    match inodes.note_attributes(ino, kind, attr.file_id) {
        Ok(Some(pinned_attr)) => Ok(pinned_attr),
        Ok(None) => {
            if attr.is_dir() {
                inodes.keep_attr(ino, &fresh);
            }
            Ok(fresh)
        }
        // After ESTALE the kernel looks the name up again and continues with what it finds.
        Err(Replaced) => Err(Errno::ESTALE),
    }
}
