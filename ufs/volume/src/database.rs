//! Transactions on the SQLite database of a volume.
//!
//! Statements are `'static` texts, so names can reach SQL only as parameters.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millpond_proto::ErrorKind;
use parking_lot::Mutex;
use rusqlite::types::FromSql;
use rusqlite::{Connection, OpenFlags, OptionalExtension as _, Params, Row};
use tokio::sync::Semaphore;

use crate::failure::{Failure, Result};

/// Connections that only read. Each has a page cache of 2 MB.
const READERS: usize = 3;

/// Longest wait for a transaction of another process.
const BUSY_TIMEOUT: Duration = Duration::from_secs(20);

/// An open database. A commit survives the death of the process at once, and a power failure after
/// [`sync`](Self::sync). A transaction that has begun ends also if its future is dropped.
#[derive(Debug)]
pub(crate) struct Database {
    path: PathBuf,
    writer: Arc<tokio::sync::Mutex<Connection>>,
    idle_readers: Arc<Mutex<Vec<Connection>>>,
    reader_slots: Arc<Semaphore>,
}

/// A transaction in progress.
pub(crate) struct Transaction<'a> {
    connection: &'a Connection,
    /// The time of the database at its beginning.
    pub(crate) now: i64,
}

impl Database {
    /// Opens the existing database at `path`, and changes nothing in it.
    pub(crate) async fn open(path: PathBuf) -> Result<Self> {
        blocking(move || {
            // SQLite puts its log beside the file that a link leads to.
            let path = path.canonicalize()?;
            let readers = (0..READERS).map(|_| connect(&path));
            Ok(Self {
                writer: Arc::new(connect(&path)?.into()),
                idle_readers: Arc::new(Mutex::new(readers.collect::<Result<_>>()?)),
                reader_slots: Arc::new(Semaphore::new(READERS)),
                path,
            })
        })
        .await
    }

    /// Makes the tables in the empty file at `path`, and fills them. Blocks the thread.
    pub(crate) fn create(
        path: &Path,
        fill: impl FnOnce(&Transaction<'_>) -> Result<()>,
    ) -> Result<()> {
        let connection = connect(path)?;
        connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")?;
        transact(&connection, "BEGIN IMMEDIATE", |tx| {
            connection.execute_batch(include_str!("schema.sql"))?;
            fill(tx)
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `work` on one consistent state. It does not wait for writers.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        // The semaphore is never closed.
        let slot = Arc::clone(&self.reader_slots).acquire_owned().await;
        let idle = Arc::clone(&self.idle_readers);
        blocking(move || {
            let _slot = slot;
            let connection = idle.lock().pop().ok_or_else(interrupted)?;
            let result = transact(&connection, "BEGIN", work);
            idle.lock().push(connection);
            result
        })
        .await
    }

    /// Runs `work` as the only writer of all processes. An error undoes its changes.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let connection = Arc::clone(&self.writer).lock_owned().await;
        // A transaction that begins as a reader fails, without waiting, if another process writes.
        blocking(move || transact(&connection, "BEGIN IMMEDIATE", work)).await
    }

    /// Makes all commits so far survive a power failure. Other transactions go on meanwhile.
    pub(crate) async fn sync(&self) -> Result<()> {
        // SQLite syncs the main file before it reuses the log. It has no lock on the log, so
        // closing this descriptor releases none.
        let mut log = self.path.clone().into_os_string();
        log.push("-wal");
        blocking(move || Ok(File::open(log)?.sync_data()?)).await
    }
}

impl Transaction<'_> {
    /// Runs a statement, and returns the number of changed rows.
    pub(crate) fn run(&self, sql: &'static str, params: impl Params) -> Result<usize> {
        Ok(self.connection.prepare_cached(sql)?.execute(params)?)
    }

    /// Returns all rows of a query.
    pub(crate) fn rows<T>(
        &self,
        sql: &'static str,
        params: impl Params,
        convert: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>> {
        let mut statement = self.connection.prepare_cached(sql)?;
        let rows = statement.query_map(params, convert)?;
        Ok(rows.collect::<Result<_, _>>()?)
    }

    /// Returns all rows of a query as tuples.
    pub(crate) fn tuples<T>(&self, sql: &'static str, params: impl Params) -> Result<Vec<T>>
    where
        T: for<'r> TryFrom<&'r Row<'r>, Error = rusqlite::Error>,
    {
        self.rows(sql, params, |row| row.try_into())
    }

    /// Returns the first value of a query; `None` if it has no row, or the value is `NULL`.
    pub(crate) fn value<T: FromSql>(
        &self,
        sql: &'static str,
        params: impl Params,
    ) -> Result<Option<T>> {
        let mut statement = self.connection.prepare_cached(sql)?;
        let value = statement.query_row(params, |row| row.get(0));
        Ok(value.optional()?.flatten())
    }

    /// Reports whether a query has a row.
    pub(crate) fn exists(&self, sql: &'static str, params: impl Params) -> Result<bool> {
        Ok(self.connection.prepare_cached(sql)?.exists(params)?)
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if !self.connection.is_autocommit() {
            // The caller has the error that led here.
            let _ = self.run("ROLLBACK", ());
        }
    }
}

fn connect(path: &Path) -> Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(128);
    connection.execute_batch(
        "PRAGMA foreign_keys = ON; PRAGMA synchronous = NORMAL;
         PRAGMA journal_size_limit = 67108864",
    )?;
    Ok(connection)
}

fn transact<T>(
    connection: &Connection,
    begin: &'static str,
    work: impl FnOnce(&Transaction<'_>) -> Result<T>,
) -> Result<T> {
    connection.prepare_cached(begin)?.execute(())?;
    let now = pack_time(SystemTime::now());
    let tx = Transaction { connection, now };
    let value = work(&tx)?;
    tx.run("COMMIT", ())?;
    Ok(value)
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

pub(crate) fn unpack_time(time: i64) -> SystemTime {
    let distance = Duration::from_nanos(time.unsigned_abs());
    match time < 0 {
        true => SystemTime::UNIX_EPOCH - distance,
        false => SystemTime::UNIX_EPOCH + distance,
    }
}
