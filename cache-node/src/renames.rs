//! Lets cached blocks follow the rename of their file.
//!
//! The id of a block contains the path of its file, so a rename gives it another id and owner. The
//! node that has the block sends it there (`mover`). A read that comes first fetches it under its
//! former id. Ids of volumes contain no path, and need none of this.
//!
//! A client that has the file open asks where it has gone (`history`).

mod history;
mod mover;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millpond_proto::clock::unix_ms;
use millpond_proto::wire::frame::{BlockSource, NodeRequest};
use millpond_proto::wire::manage::Rename;
use millpond_proto::{BlockId, FileId, FileVersion, MountId, NodeId, Ring};
use millpond_ufs::Ufs;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;
use tokio::sync::Notify;

pub(crate) use self::mover::BlockMover;
use crate::catalog::{Depth, FileCatalog};
use crate::view::CurrentView;

/// Most memory of the remembered renames in bytes.
const MAX_BYTES: u64 = 16 << 20;
/// Memory that a rename takes beside its paths.
const RENAME_OVERHEAD: usize = 768;
/// Time for which a rename is remembered.
const LIFETIME: Duration = Duration::from_secs(3600);
/// Most former ids under which a block is looked for.
const MAX_FORMER_IDS: usize = 3;

/// The latest rename from or to each path.
type ByPath = Cache<(MountId, String), Arc<KnownRename>>;

/// The recent renames in the cluster. Clones share them.
#[derive(Debug, Clone)]
pub struct Renames(Arc<RenameTables>);

#[derive(Debug)]
struct RenameTables {
    by_source: ByPath,
    by_target: ByPath,
    history: Mutex<history::History>,
    count: AtomicU64,
    /// The files whose blocks are to leave, each with its first rename.
    moving: Mutex<HashMap<FileId, Arc<KnownRename>>>,
    on_moving: Notify,
    /// The renames that came while the catalog was being loaded.
    early: Mutex<Vec<(MountId, Arc<KnownRename>)>>,
}

/// A rename that this node was told of.
#[derive(Debug)]
struct KnownRename {
    mount: MountId,
    rename: Rename,
    /// Its place in the order of all renames.
    number: u64,
    heard_at: SystemTime,
}

impl Default for Renames {
    fn default() -> Self {
        let weigh = |_: &(MountId, String), known: &Arc<KnownRename>| known.weight();
        let cache = || {
            Cache::builder()
                .max_capacity(MAX_BYTES)
                .weigher(weigh)
                .eviction_policy(EvictionPolicy::lru())
                .time_to_live(LIFETIME)
                .build()
        };
        Self(Arc::new(RenameTables {
            by_source: cache(),
            by_target: cache(),
            history: Mutex::default(),
            count: AtomicU64::new(0),
            moving: Mutex::default(),
            on_moving: Notify::new(),
            early: Mutex::default(),
        }))
    }
}

impl Renames {
    /// Reports whether the blocks of `file` are on their way to another id.
    pub(crate) fn is_moving(&self, file: FileId) -> bool {
        self.0.moving.lock().contains_key(&file)
    }

    /// Reports whether a file was renamed to the path of `source`.
    pub(crate) fn leads_to(&self, source: &BlockSource) -> bool {
        self.last_to(source.mount, &source.path, u64::MAX).is_some()
    }

    /// Sends a block of `file` on that has just arrived, if the file was renamed again meanwhile.
    pub(crate) fn forward(&self, file: FileId, source: &BlockSource) {
        if let Some(arrival) = self.last_to(source.mount, &source.path, u64::MAX)
            && let Some(next) = self.next_from(source.mount, &source.path, arrival.number)
        {
            self.start_move(file, &next);
        }
    }

    fn start_move(&self, file: FileId, rename: &Arc<KnownRename>) {
        self.0
            .moving
            .lock()
            .entry(file)
            .or_insert_with(|| Arc::clone(rename));
        self.0.on_moving.notify_one();
    }

    /// Returns the last rename before the number `before` that brought a file to `path`.
    fn last_to(&self, mount: MountId, path: &str, before: u64) -> Option<Arc<KnownRename>> {
        if self.0.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        covering(&self.0.by_target, mount, path)
            .filter(|known| known.number < before)
            .max_by_key(|known| known.number)
    }

    /// Returns the first rename after the number `after` that took a file from `path`.
    fn next_from(&self, mount: MountId, path: &str, after: u64) -> Option<Arc<KnownRename>> {
        covering(&self.0.by_source, mount, path)
            .filter(|known| known.number > after)
            .min_by_key(|known| known.number)
    }
}

/// Returns the renames of the file `path` and of the directories above it.
fn covering(
    renames: &ByPath,
    mount: MountId,
    path: &str,
) -> impl Iterator<Item = Arc<KnownRename>> {
    let paths = std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
    paths.filter_map(move |at| {
        renames
            .get(&(mount, at.to_owned()))
            .filter(|known| known.rename.file.is_some() == (at == path))
    })
}

impl KnownRename {
    /// Returns the memory that it takes, in bytes.
    const fn weight(&self) -> u32 {
        (RENAME_OVERHEAD + 2 * (self.rename.from.len() + self.rename.to.len())) as u32
    }

    /// Reports whether the renamed file got `version` and `size` by this very rename.
    fn made(&self, version: &FileVersion, size: u64) -> bool {
        let Some(file) = self.rename.file.as_ref().filter(|file| file.size == size) else {
            return false;
        };
        match (&file.new, &file.old, version) {
            (Some(new), ..) => new == version,
            // A rename changes only the ctime. So does a later write whose mtime is set back.
            (
                None,
                FileVersion::Local {
                    mtime_ns: old_mtime,
                    ino: old_ino,
                    ..
                },
                FileVersion::Local {
                    mtime_ns,
                    ctime_ns,
                    ino,
                },
            ) => {
                (old_mtime, old_ino) == (mtime_ns, ino)
                    && UNIX_EPOCH + Duration::from_nanos(ctime_ns.unsigned_abs()) <= self.heard_at
            }
            (None, old, _) => old == version,
        }
    }
}

