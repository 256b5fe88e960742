//! Inode numbers, by which the kernel names files, and the number of look-ups that it holds for
//! each.
//!
//! A number is derived from the parent's number and the name. So a path has the same number at each
//! look-up, also after the kernel forgot it and the table dropped it. The table holds exactly the
//! inodes that the kernel knows, and their ancestors. It grows and shrinks with the kernel's cache
//! and `inode_limit` keeps that small. Names are stored once; paths are assembled by walking up to
//! the root.

mod affected;
mod forgotten;
mod handle_group;
mod hashing;
mod idle;
mod map;
mod names;
mod numbered;
mod opens;
mod read_bytes;
mod readers;
mod saved;
mod size_check;
mod truncation;
mod version_end;

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fuser::{FileAttr, FileType, Generation};
use millpond_client::{Draft, RecordId};
use millpond_proto::FileId;

use crate::attr::CompactAttr;
pub(crate) use affected::AffectedPath;
pub(crate) use handle_group::HandleGroup;
use map::InodeMap;
use names::ExtraNames;
pub(crate) use numbered::VolumeNumbers;
pub(crate) use opens::{CacheAdvice, InodeOpens};
pub(crate) use read_bytes::{ReadBytes, ReadRun, UncomparedStart};
pub(crate) use saved::{OpenInode, SharedInodes};
pub(crate) use truncation::ANSWER_TIME;
pub(crate) use version_end::VersionEnd;

/// The inode number of the mount's root.
pub(crate) const ROOT: u64 = 1;

/// The thing that the inode of a file is bound to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InodeBinding {
    /// A name. While the file is open, also one version: the kernel sends a request for each open.
    Name,
    /// One version of a name, and later ones that only append to it. The kernel may open such an
    /// inode without a request, because all its versions agree on the bytes that they share.
    Version,
    /// An inode of a formatted volume, under all its names and in all its versions.
    Number,
}

/// The inodes that the kernel knows.
///
/// Invariants:
/// - An inode is present exactly while its lookup count is above zero or a child is present.
/// - At most one inode is attached to each (parent, name). The others were replaced while they were
///   open, or while the kernel knew them if inodes are bound to versions.
/// - Two inodes never share a number.
/// - With [`InodeBinding::Version`] the version of a file's inode changes only to one that
///   continues it, once it is known.
#[derive(Debug)]
pub(crate) struct InodeTable {
    /// Path of the mount's root in the namespace; "" for the root of the namespace.
    root: Box<str>,
    /// The binding of the files at the root. Those of a volume below it have their own.
    binding: InodeBinding,
    inodes: InodeMap,
    /// Attached inodes that do not have the number derived from their name: because it was taken
    /// (by a hash collision, or by a replaced file that is still open), or because they were
    /// renamed. Nearly always empty, except in a volume.
    displaced: HashMap<(u64, Box<str>), u64>,
    /// Names of hard-linked inodes beside their first one.
    extra_names: ExtraNames,
    /// Names that files of a volume have lost on other hosts, and that the kernel may still trust.
    lost_names: ExtraNames,
    /// Inodes that the kernel forgot recently, for look-ups by number.
    forgotten: forgotten::ForgottenInodes,
    /// Number of names freed so far. It becomes the generation of new inodes, which distinguishes
    /// files that have the same name, and so the same number, one after the other.
    freed_names: u32,
    derive: DeriveIno,
}

/// Returns the candidate number `attempt` for a name in a directory.
type DeriveIno = fn(parent: u64, name: &str, attempt: u32) -> u64;

/// An inode that the kernel knows, or an ancestor of one.
#[derive(Debug)]
struct Inode {
    parent: u64,
    name: Box<str>,
    /// Look-ups that the kernel has not yet taken back with `forget`.
    lookups: u64,
    /// Number of inodes in this directory.
    children: u64,
    kind: FileType,
    /// True if the name belongs to another inode by now. The kernel may still use this one.
    detached: bool,
    /// Distinguishes the inode from earlier ones with the same number.
    generation: u32,
    /// The version whose attributes the kernel got last, if known.
    attr_version: Option<FileId>,
    /// Attributes of that version, if the inode is bound to it. Of a directory, the last ones that
    /// the kernel got.
    version_attr: Option<CompactAttr>,
    /// True if this process has read the version that the inode is bound to.
    was_read: bool,
    /// True if it came while the table was small, as the mount points of a starting pod do.
    is_early: bool,
    /// Number of `getattr` requests after which the kernel surely has the size. See [`size_check`].
    unconfirmed_getattrs: u8,
    /// The open handles. `None` if the file was never opened.
    opens: Option<Box<InodeOpens>>,
    /// The end of the version that was last read to its end.
    end: Option<VersionEnd>,
    /// The bytes that were read of the version that was open last.
    read: Option<Box<ReadBytes>>,
    /// The inode's place in the shared records.
    record: Option<RecordId>,
    /// True if it was changed since it was saved there.
    is_unsaved: bool,
}

