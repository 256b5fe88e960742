//! The database file, in redb: the log, and a few single values.
//!
//! Every call runs on a blocking thread, because a durable commit waits for the disk. All values are sealed, because
//! the log holds the credentials of mounts and the key of the cluster's authority.

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use redb::backends::FileBackend;
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable as _, TableDefinition,
    WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::secret::Sealer;

/// Log entries by index, as sealed JSON.
pub(super) const LOG: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("log");
/// Single values by name, as sealed JSON.
pub(super) const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");

/// Size of redb's page cache. It can be small: the state is small, and the log is read once, at the start.
const CACHE_BYTES: usize = 16 << 20;

/// Time of a durable write from which on it is logged.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// The database. It is open until [`close`](Self::close), and clones share it.
#[derive(Clone)]
pub(super) struct LogDatabase {
    inner: Arc<RwLock<Option<Database>>>,
    sealer: Sealer,
    /// The simulated time of a sync.
    #[cfg(test)]
    pub(super) sync_time: Arc<RwLock<Duration>>,
    /// True while the simulated disk ends no sync.
    #[cfg(test)]
    pub(super) hangs: tokio::sync::watch::Sender<bool>,
}

/// The reason why a database operation failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum DbError {
    /// redb failed.
    #[error("database: {0}")]
    Redb(#[source] Box<redb::Error>),
    /// The file or its directory cannot be opened.
    #[error("database: {0}")]
    Io(#[source] std::io::Error),
    /// A value is not JSON of the expected form.
    #[error("database: cannot read {what}: {source}")]
    Decode {
        /// The name of the value.
        what: String,
        /// The decoder's error.
        source: serde_json::Error,
    },
    /// A value was sealed with another secret, or is damaged.
    #[error(
        "database: {what} cannot be opened with this secret; give the one that the log was \
         written with (--secret-file), or restore group.secret in the data directory"
    )]
    Sealed {
        /// The name of the value.
        what: String,
    },
    /// A value cannot be encoded as JSON.
    #[error("database: cannot encode a value: {0}")]
    Encode(#[source] serde_json::Error),
    /// The database is closed, because the process is stopping.
    #[error("database: the process is stopping")]
    Stopping,
}

impl<E: Into<redb::Error>> From<E> for DbError {
    fn from(error: E) -> Self {
        Self::Redb(Box::new(error.into()))
    }
}

