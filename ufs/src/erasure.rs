//! An object store on the disks of one host, `ec://NAME`, that survives the loss of some of them.
//!
//! Each object is coded into one *shard* for each disk. The number of a disk's shard is its *place*.
//! All state is on the disks, so any number of processes may use a store at once.
//!
//! A change has two steps. Its shards are *staged* and synced on a write quorum. Then, under the
//! key's lock, each is *committed*: renamed over the old shard. So one committed shard proves that
//! the version can be decoded, and whoever finds it finishes the commit. After an acknowledged
//! change, too few old shards are left to decode.
//!
//! | modules | hold |
//! |---|---|
//! | `code`, `shard`, `tree`, `label` | the stored format |
//! | `disk`, `threads`, `quorum` | calls on disks that may fail or hang |
//! | `settings`, `members`, `format`, `status` | the disks of a store, and their states |
//! | `survey`, `read`, `walk`, `listing` | the current version of keys, and its bytes |
//! | `lock`, `staged`, `change`, `upload`, `joining` | changes |
//! | `heal`, `sweep`, `pass`, `background` | repairs |
//! | `backend`, `fault` | the interface of all object stores |

mod backend;
mod background;
mod change;
pub mod code;
mod disk;
mod fault;
mod format;
#[cfg(fuzzing)]
pub mod fuzzing;
mod heal;
mod joining;
mod label;
mod listing;
mod lock;
mod members;
mod pass;
mod quorum;
mod read;
mod settings;
mod shard;
mod staged;
mod status;
mod survey;
mod sweep;
mod threads;
mod tree;
mod upload;
mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hashlink::LruCache;
use parking_lot::{Mutex, RwLock};

pub(crate) use backend::ErasureBackend;
pub use pass::{CheckMode, Finding, Observer, Progress};
pub(crate) use status::ErasureMetrics;
pub use status::{DiskState, DiskStatus, StoreStatus};

use self::code::{Geometry, Recovery};
use self::fault::Fault;
use self::members::Members;
use self::quorum::Quorum;
use self::settings::Settings;
use self::shard::Record;
use crate::context::UfsContext;
use crate::error::{UfsError, UfsOp};
use crate::object::ExtraHeaders;
use crate::write::Condition;

/// Most sets of places whose [`Recovery`] is kept.
const MAX_RECOVERIES: usize = 256;

/// Most directories for which the name of an existing entry is kept.
const MAX_LIVE_NAMES: usize = 10_000;

/// A store, for its administration. [`open()`](crate::open()) gives access to its files.
pub struct ErasureStore {
    settings: Settings,
    geometry: Geometry,
    members: RwLock<Arc<Members>>,
    /// Callers in this process queue here for the locks of keys, and so need not poll the disks.
    turns: Vec<tokio::sync::Mutex<()>>,
    recoveries: Mutex<LruCache<Vec<usize>, Arc<Recovery>>>,
    names: walk::NameCache,
    /// For directories that are mostly tombstones, the name of an entry that was last found to exist.
    live_names: Mutex<LruCache<String, String>>,
    /// Keys in which reads have met a bad shard.
    suspects: Mutex<BTreeSet<String>>,
    metrics: ErasureMetrics,
}

impl ErasureStore {
    /// Opens the store `ec://NAME`, however few of its disks are left. Starts no background work.
    ///
    /// # Errors
    /// `Invalid` for a wrong URI or option, and if no disk belongs to such a store.
    pub async fn open(
        uri: &str,
        options: &BTreeMap<String, String>,
        context: &UfsContext,
    ) -> Result<Arc<Self>, UfsError> {
        Self::with_settings(Settings::parse(uri, options, context)?, context).await
    }

    /// Replaces the object at `key`, which need not be a valid path, by `data`.
    ///
    /// # Errors
    /// The errors of [`Ufs::put`](crate::Ufs::put).
    pub async fn put(&self, key: &str, data: Bytes) -> Result<(), UfsError> {
        let written = self
            .write(
                Record::new(key, &ExtraHeaders::default()),
                data,
                &Condition::Any,
            )
            .await;
        written
            .map(drop)
            .map_err(|fault| self.error(UfsOp::Put, key, fault))
    }

