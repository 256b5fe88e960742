//! Spares a gateway the look-up of an object that nobody knows yet. An S3 client names a key, so no
//! LIST has to show whether a directory hides it, and the HEAD for its headers tells the rest.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_names::calls::trees::NewKey;
use millpond_names::{describe_key, instant_before};
use millpond_net::clock;
use millpond_proto::change::parent;
use millpond_ufs::object_call::ObjectInfo;
use tokio::time::timeout;

use super::MetadataService;
use super::cache::{LookupContext, PathState};
use super::object_info::stamp_of;
use crate::attr::Attr;
use crate::cluster::target::Target;
use crate::coherence::reader::Scope;

/// Longest wait for the HEAD. The look-up that follows deals with slow nodes and stores.
const HEAD_TIMEOUT: Duration = Duration::from_secs(1);

impl MetadataService {
    /// Caches the attributes and headers of the object at the normalized `path`, where a look-up may
    /// cost a LIST, or a HEAD beside that for the headers. Any failure is left to the look-up.
    pub(crate) async fn learn_key(self: &Arc<Self>, path: &str) {
        let snapshot = self.cluster.snapshot();
        let may_save_request = match self.cache.last_known(path, &snapshot) {
            None => true,
            Some((known, _)) => {
                let lacks_headers =
                    |attr: Arc<Attr>| self.cached_object_info(path, &attr).is_none();
                known.metadata().is_some_and(|it| !it.is_directory())
                    && self.cache.get(path, &snapshot, clock::now()).is_none()
                    // A node's look-up does not rely on what it has told gateways.
                    && (self.cluster.peers.is_some()
                        || self.expired_file(path).is_some_and(lacks_headers))
            }
        };
        drop(snapshot);
        if !may_save_request || self.trust_of(path).presence().is_zero() || self.is_pending(path) {
            return;
        }
        let asking = self
            .new_keys
            .join(path.to_owned(), &self.cluster.tasks, || {
                let service = Arc::clone(self);
                let path = path.to_owned();
                async move { timeout(HEAD_TIMEOUT, service.cache_key(&path)).await.ok()? }
            });
        asking.await;
    }

    async fn cache_key(&self, path: &str) -> Option<()> {
        let snapshot = self.cluster.snapshot();
        let target = self.cluster.find_target(path).await.ok()??;
        if target.is_fixed || !target.ufs.lists_cheaply() || self.down_since(target.mount).is_some()
        {
            return None;
        }
        let dir = parent(path)?;
        self.wait_for_first_lease().await;
        self.watch(Scope::Entries(dir)).await;
        let asked = self.lookup_context(&snapshot, Some(target.mount), Scope::Entries(dir));
        let (info, at) = self.describe_new_key(&target).await?;
        let attr = target.attr(info.metadata.clone());
        self.cache_headers(path, &attr, info, asked).await?;
        self.cache.put(
            path,
            PathState::Present(Arc::new(attr)),
            LookupContext { at, ..asked },
        );
        Some(())
    }

    /// Caches `info` for the file `path` with `attr`. Returns `None` if a change since the question
    /// `asked` forbids that.
    pub(super) async fn cache_headers(
        &self,
        path: &str,
        attr: &Attr,
        info: ObjectInfo,
        asked: LookupContext,
    ) -> Option<()> {
        // Decided once the entry exists, so that a later change removes it.
        let fetch = async {
            let may_cache = self
                .coherence
                .may_cache(asked.ticket, |it| it.concerns(path));
            may_cache.then_some(info).ok_or(())
        };
        let cached = self.cache.infos.get_or_fetch(path, stamp_of(attr)?, fetch);
        cached.await.ok().map(drop)
    }

    /// Asks the owner of the directory, or the store if there is none. Returns the description, and
    /// the time at which the store was asked.
    async fn describe_new_key(&self, target: &Target) -> Option<(ObjectInfo, Instant)> {
        let snapshot = self.cluster.snapshot();
        let Some(question) = self.directory_owner_query(&snapshot, target.mount, &target.below)
        else {
            let asked_at = clock::now();
            return Some((describe_key(&*target.ufs, &target.below).await?, asked_at));
        };
        let call = NewKey {
            mount: target.mount,
            below: question.at.below,
            max_age_ms: question.oldest.presence_ms,
        };
        let client = &self.cluster.peers.as_ref()?.client;
        let patience = self.cluster.config.deadline;
        let asking = client.call(question.peers.first()?, call, patience);
        let (info, age_ms) = asking.await.ok()??;
        Some((info, instant_before(age_ms, clock::now())))
    }
}