impl LogDatabase {
    /// Opens or creates the file at `path`, and repairs it if the last process was killed. Data that is sealed with
    /// `old` is sealed again with `sealer`.
    pub(super) fn open(path: &Path, sealer: Sealer, old: Option<&Sealer>) -> Result<Self, DbError> {
        // redb cannot open a file if a crash interrupted its creation. So the file gets its name once it is complete.
        // Only a file that is certainly missing or empty is replaced. A link to a disk that is not mounted is neither.
        let is_new = match path.symlink_metadata() {
            Ok(file) => file.len() == 0,
            Err(error) if error.kind() == ErrorKind::NotFound => true,
            Err(error) => return Err(DbError::Io(error)),
        };
        if is_new {
            let unfinished = path.with_extension("new");
            let file = open_private_file(&unfinished, true)?;
            drop(Database::builder().create_with_backend(FileBackend::new(file))?);
            std::fs::rename(&unfinished, path).map_err(DbError::Io)?;
        }
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_BYTES);
        let file = FileBackend::new(open_private_file(path, false)?);
        let inner = builder.create_with_backend(file)?;
        // The directory must be synced too: a crash could otherwise lose the entry of a new file.
        let dir = path.parent().unwrap_or_else(|| Path::new("."));
        let synced = File::open(dir).and_then(|dir| dir.sync_all());
        synced.map_err(DbError::Io)?;
        let db = Self::from_database(inner, sealer)?;
        if let Some(old) = old {
            db.reseal(old)?;
        }
        Ok(db)
    }

    /// Seals all data again that is sealed with `old`, in one transaction: a crash leaves no mixture of both secrets.
    fn reseal(&self, old: &Sealer) -> Result<(), DbError> {
        let inner = self.inner.read();
        let tx = inner.as_ref().ok_or(DbError::Stopping)?.begin_write()?;
        {
            let mut log = tx.open_table(LOG)?;
            // Collected first: redb allows no change of a table while it is read.
            let mut renewed = Vec::new();
            for row in log.iter()? {
                let (index, entry) = row?;
                let entry = self.sealer.reseal(old, entry.value());
                renewed.extend(entry.map(|entry| (index.value(), entry)));
            }
            for (index, entry) in &renewed {
                log.insert(index, entry.as_slice())?;
            }
            let mut meta = tx.open_table(META)?;
            let mut values = Vec::new();
            for row in meta.iter()? {
                let (name, value) = row?;
                let value = self.sealer.reseal(old, value.value());
                values.extend(value.map(|value| (name.value().to_owned(), value)));
            }
            for (name, value) in &values {
                meta.insert(name.as_str(), value.as_slice())?;
            }
            let count = renewed.len() + values.len();
            tracing::info!(
                values = count,
                "data on disk is sealed with the group's new secret"
            );
        }
        Ok(tx.commit()?)
    }

    /// Wraps an open redb database, and creates its tables.
    pub(super) fn from_database(inner: Database, sealer: Sealer) -> Result<Self, DbError> {
        // Readers can then rely on both tables.
        let tx = inner.begin_write()?;
        tx.open_table(LOG)?;
        tx.open_table(META)?;
        tx.commit()?;
        let inner = Arc::new(RwLock::new(Some(inner)));
        Ok(Self {
            inner,
            sealer,
            #[cfg(test)]
            sync_time: Arc::default(),
            #[cfg(test)]
            hangs: tokio::sync::watch::Sender::default(),
        })
    }

    /// Waits for operations in flight and closes the file, also for all clones. openraft's tasks hold clones for some
    /// time after it reports that it has stopped, and a restart in the same process would find the file locked.
    pub(super) async fn close(&self) {
        let db = Arc::clone(&self.inner);
        let closed = blocking(move || {
            // Taking the write lock waits for all operations, which hold a read lock.
            drop(db.write().take());
            Ok(())
        });
        if let Err(error) = closed.await {
            tracing::error!(%error, "the database was not closed cleanly");
        }
    }

    /// Runs one write transaction, which is on disk when the call returns.
    pub(super) async fn write<T: Send + 'static>(
        &self,
        change: impl FnOnce(&WriteTransaction) -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        #[cfg(test)]
        {
            drop(self.hangs.subscribe().wait_for(|hangs| !hangs).await);
            let time = *self.sync_time.read();
            if !time.is_zero() {
                tokio::time::sleep(time).await;
            }
        }
        let began = Instant::now();
        let written = self.commit(Durability::Immediate, change).await;
        let took = began.elapsed();
        if took >= SLOW_SYNC {
            tracing::warn!(
                ?took,
                "slow sync: the disk of --data-dir holds up changes and elections"
            );
        }
        written
    }

    /// Runs one write transaction that a crash may undo. Earlier transactions are not affected.
    pub(super) async fn write_lazily<T: Send + 'static>(
        &self,
        change: impl FnOnce(&WriteTransaction) -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        self.commit(Durability::None, change).await
    }

    /// Runs `change` in a write transaction, and commits it with this durability.
    async fn commit<T: Send + 'static>(
        &self,
        durability: Durability,
        change: impl FnOnce(&WriteTransaction) -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        let db = Arc::clone(&self.inner);
        blocking(move || {
            let db = db.read();
            let mut tx = db.as_ref().ok_or(DbError::Stopping)?.begin_write()?;
            tx.set_durability(durability)?;
            let done = change(&tx)?;
            tx.commit()?;
            Ok(done)
        })
        .await
    }

    /// Runs `query` in a read transaction, which sees one consistent state.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&ReadTransaction) -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        let db = Arc::clone(&self.inner);
        blocking(move || {
            let db = db.read();
            query(&db.as_ref().ok_or(DbError::Stopping)?.begin_read()?)
        })
        .await
    }

    /// Returns the single value called `name`. `None` if it was never written.
    pub(super) async fn read_value<T: DeserializeOwned + Send + 'static>(
        &self,
        name: &'static str,
    ) -> Result<Option<T>, DbError> {
        let sealer = self.sealer.clone();
        self.read(move |tx| {
            let table = tx.open_table(META)?;
            let bytes = table.get(name)?;
            bytes.map(|b| sealer.decode(name, b.value())).transpose()
        })
        .await
    }

    /// Returns the key that seals and opens values.
    pub(super) fn sealer(&self) -> Sealer {
        self.sealer.clone()
    }
}

/// Opens or creates the file at `path` for redb, which would create it with the default permissions. `truncate` removes
/// its old content.
fn open_private_file(path: &Path, truncate: bool) -> Result<File, DbError> {
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create(true);
    let file = options.truncate(truncate).mode(0o600).open(path);
    file.map_err(DbError::Io)
}

/// Runs `work` on a blocking thread, and passes its panic on.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DbError> + Send + 'static,
) -> Result<T, DbError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(join) => match join.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(DbError::Stopping),
        },
    }
}

impl Sealer {
    /// Writes the single value called `name` in the transaction `tx`.
    pub(super) fn put_value(
        &self,
        tx: &WriteTransaction,
        name: &'static str,
        value: &impl Serialize,
    ) -> Result<(), DbError> {
        let bytes = self.encode(value)?;
        tx.open_table(META)?.insert(name, bytes.as_slice())?;
        Ok(())
    }

    /// Encodes `value` as sealed JSON.
    pub(super) fn encode(&self, value: &impl Serialize) -> Result<Vec<u8>, DbError> {
        Ok(self.seal(&to_json(value)?))
    }

    /// Opens and decodes sealed JSON. `what` names it in the error.
    pub(super) fn decode<T: DeserializeOwned>(
        &self,
        what: &str,
        bytes: &[u8],
    ) -> Result<T, DbError> {
        from_json(what, &self.unseal(what, bytes)?)
    }

    /// Opens a sealed value. `what` names it in the error.
    pub(super) fn unseal(&self, what: &str, bytes: &[u8]) -> Result<Vec<u8>, DbError> {
        self.open(bytes).ok_or_else(|| DbError::Sealed {
            what: what.to_owned(),
        })
    }
}

/// Encodes `value` as JSON.
pub(super) fn to_json(value: &impl Serialize) -> Result<Vec<u8>, DbError> {
    serde_json::to_vec(value).map_err(DbError::Encode)
}

/// Decodes JSON. `what` names it in the error.
pub(super) fn from_json<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, DbError> {
    serde_json::from_slice(bytes).map_err(|source| DbError::Decode {
        what: what.to_owned(),
        source,
    })
}
