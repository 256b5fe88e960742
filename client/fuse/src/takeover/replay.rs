//! Starts a session on a connection that an earlier process has greeted.
//!
//! fuser begins each session by answering the kernel's first request, and the kernel sends that only
//! once. So the session begins on a socket, over which this process repeats the request. Then the
//! real connection is put in the socket's place.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;

use fuser::{Filesystem, InitFlags, KernelConfig, Session};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};

use super::SessionGate;
use crate::inode::ROOT;
use crate::linux::descriptors;
use crate::options::MountOptions;
use crate::session;

/// The protocol version and the capabilities in the kernel's first request.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct KernelOffer {
    version: (u32, u32),
    capabilities: u64,
}

/// A bit that the kernel does not use. Among the saved capabilities, it says that
/// `FUSE_DIRECT_IO_ALLOW_MMAP` was not only offered, but also accepted.
const MAPS_DIRECT_FILES: u64 = 1 << 63;

impl KernelOffer {
    pub(crate) fn new(config: &KernelConfig) -> Self {
        let (version, offered) = (config.kernel_abi(), config.capabilities());
        let maps = offered.contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);
        Self {
            version: (version.0, version.1),
            capabilities: (offered | InitFlags::FUSE_INIT_EXT).bits()
                | if maps { MAPS_DIRECT_FILES } else { 0 },
        }
    }

    /// Reports whether files that bypass the page cache can be mapped shared.
    pub(crate) const fn maps_direct_files(self) -> bool {
        self.capabilities & MAPS_DIRECT_FILES != 0
    }

    /// Reports whether the kernel can repeat requests.
    pub(crate) const fn has_resend(self) -> bool {
        self.capabilities & InitFlags::FUSE_HAS_RESEND.bits() != 0
    }

    /// Returns the body of the first request, a `fuse_init_in`.
    fn body(self) -> Vec<u8> {
        let offered = self.capabilities & !MAPS_DIRECT_FILES;
        let (low, high) = (offered as u32, (offered >> 32) as u32);
        let words = [
            self.version.0,
            self.version.1,
            session::MAX_REQUEST,
            low,
            high,
        ];
        let unused = [0; 11];
        words
            .into_iter()
            .chain(unused)
            .flat_map(u32::to_ne_bytes)
            .collect()
    }
}

/// The socket that stands in for the kernel.
#[derive(Debug)]
pub(crate) struct StandIn {
    socket: OwnedFd,
    /// The session's end of it.
    session: RawFd,
}

impl StandIn {
    /// Returns a session that has answered `offer`, and the socket that it reads.
    pub(crate) fn greet<F: Filesystem>(
        requests: F,
        offer: KernelOffer,
        options: &MountOptions,
    ) -> io::Result<(Session<F>, Self)> {
        // It keeps the borders of messages, as the real connection does.
        let kind = SocketType::SEQPACKET;
        let (socket, other) =
            rustix::net::socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
        send(&socket, INIT, &offer.body())?;
        let config = session::config(options);
        let session = Session::from_fd(requests, other, config.acl, config)?;
        let stand_in = Self {
            socket,
            session: session.as_fd().as_raw_fd(),
        };
        Ok((session, stand_in))
    }

    /// Has the running session read `connection` from now on. `gate` must have been closed before
    /// the session began to run; its threads wait there when this returns.
    #[allow(unsafe_code, reason = "fuser cannot change the file of a session")]
    pub(crate) fn connect(self, gate: &SessionGate, connection: BorrowedFd<'_>) -> io::Result<()> {
        // Each thread takes one request without effect. So none is reading the socket when it is
        // replaced, and each has its buffer resident before the first real request.
        for _ in 0..gate.threads() {
            send(&self.socket, FORGET, &0_u64.to_ne_bytes())?;
        }
        if !gate.wait_for_all(START_LIMIT) {
            return Err(io::Error::other("the threads of the session did not start"));
        }
        // SAFETY: the threads of the session keep its descriptor open while they wait at the gate,
        // and none of them is reading it.
        unsafe { descriptors::replace(self.session, connection) }
    }
}

/// Sends the request `opcode` about the root directory.
fn send(socket: &OwnedFd, opcode: u32, body: &[u8]) -> io::Result<()> {
    // A `fuse_in_header`: length, opcode, number of the request, inode; then the caller, which stays 0.
    let mut request = Vec::from(((HEADER + body.len()) as u32).to_ne_bytes());
    request.extend(opcode.to_ne_bytes());
    request.extend(2_u64.to_ne_bytes());
    request.extend(ROOT.to_ne_bytes());
    request.resize(HEADER, 0);
    request.extend(body);
    rustix::io::write(socket, &request)?;
    Ok(())
}

/// Length of a `fuse_in_header` in bytes.
const HEADER: usize = 40;

// Opcodes of the kernel (include/uapi/linux/fuse.h).
const FORGET: u32 = 2;
const INIT: u32 = 26;

/// Longest wait for the threads of a session to start.
const START_LIMIT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use fuser::{Config, Request, SessionACL};

    use super::*;

    struct Negotiator;

    impl Filesystem for Negotiator {
        fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
            session::negotiate(config);
            Ok(())
        }
    }

    #[test]
    fn requests_keep_the_layout_that_earlier_releases_chose() {
        let longer_requests = InitFlags::FUSE_SETXATTR_EXT
            | InitFlags::FUSE_SECURITY_CTX
            | InitFlags::FUSE_CREATE_SUPP_GROUP;
        let wanted = InitFlags::FUSE_ASYNC_READ | InitFlags::FUSE_INIT_EXT;
        let offer = KernelOffer {
            version: (7, 40),
            capabilities: (longer_requests | wanted).bits(),
        };
        let (family, kind) = (AddressFamily::UNIX, SocketType::SEQPACKET);
        let (kernel, other) =
            rustix::net::socketpair(family, kind, SocketFlags::CLOEXEC, None).unwrap();
        send(&kernel, INIT, &offer.body()).unwrap();
        let _session =
            Session::from_fd(Negotiator, other, SessionACL::Owner, Config::default()).unwrap();

        // A `fuse_out_header` of four words, and a `fuse_init_out`.
        let mut answer = [0; 80];
        rustix::io::read(&kernel, &mut answer).unwrap();
        let word = |at: usize| u64::from(u32::from_ne_bytes(answer.as_chunks().0[4 + at]));
        let accepted = InitFlags::from_bits_retain(word(3) | word(8) << 32);
        assert!(
            accepted.contains(InitFlags::FUSE_ASYNC_READ),
            "{accepted:?}"
        );
        assert!(!accepted.intersects(longer_requests), "{accepted:?}");
    }
}