/// The result of a look-up in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InodeLookup {
    /// The inode. One more look-up is counted for it.
    pub(crate) ino: u64,
    /// Attributes of the version that is open, to be returned instead of the store's.
    pub(crate) pinned_attr: Option<FileAttr>,
    /// True if the inode has another version, and may have to switch to the new one.
    pub(crate) version_conflict: bool,
}

impl InodeTable {
    /// Returns a table that holds only the root.
    pub(crate) fn new(binding: InodeBinding) -> Self {
        match binding {
            InodeBinding::Number => Self::with_derivation(binding, numbered::derive_stand_in),
            InodeBinding::Name | InodeBinding::Version => {
                Self::with_derivation(binding, derive_ino)
            }
        }
    }

    /// Like [`new`](Self::new), with another derivation of numbers; tests use one with many
    /// collisions.
    fn with_derivation(binding: InodeBinding, derive: DeriveIno) -> Self {
        let mut inodes = InodeMap::default();
        let mut root = Inode::new(ROOT, "", FileType::Directory, 0);
        root.lookups = 1;
        inodes.insert(ROOT, root);
        Self {
            root: Box::from(""),
            binding,
            inodes,
            displaced: HashMap::new(),
            extra_names: ExtraNames::new(),
            lost_names: ExtraNames::new(),
            forgotten: forgotten::ForgottenInodes::default(),
            freed_names: 0,
            derive,
        }
    }

    /// Makes the directory `path` of the namespace the root of the mount.
    pub(crate) fn with_root(mut self, path: &str) -> Self {
        self.root = path.trim_end_matches('/').into();
        self
    }

    /// Returns the path of the mount's root in the namespace; "" for the root of the namespace.
    pub(crate) fn root(&self) -> &str {
        &self.root
    }

    /// Returns the number of inodes, including the root.
    pub(crate) fn len(&self) -> usize {
        self.inodes.len()
    }

    /// Returns the path of an inode in the namespace: absolute, `/` for the root of the namespace.
    pub(crate) fn path(&self, ino: u64) -> Option<String> {
        let mut names = Vec::with_capacity(8);
        let mut at = ino;
        while at != ROOT {
            let inode = self.inodes.get(&at)?;
            names.push(&*inode.name);
            at = inode.parent;
        }
        let below: usize = names.iter().map(|name| name.len() + 1).sum();
        let mut path = String::with_capacity(self.root.len() + below + 1);
        path.push_str(&self.root);
        for name in names.iter().rev() {
            path.push('/');
            path.push_str(name);
        }
        if path.is_empty() {
            path.push('/');
        }
        Some(path)
    }

    /// Returns the path of `name` in the directory `parent`.
    pub(crate) fn child_path(&self, parent: u64, name: &str) -> Option<String> {
        let mut path = self.path(parent)?;
        if !path.ends_with('/') {
            path.push('/');
        }
        path.push_str(name);
        Some(path)
    }

    /// Returns the parent of an inode. The root is its own parent.
    pub(crate) fn parent(&self, ino: u64) -> Option<u64> {
        self.inodes.get(&ino).map(|inode| inode.parent)
    }

    /// Returns the number that [`lookup`](Self::lookup) would return, without counting a look-up.
    pub(crate) fn peek(&self, parent: u64, name: &str) -> u64 {
        self.find(parent, name).unwrap_or_else(|free| free.ino)
    }

