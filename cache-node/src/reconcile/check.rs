//! Asks the store whether cached files still exist, and releases or restores their blocks.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::{FutureExt as _, StreamExt as _, stream};
use millpond_proto::clock::unix_ms;
use millpond_proto::path::join;
use millpond_proto::wire::manage::BlockChange;
use millpond_proto::{FileId, FileVersion, Mount};
use millpond_store::Quota;
use millpond_ufs::error::if_found;
use millpond_ufs::hub::HubMount;
use millpond_ufs::inodes::InodeStore;
use millpond_ufs::{Ufs, UfsError};
use tracing::debug;

use super::{CachedFile, GONE_FILE_TIMEOUT, Reconciler};
use crate::catalog::{CatalogEntry, Depth};
use crate::metadata::digests::file_id;
use crate::ufs_table::is_snapshot;

/// Number of directories that are checked at a time, and of paths in each.
const PARALLEL_CHECKS: usize = 4;
/// A page of a listing is worth the look-ups of so many paths.
pub(super) const PATHS_PER_PAGE: usize = 4;
/// Pause before a path is checked again whose store has not answered.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// Most versions of a volume's file, the oldest first, that are searched for overwritten blocks.
const MAX_SEARCHED_VERSIONS: usize = 16;

/// The cached versions at each path of one directory.
type Versions = HashMap<Arc<str>, Vec<CachedFile>>;

pub(super) fn dir_of(entry: &CatalogEntry) -> &str {
    entry.below.rsplit_once('/').map_or("", |(dir, _)| dir)
}

impl Reconciler {
    /// Compares `files` with their stores. They are taken from the catalog first, so none is newer
    /// than the store's answer. An entry that the catalog lacks is added if the store confirms it.
    pub(super) async fn check(&self, files: Vec<CachedFile>) {
        let mut dirs: BTreeMap<_, Versions> = BTreeMap::new();
        let placement = &self.blocks.view.load();
        for (file, entry) in files {
            // No file leaves a snapshot.
            let mount = placement.view().mounts.by_id(entry.mount);
            if mount.is_some_and(is_snapshot) && self.is_recorded(file, &entry) {
                continue;
            }
            let dir = dir_of(&entry);
            let paths = dirs.entry((entry.mount, dir.to_owned())).or_default();
            paths
                .entry(Arc::clone(&entry.below))
                .or_insert_with(|| Vec::with_capacity(1))
                .push((file, entry));
        }
        let checks = stream::iter(dirs).for_each_concurrent(
            PARALLEL_CHECKS,
            |((mount, dir), paths)| async move {
                if let Some(mount) = placement.view().mounts.by_id(mount)
                    && let Ok(ufs) = self.ufs.get(mount).await
                {
                    self.check_dir(mount, &*ufs, &dir, paths).await;
                }
            },
        );
        checks.boxed().await;
    }

    /// Reports whether the catalog has `file` at the path of `entry`.
    fn is_recorded(&self, file: FileId, entry: &CatalogEntry) -> bool {
        let catalog = &self.blocks.quotas.catalog;
        catalog.at(file, entry.mount, &entry.below).is_some()
    }

    /// Checks `paths` of the directory `dir`.
    async fn check_dir(&self, mount: &Mount, ufs: &dyn Ufs, dir: &str, paths: Versions) {
        let hub = &HubMount::of(&mount.ufs);
        // Their look-ups ask no store.
        let listed = &match hub.is_some() || is_snapshot(mount) {
            true => HashMap::new(),
            false => list_cheaply(ufs, dir, &paths).await,
        };
        let checks = stream::iter(paths).for_each_concurrent(
            PARALLEL_CHECKS,
            |(path, versions)| async move {
                let checked = async {
                    if let Some(hub) = hub {
                        for (file, entry) in &versions {
                            self.check_hub_file(hub, mount, ufs, *file, entry).await?;
                        }
                        return Ok(());
                    }
                    let present = match listed.get(&path) {
                        Some(present) => *present,
                        None => if_found(ufs.stat(&path).await)?
                            .and_then(|found| file_id(ufs, &path, &found)),
                    };
                    self.apply(mount, ufs, versions.clone(), present).await
                };
                if let Err(error) = checked.await {
                    debug!(%path, %error, "cannot tell whether a cached file still exists");
                    if error.kind().is_transient() {
                        self.blocks
                            .suspects
                            .add(mount.id, &path, Depth::File, RETRY_PAUSE);
                        for (file, entry) in &versions {
                            if !self.is_recorded(*file, entry) {
                                self.blocks.suspects.add_search(*file, RETRY_PAUSE);
                            }
                        }
                    }
                }
            },
        );
        checks.boxed().await;
    }

    /// Keeps the one of the `versions` of a path that is `present`, and releases the others.
    async fn apply(
        &self,
        mount: &Mount,
        ufs: &dyn Ufs,
        versions: Vec<CachedFile>,
        present: Option<FileId>,
    ) -> Result<(), UfsError> {
        let mut inodes: BTreeMap<u64, Vec<CachedFile>> = BTreeMap::new();
        for (file, entry) in versions {
            match inode_of(&entry) {
                _ if present == Some(file) => self.keep(mount, file, entry).await,
                Some((number, _)) if !entry.is_gone => {
                    inodes.entry(number).or_default().push((file, entry))
                }
                _ => self.release(file, &entry).await,
            }
        }
        if let Some(volume) = ufs.inodes() {
            for (number, versions) in inodes {
                self.check_inode(mount, volume, number, versions).await?;
            }
        }
        Ok(())
    }

