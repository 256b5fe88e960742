//! The body of a response: a range of a file, read piece by piece while it is sent.

use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use hyper::body::{Body, Frame, SizeHint};
use millpond_client::{ClientError, FileHandle};
use s3s::dto::StreamingBlob;

/// Bytes of the longest read. Reads end where an aligned piece of this length ends, because the client library shares
/// the bytes of one piece without a copy.
const PIECE: u64 = 1 << 20;

/// A range of one version of a file. Fails if the rest of that version cannot be read any more, which breaks the
/// connection: the client then knows that the object is incomplete.
pub(crate) struct ObjectBody {
    file: Arc<FileHandle>,
    /// The bytes that were not read yet.
    rest: Range<u64>,
    /// Bytes that were read and not sent.
    ready: Option<Bytes>,
    /// The read in progress.
    reading: Option<BoxFuture<'static, Result<Bytes, ClientError>>>,
}

impl ObjectBody {
    /// Opens the body with the bytes `range` of `file`, and reads its first bytes.
    ///
    /// # Errors
    /// If they cannot be read. The response has not begun then, so it can report the error.
    pub(crate) async fn open(
        file: Arc<FileHandle>,
        range: Range<u64>,
    ) -> Result<Self, ClientError> {
        file.will_read(range.clone());
        let mut body = Self {
            file,
            rest: range,
            ready: None,
            reading: None,
        };
        if !body.rest.is_empty() {
            let len = body.next_len();
            let first = match body.file.try_read(body.rest.start, len) {
                Some(first) => first,
                None => body.file.read_some(body.rest.start, len).await?,
            };
            body.rest.start += first.len() as u64;
            body.ready = Some(first);
        }
        Ok(body)
    }

    /// Returns the length of the next read.
    fn next_len(&self) -> u32 {
        let to_piece_end = PIECE - self.rest.start % PIECE;
        to_piece_end.min(self.rest.end - self.rest.start) as u32
    }

    /// Reads the next piece.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, ClientError>> {
        if self.reading.is_none() {
            let (offset, len) = (self.rest.start, self.next_len());
            if let Some(data) = self.file.try_read(offset, len) {
                return Poll::Ready(Ok(data));
            }
            let file = Arc::clone(&self.file);
            self.reading = Some(Box::pin(async move { file.read(offset, len).await }));
        }
        let Some(reading) = &mut self.reading else {
            return Poll::Pending;
        };
        let data = ready!(reading.as_mut().poll(cx));
        self.reading = None;
        Poll::Ready(data)
    }
}

impl Stream for ObjectBody {
    type Item = Result<Bytes, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(data) = self.ready.take() {
            return Poll::Ready(Some(Ok(data)));
        }
        if self.rest.is_empty() {
            return Poll::Ready(None);
        }
        let data = match ready!(self.poll_read(cx)) {
            Ok(data) => data,
            Err(error) => {
                tracing::warn!(
                    file = ?self.file,
                    error = &error as &dyn std::error::Error,
                    "an object was sent incompletely"
                );
                self.rest.start = self.rest.end;
                return Poll::Ready(Some(Err(error)));
            }
        };
        self.rest.start += data.len() as u64;
        Poll::Ready(Some(Ok(data)))
    }
}

impl Body for ObjectBody {
    type Data = Bytes;
    type Error = ClientError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientError>>> {
        self.poll_next(cx).map_ok(Frame::data)
    }

    fn is_end_stream(&self) -> bool {
        self.ready.is_none() && self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        let ready = self.ready.as_ref().map_or(0, Bytes::len) as u64;
        SizeHint::with_exact(ready + self.rest.end - self.rest.start)
    }
}

impl From<ObjectBody> for s3s::Body {
    fn from(body: ObjectBody) -> Self {
        match body.rest.is_empty() {
            true => body.ready.unwrap_or_default().into(),
            false => Self::http_body_unsync(body),
        }
    }
}

impl From<ObjectBody> for StreamingBlob {
    fn from(body: ObjectBody) -> Self {
        s3s::Body::from(body).into()
    }
}

impl fmt::Debug for ObjectBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectBody")
            .field("file", &self.file)
            .field("rest", &self.rest)
            .finish_non_exhaustive()
    }
}