    /// Counts one look-up of `name` in `parent`, which the caller must pass on to the kernel or
    /// take back with [`forget`](Self::forget). Returns `None` if `parent` is unknown.
    ///
    /// `version` is that of the attributes that the caller will return and pass to
    /// [`keep_attr`](Self::keep_attr). If another version is open under this name, or the inode is
    /// bound to another version, the name moves to a new inode. Open handles keep the old inode
    /// with its pages and attributes.
    pub(crate) fn lookup(
        &mut self,
        parent: u64,
        name: &str,
        kind: FileType,
        version: Option<FileId>,
    ) -> Option<InodeLookup> {
        self.lookup_name(parent, name, kind, version, false)
    }

    /// Like [`lookup`](Self::lookup), but if the inode has another version and may switch to this
    /// one, it keeps the name and the result reports a
    /// [`version_conflict`](InodeLookup::version_conflict).
    pub(crate) fn lookup_or_conflict(
        &mut self,
        parent: u64,
        name: &str,
        kind: FileType,
        version: Option<FileId>,
    ) -> Option<InodeLookup> {
        self.lookup_name(parent, name, kind, version, true)
    }

    /// Finds or makes the inode of a name, and counts the look-up. `may_conflict` selects
    /// [`lookup_or_conflict`](Self::lookup_or_conflict).
    fn lookup_name(
        &mut self,
        parent: u64,
        name: &str,
        kind: FileType,
        version: Option<FileId>,
        may_conflict: bool,
    ) -> Option<InodeLookup> {
        if !self.inodes.contains_key(&parent) {
            return None;
        }
        let mut found = self.find(parent, name);
        let mut version_conflict = false;
        if let Ok(ino) = found
            // A mount may have taken the name from a volume.
            && (self.stands_for_other(ino, kind, version) || self.is_numbered(ino))
        {
            version_conflict = may_conflict
                && kind == FileType::RegularFile
                && self.may_switch(ino)
                && !self.is_numbered(ino);
            if !version_conflict {
                self.detach(ino);
                found = self.find(parent, name);
            }
        }
        let ino = found.unwrap_or_else(|free| self.insert(parent, name, kind, free));
        let inode = self.inodes.get_mut(&ino)?;
        let pinned_attr = inode.pinned_attr(ino);
        if pinned_attr.is_none() && !version_conflict {
            inode.kind = kind;
            inode.note_answered_version(version, self.binding);
        }
        inode.lookups += 1;
        Some(InodeLookup {
            ino,
            pinned_attr,
            version_conflict,
        })
    }

    /// Reports whether the regular file `ino` may have to switch to a later version: because it is
    /// open, or because it is bound to a version whose end is known.
    fn may_switch(&self, ino: u64) -> bool {
        let may_switch = |inode: &Inode| {
            let is_open = inode.opens.as_ref().is_some_and(|opens| !opens.is_closed());
            let bound = inode.bound_attr();
            // Every file continues an empty one, whose end need not be known.
            let has_end = bound.is_some_and(|attr| attr.size() == 0 || inode.end.is_some());
            inode.kind == FileType::RegularFile && (is_open || has_end)
        };
        self.inodes.get(&ino).is_some_and(may_switch)
    }

    /// Returns the version that is open on `ino`, or that it is bound to.
    pub(crate) fn pinned_version(&self, ino: u64) -> Option<FileId> {
        self.inodes.get(&ino)?.pinned_version()
    }

    /// Reports whether a version other than `version` is open on `ino`, or bound to it.
    pub(crate) fn has_other_version(&self, ino: u64, version: FileId) -> bool {
        let pinned = self.pinned_version(ino);
        pinned.is_some_and(|pinned| pinned != version)
    }

    /// Keeps the attributes of the version that `ino` is bound to. The inode has them until it
    /// switches to a later version, whatever its name holds by then. Also keeps those of a
    /// directory. Does nothing for files whose inodes are bound to names.
    pub(crate) fn keep_attr(&mut self, ino: u64, attr: &FileAttr) {
        let is_dir = attr.kind == FileType::Directory;
        if (is_dir || self.binding == InodeBinding::Version)
            && let Some(inode) = self.inodes.get_mut(&ino)
            && (is_dir || inode.attr_version.is_some())
        {
            inode.version_attr = Some(CompactAttr::new(attr));
        }
    }

