//! Inodes that are bound to those of a formatted volume. All names of a file lead to one inode, and
//! its number tells the volume and the file.

use fuser::FileType;
use millpond_client::InodeId;
use millpond_proto::{FileId, MountId};

use super::names::DirAndName;
use super::{FreeIno, Inode, InodeBinding, InodeLookup, InodeTable, ROOT, derive_ino};

/// The generation that marks such an inode. A volume uses no number twice, so it needs no other.
pub(super) const NUMBERED: u32 = u32::MAX;

/// The low bits of a number, which are those of the file in its volume.
const FILE_BITS: u32 = 40;

/// The bit of the numbers that are derived from names, if the root of the mount is in a volume.
const STAND_IN: u64 = 1 << 62;

/// Most lost names that are remembered of one file.
const MAX_LOST_NAMES: usize = 8;

/// Derives the number for a name where all low numbers belong to a volume.
pub(super) fn derive_stand_in(parent: u64, name: &str, attempt: u32) -> u64 {
    derive_ino(parent, name, attempt) | STAND_IN
}

/// Converts between the inodes of volumes and those of the kernel. The volume at the root of the
/// mount keeps its numbers, and others have the number of their mount in the high bits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VolumeNumbers {
    root: Option<MountId>,
}

impl VolumeNumbers {
    pub(crate) const fn new(root: Option<MountId>) -> Self {
        Self { root }
    }

    /// Returns the kernel's number; `None` if the numbers are too high for that.
    pub(crate) fn ino(self, (mount, number): InodeId) -> Option<u64> {
        let volume = match self.root == Some(mount) {
            true => 0,
            false => mount.0.checked_add(1)?,
        };
        (number >> FILE_BITS == 0 && volume < STAND_IN >> FILE_BITS)
            .then_some(volume << FILE_BITS | number)
    }

    /// Undoes [`ino`](Self::ino).
    pub(crate) fn id(self, ino: u64) -> Option<InodeId> {
        let mount = (ino >> FILE_BITS)
            .checked_sub(1)
            .map(MountId)
            .or(self.root)?;
        Some((mount, ino & ((1 << FILE_BITS) - 1)))
    }
}

impl InodeTable {
    /// Reports whether the known inode `ino` is bound to one of a volume.
    pub(crate) fn is_numbered(&self, ino: u64) -> bool {
        // A process of release 0.4.0 has left its inodes without the mark.
        let is_low = self.binding == InodeBinding::Number && ino != ROOT && ino >> FILE_BITS == 0;
        (self.inodes.get(&ino)).is_some_and(|inode| is_low || inode.generation == NUMBERED)
    }

    /// Reports whether the file `ino` cannot be found any more. In a volume that needs no name.
    pub(super) fn is_replaced(&self, ino: u64) -> bool {
        self.inodes.get(&ino).is_some_and(|inode| inode.detached) && !self.is_numbered(ino)
    }

    /// Returns the inode that has `name` in `parent`.
    pub(crate) fn child(&self, parent: u64, name: &str) -> Option<u64> {
        self.find(parent, name).ok()
    }

    /// Reports whether `name` in `parent` is a directory that is known by its name. It stays so
    /// when a volume turns out to have it, since it may be a program's working directory.
    pub(crate) fn has_plain_directory(&self, parent: u64, name: &str) -> bool {
        let is_plain = |ino| self.is_directory(ino) && !self.is_numbered(ino);
        self.child(parent, name).is_some_and(is_plain)
    }

    /// Reports whether `ino` and all directories above it have their names.
    pub(crate) fn is_attached(&self, mut ino: u64) -> bool {
        while ino != ROOT {
            match self.inodes.get(&ino) {
                Some(inode) if !inode.detached => ino = inode.parent,
                _ => return false,
            }
        }
        true
    }

    /// Returns the names in a volume by which the kernel may have come to `ino`, with their inodes,
    /// and the directory at which they begin.
    pub(crate) fn trusted_names(&self, mut ino: u64) -> (u64, Vec<(u64, &str)>) {
        let mut names = Vec::new();
        while self.is_numbered(ino)
            && let Some(inode) = self.inodes.get(&ino).filter(|inode| !inode.detached)
        {
            names.push((ino, &*inode.name));
            ino = inode.parent;
        }
        names.reverse();
        (ino, names)
    }

