//! The body of a request, whose rest is discarded if the request is refused.
//!
//! hyper closes a connection whose request was not read to its end. A client that is still sending then sees a broken
//! connection, and never the reason for the refusal.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::EXPECT;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Longest time for which the rest of a body is received and discarded.
const LINGER: Duration = Duration::from_secs(5);

/// A body that goes on receiving for a while after it was dropped.
#[derive(Debug)]
pub(crate) struct RequestBody {
    /// `None` after its end.
    incoming: Option<Incoming>,
    /// The client waits for `100 Continue`, which the first read sends.
    is_held_back: bool,
}

impl RequestBody {
    /// Returns `request` with a body for the S3 library.
    pub(crate) fn wrap(request: Request<Incoming>) -> Request<s3s::Body> {
        let is_held_back = request.headers().contains_key(EXPECT);
        request.map(|incoming| match incoming.is_end_stream() {
            true => incoming.into(),
            false => s3s::Body::http_body(Self {
                incoming: Some(incoming),
                is_held_back,
            }),
        })
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        self.is_held_back = false;
        let Some(incoming) = &mut self.incoming else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(incoming).poll_frame(context));
        if frame.is_none() {
            self.incoming = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.incoming.as_ref().map(Body::size_hint);
        rest.unwrap_or_else(|| SizeHint::with_exact(0))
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
