//! Objects that clients upload, from the first byte of the request until the store has them.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use hyper::{HeaderMap, Method};
use millpond_proto::budget::ByteBudget;
use parking_lot::Mutex;
use s3s::dto::StreamingBlob;
use s3s::stream::ByteStream as _;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result, StdError, TrailingHeaders};
use tokio::io::AsyncWriteExt as _;
use tokio_util::either::Either;

use crate::objects::checksums::{BodyChecksums, VerifiedChecksums};
use crate::objects::headers::header_text;
use crate::s3::corrections;
use crate::s3::unsigned_chunks;
use crate::server::connections::READ_BUFFER;
use crate::server::memory::{MemoryPool, SMALL_BODY};

/// Most bytes of an object that waits in memory. Longer ones wait in a file.
pub(crate) const MOST_IN_MEMORY: u64 = 256 << 10;

/// Most bytes of all objects that wait in memory. Further ones wait in files.
const MEMORY_LIMIT: u64 = 16 << 20;

/// The place for objects that did not arrive completely, or wait for others. Clones share the limit.
// An upload to the store takes memory and connections from all others. So it begins only when the object is complete,
// however slow its client is.
#[derive(Debug, Clone)]
pub(crate) struct UploadSpace {
    dir: PathBuf,
    bytes: Arc<ByteBudget>,
    memory: Arc<ByteBudget>,
}

/// Bytes of a budget that an object takes until this is dropped.
#[derive(Debug)]
struct ReservedBytes {
    budget: Arc<ByteBudget>,
    bytes: u64,
}

/// An object that arrived completely.
#[derive(Debug)]
pub(crate) struct IncomingObject {
    content: IncomingContent,
    size: u64,
    _space: ReservedBytes,
    /// `None` for an object in a file.
    _memory: Option<ReservedBytes>,
}

/// The bytes of an object.
#[derive(Debug)]
enum IncomingContent {
    Memory(Bytes),
    /// A file without a name, which vanishes with this process.
    File(Arc<File>),
}

impl ReservedBytes {
    /// Takes `bytes` of `budget`; `None` if there are not as many left.
    fn take(budget: &Arc<ByteBudget>, bytes: u64) -> Option<Self> {
        let budget = budget.take(bytes).then(|| Arc::clone(budget))?;
        Some(Self { budget, bytes })
    }
}

impl UploadSpace {
    /// Returns space for `limit` bytes of all objects together, in files in the directory `dir`.
    /// Short ones may take an eighth of the client's `memory`.
    pub(crate) fn new(dir: PathBuf, limit: u64, memory: u64) -> Self {
        Self {
            dir,
            bytes: ByteBudget::new(limit).into(),
            memory: ByteBudget::new(MEMORY_LIMIT.min(memory / 8)).into(),
        }
    }

    /// Reserves space for an object of `size` bytes.
    ///
    /// # Errors
    /// `EntityTooLarge` if there is never as much; `SlowDown` if other objects take it.
    fn reserve(&self, size: u64) -> S3Result<ReservedBytes> {
        ReservedBytes::take(&self.bytes, size).ok_or_else(|| {
            let code = match size > self.bytes.limit() {
                true => S3ErrorCode::EntityTooLarge,
                false => S3ErrorCode::SlowDown,
            };
            let message = "The gateway has no space for this object. Its option --staging-size sets the limit for all objects that are uploaded at the same time.";
            S3Error::with_message(code, message)
        })
    }

    /// Receives the `body` of an S3 request that announces `length` bytes.
    ///
    /// # Errors
    /// `MissingContentLength`, and the errors of [`receive`](Self::receive).
    pub(crate) async fn receive_body<T: Sync>(
        &self,
        request: &S3Request<T>,
        body: Option<StreamingBlob>,
        length: Option<i64>,
        checksums: BodyChecksums,
        memory: &Arc<MemoryPool>,
    ) -> S3Result<(IncomingObject, VerifiedChecksums)> {
        let body = body.ok_or(S3ErrorCode::IncompleteBody)?;
        // The S3 library takes an empty header for none.
        if request
            .headers
            .get("content-md5")
            .is_some_and(|value| value.is_empty())
        {
            return Err(S3ErrorCode::InvalidDigest.into());
        }
        // The S3 library has trailers only for the bodies that it decodes itself.
        if let (Some(size), None) = (
            header_text(&request.headers, "x-amz-decoded-content-length"),
            &request.trailing_headers,
        ) {
            let size = size
                .parse()
                .map_err(|_| S3ErrorCode::MissingContentLength)?;
            let trailers = Arc::<Mutex<HeaderMap>>::default();
            let body = unsigned_chunks::decode(body, Arc::clone(&trailers));
            return self
                .receive(body, size, checksums, Some(memory), || {
                    Some(trailers.lock().clone())
                })
                .await;
        }
        let length = length.and_then(|len| u64::try_from(len).ok());
        // S3 always needs the length. `curl -X PUT` sends neither that nor a signature, and is served.
        let needs_length = request.credentials.is_some()
            && request.method == Method::PUT
            && request.trailing_headers.is_none();
        let known = body
            .remaining_length()
            .exact()
            .filter(|_| !needs_length)
            .map(|len| len as u64);
        let size = length.or(known).ok_or(S3ErrorCode::MissingContentLength)?;
        let trailers = || {
            request
                .trailing_headers
                .as_ref()
                .and_then(TrailingHeaders::take)
        };
        self.receive(body, size, checksums, Some(memory), trailers)
            .await
    }

