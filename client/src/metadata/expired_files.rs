//! Files whose attributes have expired: their last known versions, and their renewal by an answer
//! that the store has given to another request.

use std::sync::Arc;

use millpond_names::is_same_state;
use millpond_proto::change::parent;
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
        let snapshot = self.cluster.snapshot();
        let (known, _) = self.cache.last_known(path, &snapshot)?;
        let known = known.metadata().filter(|it| !it.is_directory())?;
        let (mount, below) = snapshot.view().mounts.resolve(path)?;
        let store = snapshot.store(mount.id)?;
        let attr = Attr::from_metadata(known.clone(), mount.id, &**store.opened()?, below);
        // The look-ups of a hub cost no request for each file.
        let is_object = attr.is_file()
            && matches!(attr.version, Some(FileVersion::ETag(_)))
            && StoreKind::of(&mount.ufs) != StoreKind::Hub;
        let is_in_doubt = self.present_trust(path).mode == MetadataMode::Strict
            || !self.is_watched(Scope::Entries(parent(path)?))
            || self.is_pending(path)
            || self.down_since(mount.id).is_some();
        (is_object && !is_in_doubt).then(|| Arc::new(attr))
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
        let info = info.filter(|it| is_same_state(&it.metadata, &expired.to_metadata()))?;
        self.cluster.metrics.count_metadata(CacheOutcome::Miss);
        if keeps_headers {
            self.cache_headers(path, &expired, info, asked).await;
        }
        let known = PathState::Present(expired);
        self.cache.put(path, known.clone(), asked);
        Some(self.to_answer(path, known, asked))
    }
}
