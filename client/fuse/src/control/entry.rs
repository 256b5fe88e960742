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

    /// Returns the inode number. For entries that get a new inode at each look-up, the number that
    /// listings show.
    pub(super) const fn ino(&self) -> u64 {
        match self {
            Self::Directory => CONTROL_BIT | 1,
            Self::Stats => CONTROL_BIT | 2,
            Self::Config => CONTROL_BIT | 3,
            Self::Prefetch => CONTROL_BIT | 4,
            Self::Record => CONTROL_BIT | 5,
            Self::Traces => CONTROL_BIT | 6,
            Self::Trace(_) => CONTROL_BIT | 7,
            Self::Refresh => CONTROL_BIT | 8,
            Self::Access => CONTROL_BIT | 9,
            Self::Metrics => CONTROL_BIT | 10,
        }
    }

    /// Returns the name in the directory.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Directory => DIRECTORY,
            Self::Access => ACCESS_DIRECTORY,
            Self::Stats => "stats",
            Self::Config => "config",
            Self::Metrics => "metrics",
            Self::Prefetch => "prefetch",
            Self::Record => "record",
            Self::Refresh => "refresh",
            Self::Traces => "traces",
            Self::Trace(trace) => &trace.name,
        }
    }

    /// Returns the file type.
    pub(super) const fn kind(&self) -> FileType {
        match self {
            Self::Directory | Self::Access | Self::Traces => FileType::Directory,
            Self::Prefetch | Self::Record | Self::Refresh => FileType::NamedPipe,
            Self::Stats | Self::Config | Self::Metrics | Self::Trace(_) => FileType::RegularFile,
        }
    }

    /// Returns the permission bits.
    pub(super) const fn mode(&self) -> u16 {
        match self {
            // Everyone who may use the mount may send hints and report changes. Traces show what
            // others have opened, so they are for the owner of the mount only.
            Self::Directory => 0o555,
            Self::Stats | Self::Config | Self::Metrics => 0o444,
            Self::Prefetch | Self::Refresh => 0o222,
            Self::Record => 0o200,
            Self::Access | Self::Traces => 0o500,
            Self::Trace(_) => 0o400,
        }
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
