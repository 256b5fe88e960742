//! The two directions of a TCP connection, encrypted or in the clear.

use std::fs::File;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BytesMut;
use rustix::fs::sendfile;
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use tokio::io::{AsyncRead, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::records::{RecordReader, RecordSealer};

/// Writes up to this size in bytes may be combined with the next one.
pub(super) const SMALL_WRITE: usize = 8 << 10;

/// The receiving direction.
#[derive(Debug)]
pub(super) enum SocketReader {
    Tls(RecordReader<OwnedReadHalf>),
    Clear(OwnedReadHalf),
}

/// The sending direction.
#[derive(Debug)]
pub(super) struct SocketWriter {
    socket: OwnedWriteHalf,
    /// `None` in the clear.
    sealer: Option<RecordSealer>,
}

impl SocketReader {
    /// Returns the direction without encryption; `None` if encrypted bytes were received and not read.
    pub(super) fn into_clear(self) -> Option<Self> {
        match self {
            Self::Tls(reader) => reader.into_socket().map(Self::Clear),
            clear @ Self::Clear(_) => Some(clear),
        }
    }

    /// Returns the number of TLS records that were received.
    pub(super) const fn records(&self) -> u64 {
        match self {
            Self::Tls(reader) => reader.records(),
            Self::Clear(_) => 0,
        }
    }
}

impl AsyncRead for SocketReader {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(half) => Pin::new(half).poll_read(context, into),
            Self::Clear(half) => Pin::new(half).poll_read(context, into),
        }
    }
}

impl SocketWriter {
    /// Returns the encrypted direction over `socket`.
    pub(super) const fn new(socket: OwnedWriteHalf, sealer: RecordSealer) -> Self {
        Self {
            socket,
            sealer: Some(sealer),
        }
    }

    /// Returns the direction without encryption.
    pub(super) fn into_clear(self) -> Self {
        Self {
            sealer: None,
            ..self
        }
    }

    /// Returns the number of TLS records that were sent.
    pub(super) fn records(&self) -> u64 {
        self.sealer.as_ref().map_or(0, RecordSealer::records)
    }

    /// Sends `pending`, which has at most [`SMALL_WRITE`] bytes, and then `bytes`. Clears `pending`. Set `more` if
    /// other bytes follow at once.
    pub(super) async fn send(
        &mut self,
        pending: &mut BytesMut,
        bytes: &[u8],
        more: bool,
    ) -> io::Result<()> {
        let socket = self.socket.as_ref();
        match &mut self.sealer {
            Some(sealer) => send_sealed(socket, sealer, [pending, bytes], more).await?,
            None => send_all(socket, [pending, bytes], more).await?,
        }
        pending.clear();
        Ok(())
    }

    /// Sends up to `most` bytes of `file` from `offset` on, and advances `offset` behind them. Other
    /// bytes must follow. This thread waits for the disk if the kernel has not cached them.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends at `offset`.
    pub(super) async fn send_file(
        &mut self,
        file: &File,
        offset: &mut u64,
        most: usize,
    ) -> io::Result<()> {
        let socket: &TcpStream = self.socket.as_ref();
        if let Some(sealer) = &mut self.sealer {
            match sealer.seal_file(file, *offset, most)? {
                0 => {
                    send_all(socket, [sealer.sealed(), &[]], true).await?;
                    sealer.clear();
                }
                sealed => *offset += sealed as u64,
            }
            return Ok(());
        }
        let send = || Ok(sendfile(socket, file, Some(&mut *offset), most)?);
        match socket.async_io(Interest::WRITABLE, send).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

/// Seals and sends both parts. With `more`, the last records wait in `sealer` for the bytes that follow.
async fn send_sealed(
    socket: &TcpStream,
    sealer: &mut RecordSealer,
    parts: [&[u8]; 2],
    more: bool,
) -> io::Result<()> {
    for part in parts {
        let mut rest = sealer.seal(part)?;
        while !rest.is_empty() {
            send_all(socket, [sealer.sealed(), &[]], true).await?;
            sealer.clear();
            rest = sealer.seal(rest)?;
        }
    }
    if !more {
        send_all(socket, [sealer.sealed(), &[]], false).await?;
        sealer.clear();
    }
    Ok(())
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
