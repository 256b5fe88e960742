//! The files of one volume in the state directory.
//!
//! `volumes/KEY` is also the state directory of the volume's mount, which adds its log, certificate and staged writes.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use millpond_disk::LockableFile;
use millpond_fuse::QUOTA_FILE;
use toml::Value;
use tonic::Status;

use super::blocking;
use super::record::MountRecord;
use crate::error::io_status;
use crate::launch::{CONFIG_FILE, LOCK_FILE};
use crate::pod_identity::PodAccount;
use crate::volume::{SourceAccess, TextMap, VolumeMount};

/// The directories of a volume.
#[derive(Debug, Clone)]
pub(super) struct VolumeDir {
    pub(super) path: PathBuf,
    /// The disk cache of its mount.
    cache: PathBuf,
    /// The place where a bind mount gets its flags. It is outside of `path`, which is removed recursively.
    pub(super) bind_point: PathBuf,
}

impl VolumeDir {
    /// Returns the directories of the volume `id`, which need not exist.
    pub(super) fn new(state_dir: &Path, cache_dir: &Path, id: &str) -> Self {
        // An id is any text. The key is short, because the path of a Unix socket in the directory has to be.
        let hash = blake3::hash(id.as_bytes()).to_hex();
        let key = &hash[..20];
        Self {
            path: state_dir.join(VOLUMES).join(key),
            cache: cache_dir.join(key),
            bind_point: state_dir.join("binds").join(key),
        }
    }

    /// Reads the record. `None` if there is none, or it is damaged: the volume can then still be mounted and unmounted.
    pub(super) fn load(&self) -> Result<Option<MountRecord>, Status> {
        let path = self.path.join(RECORD_FILE);
        match fs::read(&path) {
            Ok(json) => Ok(serde_json::from_slice(&json)
                .inspect_err(|error| {
                    tracing::warn!(path = %path.display(), %error, "ignoring a damaged record");
                })
                .ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_status("read", &path, error)),
        }
    }

    /// Writes the record. Creates the directory if it is missing.
    pub(super) async fn save(&self, record: &MountRecord) -> Result<(), Status> {
        let json = serde_json::to_string_pretty(record);
        let json = json.map_err(|error| io_status("describe", &self.path, error))?;
        self.write(RECORD_FILE, json).await
    }

    /// Writes the settings and secrets that the mount reads whenever it starts. A running mount keeps its quota.
    pub(super) async fn write_settings(&self, mount: &VolumeMount) -> Result<(), Status> {
        let text = |path: &Path| Value::from(path.to_string_lossy().as_ref());
        let mut section = mount.options.to_section();
        section.insert("state_dir".into(), text(&self.path));
        if section.contains_key("cache_size") {
            section.insert("cache_dir".into(), text(&self.cache));
        }
        let mut options = self.write_secrets(&mount.access).await?;
        if let Some(identity) = &mount.identity {
            self.write_tokens(&identity.account).await?;
            self.write(KEY_FILE, identity.env_file(&self.path)).await?;
            let file = self.path.join(KEY_FILE).to_string_lossy().into_owned();
            options.insert("credentials".to_owned(), "env".to_owned());
            options.insert("env_file".to_owned(), file);
        }
        if mount.access.token.is_some() {
            section.insert("token_file".into(), text(&self.path.join(TOKEN_FILE)));
        }
        section.insert("options".into(), options.into());
        let config = toml::Table::from_iter([("mount".to_owned(), section.into())]);
        self.write(CONFIG_FILE, config.to_string()).await?;
        match self.is_running() {
            true => Ok(()),
            false => self.set_quota(mount.capacity).await,
        }
    }

    /// Writes the secrets that a running mount reads again. Returns the remaining options of the store.
    pub(super) async fn write_secrets(&self, access: &SourceAccess) -> Result<TextMap, Status> {
        if let Some(token) = &access.token {
            self.write(TOKEN_FILE, token.clone()).await?;
        }
        let Some((options, keys)) = access.with_key_file(&self.path.join(KEY_FILE)) else {
            return Ok(access.store_options.clone());
        };
        self.write(KEY_FILE, keys).await?;
        Ok(options)
    }

    /// Writes the tokens of a pod, which its mount reads whenever it renews its credentials.
    pub(super) async fn write_tokens(&self, account: &PodAccount) -> Result<(), Status> {
        for (name, token) in account.token_files() {
            self.write(name, token.to_owned()).await?;
        }
        Ok(())
    }

