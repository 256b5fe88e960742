//! Makes sure that the kernel has the size of the version that is open.
//!
//! The kernel discards the answer to a `getattr` if the attributes are invalidated meanwhile, and
//! goes on to read with the size of another version: it cuts the file short, or adds zeros. So
//! after a change, an open file is not invalidated again until the kernel has taken its size. No
//! invalidation is needed for that long, because the kernel may not cache the answers.

use fuser::FileType;
use millpond_proto::FileId;

use super::{Inode, InodeBinding, InodeTable};

/// The `getattr` requests after which the kernel has the size. The first may overlap with the
/// invalidation, the second is taken, and the third shows that it was.
const GETATTRS_TO_CONFIRM: u8 = 3;

impl Inode {
    /// Records that an answer gives the kernel the attributes of `version`. If it had others, its
    /// size counts as unconfirmed: it discards an answer that another one has overtaken.
    pub(super) fn note_answered_version(&mut self, version: Option<FileId>, binding: InodeBinding) {
        let is_other = self.lookups > 0 && self.attr_version != version;
        if is_other
            && self.kind == FileType::RegularFile
            && binding != InodeBinding::Version
            && !self.is_in_use()
        {
            self.unconfirmed_getattrs = GETATTRS_TO_CONFIRM;
        }
        self.attr_version = version;
    }
}

impl InodeTable {
    /// Records that another client changes the file `ino`. Reports whether its attributes may be
    /// invalidated, which must happen before the table is unlocked.
    pub(crate) fn begin_invalidation(&mut self, ino: u64) -> bool {
        let inode = self.inodes.get_mut_unnoted(ino);
        // An inode that is bound to a version keeps its size.
        let Some(inode) = inode.filter(|inode| {
            inode.kind == FileType::RegularFile && self.binding != InodeBinding::Version
        }) else {
            return true;
        };
        if inode.is_in_use() {
            return inode.unconfirmed_getattrs == 0;
        }
        inode.unconfirmed_getattrs = GETATTRS_TO_CONFIRM;
        true
    }

    /// Reports whether the kernel has to drop the attributes of `ino`, which is being opened.
    /// `are_of_other_version` says that it is known to have wrong ones.
    pub(crate) fn must_drop_attributes(&mut self, ino: u64, are_of_other_version: bool) -> bool {
        let is_first = !self.has_several_handles(ino);
        let Some(inode) = self.inodes.get_mut_unnoted(ino) else {
            return are_of_other_version;
        };
        if are_of_other_version {
            inode.unconfirmed_getattrs = GETATTRS_TO_CONFIRM;
        }
        are_of_other_version || (is_first && inode.unconfirmed_getattrs > 0)
    }

    /// Records that the kernel may have another size than the open file `ino`. The caller must then
    /// drop its attributes, because the next change will not.
    pub(crate) fn note_unconfirmed_size(&mut self, ino: u64) {
        if let Some(inode) = self.inodes.get_mut_unnoted(ino) {
            inode.unconfirmed_getattrs = GETATTRS_TO_CONFIRM;
        }
    }

    /// Reports whether `ino` is open and would not be invalidated now, so that no answer with its
    /// attributes may be cached.
    pub(crate) fn awaits_size(&self, ino: u64) -> bool {
        let awaits = |inode: &Inode| inode.is_in_use() && inode.unconfirmed_getattrs > 0;
        self.inodes.get(&ino).is_some_and(awaits)
    }

    /// Counts a `getattr` of `ino`. Reports whether the kernel may cache the answer.
    pub(crate) fn count_getattr(&mut self, ino: u64) -> bool {
        self.inodes.get_mut_unnoted(ino).is_none_or(|inode| {
            inode.unconfirmed_getattrs = inode.unconfirmed_getattrs.saturating_sub(1);
            inode.unconfirmed_getattrs == 0
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attr::placeholder_attr;
    use crate::inode::ROOT;

    #[test]
    fn an_open_drops_the_size_only_if_a_listing_has_brought_another_version() {
        for (listed, drops) in [(FileId([1; 16]), false), (FileId([2; 16]), true)] {
            let mut table = InodeTable::new(InodeBinding::Name);
            let kind = FileType::RegularFile;
            table.lookup(ROOT, "f", kind, Some(FileId([1; 16])));
            let ino = table.lookup(ROOT, "f", kind, Some(listed)).unwrap().ino;
            let opened = table
                .open(ino, listed, placeholder_attr(ino, kind))
                .unwrap();
            assert_eq!(
                table.must_drop_attributes(ino, opened.refresh_attributes),
                drops
            );
        }
    }

    #[test]
    fn an_open_file_is_invalidated_only_when_the_kernel_has_its_size() {
        let (mut table, version) = (InodeTable::new(InodeBinding::Name), FileId([1; 16]));
        let kind = FileType::RegularFile;
        let ino = table.lookup(ROOT, "f", kind, Some(version)).unwrap().ino;
        assert!(table.count_getattr(ino) && !table.must_drop_attributes(ino, false));
        assert!(table.begin_invalidation(ino) && table.begin_invalidation(ino));
        table
            .open(ino, version, placeholder_attr(ino, kind))
            .unwrap();
        assert!(table.must_drop_attributes(ino, false));
        for is_confirmed in [false, false, true] {
            assert!(!table.begin_invalidation(ino));
            assert_eq!(table.count_getattr(ino), is_confirmed);
        }
        assert!(table.begin_invalidation(ino) && table.count_getattr(ino));
    }
}
