//! The entries of the control directory, and their inode numbers.

use fuser::{FileType, INodeNo};
use millpond_client::Trace;

/// The name of the control directory at the root of a mount.
pub const DIRECTORY: &str = ".millpond";

/// The name of the directory in [`DIRECTORY`] through which the access log is read.
pub const ACCESS_DIRECTORY: &str = "access";

/// Set in the inode numbers of the control directory, and never in those of other files.
const CONTROL_BIT: u64 = 1 << 63;

/// The first inode number for snapshots.
pub(super) const FIRST_SNAPSHOT_INO: u64 = CONTROL_BIT | 16;

/// Reports whether `ino` belongs to the control directory.
pub(crate) const fn is_control(ino: INodeNo) -> bool {
    ino.0 & CONTROL_BIT != 0
}

/// The control directory, or an entry in it.
#[derive(Debug, Clone)]
pub(super) enum ControlEntry {
    Directory,
    Access,
    Stats,
    Config,
    Metrics,
    Prefetch,
    Record,
    Refresh,
    Traces,
    Trace(Trace),
}

impl ControlEntry {
    /// The entries of the control directory itself.
    pub(super) const CHILDREN: [Self; 8] = [
        Self::Access,
        Self::Stats,
        Self::Config,
        Self::Metrics,
        Self::Prefetch,
        Self::Record,
        Self::Refresh,
        Self::Traces,
    ];

    /// Returns the entry whose permanent inode number is `ino`.
    pub(super) fn with_fixed_ino(ino: u64) -> Option<Self> {
        let mut all = std::iter::once(Self::Directory).chain(Self::CHILDREN);
        all.find(|entry| entry.has_fixed_ino() && entry.ino() == ino)
    }

    /// Reports whether the entry always has the same inode. The others get a new one at each
    /// look-up.
    pub(super) fn has_fixed_ino(&self) -> bool {
        self.kind() != FileType::RegularFile
    }

    /// Returns the low bits of the inode number, the name, the file type and the permission bits.
    fn facts(&self) -> (u64, &str, FileType, u16) {
        use FileType::{Directory, NamedPipe, RegularFile};
        // Everyone who may use the mount may send hints and report changes. Traces show what
        // others have opened, so they are for the owner of the mount only.
        match self {
            Self::Directory => (1, DIRECTORY, Directory, 0o555),
            Self::Stats => (2, "stats", RegularFile, 0o444),
            Self::Config => (3, "config", RegularFile, 0o444),
            Self::Prefetch => (4, "prefetch", NamedPipe, 0o222),
            Self::Record => (5, "record", NamedPipe, 0o200),
            Self::Traces => (6, "traces", Directory, 0o500),
            Self::Trace(trace) => (7, &trace.name, RegularFile, 0o400),
            Self::Refresh => (8, "refresh", NamedPipe, 0o222),
            Self::Access => (9, ACCESS_DIRECTORY, Directory, 0o500),
            Self::Metrics => (10, "metrics", RegularFile, 0o444),
        }
    }

    /// Returns the inode number. For entries that get a new inode at each look-up, the number that
    /// listings show.
    pub(super) fn ino(&self) -> u64 {
        CONTROL_BIT | self.facts().0
    }

    pub(super) fn name(&self) -> &str {
        self.facts().1
    }

    pub(super) fn kind(&self) -> FileType {
        self.facts().2
    }

    pub(super) fn mode(&self) -> u16 {
        self.facts().3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_inodes_share_no_number_with_each_other_or_with_files() {
        let numbers = ControlEntry::CHILDREN.map(|entry| entry.ino());
        assert_eq!(
            numbers
                .iter()
                .collect::<std::collections::BTreeSet<_>>()
                .len(),
            ControlEntry::CHILDREN.len()
        );
        for entry in ControlEntry::CHILDREN {
            assert!(is_control(INodeNo(entry.ino())));
            assert!(entry.ino() < FIRST_SNAPSHOT_INO);
            let fixed =
                ControlEntry::with_fixed_ino(entry.ino()).map(|fixed| fixed.name().to_owned());
            let stays = !matches!(
                entry,
                ControlEntry::Stats | ControlEntry::Config | ControlEntry::Metrics
            );
            assert_eq!(
                fixed.is_some(),
                stays && fixed.as_deref() == Some(entry.name())
            );
        }
        assert!(!is_control(INodeNo(crate::inode::ROOT)));
        assert!(!is_control(INodeNo(u64::MAX >> 1)));
    }
}
