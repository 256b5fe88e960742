//! Reads of short objects that are completely in memory. They cost less than opening a handle does.

use std::sync::Arc;

use bytes::Bytes;
use millpond_ufs::object_call::ObjectInfo;

use crate::attr::Attr;
use crate::cluster::namespace;
use crate::metadata::cache::PathState;
use crate::metrics::CacheOutcome;
use crate::reading::ReadService;
use crate::sources::{Origin, OriginBytes};

/// One version of an object, with everything that a response needs.
#[derive(Debug)]
pub struct CachedObject {
    /// Size, version and time.
    pub attr: Arc<Attr>,
    /// Headers and user metadata.
    pub info: Arc<ObjectInfo>,
    /// The whole content.
    pub data: Bytes,
}

impl ReadService {
    /// Returns the whole object at `path` if it has at most 1 MiB, and all of it is in memory. Never waits.
    pub fn read_cached_object(self: &Arc<Self>, path: &str) -> Option<CachedObject> {
        let path = namespace::normalize(path).ok()?;
        let PathState::Present(attr) = self.metadata.cached(path)?.known else {
            return None;
        };
        let has_one_piece = (1..=self.data.layout.piece_len()).contains(&attr.size);
        if !attr.is_file() || !has_one_piece || attr.has_other_names() {
            return None;
        }
        let info = self.metadata.cached_object_info(path, &attr);
        let info = info.filter(|info| info.metadata.version == attr.version)?;
        let piece = self.data.layout.piece_at(attr.file_id?, attr.size, 0);
        let mut counted = OriginBytes::default();
        let content = self.data.memory.read(&piece.id, 0..piece.len)?;
        let data = content.hand_out(&mut counted);
        self.cluster.metrics.count_metadata(CacheOutcome::Hit);
        let snapshot = self.cluster.snapshot();
        let mount = snapshot.view().mounts.by_id(attr.mount?)?;
        let account = self
            .cluster
            .accounts
            .of_file(mount.id, path, mount.path.strip(path)?);
        self.cluster.count_read(&account, counted, 1);
        // Bytes that are read for the first time were fetched ahead, and the next files must follow.
        if counted.of(Origin::Memory) < attr.size {
            let record = self.records.of_file(path, attr.size);
            record.pool.earn(attr.size + counted.guessed);
            self.note_open(path, attr.size, &record);
        }
        Some(CachedObject { attr, info, data })
    }
}