    /// Reports whether `ino` is a directory.
    pub(crate) fn is_directory(&self, ino: u64) -> bool {
        self.inodes
            .get(&ino)
            .is_some_and(|inode| inode.kind == FileType::Directory)
    }

    /// Reports whether `ino` is a regular file.
    pub(crate) fn is_regular_file(&self, ino: u64) -> bool {
        (self.inodes.get(&ino)).is_some_and(|inode| inode.kind == FileType::RegularFile)
    }

    /// Returns the last attributes that the kernel got for `ino`, if it is a directory.
    pub(crate) fn last_directory_attr(&self, ino: u64) -> Option<FileAttr> {
        let kind = FileType::Directory;
        let inode = self.inodes.get(&ino).filter(|inode| inode.kind == kind)?;
        Some(FileAttr {
            kind,
            ..inode.version_attr?.expand(ino)
        })
    }

    /// Counts a look-up of `name` in `parent` if it has an inode, and returns its number and type.
    pub(crate) fn lookup_again(&mut self, parent: u64, name: &str) -> Option<(u64, FileType)> {
        let ino = self.find(parent, name).ok()?;
        let inode = self.inodes.get_mut(&ino)?;
        inode.lookups += 1;
        Some((ino, inode.kind))
    }

    /// Returns the number that distinguishes `ino` from earlier inodes with the same number.
    pub(crate) fn generation(&self, ino: u64) -> Generation {
        let inode = self.inodes.get(&ino);
        Generation(inode.map_or(0, |inode| u64::from(inode.generation)))
    }

    /// Returns the version that `ino` is bound to, and its attributes. `None` if it is bound to a
    /// name, or its version is unknown.
    pub(crate) fn bound_version(&self, ino: u64) -> Option<(FileId, FileAttr)> {
        let inode = self.inodes.get(&ino)?;
        Some((inode.attr_version?, inode.bound_attr()?.expand(ino)))
    }

    /// Returns the parent of an inode and its name there.
    pub(crate) fn name_of(&self, ino: u64) -> Option<(u64, &str)> {
        let inode = self.inodes.get(&ino)?;
        Some((inode.parent, &inode.name))
    }

    /// Like [`name_of`](Self::name_of), with a copy of the name.
    pub(crate) fn owned_name(&self, ino: u64) -> Option<(u64, Box<str>)> {
        self.name_of(ino).map(|(dir, name)| (dir, name.into()))
    }

