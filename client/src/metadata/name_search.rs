//! Look-ups in directories where a program creates many files: one request for a group of names answers for all absent
//! names that begin alike.

use std::sync::Arc;

use millpond_names::LARGEST_GROUP;
use millpond_net::clock;
use millpond_proto::ErrorKind;
use millpond_proto::change::split;
use tokio::time::timeout;

use crate::cluster::namespace::MountedPath;
use crate::coherence::reader::Scope;
use crate::flights::SharedCall;
use crate::metadata::MetadataService;
use crate::metadata::cache::CachedAnswer;

/// Identifies a group that is being listed: the generation of the mount table, the directory, and the text with which
/// its names begin.
pub(crate) type GroupKey = (u64, String, String);

impl MetadataService {
    /// Finds out that the normalized `path` does not exist by listing the names that begin like it, if its directory is
    /// in a burst of new files. Returns `None` if the path has to be looked up by itself.
    pub(crate) async fn find_absence(self: &Arc<Self>, path: &str) -> Option<CachedAnswer> {
        let (dir, name) = split(path)?;
        let generation = self.cluster.snapshot().generation;
        let bursts = &self.cache.bursts;
        let start = bursts.group_to_list(dir, name, generation, clock::now())?;
        // A look-up of the path follows within the same deadline.
        let patience = self.cluster.config.deadline / 20;
        let listing = self.list_group(dir, name, start);
        if timeout(patience, listing).await.is_err() {
            bursts.pause(dir, clock::now());
        }
        self.cached(path)
    }

    /// Records that the store has nothing at the normalized `path`.
    pub(crate) fn note_absence(&self, path: &str) {
        if let Some((dir, _)) = split(path)
            && !self.present_trust(path).absence().is_zero()
        {
            self.cache.bursts.count_absence(dir, clock::now());
        }
    }

    /// Records that a file is created at the normalized `path`. While many are, their group of names is listed again in
    /// the background before it expires, so that nobody has to wait for it.
    pub(crate) fn note_new_file(self: &Arc<Self>, path: &str) {
        let Some((dir, name)) = split(path) else {
            return;
        };
        let believed = self.present_trust(path).absence();
        if believed.is_zero() {
            return;
        }
        let bursts = &self.cache.bursts;
        let Some(start) = bursts.count_new_file(dir, name, clock::now()) else {
            return;
        };
        // The task goes on without its future.
        drop(self.list_group(dir, name, start));
        // A program that creates a file also needs the directory's own attributes. If this look-up fails, the program's
        // own will ask again.
        let known = self.cached(dir);
        if known.is_none_or(|known| known.valid <= believed) {
            let (service, dir) = (Arc::clone(self), dir.to_owned());
            self.cluster.tasks.start(async move {
                let _ = service.look_up_fresh(&dir).await;
            });
        }
    }

    /// Lists the names in `dir` that begin with `start`, as `name` does, into the cache; once for all concurrent callers.
    fn list_group(self: &Arc<Self>, dir: &str, name: &str, start: String) -> SharedCall<()> {
        let generation = self.cluster.snapshot().generation;
        // A caller that comes just after the end of another listing asks once more, which costs one request.
        let key = (generation, dir.to_owned(), start.clone());
        self.groups.join(key, &self.cluster.tasks, || {
            let (service, dir, name) = (Arc::clone(self), dir.to_owned(), name.to_owned());
            async move {
                if !service.ask_for_group(&dir, &name, &start).await {
                    service.cache.bursts.pause(&dir, clock::now());
                }
            }
        })
    }

    /// Asks the store for the names in `dir` that begin with `start`. Returns `false` if it did not list them.
    async fn ask_for_group(&self, dir: &str, name: &str, start: &str) -> bool {
        let snapshot = self.cluster.snapshot();
        let place = MountedPath::of(&snapshot.view().mounts, dir);
        // The names of mounts exist whatever the store around them says.
        let Some((mount, below)) = place.mount.filter(|_| place.children.is_empty()) else {
            return false;
        };
        let Ok(ufs) = self.cluster.open_store(&snapshot, mount).await else {
            return false;
        };
        let asked = self.lookup_context(&snapshot, Some(mount), Scope::Entries(dir));
        match ufs.names(&below, start, LARGEST_GROUP).await {
            Ok(page) => {
                self.cache.put_names(dir, name, start, page, asked);
                true
            }
            Err(error) => {
                if error.kind() != ErrorKind::Unsupported {
                    tracing::debug!(
                        path = dir,
                        error = &error as &dyn std::error::Error,
                        "names could not be listed together, looking them up one by one"
                    );
                }
                false
            }
        }
    }
}
