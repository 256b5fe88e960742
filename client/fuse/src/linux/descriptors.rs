//! Changes of the table of file descriptors, for which the standard library has no calls.

#![allow(unsafe_code, reason = "these system calls have no safe wrappers")]

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, RawFd};

use parking_lot::Mutex;

/// The threads that are in [`close_other_descriptors`].
static ISOLATING: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// Reports whether the thread `tid` only closes its copies of this process's descriptors. Mounts get a `flush` for
/// each, although the process is not done with the file.
pub(crate) fn closes_copies(tid: u32) -> bool {
    ISOLATING.lock().contains(&tid)
}

/// Gives this thread its own descriptor table, which contains only `one` and `two`. Other threads
/// keep theirs.
///
/// # Errors
/// `Unsupported` before Linux 5.9.
///
/// # Safety
/// From now on, this thread must neither use nor drop anything that owns or borrows another
/// descriptor that is open now. Those numbers mean nothing, or other files, in its table.
pub(crate) unsafe fn close_other_descriptors(one: RawFd, two: RawFd) -> io::Result<()> {
    let own = nix::unistd::gettid().as_raw().cast_unsigned();
    ISOLATING.lock().push(own);
    // SAFETY: the caller makes the same promise.
    let closed = unsafe { close_around(one.min(two), one.max(two)) };
    ISOLATING.lock().retain(|tid| *tid != own);
    closed
}

/// Closes all descriptors but `low` and `high`, for this thread only.
///
/// # Safety
/// As for [`close_other_descriptors`].
unsafe fn close_around(low: RawFd, high: RawFd) -> io::Result<()> {
    // The highest first: the kernel then copies only the descriptors below them.
    for (first, last) in [(high + 1, RawFd::MAX), (low + 1, high - 1), (0, low - 1)] {
        if first > last {
            continue;
        }
        // SAFETY: only numbers are handed over. What is closed is closed for this thread,
        // which uses nothing of it from here on.
        let closed = unsafe {
            libc::syscall(
                libc::SYS_close_range,
                first,
                last,
                libc::CLOSE_RANGE_UNSHARE,
            )
        };
        if closed != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Makes the number `descriptor` stand for the file of `by`.
///
/// # Safety
/// `descriptor` must be open during the call, and its owner must be prepared for another file.
pub(crate) unsafe fn replace(descriptor: RawFd, by: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: the number stays open and stays its owner's.
    match unsafe { libc::dup3(by.as_raw_fd(), descriptor, libc::O_CLOEXEC) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn the_isolated_thread_keeps_only_two_descriptors() {
        let temp = tempfile::tempdir().unwrap();
        let dir = OwnedFd::from(File::open(temp.path()).unwrap());
        let (here, _there) = UnixStream::pair().unwrap();
        let (one, two) = (dir.as_raw_fd(), here.as_raw_fd());
        let left = std::thread::spawn(move || {
            // SAFETY: this thread owns no descriptor.
            unsafe { close_other_descriptors(one, two) }.unwrap();
            let mut left: Vec<RawFd> = (0..1024)
                .filter(|fd| {
                    // SAFETY: asks for a flag of a descriptor, which need not be open.
                    unsafe { libc::fcntl(*fd, libc::F_GETFD) != -1 }
                })
                .collect();
            left.sort_unstable();
            left
        });
        let mut expected = vec![one, two];
        expected.sort_unstable();
        assert_eq!(left.join().unwrap(), expected);
        assert!(here.try_clone().is_ok() && dir.try_clone().is_ok());
    }
}
