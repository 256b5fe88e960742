//! The response to a request, as the service writes it.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use millpond_proto::checksum::piece_count;
use millpond_proto::wire::frame::{MAX_TRAILER_LEN, NodeEffort, NodeOp, ResponseHead, Tier};
use millpond_proto::wire::status;
use millpond_proto::{Epoch, ErrorKind};
use parking_lot::Mutex;
use quinn::VarInt;
use tokio::sync::OwnedMutexGuard;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::capacity::CallerShares;
use super::memory::{LAGGING_AFTER, MemoryShare, ReservedMemory};
use crate::NetError;
use crate::assembly::encode_checksums;
use crate::lane::Lane;
use crate::metrics::{BlockServerMetrics, CallOutcome, RejectReason};
use crate::seal::PageChecks;
use crate::stream::{SendError, SendHalf};
use crate::tcp::TcpMode;

/// Size in bytes of the pieces in which data go to the network. Small enough that a slow reader, which takes one now
/// and then, is told from one that takes nothing.
pub(super) const WRITE_PIECE: usize = 256 << 10;

/// The most bytes of a file that one system call sends. It holds up the other tasks of its thread.
const FILE_PIECE: u64 = 1 << 20;

/// A response that has not begun. End it with exactly one of [`head`](Self::head), [`send`](Self::send) and
/// [`fail`](Self::fail); dropping it resets the stream.
#[derive(Debug)]
pub struct Reply {
    stream: ReplyStream,
    context: ReplyContext,
}

/// The part of the request and of the server that a reply needs.
#[derive(Debug)]
pub(super) struct ReplyContext {
    /// The operation; `None` if the request could not be read.
    pub(super) op: Option<NodeOp>,
    pub(super) offset: u32,
    pub(super) len: u32,
    pub(super) epoch: Epoch,
    /// Number of owners that serve the block, see [`ResponseHead::owners`].
    pub(super) owners: u8,
    /// Cancelled when the caller's connection has ended.
    pub(super) closed: Arc<CancellationToken>,
    /// The time at which the request was read.
    pub(super) arrived: Instant,
    /// The service's account of the request. The busy time is added when the head is sent.
    pub(super) effort: NodeEffort,
    pub(super) deadline: Instant,
    pub(super) slow_reader_timeout: Duration,
    pub(super) longest_wait: Duration,
    pub(super) shares: Arc<CallerShares>,
    pub(super) lane: Lane,
    pub(super) metrics: Arc<BlockServerMetrics>,
}

impl Reply {
    /// Returns a response that will be sent on `send`.
    pub(super) fn new(send: SendHalf, context: ReplyContext) -> Self {
        let state = StreamState::new(Arc::clone(&context.metrics), context.op);
        Self {
            stream: ReplyStream {
                send,
                state: Arc::new(state),
                timeout: context.slow_reader_timeout,
            },
            context,
        }
    }

    pub(super) fn state(&self) -> Arc<StreamState> {
        Arc::clone(&self.stream.state)
    }

    /// Sets the number of owners that serve the block, which tells the client to spread its reads.
    pub const fn set_owner_count(&mut self, owners: u8) {
        self.context.owners = owners;
    }

    /// Returns the account of the request that the head will carry, for the service to fill in.
    pub const fn effort(&mut self) -> &mut NodeEffort {
        &mut self.context.effort
    }

    /// Reports whether the response may have bytes that the node has not verified, because its caller
    /// does that, and tells the node about damage.
    pub const fn takes_unverified(&self) -> bool {
        matches!(self.context.op, Some(NodeOp::Read | NodeOp::Peek))
            && self.stream.send.mode().is_long(self.context.len)
    }

    /// Reports whether the kernel can send the data from a sealed file, which costs less than
    /// sending them from memory. That needs TCP and a long range.
    pub const fn takes_sealed_files(&self) -> bool {
        self.takes_unverified() && !matches!(self.stream.send.mode(), TcpMode::Encrypted)
    }

