//! A volume for one test.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use millpond_s3_fixture::{DATABASE_PASSWORD, PostgresFixture};
use millpond_test_cluster::Wait;
use millpond_ufs::environment::Environment;
use millpond_ufs::inodes::{Patch, VersionHold};
use millpond_ufs::memory::MemoryStore;
use millpond_ufs::{Attributes, Condition, Metadata, Ufs, UfsContext, UfsError, read_to_bytes};
use millpond_volume::{CheckOptions, DatabaseAddress, FormatOptions, StoreOptions, Volume};
use tempfile::TempDir;

pub(crate) const MIB: u64 = 1 << 20;

/// Bytes of a write that is too long to be inline.
pub(crate) const LONG: u64 = 40_000;

/// The server of a test; `None` for SQLite.
pub(crate) type Server = Option<&'static PostgresFixture>;

/// A volume in a memory store, with a short lease.
pub(crate) struct Rig {
    pub(crate) ufs: Arc<dyn Ufs>,
    pub(crate) volume: Arc<Volume>,
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) dir: TempDir,
    pub(crate) database: String,
    server: Server,
}

impl Rig {
    pub(crate) async fn new(server: Server) -> Self {
        Self::with(server, &StoreOptions::new(), Duration::from_secs(600)).await
    }

    pub(crate) async fn with(server: Server, options: &StoreOptions, retention: Duration) -> Self {
        let settings = FormatOptions {
            lease: Duration::from_secs(2),
            retention,
            ..FormatOptions::default()
        };
        Self::format(server, options, settings).await
    }

    /// Returns a volume on the server at `url`, whose heartbeats are too rare to matter.
    pub(crate) async fn quiet(url: &str) -> Self {
        let settings = FormatOptions {
            database: Some(url.parse().unwrap()),
            lease: Duration::from_secs(3600),
            ..Default::default()
        };
        Self::format(None, &StoreOptions::new(), settings).await
    }

    pub(crate) async fn format(
        server: Server,
        options: &StoreOptions,
        mut settings: FormatOptions,
    ) -> Self {
        let (dir, name) = (TempDir::new().unwrap(), rand::random::<u64>().to_string());
        let (store, uri) = (MemoryStore::named(&name), format!("memory:///{name}"));
        let database = settings
            .database
            .get_or_insert_with(|| new_database(server, &dir))
            .to_string();
        let volume = millpond_volume::format(&uri, options, settings, context());
        let volume = volume.await.unwrap();
        let ufs = open(volume.uri(), options).await.unwrap();
        Self {
            ufs,
            volume,
            store,
            dir,
            database,
            server,
        }
    }

    pub(crate) async fn put(&self, path: &str, data: Bytes) -> Metadata {
        self.ufs
            .put(path, data, &Attributes::default(), &Condition::Any)
            .await
            .unwrap()
    }

    /// Opens the volume as another process would.
    pub(crate) async fn other(&self) -> Arc<dyn Ufs> {
        open(self.volume.uri(), &StoreOptions::new()).await.unwrap()
    }

    pub(crate) async fn content(&self, path: &str) -> Bytes {
        self.read(&self.ufs.stat(path).await.unwrap())
            .await
            .unwrap()
    }

    /// Cuts the file to `cut`, and then writes `data` at `offset`.
    pub(crate) async fn patch(
        &self,
        path: &str,
        cut: Option<u64>,
        offset: u64,
        data: Bytes,
    ) -> Metadata {
        let range = offset..offset + data.len() as u64;
        let patch = Patch {
            inode: identity(&self.ufs.stat(path).await.unwrap()).0,
            cut,
            written: vec![range],
            min_size: 0,
            modified: SystemTime::now(),
            attributes: Default::default(),
        };
        let upload = self
            .ufs
            .upload(path, &Attributes::default(), false)
            .await
            .unwrap();
        upload.part(0, offset, data).await.unwrap();
        upload
            .as_patch()
            .unwrap()
            .apply(patch, &Condition::Any)
            .await
            .unwrap()
            .metadata
    }

    pub(crate) fn hold(&self, file: &Metadata) -> VersionHold {
        let (number, generation) = identity(file);
        self.ufs.inodes().unwrap().hold(number, generation)
    }

    pub(crate) async fn read(&self, file: &Metadata) -> Result<Bytes, UfsError> {
        read_to_bytes(
            &*self.ufs,
            "f",
            file.version.as_ref().unwrap(),
            0..file.size,
        )
        .await
    }

    pub(crate) fn blocks(&self) -> Vec<String> {
        self.store
            .keys()
            .into_iter()
            .filter(|key| key.starts_with("blocks/"))
            .collect()
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.blocks()
            .iter()
            .filter_map(|key| self.store.get(key))
            .map(|it| it.len() as u64)
            .sum()
    }

    /// Changes the database as another program could, without its foreign keys.
    pub(crate) fn sql(&self, statements: &str) {
        if let Some(server) = self.server {
            let statements = format!("SET session_replication_role = replica; {statements}");
            return drop(server.sql(&self.database, &statements).unwrap());
        }
        let connection = rusqlite::Connection::open(&self.database).unwrap();
        connection
            .execute_batch(&format!("PRAGMA foreign_keys = OFF; {statements}"))
            .unwrap();
    }

    /// Returns the findings of a check that reads all data, one a line.
    pub(crate) async fn check(&self, repair: bool) -> String {
        let report = self
            .volume
            .check(CheckOptions {
                read_data: true,
                repair,
            })
            .await
            .unwrap();
        let problems = report
            .problems
            .iter()
            .map(|it| format!("{}: {}", it.subject, it.fault));
        problems
            .chain(report.unknown_objects)
            .collect::<Vec<_>>()
            .join("\n")
    }
}

pub(crate) fn identity(file: &Metadata) -> (u64, u64) {
    file.version.as_ref().unwrap().inode().unwrap()
}

pub(crate) async fn open(uri: &str, options: &StoreOptions) -> Result<Arc<dyn Ufs>, UfsError> {
    millpond_volume::open(uri, options, context()).await
}

pub(crate) fn pattern(seed: u64, len: u64) -> Bytes {
    millpond_s3_fixture::pattern(seed, 0, len as usize)
}

#[track_caller]
pub(crate) fn assert_fails<T>(result: Result<T, UfsError>, cause: &str) {
    let message = result.err().expect(cause).to_string();
    assert!(message.contains(cause), "{message}");
}

pub(crate) fn new_database(server: Server, dir: &TempDir) -> DatabaseAddress {
    match server {
        Some(server) => server.new_database().unwrap().parse().unwrap(),
        None => dir
            .path()
            .join(format!("{}.db", rand::random::<u64>()))
            .into(),
    }
}

pub(crate) fn context() -> UfsContext {
    let variables = [("PGPASSWORD".to_owned(), DATABASE_PASSWORD.to_owned())];
    UfsContext {
        environment: Arc::new(Environment::new(variables.into(), None)),
        ..UfsContext::detached()
    }
}

pub(crate) async fn wait_for(what: &str, condition: impl AsyncFnMut() -> bool) {
    let wait = Wait::at_most(Duration::from_secs(180));
    wait.until_async(what, condition).await;
}
