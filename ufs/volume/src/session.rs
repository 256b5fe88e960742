//! The session of a process: its heartbeats, the versions that it holds, and its background tasks.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use millpond_proto::Refusal;
use millpond_ufs::environment::host_name;
use millpond_ufs::inodes::VersionHold;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Volume;
use crate::database::{Access, Transaction, nanos};
use crate::failure::{Failure, Result};
use crate::ownership::history;
use crate::slices::{self, SliceId};
use crate::worker::{Task, Worker};

pub(crate) const HEARTBEATS_PER_LEASE: u32 = 10;

/// The part of a lease after which upkeep begins, so that short jobs do some.
const FIRST_ROUND_DIVISOR: u32 = 30;

/// Bytes of all inline slices, beyond which short writes go to the store too.
const MAX_INLINE_BYTES: u64 = 1 << 30;

/// Longest time for which a session that ends waits for its transactions.
const LAST_WRITES_TIMEOUT: Duration = Duration::from_secs(3);

/// The state that heartbeats bring into the database. So opening a file writes nothing.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: i64,
    /// By inode and generation.
    holds: Mutex<HashMap<(u64, u64), Weak<()>>>,
    /// Slices that nobody will commit any more, with their sizes.
    finished: Mutex<Vec<(SliceId, u64)>>,
    /// Bytes of the inline slices at the last heartbeat, and of those written here since.
    inline_bytes: AtomicU64,
    /// Heartbeats in a row that were stored in time.
    steady_beats: AtomicU32,
}

impl Session {
    pub(crate) fn new() -> Self {
        Self {
            id: rand::random(),
            holds: Mutex::default(),
            finished: Mutex::default(),
            inline_bytes: AtomicU64::default(),
            steady_beats: AtomicU32::default(),
        }
    }

    pub(crate) fn hold(&self, inode: u64, generation: u64) -> VersionHold {
        let mut holds = self.holds.lock();
        let known = holds.entry((inode, generation)).or_default();
        let hold = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&hold);
        hold
    }

    pub(crate) fn finish_slice(&self, id: SliceId, size: u64) {
        self.finished.lock().push((id, size));
    }

    /// Counts `size` more inline bytes, and reports whether the database has room for them.
    pub(crate) fn take_inline_room(&self, size: u64) -> bool {
        self.inline_bytes.fetch_add(size, Relaxed) < MAX_INLINE_BYTES
    }

    /// Adds the row of the session, if it is new or was taken for dead.
    pub(crate) fn register(&self, tx: &Transaction<'_>) -> Result<()> {
        tx.run(
            "INSERT INTO sessions VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO NOTHING",
            (self.id, host_name(), std::process::id(), tx.now),
        )
    }

    /// Ends the sessions that were silent for `lease`, and for half of one while the database was
    /// up. After an outage all look dead, until they had time for a beat.
    pub(crate) fn end_silent(&self, tx: &Transaction<'_>, lease: i64) -> Result<()> {
        if self.steady_beats.load(Relaxed) >= HEARTBEATS_PER_LEASE / 2 {
            return end_dead(tx, lease).map(drop);
        }
        // This process may not live that long, so it leaves its observation to the next one.
        tx.run(
            "INSERT INTO silent_sessions SELECT id, heartbeat, ?2 FROM sessions WHERE heartbeat < ?1
             ON CONFLICT DO NOTHING",
            [tx.now - lease, tx.now],
        )?;
        let dead: Vec<(i64,)> = tx.rows(
            "SELECT id FROM sessions JOIN silent_sessions AS silent
                ON session = id AND silent.heartbeat = sessions.heartbeat
             WHERE noticed < ?1",
            [tx.now - lease / 2],
        )?;
        dead.iter().try_for_each(|(id,)| end(tx, *id))
    }

    /// Renews the lease, and makes the holds in the database those of this moment.
    fn renew(&self, tx: &Transaction<'_>) -> Result<()> {
        self.register(tx)?;
        tx.run(
            "UPDATE sessions SET heartbeat = ?2 WHERE id = ?1",
            (self.id, tx.now),
        )?;
        let mut new = self.held();
        let stored = tx.rows(
            "SELECT inode, generation FROM holds WHERE session = ?1",
            [self.id],
        )?;
        for (inode, generation) in stored {
            if !new.remove(&(inode, generation)) {
                tx.run(
                    "DELETE FROM holds WHERE inode = ?1 AND generation = ?2 AND session = ?3",
                    (inode, generation, self.id),
                )?;
            }
        }
        for (inode, generation) in new {
            tx.run(
                "INSERT INTO holds VALUES (?1, ?2, ?3)",
                (inode, generation, self.id),
            )?;
        }
        Ok(())
    }

    fn held(&self) -> HashSet<(u64, u64)> {
        let mut holds = self.holds.lock();
        holds.retain(|_, hold| hold.strong_count() > 0);
        holds.keys().copied().collect()
    }
}

/// The background tasks of a session. They stop when this is dropped.
#[derive(Debug)]
pub(crate) struct SessionTasks {
    volume: Arc<Volume>,
    tasks: TaskTracker,
    stop: CancellationToken,
    worker: OnceLock<Arc<Worker>>,
}

