//! The session of a process: its heartbeats, the versions that it holds, and its turn as worker.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use millpond_ufs::inodes::VersionHold;
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::database::{Transaction, nanos};
use crate::failure::Result;
use crate::slices::{self, SliceId};
use crate::{Volume, collection, compaction};

pub(crate) const HEARTBEATS_PER_LEASE: u32 = 10;

/// The state that heartbeats bring into the database. So opening a file writes nothing.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: i64,
    /// By inode and generation.
    holds: Mutex<HashMap<(u64, u64), Weak<()>>>,
    /// Slices that nobody will commit any more, with their sizes.
    finished: Mutex<Vec<(SliceId, u64)>>,
}

impl Session {
    pub(crate) fn new() -> Self {
        Self {
            id: rand::random(),
            holds: Mutex::default(),
            finished: Mutex::default(),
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

    /// Adds the row of the session, if it is new or was taken for dead.
    pub(crate) fn register(&self, tx: &Transaction<'_>) -> Result<()> {
        match tx.exists("SELECT 1 FROM sessions WHERE id = ?1", [self.id])? {
            true => Ok(()),
            false => self.renew(tx),
        }
    }

    /// Renews the lease, and makes the holds in the database those of this moment.
    fn renew(&self, tx: &Transaction<'_>) -> Result<()> {
        let system = rustix::system::uname();
        tx.run(
            "INSERT INTO sessions (id, host, process, heartbeat) VALUES (?1, ?2, ?3, ?4)
             ON CONFLICT (id) DO UPDATE SET heartbeat = ?4",
            (
                self.id,
                system.nodename().to_string_lossy(),
                std::process::id(),
                tx.now,
            ),
        )?;
        let mut new = self.held();
        let stored = tx.tuples(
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

    /// Collects garbage and compacts from now on, whenever no other session does.
    pub(crate) fn start_worker(&self) {
        self.repeat("garbage collection", 3, |volume| async move {
            if become_worker(&volume).await? {
                collection::collect_expired(&volume).await?;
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
        let session = Arc::clone(&self.volume.session);
        let ended = self
            .volume
            .database
            .write(move |tx| match session.held().is_empty() {
                true => end(tx, session.id),
                false => session.renew(tx),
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
    let session = Arc::clone(&volume.session);
    let beat = volume.database.write(move |tx| {
        session.renew(tx)?;
        // If this fails, they stay pending until the session ends.
        let finished = std::mem::take(&mut *session.finished.lock());
        finished
            .into_iter()
            .try_for_each(|(id, size)| slices::discard_if_unused(tx, id, size))
    });
    beat.await
}

/// Ends dead sessions, and reports whether this one is the worker of the volume. That only saves
/// work: each step is safe beside the same step of another process.
async fn become_worker(volume: &Volume) -> Result<bool> {
    let (session, lease) = (Arc::clone(&volume.session), nanos(volume.lease));
    let elected = volume.database.write(move |tx| {
        session.renew(tx)?;
        end_dead(tx, lease)?;
        tx.run(
            "UPDATE volume SET worker = ?1 WHERE worker IS NULL OR worker = ?1",
            [session.id],
        )
    });
    Ok(elected.await? > 0)
}

/// Ends the sessions whose `lease` has run out, and returns their number.
pub(crate) fn end_dead(tx: &Transaction<'_>, lease: i64) -> Result<u64> {
    let dead: Vec<(i64,)> = tx.tuples(
        "SELECT id FROM sessions WHERE heartbeat < ?1",
        [tx.now - lease],
    )?;
    dead.iter().try_for_each(|(id,)| end(tx, *id))?;
    Ok(dead.len() as u64)
}

/// Removes a session with its holds, and makes its pending slices garbage.
fn end(tx: &Transaction<'_>, session: i64) -> Result<()> {
    for (id, size) in tx.tuples("SELECT id, size FROM slices WHERE session = ?1", [session])? {
        slices::discard_if_unused(tx, id, size)?;
    }
    tx.run("DELETE FROM sessions WHERE id = ?1", [session])
        .map(drop)
}