impl Renames {
    /// Records a rename in `mount`, and has the cached blocks of its files moved.
    pub(crate) fn follow(
        &self,
        catalog: &FileCatalog,
        view: &CurrentView,
        mount: MountId,
        rename: Rename,
    ) {
        let renames = &self.0;
        let number = renames.count.fetch_add(1, Ordering::Relaxed);
        let known = Arc::new(KnownRename {
            mount,
            rename,
            number,
            heard_at: SystemTime::now(),
        });
        renames.history.lock().push(mount, Arc::clone(&known));
        let Rename { from, to, file } = &known.rename;
        // A change of attributes is only a hint for readers. So is a directory with write-back,
        // whose files may get other versions.
        if from == to || (file.is_none() && view.writes_back(mount)) {
            return;
        }
        renames
            .by_source
            .insert((mount, from.clone()), Arc::clone(&known));
        renames
            .by_target
            .insert((mount, to.clone()), Arc::clone(&known));
        {
            // Locked first, so that the list is not taken between these two steps.
            let mut early = renames.early.lock();
            if catalog.is_loading() {
                early.push((mount, Arc::clone(&known)));
            }
        }
        self.start_moves(catalog, mount, &known, u64::MAX);
    }

    /// Follows the renames again that came before the catalog had all files.
    pub(crate) fn follow_early(&self, catalog: &FileCatalog) {
        let early = std::mem::take(&mut *self.0.early.lock());
        for (mount, known) in early {
            // A file that was read later may be a new one in a directory of the old name.
            self.start_moves(catalog, mount, &known, unix_ms(known.heard_at));
        }
    }

    /// Has the files of a rename moved. In a directory, these are the ones last read by `read_ms`.
    fn start_moves(
        &self,
        catalog: &FileCatalog,
        mount: MountId,
        known: &Arc<KnownRename>,
        read_ms: u64,
    ) {
        let Rename { from, file, .. } = &known.rename;
        for (id, entry) in catalog.files_at(mount, from, Depth::of_change(file.is_none())) {
            let is_renamed = match file {
                Some(file) => entry.version.as_ref() == Some(&file.old),
                None => !entry.is_gone && entry.read_ms <= read_ms,
            };
            if is_renamed {
                self.start_move(id, known);
            }
        }
    }

    /// Returns the ids that the block of `request` had before recent renames of its file, with their
    /// owners, in the order in which it moves. The last is the block itself at `me`: it may be arriving.
    pub(crate) fn former_blocks(
        &self,
        me: NodeId,
        ring: &Ring,
        ufs: &dyn Ufs,
        source: &BlockSource,
        request: &NodeRequest,
    ) -> Vec<(NodeId, BlockId)> {
        let block = request.block;
        let size = request.file_size;
        let mut last = self.last_to(source.mount, &source.path, u64::MAX);
        if last.is_none() {
            return Vec::new();
        }
        let mut source = source.clone();
        let mut former = Vec::new();
        while let Some(known) = last.take().filter(|_| former.len() < MAX_FORMER_IDS) {
            let Rename { from, to, file } = &known.rename;
            match file {
                Some(file) if known.made(&source.version, size) => {
                    source.version = file.old.clone()
                }
                Some(_) => break,
                None => {}
            }
            source.path.replace_range(..to.len(), from);
            let id = BlockId::new(
                ufs.file_id(&ufs.object_uri(&source.path), &source.version, size),
                block.index,
            );
            former.extend(ring.owner(&id).map(|owner| (owner, id)));
            last = self.last_to(source.mount, &source.path, known.number);
        }
        former.reverse();
        if !former.is_empty() {
            former.push((me, block));
        }
        former
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::wire::manage::RenamedFile;

    use super::*;
    use crate::fixture::PendingChange;

    #[tokio::test]
    async fn a_rename_reaches_files_that_the_catalog_loads_later() {
        let pending = PendingChange::begin().await;
        let service = &pending.service;
        let catalog = &service.quotas.catalog;
        let file = pending.block.file;
        let entry = catalog.get(file).unwrap();
        catalog.forget(file, u64::MAX);
        catalog.set_loading(true);
        pending.follow_rename(Rename {
            from: "tmp".into(),
            to: "kept".into(),
            file: None,
        });
        catalog.add_path(file, &entry);
        service.renames.follow_early(catalog);
        assert!(service.renames.is_moving(file));
    }

    #[test]
    fn a_local_file_that_was_changed_after_its_rename_has_other_content() {
        let local = |mtime_ns, ctime_ns, ino| FileVersion::Local {
            mtime_ns,
            ctime_ns,
            ino,
        };
        let file = Some(RenamedFile {
            size: 9,
            old: local(10, 10, 1),
            new: None,
        });
        let known = KnownRename {
            mount: MountId(1),
            rename: Rename {
                from: "a".into(),
                to: "b".into(),
                file,
            },
            number: 0,
            heard_at: UNIX_EPOCH + Duration::from_nanos(30),
        };
        assert!(known.made(&local(10, 20, 1), 9));
        for (version, size) in [
            (local(20, 20, 1), 9),
            (local(10, 40, 1), 9),
            (local(10, 20, 2), 9),
            (local(10, 20, 1), 8),
        ] {
            assert!(!known.made(&version, size), "{version}");
        }
    }
}