impl SessionTasks {
    /// Begins the session of `volume`, and its heartbeats.
    pub(crate) async fn start(volume: &Arc<Volume>) -> Result<Self> {
        if volume.is_writable {
            history::advance(volume).await;
        }
        heartbeat(Arc::clone(volume)).await?;
        let tasks = Self {
            volume: Arc::clone(volume),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            worker: OnceLock::new(),
        };
        let (lease, beat) = (volume.lease, volume.lease / HEARTBEATS_PER_LEASE);
        tasks.repeat("heartbeat", beat, beat, heartbeat);
        tasks.repeat("check", lease, lease, |volume| async move {
            volume.database.watch.refresh().await;
            Ok(())
        });
        Ok(tasks)
    }

    /// Collects garbage, compacts and makes backups from now on, whenever no other session does.
    pub(crate) fn start_worker(&self) {
        let worker = self.worker.get_or_init(|| Worker::new(&self.volume).into());
        for task in Task::ALL {
            let (worker, lease) = (Arc::clone(worker), self.volume.lease);
            let (delay, pause) = (lease / FIRST_ROUND_DIVISOR, lease / task.rounds_per_lease());
            self.repeat(task.name(), delay, pause, move |_| {
                let worker = Arc::clone(&worker);
                async move { worker.round(task).await }
            });
        }
    }

    /// Runs `step` after `delay`, and then again after each `pause`.
    fn repeat<F>(
        &self,
        task: &'static str,
        delay: Duration,
        pause: Duration,
        step: impl Fn(Arc<Volume>) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let volume = Arc::clone(&self.volume);
        let steps = async move {
            sleep(delay).await;
            loop {
                if let Err(error) = step(Arc::clone(&volume)).await {
                    tracing::warn!(volume = volume.uri(), %error, "{task} failed, trying again");
                }
                sleep(pause).await;
            }
        };
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(steps));
    }

    /// Does the upkeep that is due, stops the tasks, and ends the session. One with open files is
    /// left to expire: the process that takes over the mount needs their versions.
    pub(crate) async fn close(&self) -> Result<()> {
        if let Some(worker) = self.worker.get().filter(|_| !self.stop.is_cancelled())
            && let Err(error) = worker.finish().await
        {
            tracing::warn!(volume = self.volume.uri(), %error, "the last upkeep failed");
        }
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        // A heartbeat that is still on its way would bring the row back for one lease.
        let _ = tokio::time::timeout(LAST_WRITES_TIMEOUT, self.volume.database.wait_for_writers())
            .await;
        let session = Arc::clone(&self.volume.session);
        let ended = self.volume.database.transact(Access::Change, move |tx| {
            match session.held().is_empty() {
                true => end(tx, session.id),
                false => session.renew(tx),
            }
        });
        ended.await?;
        self.volume.database.extend_claim(Duration::ZERO).await?;
        self.volume.database.sync().await
    }
}

impl Drop for SessionTasks {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn heartbeat(volume: Arc<Volume>) -> Result<()> {
    let (session, begun) = (Arc::clone(&volume.session), Instant::now());
    volume.database.extend_claim(volume.lease).await?;
    // If this fails, they stay pending until the session ends.
    let finished = std::mem::take(&mut *session.finished.lock());
    // While a beat is on its way, it is unknown whether the database is up.
    let steady = session.steady_beats.swap(0, Relaxed);
    let beat = volume.database.transact(Access::Change, move |tx| {
        session.renew(tx)?;
        for &(id, size) in &finished {
            slices::discard_pending(tx, id, size)?;
        }
        tx.rows::<(u64, i64, i64, i64)>(
            "SELECT inline_bytes, ?1 - coalesce(nullif(backed_up, 0), created), backup_interval,
                coalesce(?1 - (SELECT min(since) FROM garbage), 0) FROM volume",
            [tx.now],
        )
    });
    let (inline_bytes, backup, interval, garbage) = beat.await?.pop().unwrap_or_default();
    let (session, metrics) = (&volume.session, &volume.database.metrics);
    session.inline_bytes.store(inline_bytes, Relaxed);
    let span = |nanos: i64| Duration::from_nanos(nanos.max(0).unsigned_abs());
    metrics.show_ages(span(backup), span(interval), span(garbage));
    if begun.elapsed() < volume.lease / 2 {
        session
            .steady_beats
            .store(steady.saturating_add(1), Relaxed);
    }
    Ok(())
}

/// Refuses a volume that has a session whose `lease` has not run out.
pub(crate) fn check_unused(tx: &Transaction<'_>, lease: Duration) -> Result<()> {
    let mut users = tx.rows::<(u64, String)>(
        "SELECT process, host FROM sessions WHERE heartbeat >= ?1 LIMIT 1",
        [tx.now - nanos(lease)],
    )?;
    let Some((process, host)) = users.pop() else {
        return Ok(());
    };
    let cause = format!(
        "process {process} on {host} still uses its database; unmount it everywhere, or give --force"
    );
    Err(Failure::Refused(Refusal::InUse, cause))
}

/// Ends the sessions whose `lease` has run out, and returns their number.
pub(crate) fn end_dead(tx: &Transaction<'_>, lease: i64) -> Result<u64> {
    let dead: Vec<(i64,)> = tx.rows(
        "SELECT id FROM sessions WHERE heartbeat < ?1",
        [tx.now - lease],
    )?;
    dead.iter().try_for_each(|(id,)| end(tx, *id))?;
    Ok(dead.len() as u64)
}

/// Removes a session with its holds, and makes its pending slices garbage.
fn end(tx: &Transaction<'_>, session: i64) -> Result<()> {
    for (id, size) in tx.rows("SELECT id, size FROM slices WHERE session = ?1", [session])? {
        slices::discard_pending(tx, id, size)?;
    }
    tx.run("DELETE FROM sessions WHERE id = ?1", [session])
}
