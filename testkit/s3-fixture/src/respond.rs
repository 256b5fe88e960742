//! Conversions between the types of S3 and those of the backend: ranges, conditions, errors and
//! bodies.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use s3s::dto::{self, ETag, ETagCondition, StreamingBlob};
use s3s::{S3Error, S3ErrorCode, S3Result};
use tokio::time::Instant;

use crate::backend::{BackendError, Object, Precondition};

/// Most bytes of a body that are passed to the connection at once.
const MAX_CHUNK: usize = 256 * 1024;
/// Number of chunks per second in which a body with limited bandwidth is sent.
const TICKS_PER_SECOND: u64 = 50;
/// Time for the bytes before a cut to leave the server.
const FLUSH_TIME: Duration = Duration::from_millis(20);

impl From<BackendError> for S3Error {
    /// Returns the answer of S3 for a refusal of the backend.
    fn from(error: BackendError) -> Self {
        Self::new(match error {
            BackendError::NoSuchBucket => S3ErrorCode::NoSuchBucket,
            BackendError::NoSuchKey => S3ErrorCode::NoSuchKey,
            BackendError::NoSuchVersion => S3ErrorCode::NoSuchVersion,
            BackendError::NoSuchUpload => S3ErrorCode::NoSuchUpload,
            BackendError::InvalidPart => S3ErrorCode::InvalidPart,
            BackendError::InvalidPartOrder => S3ErrorCode::InvalidPartOrder,
            BackendError::EntityTooSmall => S3ErrorCode::EntityTooSmall,
            BackendError::PreconditionFailed => S3ErrorCode::PreconditionFailed,
            BackendError::InvalidToken => S3ErrorCode::InvalidArgument,
        })
    }
}

/// Returns the answer of an injected failure, with `code` or else one that fits the status.
pub(crate) fn injected_error(status: u16, code: Option<&'static str>) -> S3Error {
    let fitting = match status {
        400 => S3ErrorCode::InvalidRequest,
        401 | 403 => S3ErrorCode::AccessDenied,
        404 => S3ErrorCode::NoSuchKey,
        409 => S3ErrorCode::OperationAborted,
        412 => S3ErrorCode::PreconditionFailed,
        429 | 503 => S3ErrorCode::SlowDown,
        _ => S3ErrorCode::InternalError,
    };
    let code = code.map_or(fitting, |code| S3ErrorCode::Custom(code.into()));
    let mut error = S3Error::with_message(code, "injected by the test");
    error.set_status_code(status.try_into().expect("a test injects an HTTP status"));
    error
}

/// Returns the condition that the headers of a write express.
///
/// # Errors
/// `NotImplemented` for `If-None-Match` with an ETag, as S3 itself answers.
pub(crate) fn write_condition(
    if_match: Option<ETagCondition>,
    if_none_match: Option<ETagCondition>,
) -> S3Result<Precondition> {
    match (if_match, if_none_match) {
        (None, None) => Ok(Precondition::Always),
        (Some(ETagCondition::Any), None) => Ok(Precondition::Present),
        (Some(ETagCondition::ETag(etag)), None) => Ok(Precondition::ETag(etag.into_value())),
        (None, Some(ETagCondition::Any)) => Ok(Precondition::Absent),
        _ => Err(S3Error::new(S3ErrorCode::NotImplemented)),
    }
}

/// Checks the conditions of a read (RFC 9110, section 13).
///
/// # Errors
/// `PreconditionFailed` (412), `NotModified` (304).
pub(crate) fn check_read_conditions(
    object: &Object,
    if_match: Option<&ETagCondition>,
    if_none_match: Option<&ETagCondition>,
) -> S3Result<()> {
    let same = |condition: &ETagCondition| match condition {
        ETagCondition::Any => true,
        ETagCondition::ETag(etag) => etag.value() == object.etag,
    };
    if if_match.is_some_and(|condition| !same(condition)) {
        return Err(S3Error::new(S3ErrorCode::PreconditionFailed));
    }
    if if_none_match.is_some_and(same) {
        return Err(S3Error::new(S3ErrorCode::NotModified));
    }
    Ok(())
}

/// Returns the bytes that a `Range` header selects in an object of `size` bytes, or all without the
/// header.
///
/// # Errors
/// `InvalidRange` (416).
pub(crate) fn resolve_range(range: Option<&dto::Range>, size: u64) -> S3Result<Range<u64>> {
    match range {
        None => Ok(0..size),
        // The S3 library accepts the last 0 bytes as an empty body, but S3 refuses this range.
        Some(dto::Range::Suffix { length: 0 }) => Err(S3Error::new(S3ErrorCode::InvalidRange)),
        Some(range) => range
            .check(size)
            .map_err(|_| S3Error::new(S3ErrorCode::InvalidRange)),
    }
}

