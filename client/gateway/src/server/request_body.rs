//! The body of a request: its limits in time, size and memory, and its rest after a refusal.
//!
//! hyper closes a connection whose request was not read to its end. A client that is still sending then sees a broken
//! connection, and never the reason for the refusal.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::EXPECT;
use parking_lot::Mutex;
use s3s::{S3Error, S3ErrorCode, S3Result, StdError};
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep, timeout};

use super::connections::{IDLE_TIMEOUT, READ_BUFFER};
use super::memory::{HeldMemory, MemoryPool, SMALL_BODY, guarded, no_memory};

/// Longest time for which the rest of a body is received and discarded.
const LINGER: Duration = Duration::from_secs(5);

/// Most bytes of an XML body. The list of 10,000 parts with their checksums has 2 MiB.
const MAX_XML: usize = 8 << 20;

/// Bytes that a frame takes beside its data.
const FRAME_OVERHEAD: usize = 256;

/// The facts that the router needs of a request after a library has taken it over. It is among the
/// request's extensions.
#[derive(Debug, Default)]
pub(crate) struct RequestProgress {
    /// The name of the S3 operation, once the signature is verified.
    pub(crate) operation: OnceLock<String>,
    /// Bytes of the body that have arrived.
    pub(crate) received: AtomicUsize,
    /// The limit that the body has broken. The libraries would report an error of their own.
    pub(crate) refusal: Mutex<Option<S3Error>>,
    /// Bytes of the body that are still in memory.
    held: AtomicUsize,
    /// For a form: the memory of all its frames. The S3 library keeps copies of them.
    pub(crate) form_memory: Mutex<Option<Vec<HeldMemory>>>,
}

/// A body whose frames take memory of a pool for as long as anybody keeps them. It goes on receiving
/// for a while after it was dropped.
#[derive(Debug)]
pub(crate) struct RequestBody {
    /// `None` after its end.
    incoming: Option<Incoming>,
    /// The client waits for `100 Continue`, which the first read sends.
    is_held_back: bool,
    /// Runs while the client is waited for.
    silence: Option<Pin<Box<Sleep>>>,
    memory: Arc<MemoryPool>,
    progress: Arc<RequestProgress>,
}

/// The share of one frame in [`RequestProgress::held`].
struct HeldFrame {
    progress: Arc<RequestProgress>,
    bytes: usize,
    _memory: Option<HeldMemory>,
}

impl RequestBody {
    /// Returns `request` with a limited body, and its progress.
    pub(crate) fn wrap(
        mut request: Request<Incoming>,
        memory: &Arc<MemoryPool>,
    ) -> (Request<s3s::Body>, Arc<RequestProgress>) {
        let is_held_back = request.headers().contains_key(EXPECT);
        let progress = Arc::<RequestProgress>::default();
        request.extensions_mut().insert(Arc::clone(&progress));
        let request = request.map(|incoming| match incoming.is_end_stream() {
            true => incoming.into(),
            false => s3s::Body::http_body(Self {
                incoming: Some(incoming),
                is_held_back,
                silence: None,
                memory: Arc::clone(memory),
                progress: Arc::clone(&progress),
            }),
        });
        (request, progress)
    }

    /// Checks the limits for `data`, which has just arrived, and counts it until it is dropped.
    fn admit(&self, mut data: Bytes) -> S3Result<Bytes> {
        let received = self.progress.received.fetch_add(data.len(), Relaxed) + data.len();
        let announced = received.saturating_add(self.size_hint().lower() as usize);
        let free = match self.progress.operation.get().map(String::as_str) {
            // Uploads have taken memory for the frames that they pass on at once.
            Some("PutObject" | "UploadPart") => 3 * READ_BUFFER,
            Some(_) if announced > MAX_XML => {
                let message = "An XML body has at most 8 MiB.";
                return Err(S3Error::with_message(
                    S3ErrorCode::MaxMessageLengthExceeded,
                    message,
                ));
            }
            _ => SMALL_BODY,
        };
        // A short frame would keep a whole buffer of the connection.
        if data.len() < READ_BUFFER / 4 * 3 {
            data = Bytes::copy_from_slice(&data);
        }
        let bytes = data.len() + FRAME_OVERHEAD;
        let memory = match self.progress.held.fetch_add(bytes, Relaxed) + bytes {
            held if held <= free => None,
            held if held > max_held(&self.memory) => return Err(too_large(&self.memory)),
            _ => Some(self.memory.try_take(bytes).ok_or_else(no_memory)?),
        };
        if let Some(form_memory) = &mut *self.progress.form_memory.lock() {
            form_memory.extend(memory);
            return Ok(data);
        }
        Ok(guarded(
            data,
            HeldFrame {
                progress: Arc::clone(&self.progress),
                bytes,
                _memory: memory,
            },
        ))
    }

    /// Keeps `refusal` for the router, and returns it for the reader of the body.
    fn refuse(&self, refusal: S3Error) -> StdError {
        let error = refusal.message().unwrap_or_default().into();
        *self.progress.refusal.lock() = Some(refusal);
        error
    }
}

/// Returns the most bytes that one request may keep in `memory`.
pub(crate) const fn max_held(memory: &MemoryPool) -> usize {
    memory.limit() - (1 << 20)
}

/// Returns the answer for a body that has to be in memory at once, and never fits there.
pub(crate) fn too_large(memory: &MemoryPool) -> S3Error {
    let message = format!(
        "With this gateway's --memory-limit, a form or a chunk has at most {} MiB. Send a plain PUT, or parts.",
        max_held(memory) >> 20
    );
    S3Error::with_message(S3ErrorCode::EntityTooLarge, message)
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        self.is_held_back = false;
        let Some(incoming) = &mut self.incoming else {
            return Poll::Ready(None);
        };
        let Poll::Ready(frame) = Pin::new(incoming).poll_frame(context)? else {
            let silence = self
                .silence
                .get_or_insert_with(|| Box::pin(sleep(IDLE_TIMEOUT)));
            ready!(silence.as_mut().poll(context));
            self.incoming = None;
            let message = "Nothing of the body has arrived for a minute.";
            return Poll::Ready(Some(Err(
                self.refuse(S3Error::with_message(S3ErrorCode::RequestTimeout, message))
            )));
        };
        self.silence = None;
        if frame.is_none() {
            self.incoming = None;
        }
        Poll::Ready(frame.map(|frame| {
            match frame.into_data() {
                Ok(data) => self
                    .admit(data)
                    .map(Frame::data)
                    .map_err(|refusal| self.refuse(refusal)),
                Err(trailers) => Ok(trailers),
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.incoming.as_ref().map(Body::size_hint);
        rest.unwrap_or_else(|| SizeHint::with_exact(0))
    }
}

impl Drop for HeldFrame {
    fn drop(&mut self) {
        self.progress.held.fetch_sub(self.bytes, Relaxed);
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if self.is_held_back || self.is_end_stream() {
            return;
        }
        let (Some(mut rest), Ok(runtime)) = (self.incoming.take(), Handle::try_current()) else {
            return;
        };
        runtime.spawn(timeout(LINGER, async move {
            while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut rest).poll_frame(context)).await
            {
            }
        }));
    }
}
