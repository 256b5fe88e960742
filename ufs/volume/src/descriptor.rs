//! `volume.json`: the object that marks a prefix as a volume, and names its database.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use millpond_proto::{ErrorKind, FileVersion};
use millpond_ufs::options::VOLUME_OPTIONS;
use millpond_ufs::{Scheme, Ufs, UfsUri, read_to_bytes};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::StoreOptions;
use crate::failure::{Failure, Result};

/// The newest format of tables and objects that this release knows.
pub(crate) const FORMAT: u64 = 1;

pub(crate) const DESCRIPTOR: &str = "volume.json";

/// An encrypted object with the volume's id. It shows wrong keys before anything is written.
pub(crate) const KEY_CHECK: &str = "key-check";

/// Store options that all blocks of a volume share, with their defaults.
const FIXED_OPTIONS: [(&str, &str); 3] = [
    ("compression", "none"),
    ("encrypt_names", "false"),
    ("bind_to", "name"),
];

/// Most bytes of a descriptor that are read.
const MAX_LEN: u64 = 64 << 10;

/// The content of `volume.json`. It is never encrypted, and has no secrets.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) format: u64,
    /// Random. Only the database with the same id may change the blocks.
    pub(crate) id: String,
    /// A URL, or a path: absolute, or relative to the local directory that has the descriptor.
    pub(crate) database: String,
    pub(crate) encrypted: bool,
    /// The [`FIXED_OPTIONS`] with which the volume was formatted.
    pub(crate) options: StoreOptions,
    /// The version of the object from which this was read.
    #[serde(skip)]
    version: Option<FileVersion>,
}

impl Descriptor {
    pub(crate) fn new(id: String, database: String, options: &StoreOptions) -> Self {
        let mut fixed = options.clone();
        fixed.retain(|key, _| is_fixed(key));
        Self {
            format: FORMAT,
            id,
            database,
            encrypted: has_keys(options),
            options: fixed,
            version: None,
        }
    }

    pub(crate) async fn read(store: &dyn Ufs) -> Result<Self> {
        let (text, version) = match read_short(store, DESCRIPTOR).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let cause = "there is no volume.json; `millpond format` makes a new volume";
                return Err(Failure::new(ErrorKind::NotFound, cause));
            }
            text => text?,
        };
        let damaged = |error| {
            let cause = format!("volume.json is damaged ({error}); restore it from a copy");
            Failure::new(ErrorKind::Corrupt, cause)
        };
        // A newer format may have other fields, so its number is looked at first.
        let value: serde_json::Value = serde_json::from_slice(&text).map_err(damaged)?;
        check_format(value["format"].as_u64().unwrap_or_default())?;
        Ok(Self {
            version: Some(version),
            ..serde_json::from_value(value).map_err(damaged)?
        })
    }

    pub(crate) fn text(&self) -> Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }

    /// Adds the options of the volume to the `given` ones, which must not contradict them.
    pub(crate) fn block_options(&self, given: &StoreOptions) -> Result<StoreOptions> {
        if self.encrypted != has_keys(given) {
            return Err(Failure::invalid(match self.encrypted {
                true => "it is encrypted; name its keyset with the option encryption",
                false => "it was formatted without encryption; remove that option",
            }));
        }
        for (key, default) in FIXED_OPTIONS {
            let fixed = self.options.get(key).map_or(default, String::as_str);
            if given.get(key).is_some_and(|value| value != fixed) {
                let cause = format!("it was formatted with {key}={fixed}; remove the option {key}");
                return Err(Failure::invalid(cause));
            }
        }
        Ok(store_options(given)
            .into_iter()
            .chain(self.options.clone())
            .collect())
    }
}

/// Notices a restore that could not tell the old database, because it did not reach it.
#[derive(Debug)]
pub(crate) struct DescriptorWatch {
    store: Arc<dyn Ufs>,
    id: String,
    version: Mutex<Option<FileVersion>>,
    is_replaced: AtomicBool,
}

impl DescriptorWatch {
    pub(crate) fn new(store: &Arc<dyn Ufs>, opened: &Descriptor) -> Self {
        Self {
            store: Arc::clone(store),
            id: opened.id.clone(),
            version: Mutex::new(opened.version.clone()),
            is_replaced: AtomicBool::new(false),
        }
    }

    /// Asks the store. If that fails, its last answer stays valid.
    pub(crate) async fn refresh(&self) {
        let found = self.store.stat(DESCRIPTOR).await;
        let is_changed = found.is_ok_and(|found| found.version != *self.version.lock());
        if is_changed && let Ok(present) = Descriptor::read(&*self.store).await {
            self.is_replaced.store(present.id != self.id, Relaxed);
            *self.version.lock() = present.version;
        }
    }

    /// Fails if the store has named another database at the last refresh.
    pub(crate) fn check(&self) -> Result<()> {
        match self.is_replaced.load(Relaxed) {
            true => Err(Failure::replaced()),
            false => Ok(()),
        }
    }
}

/// Refuses the format of a later release.
pub(crate) fn check_format(format: u64) -> Result<()> {
    if format <= FORMAT {
        return Ok(());
    }
    let cause =
        format!("it has format {format}, and this release knows {FORMAT}; upgrade Millpond");
    Err(Failure::new(ErrorKind::Unsupported, cause))
}

pub(crate) fn new_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Returns `options` without those of the database.
pub(crate) fn store_options(options: &StoreOptions) -> StoreOptions {
    let mut options = options.clone();
    options.retain(|key, _| VOLUME_OPTIONS.iter().all(|spec| spec.key != key));
    options
}

/// Returns the options of the store without encryption and compression.
pub(crate) fn plain_options(options: &StoreOptions) -> StoreOptions {
    let mut plain = store_options(options);
    plain.retain(|key, _| key != "encryption" && !is_fixed(key));
    plain
}

/// Returns the path of the store at `uri`, if that is a local directory.
pub(crate) fn local_directory(uri: &str) -> Option<PathBuf> {
    let uri = UfsUri::parse(uri).ok()?;
    (uri.scheme() == Scheme::File).then(|| Path::new(uri.root()).to_owned())
}

/// Reads the descriptor or the key check.
pub(crate) async fn read_short(store: &dyn Ufs, key: &str) -> Result<(Bytes, FileVersion)> {
    let found = store.stat(key).await?;
    let version = found.version.ok_or_else(Failure::not_found)?;
    let bytes = read_to_bytes(store, key, &version, 0..found.size.min(MAX_LEN)).await?;
    Ok((bytes, version))
}

fn is_fixed(key: &str) -> bool {
    FIXED_OPTIONS.iter().any(|(fixed, _)| *fixed == key)
}

fn has_keys(options: &StoreOptions) -> bool {
    options
        .get("encryption")
        .is_some_and(|keyset| keyset != "none")
}