/// Returns a strong ETag for a response.
pub(crate) fn strong_etag(etag: &str) -> ETag {
    ETag::Strong(etag.to_owned())
}

/// Returns a length as S3's responses have it.
// Their type is signed, but no object of a test is as long as `i64::MAX`.
pub(crate) fn s3_length(size: u64) -> i64 {
    i64::try_from(size).unwrap_or(i64::MAX)
}

/// The speed and the end of a body.
#[derive(Debug, Clone, Default)]
pub(crate) struct BodyPace {
    /// Number of bytes after which the connection breaks, or `None` for a whole body.
    pub(crate) cut_after: Option<u64>,
    /// Limit in bytes per second, or `None` for no limit.
    pub(crate) bandwidth: Option<u64>,
    /// The link that the body shares with all others, if it has a limit.
    pub(crate) link: Option<Arc<SharedLink>>,
}

/// A link that sends one chunk after the other.
#[derive(Debug)]
pub(crate) struct SharedLink {
    bytes_per_second: u64,
    /// The moment at which all earlier chunks are sent.
    free_at: Mutex<Instant>,
}

impl SharedLink {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        let free_at = Mutex::new(Instant::now());
        Self {
            bytes_per_second,
            free_at,
        }
    }

    /// Queues a chunk of `len` bytes, and returns the moment at which it is sent.
    pub(crate) fn queue(&self, len: usize) -> Instant {
        let mut free_at = self.free_at.lock();
        let time = Duration::from_secs_f64(len as f64 / self.bytes_per_second as f64);
        *free_at = Instant::now().max(*free_at) + time;
        *free_at
    }
}

/// Returns a body with a range of an object. `sent` counts its bytes when they are sent.
pub(crate) fn object_body(
    object: Arc<Object>,
    range: Range<u64>,
    pace: BodyPace,
    sent: Arc<AtomicU64>,
) -> StreamingBlob {
    StreamingBlob::wrap(paced_chunks(object, range, pace, sent))
}

/// Returns the chunks of [`object_body`], which come at the given pace.
fn paced_chunks(
    object: Arc<Object>,
    range: Range<u64>,
    pace: BodyPace,
    sent: Arc<AtomicU64>,
) -> impl Stream<Item = io::Result<Bytes>> + Send + Sync {
    let end = pace
        .cut_after
        .map_or(range.end, |cut| range.end.min(range.start + cut));
    let largest = match pace.bandwidth {
        Some(rate) => usize::try_from(rate / TICKS_PER_SECOND)
            .unwrap_or(MAX_CHUNK)
            .clamp(1, MAX_CHUNK),
        None => MAX_CHUNK,
    };
    futures::stream::unfold(range.start, move |at| {
        let object = Arc::clone(&object);
        let (sent, pace) = (Arc::clone(&sent), pace.clone());
        async move {
            if at > end {
                return None;
            }
            if at == end {
                pace.cut_after.filter(|_| at < range.end)?;
                // The server discards bytes that it has not written yet when a body fails.
                tokio::time::sleep(FLUSH_TIME).await;
                return Some((Err(io::Error::other("cut by the test")), end + 1));
            }
            let max = usize::try_from(end - at).unwrap_or(largest).min(largest);
            let chunk = object.content.chunk(at, max);
            if let Some(rate) = pace.bandwidth {
                let seconds = chunk.len() as f64 / rate as f64;
                tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
            }
            if let Some(link) = &pace.link {
                tokio::time::sleep_until(link.queue(chunk.len())).await;
            }
            sent.fetch_add(chunk.len() as u64, Ordering::Relaxed);
            let next = at + chunk.len() as u64;
            Some((Ok(chunk), next))
        }
    })
}

/// Returns the CRC32C of `bytes` in the form of S3's headers.
pub(crate) fn crc32c(bytes: &[u8]) -> String {
    let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes);
    BASE64_STANDARD.encode((sum as u32).to_be_bytes())
}

/// Compares the bytes with the checksum of a header, if there is one.
///
/// # Errors
/// `BadDigest` (400).
pub(crate) fn check_crc32c(bytes: &[u8], sum: Option<&str>) -> S3Result<()> {
    match sum {
        Some(sum) if sum != crc32c(bytes) => Err(S3Error::new(S3ErrorCode::BadDigest)),
        _ => Ok(()),
    }
}

/// Returns a whole request body.
///
/// # Errors
/// `IncompleteBody` when the client went away or the signature of a chunk is wrong.
pub(crate) async fn read_body(body: Option<StreamingBlob>) -> S3Result<Bytes> {
    let mut bytes = BytesMut::new();
    if let Some(mut body) = body {
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|e| S3Error::with_source(S3ErrorCode::IncompleteBody, e))?;
            bytes.extend_from_slice(&chunk);
        }
    }
    Ok(bytes.freeze())
}