    /// Reports whether the data travel without encryption, so that any file will do.
    pub const fn is_clear(&self) -> bool {
        self.takes_unverified() && matches!(self.stream.send.mode(), TcpMode::Clear)
    }

    /// Reports whether [`head_of_file`](Self::head_of_file) takes a file with these `checks`.
    pub const fn takes_file(&self, checks: &PageChecks) -> bool {
        self.is_clear() || self.takes_sealed_files() && checks.is_sealed()
    }

    /// Returns a token that is cancelled when the caller's connection has ended.
    pub fn connection_closed(&self) -> CancellationToken {
        CancellationToken::clone(&self.context.closed)
    }

    /// Returns the time at which the caller gives up.
    pub const fn deadline(&self) -> Instant {
        self.context.deadline
    }

    /// Waits until `len` bytes may be held in memory for this response. Call it before reading them from disk;
    /// otherwise [`head`](Self::head) does it.
    ///
    /// # Errors
    /// Fails when the wait takes too long. Answer with `Busy` then.
    pub async fn reserve(&mut self, len: u32) -> Result<(), NetError> {
        // `head` calls this again after the service did. A second reservation could wait for memory that the first one
        // holds.
        if let Some(reserved) = &mut *self.stream.state.reserved.lock() {
            reserved.shrink_to(len);
            return Ok(());
        }
        if len == 0 {
            return Ok(());
        }
        // The wait ends before the caller gives up. Otherwise the caller would never learn that the node is busy, and
        // not ask another one in time.
        let until = Instant::now() + self.context.longest_wait;
        let reserving = self.memory().reserve(len);
        match timeout_at(until.min(self.context.deadline), reserving).await {
            Ok(reserved) => {
                *self.stream.state.reserved.lock() = Some(reserved);
                Ok(())
            }
            Err(_) => {
                self.context.metrics.count_rejected(RejectReason::Busy);
                Err(NetError::Undelivered("too many bytes in flight".into()))
            }
        }
    }

    /// Does the same for a response that holds other memory while it waits. Returns `false`, and
    /// reserves nothing, if it has waited for a while and `is_in_the_way` says that others need
    /// what it holds. So a caller that is slow or has stopped does not hold them up.
    ///
    /// # Errors
    /// Like [`reserve`](Self::reserve).
    pub async fn reserve_unless_stuck(
        &mut self,
        len: u32,
        is_in_the_way: impl Fn() -> bool,
    ) -> Result<bool, NetError> {
        let stuck = async {
            sleep(LAGGING_AFTER).await;
            while !is_in_the_way() {
                sleep(LAGGING_AFTER / 4).await;
            }
        };
        tokio::select! {
            biased;
            reserved = self.reserve(len) => reserved.map(|()| true),
            () = stuck => Ok(false),
        }
    }

    /// Reports whether the memory for a response of `len` bytes is free now.
    pub fn has_room(&self, len: u32) -> bool {
        self.memory().has_room(len)
    }

    /// Reports whether the response has [reserved](Self::reserve) its memory.
    pub fn has_memory(&self) -> bool {
        self.stream.state.reserved.lock().is_some()
    }

    /// Frees that memory, for a response that has to wait for something else first.
    pub fn release_memory(&self) {
        self.stream.state.release();
    }

    /// Reports whether the caller takes its responses so slowly that they wait long for memory.
    pub fn is_lagging(&self) -> bool {
        self.memory().is_lagging()
    }

