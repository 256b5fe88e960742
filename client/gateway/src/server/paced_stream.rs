//! Keeps the buffer of a connection small until there is memory for a large one.
//!
//! hyper doubles that buffer whenever a read fills it, and keeps it until the connection ends.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf, Take};

use super::connections::READ_BUFFER;
use super::memory::{HeldMemory, MemoryPool};

/// Most bytes of a read without that memory: one fewer than hyper's first buffer has.
const SHORT_READ: u64 = (8 << 10) - 1;

/// A stream whose reads are short while its pool has no memory for a grown buffer.
pub(super) struct PacedStream<S> {
    stream: Take<S>,
    pool: Arc<MemoryPool>,
    grown_buffer: Option<HeldMemory>,
}

impl<S: AsyncRead + Unpin> PacedStream<S> {
    pub(super) fn new(stream: S, pool: Arc<MemoryPool>) -> Self {
        Self {
            stream: stream.take(0),
            pool,
            grown_buffer: None,
        }
    }

    fn inner(self: Pin<&mut Self>) -> Pin<&mut S> {
        Pin::new(self.get_mut().stream.get_mut())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PacedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.grown_buffer.is_some() {
            return self.inner().poll_read(context, buffer);
        }
        self.stream.set_limit(SHORT_READ);
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        // Grown buffers leave half of the pool to new connections.
        if self.stream.limit() == 0 && self.pool.used() < self.pool.limit() / 2 {
            // A request may still hold the last buffer while the next one is filled.
            self.grown_buffer = self.pool.try_take(2 * READ_BUFFER);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for PacedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.inner().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.inner().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.get_ref().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_shutdown(context)
    }
}
