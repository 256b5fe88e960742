//! A process's copy of the log of one mount, and waits for shipping.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hashlink::LruCache;
use millpond_net::control::ControlClient;
use millpond_proto::{ErrorKind, FileVersion, MountId, compiled_once};
use millpond_write_log::{
    Expected, LogAnswer, LogCall, LogOp, LogRefusal, RecordState, RefusedFile, WriteId, WriteLog,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use crate::failure::{Failure, Result};
use crate::links::LeaderLink;
use crate::watched::Watched;

/// Time for which a call is repeated while no coordinator leads.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// Pause between these attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A time well below the shortest for which the log keeps a record.
const RECENT: Duration = Duration::from_millis(100);

/// Time for which the leader holds a question for the next change.
const POLL_MS: u64 = 2_000;

/// Time without progress after which a wait for shipping fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Length from which the upload of one file may take longer than that.
const LONG_FILE: u64 = 1 << 20;

/// Number of shipped files whose version in the store is remembered.
const MAX_SHIPPED: usize = 20_000;

/// Time for which a change waits for others while shipping is behind: less than a request to a
/// distant store.
const GATHER_TIME: Duration = Duration::from_millis(20);

/// Least time between two calls of a kind while many changes are under way. A call costs more CPU
/// than a small file, so each should serve several.
const CALL_INTERVAL: Duration = Duration::from_millis(5);

/// Number of changes under way from which they are many.
const MANY: usize = 8;

type QueuedOp = (LogOp, oneshot::Sender<Option<LogRefusal>>);

/// A copy of a log. It follows the leader's with every call.
#[derive(Debug)]
pub struct LogCopy {
    leader: Arc<dyn LeaderLink>,
    pub(crate) mount: MountId,
    log: Watched<WriteLog>,
    /// The files that the store refuses, as of the leader's last answer.
    refused: Mutex<Vec<RefusedFile>>,
    /// The leader's clock, and the moment at which it was read.
    clock: Mutex<(u64, Instant)>,
    /// The start of the last successful refresh. Locked during a refresh.
    refreshed: tokio::sync::Mutex<Option<Instant>>,
    /// The store's versions of shipped files, for those that stay open after their release.
    pub(crate) shipped: Mutex<LruCache<(WriteId, String), FileVersion>>,
    /// The operations for the next call, and the lock of the one in flight.
    queued: Mutex<Vec<QueuedOp>>,
    sending: tokio::sync::Mutex<()>,
    /// The number of changes that this process has [begun](Self::begin).
    writers: AtomicUsize,
    /// The time at which the changes that gather are committed.
    gathered: Mutex<Instant>,
}

/// A change between its beginning and its commit.
#[derive(Debug)]
pub(crate) struct Begun<'a> {
    log: &'a LogCopy,
    /// The change follows the records up to this number.
    pub(crate) head: u64,
    at: Instant,
}

impl Begun<'_> {
    /// Waits for other writers, if shipping is behind, and goes on with all of them. Only changes
    /// that overlap are shipped together, so very fast commits would form long chains.
    pub(crate) async fn gather(&self) {
        if self.log.writers.load(Ordering::Relaxed) > 1 && self.log.read(WriteLog::is_crowded) {
            let until = {
                let mut gathered = self.log.gathered.lock();
                if *gathered < Instant::now() {
                    *gathered = self.at + GATHER_TIME;
                }
                *gathered
            };
            sleep_until(until).await;
        }
    }
}