    /// Checks `versions` of a volume's file that are not at their path. The file may have another
    /// name, and its present version may share their blocks.
    async fn check_inode(
        &self,
        mount: &Mount,
        volume: &dyn InodeStore,
        number: u64,
        mut versions: Vec<CachedFile>,
    ) -> Result<(), UfsError> {
        let found =
            if_found(volume.stat_inode(number).await)?.filter(|found| found.nlink != Some(0));
        let Some((present, size)) = found.and_then(|found| Some((found.version?, found.size)))
        else {
            for (file, entry) in &versions {
                self.release(*file, entry).await;
            }
            return Ok(());
        };
        let (paths, map) = (
            volume.paths_of(number).await?,
            volume.block_map(number).await?,
        );
        let block_size = self.blocks.view.load().view().block_size;
        versions.sort_unstable_by_key(|(_, entry)| inode_of(entry));
        for (rank, (file, entry)) in versions.into_iter().enumerate() {
            let version = inode_of(&entry);
            if version < present.inode() {
                if !map
                    .patched
                    .values()
                    .chain([&map.base])
                    .any(|part| part.version.inode() == version)
                {
                    self.release(file, &entry).await;
                    continue;
                }
                if rank < MAX_SEARCHED_VERSIONS {
                    let mut overwritten = self.blocks.blocks_here(file, entry.size);
                    overwritten.retain(|block| {
                        let origin = map.origin(&present, &block_size.range(block.index, size));
                        origin.is_none_or(|origin| origin.version.inode() != version)
                    });
                    self.blocks
                        .change_blocks(mount.id, &overwritten, BlockChange::Free)
                        .await;
                }
            }
            let same = paths.iter().find(|path| ***path == *entry.below);
            if let Some(path) = same.or_else(|| paths.first()) {
                let found = CatalogEntry {
                    below: path.as_str().into(),
                    ..entry.clone()
                };
                self.keep(mount, file, found).await;
                if same.is_none() {
                    self.blocks.lose_path(file, &entry).await;
                }
            }
        }
        Ok(())
    }

    /// Records that `file` is at the path of `entry`, unless the catalog has forgotten the file.
    pub(super) async fn keep(&self, mount: &Mount, file: FileId, mut entry: CatalogEntry) {
        let (cached, catalog) = (&self.blocks, &self.blocks.quotas.catalog);
        let Some(main) = catalog.get(file) else {
            return;
        };
        let (size, path) = (entry.size, Arc::clone(&entry.below));
        let is_news = main.is_gone || !self.is_recorded(file, &entry);
        entry.read_ms = main.read_ms;
        cached.add_path(file, mount, entry).await;
        if main.is_gone {
            (cached.quotas).update(&cached.blocks_here(file, size), Quota::renew);
        }
        // A change of the path may have come while the catalog lacked it.
        if is_news {
            (cached.suspects).add(mount.id, &path, Depth::File, Duration::ZERO);
        }
    }

    /// Takes the path of `entry` from `file`, and releases its blocks if it has no other, unless they
    /// are following a rename. While the path is being changed, the file is checked again later: a
    /// rename is reported after the store has made it.
    pub(super) async fn release(&self, file: FileId, entry: &CatalogEntry) {
        let cached = &self.blocks;
        // The blocks of volumes keep their ids.
        let may_move = !entry.is_gone && inode_of(entry).is_none();
        // Asked before `is_moving`, because a rename is reported before its change ends.
        if may_move && self.is_changing(entry.mount, &entry.below) {
            (cached.suspects).add(entry.mount, &entry.below, Depth::File, Duration::ZERO);
            return;
        }
        let is_settled =
            entry.is_gone && entry.read_ms < unix_ms(SystemTime::now() - GONE_FILE_TIMEOUT);
        if is_settled || self.renames.is_moving(file) || !cached.lose_path(file, entry).await {
            return;
        }
        if !entry.is_gone {
            // A pinned branch of the hub may have got it since the last search.
            cached.suspects.add_search(file, Duration::ZERO);
        }
        let blocks = cached.blocks_here(file, entry.size);
        self.released.lock().insert(file);
        if !blocks.is_empty() {
            cached.release(&blocks).await;
        }
    }
}

/// Lists `dir` for as long as that costs less than looking up `paths`. Returns those that it has
/// settled: with the cached version that is there, or with `None` if nothing is.
async fn list_cheaply(
    ufs: &dyn Ufs,
    dir: &str,
    paths: &Versions,
) -> HashMap<Arc<str>, Option<FileId>> {
    if paths.len() < PATHS_PER_PAGE {
        return HashMap::new();
    }
    let mut settled: HashMap<_, _> = paths.keys().map(|path| (Arc::clone(path), None)).collect();
    let mut pages = ufs.list(dir);
    for _ in 0..=paths.len() / PATHS_PER_PAGE {
        let page = match pages.next().await.map(if_found) {
            Some(Ok(Some(page))) => page,
            Some(Ok(None)) | None => return settled,
            Some(Err(_)) => break,
        };
        for entry in page {
            let Some((path, versions)) = paths.get_key_value(&*join(dir, &entry.name)) else {
                continue;
            };
            let present = file_id(ufs, path, &entry.metadata);
            // Some stores list no version, or another size than a reader gets.
            match versions.iter().any(|(file, _)| Some(*file) == present) {
                true => settled.insert(Arc::clone(path), present),
                false => settled.remove(path),
            };
        }
    }
    settled.retain(|_, present| present.is_some());
    settled
}

/// Returns the number and the generation of a volume's file.
fn inode_of(entry: &CatalogEntry) -> Option<(u64, u64)> {
    entry.version.as_ref().and_then(FileVersion::inode)
}
