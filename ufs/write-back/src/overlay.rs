//! The store of a write-back mount, with the pending records of its log laid over it.
//!
//! Every call first reads the log and **then** asks the store. In the other order, a record that is
//! shipped in between would be found in neither.
//!
//! | module | holds |
//! |---|---|
//! | `calls` | the calls of [`Ufs`] |
//! | `lookup` | look-ups and listings |
//! | `logged` | what the log adds to the store's answer about one path |
//! | `outage` | answers while the store is down |
//! | `reading` | the bytes of a file, before and after it is shipped |
//! | `changes` | commits, and changes of one name |
//! | `refused` | saves beside a file that the store refuses |
//! | `marking` | the proof that this host has the shared directory |
//! | `direct` | changes in the store itself, and their notes in the log |
//! | `rename` | renames and copies |
//! | `upload` | files on their way to the nodes |
//! | `properties` | attributes, headers and tags |

mod calls;
mod changes;
mod direct;
mod logged;
mod lookup;
mod marking;
mod outage;
mod properties;
mod reading;
mod refused;
mod rename;
mod upload;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use millpond_proto::Mount;
use millpond_ufs::Ufs;
use millpond_write_log::Layout;

pub(crate) use self::logged::awaits_marker;
use self::marking::Marks;
use self::outage::StoreWatch;
use crate::{Cluster, LogCopy};

/// The [`Ufs`] of a write-back mount. Clones share everything.
#[derive(Debug, Clone)]
pub(crate) struct WriteBackUfs {
    store: Arc<dyn Ufs>,
    cluster: Arc<Cluster>,
    log: Arc<LogCopy>,
    layout: Layout,
    watch: Arc<StoreWatch>,
    marks: Arc<tokio::sync::Mutex<Marks>>,
    /// True if the last read has found the store without its mark.
    was_bare: Arc<AtomicBool>,
}

impl Cluster {
    /// Lays the log of `mount` over its `store`. Returns `None` for a mount without write-back.
    pub fn lay_over(self: &Arc<Self>, mount: &Mount, store: &Arc<dyn Ufs>) -> Option<Arc<dyn Ufs>> {
        let layout = Layout::from_options(&mount.options).ok()??;
        Some(Arc::new(WriteBackUfs {
            store: Arc::clone(store),
            cluster: Arc::clone(self),
            log: self.log(mount.id),
            layout,
            watch: Arc::default(),
            marks: Arc::default(),
            was_bare: Arc::default(),
        }))
    }
}

/// Returns the directory and the name of `path`.
pub(crate) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Returns the part of `path` below the directory `dir`, if it lies there.
pub(crate) fn below<'a>(dir: &str, path: &'a str) -> Option<&'a str> {
    if dir.is_empty() {
        Some(path)
    } else {
        path.strip_prefix(dir)?.strip_prefix('/')
    }
}