    /// Returns the quota in bytes; 0 for none.
    pub(super) fn quota(&self) -> u64 {
        let text = fs::read_to_string(self.path.join(QUOTA_FILE)).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// Sets the quota. A running mount reads it before it refuses a write or tells its size.
    pub(super) async fn set_quota(&self, bytes: u64) -> Result<(), Status> {
        self.write(QUOTA_FILE, format!("{bytes}\n")).await
    }

    /// Reports whether any process of the mount lives, also one that is starting or ending.
    pub(super) fn is_running(&self) -> bool {
        File::open(self.path.join(LOCK_FILE))
            .map(LockableFile::from)
            .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// Reports whether a mount left uploads or renames that another one can finish.
    pub(super) fn has_unfinished_work(&self) -> bool {
        UNFINISHED.iter().any(|name| {
            let mut entries = entries(&self.path.join(name));
            entries.any(|path| path.extension().is_some_and(|it| it == "note"))
        })
    }

    /// Returns the directory of the files that could not be sent, if it has any.
    pub(super) fn unsent(&self) -> Option<PathBuf> {
        Some(self.path.join("staging/unsent")).filter(|dir| has_files(dir))
    }

    /// Removes the volume's files, after its mount has ended. Written data that no store has stay, with the log.
    pub(super) async fn remove(&self) -> Result<(), Status> {
        let cache = self.cache.clone();
        blocking(&self.path, move |dir| {
            let has_data = |path: &Path| UNFINISHED.iter().any(|it| path.ends_with(it)) && has_files(path);
            let keeps_data = entries(dir).any(|path| has_data(&path));
            let stays = |path: &Path| has_data(path) || (keeps_data && path.ends_with("mount.log"));
            // The record goes last, so that a repeated call gets here again.
            let record = dir.join(RECORD_FILE);
            let others = entries(dir).filter(|path| *path != record && !stays(path));
            for path in others.chain([cache, record.clone()]) {
                remove_all(&path).map_err(|error| io_status("remove", &path, error))?;
            }
            match keeps_data {
                true => tracing::error!(
                    dir = %dir.display(),
                    "the volume is unmounted, but written data that are not in its store remain here"
                ),
                false => drop(fs::remove_dir(dir)),
            }
            Ok(())
        })
        .await
    }

    /// Removes the directory if it is empty, as a driver leaves it that is killed right after it has removed the record.
    pub(super) fn remove_if_empty(&self) {
        let _ = fs::remove_dir(&self.path);
    }

    /// Gives the file `name` the `content`.
    async fn write(&self, name: &str, content: String) -> Result<(), Status> {
        let write = move |path: &Path| write_private(path, content.as_bytes());
        blocking(&self.path.join(name), write).await
    }
}

/// Returns the records in `state_dir`, as far as they can be read.
pub(super) fn all_records(state_dir: &Path) -> Vec<MountRecord> {
    let records = entries(&state_dir.join(VOLUMES)).filter_map(|dir| {
        let json = fs::read(dir.join(RECORD_FILE)).ok()?;
        serde_json::from_slice(&json).ok()
    });
    records.collect()
}

/// Gives the file `path` the `content` in one step, for this user alone. Creates the directories above it.
pub(crate) fn write_private(path: &Path, content: &[u8]) -> Result<(), Status> {
    if fs::read(path).is_ok_and(|present| present == content) {
        return Ok(());
    }
    let write = || -> io::Result<()> {
        let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        millpond_disk::make_private_dir(dir)?;
        millpond_disk::replace_private(path, |mut file| file.write_all(content))
    };
    write().map_err(|error| io_status("write", path, error))
}

/// Returns the paths in `dir`; none if it cannot be read.
fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Reports whether there is a file at any depth below `dir`.
fn has_files(dir: &Path) -> bool {
    entries(dir).any(|path| !path.is_dir() || has_files(&path))
}

/// Removes the file or directory `path`, if it exists.
fn remove_all(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Directory of all volumes in the state directory.
const VOLUMES: &str = "volumes";

const RECORD_FILE: &str = "volume.json";
const TOKEN_FILE: &str = "token";
const KEY_FILE: &str = "keys.env";

/// Directories in which a mount keeps the changes that its store does not have yet.
const UNFINISHED: [&str; 2] = ["staging", "renames"];
