//! The sending direction of a TCP connection: records of TLS, and raw bytes between them.

use std::fs::File;
use std::io::{self, IoSlice};

use bytes::BytesMut;
use rustix::fs::sendfile;
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;

use super::records::RecordSealer;

/// Writes up to this size in bytes may be combined with the next one.
pub(super) const SMALL_WRITE: usize = 8 << 10;

/// The sending direction.
#[derive(Debug)]
pub(super) struct SocketWriter {
    socket: OwnedWriteHalf,
    sealer: RecordSealer,
    /// The number of announced raw bytes that were not sent yet.
    raw_left: usize,
}

impl SocketWriter {
    pub(super) const fn new(socket: OwnedWriteHalf, sealer: RecordSealer) -> Self {
        Self {
            socket,
            sealer,
            raw_left: 0,
        }
    }

    /// Returns the number of TLS records that were sent.
    pub(super) const fn records(&self) -> u64 {
        self.sealer.records()
    }

    /// Lets the next `len` bytes travel outside of records, and so **without encryption**.
    pub(super) async fn begin_raw(&mut self, len: u32) -> io::Result<()> {
        while !self.sealer.announce_raw(len)? {
            self.send_records(&[], true).await?;
        }
        self.raw_left = len as usize;
        Ok(())
    }

    /// Sends `pending`, which has at most [`SMALL_WRITE`] bytes, and then `bytes`. Clears `pending`. Set `more` if
    /// other bytes follow at once: the last records then wait for them.
    pub(super) async fn send(
        &mut self,
        pending: &mut BytesMut,
        bytes: &[u8],
        more: bool,
    ) -> io::Result<()> {
        for (part, is_last) in [(&pending[..], bytes.is_empty()), (bytes, true)] {
            let (raw, rest) = part.split_at(part.len().min(self.raw_left));
            if !raw.is_empty() {
                self.raw_left -= raw.len();
                self.send_records(raw, more || !is_last || !rest.is_empty())
                    .await?;
            }
            let mut rest = self.sealer.seal(rest)?;
            while !rest.is_empty() {
                self.send_records(&[], true).await?;
                rest = self.sealer.seal(rest)?;
            }
        }
        if !more {
            self.send_records(&[], false).await?;
        }
        pending.clear();
        Ok(())
    }

    /// Sends up to `most` of the announced raw bytes from `file` at `offset`, and advances `offset`
    /// behind them. This thread waits for the disk if the kernel has not cached them.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends at `offset`, or no raw bytes are left.
    pub(super) async fn send_file(
        &mut self,
        file: &File,
        offset: &mut u64,
        most: usize,
    ) -> io::Result<()> {
        self.send_records(&[], true).await?;
        let socket: &TcpStream = self.socket.as_ref();
        let most = most.min(self.raw_left);
        let send = || Ok(sendfile(socket, file, Some(&mut *offset), most)?);
        let sent = socket.async_io(Interest::WRITABLE, send).await?;
        self.raw_left -= sent;
        match sent {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Sends the sealed records, and then `raw`.
    async fn send_records(&mut self, raw: &[u8], more: bool) -> io::Result<()> {
        send_all(self.socket.as_ref(), [self.sealer.sealed(), raw], more).await?;
        self.sealer.clear();
        Ok(())
    }
}

/// Sends both parts without copying them together. With `more`, the kernel may wait for the bytes that follow before it
/// sends the last packet.
async fn send_all(socket: &TcpStream, parts: [&[u8]; 2], more: bool) -> io::Result<()> {
    let mut flags = SendFlags::NOSIGNAL;
    flags.set(SendFlags::MORE, more);
    let mut parts = parts.map(IoSlice::new);
    let mut left = &mut parts[..];
    // Removes parts that are empty from the beginning.
    IoSlice::advance_slices(&mut left, 0);
    while !left.is_empty() {
        let send = || {
            let mut control = SendAncillaryBuffer::default();
            Ok(sendmsg(socket, left, &mut control, flags)?)
        };
        let sent = socket.async_io(Interest::WRITABLE, send).await?;
        IoSlice::advance_slices(&mut left, sent);
    }
    Ok(())
}
