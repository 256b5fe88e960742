//! The access keys that `millpond token create --role s3` makes, as a gateway follows them.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use millpond_client::FileSystem;
use millpond_net::control::{AccessKeyList, ClusterAccessKey};
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

/// Interval at which the coordinators are asked. A revoked key works for this long.
const INTERVAL: Duration = Duration::from_secs(2);

/// Shortest time between two questions, however many requests have unknown keys.
const PAUSE: Duration = Duration::from_millis(50);

/// Most access keys that are remembered as not being of the cluster.
const MAX_FOREIGN: usize = 1024;

/// Most bytes of an access key, as in AWS.
const MAX_ID_LEN: usize = 128;

/// Name of the file in the state directory with which a gateway starts while no coordinator answers.
const FILE: &str = "access-keys.json";

/// The keys of the cluster, as the coordinators last named them.
#[derive(Debug)]
pub(crate) struct ClusterKeys {
    fs: FileSystem,
    list: ArcSwap<AccessKeyList>,
    /// Access keys that were shown while the cluster had none.
    foreign: RwLock<HashSet<String>>,
    /// Asks for a question to the coordinators before the next interval.
    wanted: Notify,
    /// The time at which the last question was asked that the coordinators have answered.
    answered: watch::Sender<Option<Instant>>,
}

impl ClusterKeys {
    /// Gets the keys from the coordinators, or else from the state directory.
    pub(crate) async fn load(fs: FileSystem) -> Self {
        let path = file_of(&fs);
        let saved = match fs.config().coordinators.is_empty() {
            true => Some(AccessKeyList::default()),
            false => spawn_blocking(move || AccessKeyList::load(&path).ok())
                .await
                .ok()
                .flatten(),
        };
        let locked = || AccessKeyList {
            is_required: true,
            ..AccessKeyList::default()
        };
        let list = ArcSwap::from_pointee(saved.unwrap_or_else(locked));
        let keys = Self {
            fs,
            list,
            foreign: RwLock::default(),
            wanted: Notify::new(),
            answered: watch::Sender::new(None),
        };
        if keys.refresh().await {
            keys.save().await;
        }
        keys
    }

    /// Reports whether the cluster has ever had a key.
    pub(crate) fn are_required(&self) -> bool {
        self.list.load().is_required
    }

    /// Returns what `read` takes from the key `id`, if that is known and has not expired.
    pub(crate) fn with_key<T>(
        &self,
        id: &str,
        read: impl FnOnce(&ClusterAccessKey) -> T,
    ) -> Option<T> {
        let list = self.list.load();
        list.keys
            .get(id)
            .filter(|key| SystemTime::now() < key.expires)
            .map(read)
    }

    /// Waits until `is_known` holds, or all keys are known that were created before this call. So a new key works at once.
    /// Returns false if the coordinators have not answered.
    pub(crate) async fn wait_until(&self, is_known: impl Fn() -> bool) -> bool {
        if self.fs.config().coordinators.is_empty() {
            return true;
        }
        let limit = self.fs.view().cluster.timeouts().new_access_key();
        let since = Some(Instant::now());
        let mut answered = self.answered.subscribe();
        self.wanted.notify_one();
        let settled = answered.wait_for(|asked| *asked >= since || is_known());
        timeout(limit, settled).await.is_ok()
    }

    /// Finds out whether `id` is the first key of a cluster that seems to have none. Asks once for each id.
    /// Returns false if it `needs_answer` and has got none.
    pub(crate) async fn check_first(&self, id: &str, needs_answer: bool) -> bool {
        if id.len() > MAX_ID_LEN || self.foreign.read().contains(id) {
            return true;
        }
        if !self.wait_until(|| self.are_required()).await && needs_answer {
            return false;
        }
        let mut foreign = self.foreign.write();
        if foreign.len() == MAX_FOREIGN {
            foreign.clear();
        }
        foreign.insert(id.to_owned());
        true
    }

    /// Follows changes of the keys. Never returns.
    pub(crate) async fn follow(&self) {
        let changed = Notify::new();
        let asking = async {
            loop {
                let _ = timeout(INTERVAL, self.wanted.notified()).await;
                if self.refresh().await {
                    changed.notify_one();
                }
                sleep(PAUSE).await;
            }
        };
        // Side by side, so that no request waits for the disk.
        let saving = async {
            loop {
                changed.notified().await;
                self.save().await;
            }
        };
        tokio::select! {
            () = asking => {}
            () = saving => {}
        }
    }

    /// Asks the coordinators for the keys, and reports whether they have changed. Without an
    /// answer, the known ones stay.
    async fn refresh(&self) -> bool {
        let asked = Instant::now();
        let has_changed = match self.fs.access_keys().await {
            Ok(list) if list == **self.list.load() => false,
            Ok(list) => {
                tracing::info!(count = list.keys.len(), "the cluster's access keys changed");
                self.list.store(Arc::new(list));
                true
            }
            Err(error) => {
                tracing::debug!(%error, "the access keys stay as they are");
                return false;
            }
        };
        self.answered.send_replace(Some(asked));
        has_changed
    }

    async fn save(&self) {
        let list = self.list.load_full();
        let path = file_of(&self.fs);
        if let Ok(Err(error)) = spawn_blocking(move || list.save(&path)).await {
            tracing::warn!(%error, "the access keys cannot be saved for a start without coordinators");
        }
    }
}

fn file_of(fs: &FileSystem) -> PathBuf {
    fs.config().state_dir.join(FILE)
}
