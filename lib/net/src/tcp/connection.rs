//! A TCP connection to or from a node, and the two directions of one request on it.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncReadExt as _;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio_util::sync::CancellationToken;

use super::TcpMode;
use super::records::{RETIRE_AFTER, RecordReader};
use super::socket::{SMALL_WRITE, SocketWriter};

/// The most bytes that are read into the buffer at once: enough for a request, a head or checksums.
// A connection could return more at a time. But data that are in the buffer have to be copied out of it.
const MAX_BUFFERED: usize = 1 << 10;

/// Bytes of memory that are allocated at once for the buffer.
const READ_BUFFER: usize = 4 << 10;

/// The most bytes that are read at once to their final place.
// So few that their checksums are computed while they are in the CPU's cache.
const MAX_READ: usize = 256 << 10;

/// A TCP connection after its TLS handshake. Each direction has one request at a time.
#[derive(Debug)]
pub(crate) struct TcpConnection {
    reading: Arc<Mutex<BufferedReader>>,
    writing: Arc<Mutex<SocketWriter>>,
    /// Set when a request did not read or write all its bytes. The next request could not find its beginning then.
    broken: Arc<AtomicBool>,
    mode: TcpMode,
    /// A client's connection counts towards the bound of its process until it is closed.
    pub(crate) share: Option<super::budget::SocketShare>,
}

#[derive(Debug)]
struct BufferedReader {
    socket: RecordReader<OwnedReadHalf>,
    /// Bytes that arrived together with the last ones that were read.
    buffer: BytesMut,
}

impl TcpConnection {
    /// Returns the connection with these directions.
    pub(super) fn new(
        socket: RecordReader<OwnedReadHalf>,
        writer: SocketWriter,
        mode: TcpMode,
    ) -> Self {
        let buffer = BytesMut::new();
        Self {
            reading: Arc::new(Mutex::new(BufferedReader { socket, buffer })),
            writing: Arc::new(Mutex::new(writer)),
            broken: Arc::default(),
            mode,
            share: None,
        }
    }

    /// Reports whether the data of reads may travel without encryption.
    pub(crate) const fn is_clear(&self) -> bool {
        matches!(self.mode, TcpMode::Clear)
    }

    /// Reports whether a client can keep the connection for another request.
    pub(crate) fn is_free(&self) -> bool {
        self.is_usable(RETIRE_AFTER)
    }

    /// Reports whether the connection is intact and unused, with fewer than `records` TLS records in each direction.
    fn is_usable(&self, records: u64) -> bool {
        !self.broken.load(Ordering::Acquire)
            && (self.reading.try_lock()).is_ok_and(|half| half.socket.records() < records)
            && (self.writing.try_lock()).is_ok_and(|half| half.records() < records)
    }

    /// Returns the two directions for one request. `None` while another request has them, on a broken connection, and
    /// when its keys have been used enough.
    pub(crate) fn exchange(&self) -> Option<(TcpSendHalf, TcpReceiveHalf)> {
        if !self.is_usable(2 * RETIRE_AFTER) {
            return None;
        }
        let sending = TcpSendHalf {
            socket: Arc::clone(&self.writing).try_lock_owned().ok()?,
            pending: BytesMut::new(),
            ended: CancellationToken::new(),
            is_whole: false,
            broken: Arc::clone(&self.broken),
            mode: self.mode,
        };
        Some((sending, self.idle_input()?))
    }

    /// Sends the whole `frame` of a request, while answers to earlier ones may be arriving.
    pub(crate) async fn send_pipelined(&self, frame: &[u8]) -> io::Result<()> {
        self.writing
            .lock()
            .await
            .send(&mut BytesMut::new(), frame, false)
            .await
    }

    /// Returns the receiving direction for the next answer; `None` if the last one was not read to
    /// its end, or the keys have been used enough.
    pub(crate) fn next_input(&self) -> Option<TcpReceiveHalf> {
        let input = self.idle_input()?;
        let is_usable =
            !self.broken.load(Ordering::Acquire) && input.half.socket.records() < RETIRE_AFTER;
        is_usable.then_some(input)
    }

    /// Returns the receiving direction alone; `None` while a request has it.
    pub(crate) fn idle_input(&self) -> Option<TcpReceiveHalf> {
        Some(TcpReceiveHalf {
            half: Arc::clone(&self.reading).try_lock_owned().ok()?,
            left: 0,
            broken: Arc::clone(&self.broken),
            mode: self.mode,
        })
    }
}

/// The sending direction of one request.
#[derive(Debug)]
pub(crate) struct TcpSendHalf {
    socket: OwnedMutexGuard<SocketWriter>,
    /// Bytes that are sent together with the next write.
    pending: BytesMut,
    ended: CancellationToken,
    is_whole: bool,
    broken: Arc<AtomicBool>,
    mode: TcpMode,
}

impl TcpSendHalf {
    pub(crate) const fn mode(&self) -> TcpMode {
        self.mode
    }

