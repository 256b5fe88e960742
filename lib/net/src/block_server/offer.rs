//! Data that a caller offers to this node.

use std::time::Duration;

use millpond_proto::ErrorKind;
use tokio::time::timeout;

use super::reply::Reply;
use crate::assembly::{AssemblyError, VerifiedData, assemble};
use crate::stream::ReceiveHalf;

/// A whole block, or the data of a store call, that a caller offers (see
/// [`NodeOp::Put`](millpond_proto::wire::frame::NodeOp::Put)). The caller sends no byte of it before
/// [`accept`](Self::accept).
#[derive(Debug)]
pub struct DataOffer {
    recv: ReceiveHalf,
    reply: Reply,
    len: u32,
    /// Longest gap between two chunks.
    stall_timeout: Duration,
}

impl DataOffer {
    /// Returns the offer of `len` bytes, which will arrive on `recv`. `reply` answers the offer.
    pub(super) const fn new(
        recv: ReceiveHalf,
        reply: Reply,
        len: u32,
        stall_timeout: Duration,
    ) -> Self {
        Self {
            recv,
            reply,
            len,
            stall_timeout,
        }
    }

    /// Tells the caller to send the data, receives them and verifies every page. The service must have reserved memory
    /// for them.
    ///
    /// # Errors
    /// The kind and text to answer with: `Corrupt` for a page that does not match its checksum, `Invalid` for data of
    /// another length than announced, `Timeout` or `Unavailable` if the caller stops sending.
    pub async fn accept(&mut self) -> Result<VerifiedData, (ErrorKind, &'static str)> {
        let gone = |_| (ErrorKind::Unavailable, "the caller is gone");
        self.reply.ask_for_data().await.map_err(gone)?;
        let mut assembly = assemble(0, self.len);
        self.recv.expect(assembly.expected_len());
        while let Some(chunk) = self.next_chunk().await? {
            let received = assembly.add(&chunk).map_err(refusal)?;
            self.reply.count_received(received as u64);
        }
        assembly.finish().map_err(refusal)
    }

    /// Returns the next bytes that the caller sends; `None` at the end.
    async fn next_chunk(&mut self) -> Result<Option<bytes::Bytes>, (ErrorKind, &'static str)> {
        match timeout(self.stall_timeout, self.recv.chunk()).await {
            Ok(Ok(chunk)) => Ok(chunk),
            Ok(Err(_)) => Err((ErrorKind::Unavailable, "the caller is gone")),
            Err(_) => Err((ErrorKind::Timeout, "the caller stopped sending")),
        }
    }

    /// Returns the reply that ends this request. The caller sends no data unless [`accept`](Self::accept) was called.
    pub fn into_reply(self) -> Reply {
        self.reply
    }
}

/// Returns the answer to data that cannot be used.
const fn refusal(error: AssemblyError) -> (ErrorKind, &'static str) {
    match error {
        AssemblyError::TooLong => (ErrorKind::Invalid, "the data are longer than announced"),
        AssemblyError::TooShort => (ErrorKind::Invalid, "the data are shorter than announced"),
        AssemblyError::Corrupt(_) => (ErrorKind::Corrupt, "a page does not match its checksum"),
    }
}
