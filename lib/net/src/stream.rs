//! The two directions of one request, on a QUIC stream or a TCP connection.

use std::fs::File;
use std::future::Future;
use std::io;

use bytes::Bytes;
use futures::future::Either;
use quinn::{ReadError, ReadExactError, RecvStream, SendStream, VarInt, WriteError};

use crate::tcp::{TcpMode, TcpReceiveHalf, TcpSendHalf};

/// The sending direction of a request.
#[derive(Debug)]
pub(crate) enum SendHalf {
    Quic(SendStream),
    Tcp(TcpSendHalf),
}

/// The receiving direction of a request.
#[derive(Debug)]
pub(crate) enum ReceiveHalf {
    Quic(RecvStream),
    Tcp(TcpReceiveHalf),
}

/// The reason for which nothing more can be sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// The receiver stopped the transfer.
    #[error("the receiver stopped the transfer")]
    Stopped,
    #[error("{0}")]
    Lost(String),
}

/// The reason for which nothing more can be received.
#[derive(Debug)]
pub(crate) enum ReceiveError {
    /// The stream ended before all expected bytes arrived.
    Short,
    /// More bytes arrived than expected.
    Long,
    /// The sender gave up, for the reason with this code.
    Reset(VarInt),
    Lost(String),
}

/// The end of a transfer, as far as the sender can tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// The receiver has all data. Over TCP: sending has ended.
    Whole,
    /// The receiver stopped the transfer, or is gone.
    GivenUp,
}

impl SendHalf {
    /// Lets the bytes overtake those of other requests. Over TCP they wait for none anyway.
    pub(crate) fn hurry(&self) {
        if let Self::Quic(send) = self {
            // A stream that is closed has nothing to send.
            let _ = send.set_priority(1);
        }
    }

    /// Sends `bytes`. Set `more` if other bytes follow at once, so that the transport may combine them.
    pub(crate) async fn write(&mut self, bytes: Bytes, more: bool) -> Result<(), SendError> {
        match self {
            Self::Quic(stream) => Ok(stream.write_chunk(bytes).await?),
            Self::Tcp(sending) => Ok(sending.write(&bytes, more).await?),
        }
    }

    /// Returns the way in which the data of reads travel. Over QUIC they are always encrypted.
    pub(crate) const fn mode(&self) -> TcpMode {
        match self {
            Self::Quic(_) => TcpMode::Encrypted,
            Self::Tcp(sending) => sending.mode(),
        }
    }

    /// Lets the next `len` bytes travel outside of TLS, and so **without encryption**.
    pub(crate) async fn begin_raw(&mut self, len: u32) -> Result<(), SendError> {
        match self {
            Self::Quic(_) => Err(lost("QUIC encrypts everything")),
            Self::Tcp(sending) => Ok(sending.begin_raw(len).await?),
        }
    }

    /// Sends up to `most` of the [raw](Self::begin_raw) bytes from `file` at `offset`, and advances `offset` behind them.
    pub(crate) async fn write_file(
        &mut self,
        file: &File,
        offset: &mut u64,
        most: usize,
    ) -> Result<(), SendError> {
        match self {
            Self::Quic(_) => Err(lost("QUIC takes no files")),
            Self::Tcp(sending) => Ok(sending.write_file(file, offset, most).await?),
        }
    }

    /// Marks the end of the data.
    pub(crate) async fn finish(&mut self) -> Result<(), SendError> {
        match self {
            Self::Quic(stream) => stream.finish().map_err(lost),
            Self::Tcp(sending) => Ok(sending.finish().await?),
        }
    }

    /// Aborts the transfer. Over QUIC, the receiver gets `code` as the reason. A TCP connection has no such message,
    /// and closes when this value is dropped unfinished.
    pub(crate) fn reset(&mut self, code: VarInt) {
        if let Self::Quic(stream) = self {
            // Fails only if the stream is closed already, which is the aim.
            let _ = stream.reset(code);
        }
    }

