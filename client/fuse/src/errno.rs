//! Maps [`ErrorKind`], [`Refusal`] and [`LockError`] to the errnos of fuser.

use fuser::Errno;
use millpond_client::{LockError, kind_errno, refusal_errno};
use millpond_proto::{ErrorKind, Refusal};

/// Returns the errno that an application gets for a failure of `kind`.
pub fn errno_of(kind: ErrorKind) -> Errno {
    Errno::from_i32(kind_errno(kind))
}

/// Returns the errno that an application gets for a refused change.
pub fn errno_of_refusal(refusal: Refusal) -> Errno {
    Errno::from_i32(refusal_errno(refusal))
}

/// Returns the errno that an application gets for a failed lock request: `ENOLCK` if no coordinator
/// answers or there are too many locks, `EIO` if a lock was lost after it was granted.
pub const fn errno_of_lock(error: &LockError) -> Errno {
    match error {
        LockError::Held { .. } => Errno::EAGAIN,
        LockError::GivenUp => Errno::EINTR,
        LockError::Deadlock => Errno::EDEADLK,
        LockError::Full | LockError::Unreachable(_) | LockError::Ended => Errno::ENOLCK,
        LockError::Lost => Errno::EIO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_lock_error_has_the_errno_of_the_table() {
        let table = [
            (LockError::GivenUp, libc::EINTR),
            (LockError::Deadlock, libc::EDEADLK),
            (LockError::Full, libc::ENOLCK),
            (LockError::Unreachable(String::new()), libc::ENOLCK),
            (LockError::Ended, libc::ENOLCK),
            (LockError::Lost, libc::EIO),
        ];
        for (error, errno) in table {
            assert_eq!(i32::from(errno_of_lock(&error)), errno, "{error}");
        }
    }

    #[test]
    fn every_kind_has_the_errno_of_the_table() {
        let table = [
            (ErrorKind::NotFound, libc::ENOENT),
            (ErrorKind::Invalid, libc::EINVAL),
            (ErrorKind::Unsupported, libc::EOPNOTSUPP),
            (ErrorKind::Denied, libc::EACCES),
            (ErrorKind::Stale, libc::ESTALE),
            (ErrorKind::Busy, libc::EIO),
            (ErrorKind::Unavailable, libc::EIO),
            (ErrorKind::Timeout, libc::ETIMEDOUT),
            (ErrorKind::Corrupt, libc::EIO),
            (ErrorKind::Internal, libc::EIO),
        ];
        assert_eq!(table.map(|(kind, _)| kind), ErrorKind::ALL);
        for (kind, errno) in table {
            assert_eq!(i32::from(errno_of(kind)), errno, "{kind}");
        }
    }

    #[test]
    fn every_refusal_has_the_errno_of_the_table() {
        let table = [
            (Refusal::Exists, libc::EEXIST),
            (Refusal::NotEmpty, libc::ENOTEMPTY),
            (Refusal::NotADirectory, libc::ENOTDIR),
            (Refusal::IsADirectory, libc::EISDIR),
            (Refusal::NameTooLong, libc::ENAMETOOLONG),
            (Refusal::ReadOnly, libc::EROFS),
            (Refusal::OtherMount, libc::EXDEV),
            (Refusal::NoSpace, libc::ENOSPC),
            (Refusal::Quota, libc::EDQUOT),
            (Refusal::TooLarge, libc::EFBIG),
            (Refusal::NotPermitted, libc::EPERM),
            (Refusal::InUse, libc::EBUSY),
            (Refusal::Archived, libc::ENODATA),
        ];
        assert_eq!(table.map(|(refusal, _)| refusal), Refusal::ALL);
        for (refusal, errno) in table {
            assert_eq!(i32::from(errno_of_refusal(refusal)), errno, "{refusal}");
        }
    }

    #[test]
    fn no_kind_becomes_an_errno_that_changes_kernel_behaviour() {
        // ENOSYS makes the kernel stop sending the call for the life of the mount.
        for kind in ErrorKind::ALL {
            let errno = i32::from(errno_of(kind));
            assert_ne!(errno, libc::ENOSYS);
            assert_ne!(errno, libc::EAGAIN);
        }
    }
}
