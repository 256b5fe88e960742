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
        let mut flush = EndpointSocket::flusher(socket);
        let work = poll_fn(move |outer| {
            let (task, started) = (&running.0, Instant::now());
            let mut context = Context::from_waker(&waker);
            task.waker.register(outer.waker());
            loop {
                task.state.swap(WORKING, Ordering::AcqRel);
                if !task.poll_futures(&mut futures, &mut context) {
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

    /// Takes up the added futures, and polls all that can go on. Returns false if none is left.
    fn poll_futures(
        &self,
        futures: &mut FuturesUnordered<BoxFuture<'static, ()>>,
        context: &mut Context<'_>,
    ) -> bool {
        futures.extend(self.added.lock().iter_mut().flat_map(|new| new.drain(..)));
        loop {
            match futures.poll_next_unpin(context) {
                Poll::Ready(Some(())) => {}
                Poll::Ready(None) => return false,
                Poll::Pending => return true,
            }
        }
    }

    /// Has the task work again. The runtime hears of that only if it is waiting.
    fn notify(&self) {
        let woken = |state| (state != WAITING).then_some(WOKEN_WHILE_WORKING);
        let state = &self.state;
        if (state.fetch_update(Ordering::AcqRel, Ordering::Acquire, woken)).is_err() {
            self.waker.wake();
        }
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