    /// Takes back `count` look-ups. Removes the inode when none is left and no child is known, and
    /// reports whether it is gone.
    pub(crate) fn forget(&mut self, ino: u64, count: u64) -> bool {
        if ino == ROOT {
            return false;
        }
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.lookups = inode.lookups.saturating_sub(count);
            self.remove_unused(ino);
        }
        !self.inodes.contains_key(&ino)
    }

    /// Frees the name of `ino` for another inode. The kernel may continue to use `ino`.
    pub(crate) fn detach(&mut self, ino: u64) {
        let Some(inode) = self.inodes.get_mut(&ino) else {
            return;
        };
        if ino == ROOT || inode.detached {
            return;
        }
        // The inode itself stays for as long as the kernel uses it; only its name is free.
        inode.detached = true;
        self.freed_names = self.freed_names.wrapping_add(1);
        let key = (inode.parent, inode.name.clone());
        if self.displaced.get(&key) == Some(&ino) {
            self.displaced.remove(&key);
        }
        self.remove_extra_names(ino);
    }

    /// Detaches `ino`, whose pages may be wrong, and binds it to a version that no file has. Programs
    /// that have it open then cannot complete these pages with others.
    pub(crate) fn condemn(&mut self, ino: u64) {
        self.handle_group(ino)
            .is_condemned
            .store(true, Ordering::Relaxed);
        self.detach(ino);
        if let Some(inode) = self.inodes.get_mut(&ino) {
            (inode.attr_version, inode.end) = (Some(FileId([0; 16])), None);
        }
    }

    /// Records that the kernel gets attributes of `version` for `ino`. Returns the attributes to
    /// send instead, if a version is open or bound.
    ///
    /// # Errors
    /// [`Replaced`] if the name belongs to another inode by now, or holds another kind of
    /// file.
    pub(crate) fn note_attributes(
        &mut self,
        ino: u64,
        kind: FileType,
        version: Option<FileId>,
    ) -> Result<Option<FileAttr>, Replaced> {
        let is_replaced = self.is_replaced(ino);
        let inode = self.inodes.get_mut(&ino).ok_or(Replaced)?;
        if let Some(pinned_attr) = inode.pinned_attr(ino) {
            return Ok(Some(pinned_attr));
        }
        if inode.kind != kind || is_replaced {
            return Err(Replaced);
        }
        inode.note_answered_version(version, self.binding);
        Ok(None)
    }

    /// Returns the attributes of the version that is open on `ino`, or that it is bound to.
    pub(crate) fn pinned_attr(&self, ino: u64) -> Option<FileAttr> {
        self.inodes.get(&ino)?.pinned_attr(ino)
    }

    /// Counts an open of `version` on `ino`. `attr` are the attributes of that version.
    ///
    /// # Errors
    /// [`Replaced`] if another version is open on this inode: its name is then free for a
    /// new inode, which the kernel gets when it looks the name up again. Also if the inode was
    /// replaced before.
    pub(crate) fn open(
        &mut self,
        ino: u64,
        version: FileId,
        attr: FileAttr,
    ) -> Result<CacheAdvice, Replaced> {
        let is_replaced = self.is_replaced(ino);
        let inode = self.inodes.get_mut(&ino).ok_or(Replaced)?;
        if is_replaced {
            return Err(Replaced);
        }
        let attr_version = inode.attr_version;
        let opens = inode.opens.get_or_insert_with(Box::default);
        match opens.open(version, attr) {
            Some(keep_pages) => {
                inode.attr_version = Some(version);
                Ok(CacheAdvice {
                    keep_pages,
                    refresh_attributes: attr_version != Some(version),
                })
            }
            None => {
                self.detach_version(ino);
                Err(Replaced)
            }
        }
    }

    /// Counts an open of `draft` on `ino`. All open handles read the draft from now on.
    ///
    /// # Errors
    /// [`Replaced`] under the same conditions as for [`open`](Self::open).
    pub(crate) fn open_draft(
        &mut self,
        ino: u64,
        draft: &Arc<Draft>,
    ) -> Result<CacheAdvice, Replaced> {
        let is_replaced = self.is_replaced(ino);
        let inode = self.inodes.get_mut(&ino).ok_or(Replaced)?;
        if is_replaced {
            return Err(Replaced);
        }
        let opens = inode.opens.get_or_insert_with(Box::default);
        match opens.open_draft(draft) {
            Some(keep_pages) => {
                let attr_version = inode.attr_version;
                inode.attr_version = draft.version();
                Ok(CacheAdvice {
                    keep_pages,
                    refresh_attributes: attr_version.is_none()
                        || attr_version != inode.attr_version,
                })
            }
            None => {
                self.detach_version(ino);
                Err(Replaced)
            }
        }
    }

    /// Lets the open handles of `ino` read `draft`, if it was written over the version that they
    /// have open. Otherwise they keep their version, and the name is freed for a new inode.
    pub(crate) fn join_draft(&mut self, ino: u64, draft: &Arc<Draft>) {
        let Some(inode) = self.inodes.get_mut(&ino) else {
            return;
        };
        if let Some(opens) = inode.opens.as_mut().filter(|opens| !opens.is_closed())
            && !opens.join_draft(draft)
        {
            self.detach_version(ino);
        }
    }

    /// Lets the open handles of `ino` read `draft`, whatever version it belongs to.
    pub(crate) fn switch_to_draft(&mut self, ino: u64, draft: &Arc<Draft>) {
        if let Some(inode) = self.inodes.get_mut(&ino)
            && let Some(opens) = &mut inode.opens
        {
            opens.switch_to_draft(draft);
            inode.attr_version = draft.version();
        }
    }

    /// Lets the open handles of `ino` read `draft`. Until [`finish_switch`](Self::finish_switch),
    /// the inode still shows the version `left` and its attributes `attr`.
    pub(crate) fn begin_switch(
        &mut self,
        ino: u64,
        draft: &Arc<Draft>,
        left: FileId,
        attr: FileAttr,
    ) {
        let opens = self.opens_mut(ino);
        // The last handle may have been closed since the switch was decided.
        if let Some(opens) = opens.filter(|opens| !opens.is_closed()) {
            opens.switch_to_draft(draft);
            opens.show_previous((left, attr));
        }
    }

    /// Binds `ino` to `version`, which continues the one that it is bound to, and has the
    /// attributes `attr`. Until [`finish_switch`](Self::finish_switch), the inode still shows the
    /// old one.
    pub(crate) fn begin_rebind(&mut self, ino: u64, version: FileId, attr: &FileAttr) {
        let previous = self.bound_version(ino);
        if let Some(inode) = self.inodes.get_mut(&ino)
            && let Some(previous) = previous
        {
            let opens = inode.opens.get_or_insert_with(Box::default);
            opens.show_previous(previous);
            inode.attr_version = Some(version);
            inode.version_attr = Some(CompactAttr::new(attr));
        }
    }

    /// Remembers the `end` of the version that `ino` has begun to switch to, for a process that has
    /// to finish the switch.
    pub(crate) fn expect_end(&mut self, ino: u64, end: VersionEnd) {
        if let Some(opens) = self.opens_mut(ino) {
            opens.next_end = Some(end);
        }
    }

    /// Shows the version that `ino` has had since [`begin_switch`](Self::begin_switch) or
    /// [`begin_rebind`](Self::begin_rebind).
    pub(crate) fn finish_switch(&mut self, ino: u64) {
        if let Some(inode) = self.inodes.get_mut(&ino)
            && let Some(opens) = &mut inode.opens
        {
            opens.finish_switch();
            if self.binding != InodeBinding::Version {
                inode.attr_version = opens.open_version();
            }
        }
    }

    /// Returns the draft of the file, if it was written since its first open handle was opened.
    pub(crate) fn draft(&self, ino: u64) -> Option<Arc<Draft>> {
        self.inodes.get(&ino)?.opens.as_ref()?.group().draft()
    }

    /// Returns the state of the handles of `ino`, to change it.
    fn opens_mut(&mut self, ino: u64) -> Option<&mut InodeOpens> {
        self.inodes.get_mut(&ino)?.opens.as_deref_mut()
    }

    /// Returns the state shared by all open handles of `ino`.
    pub(crate) fn handle_group(&mut self, ino: u64) -> Arc<HandleGroup> {
        let Some(inode) = self.inodes.get_mut(&ino) else {
            return Arc::default();
        };
        let opens = inode.opens.get_or_insert_with(Box::default);
        Arc::clone(opens.group())
    }

    /// Notes a read or write through a handle whose open of `version` was answered without
    /// [`keep_pages`](CacheAdvice::keep_pages). It proves that the kernel has dropped older pages.
    pub(crate) fn confirm_pages_dropped(&mut self, ino: u64, version: Option<FileId>) {
        if let Some(opens) = self.opens_mut(ino) {
            opens.confirm_pages_dropped(version);
        }
    }

    /// Takes a closed handle off the count of open ones, to which [`open`](Self::open) or
    /// [`open_draft`](Self::open_draft) has added it.
    pub(crate) fn release(&mut self, ino: u64) {
        if let Some(opens) = self.opens_mut(ino) {
            opens.release();
        }
    }

    /// Reports whether `ino` has a version open, or is bound to one, that its name does not hold
    /// any more.
    fn stands_for_other(&self, ino: u64, kind: FileType, version: Option<FileId>) -> bool {
        let Some(inode) = self.inodes.get(&ino) else {
            return false;
        };
        let pinned = inode.pinned_version();
        pinned.is_some_and(|taken| kind != inode.kind || version.is_some_and(|v| v != taken))
    }

    /// Returns the attached inode of a name, or the number for a new one.
    fn find(&self, parent: u64, name: &str) -> Result<u64, FreeIno> {
        // The key needs an allocation, which look-ups pay only if something is displaced.
        if !self.displaced.is_empty()
            && let Some(ino) = self.displaced.get(&(parent, Box::from(name)))
        {
            return Ok(*ino);
        }
        let mut attempt = 0;
        let mut free = None;
        loop {
            let ino = (self.derive)(parent, name, attempt);
            match self.inodes.get(&ino) {
                _ if ino <= ROOT => {}
                Some(inode) if attempt == 0 && inode.is_named(parent, name) => return Ok(ino),
                Some(_) => {}
                None => free = Some(ino),
            }
            if let Some(ino) = free {
                return Err(FreeIno { ino, attempt });
            }
            attempt += 1;
        }
    }

    /// Adds an inode with the free number `free`. It gets its previous generation if it is the one
    /// that the kernel forgot under this number.
    fn insert(&mut self, parent: u64, name: &str, kind: FileType, free: FreeIno) -> u64 {
        let known = self.forgotten.remove(free.ino);
        let known = known.filter(|it| it.parent == parent && *it.name == *name);
        let generation = known.map_or(self.freed_names % numbered::NUMBERED, |it| it.generation);
        let inode = Inode::new(parent, name, kind, generation);
        self.inodes.insert(free.ino, inode);
        if free.attempt > 0 {
            self.displaced.insert((parent, name.into()), free.ino);
        }
        if let Some(parent) = self.inodes.get_mut(&parent) {
            parent.children += 1;
        }
        free.ino
    }

    /// Removes `ino` if it has neither look-ups nor children, then its parent likewise, and so on.
    fn remove_unused(&mut self, ino: u64) {
        let mut at = ino;
        while at != ROOT {
            let Some(inode) = self.inodes.remove_unused(at) else {
                return;
            };
            let (parent, mut name) = (inode.parent, inode.name);
            if !inode.detached {
                if !self.displaced.is_empty() {
                    // The name is moved into the key and back, which saves a copy for each
                    // forgotten inode.
                    let key = (parent, name);
                    if self.displaced.get(&key) == Some(&at) {
                        self.displaced.remove(&key);
                    }
                    name = key.1;
                }
                let forgotten = forgotten::ForgottenInode {
                    parent,
                    name,
                    kind: inode.kind,
                    generation: inode.generation,
                };
                self.forgotten.insert(at, forgotten);
            }
            self.remove_extra_names(at);
            self.take_lost_names(at);
            at = parent;
            if let Some(parent) = self.inodes.get_mut(&at) {
                parent.children -= 1;
            }
        }
    }
}

