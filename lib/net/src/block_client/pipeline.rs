//! Sends several reads through one TCP connection, without waiting for the answers in between.
//!
//! A connection that carries one request at a time is idle for a round trip after each. A far node
//! would need many, and each would keep a small congestion window. One busy connection gets a wide
//! window, and delivers the pieces in the order in which they are needed.
//!
//! No read may hold up those behind it. So a node refuses one for which it would need the store,
//! and the client repeats it on a connection of its own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_proto::compiled_once;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, ResponseHead, Tier};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::ClientState;
use super::depth::{PathTimes, PieceTime};
use super::idle::MAX_IDLE;
use super::peer::{PeerState, ResponseInput, encode_with_deadline};
use super::response::FetchedData;
use crate::NetError;
use crate::tcp::TcpConnection;

/// Shortest read in bytes that is pipelined. Shorter ones fit into the window of any connection.
const MIN_LEN: u32 = 64 << 10;

/// Longest wait for an answer that nobody needs. After it, the connection is given up.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(500);

/// The pipelined connections to one peer.
#[derive(Debug, Default)]
pub(super) struct Pipelines {
    /// The connections with the times of their last use.
    open: Mutex<Vec<(Arc<Pipeline>, Instant)>>,
}

/// A connection that reads share. Each of them has a reference, and so has the list of open ones.
#[derive(Debug)]
struct Pipeline {
    connection: TcpConnection,
    /// Fires when the answer to the last request has been read. Locked while a request is sent.
    last_answer: tokio::sync::Mutex<Option<oneshot::Receiver<()>>>,
    /// Cancelled when a request has ended midway, so that no later one can find its answer.
    broken: CancellationToken,
    piece_time: PieceTime,
    _permit: OwnedSemaphorePermit,
}

/// The end of a pipelined read; `None` if it has to be sent by itself.
type Outcome = Option<Result<FetchedData, NetError>>;

/// A read under way. If it is dropped, a task takes its answer out of the way of the next ones.
struct RunningRead(Option<BoxFuture<'static, Outcome>>);

impl Pipelines {
    /// Closes each connection when its reads have ended.
    pub(super) fn close(&self) {
        self.open.lock().clear();
    }

    /// Closes the connections that have been idle for [`MAX_IDLE`].
    pub(super) fn close_idle(&self) {
        self.open
            .lock()
            .retain(|(_, used)| used.elapsed() <= MAX_IDLE);
    }

    /// Returns the fastest connection that has room for a read.
    fn join(&self, times: &PathTimes) -> Option<Arc<Pipeline>> {
        let mut open = self.open.lock();
        open.retain(|(pipeline, _)| !pipeline.broken.is_cancelled());
        let (pipeline, used) = open
            .iter_mut()
            .filter(|(it, _)| Arc::strong_count(it) <= times.depth(&it.piece_time) as usize)
            .min_by_key(|(it, _)| it.piece_time.micros())?;
        *used = Instant::now();
        Some(Arc::clone(pipeline))
    }

    fn add(&self, connection: TcpConnection, permit: OwnedSemaphorePermit) -> Arc<Pipeline> {
        let pipeline = Arc::new(Pipeline {
            connection,
            last_answer: tokio::sync::Mutex::default(),
            broken: CancellationToken::new(),
            piece_time: PieceTime::default(),
            _permit: permit,
        });
        self.open
            .lock()
            .push((Arc::clone(&pipeline), Instant::now()));
        pipeline
    }
}

impl PeerState {
    /// Records that the `head` of an answer `took` so long after a request for `op` was sent.
    pub(super) fn record_head(&self, op: NodeOp, head: &ResponseHead, took: Duration) {
        self.times.record_head(took, head.effort.busy_us);
        if op == NodeOp::Read {
            let is_cached = matches!(head.tier, Tier::Memory | Tier::Disk);
            self.is_filling.store(!is_cached, Ordering::Relaxed);
        }
    }

    /// Reports whether `request` should share a connection.
    pub(super) fn is_worth_pipelining(&self, request: &NodeRequest) -> bool {
        request.op == NodeOp::Read
            && request.len >= MIN_LEN
            && self.times.depth(&PieceTime::default()) > 1
            && !self.is_filling.load(Ordering::Relaxed)
    }

    /// Reads through a shared connection. Returns `None` if there is none, if it breaks before the
    /// answer begins, or if the peer refuses. The caller then sends `request` by itself.
    #[compiled_once]
    pub(super) async fn fetch_pipelined(
        self: &Arc<Self>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        deadline: Instant,
    ) -> Outcome {
        let pipeline = self.pipelines.join(&self.times).or_else(|| {
            let (connection, permit) = self.pool.take_for_pipeline()?;
            Some(self.pipelines.add(connection, permit))
        })?;
        let request = NodeRequest {
            cached_only: true,
            ..request.clone()
        };
        let peer = Arc::clone(self);
        let shared = Arc::clone(shared);
        let reading = async move { pipeline.read(&peer, &shared, &request, deadline).await };
        let mut running = RunningRead(None);
        let outcome = running.0.insert(Box::pin(reading)).await;
        running.0 = None;
        outcome
    }
}

impl Pipeline {
    /// Sends `request` at once, and receives its answer after those to the earlier requests.
    async fn read(
        &self,
        peer: &Arc<PeerState>,
        shared: &Arc<ClientState>,
        request: &NodeRequest,
        deadline: Instant,
    ) -> Outcome {
        let started = Instant::now();
        let frame = encode_with_deadline(request, deadline).ok()?;
        let breaks = self.broken.drop_guard_ref();
        let (answered, answer) = oneshot::channel();
        let asking = async {
            let mut last_answer = self.last_answer.lock().await;
            self.connection.send_pipelined(&frame).await.ok()?;
            let previous = last_answer.replace(answer);
            drop(last_answer);
            if let Some(previous) = previous {
                previous.await.ok()?;
            }
            let mut input = ResponseInput::pipelined(self.connection.next_input()?);
            let head = peer.read_head(&mut input.recv).await.ok()?;
            peer.check_head(request, &head).ok()?;
            if head.outcome.is_err() {
                peer.read_message(&mut input.recv, head.trailer_len).await;
            }
            Some((head, input))
        };
        let (head, input) = timeout_at(deadline, asking).await.ok()??;
        peer.record_head(request.op, &head, started.elapsed());
        let outcome = if head.outcome.is_ok() {
            // If the data are damaged and asked for again, the node may have to fill their block.
            let request = NodeRequest {
                cached_only: false,
                ..request.clone()
            };
            Some(
                peer.response(shared, &request, head, input, deadline)
                    .fetch(started)
                    .await,
            )
        } else {
            drop(input);
            None
        };
        if let Some(Ok(fetched)) = &outcome {
            peer.times.record_data(fetched, started.elapsed());
            self.piece_time.record(fetched, started.elapsed());
        }
        if !matches!(outcome, Some(Err(_))) {
            breaks.disarm();
            let _ = answered.send(());
        }
        outcome
    }
}

impl Drop for RunningRead {
    fn drop(&mut self) {
        if let Some(reading) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(timeout(DISCARD_TIMEOUT, reading));
        }
    }
}
