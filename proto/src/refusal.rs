//! Reasons for which a change of the namespace is refused, one for each errno of POSIX.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::ErrorKind;

crate::named_enum! {
    /// The reason for which a change of the namespace is refused. Finer than [`ErrorKind`], because programs act on the
    /// exact errno, which `errno.rs` of the FUSE adapter assigns.
    #[derive(Serialize, Deserialize)]
    pub enum Refusal {
        /// The name exists already (EEXIST).
        Exists = "it exists already",
        /// The directory is not empty (ENOTEMPTY).
        NotEmpty = "the directory is not empty",
        /// The operation needs a directory, and the path is none (ENOTDIR).
        NotADirectory = "it is not a directory",
        /// The operation needs something other than a directory (EISDIR).
        IsADirectory = "it is a directory",
        /// The store or the system does not accept a name or path of this length (ENAMETOOLONG).
        NameTooLong = "the name is too long",
        /// The mount or the store is read-only (EROFS).
        ReadOnly = "it is read-only",
        /// A rename or link leads to another mount, so the caller has to copy (EXDEV).
        // `mv` copies by itself when it gets this error.
        OtherMount = "it lies in another mount",
        /// The disk of the staging directory or of the store is full (ENOSPC).
        NoSpace = "there is no space left",
        /// A quota is exhausted (EDQUOT).
        Quota = "the quota is exhausted",
        /// The file is larger than the store allows (EFBIG).
        TooLarge = "it is larger than the store allows",
        /// The store does not support this kind of file, such as a device node or a hard link (EPERM).
        NotPermitted = "the store does not support it",
        /// The path is in use, as the root of a mount is (EBUSY).
        InUse = "it is in use",
        /// The object is archived and must be restored first (ENODATA).
        Archived = "it is archived: restore it first",
    }
}

impl Refusal {
    /// Returns the kind of failure, for callers that do not need the exact reason.
    pub const fn kind(self) -> ErrorKind {
        match self {
            Self::Exists
            | Self::NotEmpty
            | Self::NotADirectory
            | Self::IsADirectory
            | Self::NameTooLong
            | Self::OtherMount
            | Self::TooLarge => ErrorKind::Invalid,
            Self::ReadOnly | Self::NotPermitted | Self::Archived => ErrorKind::Denied,
            Self::NoSpace | Self::Quota | Self::InUse => ErrorKind::Busy,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
