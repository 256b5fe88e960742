//! The directories and records of dynamic volumes in their store.
//!
//! The volume `NAME` is the directory `SOURCE/NAME`. Its record `SOURCE/.volumes/NAME.json` lies outside of it, where
//! pods cannot change it. The record is written first and removed last, so it proves that the driver made the directory.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use millpond_client::{
    Attributes, ClientConfig, ClientError, Condition, FileSystem, HiddenData, Removal,
};
use millpond_process::shared_registry;
use millpond_proto::{ErrorKind, MetadataMode, Refusal};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tonic::{Code, Status};

use crate::error::{client_status, io_status};
use crate::volume::{SourceAccess, TextMap, VolumeSource};

/// Opens the catalogs of sources.
#[derive(Debug, Clone)]
pub(crate) struct Catalogs {
    /// Directory for the tokens and certificates of open catalogs.
    temp_dir: PathBuf,
}

/// The dynamic volumes of one source.
#[derive(Debug)]
pub(crate) struct Catalog {
    fs: FileSystem,
    /// Path of the source in `fs`, without a slash at its end.
    root: String,
    /// Holds the token and certificate for a cluster.
    _state: TempDir,
}

/// The record of a dynamic volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatalogRecord {
    /// The name that `CreateVolume` was given.
    pub(crate) name: String,
    /// Quota in bytes; 0 for none.
    pub(crate) capacity_bytes: u64,
    /// Parameters of the storage class.
    pub(crate) parameters: TextMap,
}

impl Catalogs {
    pub(crate) const fn new(temp_dir: PathBuf) -> Self {
        Self { temp_dir }
    }

    /// Opens the source of `access`. The caller [closes](Catalog::close) the result.
    ///
    /// # Errors
    /// `NOT_FOUND` if the bucket or directory does not exist; other errors of the store or cluster.
    pub(crate) async fn open(&self, access: &SourceAccess) -> Result<Catalog, Status> {
        let state = tempfile::tempdir_in(&self.temp_dir);
        let state = state.map_err(|error| io_status("use", &self.temp_dir, error))?;
        let mut config = ClientConfig {
            state_dir: state.path().to_owned(),
            metadata_mode: MetadataMode::Strict,
            memory: 2 * ClientConfig::MIN_MEMORY,
            label: "csi=driver".to_owned(),
            ..ClientConfig::default()
        };
        if let Some(token) = &access.token {
            let path = state.path().join("token");
            crate::host::write_private(&path, token.as_bytes())?;
            config.token_file = Some(path);
        }
        let (registry, name) = (shared_registry(), access.source.to_string());
        let (opening, root) = match &access.source {
            VolumeSource::Store(_) | VolumeSource::Formatted(_) => {
                let options = access.store_options.clone();
                (
                    FileSystem::standalone(&name, options, config, &registry),
                    "",
                )
            }
            VolumeSource::Cluster { coordinators, path } => {
                config.coordinators.clone_from(coordinators);
                let root = path.trim_end_matches('/');
                (FileSystem::connect(config, &registry), root)
            }
        };
        let opened = tokio::time::timeout(OPEN_TIMEOUT, opening).await;
        let opened = opened.map_err(|_| {
            Status::unavailable(format!("{name} did not answer within {OPEN_TIMEOUT:?}"))
        })?;
        Ok(Catalog {
            fs: opened.map_err(client_status)?,
            root: root.to_owned(),
            _state: state,
        })
    }

    /// Returns the record of the volume `directory` in the source of `access`.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is none.
    pub(crate) async fn find(
        &self,
        access: &SourceAccess,
        directory: &str,
    ) -> Result<CatalogRecord, Status> {
        let catalog = self.open(access).await?;
        let record = catalog.existing_record(directory).await;
        catalog.close().await;
        record
    }
}

impl Catalog {
    /// Makes the volume `directory` with `record` unless it has one, and its directory with `attributes`. Returns the
    /// record in effect.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` if the directory exists without a record.
    pub(crate) async fn create(
        &self,
        directory: &str,
        record: CatalogRecord,
        attributes: &Attributes,
    ) -> Result<CatalogRecord, Status> {
        let path = self.volume_path(directory);
        let record = match self.record(directory).await? {
            Some(found) => found,
            None if self.exists(&path).await? => {
                return Err(Status::already_exists(format!(
                    "the source already has {directory}, which the driver did not create; mount it as a \
                     static volume, or remove it"
                )));
            }
            None => {
                self.make_directories(&self.volume_path(RECORDS)).await?;
                self.write(directory, &record, &Condition::Absent).await?;
                record
            }
        };
        self.make_directory(&path, attributes).await?;
        Ok(record)
    }

