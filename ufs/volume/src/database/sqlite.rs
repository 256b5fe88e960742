//! A database in a local file. It has one writer at a time, so no change needs a plan.

mod pool;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, OpenFlags, params_from_iter};
use tokio::sync::Semaphore;

use super::transaction::{RowSink, Statements};
use super::{
    Access, CONNECTIONS, Engine, Row, RowCache, SCHEMA, Transaction, Value, Work, pack_time,
};
use crate::failure::{Failure, Result};
pub use pool::ForkGuard;
use pool::Pool;

/// Longest wait for a transaction of another process.
const BUSY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Sqlite {
    path: PathBuf,
    pool: Pool,
    writer_slot: Arc<Semaphore>,
    reader_slots: Arc<Semaphore>,
}

impl Sqlite {
    pub(super) fn open(path: &Path) -> Result<Self> {
        // SQLite puts its log beside the file that a link leads to.
        let path = path.canonicalize()?;
        Ok(Self {
            pool: Pool::open(CONNECTIONS, || connect(&path))?,
            writer_slot: Arc::new(Semaphore::new(1)),
            reader_slots: Arc::new(Semaphore::new(CONNECTIONS - 1)),
            path,
        })
    }

    pub(super) fn create(path: &Path, fill: Work<'_>) -> Result<()> {
        let shown = path.display();
        create_file(path).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Failure::Refused(
                Refusal::Exists,
                format!("the database {shown} exists already; name a new file with --database"),
            ),
            _ => Failure::new(ErrorKind::Denied, format!("cannot create {shown}: {error}")),
        })?;
        let filled = connect(path).and_then(|connection| {
            connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")?;
            transact(&connection, Access::Repair, &mut |tx| {
                connection.execute_batch(SCHEMA)?;
                fill(tx)
            })
        });
        filled.inspect_err(|_| drop(fs::remove_file(path)))
    }
}

impl Engine for Sqlite {
    fn slots(&self, access: Access) -> Arc<Semaphore> {
        Arc::clone(match access.writes() {
            true => &self.writer_slot,
            false => &self.reader_slots,
        })
    }

    fn transact(&self, access: Access, _: Instant, work: Work<'_>) -> Result<()> {
        self.pool.lend(
            || connect(&self.path),
            |connection| transact(connection, access, work),
        )
    }

    fn sync(&self) -> Result<()> {
        // SQLite syncs the main file before it reuses the log. It has no lock on the log, so
        // closing this descriptor releases none.
        let mut log = self.path.clone().into_os_string();
        log.push("-wal");
        match File::open(log) {
            // The last connection was closed for a fork, which moved the log into the main file.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.path.exists() => Ok(()),
            log => Ok(log?.sync_data()?),
        }
    }

    fn cache(&self) -> Option<&RowCache> {
        None
    }
}

impl Statements for &Connection {
    fn run(&mut self, sql: &'static str, params: Vec<Value>) -> Result<()> {
        self.prepare_cached(sql)?
            .execute(params_from_iter(params.iter().map(pack)))?;
        Ok(())
    }

    fn query(
        &mut self,
        sql: &'static str,
        params: Vec<Vec<Value>>,
        sink: RowSink<'_>,
    ) -> Result<()> {
        let mut statement = self.prepare_cached(sql)?;
        let columns = statement.column_count();
        for params in params {
            let mut rows = statement.query(params_from_iter(params.iter().map(pack)))?;
            while let Some(row) = rows.next()? {
                let values = (0..columns).map(|column| row.get_ref(column).map(unpack));
                sink(Row(values.collect::<Result<_, _>>()?))?;
            }
        }
        Ok(())
    }
}

fn pack(value: &Value) -> ValueRef<'_> {
    match value {
        Value::Null => ValueRef::Null,
        Value::Integer(number) => ValueRef::Integer(*number),
        Value::Text(text) => ValueRef::Text(text.as_bytes()),
        Value::Blob(bytes) => ValueRef::Blob(bytes),
    }
}

fn unpack(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(number) => Value::Integer(number),
        ValueRef::Real(number) => Value::Text(number.to_string()),
        ValueRef::Text(text) => Value::Text(String::from_utf8_lossy(text).into_owned()),
        ValueRef::Blob(bytes) => Value::Blob(Bytes::copy_from_slice(bytes)),
    }
}

fn create_file(path: &Path) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    File::open(dir)?.sync_all()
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

fn transact(mut connection: &Connection, access: Access, work: Work<'_>) -> Result<()> {
    // A transaction that begins as a reader fails, without waiting, if another process writes.
    let begin = if access.writes() {
        "BEGIN IMMEDIATE"
    } else {
        "BEGIN"
    };
    connection.run(begin, Vec::new())?;
    let mut tx = Transaction::new(&mut connection, pack_time(SystemTime::now()));
    let result = work(&mut tx).and_then(|()| tx.run("COMMIT", ()));
    if result.is_err() {
        // After some errors, SQLite has done that itself.
        let _ = tx.run("ROLLBACK", ());
    }
    result
}

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        let cause = format!("its database reports: {error}");
        let kind = match error.sqlite_error_code() {
            Some(ErrorCode::DiskFull) => return Self::Refused(Refusal::NoSpace, cause),
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => ErrorKind::Busy,
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => ErrorKind::Corrupt,
            Some(ErrorCode::PermissionDenied | ErrorCode::ReadOnly) => ErrorKind::Denied,
            Some(ErrorCode::SystemIoFailure | ErrorCode::CannotOpen) => ErrorKind::Unavailable,
            _ => ErrorKind::Internal,
        };
        Self::Other(kind, cause)
    }
}
