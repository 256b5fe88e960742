//! Reads from the store itself.
//!
//! The first byte from an object store usually takes about the same time. Now and then it takes many times as long,
//! because of the route of the request and not because of its object. So a request that is slower than nine in ten
//! others, and that a reader waits for, is sent a second time (Dean and Barroso, "The Tail at Scale", CACM 56(2),
//! 2013).

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use millpond_net::clock;
use millpond_proto::ErrorKind;
use millpond_proto::store_kind::is_snapshot;
use millpond_ufs::{UfsError, ufs::ByteStream};
use tokio::time::{Instant, sleep, sleep_until};

use super::{OpenFile, retained};
use crate::cluster::bypass::RequestSize;
use crate::data::DataService;
use crate::error::ClientError;
use crate::pieces::TRANSFER;

/// Credit that a request must have to be sent a second time. Each request earns 1, a long one 2.
// A store that is slow for all requests must not get twice as many of them. Requests are a large part of the bill for
// short files, while a late long one holds up a whole stream.
const REPEAT_COST: u64 = 40;

/// No request is sent a second time before this.
// Shorter delays mostly come from a busy CPU, which a second request only makes busier.
const LEAST_OVERDUE: Duration = Duration::from_millis(10);

/// The answer to one request, measured while its bytes arrive.
pub(super) struct StoreRead<'a> {
    service: &'a DataService,
    file: &'a OpenFile,
    stream: ByteStream,
    /// Bytes that have not arrived yet.
    left: u64,
    first: Option<Bytes>,
    started: Instant,
    /// Arrival of the first byte.
    since: Instant,
    total: u64,
}

/// Requests `range` from the store, and waits for the first bytes. A late request is sent a second time, but only once
/// `wanted` has ended, which means that a reader waits.
pub(super) async fn begin<'a>(
    service: &'a DataService,
    file: &'a OpenFile,
    range: Range<u64>,
    wanted: impl Future<Output = ()> + Send,
) -> Result<StoreRead<'a>, ClientError> {
    let total = range.end - range.start;
    let started = Instant::now();
    // At once, so that the first requests of a new client can pay for the late ones among them.
    let earned = 1 + u64::from(total >= TRANSFER);
    service.repeat_credit.fetch_add(earned, Ordering::Relaxed);
    let ask = || -> BoxFuture<'_, _> { Box::pin(first_bytes(file, range.clone())) };
    let mut asked = FuturesUnordered::from_iter([ask()]);
    let alarm = async {
        wanted.await;
        // The first requests of a stream leave together, before any times are known.
        loop {
            let overdue = file.pace.lock().hedge_after();
            if let Some(overdue) = overdue {
                sleep_until(started + overdue.max(LEAST_OVERDUE)).await;
                if service.may_ask_twice() {
                    return;
                }
            }
            sleep(LEAST_OVERDUE.max(started.elapsed() / 4)).await;
        }
    };
    let mut alarm = std::pin::pin!(alarm);
    let mut armed = true;
    // While a second request is in flight, the failure of one is not the failure of the read.
    let mut failed = None;
    let (first, stream) = loop {
        tokio::select! {
            // An answer that has arrived needs no second request.
            biased;
            answer = asked.next() => match (answer, failed.take()) {
                (Some(Ok(answer)), _) => break answer,
                (Some(Err(error)), _) => failed = Some(error),
                (None, Some(error)) => return Err(read_error(error, file)),
                (None, None) => return Err(ClientError::ShutDown),
            },
            () = &mut alarm, if armed => {
                armed = false;
                asked.push(ask());
            }
        }
    };
    let since = Instant::now();
    file.pace.lock().record_first_byte(since - started);
    Ok(StoreRead {
        service,
        file,
        stream,
        left: total,
        first: Some(first),
        started,
        since,
        total,
    })
}

/// Sends one request, and returns its first bytes with the rest of the stream.
async fn first_bytes(file: &OpenFile, range: Range<u64>) -> Result<(Bytes, ByteStream), UfsError> {
    if let Some(retained) = file.retained.get() {
        let bytes = retained::read(file, retained, range).await?;
        return Ok((bytes, futures::stream::empty().boxed()));
    }
    file.account.count_direct(range.end - range.start);
    let mut stream = file.ufs.read(&file.below, &file.version, range).await?;
    loop {
        match stream.next().await.transpose()? {
            Some(bytes) if bytes.is_empty() => {}
            Some(bytes) => return Ok((bytes, stream)),
            None => return Ok((Bytes::new(), stream)),
        }
    }
}

