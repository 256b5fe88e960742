//! Maps [`ErrorKind`] and [`Refusal`] to errnos, for mounts and for the Python package. No other file does.

use millpond_proto::{ErrorKind, Refusal};

/// Returns the errno that an application gets for a failure of `kind`.
///
/// `Busy`, `Unavailable`, `Corrupt` and `Internal` are all `EIO`: a failure that gets here has tried every source, and
/// programs that read regular files do not expect `EAGAIN`.
pub const fn kind_errno(kind: ErrorKind) -> i32 {
    match kind {
        ErrorKind::NotFound => libc::ENOENT,
        ErrorKind::Invalid => libc::EINVAL,
        ErrorKind::Unsupported => libc::EOPNOTSUPP,
        ErrorKind::Denied => libc::EACCES,
        ErrorKind::Stale => libc::ESTALE,
        ErrorKind::Timeout => libc::ETIMEDOUT,
        ErrorKind::Busy | ErrorKind::Unavailable | ErrorKind::Corrupt | ErrorKind::Internal => {
            libc::EIO
        }
    }
}

/// Returns the errno that an application gets for a refused change.
pub const fn refusal_errno(refusal: Refusal) -> i32 {
    match refusal {
        Refusal::Exists => libc::EEXIST,
        Refusal::NotEmpty => libc::ENOTEMPTY,
        Refusal::NotADirectory => libc::ENOTDIR,
        Refusal::IsADirectory => libc::EISDIR,
        Refusal::NameTooLong => libc::ENAMETOOLONG,
        Refusal::ReadOnly => libc::EROFS,
        Refusal::OtherMount => libc::EXDEV,
        Refusal::NoSpace => libc::ENOSPC,
        Refusal::Quota => libc::EDQUOT,
        Refusal::TooLarge => libc::EFBIG,
        Refusal::NotPermitted => libc::EPERM,
        Refusal::InUse => libc::EBUSY,
        Refusal::Archived => libc::ENODATA,
    }
}
