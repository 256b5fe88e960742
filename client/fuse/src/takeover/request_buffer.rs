//! Keeps a kill from failing the request that is being received.
//!
//! The kernel copies each request into the buffer of a session's thread. If a page of that buffer
//! was never used and the process has just been killed, the copy fails. The kernel then answers the
//! request with EIO itself, instead of keeping it for the next process (Linux, fs/fuse/dev.c:
//! `fuse_dev_do_read`). So the pages are made resident before a long request needs them.

use std::cell::Cell;

use fuser::Request;

use crate::session::MAX_REQUEST;

thread_local! {
    static IS_RESIDENT: Cell<bool> = const { Cell::new(false) };
}

/// Makes the buffer resident in which this thread has received `request`, once. Does nothing before
/// Linux 5.14.
pub(crate) fn make_buffer_resident(request: &Request) {
    if IS_RESIDENT.replace(true) {
        return;
    }
    // A `Request` is the header at the beginning of the buffer.
    let page = rustix::param::page_size();
    let start = std::ptr::from_ref(request)
        .cast_mut()
        .map_addr(|at| at & !(page - 1));
    let len = MAX_REQUEST as usize + 2 * page;
    #[allow(unsafe_code, reason = "fuser does not lend its buffer")]
    // SAFETY: this advice changes no byte and no mapping, whichever range it is given.
    let _ = unsafe { libc::madvise(start.cast(), len, libc::MADV_POPULATE_WRITE) };
}
