//! The open UFS of each mount. It is opened when it is first needed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use millpond_stack::{ClusterFiles, Role};
use millpond_write_back::{WriteBackNode, log_of};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tracing::{info, warn};

use millpond_proto::{MetadataOptions, Mount, MountId, MountTable, compiled_once};
use millpond_ufs::{StoreAccounts, Ufs, UfsContext, UfsError};

/// URI and options of a UFS. Mounts that have both in common share one. If the options of a mount change, it gets
/// another UFS. A mount with write-back, of the model hub or of a snapshot always has its own.
type UfsKey = (String, BTreeMap<String, String>, Option<MountId>);

/// An entry of the table. The UFS may not be open yet.
#[derive(Debug, Default)]
struct UfsSlot {
    ufs: OnceCell<Arc<dyn Ufs>>,
    /// The failure that was logged last. Each request tries again, but the log needs a failure only once.
    logged: Mutex<Option<String>>,
}

/// One UFS for each combination of URI and options in the mount table.
#[derive(Debug)]
pub struct UfsTable {
    context: UfsContext,
    /// The counters of each mount's store.
    pub accounts: StoreAccounts,
    /// The node's part in write-back. Without it, the stores of such mounts cannot be opened.
    pub write_back: Option<Arc<WriteBackNode>>,
    /// The way to the trees of the model hub, and the rows of snapshots, that the cluster has cached.
    pub(crate) files: Option<ClusterFiles>,
    opened: Mutex<HashMap<UfsKey, Arc<UfsSlot>>>,
}

impl UfsTable {
    /// Creates an empty table.
    pub fn new(context: UfsContext) -> Self {
        Self {
            context,
            accounts: StoreAccounts::default(),
            write_back: None,
            files: None,
            opened: Mutex::default(),
        }
    }

    /// Returns the UFS of `mount`, and opens it if necessary. Simultaneous callers open it once. After a failure the
    /// next call tries again.
    ///
    /// # Errors
    /// As [`millpond_stack::open()`].
    #[compiled_once]
    pub async fn get(&self, mount: &Mount) -> Result<Arc<dyn Ufs>, UfsError> {
        let key = key_of(mount);
        let (uri, options, _) = key.clone();
        // The table is locked only for this look-up. Opening a UFS may take long.
        let slot = Arc::clone(self.opened.lock().entry(key).or_default());
        let open = async || {
            let role = Role::Serve {
                mount: self.write_back.as_ref().map(|node| (mount, node.cluster())),
                is_read_only: false,
            };
            let ufs = millpond_stack::open(
                &uri,
                &options,
                self.context_of(mount.id),
                role,
                self.files.as_ref(),
            );
            ufs.await
                .inspect(|ufs| info!(mount = %mount.path, ufs = ufs.uri(), "opened the UFS"))
                .inspect_err(|error| {
                    self.accounts.of(mount.id).count_result(Err(error));
                    let text = Some(error.to_string());
                    if std::mem::replace(&mut *slot.logged.lock(), text.clone()) != text {
                        warn!(mount = %mount.path, %error, "cannot open the UFS");
                    }
                })
        };
        slot.ufs.get_or_try_init(open).await.map(Arc::clone)
    }

    /// Returns the context whose calls count as those of `mount`.
    pub(crate) fn context_of(&self, mount: MountId) -> UfsContext {
        self.context.counted_in(self.accounts.of(mount))
    }

    /// Removes each UFS that no mount in `mounts` uses. Running reads keep theirs open.
    pub fn retain(&self, mounts: &MountTable) {
        let wanted: HashSet<UfsKey> = mounts.iter().map(key_of).collect();
        self.opened.lock().retain(|key, _| wanted.contains(key));
    }

    /// Returns the number of entries.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.opened.lock().len()
    }
}

/// Reports whether `mount` is of the model hub.
pub(crate) fn is_hub(mount: &Mount) -> bool {
    millpond_proto::StoreKind::of(&mount.ufs) == millpond_proto::StoreKind::Hub
}

/// Reports whether `mount` is of a snapshot, whose files never change.
pub(crate) fn is_snapshot(mount: &Mount) -> bool {
    millpond_proto::store_kind::is_snapshot(&mount.ufs)
}

/// Returns the key of a mount's UFS in the table. Options that concern only the caching of metadata are not part of it.
fn key_of(mount: &Mount) -> UfsKey {
    (
        mount.ufs.clone(),
        MetadataOptions::store_options(&mount.ufs, &mount.options),
        log_of(mount).or_else(|| (is_hub(mount) || is_snapshot(mount)).then_some(mount.id)),
    )
}

#[cfg(test)]
mod tests {
    use millpond_proto::{MountId, MountPath};

    use super::*;

    fn mount(id: u64, path: &str, ufs: &str) -> Mount {
        Mount {
            id: MountId(id),
            path: MountPath::parse(path).unwrap(),
            ufs: ufs.to_owned(),
            options: BTreeMap::new(),
        }
    }

    #[tokio::test]
    async fn mounts_of_one_store_share_it_until_the_last_is_removed() {
        let table = UfsTable::new(UfsContext::detached());
        let (a, b) = (mount(1, "/a", "memory:///x"), mount(2, "/b", "memory:///x"));
        let first = table.get(&a).await.unwrap();
        assert!(Arc::ptr_eq(&first, &table.get(&b).await.unwrap()));
        assert_eq!(table.len(), 1);

        let mut mounts = MountTable::default();
        mounts.add(b).unwrap();
        table.retain(&mounts);
        assert_eq!(table.len(), 1);
        table.retain(&MountTable::default());
        assert_eq!(table.len(), 0);
    }

    #[tokio::test]
    async fn a_store_that_failed_to_open_is_tried_again() {
        let table = UfsTable::new(UfsContext::detached());
        let wrong = mount(1, "/a", "nonsense://x");
        assert!(table.get(&wrong).await.is_err());
        assert!(table.get(&wrong).await.is_err());
    }
}