impl Drop for Begun<'_> {
    fn drop(&mut self) {
        self.log.writers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl LogCopy {
    /// Returns an empty copy of the log of `mount`.
    pub fn new(control: ControlClient, mount: MountId) -> Self {
        Self::with_link(Arc::new(control), mount)
    }

    pub(crate) fn with_link(leader: Arc<dyn LeaderLink>, mount: MountId) -> Self {
        Self {
            leader,
            mount,
            log: Watched::default(),
            refused: Mutex::default(),
            clock: Mutex::new((0, Instant::now())),
            refreshed: tokio::sync::Mutex::default(),
            shipped: Mutex::new(LruCache::new(MAX_SHIPPED)),
            queued: Mutex::default(),
            sending: tokio::sync::Mutex::default(),
            writers: AtomicUsize::new(0),
            gathered: Mutex::new(Instant::now()),
        }
    }

    /// Looks at the copy as it is.
    pub fn read<T>(&self, look: impl FnOnce(&WriteLog) -> T) -> T {
        look(&self.log.borrow())
    }

    /// Returns the files that the store refuses, or has no room for.
    pub(crate) fn refused(&self) -> Vec<RefusedFile> {
        self.refused.lock().clone()
    }

    /// Reports whether the store has no room for a file.
    pub(crate) fn is_store_full(&self) -> bool {
        self.refused.lock().iter().any(RefusedFile::lacks_room)
    }

    /// Waits until the log names the mark of its store, which must be a shared directory.
    ///
    /// # Errors
    /// No coordinator leads.
    pub async fn wait_for_mark(&self) -> Result<()> {
        while self.read(|log| log.header().store_mark.is_none()) {
            self.poll().await?;
        }
        Ok(())
    }

    /// Returns the copy, for waiting until it changes.
    pub(crate) const fn watched(&self) -> &Watched<WriteLog> {
        &self.log
    }

    /// Returns the present time by the leader's clock.
    pub(crate) fn now_ms(&self) -> u64 {
        let (then, at) = *self.clock.lock();
        then + at.elapsed().as_millis() as u64
    }

    /// Reports whether the leader has answered so lately that it cannot have released unseen records.
    pub(crate) fn is_recent(&self) -> bool {
        self.clock.lock().1.elapsed() < RECENT
    }

    /// Brings in all changes that were acknowledged before the call, and returns the head. Callers
    /// that arrive during a question share the next one.
    ///
    /// # Errors
    /// No coordinator leads.
    pub async fn refresh(&self) -> Result<u64> {
        self.refresh_after(Duration::ZERO).await
    }

    /// Does the same, and lets `interval` pass between the last question and a new one.
    async fn refresh_after(&self, interval: Duration) -> Result<u64> {
        let asked = Instant::now();
        if !interval.is_zero() {
            let last = *self.refreshed.lock().await;
            sleep_until(
                last.filter(|at| *at <= asked)
                    .map_or(asked, |at| at + interval),
            )
            .await;
        }
        let mut refreshed = self.refreshed.lock().await;
        if refreshed.is_none_or(|started| started <= asked) {
            let started = Instant::now();
            self.sync(None, 0, asked).await?;
            *refreshed = Some(started);
        }
        Ok(self.read(|log| log.header().head))
    }

    /// Refreshes the copy for a change that follows all which were acknowledged before the call.
    pub(crate) async fn begin(&self) -> Result<Begun<'_>> {
        let head = match self.writers.load(Ordering::Relaxed) >= MANY {
            true => self.refresh_after(CALL_INTERVAL).await?,
            false => self.refresh().await?,
        };
        self.writers.fetch_add(1, Ordering::Relaxed);
        Ok(Begun {
            log: self,
            head,
            at: Instant::now(),
        })
    }

    /// Waits a moment for the next change.
    pub(crate) async fn poll(&self) -> Result<()> {
        if self.ships_many() {
            sleep(CALL_INTERVAL).await;
        }
        self.sync(None, POLL_MS, Instant::now()).await
    }

    /// Reports whether it is the turn of many records, so that the next ones wait in any case.
    fn ships_many(&self) -> bool {
        self.read(|log| log.pending().nth(MANY).is_some_and(|it| log.is_turn_of(it)))
    }

    /// Changes the log. The copy is up to date afterwards, also if `op` is refused.
    ///
    /// # Errors
    /// The log refuses `op`; or no coordinator leads, and it may have taken place.
    #[compiled_once]
    pub async fn change(&self, op: LogOp) -> Result<()> {
        let asked = Instant::now();
        if is_frequent(&op)
            && let Some(refusal) = self.change_in_batch(op.clone(), asked).await
        {
            return refusal.map_or(Ok(()), |refusal| Err(refusal.into()));
        }
        self.sync(Some(op), 0, asked).await
    }

    /// Sends `op` with all that arrive during one call, so that they share an answer with the log's
    /// changes. Returns its refusal; `None` if the call has failed, or its sender has given up.
    async fn change_in_batch(&self, op: LogOp, asked: Instant) -> Option<Option<LogRefusal>> {
        let (reply, mut answer) = oneshot::channel();
        let is_shipper = !matches!(op, LogOp::Append(_));
        self.queued.lock().push((op, reply));
        let _sending = tokio::select! {
            biased;
            refusal = &mut answer => return refusal.ok(),
            sending = self.sending.lock() => sending,
        };
        if is_shipper && self.ships_many() {
            sleep(CALL_INTERVAL).await;
        } else {
            // Changes that have gathered wake together.
            tokio::task::yield_now().await;
        }
        let queued = std::mem::take(&mut *self.queued.lock());
        let wanted = queued.into_iter().filter(|(_, reply)| !reply.is_closed());
        let (ops, replies): (Vec<_>, Vec<_>) = wanted.unzip();
        if !ops.is_empty() {
            let call = LogCall::Batch {
                mount: self.mount,
                known: self.read(|log| log.header().position),
                ops,
            };
            let batch = until_led(asked, || self.leader.batch(&call)).await.ok()?;
            self.follow(batch.answer).ok()?;
            for (reply, refusal) in replies.into_iter().zip(batch.refusals) {
                // The caller may have given up.
                let _ = reply.send(refusal);
            }
        }
        answer.await.ok()
    }

    /// Waits until the store has every change that was acknowledged before the call.
    ///
    /// # Errors
    /// Shipping is blocked, or no coordinator leads.
    pub async fn flush(&self) -> Result<()> {
        let head = self.refresh().await?;
        self.ship_until(|log| log.has_shipped(head)).await
    }

    /// Has the present records shipped without delay, and waits until `is_done` holds.
    ///
    /// # Errors
    /// `Timeout` if shipping is blocked; `Unavailable` if no coordinator leads.
    pub async fn ship_until(&self, is_done: impl Fn(&WriteLog) -> bool) -> Result<()> {
        if self.read(&is_done) {
            return Ok(());
        }
        self.change(LogOp::Hurry(u64::MAX)).await?;
        // Later records that pass a refused one are no progress.
        let head = self.read(|log| log.header().head);
        let awaited = |log: &WriteLog| {
            let present = log.pending().find(|it| it.first_number() <= head);
            present.or_else(|| log.pending().next()).cloned()
        };
        let progress = |log: &WriteLog| {
            let first = awaited(log).map(|it| it.first_number());
            (first, log.header().failures)
        };
        let ((mut first, mut failures), mut since) = (self.read(progress), Instant::now());
        while !self.read(&is_done) {
            let now = self.read(progress);
            // A long file makes progress as long as its shipper renews the lease and reports no failure.
            let claim = self.read(|log| {
                let first = awaited(log)?;
                first.content().filter(|it| it.size >= LONG_FILE)?;
                first.claim().cloned()
            });
            let is_at_work = claim.is_some_and(|claim| {
                let is_sound = |log: &WriteLog| {
                    log.header().is_format_6 && log.failed_at(claim.node, self.now_ms()).is_none()
                };
                claim.holds(self.now_ms()) && (now.1 == failures || self.read(is_sound))
            });
            if now.0 != first {
                ((first, failures), since) = (now, Instant::now());
            } else if is_at_work {
                since = Instant::now();
            } else if since.elapsed() > STALL_TIMEOUT {
                let blocked = self.read(|log| log.header().blocked.clone());
                let cause = blocked
                    .map_or_else(|| "no cache node ships them".to_owned(), |(_, cause)| cause);
                let text = format!(
                    "earlier changes do not reach the store: {cause}; see `millpond write-back status`"
                );
                return Err(Failure::new(ErrorKind::Timeout, text));
            }
            self.poll().await?;
        }
        Ok(())
    }

    #[compiled_once]
    async fn sync(&self, op: Option<LogOp>, wait_ms: u64, asked: Instant) -> Result<()> {
        let known = self.read(|log| log.header().position);
        let call = LogCall::Sync {
            mount: self.mount,
            known,
            op,
            wait_ms,
        };
        self.follow(until_led(asked, || self.leader.sync(&call)).await?)
    }

    fn follow(&self, mut answer: LogAnswer) -> Result<()> {
        *self.refused.lock() = std::mem::take(&mut answer.delta.refused);
        *self.clock.lock() = (answer.now_ms, Instant::now());
        self.log.change(|log| {
            let own = log.header().position;
            let is_whole = answer.delta.is_whole();
            if !log.follow(answer.delta) {
                return false;
            }
            for record in log.changed_since(if is_whole { 0 } else { own.revision }) {
                if let (Some(content), RecordState::Shipped(Expected::Version(version))) =
                    (record.content(), &record.state)
                {
                    self.shipped
                        .lock()
                        .insert((content.id, record.path.clone()), version.clone());
                }
            }
            true
        });
        answer.refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
    }
}

/// Repeats `call`, which was first wanted at the time `asked`, while no coordinator leads.
async fn until_led<T, F>(asked: Instant, call: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let mut cause = "no coordinator leads".to_owned();
    while asked.elapsed() < LEADER_TIMEOUT {
        match call().await {
            Err(error) if error.kind().is_transient() => cause = error.to_string(),
            answer => return answer,
        }
        sleep(RETRY_PAUSE).await;
    }
    Err(Failure::new(
        ErrorKind::Unavailable,
        format!("write-back needs the coordinators: {cause}"),
    ))
}

/// Reports whether `op` is short, and one of those that each file takes.
fn is_frequent(op: &LogOp) -> bool {
    match op {
        LogOp::Append(append) => append.commit.records.len() <= 2,
        LogOp::Claim { .. } | LogOp::Shipped { .. } => true,
        _ => false,
    }
}
