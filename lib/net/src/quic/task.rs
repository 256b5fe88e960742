//! One task for all the work of an endpoint.
//!
//! quinn runs an endpoint and each of its connections as tasks, and the reader of a stream is another one. On a runtime
//! with several threads, each batch of packets then wakes threads and moves between their CPUs. Here they take turns in
//! one task, so a batch is received, decrypted and copied while it is in one CPU's cache.

use std::future::poll_fn;
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

use super::socket::EndpointSocket;

/// Longest time for which the task works before other tasks of its thread get a turn.
const MAX_TURN: Duration = Duration::from_micros(500);

// The states of the task.
const WAITING: u8 = 0;
const WORKING: u8 = 1;
const WOKEN_WHILE_WORKING: u8 = 2;

/// The task of one endpoint. It ends when the endpoint and its connections have.
pub(super) struct EndpointTask {
    /// Futures that the task has not taken up yet; `None` when it has ended.
    added: Mutex<Option<Vec<BoxFuture<'static, ()>>>>,
    state: AtomicU8,
    /// The runtime's waker of the task.
    waker: AtomicWaker,
}

/// A future of the task, such as a connection. It gets a second turn to fill a batch of packets.
// quinn ends a connection's turn after about 20 packets. The packets of the next connection would
// then send the batch off half empty.
struct BatchFiller {
    future: BoxFuture<'static, ()>,
    socket: Weak<EndpointSocket>,
}

/// Marks the task as ended when it is dropped, also by a runtime that shuts down.
struct Running(Arc<EndpointTask>);

impl EndpointTask {
    /// Returns a task that collects futures until it is [started](Self::start).
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            added: Mutex::new(Some(Vec::new())),
            state: AtomicU8::new(WAITING),
            waker: AtomicWaker::new(),
        })
    }

    /// Starts the task on the current runtime. It flushes `socket` whenever its futures have nothing more to send.
    pub(super) fn start(self: &Arc<Self>, socket: Weak<EndpointSocket>) {
        let running = Running(Arc::clone(self));
        let (mut futures, waker) = (FuturesUnordered::new(), Waker::from(Arc::clone(self)));
        let mut flush = EndpointSocket::flusher(Weak::clone(&socket));
        let work = poll_fn(move |outer| {
            let (task, started) = (&running.0, Instant::now());
            let mut context = Context::from_waker(&waker);
            task.waker.register(outer.waker());
            loop {
                task.state.swap(WORKING, Ordering::AcqRel);
                task.take_added(&mut futures, &socket);
                if !poll_all(&mut futures, &mut context) {
                    return Poll::Ready(());
                }
                let is_late = started.elapsed() > MAX_TURN;
                if !is_late && task.state.load(Ordering::Acquire) == WOKEN_WHILE_WORKING {
                    continue;
                }
                flush(&mut context);
                if task.state.swap(WAITING, Ordering::AcqRel) == WOKEN_WHILE_WORKING {
                    outer.waker().wake_by_ref();
                }
                return Poll::Pending;
            }
        });
        // tokio's budget would end a turn after 128 packets, and leave them to cool.
        TokioRuntime.spawn(Box::pin(tokio::task::coop::unconstrained(work)));
    }

    /// Moves the added futures to `futures`.
    fn take_added(
        &self,
        futures: &mut FuturesUnordered<BatchFiller>,
        socket: &Weak<EndpointSocket>,
    ) {
        let mut added = self.added.lock();
        let added = added.iter_mut().flat_map(|new| new.drain(..));
        futures.extend(added.map(|future| BatchFiller {
            future,
            socket: Weak::clone(socket),
        }));
    }

    /// Has the task work again. The runtime hears of that only if it is waiting.
    fn notify(&self) {
        let woken = |state| (state != WAITING).then_some(WOKEN_WHILE_WORKING);
        let state = &self.state;
        if (state.try_update(Ordering::AcqRel, Ordering::Acquire, woken)).is_err() {
            self.waker.wake();
        }
    }
}

/// Polls all `futures` that can go on. Returns false if none is left.
fn poll_all(futures: &mut FuturesUnordered<BatchFiller>, context: &mut Context<'_>) -> bool {
    loop {
        match futures.poll_next_unpin(context) {
            Poll::Ready(Some(())) => {}
            Poll::Ready(None) => return false,
            Poll::Pending => return true,
        }
    }
}

impl Future for BatchFiller {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { future, socket } = &mut *self;
        let take_begun_batch = || socket.upgrade().is_some_and(|it| it.take_begun_batch());
        let first = future.as_mut().poll(context);
        if take_begun_batch() && first.is_pending() {
            let second = future.as_mut().poll(context);
            // The batch is no reason for the next future to go on.
            take_begun_batch();
            return second;
        }
        first
    }
}

impl Wake for EndpointTask {
    fn wake(self: Arc<Self>) {
        self.notify();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.notify();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let never_started = self.0.added.lock().take();
        drop(never_started);
    }
}

impl Runtime for EndpointTask {
    /// Runs `future` in this task; drops it if the task has ended.
    fn spawn(&self, future: BoxFuture<'static, ()>) {
        if let Some(added) = &mut *self.added.lock() {
            added.push(future);
        }
        self.notify();
    }

    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

millpond_proto::debug_fields!(EndpointTask {});

#[cfg(test)]
mod tests {
    use quinn::udp::Transmit;
    use tokio::sync::mpsc;

    use super::super::closed_ports::ClosedPorts;
    use super::*;

    /// Returns the order of turns of the senders `a` and `b`. In each of its four turns, one
    /// sends its own peer `packets` packets of `packet_len` bytes.
    async fn turns_of_two_senders(packets: usize, packet_len: usize) -> String {
        let bind = || UdpSocket::bind("127.0.0.1:0").unwrap();
        let socket = Arc::new(EndpointSocket::new(bind(), ClosedPorts::new()).unwrap());
        let (task, (note_turn, mut turns)) = (EndpointTask::new(), mpsc::channel(8));
        for name in ['a', 'b'] {
            let (socket, peer, note_turn) = (Arc::clone(&socket), bind(), note_turn.clone());
            let (contents, mut turns_left) = (vec![0; packets * packet_len], 4);
            task.spawn(Box::pin(poll_fn(move |context| {
                let transmit = Transmit {
                    destination: peer.local_addr().unwrap(),
                    ecn: None,
                    contents: &contents,
                    segment_size: (packets > 1).then_some(packet_len),
                    src_ip: None,
                };
                socket.try_send(&transmit).unwrap();
                note_turn.try_send(name).unwrap();
                turns_left -= 1;
                context.waker().wake_by_ref();
                match turns_left {
                    0 => Poll::Ready(()),
                    _ => Poll::Pending,
                }
            })));
        }
        drop(note_turn);
        task.start(Arc::downgrade(&socket));
        futures::stream::poll_fn(|context| turns.poll_recv(context))
            .collect()
            .await
    }

    #[tokio::test]
    async fn a_connection_fills_its_batch_before_the_next_one_sends() {
        assert_eq!(turns_of_two_senders(21, 1452).await, "aabbaabb");
    }

    #[tokio::test]
    async fn connections_whose_packets_wait_for_no_others_take_single_turns() {
        assert_eq!(turns_of_two_senders(1, 100).await, "abababab");
        assert_eq!(turns_of_two_senders(7, 8952).await, "abababab");
    }
}