    /// Waits until no earlier request of the calling process has the turn. Requests that hold it in
    /// a queue of the service take one place there for each caller.
    pub fn turn(&self) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        Arc::clone(&self.context.shares.turn).lock_owned()
    }

    fn memory(&self) -> &Arc<MemoryShare> {
        self.context.shares.memory(self.context.lane)
    }

    /// Tells the caller to send the data that it offered. The actual response follows later.
    pub(super) async fn ask_for_data(&mut self) -> Result<(), NetError> {
        let head = ResponseHead {
            outcome: Ok(()),
            tier: Tier::None,
            owners: 0,
            effort: NodeEffort::default(),
            epoch: self.context.epoch,
            data_len: 0,
            trailer_len: 0,
        };
        let head = Bytes::copy_from_slice(&head.encode());
        self.stream.write(head, false).await
    }

    /// Counts bytes of data that the caller has sent.
    pub(super) fn count_received(&self, bytes: u64) {
        self.context.metrics.received_bytes.inc_by(bytes);
    }

    /// Starts a successful response with `data_len` bytes from `tier`.
    ///
    /// # Errors
    /// Fails when the caller is gone. Also when too many bytes stay in flight; the caller has then been answered with
    /// `Busy`.
    pub async fn head(mut self, tier: Tier, data_len: u32) -> Result<ReplyBody, NetError> {
        if let Err(error) = self.reserve(data_len).await {
            self.fail(ErrorKind::Busy, "too many bytes in flight")
                .await?;
            return Err(error);
        }
        self.start(tier, data_len, None).await
    }

    /// Starts a successful response with the requested whole pages from `tier`, all of which
    /// [`ReplyBody::file`] will send from a file with these `checks`. No memory is reserved for them,
    /// because they do not wait in this process. A response with sealed pages has no checksums.
    ///
    /// # Errors
    /// Fails when the caller is gone, or the response does not [take the file](Self::takes_file).
    pub async fn head_of_file(
        self,
        tier: Tier,
        checks: &PageChecks,
    ) -> Result<ReplyBody, NetError> {
        let len = self.context.len;
        match checks.encode(self.context.offset, len) {
            Some(seal) if self.takes_file(checks) => {
                self.start(tier, len, checks.is_sealed().then_some(seal))
                    .await
            }
            _ => Err(NetError::Undelivered(
                "this file cannot be sent as it is".into(),
            )),
        }
    }

    /// Sends the head of a successful response, and the encoded `seal` if its data have one.
    async fn start(
        self,
        tier: Tier,
        data_len: u32,
        seal: Option<Vec<u8>>,
    ) -> Result<ReplyBody, NetError> {
        let is_raw = seal.is_some() || self.is_clear();
        let pieces = match seal {
            Some(_) => 0,
            None => piece_count(self.context.offset, data_len),
        };
        let head = ResponseHead {
            outcome: Ok(()),
            tier,
            owners: self.context.owners,
            effort: NodeEffort {
                busy_us: u32::try_from(self.context.arrived.elapsed().as_micros())
                    .unwrap_or(u32::MAX),
                ..self.context.effort
            },
            epoch: self.context.epoch,
            data_len,
            trailer_len: pieces * 4,
        };
        let mut stream = self.stream;
        let head = [&head.encode()[..], &seal.unwrap_or_default()].concat();
        stream.write(head.into(), true).await?;
        if is_raw {
            let begun = timeout(stream.timeout, stream.send.begin_raw(data_len)).await;
            stream.check_sent(begun)?;
        }
        Ok(ReplyBody {
            stream,
            remaining: data_len,
            pieces,
            metrics: self.context.metrics,
        })
    }

    /// Sends a whole successful response: head, data, and one checksum per page piece of the range.
    ///
    /// # Errors
    /// Like [`head`](Self::head).
    pub async fn send(self, tier: Tier, data: Bytes, checksums: &[u32]) -> Result<(), NetError> {
        let mut body = self.head(tier, data.len() as u32).await?;
        body.data(data).await?;
        body.finish(checksums).await
    }

    /// Sends an error. `message` is for people.
    ///
    /// # Errors
    /// Fails when the caller is gone.
    pub async fn fail(
        mut self,
        kind: ErrorKind,
        message: impl Into<String>,
    ) -> Result<(), NetError> {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MAX_TRAILER_LEN as usize));
        let head = ResponseHead {
            outcome: Err(kind),
            tier: Tier::None,
            owners: 0,
            effort: NodeEffort::default(),
            epoch: self.context.epoch,
            data_len: 0,
            trailer_len: message.len() as u32,
        };
        let mut frame = head.encode().to_vec();
        frame.extend_from_slice(message.as_bytes());
        self.stream.write(frame.into(), true).await?;
        self.stream.finish(kind.into()).await
    }
}