    /// Receives an object of `size` bytes, and verifies its checksums with those in `trailers`. Returns them, too.
    /// The buffers of the connection and the file take memory of `pool` when they begin to fill.
    ///
    /// # Errors
    /// `IncompleteBody`, `BadDigest`; `EntityTooLarge` or `SlowDown` if
    /// there is no space.
    pub(crate) async fn receive(
        &self,
        mut body: impl Stream<Item = Result<Bytes, StdError>> + Unpin,
        size: u64,
        mut checksums: BodyChecksums,
        mut pool: Option<&Arc<MemoryPool>>,
        trailers: impl FnOnce() -> Option<HeaderMap>,
    ) -> S3Result<(IncomingObject, VerifiedChecksums)> {
        let space = self.reserve(size)?;
        let is_short = size <= MOST_IN_MEMORY;
        let memory = is_short
            .then(|| ReservedBytes::take(&self.memory, size))
            .flatten();
        let mut received = match &memory {
            Some(_) => Either::Left(Vec::with_capacity(size as usize)),
            None => Either::Right(self.create_file().await.map_err(disk_error)?),
        };
        let (mut len, mut _buffers) = (0, None);
        while let Some(data) = body.next().await {
            let data = data.map_err(corrections::body_error)?;
            len += data.len() as u64;
            if len > size {
                break;
            }
            if let Some(pool) = pool.take_if(|_| len > SMALL_BODY as u64) {
                _buffers = Some(pool.take(2 * READ_BUFFER).await?);
            }
            checksums.update(&data);
            received.write_all(&data).await.map_err(disk_error)?;
        }
        if len != size {
            let message = format!("The request announces {size} bytes, and has another number.");
            return Err(S3Error::with_message(S3ErrorCode::IncompleteBody, message));
        }
        let checksums = checksums.verify(trailers().as_ref())?;
        received.flush().await.map_err(disk_error)?;
        let content = match received {
            Either::Left(bytes) => IncomingContent::Memory(bytes.into()),
            Either::Right(file) => IncomingContent::File(Arc::new(file.into_std().await)),
        };
        let object = IncomingObject {
            content,
            size,
            _space: space,
            _memory: memory,
        };
        Ok((object, checksums))
    }

    /// Creates a file without a name.
    async fn create_file(&self) -> io::Result<tokio::fs::File> {
        let dir = self.dir.clone();
        let created = tokio::task::spawn_blocking(move || tempfile::tempfile_in(dir));
        Ok(tokio::fs::File::from_std(created.await??))
    }
}

impl Drop for ReservedBytes {
    fn drop(&mut self) {
        self.budget.give_back(self.bytes);
    }
}

/// Returns the answer for a failure of the disk on which objects wait.
pub(crate) fn disk_error(error: io::Error) -> S3Error {
    tracing::warn!(%error, "an object cannot be received, because it cannot be written to the local disk");
    S3Error::with_source(S3ErrorCode::ServiceUnavailable, Box::new(error))
}

impl IncomingObject {
    /// Returns the length in bytes.
    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// Returns the bytes `range`.
    pub(crate) async fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let file = match &self.content {
            IncomingContent::Memory(bytes) => {
                return Ok(bytes.slice(range.start as usize..range.end as usize));
            }
            IncomingContent::File(file) => Arc::clone(file),
        };
        let read = tokio::task::spawn_blocking(move || {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            file.read_exact_at(&mut bytes, range.start)?;
            Ok(Bytes::from(bytes))
        });
        read.await?
    }
}

#[cfg(test)]
mod tests {
    use s3s::dto::Checksum;

    use super::*;

    /// Receives an object of `size` bytes in `space`.
    async fn receive(space: &UploadSpace, size: usize) -> S3Result<IncomingObject> {
        let body = s3s::Body::from(vec![7; size]);
        let checksums = BodyChecksums::new(Checksum::default(), None, None).unwrap();
        let received = space
            .receive(body, size as u64, checksums, None, || None)
            .await;
        received.map(|(object, _)| object)
    }

    #[tokio::test]
    async fn objects_take_space_until_they_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let space = UploadSpace::new(dir.path().to_owned(), 1_000_000, 1 << 30);
        let first = receive(&space, 600_000).await.unwrap();
        assert_eq!(first.read(599_998..600_000).await.unwrap(), [7, 7][..]);
        let refused = receive(&space, 600_000).await.unwrap_err();
        assert_eq!(refused.code(), &S3ErrorCode::SlowDown);
        let never = receive(&space, 1_000_001).await.unwrap_err();
        assert_eq!(never.code(), &S3ErrorCode::EntityTooLarge);
        drop(first);
        receive(&space, 600_000).await.unwrap();
    }

    #[tokio::test]
    async fn short_objects_wait_in_files_when_there_is_no_memory() {
        let dir = tempfile::tempdir().unwrap();
        let space = UploadSpace::new(dir.path().to_owned(), 1_000_000, 8 * 15);
        let objects = [receive(&space, 10).await, receive(&space, 10).await];
        let objects = objects.map(Result::unwrap);
        assert!(matches!(objects[0].content, IncomingContent::Memory(..)));
        assert!(matches!(objects[1].content, IncomingContent::File(_)));
        assert_eq!(objects[1].read(1..3).await.unwrap(), [7, 7][..]);
    }
}
