//! The end of a file version. It shows whether a later version only appended to it.

use millpond_proto::FileId;
use serde::{Deserialize, Serialize};
// The same in every build, because an upgraded process compares with the hashes of the old one.
use xxhash_rust::xxh3::xxh3_64 as hash;

use super::InodeTable;

/// The last bytes of a file version, as a hash: every inode whose file was read to its end has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionEnd {
    version: FileId,
    /// Number of bytes that the hash covers.
    len: u16,
    hash: u64,
}

impl VersionEnd {
    /// The most bytes that are hashed: enough to recognise an append to a log.
    pub(crate) const MAX_LEN: u16 = 1024;

    /// A file is only taken for a longer version of another one if at least this many bytes before
    /// its old end are the same.
    // A line feed alone is at the same place in many files that have nothing else in common.
    pub(crate) const MIN_COMPARED: u64 = 16;

    /// Describes the end of `version`, of which `read` are the last bytes.
    pub(crate) fn new(version: FileId, read: &[u8]) -> Self {
        let bytes = &read[read.len().saturating_sub(usize::from(Self::MAX_LEN))..];
        Self {
            version,
            len: bytes.len() as u16,
            hash: hash(bytes),
        }
    }

    /// Returns the number of bytes that are needed for a comparison.
    pub(crate) const fn len(self) -> u16 {
        self.len
    }

    /// Reports whether `bytes` begin with this end.
    pub(crate) fn begins(self, bytes: &[u8]) -> bool {
        let begin = bytes.get(..usize::from(self.len));
        begin.is_some_and(|begin| hash(begin) == self.hash)
    }
}

impl InodeTable {
    /// Remembers the end of the version that is open on `ino`, or that it is bound to. Does nothing
    /// if `end` is of another version, or shorter than what is known.
    pub(crate) fn note_end(&mut self, ino: u64, end: VersionEnd) {
        let Some(inode) = self.inodes.get_mut(&ino) else {
            return;
        };
        let known = inode.end.filter(|known| known.version == end.version);
        if inode.pinned_version() == Some(end.version)
            && known.is_none_or(|known| known.len < end.len)
        {
            inode.end = Some(end);
        }
    }

    /// Returns the end of `version`, if it was read through the inode `ino`.
    pub(crate) fn end_of(&self, ino: u64, version: FileId) -> Option<VersionEnd> {
        let end = self.inodes.get(&ino)?.end;
        end.filter(|end| end.version == version)
    }
}

#[cfg(test)]
mod tests {
    use fuser::FileType;

    use super::*;
    use crate::inode::{InodeBinding, ROOT};

    #[test]
    fn an_end_matches_only_the_same_bytes() {
        let end = VersionEnd::new(FileId([1; 16]), b"last line\n");
        assert!(end.begins(b"last line\n") && end.begins(b"last line\nappended\n"));
        assert!(!end.begins(b"last lime\nappended\n") && !end.begins(b"last"));
        let long = [b'x'; 5000];
        assert_eq!(
            VersionEnd::new(FileId([1; 16]), &long).len(),
            VersionEnd::MAX_LEN
        );
    }

    #[test]
    fn the_longest_end_of_the_bound_version_is_kept() {
        let mut table = InodeTable::new(InodeBinding::Version);
        let (bound, later) = (FileId([1; 16]), FileId([2; 16]));
        let file = table.lookup(ROOT, "f", FileType::RegularFile, Some(bound));
        let file = file.unwrap().ino;
        let attr = crate::attr::placeholder_attr(file, FileType::RegularFile);
        table.keep_attr(file, &attr);
        for (version, read) in [
            (bound, "end"),
            (bound, "the end"),
            (bound, "d"),
            (later, "more"),
        ] {
            table.note_end(file, VersionEnd::new(version, read.as_bytes()));
        }
        assert_eq!(table.end_of(file, bound).map(VersionEnd::len), Some(7));
        assert_eq!(table.end_of(file, later), None);
    }
}