    /// Attaches the inode `ino` to a name if both are unknown, and reports whether the name leads to
    /// it now. A look-up of the inode has to follow.
    pub(crate) fn claim(&mut self, parent: u64, name: &str, kind: FileType, ino: u64) -> bool {
        if let Some(found) = self.child(parent, name) {
            return found == ino;
        }
        if self.inodes.contains_key(&ino) || !self.inodes.contains_key(&parent) {
            return false;
        }
        self.insert(parent, name, kind, FreeIno { ino, attempt: 1 });
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.generation = NUMBERED;
        }
        true
    }

    /// Like [`claim`](Self::claim), and corrects what the table knows of the name and the inode. So
    /// the answer must not be older than any change of the table. `is_linked` says that the file has
    /// other names too.
    pub(crate) fn bind(
        &mut self,
        (parent, name): (u64, &str),
        kind: FileType,
        ino: u64,
        is_linked: bool,
    ) {
        if self.child(parent, name).is_some_and(|found| found != ino) {
            self.unlink(parent, name);
        }
        // A directory that another client has moved may still be above its new parent here.
        if self.claim(parent, name, kind, ino)
            || !self.is_numbered(ino)
            || ino == parent
            || self.is_below(parent, ino)
        {
            return;
        }
        let attached = self.inodes.get(&ino).filter(|inode| !inode.detached);
        let old = attached.map(|inode| (inode.parent, inode.name.clone()));
        if old.is_some() && is_linked {
            return self.link(ino, parent, name);
        }
        let Some(dir) = self.inodes.get_mut(&parent) else {
            return;
        };
        dir.children += 1;
        // The kernel itself moves a directory that it finds under another name.
        if let Some(old) = old.filter(|_| kind != FileType::Directory) {
            let lost = self.lost_names.entry(ino).or_default();
            lost.insert(0, old);
            lost.truncate(MAX_LOST_NAMES);
        }
        self.detach(ino);
        if let Some(inode) = self.inodes.get_mut(&ino) {
            (inode.name, inode.detached) = (name.into(), false);
            let left = std::mem::replace(&mut inode.parent, parent);
            self.displaced.insert((parent, name.into()), ino);
            self.remove_child(left);
        }
    }

    /// Returns the names that [`bind`](Self::bind) has taken from `ino` since the last call.
    pub(crate) fn take_lost_names(&mut self, ino: u64) -> Vec<DirAndName> {
        match self.lost_names.is_empty() {
            true => Vec::new(),
            false => self.lost_names.remove(&ino).unwrap_or_default(),
        }
    }

    /// Counts a look-up of the known inode `ino` with attributes of `version`.
    pub(crate) fn lookup_number(
        &mut self,
        ino: u64,
        version: Option<FileId>,
    ) -> Option<InodeLookup> {
        let inode = self.inodes.get_mut(&ino)?;
        let pinned = inode.pinned_version();
        if pinned.is_none() {
            inode.note_lookup(version, self.binding);
        }
        inode.lookups += 1;
        Some(InodeLookup {
            ino,
            pinned_attr: inode.pinned_attr(ino),
            version_conflict: pinned
                .zip(version)
                .is_some_and(|(open, found)| open != found),
        })
    }

    /// Counts a look-up of `ino`, which a listing shows under a name that it could not
    /// [`claim`](Self::claim). The kernel must not trust that entry.
    pub(crate) fn lookup_unclaimed(
        &mut self,
        (parent, name): (u64, &str),
        kind: FileType,
        mut ino: u64,
        is_outdated: bool,
    ) -> Option<InodeLookup> {
        // The kernel would move a directory back to the name that it has just left.
        let would_move = is_outdated && kind == FileType::Directory;
        let mut generation = NUMBERED;
        if self.inodes.contains_key(&ino) && (would_move || !self.is_numbered(ino)) {
            let mut candidates = (1..).map(|attempt| derive_stand_in(parent, name, attempt));
            (ino, generation) = (candidates.find(|it| !self.inodes.contains_key(it))?, 0);
        }
        if !self.inodes.contains_key(&ino) {
            self.inodes.get_mut(&parent)?.children += 1;
            let mut inode = Inode::new(parent, name, kind, generation);
            inode.detached = true;
            self.inodes.insert(ino, inode);
        }
        self.lookup_number(ino, None)
    }

    /// Frees the name of `ino` for the inode of another version. In a volume all have one inode.
    pub(crate) fn detach_version(&mut self, ino: u64) {
        if !self.is_numbered(ino) {
            self.detach(ino);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_tell_the_volume_and_the_file() {
        let numbers = VolumeNumbers::new(Some(MountId(3)));
        assert_eq!(numbers.ino((MountId(3), 77)), Some(77));
        for id in [
            (MountId(3), 77),
            (MountId(0), 77),
            (MountId(4), (1 << 40) - 1),
        ] {
            assert_eq!(numbers.id(numbers.ino(id).unwrap()), Some(id));
        }
        assert_eq!(numbers.ino((MountId(3), 1 << 40)), None);
        assert_eq!(numbers.ino((MountId(1 << 22), 2)), None);
    }

    #[test]
    fn a_file_that_is_found_under_another_name_remembers_the_one_that_it_lost() {
        let (mut table, kind) = (InodeTable::new(InodeBinding::Name), FileType::RegularFile);
        let plain = table.lookup(ROOT, "plain", kind, None).unwrap().ino;
        for name in ["old", "new"] {
            table.bind((ROOT, name), kind, 5 << 40, false);
            table.lookup_number(5 << 40, None).unwrap();
        }
        assert!(table.is_numbered(5 << 40) && !table.is_numbered(plain));
        assert_eq!(table.trusted_names(5 << 40), (ROOT, vec![(5 << 40, "new")]));
        assert_eq!(table.take_lost_names(5 << 40), [(ROOT, "old".into())]);
        assert_eq!(table.child(ROOT, "old"), None);
    }
}
