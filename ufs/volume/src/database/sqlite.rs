//! A database in a local file. It has one writer at a time, so no change needs a plan.

mod claim;
mod pool;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, OpenFlags, params_from_iter};
use tokio::sync::Semaphore;

use super::transaction::{RowSink, Statements};
use super::{
    ADDITIONS, Access, Binding, CONNECTIONS, Engine, Row, RowCache, SCHEMA, Transaction, Value,
    Work, pack_time,
};
use crate::failure::{Failure, Result};
use claim::Claim;
pub use pool::ForkGuard;
use pool::Pool;

/// Longest wait for a transaction of another process.
const BUSY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Sqlite {
    path: PathBuf,
    /// The inode that it had when it was opened.
    inode: u64,
    binding: OnceLock<Binding>,
    pool: Pool,
    /// Ends after the connections of the pool.
    claim: Claim,
    writer_slot: Arc<Semaphore>,
    reader_slots: Arc<Semaphore>,
}

impl Sqlite {
    pub(super) fn open(path: &Path) -> Result<Self> {
        // SQLite puts its log beside the file that a link leads to.
        let path = path.canonicalize().map_err(|error| missing(path, error))?;
        let attributes = path.metadata()?;
        let claim = Claim::take(&path, &attributes)?;
        Ok(Self {
            inode: attributes.ino(),
            binding: OnceLock::new(),
            pool: Pool::open(CONNECTIONS, || connect(&path))?,
            claim,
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
        // A process may still use these for a deleted database, and must not share them.
        for suffix in ["-wal", "-shm"] {
            let _ = fs::remove_file(beside(path, suffix));
        }
        let filled = connect(path).and_then(|connection| {
            connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")?;
            transact(&connection, Access::Repair, &mut |tx| {
                connection.execute_batch(SCHEMA)?;
                connection.execute_batch(ADDITIONS)?;
                fill(tx)
            })
        });
        filled.inspect_err(|_| drop(fs::remove_file(path)))
    }

    /// Fails if the file was deleted or replaced, so that nobody else would find a commit.
    fn check_file(&self) -> Result<()> {
        let is_there = match self.path.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            found => found?.ino() == self.inode,
        };
        is_there.then_some(()).ok_or_else(Failure::replaced)
    }

    fn check_binding(&self, tx: &Transaction<'_>) -> Result<()> {
        let holds = match self.binding.get().map(|it| (it.store, &*it.volume)) {
            Some((Some(row), _)) => tx.exists("SELECT 1 FROM stores WHERE id = ?1", [row])?,
            Some((None, id)) => tx.exists("SELECT 1 FROM volume WHERE id = ?1", [id])?,
            None => true,
        };
        holds.then_some(()).ok_or_else(Failure::replaced)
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
        self.claim.check()?;
        if access.writes() {
            self.check_file()?;
        }
        let mut checked = |tx: &mut Transaction<'_>| self.check_binding(tx).and_then(|()| work(tx));
        self.pool.lend(
            || connect(&self.path),
            |connection| transact(connection, access, &mut checked),
        )
    }

    fn sync(&self) -> Result<()> {
        self.check_file()?;
        // SQLite syncs the main file before it reuses the log. It has no lock on the log, so
        // closing this descriptor releases none.
        match File::open(beside(&self.path, "-wal")) {
            // The last connection was closed for a fork, which moved the log into the main file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            log => Ok(log?.sync_data()?),
        }
    }

    fn cache(&self) -> Option<&RowCache> {
        None
    }

    fn upgrade(&self) -> Result<()> {
        let find = "SELECT 1 FROM sqlite_master WHERE name = 'stores'";
        let upgrade = |connection: &Connection| {
            if connection.prepare(find)?.exists([])? {
                return Ok(());
            }
            transact(
                connection,
                Access::Repair,
                &mut |tx| match tx.exists(find, ())? {
                    true => Ok(()),
                    false => Ok(connection.execute_batch(ADDITIONS)?),
                },
            )
        };
        self.pool.lend(|| connect(&self.path), upgrade)
    }

    fn bind(&self, binding: Binding) {
        self.binding.get_or_init(|| binding);
    }

    fn extend_claim(&self, lease: Duration) {
        self.claim.extend(lease);
    }
}

/// Returns the failure for a database that cannot be found. It counts as lost only if its directory
/// is there: otherwise it may be on another host, or on a disk that is not mounted.
fn missing(path: &Path, error: io::Error) -> Failure {
    if error.kind() != io::ErrorKind::NotFound || !path.parent().is_some_and(Path::is_dir) {
        return error.into();
    }
    if Claim::is_held(path) {
        let cause = "its database was deleted while a process uses it; unmount it";
        return Failure::Refused(Refusal::InUse, cause.to_owned());
    }
    Failure::Lost(ErrorKind::Unavailable, format!("its database: {error}"))
}

/// Returns the path of a file that belongs to `database`.
fn beside(database: &Path, suffix: &str) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(suffix);
    path.into()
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
