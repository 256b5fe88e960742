//! Transactions on the database of a volume, with the same SQL for SQLite and PostgreSQL.
//!
//! Statements are `'static` texts, so names can reach SQL only as parameters.
//!
//! | module | holds |
//! |---|---|
//! | `address` | the path or URL of a database, and its password |
//! | `transaction`, `value` | statements, their parameters and their rows |
//! | `plan` | cached rows, and what a change assumes of them |
//! | `sqlite`, `postgres` | the two kinds of databases |

mod address;
mod plan;
mod postgres;
mod sqlite;
mod transaction;
mod value;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::metrics::VolumeMetrics;
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::descriptor::DescriptorWatch;
use crate::failure::{Failure, Result};
use crate::inodes::ROOT;

pub use address::DatabaseAddress;
use address::Place;
pub(crate) use plan::RowCache;
use postgres::Postgres;
pub use sqlite::ForkGuard;
use sqlite::Sqlite;
pub(crate) use transaction::Transaction;
pub(crate) use value::{FromRow, FromValue, Row, Value};

const SCHEMA: &str = include_str!("schema.sql");

const ADDITIONS: &str = include_str!("additions.sql");

/// Most connections of a process to the database of one volume.
const CONNECTIONS: usize = 4;

/// The isolation and the locks of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reads. Each query may see a later state than the one before.
    LookUp,
    /// Reads one consistent state.
    Snapshot,
    /// Reads one consistent state of whole tables, for as long as that takes.
    Survey,
    /// Writes beside other changes, and must not read what it has written. It counts only if the
    /// paths that it has resolved, and the inodes that it saves, have stayed as it saw them.
    Change,
    /// Writes beside changes, but not beside other housekeeping.
    Housekeeping,
    /// Writes as the only writer, for as long as that takes.
    Repair,
}

impl Access {
    const fn writes(self) -> bool {
        matches!(self, Self::Change | Self::Housekeeping | Self::Repair)
    }
}

/// The database that a process has opened. A restore or a move of the store makes it another one.
#[derive(Debug)]
pub(crate) struct Binding {
    /// The id of the volume.
    pub(crate) volume: String,
    /// The row of `stores`, unless that table was empty and the process cannot fill it.
    pub(crate) store: Option<i64>,
}

