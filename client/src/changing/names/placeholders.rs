//! The empty objects that this client has just stored for `O_EXCL` or `mknod`.
//!
//! Such a file is stored again when it is closed. That upload keeps the attributes and headers of
//! the first, and would have to ask the store for them.

use std::collections::VecDeque;
use std::time::Duration;

use millpond_ufs::{Attributes, Metadata};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time for which an object is remembered.
// New headers can leave an ETag as it is, so no condition shows that another tool has set some.
const REMEMBERED_FOR: Duration = Duration::from_secs(1);

/// Most objects that are remembered.
const MAX_PLACEHOLDERS: usize = 64;

/// The latest of these objects, the newest first.
#[derive(Debug, Default)]
pub(crate) struct Placeholders(Mutex<VecDeque<Placeholder>>);

#[derive(Debug)]
struct Placeholder {
    path: String,
    metadata: Metadata,
    attributes: Attributes,
    at: Instant,
}

impl Placeholders {
    /// Remembers that `path` was stored with `attributes`, which has given it `metadata`.
    pub(super) fn insert(&self, path: &str, metadata: Metadata, attributes: Attributes) {
        let mut all = self.0.lock();
        all.truncate(MAX_PLACEHOLDERS - 1);
        all.push_front(Placeholder {
            path: path.to_owned(),
            metadata,
            attributes,
            at: Instant::now(),
        });
    }

    /// Returns the attributes of `path`, if the caller has `seen` it as it was stored. Each change of
    /// attributes gives it another time of change.
    pub(crate) fn attributes(&self, path: &str, seen: &Metadata) -> Option<Attributes> {
        let all = self.0.lock();
        let made = all.iter().find(|made| made.path == path)?;
        let is_current = made.metadata == *seen && made.at.elapsed() < REMEMBERED_FOR;
        is_current.then(|| made.attributes.clone())
    }
}