    /// Sends `bytes`. Set `more` if other bytes follow at once; then small writes are combined.
    pub(crate) async fn write(&mut self, bytes: &[u8], more: bool) -> io::Result<()> {
        if self.pending.len() + bytes.len() > SMALL_WRITE {
            return self.socket.send(&mut self.pending, bytes, more).await;
        }
        self.pending.extend_from_slice(bytes);
        match more {
            true => Ok(()),
            false => self.flush(false).await,
        }
    }

    /// Lets the next `len` bytes travel outside of TLS, and so **without encryption**.
    pub(crate) async fn begin_raw(&mut self, len: u32) -> io::Result<()> {
        self.flush(true).await?;
        self.socket.begin_raw(len).await
    }

    /// Sends up to `most` of the [raw](Self::begin_raw) bytes from `file` at `offset`, and advances `offset` behind them.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends at `offset`.
    pub(crate) async fn write_file(
        &mut self,
        file: &File,
        offset: &mut u64,
        most: usize,
    ) -> io::Result<()> {
        self.flush(true).await?;
        self.socket.send_file(file, offset, most).await
    }

    /// Sends what is pending, and marks this direction as complete.
    pub(crate) async fn finish(&mut self) -> io::Result<()> {
        self.flush(false).await?;
        self.is_whole = true;
        self.ended.cancel();
        Ok(())
    }

    /// Returns a token that is cancelled when the sending direction ends, complete or not.
    pub(crate) fn ended(&self) -> CancellationToken {
        self.ended.clone()
    }

    /// Sends the pending bytes. Set `more` if other bytes follow at once.
    async fn flush(&mut self, more: bool) -> io::Result<()> {
        self.socket.send(&mut self.pending, &[], more).await
    }
}

impl Drop for TcpSendHalf {
    fn drop(&mut self) {
        if !self.is_whole {
            self.broken.store(true, Ordering::Release);
        }
        self.ended.cancel();
    }
}

/// The receiving direction of one request.
#[derive(Debug)]
pub(crate) struct TcpReceiveHalf {
    half: OwnedMutexGuard<BufferedReader>,
    /// Bytes of this request that have not been read yet.
    left: u64,
    broken: Arc<AtomicBool>,
    mode: TcpMode,
}

impl TcpReceiveHalf {
    pub(crate) const fn mode(&self) -> TcpMode {
        self.mode
    }

    /// Sets the number of bytes that [`chunk`](Self::chunk) and [`read_into`](Self::read_into) have to return.
    pub(crate) const fn expect(&mut self, bytes: u64) {
        self.left = bytes;
    }

    /// Returns the next of the expected bytes; `None` after the last.
    pub(crate) async fn chunk(&mut self) -> io::Result<Option<Bytes>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.fill().await?;
        let chunk = self.take_buffered(usize::MAX);
        Ok(Some(chunk.freeze()))
    }

    /// Receives some of the expected bytes, at most `most`, and appends them to `into` without copying them. Returns
    /// their number. `into` must have room for `most` bytes, and at least one must be expected.
    pub(crate) async fn read_into(
        &mut self,
        into: &mut BytesMut,
        most: usize,
    ) -> io::Result<usize> {
        if !self.half.buffer.is_empty() {
            // They arrived together with the head.
            let chunk = self.take_buffered(most);
            into.extend_from_slice(&chunk);
            return Ok(chunk.len());
        }
        let most = self.left.min(most.min(MAX_READ) as u64);
        let mut socket = (&mut self.half.socket).take(most);
        match socket.read_buf(into).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => {
                self.left -= read as u64;
                Ok(read)
            }
        }
    }

    /// Takes up to `most` of the expected bytes out of the buffer.
    fn take_buffered(&mut self, most: usize) -> BytesMut {
        let most = self.left.min(most as u64);
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        let buffer = &mut self.half.buffer;
        let chunk = buffer.split_to(buffer.len().min(most));
        self.left -= chunk.len() as u64;
        chunk
    }

    /// Receives exactly `into.len()` bytes. They do not count as expected ones.
    pub(crate) async fn read_exact(&mut self, mut into: &mut [u8]) -> io::Result<()> {
        while !into.is_empty() {
            self.fill().await?;
            let buffer = &mut self.half.buffer;
            let some = buffer.split_to(buffer.len().min(into.len()));
            let (now, later) = into.split_at_mut(some.len());
            now.copy_from_slice(&some);
            into = later;
        }
        Ok(())
    }

    /// Waits until there are bytes to read. Fails at the end of the connection.
    ///
    /// # Cancel safety
    /// Nothing is lost.
    pub(crate) async fn fill(&mut self) -> io::Result<()> {
        let BufferedReader { socket, buffer } = &mut *self.half;
        if !buffer.is_empty() {
            return Ok(());
        }
        // Little room may be left behind the last chunk. Reads into that would return a few bytes each.
        if buffer.capacity() < MAX_BUFFERED {
            buffer.reserve(READ_BUFFER);
        }
        match socket.take(MAX_BUFFERED as u64).read_buf(buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

impl Drop for TcpReceiveHalf {
    fn drop(&mut self) {
        if self.left > 0 {
            self.broken.store(true, Ordering::Release);
        }
    }
}