/// The statements of a transaction. They are run again after a conflict or a broken connection.
type Work<'a> = &'a mut dyn FnMut(&mut Transaction<'_>) -> Result<()>;

/// A kind of database. Its calls block the thread.
trait Engine: Debug + Send + Sync {
    /// Returns the permits of which a transaction with `access` needs one.
    fn slots(&self, access: Access) -> Arc<Semaphore>;

    /// Runs `work`, for which its caller has been waiting `since` then.
    fn transact(&self, access: Access, since: Instant, work: Work<'_>) -> Result<()>;

    fn sync(&self) -> Result<()>;

    /// Returns the rows that were last seen, if the database is a server.
    fn cache(&self) -> Option<&RowCache>;

    /// Adds the [`ADDITIONS`] unless they are there.
    fn upgrade(&self) -> Result<()>;

    /// Makes transactions fail once the database does not match `binding`.
    fn bind(&self, binding: Binding);

    /// Keeps other hosts away for `lease`, if the database is a file.
    fn extend_claim(&self, _lease: Duration) {}

    /// Reports once that a server was reached again after a broken connection.
    fn take_reconnection(&self) -> bool {
        false
    }
}

/// An open database. A commit survives the death of the process at once, and a power failure after
/// [`sync`](Self::sync). A transaction that has begun ends also if its future is dropped.
#[derive(Debug)]
pub(crate) struct Database {
    engine: Arc<dyn Engine>,
    /// Has a token for each running transaction that writes.
    writers: TaskTracker,
    /// The time of the last transaction of this process that has saved an inode.
    last_change: Arc<AtomicI64>,
    pub(crate) address: DatabaseAddress,
    pub(crate) watch: DescriptorWatch,
    pub(crate) metrics: VolumeMetrics,
    /// The directory at which paths begin.
    pub(crate) root: u64,
}

impl Database {
    /// Opens the existing database at `address`, and changes nothing in it.
    pub(crate) async fn open(
        address: DatabaseAddress,
        watch: DescriptorWatch,
        metrics: VolumeMetrics,
    ) -> Result<Self> {
        blocking(move || {
            let engine: Arc<dyn Engine> = match &address.0 {
                Place::File(path) => Arc::new(Sqlite::open(path)?),
                Place::Server(server) => Arc::new(Postgres::open(server)?),
            };
            Ok(Self {
                engine,
                writers: TaskTracker::new(),
                last_change: Arc::default(),
                address,
                watch,
                metrics,
                root: ROOT,
            })
        })
        .await
    }

    /// Makes the tables at `address`, and fills them. Refuses a database that is in use.
    pub(crate) async fn create(
        address: DatabaseAddress,
        mut fill: impl FnMut(&Transaction<'_>) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        blocking(move || match &address.0 {
            Place::File(path) => Sqlite::create(path, &mut |tx| fill(tx)),
            Place::Server(server) => Postgres::create(server, &mut |tx| fill(tx)),
        })
        .await
    }

    /// Undoes [`create`](Self::create).
    pub(crate) async fn destroy(address: DatabaseAddress) -> Result<()> {
        blocking(move || match &address.0 {
            Place::File(path) => Ok(std::fs::remove_file(path)?),
            Place::Server(server) => Postgres::destroy(server),
        })
        .await
    }

    /// Adds the tables that the database of an earlier release lacks.
    pub(crate) async fn upgrade(&self) -> Result<()> {
        let engine = Arc::clone(&self.engine);
        blocking(move || engine.upgrade()).await
    }

    /// Makes transactions fail once the database does not match `binding`.
    pub(crate) fn bind(&self, binding: Binding) {
        self.engine.bind(binding);
    }

    /// Keeps other hosts from opening a SQLite file for `lease` from now.
    pub(crate) async fn extend_claim(&self, lease: Duration) -> Result<()> {
        let engine = Arc::clone(&self.engine);
        blocking(move || {
            engine.extend_claim(lease);
            Ok(())
        })
        .await
    }

    /// Runs `work` as one transaction, again if need be. An error undoes its changes.
    pub(crate) async fn transact<T: Send + 'static>(
        &self,
        access: Access,
        work: impl Fn(&Transaction<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.watch.check().inspect_err(|it| self.count(it))?;
        let (engine, root, since) = (Arc::clone(&self.engine), self.root, Instant::now());
        // The semaphore is never closed.
        let slot = engine.slots(access).acquire_owned().await;
        let writer = access.writes().then(|| self.writers.token());
        let last_change = access.writes().then(|| Arc::clone(&self.last_change));
        let running = blocking(move || {
            let (_slot, _writer, mut result) = (slot, writer, None);
            engine.transact(access, since, &mut |tx| {
                tx.root = root;
                result = Some(work(tx)?);
                if let Some(time) = last_change.as_ref().filter(|_| tx.has_saved.get()) {
                    time.fetch_max(tx.now, Relaxed);
                }
                Ok(())
            })?;
            result.ok_or_else(interrupted)
        });
        let mut result = running.await;
        // The volume may have been restored into another database while this one was away.
        if self.engine.take_reconnection() {
            Box::pin(self.watch.refresh()).await;
            result = self.watch.check().and(result);
        }
        result.inspect_err(|it| self.count(it))
    }

    /// Counts `failure` as an error of the database, unless it is the answer to a caller's request.
    fn count(&self, failure: &Failure) {
        use ErrorKind::{Invalid, NotFound, Stale, Unsupported};
        match failure {
            Failure::Other(NotFound | Invalid | Stale | Unsupported, _) | Failure::Store(_) => {}
            Failure::Refused(refusal, _) if *refusal != Refusal::NoSpace => {}
            _ => self.metrics.count_database_error(),
        }
    }

    /// Returns the time of the database at which this process has last saved an inode, or 0.
    pub(crate) fn last_change(&self) -> i64 {
        self.last_change.load(Relaxed)
    }

    /// Waits until no transaction writes, including those whose futures were dropped.
    pub(crate) async fn wait_for_writers(&self) {
        self.writers.close();
        self.writers.wait().await;
    }

    /// Makes all commits so far survive a power failure. Other transactions go on meanwhile.
    pub(crate) async fn sync(&self) -> Result<()> {
        let engine = Arc::clone(&self.engine);
        let synced = blocking(move || engine.sync()).await;
        synced
            .and_then(|()| self.watch.check())
            .inspect_err(|it| self.count(it))
    }

    /// Returns the rows that were last seen, if the database is a server.
    pub(crate) fn cache(&self) -> Option<&RowCache> {
        self.engine.cache()
    }
}

/// Runs `work` on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|_| interrupted())?
}

fn interrupted() -> Failure {
    Failure::new(
        ErrorKind::Internal,
        "a call of its database was interrupted",
    )
}

/// Converts a duration for the database.
pub(crate) fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Converts a time for the database. It is clamped to the years 1677 to 2262.
pub(crate) fn pack_time(time: SystemTime) -> i64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    since.map_or_else(|before| -nanos(before.duration()), nanos)
}
