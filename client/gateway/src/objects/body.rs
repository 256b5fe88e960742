//! The body of a response: a range of a file, read piece by piece while it is sent.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use hyper::body::{Body, Frame, SizeHint};
use millpond_client::{ClientError, FileHandle, FileSystem};
use millpond_proto::ErrorKind;
use millpond_ufs::held::HeldVersion;
use parking_lot::Mutex;
use s3s::dto::StreamingBlob;
use tokio::sync::Semaphore;

use crate::objects::facts::ObjectFacts;
use crate::server::memory::{RequestMemory, guarded};

/// Bytes of the longest read. Reads end where an aligned piece of this length ends, because the client library shares
/// the bytes of one piece without a copy.
const PIECE: u64 = 1 << 20;

/// Fewest bytes of a copy. There is memory for one of these for each connection.
const MIN_COPY: usize = 4 << 10;

/// Most bytes of a copy.
const MAX_COPY: usize = 64 << 10;

/// Attempts to read a piece of a file whose attributes keep changing.
const MAX_ATTEMPTS: usize = 8;

/// A range of one content of a file. Fails if the rest of that cannot be read any more, which breaks the connection: the
/// client then knows that the object is incomplete.
pub(crate) struct ObjectBody {
    /// The number of bytes that were not sent yet.
    left: u64,
    /// Bytes that were read and not sent.
    ready: Option<Bytes>,
    /// `None` during a read, and after the last one.
    reader: Option<Box<PieceReader>>,
    /// The read in progress. The mutex is never locked: it makes the body `Sync`.
    reading: Option<Mutex<BoxFuture<'static, PieceResult>>>,
}

type PieceResult = Result<(Bytes, Box<PieceReader>), ClientError>;

/// Reads a range of a file in order.
struct PieceReader {
    file: Arc<FileHandle>,
    rest: Range<u64>,
    memory: Arc<RequestMemory>,
    /// Lets only one copy wait in the connection.
    copy_slot: Option<Arc<Semaphore>>,
    origin: Option<BodyOrigin>,
    /// Keeps the version in its store if that can; `None` until the store was asked.
    held: Option<Option<HeldVersion>>,
}

/// The object that a body is of, for finding its content in a later version of the file.
struct BodyOrigin {
    fs: FileSystem,
    path: String,
    facts: ObjectFacts,
}

impl ObjectBody {
    /// Opens the body with the bytes `range` of `file`, and reads its first bytes.
    ///
    /// # Errors
    /// If they cannot be read. The response has not begun then, so it can report the error.
    pub(crate) async fn open(
        file: Arc<FileHandle>,
        range: Range<u64>,
        memory: &Arc<RequestMemory>,
    ) -> Result<Self, ClientError> {
        if range.is_empty() {
            return Ok(Bytes::new().into());
        }
        file.will_read(range.clone());
        let left = range.end - range.start;
        let mut reader = PieceReader {
            file,
            rest: range,
            memory: Arc::clone(memory),
            copy_slot: None,
            origin: None,
            held: None,
        };
        // A shorter body is nearly always read at once, and holds its version only if the cache lacks a part.
        if left > PIECE {
            reader.hold().await?;
        }
        let ready = Some(reader.read(true).await?);
        Ok(Self {
            left,
            ready,
            reader: (!reader.rest.is_empty()).then(|| Box::new(reader)),
            reading: None,
        })
    }

    /// Lets the body go on with later versions of the file at `path`, as long as they have the ETag in `facts`.
    // In a local directory, new tags or a new mode make a new version.
    pub(crate) fn follow(&mut self, fs: &FileSystem, path: &str, facts: &ObjectFacts) {
        if let Some(reader) = &mut self.reader {
            reader.origin = Some(BodyOrigin {
                fs: fs.clone(),
                path: path.to_owned(),
                facts: facts.clone(),
            });
        }
    }
}

impl PieceReader {
    async fn next(mut self: Box<Self>) -> PieceResult {
        let mut attempt = 1;
        loop {
            let error = match self.read(false).await {
                Ok(data) => return Ok((data, self)),
                Err(error) => error,
            };
            if error.kind() != ErrorKind::Stale
                || attempt == MAX_ATTEMPTS
                || Box::pin(self.reopen()).await.is_none()
            {
                tracing::warn!(file = ?self.file, error = &error as &dyn std::error::Error, "an object was sent incompletely");
                return Err(error);
            }
            attempt += 1;
        }
    }