    /// Removes the volume `directory` with its files. Does nothing if it has no record.
    pub(crate) async fn delete(&self, directory: &str) -> Result<(), Status> {
        if self.record(directory).await?.is_none() {
            return Ok(());
        }
        let failure = Mutex::new(None);
        let note = |removal: Removal| {
            if let Err(error) = unless_missing(removal.result) {
                failure.lock().get_or_insert(error);
            }
        };
        let path = self.volume_path(directory);
        unless_missing(
            self.fs
                .remove_all(&path, REMOVALS_AT_ONCE, HiddenData::Remove, note)
                .await,
        )?;
        if let Some(status) = failure.into_inner() {
            return Err(status);
        }
        unless_missing(self.fs.unlink(&self.record_path(directory)).await)?;
        Ok(())
    }

    /// Replaces the record of the volume `directory`.
    pub(crate) async fn update(
        &self,
        directory: &str,
        record: &CatalogRecord,
    ) -> Result<(), Status> {
        self.write(directory, record, &Condition::Any).await
    }

    /// Returns the record of the volume `directory`, or `NOT_FOUND`.
    pub(crate) async fn existing_record(&self, directory: &str) -> Result<CatalogRecord, Status> {
        self.record(directory).await?.ok_or_else(|| {
            Status::not_found(format!(
                "the volume {directory} does not exist: its source has no {RECORDS}/{directory}.json"
            ))
        })
    }

    /// Closes all connections.
    pub(crate) async fn close(self) {
        self.fs.shutdown().await;
    }

    /// Reads the record of the volume `directory`. `None` if there is none.
    async fn record(&self, directory: &str) -> Result<Option<CatalogRecord>, Status> {
        let path = self.record_path(directory);
        let reading = async { self.fs.open(&path).await?.read(0, LONGEST_RECORD).await };
        let Some(json) = unless_missing(reading.await)? else {
            return Ok(None);
        };
        serde_json::from_slice(&json).map(Some).map_err(|error| {
            Status::failed_precondition(format!(
                "{path} is not the record of a volume: {error}; repair or remove it"
            ))
        })
    }

    /// Writes the record of the volume `directory` in one step, if `condition` holds.
    async fn write(
        &self,
        directory: &str,
        record: &CatalogRecord,
        condition: &Condition,
    ) -> Result<(), Status> {
        let json = serde_json::to_vec_pretty(record);
        let json = json.map_err(|error| Status::internal(error.to_string()))?;
        let (path, content) = (self.record_path(directory), Bytes::from(json));
        let attributes = Attributes::default();
        match (self.fs.send(&path, &attributes, condition, &content)).await {
            Ok(_) => self.fs.sync(&path).await.map_err(client_status),
            Err(error) if error.refusal() == Some(Refusal::Exists) => Err(Status::aborted(
                "another controller is creating this volume; try again later",
            )),
            Err(error) => Err(client_status(error)),
        }
    }

    /// Makes the directory `path` and the missing ones above it.
    async fn make_directories(&self, path: &str) -> Result<(), Status> {
        let ends = path.match_indices('/').skip(1).map(|(at, _)| at);
        for end in ends.chain([path.len()]) {
            (self.make_directory(&path[..end], &Attributes::default())).await?;
        }
        Ok(())
    }

    /// Makes the directory `path` if nothing is there.
    async fn make_directory(&self, path: &str, attributes: &Attributes) -> Result<(), Status> {
        if self.exists(path).await? {
            return Ok(());
        }
        match self.fs.mkdir(path, attributes).await {
            Err(error) if error.refusal() != Some(Refusal::Exists) => Err(client_status(error)),
            _ => Ok(()),
        }
    }

    /// Reports whether anything is at `path`.
    async fn exists(&self, path: &str) -> Result<bool, Status> {
        Ok(unless_missing(self.fs.stat(path).await)?.is_some())
    }

    fn volume_path(&self, directory: &str) -> String {
        format!("{}/{directory}", self.root)
    }

    fn record_path(&self, directory: &str) -> String {
        format!("{}/{RECORDS}/{directory}.json", self.root)
    }
}

/// Converts `result`, in which a missing file or directory becomes `None`.
fn unless_missing<T>(result: Result<T, ClientError>) -> Result<Option<T>, Status> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(client_status(error)),
    }
}

/// Returns `status` with another code if it is `NOT_FOUND`, which callers would take to mean the volume.
pub(crate) fn missing_source_as(code: Code, status: Status) -> Status {
    match status.code() {
        Code::NotFound => Status::new(code, status.message()),
        _ => status,
    }
}

/// Directory of the records in a source. No volume's name begins with a dot.
const RECORDS: &str = ".volumes";

/// Most bytes that are read of a record.
const LONGEST_RECORD: u32 = 64 << 10;

/// Files that are removed at a time.
const REMOVALS_AT_ONCE: usize = 64;

/// Time that a store or cluster has to answer the first request.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