/// The data part of a response whose head was sent. Dropping it before [`finish`](Self::finish) resets the stream, so
/// that the caller never takes a part for the whole.
#[derive(Debug)]
pub struct ReplyBody {
    stream: ReplyStream,
    remaining: u32,
    /// Number of checksums that follow the data.
    pieces: u32,
    metrics: Arc<BlockServerMetrics>,
}

impl ReplyBody {
    /// Sends the next bytes, without copying them.
    ///
    /// # Errors
    /// Fails when the caller is gone, or accepts nothing for too long.
    ///
    /// # Panics
    /// In debug builds, when more bytes are sent than the head announced.
    pub async fn data(&mut self, mut data: Bytes) -> Result<(), NetError> {
        debug_assert!(
            data.len() <= self.remaining as usize,
            "more data than announced"
        );
        // The head has announced the length, so more bytes would be taken for checksums.
        data.truncate(self.remaining as usize);
        self.remaining -= data.len() as u32;
        self.metrics.sent_bytes.inc_by(data.len() as u64);
        while !data.is_empty() {
            let piece = data.split_to(data.len().min(WRITE_PIECE));
            // The checksums follow the last byte at once, so the transport may send them together.
            let more = self.remaining == 0;
            self.stream.write(piece, more).await?;
        }
        Ok(())
    }

    /// Sends the next `len` bytes from a file, beginning at `offset`. They come from the page cache. Where
    /// they are not there, the calling thread waits for the disk, so read them before.
    ///
    /// # Errors
    /// Fails when the file ends before, or the caller is gone or accepts nothing for too long. Also unless the response
    /// began with [`Reply::head_of_file`].
    pub async fn file(&mut self, file: &File, offset: u64, len: u32) -> Result<(), NetError> {
        debug_assert!(len <= self.remaining, "more data than announced");
        let len = len.min(self.remaining);
        self.remaining -= len;
        self.metrics.sent_bytes.inc_by(u64::from(len));
        let (mut next, end) = (offset, offset + u64::from(len));
        while next < end {
            let most = (end - next).min(FILE_PIECE) as usize;
            self.stream.write_file(file, &mut next, most).await?;
        }
        Ok(())
    }

    /// Returns the number of bytes that are still to be sent.
    pub const fn remaining(&self) -> u32 {
        self.remaining
    }

    /// Ends the response with one checksum per page piece of the range.
    ///
    /// # Errors
    /// Fails when the caller is gone. Also when data or checksums are missing; the caller then sees a reset stream.
    pub async fn finish(mut self, checksums: &[u32]) -> Result<(), NetError> {
        if self.remaining != 0 || checksums.len() != self.pieces as usize {
            self.stream.state.abort_with(ErrorKind::Internal);
            return Err(NetError::Undelivered(format!(
                "the service ended an answer early: {} bytes missing, {} checksums for {} pieces",
                self.remaining,
                checksums.len(),
                self.pieces
            )));
        }
        if !checksums.is_empty() {
            let trailer = encode_checksums(checksums);
            self.stream.write(trailer.into(), true).await?;
        }
        self.stream.finish(CallOutcome::Ok).await
    }

    /// Abandons the response. The caller sees a stream that was reset with `kind`.
    pub fn abort(self, kind: ErrorKind) {
        self.stream.state.abort_with(kind);
    }
}

