//! Makes this client's changes known: to its own cache, to the nodes and to other clients.

use std::sync::Arc;
use std::time::Instant;

use millpond_proto::change::is_below;
use millpond_proto::{MetadataMode, PathChange};

use crate::attr::Attr;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::{LookupContext, PathState};
use crate::metadata::owner::Refreshed;

impl MetadataService {
    /// Forgets `path`, and everything below it if `recursive`: here, at the nodes, and at all clients.
    pub(crate) async fn refresh(
        &self,
        path: &str,
        recursive: bool,
    ) -> Result<Refreshed, ClientError> {
        let change = PathChange {
            path: namespace::normalize(path)?.to_owned(),
            recursive,
        };
        let refreshed = self.forget_at_nodes(std::slice::from_ref(&change)).await;
        self.publish(change);
        Ok(refreshed)
    }

    /// Announces `changes` that this client has just made in the store: its cache and the nodes forget the old state,
    /// and the nodes tell other clients. Must be called before the change is reported to the caller. `known` is a path
    /// that this client wrote, with its new attributes, which are cached.
    ///
    /// Followers of this client's own [`FileSystem::changes`](crate::FileSystem::changes) are not told, since they made
    /// the change.
    // The kernel of this mount takes the change over when the call is answered. Notifying it as well would cause a
    // storm of invalidations.
    pub(crate) async fn announce(
        self: &Arc<Self>,
        changes: &[PathChange],
        known: Option<(&str, Arc<Attr>)>,
    ) {
        // The cache forgets now as well: a node that hangs must not hide the change from this client's own readers.
        self.forget_own_changes(changes);
        if self.cluster.peers.is_some() && !self.cluster.snapshot().has_no_nodes() {
            self.announce_in_batch(changes).await;
            // Nodes may have sent outdated answers meanwhile.
            self.forget_own_changes(changes);
        }
        if let Some((path, attr)) = known {
            self.cache_attr(path, attr);
        }
    }

    /// Forgets the paths of `changes` in the local cache, but not the other names in their directories.
    fn forget_own_changes(&self, changes: &[PathChange]) {
        for change in changes {
            self.cache.forget_own_change(change.clone(), Instant::now());
        }
    }

    /// Forgets everything that `changes` concern, in this client alone.
    pub(crate) fn forget_here(&self, changes: &[PathChange]) {
        for change in changes {
            self.cache.forget(change.clone());
        }
    }

    /// Caches `attr` as the present attributes of `path`.
    pub(crate) fn cache_attr(&self, path: &str, attr: Arc<Attr>) {
        let asked = self.lookup_context(&self.cluster.snapshot(), attr.mount);
        self.cache.put(path, PathState::Present(attr), asked);
    }

    /// Caches the directory `target` as empty. It did not exist at the time `at`, when `seq` was the last known change,
    /// and was made since.
    pub(crate) fn cache_empty_directory(&self, target: &Target, at: Instant, seq: u64) {
        let asked = self.lookup_context(&self.cluster.snapshot(), Some(target.mount));
        // An object store takes files below a directory that is still being made.
        let is_filled = |change: &PathChange| is_below(&change.path, &target.path);
        // In other modes the listing would never expire, although other clients may create files there.
        if asked.trust.mode == MetadataMode::Ttl && !self.cache.changed_since(seq, is_filled) {
            let asked = LookupContext { at, ..asked };
            self.cache.put_directory(&target.path, Vec::new(), asked);
        }
    }
}
