//! Paths whose attributes have expired: their last known states, and their renewal by an answer
//! that the store has given to another request.

use std::sync::Arc;
use std::time::Instant;

use millpond_names::{NameState, is_same_state};
use millpond_proto::change::parent;
use millpond_proto::store_kind::is_snapshot;
use millpond_proto::{FileVersion, MetadataMode, StoreKind};
use millpond_ufs::object_call::ObjectInfo;

use super::MetadataService;
use super::cache::{CachedAnswer, PathState};
use crate::attr::Attr;
use crate::coherence::reader::Scope;
use crate::metrics::CacheOutcome;

impl MetadataService {
    /// Returns the last known attributes of the object at the normalized `path`. Returns `None` if
    /// they are in doubt for more than their age.
    pub(crate) fn expired_file(&self, path: &str) -> Option<Arc<Attr>> {
        let (PathState::Present(attr), _) = self.last_state(path)? else {
            return None;
        };
        let snapshot = self.cluster.snapshot();
        let store = &snapshot.view().mounts.by_id(attr.mount?)?.ufs;
        // The look-ups of a hub or snapshot cost no request for each file.
        let is_object = attr.is_file()
            && matches!(attr.version, Some(FileVersion::ETag(_)))
            && StoreKind::of(store) != StoreKind::Hub
            && !is_snapshot(store);
        is_object.then_some(attr)
    }

    /// Returns the directory of the normalized `path`, if the last look-up of `path` has found
    /// nothing, and the directory's attributes were valid when that began.
    pub(crate) fn directory_of_absent(&self, path: &str) -> Option<Arc<Attr>> {
        let (PathState::Absent, asked) = self.last_state(path)? else {
            return None;
        };
        let dir = parent(path)?;
        let known = match self.cached(dir) {
            Some(valid) => valid.known,
            None => {
                let (known, at) = self.last_state(dir)?;
                let age = asked.saturating_duration_since(at);
                (age < self.trust_of(dir).presence()).then_some(known)?
            }
        };
        known.attr_of(dir).ok().filter(|attr| attr.is_dir())
    }

    /// Returns the last known state of the normalized `path` with its time, unless it is in doubt
    /// for more than its age.
    fn last_state(&self, path: &str) -> Option<(PathState, Instant)> {
        let snapshot = self.cluster.snapshot();
        let (known, at) = self.cache.last_known(path, &snapshot)?;
        let (mount, below) = snapshot.view().mounts.resolve(path)?;
        let state = match known {
            NameState::Absent => PathState::Absent,
            known => {
                let store = snapshot.store(mount.id)?;
                let ufs = store.opened()?;
                let attr = Attr::from_metadata(known.metadata()?.clone(), mount.id, &**ufs, below);
                PathState::Present(Arc::new(attr))
            }
        };
        let is_in_doubt = self.present_trust(path).mode == MetadataMode::Strict
            || !self.is_watched(Scope::Entries(parent(path)?))
            || self.is_pending(path)
            || self.down_since(mount.id).is_some();
        (!is_in_doubt).then_some((state, at))
    }

    /// Renews the `expired` attributes of `path` if `describe` shows the same state. It must ask
    /// the store after it is first polled. With `keeps_headers`, the description is cached too.
    pub(crate) async fn renew_file(
        &self,
        path: &str,
        expired: Arc<Attr>,
        keeps_headers: bool,
        describe: impl Future<Output = Option<ObjectInfo>>,
    ) -> Option<CachedAnswer> {
        let scope = Scope::Entries(parent(path)?);
        let asked = self.lookup_context(&self.cluster.snapshot(), expired.mount, scope);
        // Another state is left to a look-up, which also corrects the nodes.
        let info = describe.await;
        let info = info.filter(|it| is_same_state(&it.metadata, &expired.metadata))?;
        self.cluster.metrics.count_metadata(CacheOutcome::Miss);
        if keeps_headers {
            self.cache_headers(path, &expired, info, asked).await;
        }
        let known = PathState::Present(expired);
        self.cache.put(path, known.clone(), asked);
        Some(self.to_answer(path, known, asked))
    }
}
