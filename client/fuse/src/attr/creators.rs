//! The users who have written files in stores that keep no owners.
//!
//! The kernel lets only a file's owner call `chmod` and `utimens`, as `cp -p` and `shutil.copy` do.
//! So on a mount that root shares with others, a file belongs to the user who made or replaced it.

use std::sync::{Arc, OnceLock};

use fuser::FileAttr;
use hashlink::LruCache;
use millpond_client::Attr;
use parking_lot::Mutex;

use crate::options::MountOptions;

/// Most files whose creators are kept. The one that was unused longest belongs to root again.
const CAPACITY: usize = 30_000;

/// The creator of each inode. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct Creators {
    is_enabled: bool,
    /// Made for the first entry, so that look-ups on other mounts cost nothing.
    users: Arc<OnceLock<Mutex<LruCache<u64, u32>>>>,
}

impl Creators {
    pub(crate) fn new(options: &MountOptions) -> Self {
        Self {
            is_enabled: options.allow_other && options.uid == 0,
            users: Arc::default(),
        }
    }

    /// Records that `user` has made or replaced `ino`, unless `stored` has an owner.
    pub(crate) fn note(&self, ino: u64, stored: &Attr, user: impl FnOnce() -> Option<u32>) {
        if !self.is_enabled {
            return;
        }
        let user = match stored.uid {
            Some(_) => Some(0),
            None => user(),
        };
        match (user, self.users.get()) {
            (Some(0), Some(users)) => _ = users.lock().remove(&ino),
            (Some(0) | None, _) => {}
            (Some(user), _) => {
                let empty = || Mutex::new(LruCache::new(CAPACITY));
                self.users.get_or_init(empty).lock().insert(ino, user);
            }
        }
    }

    /// Puts the creator into `shown`, in place of root.
    pub(crate) fn apply(&self, shown: &mut FileAttr) {
        if shown.uid == 0
            && let Some(users) = self.users.get()
            && let Some(user) = users.lock().get(&shown.ino.0)
        {
            shown.uid = *user;
        }
    }
}
