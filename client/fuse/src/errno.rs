//! Maps [`ErrorKind`], [`Refusal`] and [`LockError`] to the errnos of fuser.

use fuser::Errno;
use millpond_client::{ClientError, LockError, kind_errno, refusal_errno};
use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, Refusal};

/// Returns the errno that an application gets for a failed lock request: `ENOLCK` if no coordinator
/// answers or there are too many locks, `EIO` if a lock was lost after it was granted.
pub(crate) const fn errno_of_lock(error: &LockError) -> Errno {
    match error {
        LockError::Held { .. } => Errno::EAGAIN,
        LockError::GivenUp => Errno::EINTR,
        LockError::Deadlock => Errno::EDEADLK,
        LockError::Full | LockError::Unreachable(_) | LockError::Ended => Errno::ENOLCK,
        LockError::Lost => Errno::EIO,
    }
}

/// Logs the failure of the call `op`, once and at a level that fits its kind. Returns the errno for
/// the application.
pub(crate) fn log_failure(op: &'static str, error: &ClientError) -> Errno {
    if let Some(refusal) = error.refusal() {
        if matches!(refusal, Refusal::NoSpace | Refusal::Quota) {
            tracing::warn!(op, error = %error_chain(error), "request refused");
        } else {
            tracing::debug!(op, %error, "request refused");
        }
        return Errno::from_i32(refusal_errno(refusal));
    }
    let kind = error.kind();
    match kind {
        // An application that could open the file cannot tell why reading it fails, so the log
        // must.
        ErrorKind::Denied | ErrorKind::Unsupported if op == "read" => {
            tracing::warn!(op, error = %error_chain(error), "request failed");
        }
        ErrorKind::NotFound | ErrorKind::Invalid | ErrorKind::Denied | ErrorKind::Unsupported => {
            tracing::debug!(op, %error, "request failed");
        }
        ErrorKind::Stale => tracing::info!(op, %error, "file changed while it was open"),
        ErrorKind::Busy
        | ErrorKind::Unavailable
        | ErrorKind::Timeout
        | ErrorKind::Corrupt
        | ErrorKind::Internal => {
            tracing::warn!(op, error = %error_chain(error), "request failed");
        }
    }
    Errno::from_i32(kind_errno(kind))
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
            assert_eq!(kind_errno(kind), errno, "{kind}");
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
            assert_eq!(refusal_errno(refusal), errno, "{refusal}");
        }
    }

    #[test]
    fn no_kind_becomes_an_errno_that_changes_kernel_behaviour() {
        // ENOSYS makes the kernel stop sending the call for the life of the mount.
        for kind in ErrorKind::ALL {
            let errno = kind_errno(kind);
            assert_ne!(errno, libc::ENOSYS);
            assert_ne!(errno, libc::EAGAIN);
        }
    }
}
