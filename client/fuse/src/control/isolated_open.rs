//! Opens a file of our own mount in such a way that the process can be killed at any time.
//!
//! A thread that waits for the answer to a FUSE request cannot be killed once the request was read
//! from the kernel. If the thread belongs to the process that serves the mount, and that process is
//! killed, the answer never comes. The threads of a process share their descriptors, so the FUSE
//! connection stays open too, and every user of the mount hangs.
//!
//! Therefore the file is opened by a thread with its own descriptor table, which does not contain
//! the connection. When the process is killed, the connection closes with the other threads, and
//! that ends the wait.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::fs::{Mode, OFlags, openat};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

use crate::linux::descriptors::close_other_descriptors;

/// Opens `path` below `tree`. Blocks until the mount has answered.
///
/// # Errors
/// The errors of opening, and `Unsupported` before Linux 5.9.
#[allow(
    unsafe_code,
    reason = "the thread gives up the descriptors of its process"
)]
pub(super) fn open_isolated(tree: &OwnedFd, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
    let (here, there) = UnixStream::pair()?;
    let open = || {
        // SAFETY: this new thread uses only these two descriptors, and the one that it opens.
        unsafe { close_other_descriptors(tree.as_raw_fd(), there.as_raw_fd()) }?;
        let file = openat(tree, path, flags | OFlags::CLOEXEC, Mode::empty())?;
        // The descriptor is only valid in this thread's table. The socket carries it over to that
        // of the process.
        send(&there, &file)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("isolated-open".to_owned());
        let opened = thread.spawn_scoped(scope, open)?.join();
        opened.map_err(|_| io::Error::other("the thread that opens the file panicked"))?
    })?;
    receive(&here)
}

/// Sends an open file over `socket`.
fn send(socket: &UnixStream, file: &OwnedFd) -> io::Result<()> {
    let files = [file.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut message = SendAncillaryBuffer::new(&mut space);
    message.push(SendAncillaryMessage::ScmRights(&files));
    sendmsg(
        socket,
        // A stream socket carries descriptors only together with at least one byte (unix(7)).
        &[IoSlice::new(&[0])],
        &mut message,
        SendFlags::NOSIGNAL,
    )?;
    Ok(())
}

/// Receives an open file from `socket`.
fn receive(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut message = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let mut bytes = [IoSliceMut::new(&mut byte)];
    recvmsg(socket, &mut bytes, &mut message, RecvFlags::CMSG_CLOEXEC)?;
    let files = message.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(files) => Some(files),
        _ => None,
    });
    let file = files.flatten().next();
    file.ok_or_else(|| io::Error::other("no file was received"))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Read as _;

    use super::*;

    #[test]
    fn an_isolated_open_returns_the_file_and_closes_no_other() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::write(temp.path().join("f"), "content").unwrap();
        let mut other = File::open(temp.path().join("f")).unwrap();
        let dir = OwnedFd::from(File::open(temp.path()).unwrap());
        let opened = open_isolated(&dir, "f", OFlags::RDONLY).unwrap();
        for file in [&mut File::from(opened), &mut other] {
            let mut text = String::new();
            file.read_to_string(&mut text).unwrap();
            assert_eq!(text, "content");
        }
        let error = open_isolated(&dir, "none", OFlags::RDONLY).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(dir.try_clone().is_ok());
    }
}
