//! Inode numbers, by which the kernel names files, and the number of look-ups that it holds for
//! each.
//!
//! A number is derived from the parent's number and the name. So a path has the same number at each
//! look-up, also after the kernel forgot it and the table dropped it. The table holds exactly the
//! inodes that the kernel knows, and their ancestors. It grows and shrinks with the kernel's cache
//! and `inode_limit` keeps that small. Names are stored once; paths are assembled by walking up to
//! the root. The methods for open handles and file versions are in `versions`, and the rules for
//! what the kernel caches of a file in `kernel_file`.

mod affected;
mod forgotten;
mod handle_group;
mod hashing;
mod idle;
mod kernel_file;
mod map;
mod names;
mod numbered;
mod opens;
mod page_fills;
mod read_bytes;
mod readers;
mod saved;
mod version_end;
mod versions;

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use fuser::{FileAttr, FileType, Generation};
use millpond_client::RecordId;
use millpond_proto::FileId;

use crate::attr::CompactAttr;
pub(crate) use affected::AffectedPath;
pub(crate) use handle_group::HandleGroup;
use kernel_file::CachedAttributes;
pub(crate) use kernel_file::{Actions, Event, NewContent, Step};
use map::InodeMap;
use names::ExtraNames;
pub(crate) use numbered::VolumeNumbers;
use opens::InodeOpens;
pub(crate) use read_bytes::{ReadBytes, ReadRun, UncomparedStart};
pub(crate) use saved::{OpenInode, SharedInodes};
pub(crate) use version_end::VersionEnd;
pub(crate) use versions::Replaced;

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
    /// The version whose attributes the kernel got last, and how far it can be trusted to have them.
    cached: CachedAttributes,
    /// Attributes of that version, if the inode is bound to it. Of a directory, the last ones that
    /// the kernel got.
    version_attr: Option<CompactAttr>,
    /// True if this process has opened or read the version that the inode is bound to.
    was_read: bool,
    /// True if it came while the table was small, as the mount points of a starting pod do.
    is_early: bool,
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

    /// Like [`lookup`](Self::lookup). With `may_conflict`, an inode that has another version and
    /// may switch to this one keeps the name, and the result reports a
    /// [`version_conflict`](InodeLookup::version_conflict).
    pub(crate) fn lookup_name(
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
            if std::mem::replace(&mut inode.kind, kind) != kind {
                // The kept attributes of a directory would bind a file or link to them.
                inode.version_attr = None;
            }
            inode.note_lookup(version, self.binding);
        }
        inode.lookups += 1;
        Some(InodeLookup {
            ino,
            pinned_attr,
            version_conflict,
        })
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
        if let Some(draft) = self.draft(ino) {
            draft.set_aside(true);
        }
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
            cached: CachedAttributes::default(),
            version_attr: None,
            was_read: false,
            is_early: false,
            opens: None,
            end: None,
            read: None,
            record: None,
            is_unsaved: false,
        }
    }

    /// Reports whether this is the attached inode of `name` in `parent`.
    fn is_named(&self, parent: u64, name: &str) -> bool {
        !self.detached && self.parent == parent && *self.name == *name
    }
}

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
