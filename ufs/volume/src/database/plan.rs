//! Changes in one round trip: they are planned from cached rows, which their commit checks.
//!
//! So an outdated row costs a second attempt, and never a wrong result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use hashlink::LruCache;
use parking_lot::Mutex;

use crate::inodes::Inode;

/// Most inodes in the cache, and most names. Together they take about 3 MB.
const CACHED_ROWS: usize = 8192;

/// A directory, a name in it, and the inode that has that name.
pub(crate) type Name = (u64, String, Option<u64>);

/// The assumptions of a change, and the rows that it writes.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The inodes to lock, each with the revision that it must have. One without only has to have
    /// a name. They are locked in order, so that changes do not deadlock.
    pub(crate) locked: BTreeMap<u64, Option<u64>>,
    pub(crate) new_inodes: Vec<u64>,
    pub(crate) assumed_names: BTreeSet<Name>,
    pub(crate) written_names: Vec<Name>,
    /// True if no other change may run beside it.
    pub(crate) is_exclusive: bool,
}

/// The rows that this process last saw.
pub(crate) struct RowCache {
    /// Each with the time at which the server was asked.
    inodes: Mutex<LruCache<u64, (Inode, Instant)>>,
    names: Mutex<LruCache<(u64, String), u64>>,
    /// Numbers for new inodes, which the server has given to this process.
    pub(crate) free_numbers: Mutex<Range<u64>>,
}

impl RowCache {
    pub(super) fn new() -> Self {
        Self {
            inodes: LruCache::new(CACHED_ROWS).into(),
            names: LruCache::new(CACHED_ROWS).into(),
            free_numbers: Mutex::default(),
        }
    }

    pub(crate) fn inode(&self, number: u64) -> Option<(Inode, Instant)> {
        self.inodes.lock().get(&number).cloned()
    }

    pub(crate) fn child(&self, parent: u64, name: &str) -> Option<u64> {
        self.names.lock().get(&(parent, name.to_owned())).copied()
    }

    /// Keeps `inode`, unless a later revision has overtaken it.
    pub(crate) fn put_inode(&self, inode: &Inode, asked: Instant) {
        let mut inodes = self.inodes.lock();
        let known = inodes.get(&inode.number);
        if known.is_none_or(|(known, at)| (known.revision, *at) < (inode.revision, asked)) {
            inodes.insert(inode.number, (inode.clone(), asked));
        }
    }

    pub(crate) fn put_name(&self, (parent, name, inode): Name) {
        match inode {
            Some(inode) => self.names.lock().insert((parent, name), inode),
            None => self.names.lock().remove(&(parent, name)),
        };
    }

    pub(super) fn clear(&self) {
        self.inodes.lock().clear();
        self.names.lock().clear();
        *self.free_numbers.lock() = Range::default();
    }
}

millpond_proto::debug_fields!(RowCache {});