/// The sending direction of a response. It is reset when dropped unfinished.
#[derive(Debug)]
struct ReplyStream {
    send: SendHalf,
    state: Arc<StreamState>,
    /// Longest time for which the caller may accept no data.
    timeout: Duration,
}

impl ReplyStream {
    /// Sends `bytes`. Set `more` if other bytes follow at once.
    async fn write(&mut self, bytes: Bytes, more: bool) -> Result<(), NetError> {
        let sent = timeout(self.timeout, self.send.write(bytes, more)).await;
        self.check_sent(sent)
    }

    /// Sends up to `most` bytes of `file` from `offset` on, and advances `offset` behind them.
    async fn write_file(
        &mut self,
        file: &File,
        offset: &mut u64,
        most: usize,
    ) -> Result<(), NetError> {
        let sent = timeout(self.timeout, self.send.write_file(file, offset, most)).await;
        self.check_sent(sent)
    }

    /// Ends the response, and counts it with its outcome.
    async fn finish(&mut self, outcome: CallOutcome) -> Result<(), NetError> {
        let sent = timeout(self.timeout, self.send.finish()).await;
        self.check_sent(sent)?;
        self.state.finish(outcome);
        Ok(())
    }

    /// Converts the result of sending. After a timeout, the caller will see a stream that was reset with `Timeout`.
    fn check_sent(&self, sent: Result<Result<(), SendError>, Elapsed>) -> Result<(), NetError> {
        match sent {
            Ok(sent) => sent.map_err(|e| NetError::Undelivered(e.to_string())),
            Err(_) => {
                self.state.abort_with(ErrorKind::Timeout);
                Err(NetError::Undelivered(format!(
                    "the caller accepted nothing for {}s",
                    self.timeout.as_secs()
                )))
            }
        }
    }
}

impl Drop for ReplyStream {
    /// Resets the stream if the response is incomplete.
    fn drop(&mut self) {
        if !self.state.finished() {
            let kind = self.state.abort_kind();
            let code = VarInt::from_u32(u32::from(status::to_code(kind)));
            self.send.reset(code);
            self.state.count(kind.into());
        }
    }
}

/// The state that a reply shares with the server's task for the stream.
#[derive(Debug)]
pub(super) struct StreamState {
    /// The code with which the stream is reset if the reply is dropped unfinished.
    abort: AtomicU8,
    finished: AtomicBool,
    reserved: Mutex<Option<ReservedMemory>>,
    op: Option<NodeOp>,
    metrics: Arc<BlockServerMetrics>,
}

impl StreamState {
    /// Returns the state of a response that has not begun.
    fn new(metrics: Arc<BlockServerMetrics>, op: Option<NodeOp>) -> Self {
        Self {
            abort: AtomicU8::new(status::to_code(ErrorKind::Internal)),
            finished: AtomicBool::new(false),
            reserved: Mutex::new(None),
            op,
            metrics,
        }
    }

    /// Sets the kind that the caller sees if the reply is dropped unfinished.
    pub(super) fn abort_with(&self, kind: ErrorKind) {
        self.abort.store(status::to_code(kind), Ordering::Release);
    }

    fn abort_kind(&self) -> ErrorKind {
        status::from_code(u64::from(self.abort.load(Ordering::Acquire)))
    }

    /// Records that the whole response was passed to the network.
    fn finish(&self, outcome: CallOutcome) {
        self.finished.store(true, Ordering::Release);
        self.count(outcome);
    }

    /// Reports whether the whole response was passed to the network.
    pub(super) fn finished(&self) -> bool {
        self.finished.load(Ordering::Acquire)
    }

    /// Frees the memory that was reserved for the response.
    pub(super) fn release(&self) {
        drop(self.reserved.lock().take());
    }

    /// Counts the request with its outcome, if it could be read.
    fn count(&self, outcome: CallOutcome) {
        if let Some(op) = self.op {
            self.metrics.request_ended(op, outcome);
        }
    }
}
