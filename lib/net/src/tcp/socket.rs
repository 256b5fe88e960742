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
    Rustls(tokio::io::BufReader<OwnedReadHalf>, SharedTls),
}

type SharedTls = std::sync::Arc<parking_lot::Mutex<rustls::Connection>>;

/// Leaves the records to rustls, and reads the socket through a buffer of `buffer_len` bytes.
pub(super) fn rustls_halves(
    mut tls: rustls::Connection,
    socket: TcpStream,
    buffer_len: usize,
) -> (SocketReader, SocketWriter) {
    tls.set_buffer_limit(Some(132 << 10));
    let tls = SharedTls::new(tls.into());
    let (reader, socket) = socket.into_split();
    let reader = tokio::io::BufReader::with_capacity(buffer_len, reader);
    let writer = SocketWriter {
        socket,
        sealer: None,
        rustls: Some((tls.clone(), Vec::new())),
    };
    (SocketReader::Rustls(reader, tls), writer)
}

struct Polled<'a, 'c>(
    &'a mut tokio::io::BufReader<OwnedReadHalf>,
    &'a mut Context<'c>,
);

impl io::Read for Polled<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut into = ReadBuf::new(into);
        match Pin::new(&mut *self.0).poll_read(self.1, &mut into) {
            Poll::Ready(read) => read.map(|()| into.filled().len()),
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

fn poll_rustls(
    tls: &mut rustls::Connection,
    mut socket: Polled<'_, '_>,
    into: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let before = into.filled().len();
    while into.remaining() > 0 {
        if let Ok(data @ [_, ..]) = tls.reader().into_first_chunk() {
            let len = data.len().min(into.remaining());
            into.put_slice(&data[..len]);
            io::BufRead::consume(&mut tls.reader(), len);
            continue;
        }
        match tls.read_tls(&mut socket) {
            Ok(0) => break,
            Ok(_) => _ = tls.process_new_packets().map_err(io::Error::other)?,
            Err(_) if into.filled().len() > before => break,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
            Err(error) => return Poll::Ready(Err(error)),
        }
    }
    Poll::Ready(Ok(()))
}

struct Sending<'a>(&'a TcpStream, SendFlags);

impl io::Write for Sending<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        Ok(sendmsg(
            self.0,
            parts,
            &mut SendAncillaryBuffer::default(),
            self.1,
        )?)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn send_rustls(
    socket: &TcpStream,
    tls: &SharedTls,
    parts: [&[u8]; 2],
    more: bool,
) -> io::Result<()> {
    let flush = async |more| {
        let mut flags = SendFlags::NOSIGNAL;
        flags.set(SendFlags::MORE, more);
        while tls.lock().wants_write() {
            let send = || tls.lock().write_tls(&mut Sending(socket, flags));
            socket.async_io(Interest::WRITABLE, send).await?;
        }
        io::Result::Ok(())
    };
    for mut rest in parts {
        loop {
            rest = &rest[io::Write::write(&mut tls.lock().writer(), rest)?..];
            if rest.is_empty() {
                break;
            }
            flush(true).await?;
        }
    }
    if more { Ok(()) } else { flush(false).await }
}

/// The sending direction.
#[derive(Debug)]
pub(super) struct SocketWriter {
    socket: OwnedWriteHalf,
    /// `None` in the clear.
    sealer: Option<RecordSealer>,
    rustls: Option<(SharedTls, Vec<u8>)>,
}

impl SocketReader {
    /// Returns the direction without encryption; `None` if encrypted bytes were received and not read.
    pub(super) fn into_clear(self) -> Option<Self> {
        match self {
            Self::Tls(reader) => reader.into_socket().map(Self::Clear),
            clear @ Self::Clear(_) => Some(clear),
            Self::Rustls(..) => None,
        }
    }

    /// Returns the number of TLS records that were received.
    pub(super) const fn records(&self) -> u64 {
        match self {
            Self::Tls(reader) => reader.records(),
            Self::Clear(_) | Self::Rustls(..) => 0,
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
            Self::Rustls(half, tls) => poll_rustls(&mut tls.lock(), Polled(half, context), into),
        }
    }
}

impl SocketWriter {
    /// Returns the encrypted direction over `socket`.
    pub(super) const fn new(socket: OwnedWriteHalf, sealer: RecordSealer) -> Self {
        Self {
            socket,
            sealer: Some(sealer),
            rustls: None,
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
        if let Some((tls, _)) = &self.rustls {
            send_rustls(socket, tls, [pending, bytes], more).await?;
            pending.clear();
            return Ok(());
        }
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
        if let Some((tls, buffer)) = &mut self.rustls {
            buffer.resize(128 << 10, 0);
            let len = rustix::io::pread(file, &mut buffer[..most.min(128 << 10)], *offset)?;
            *offset += len as u64;
            return match len {
                0 => Err(io::ErrorKind::UnexpectedEof.into()),
                _ => send_rustls(socket, tls, [&buffer[..len], &[]], true).await,
            };
        }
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