    /// Goes over to the latest version of the file; `None` if that has another content.
    async fn reopen(&mut self) -> Option<()> {
        let BodyOrigin { fs, path, facts } = self.origin.as_ref()?;
        fs.refresh(path, false).await.ok()?;
        let file = fs.open_without_prefetch(path).await.ok()?;
        let info = fs.metadata().object_info(path, file.attr()).await.ok()?;
        // Otherwise it has changed once more, and the next attempt looks again.
        if info.metadata.version == file.attr().version {
            let found = ObjectFacts::of_file(file.attr()).with_info(&info);
            (found.etag() == facts.etag() && found.size == facts.size).then_some(())?;
            file.will_read(self.rest.clone());
            self.file = file;
            self.held = None;
            // If this version is gone too, the next read fails, and looks again.
            let _ = self.hold().await;
        }
        Some(())
    }

    /// Has the store keep the version until the body ends. Fails only if it is gone already.
    async fn hold(&mut self) -> Result<(), ClientError> {
        if self.held.is_none() {
            self.held = Some(match self.file.hold().await {
                Err(error) if error.kind() == ErrorKind::Stale => return Err(error),
                held => held.ok().flatten(),
            });
        }
        Ok(())
    }

    /// Returns the next bytes: a piece of the cache, or a short copy if slow clients keep too many pieces.
    async fn read(&mut self, is_first: bool) -> Result<Bytes, ClientError> {
        if let Some(memory) = self
            .memory
            .pieces
            .try_take(self.file.attr().size.min(PIECE) as usize)
        {
            return Ok(guarded(self.read_up_to(PIECE, is_first).await?, memory));
        }
        let slot = self
            .copy_slot
            .get_or_insert_with(|| Arc::new(Semaphore::new(1)));
        let slot = Arc::clone(slot).acquire_owned().await;
        let copies = &self.memory.copies;
        // Copies get shorter as their memory runs out.
        let spare = (copies.limit() / 2).saturating_sub(copies.used());
        let len = (spare / 256).next_power_of_two().clamp(MIN_COPY, MAX_COPY);
        let memory = copies.wait_for(len).await;
        let copy = Bytes::copy_from_slice(&self.read_up_to(len as u64, is_first).await?);
        Ok(guarded(copy, (memory, slot)))
    }

    /// Reads up to the next multiple of `unit`. The first read of a response may end earlier.
    async fn read_up_to(&mut self, unit: u64, is_first: bool) -> Result<Bytes, ClientError> {
        let Range { start, end } = self.rest;
        let len = (unit - start % unit).min(end - start) as u32;
        let cached = self.file.try_read(start, len);
        // A single read needs no hold. If the version is gone, the cache nodes may still have it.
        if cached.is_none() && start + u64::from(len) < end && self.hold().await.is_err() {
            self.held = Some(None);
        }
        let data = match cached {
            Some(data) => data,
            None if is_first => self.file.read_some(start, len).await?,
            None => Box::pin(self.file.read(start, len)).await?,
        };
        self.rest.start += data.len() as u64;
        if data.len() as u64 == PIECE {
            self.file.note_passed_on(start, len);
        }
        Ok(data)
    }
}

impl From<Bytes> for ObjectBody {
    fn from(data: Bytes) -> Self {
        Self {
            left: data.len() as u64,
            ready: Some(data).filter(|data| !data.is_empty()),
            reader: None,
            reading: None,
        }
    }
}

impl Stream for ObjectBody {
    type Item = Result<Bytes, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ready.is_none()
            && let Some(reader) = self.reader.take()
        {
            self.reading = Some(Mutex::new(Box::pin(reader.next())));
        }
        if let Some(reading) = &mut self.reading {
            let read = ready!(reading.get_mut().as_mut().poll(cx));
            self.reading = None;
            let (data, reader) = read?;
            self.ready = Some(data);
            self.reader = Some(reader).filter(|reader| !reader.rest.is_empty());
        }
        let data = self.ready.take();
        self.left -= data.as_ref().map_or(0, Bytes::len) as u64;
        Poll::Ready(data.map(Ok))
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
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

impl From<ObjectBody> for s3s::Body {
    fn from(body: ObjectBody) -> Self {
        match body.reader.is_none() && body.reading.is_none() {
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

millpond_proto::debug_fields!(ObjectBody { left });