impl DataService {
    /// Reports whether a late request may be sent a second time, and counts it if so.
    fn may_ask_twice(&self) -> bool {
        // This takes no budget: of the later answer at most the first bytes are received.
        let pay = |credit: u64| credit.checked_sub(REPEAT_COST);
        let paid = self
            .repeat_credit
            .try_update(Ordering::Relaxed, Ordering::Relaxed, pay);
        let permitted = paid.is_ok();
        if permitted {
            self.cluster.metrics.hedges.inc();
        }
        permitted
    }
}

impl StoreRead<'_> {
    /// Returns the next bytes; `None` after the last. It is an error if the store sends more or fewer than requested.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let bytes = match self.first.take() {
            Some(first) => Some(first).filter(|first| !first.is_empty()),
            None => match self.stream.next().await.transpose() {
                Ok(next) => next,
                Err(error) => return Err(read_error(error, self.file)),
            },
        };
        let Some(bytes) = bytes else {
            if self.left > 0 {
                return Err(self.wrong_length());
            }
            let now = Instant::now();
            let mut pace = self.file.pace.lock();
            pace.record_transfer(self.total, now - self.since);
            let size = RequestSize::of(self.total);
            pace.response_times
                .add(size, now - self.started, now.into_std());
            return Ok(None);
        };
        let len = bytes.len() as u64;
        if len > self.left {
            return Err(self.wrong_length());
        }
        self.left -= len;
        self.service.cluster.metrics.ufs_read_bytes.inc_by(len);
        let now = clock::now();
        self.file.pace.lock().record_arrival(len, now);
        self.file.ahead_gate.record_arrival(len);
        Ok(Some(bytes))
    }

    /// Returns exactly `len` more bytes, contiguous. `rest` holds surplus bytes from one call to the next.
    pub(super) async fn take(
        &mut self,
        len: usize,
        rest: &mut Bytes,
    ) -> Result<Bytes, ClientError> {
        if rest.is_empty() {
            *rest = self.next_bytes().await?;
        }
        // A large part that came in one buffer is not copied. A small one would keep that whole buffer in memory.
        if rest.len() >= len && len as u64 >= SHARED {
            return Ok(rest.split_to(len));
        }
        let mut whole = BytesMut::with_capacity(len);
        loop {
            let more = rest.split_to(rest.len().min(len - whole.len()));
            whole.extend_from_slice(&more);
            if whole.len() == len {
                return Ok(whole.freeze());
            }
            *rest = self.next_bytes().await?;
        }
    }

    /// Returns the next bytes, at least one.
    async fn next_bytes(&mut self) -> Result<Bytes, ClientError> {
        loop {
            match self.next().await? {
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => return Ok(bytes),
                None => return Err(self.wrong_length()),
            }
        }
    }

    /// Reads the rest of the answer, so that an error at its end is seen: some stores report there that the file
    /// changed.
    pub(super) async fn end(mut self) -> Result<(), ClientError> {
        while self.next().await?.is_some() {}
        Ok(())
    }

    /// Returns the error for an answer of the wrong length.
    fn wrong_length(&self) -> ClientError {
        let error = UfsError::new(
            ErrorKind::Unavailable,
            millpond_ufs::UfsOp::Read,
            self.file.ufs.object_uri(&self.file.below),
            format!("the store did not send the {} bytes asked for", self.total),
        );
        read_error(error, self.file)
    }
}

/// Parts of at least this length share the buffer in which they arrived.
const SHARED: u64 = 1 << 20;

/// Returns all of `range` from the store, for a waiting reader.
pub(super) async fn read(
    service: &Arc<DataService>,
    file: &OpenFile,
    range: Range<u64>,
) -> Result<Bytes, ClientError> {
    let len = (range.end - range.start) as usize;
    let mut reading = begin(service, file, range, async {}).await?;
    let mut rest = Bytes::new();
    let data = reading.take(len, &mut rest).await?;
    reading.end().await?;
    Ok(data)
}

/// Converts the store's error for a read of `file`.
fn read_error(error: UfsError, file: &OpenFile) -> ClientError {
    // To open a file of a snapshot again would not help. Its store says what does.
    match error.kind() == ErrorKind::Stale && is_snapshot(file.ufs.uri()) {
        true => error.into(),
        false => ClientError::of_ufs(error, &file.path),
    }
}
