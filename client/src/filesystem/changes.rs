//! Makes changes of files known, here and at other clients.

use futures::future::BoxFuture;
use millpond_proto::PathChange;

use super::FileSystem;
use crate::error::ClientError;
use crate::metadata::announcements::Refreshed;
use crate::metadata::change_feed::Changes;
use crate::metadata::change_of;

impl FileSystem {
    /// Forgets `path`, and everything below it if `recursive`: here, at the nodes, and at all clients. The next look-up
    /// goes to the store. Open files stay as they are.
    ///
    /// # Errors
    /// `Invalid` for a path that is not absolute and normalized. A node that does not answer is no error; the answer
    /// names it.
    pub fn refresh<'a>(
        &'a self,
        path: &'a str,
        recursive: bool,
    ) -> BoxFuture<'a, Result<Refreshed, ClientError>> {
        Box::pin(self.services.metadata.refresh(None, path, recursive))
    }

    /// Forgets `paths` in this client alone: other names of a file that was changed.
    pub fn forget(&self, paths: &[String]) {
        for path in paths {
            self.services.metadata.cache.forget(&change_of(path));
        }
    }

    /// Forgets all paths in this client alone. The next look-ups ask the nodes or the stores.
    pub fn forget_everything(&self) {
        self.services
            .metadata
            .cache
            .forget(&PathChange::everything());
    }

    /// Follows changes from this call on: those made known here by [`refresh`](Self::refresh) or by readers that found
    /// their file changed, and those of other clients. Changes made through this client are left out. Those in
    /// directories where it has looked up nothing come up to 0.25 s after they have returned.
    ///
    /// The writer of each change waits until the follower [confirms](Changes::confirm) it. If that takes
    /// seconds, this client caches nothing meanwhile.
    pub fn changes_to_confirm(&self) -> Changes {
        self.services.metadata.feed.follow_and_confirm()
    }

    /// Reports whether another client is changing a path right now. `path` is called only if any is being changed.
    pub fn is_being_changed(&self, path: impl FnOnce() -> Option<String>) -> bool {
        let coherence = &self.services.metadata.coherence;
        coherence.is_pending(|_| true)
            && path().is_some_and(|path| coherence.is_changed_by_others(&path))
    }

    /// Returns the bytes that other clients are appending to the file `path` right now. The list is
    /// empty if they change it in another way. Returns `None` if nobody in the cluster is changing it.
    pub fn pending_appends(&self, path: &str) -> Option<Vec<crate::AppendNote>> {
        let reader = self.services.metadata.coherence.reader();
        let appends = reader
            .others_pending()
            .filter_map(|it| crate::AppendNote::parse(it, path));
        let is_changed = reader.others_pending().any(|it| it.concerns(path));
        is_changed.then(|| appends.collect())
    }

    /// Reports whether a node tells this client of other clients' changes at present. While none does, a client of a
    /// cluster caches no metadata.
    pub fn hears_changes(&self) -> bool {
        self.services.cluster.peers.is_some() && self.services.metadata.coherence.is_cache_usable()
    }
}