    /// Deletes the object at `key`. A missing object is no error.
    ///
    /// # Errors
    /// The errors of [`Ufs::put`](crate::Ufs::put).
    pub async fn delete(&self, key: &str) -> Result<(), UfsError> {
        self.remove(key, &Condition::Any)
            .await
            .map_err(|fault| self.error(UfsOp::Remove, key, fault))
    }

    /// Makes the disks this user's default for the store's name. Returns a warning, if any.
    pub fn remember_disks(&self, context: &UfsContext) -> Option<String> {
        self.settings.remember_disks(context)
    }

    async fn with_settings(
        settings: Settings,
        context: &UfsContext,
    ) -> Result<Arc<Self>, UfsError> {
        let members = Members::discover(&settings.name, &settings.drives, settings.timeout).await;
        let members =
            members.map_err(|fault| fault.at(UfsOp::Open, format!("ec://{}", settings.name)))?;
        Ok(Arc::new(Self {
            settings,
            geometry: members.label.geometry(),
            members: RwLock::new(Arc::new(members)),
            turns: (0..lock::KEY_LOCKS)
                .map(|_| tokio::sync::Mutex::default())
                .collect(),
            recoveries: Mutex::new(LruCache::new(MAX_RECOVERIES)),
            names: walk::new_name_cache(),
            live_names: Mutex::new(LruCache::new(MAX_LIVE_NAMES)),
            suspects: Mutex::default(),
            metrics: context.metrics.erasure.clone(),
        }))
    }

    fn members(&self) -> Arc<Members> {
        Arc::clone(&self.members.read())
    }

    /// Examines the drives again. Later calls use the disks that have come, and not those that left.
    async fn refresh(&self) -> Arc<Members> {
        let quorum = self.reading(self.geometry.data);
        let members = Arc::new(
            self.members()
                .refreshed(&self.settings.drives, quorum)
                .await,
        );
        *self.members.write() = Arc::clone(&members);
        members
    }

    /// Runs `call` with the known disks. If they are too few, or its result `is_doubtful`, it runs
    /// again with those that have returned or were rebuilt since.
    async fn with_members<T, F: Future<Output = Result<T, Fault>>>(
        &self,
        call: impl Fn(Arc<Members>) -> F,
        is_doubtful: impl Fn(&T) -> bool,
    ) -> Result<T, Fault> {
        let known = self.members();
        let result = call(Arc::clone(&known)).await;
        let wants_more = match &result {
            Ok(value) => is_doubtful(value),
            Err(fault) => matches!(fault, Fault::TooFewDisks { .. }),
        };
        // Probing a drive that hangs would use up the time of the call.
        let hangs = || self.settings.drives.iter().any(|it| it.threads.hangs());
        if !wants_more || known.count_whole() == self.geometry.disks() || hangs() {
            return result;
        }
        let now = Box::pin(self.refresh()).await;
        match now.has_more_than(&known) {
            true => call(now).await,
            false => result,
        }
    }

    /// Fails if too few disks are known to answer for anything to be read.
    fn check_readable(&self) -> Result<(), Fault> {
        let (members, need) = (self.members(), self.geometry.data);
        let have = members
            .disks
            .iter()
            .filter(|disk| !disk.drive.threads.hangs())
            .count();
        if have >= need {
            return Ok(());
        }
        let failed = members
            .states
            .iter()
            .filter(|disk| disk.state != DiskState::Ok);
        let failures =
            failed.map(|disk| (disk.path.clone(), io::Error::other(disk.state.to_string())));
        Err(Fault::TooFewDisks {
            have,
            need,
            failures: failures.collect(),
        })
    }

    fn reading(&self, need: usize) -> Quorum {
        Quorum::reading(need, self.settings.timeout)
    }

    fn writing(&self, need: usize) -> Quorum {
        Quorum::writing(need, self.settings.timeout)
    }

    fn uri_of(&self, key: &str) -> String {
        format!("ec://{}/{key}", self.settings.name)
    }

    fn error(&self, op: UfsOp, key: &str, fault: Fault) -> UfsError {
        fault.at(op, self.uri_of(key))
    }
}

millpond_proto::debug_fields!(ErasureStore { settings });

fn since_1970() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
