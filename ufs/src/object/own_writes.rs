//! The attributes of the objects that this process has just written.
//!
//! A file that is made with `O_EXCL` is stored empty, and again when it is closed. The second upload
//! sends attributes and headers again, and would have to ask for those that the first has sent.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{ExtraHeaders, ObjectMeta, ObjectTree, posix};
use crate::metadata::Metadata;
use crate::write::Attributes;

/// Time for which the attributes are remembered.
// New attributes can leave an ETag as it is, so no condition shows that another program has set some.
const REMEMBERED_FOR: Duration = Duration::from_secs(1);

/// Most writes that are remembered.
const MAX_WRITES: usize = 64;

/// The latest writes, the newest first.
#[derive(Default)]
pub(super) struct OwnWrites(Mutex<VecDeque<OwnWrite>>);

struct OwnWrite {
    key: String,
    metadata: Metadata,
    attributes: Attributes,
    at: Instant,
}

impl ObjectTree {
    /// Remembers that `object` was written with the headers `extra`, and returns its metadata.
    /// `is_placeholder` says that it is new and empty, with no headers of its writer's choice.
    pub(super) fn note_written(
        &self,
        object: ObjectMeta,
        extra: &ExtraHeaders,
        is_placeholder: bool,
    ) -> Metadata {
        if !self.attributes.are_written() {
            return self.metadata_of(object, extra);
        }
        let key = object.key.clone();
        let metadata = self.metadata_of(object, extra);
        let write = OwnWrite {
            key,
            metadata: metadata.clone(),
            attributes: Attributes {
                // With these, the next upload does not ask for headers to keep.
                headers: is_placeholder.then(Box::default),
                ..posix::attributes(&metadata, extra)
            },
            at: Instant::now(),
        };
        let mut writes = self.own_writes.0.lock();
        writes.truncate(MAX_WRITES - 1);
        writes.push_front(write);
        metadata
    }

    /// Returns the attributes of the object at `key`, if the caller has `seen` it as this process has
    /// just written it. Each change of attributes gives it another time of change.
    pub(super) fn written_attributes(&self, key: &str, seen: &Metadata) -> Option<Attributes> {
        let writes = self.own_writes.0.lock();
        let write = writes.iter().find(|write| write.key == key)?;
        let is_current = write.metadata == *seen && write.at.elapsed() < REMEMBERED_FOR;
        is_current.then(|| write.attributes.clone())
    }
}
