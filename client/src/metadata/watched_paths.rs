//! Tells the node of this client's lease which directories it caches. Writers elsewhere then
//! neither wake it nor wait for it.

use millpond_names::calls::paths::WatchPaths;
use millpond_net::clock;
use millpond_proto::compiled_once;
use tokio::time::timeout;

use crate::coherence::reader::{Action, Event, Scope, WatchRequest};
use crate::metadata::MetadataService;

impl MetadataService {
    /// Reports whether writers wait for this client if they change something in `scope`.
    pub(super) fn is_watched(&self, scope: Scope<'_>) -> bool {
        self.cluster.peers.is_none() || self.coherence.reader().watches(scope)
    }

    /// Has `scope` watched, if this client holds a lease and its node answers soon.
    pub(crate) async fn watch(&self, scope: Scope<'_>) {
        let (Scope::Entries(dir) | Scope::Tree(dir)) = scope else {
            return;
        };
        if self.is_watched(scope) || !self.coherence.is_cache_usable() {
            return;
        }
        self.coherence.on(Event::FirstLook {
            dir: dir.to_owned(),
            is_tree: matches!(scope, Scope::Tree(_)),
        });
        let telling = async {
            let _turn = self.watch_turn.lock().await;
            if !self.is_watched(scope)
                && let Some(Action::Watch(request)) = self.coherence.on(Event::WatchDue).pop()
            {
                self.send_watch_request(request).await;
            }
        };
        let _ = timeout(self.cluster.timeouts().new_lease(), Box::pin(telling)).await;
    }

    /// Sends `request` to its node, and waits for the changes to its paths that were not awaited.
    #[compiled_once]
    pub(super) async fn send_watch_request(&self, request: WatchRequest) {
        let call = WatchPaths {
            origin: self.announcements.origin(),
            version: request.version,
            paths: request.paths.clone(),
        };
        let deadline = clock::now() + self.cluster.timeouts().new_lease();
        let asking = self.ask_node(&request.node, call, deadline);
        let Ok(first) = asking.await else {
            return;
        };
        let caught_up = self.coherence.wait_for(|reader| reader.has_seen(first));
        let _ = timeout(self.cluster.timeouts().new_lease(), caught_up).await;
        self.coherence.on(Event::Watched { request, first });
    }
}