    /// Waits until the receiver has all data, or has given up. The future does not borrow this value.
    pub(crate) fn outcome(&self) -> impl Future<Output = SendOutcome> + Send + use<> {
        match self {
            Self::Quic(stream) => {
                let stopped = stream.stopped();
                Either::Left(async {
                    match stopped.await {
                        Ok(None) => SendOutcome::Whole,
                        Ok(Some(_)) | Err(_) => SendOutcome::GivenUp,
                    }
                })
            }
            // A receiver that gives up closes the whole connection, which `ReceiveHalf::caller_gone` notices.
            Self::Tcp(sending) => {
                let ended = sending.ended();
                Either::Right(async move {
                    ended.cancelled().await;
                    SendOutcome::Whole
                })
            }
        }
    }
}

impl ReceiveHalf {
    /// Returns the way in which the data of reads travel. Over QUIC they are always encrypted.
    pub(crate) const fn mode(&self) -> TcpMode {
        match self {
            Self::Quic(_) => TcpMode::Encrypted,
            Self::Tcp(receiving) => receiving.mode(),
        }
    }

    /// Sets the number of bytes that [`chunk`](Self::chunk) has to return. Over QUIC the end of the stream tells it.
    pub(crate) const fn expect(&mut self, bytes: u64) {
        if let Self::Tcp(receiving) = self {
            receiving.expect(bytes);
        }
    }

    /// Marks the rest of the stream as unusable, so that a TCP connection carries no further request.
    pub(crate) const fn give_up(&mut self) {
        self.expect(u64::MAX);
    }

    /// Receives exactly `into.len()` bytes.
    pub(crate) async fn read_exact(&mut self, into: &mut [u8]) -> Result<(), ReceiveError> {
        match self {
            Self::Quic(stream) => stream.read_exact(into).await.map_err(|error| match error {
                ReadExactError::FinishedEarly(_) => ReceiveError::Short,
                ReadExactError::ReadError(error) => error.into(),
            }),
            Self::Tcp(receiving) => Ok(receiving.read_exact(into).await?),
        }
    }

    /// Returns the next bytes as they arrive; `None` after the last.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, ReceiveError> {
        match self {
            Self::Quic(stream) => {
                let chunk = stream.read_chunk(usize::MAX, true).await?;
                Ok(chunk.map(|chunk| chunk.bytes))
            }
            Self::Tcp(receiving) => Ok(receiving.chunk().await?),
        }
    }

    /// Fills the beginning of `into`, which is not empty, with the chunks that have arrived. Returns their number; `None`
    /// after the last.
    pub(crate) async fn chunks(
        &mut self,
        into: &mut [Bytes],
    ) -> Result<Option<usize>, ReceiveError> {
        match self {
            Self::Quic(stream) => Ok(stream.read_chunks(into).await?),
            Self::Tcp(receiving) => Ok(receiving.chunk().await?.map(|chunk| {
                into[0] = chunk;
                1
            })),
        }
    }

    /// Waits until the caller of a complete request has closed the TCP connection. Over QUIC this never ends, because
    /// [`SendHalf::outcome`] reports it.
    pub(crate) async fn caller_gone(&mut self) {
        // Bytes that arrive are the next request of a pipeline.
        if let Self::Tcp(receiving) = self
            && receiving.fill().await.is_err()
        {
            return;
        }
        std::future::pending().await
    }
}

/// Returns the error for a broken connection.
fn lost(error: impl std::fmt::Display) -> SendError {
    SendError::Lost(error.to_string())
}

impl From<WriteError> for SendError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Stopped(_) => Self::Stopped,
            other => lost(other),
        }
    }
}

impl From<io::Error> for SendError {
    fn from(error: io::Error) -> Self {
        lost(error)
    }
}

impl From<ReadError> for ReceiveError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Reset(code) => Self::Reset(code),
            other => Self::Lost(other.to_string()),
        }
    }
}

impl From<io::Error> for ReceiveError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error.to_string())
    }
}
