//! The session of a process: its heartbeats, the versions that it holds, and its turn as worker.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use millpond_ufs::inodes::VersionHold;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::database::{Access, Transaction, nanos};
use crate::failure::Result;
use crate::slices::{self, SliceId};
use crate::{Volume, backup, collection, compaction};

pub(crate) const HEARTBEATS_PER_LEASE: u32 = 10;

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
        let host = rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned();
        tx.run(
            "INSERT INTO sessions VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO NOTHING",
            (self.id, host, std::process::id(), tx.now),
        )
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
}

impl SessionTasks {
    /// Begins the session of `volume`, and its heartbeats.
    pub(crate) async fn start(volume: &Arc<Volume>) -> Result<Self> {
        heartbeat(Arc::clone(volume)).await?;
        let tasks = Self {
            volume: Arc::clone(volume),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        };
        tasks.repeat("heartbeat", HEARTBEATS_PER_LEASE, heartbeat);
        Ok(tasks)
    }

    /// Collects garbage, compacts and makes backups from now on, whenever no other session does.
    pub(crate) fn start_worker(&self) {
        self.repeat("garbage collection", 3, |volume| async move {
            if become_worker(&volume).await? {
                collection::collect_expired(&volume).await?;
            }
            Ok(())
        });
        self.repeat("backup", 1, |volume| async move {
            if become_worker(&volume).await? {
                backup::make_if_due(&volume).await?;
            }
            Ok(())
        });
        self.repeat("compaction", 3, |volume| async move {
            if become_worker(&volume).await? {
                compaction::compact_quiet(&volume).await?;
            }
            Ok(())
        });
    }

    fn repeat<F>(&self, task: &'static str, times_per_lease: u32, step: fn(Arc<Volume>) -> F)
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let volume = Arc::clone(&self.volume);
        let steps = async move {
            loop {
                sleep(volume.lease / times_per_lease).await;
                if let Err(error) = step(Arc::clone(&volume)).await {
                    tracing::warn!(volume = volume.uri(), %error, "{task} failed, trying again");
                }
            }
        };
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(steps));
    }

    /// Stops the tasks, and ends the session. One with open files is left to expire: the process
    /// that takes over the mount needs their versions.
    pub(crate) async fn close(&self) -> Result<()> {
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
    // If this fails, they stay pending until the session ends.
    let finished = std::mem::take(&mut *session.finished.lock());
    // While a beat is on its way, it is unknown whether the database is up.
    let steady = session.steady_beats.swap(0, Relaxed);
    let beat = volume.database.transact(Access::Change, move |tx| {
        session.renew(tx)?;
        for &(id, size) in &finished {
            slices::discard_pending(tx, id, size)?;
        }
        tx.value("SELECT inline_bytes FROM volume", ())
    });
    let (inline_bytes, session) = (beat.await?, &volume.session);
    session
        .inline_bytes
        .store(inline_bytes.unwrap_or_default(), Relaxed);
    if begun.elapsed() < volume.lease / 2 {
        session
            .steady_beats
            .store(steady.saturating_add(1), Relaxed);
    }
    Ok(())
}

/// Ends dead sessions, and reports whether this one is the worker of the volume. That only saves
/// work: each step is safe beside the same step of another process.
async fn become_worker(volume: &Volume) -> Result<bool> {
    let (session, lease) = (Arc::clone(&volume.session), nanos(volume.lease));
    let found = volume.database.transact(Access::LookUp, move |tx| {
        tx.rows(
            "SELECT worker, EXISTS (SELECT 1 FROM sessions WHERE heartbeat < ?1) FROM volume",
            [tx.now - lease],
        )
    });
    if let Some((Some::<i64>(worker), false)) = found.await?.pop() {
        return Ok(worker == session.id);
    }
    let elected = volume.database.transact(Access::Housekeeping, move |tx| {
        // After an outage of the database all sessions look dead, until they had time for a beat.
        if session.steady_beats.load(Relaxed) >= HEARTBEATS_PER_LEASE / 2 {
            end_dead(tx, lease)?;
        }
        session.register(tx)?;
        tx.exists(
            "UPDATE volume SET worker = ?1 WHERE worker IS NULL OR worker = ?1 RETURNING 1",
            [session.id],
        )
    });
    elected.await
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