impl Inode {
    /// Returns an attached inode without look-ups.
    fn new(parent: u64, name: &str, kind: FileType, generation: u32) -> Self {
        Self {
            parent,
            name: name.into(),
            lookups: 0,
            children: 0,
            kind,
            detached: false,
            generation,
            attr_version: None,
            version_attr: None,
            was_read: false,
            is_early: false,
            unconfirmed_getattrs: 0,
            opens: None,
            end: None,
            read: None,
            record: None,
            is_unsaved: false,
        }
    }

    /// Returns the version that is open or bound.
    fn pinned_version(&self) -> Option<FileId> {
        let open = self.opens.as_ref().and_then(|opens| opens.open_version());
        open.or_else(|| self.bound_attr().and(self.attr_version))
    }

    /// Returns the attributes of the version that is open or bound.
    fn pinned_attr(&self, ino: u64) -> Option<FileAttr> {
        let open = self.opens.as_ref().and_then(|opens| opens.pinned_attr());
        open.or_else(|| Some(self.bound_attr()?.expand(ino)))
    }

    /// Returns the attributes of the version that the inode is bound to.
    fn bound_attr(&self) -> Option<CompactAttr> {
        self.version_attr
            .filter(|_| self.kind != FileType::Directory)
    }

    /// Reports whether this is the attached inode of `name` in `parent`.
    fn is_named(&self, parent: u64, name: &str) -> bool {
        !self.detached && self.parent == parent && *self.name == *name
    }
}

/// The inode no longer stands for what its name holds. The kernel has to look the name up again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Replaced;

/// An unused inode number, and how many candidates before it were taken.
#[derive(Debug, Clone, Copy)]
struct FreeIno {
    ino: u64,
    attempt: u32,
}

/// Derives an inode number by hashing.
fn derive_ino(parent: u64, name: &str, attempt: u32) -> u64 {
    // The hasher's keys are fixed, so a tree has the same numbers in every mount by the same build.
    // A name that is chosen to collide costs one more probe, nothing else.
    let mut hasher = DefaultHasher::new();
    (parent, name, attempt).hash(&mut hasher);
    // The top bit stays clear: it marks the control directory, and some tools read inode numbers as
    // signed.
    hasher.finish() & (u64::MAX >> 1)
}

#[cfg(test)]
mod tests;
