//! The upkeep of a volume: one of its sessions collects garbage, compacts and makes backups.
//!
//! The election only saves work: each step is safe beside the same step of another process.

use std::sync::Arc;
use std::time::Duration;

use millpond_proto::ErrorKind;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::database::{Access, nanos};
use crate::failure::Result;
use crate::{Volume, backup, collection, compaction};

/// Leases for which a task may fail before its worker steps down. The other tasks run meanwhile.
const FAILING_LEASES: u32 = 2;

/// Longest time that a process which ends gives to the election, to garbage, and to compaction.
const LAST_STEP_TIMEOUT: Duration = Duration::from_secs(3);

millpond_proto::named_enum! {
    pub(crate) enum Task {
        Collection = "garbage collection",
        Compaction = "compaction",
        Backup = "backup",
    }
}

impl Task {
    pub(crate) const fn rounds_per_lease(self) -> u32 {
        match self {
            Self::Collection | Self::Compaction => 3,
            Self::Backup => 1,
        }
    }

    async fn run(self, volume: &Arc<Volume>) -> Result<()> {
        let result = match self {
            Self::Collection => Box::pin(collection::collect_expired(volume)).await,
            Self::Compaction => Box::pin(compaction::compact_quiet(volume)).await,
            Self::Backup => Box::pin(backup::make_if_due(volume)).await,
        };
        result.inspect_err(|_| volume.database.metrics.count_upkeep_failure())
    }
}

/// A session that stands for election.
#[derive(Debug)]
pub(crate) struct Worker {
    volume: Arc<Volume>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By task: its first failure since it has last succeeded, or this session has stepped down.
    failing_since: [Option<Instant>; Task::ALL.len()],
    /// Time for which this session leaves a vacancy to others. Zero until it has stepped down.
    reluctance: Duration,
    vacant_since: Option<Instant>,
}

impl Worker {
    pub(crate) fn new(volume: &Arc<Volume>) -> Self {
        Self {
            volume: Arc::clone(volume),
            state: Mutex::default(),
        }
    }

    /// Runs `task` if this session is the worker, and steps down if that keeps failing.
    pub(crate) async fn round(&self, task: Task) -> Result<()> {
        if !self.elect().await? {
            self.volume.database.metrics.show_garbage(0);
            return Ok(());
        }
        let result = task.run(&self.volume).await;
        // Damaged data stops the compaction of any other session, too.
        let has_failed = result
            .as_ref()
            .is_err_and(|it| task != Task::Compaction || it.kind() != ErrorKind::Corrupt);
        if self.is_unfit_after(task, has_failed) {
            let (volume, task, id) = (&self.volume, task.name(), self.volume.session.id);
            tracing::warn!(
                volume = volume.uri(),
                "{task} keeps failing; others get a turn"
            );
            let left = volume.database.transact(Access::Housekeeping, move |tx| {
                tx.run("UPDATE volume SET worker = NULL WHERE worker = ?1", [id])
            });
            return result.and(left.await);
        }
        result
    }

    /// Does what is due before the process ends, since it may be too short-lived for its rounds.
    /// The backup has no time limit, or a large volume would never get one.
    pub(crate) async fn finish(&self) -> Result<()> {
        let volume = &self.volume;
        let elected = timeout(LAST_STEP_TIMEOUT, self.elect()).await;
        let mut result = Ok(());
        if elected.unwrap_or(Ok(false))? {
            for task in [Task::Collection, Task::Compaction] {
                if let Ok(ended) = timeout(LAST_STEP_TIMEOUT, task.run(volume)).await {
                    result = result.and(ended);
                }
            }
            result = result.and(Task::Backup.run(volume).await);
        }
        // The file may be lost with its host, and nobody else is going to copy it.
        if !volume.database.address.is_server() {
            result = result.and(Box::pin(backup::make_if_changed(volume)).await);
        }
        result
    }

    /// Records the outcome of a round, and reports whether this session has to step down.
    fn is_unfit_after(&self, task: Task, has_failed: bool) -> bool {
        let (mut state, lease) = (self.state.lock(), self.volume.lease);
        let since = &mut state.failing_since[task as usize];
        *since = has_failed.then(|| since.unwrap_or_else(Instant::now));
        let is_unfit = since.is_some_and(|since| since.elapsed() >= FAILING_LEASES * lease);
        if is_unfit {
            *state = State {
                // Random, or two unfit sessions could always be ahead of one that has failed once.
                reluctance: lease.mul_f64(rand::random_range(1.0..2.0)),
                ..State::default()
            };
        }
        is_unfit
    }

    /// Ends dead sessions, fills a vacancy, and reports whether this session is the worker.
    async fn elect(&self) -> Result<bool> {
        let (database, lease) = (&self.volume.database, nanos(self.volume.lease));
        let session = Arc::clone(&self.volume.session);
        let found = database.transact(Access::LookUp, move |tx| {
            tx.rows::<(Option<i64>, bool)>(
                "SELECT (SELECT id FROM sessions WHERE id = worker AND heartbeat >= ?1),
                    EXISTS (SELECT 1 FROM sessions WHERE heartbeat < ?1) FROM volume",
                [tx.now - lease],
            )
        });
        let (worker, are_some_silent) = found.await?.pop().unwrap_or_default();
        let (is_worker, stands) = (worker == Some(session.id), self.stands(worker.is_none()));
        if !stands && !are_some_silent {
            return Ok(is_worker);
        }
        let elected = database.transact(Access::Housekeeping, move |tx| {
            session.end_silent(tx, lease)?;
            if !stands {
                return Ok(is_worker);
            }
            session.register(tx)?;
            tx.exists(
                "UPDATE volume SET worker = ?1 WHERE NOT EXISTS (
                    SELECT 1 FROM sessions WHERE id = worker AND id <> ?1 AND heartbeat >= ?2)
                 RETURNING 1",
                [session.id, tx.now - lease],
            )
        });
        elected.await
    }

    /// Reports whether there has been no worker for long enough that this session applies.
    fn stands(&self, is_vacant: bool) -> bool {
        let state = &mut *self.state.lock();
        state.vacant_since = is_vacant.then(|| state.vacant_since.unwrap_or_else(Instant::now));
        state
            .vacant_since
            .is_some_and(|since| since.elapsed() >= state.reluctance)
    }
}
