//! The directories that a file brings along in an object store. Other clients may have cached their
//! absence, and the writer of the file does not wait for those.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millpond_net::clock::{self, Age as _};
use millpond_proto::change::parent;
use millpond_proto::{ErrorKind, PathChange};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::metadata::change_of;

/// Longest time that a write waits to learn whether a directory exists. Afterwards it counts as new.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which a directory that got a file is taken to exist.
const FILLED_FOR: Duration = Duration::from_secs(10);

/// Most directories that are remembered. When there are more, all are forgotten.
const MAX_FILLED: usize = 10_000;

/// The directories in which this client has lately opened or written files. They save a look-up for
/// each file where nothing is cached.
#[derive(Debug, Default)]
pub(crate) struct FilledDirectories(Mutex<HashMap<String, Sighting>>);

/// A moment at which a directory existed.
#[derive(Debug, Clone, Copy)]
struct Sighting {
    at: Instant,
    /// Number of the last change that was known then.
    seq: u64,
}

impl ChangeService {
    /// Runs `write`, which makes the file `target`. Then announces the directories that came with it.
    pub(crate) async fn with_new_parents<T, E>(
        &self,
        target: &Target,
        write: impl Future<Output = Result<T, E>> + Unpin,
    ) -> Result<T, E> {
        if !self.announces_parents(target) {
            return write.await;
        }
        let coherence = &self.metadata.coherence;
        let begun = coherence.seq();
        let outer = Box::pin(self.outermost_name(target)).await;
        let target = outer.as_ref().unwrap_or(target);
        let missing = self.count_missing_parents(target).await;
        let written = write.await?;
        for (level, dir) in parents_of(target).enumerate() {
            let is_moved = |change: &PathChange| change.recursive && change.concerns(dir);
            if level < missing || coherence.knows_change(begun, is_moved) {
                // Each alone. Beside one of its entries, a change would only say that it has new times.
                Box::pin(self.metadata.announce(&[change_of(dir)])).await;
            }
        }
        self.note_parent_exists(target);
        Ok(written)
    }

    /// Returns the name of `target` in a mount that holds its own one, if this client can use such a
    /// mount. The file has more directories there, and nodes announce them under their other names.
    pub(super) async fn outermost_name(&self, target: &Target) -> Option<Target> {
        let snapshot = self.cluster.snapshot();
        let mounts = &snapshot.view().mounts;
        let depth = |it: &PathChange| mounts.resolve(&it.path).map_or(0, |(_, below)| below.len());
        let outer = snapshot
            .aliases
            .of_change(&change_of(&target.path))
            .max_by_key(depth)?;
        let outer = self.cluster.find_target(&outer.path).await.ok()??;
        (outer.below.len() > target.below.len()).then_some(outer)
    }

    /// Remembers that the directory of `target` exists now.
    pub(crate) fn note_parent_exists(&self, target: &Target) {
        let is_stored =
            |dir: &&str| self.announces_parents(target) && self.emptied.get(dir).is_none();
        let Some(dir) = parents_of(target).next().filter(is_stored) else {
            return;
        };
        let sighting = Sighting {
            at: clock::now(),
            seq: self.metadata.coherence.seq(),
        };
        let mut filled = self.filled.0.lock();
        if filled.len() >= MAX_FILLED {
            filled.clear();
        }
        filled.insert(dir.to_owned(), sighting);
    }

    /// Reports whether a file at `target` can bring directories along, and other clients can be told.
    fn announces_parents(&self, target: &Target) -> bool {
        self.cluster.peers.is_some() && !target.is_file_system()
    }

    /// Counts the directories above `target` up to the first that is known to exist.
    async fn count_missing_parents(&self, target: &Target) -> usize {
        for (level, dir) in parents_of(target).enumerate() {
            let sighting = self.filled.0.lock().get(dir).copied();
            if let Some(Sighting { at, seq }) = sighting
                && at.age() < FILLED_FOR
                && !self
                    .metadata
                    .coherence
                    .changed_since(seq, |it| it.concerns(dir))
            {
                return level;
            }
            match timeout(LOOK_UP_TIMEOUT, Box::pin(self.metadata.look_up(dir))).await {
                Ok(Ok(attr)) if attr.is_dir() => return level,
                Ok(Err(error)) if error.kind() == ErrorKind::NotFound => {}
                _ => break,
            }
        }
        parents_of(target).count()
    }
}

/// Returns the directories between `target` and the root of its mount, the nearest first.
fn parents_of(target: &Target) -> impl Iterator<Item = &str> + Send {
    let above = std::iter::successors(parent(&target.path), |dir| parent(dir));
    above.take(target.below.matches('/').count())
}
