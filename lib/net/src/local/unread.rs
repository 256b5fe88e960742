//! Asks the kernel for data that the other end of a Unix socket has not read.
#![allow(unsafe_code, reason = "an ioctl that no crate of ours wraps")]

use std::os::fd::AsRawFd;

/// Returns the kernel memory in bytes that unread data take; 0 if the system does not tell.
pub(crate) fn unread_bytes(socket: &impl AsRawFd) -> i32 {
    // For Unix sockets the kernel counts the memory of its buffers, not the bytes in them. Only 0 has an exact meaning.
    let mut bytes: libc::c_int = 0;
    // SAFETY: TIOCOUTQ, which is SIOCOUTQ of sockets, writes one int.
    let told = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if told == 0 { bytes } else { 0 }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn unread_data_are_counted_until_the_last_byte_is_read() {
        let (mut a, mut b) = UnixStream::pair().unwrap();
        assert_eq!(unread_bytes(&a), 0);
        a.write_all(b"12345").unwrap();
        assert!(unread_bytes(&a) > 0);
        b.read_exact(&mut [0; 4]).unwrap();
        assert!(unread_bytes(&a) > 0);
        b.read_exact(&mut [0; 1]).unwrap();
        assert_eq!(unread_bytes(&a), 0);
    }
}
