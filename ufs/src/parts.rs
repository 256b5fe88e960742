//! Uploads in parts: their layout, and the one loop that sends them.
//!
//! Each caller chooses the lengths of its parts, because the ETags that gateways announce depend on
//! them. An upload is kept after a failure, unless it is sent within [`abort_on_error`].

mod layout;
#[cfg(test)]
mod tests;

use std::ops::Range;

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::write::Upload;

pub use layout::{FIRST, PartLayout, UploadPart, plan};

/// Returns the numbers and ranges of the parts of `len` bytes that make a file of `size` bytes.
pub fn equal_parts(size: u64, len: u64) -> impl Iterator<Item = (u32, Range<u64>)> {
    let starts = (0..size).step_by(len.max(1) as usize);
    (0..).zip(starts.map(move |start| start..size.min(start + len)))
}

/// Has `send` read and send, or copy, each of `parts`. They begin in their order, at most `limit`
/// at a time. The first error cancels those in flight, and begins no further one.
pub fn send_parts<'a, P, E, F>(
    parts: impl IntoIterator<Item = P, IntoIter: Send + 'a>,
    limit: usize,
    send: impl FnMut(P) -> F + Send + 'a,
) -> BoxFuture<'a, Result<(), E>>
where
    F: Future<Output = Result<(), E>> + Send + 'a,
    E: Send + 'a,
{
    let sending = stream::iter(parts).map(send);
    Box::pin(sending.buffer_unordered(limit).try_collect())
}

/// Aborts the `upload` of `path` if its `result` is an error, and returns that result.
// A cancelled upload is not aborted: its completion may be under way.
pub async fn abort_on_error<T, E>(
    upload: &dyn Upload,
    path: &str,
    result: Result<T, E>,
) -> Result<T, E> {
    if result.is_err() {
        abort(upload, path).await;
    }
    result
}

/// Aborts the `upload` of `path`, so that the store deletes its parts. A failure is only logged.
pub async fn abort(upload: &dyn Upload, path: &str) {
    if let Err(error) = upload.abort().await {
        tracing::warn!(
            path,
            upload = upload.id(),
            error = &error as &dyn std::error::Error,
            "a failed upload could not be aborted; `millpond gc` removes its parts"
        );
    }
}
