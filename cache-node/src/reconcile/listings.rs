//! Compares cached files with the listings that their directories' owners have made for readers
//! and loads. Only files that differ cost a request to the store.

use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use millpond_net::clock::{self, Age as _};
use millpond_proto::PathChange;
use millpond_proto::path::join;
use millpond_proto::wire::manage::{Digest, Listed, split_for_calls};
use millpond_proto::wire::query::PathInMount;
use tokio::time::sleep;

use super::{CachedFile, Reconciler};
use crate::catalog::Depth;
use crate::metadata::digests::{EntryHash, hash_of_file, hash_of_name};
use crate::suspects::MAX_LOADS;

/// Shortest pause between two announcements of listings, and between two rounds of comparisons.
const LISTING_PAUSE: Duration = Duration::from_millis(500);
/// Longest wait for another node.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Allowance for the time that the age of a listing takes from node to node.
const CLOCK_MARGIN: Duration = Duration::from_millis(250);
/// Number of directories of a load that are compared at a time.
const PARALLEL_DIRS: usize = 16;

impl Reconciler {
    /// Tells all nodes which listings of this one have changed. Never returns.
    pub(super) async fn announce_listings(&self) {
        loop {
            sleep(LISTING_PAUSE).await;
            for dirs in split_for_calls(self.metadata.digests.take_news()) {
                let call = Listed { dirs };
                let tell = |node| self.nodes.call_once(node, &call, CALL_TIMEOUT);
                self.nodes.ask_all(tell).await;
            }
        }
    }

    /// Compares the directories that nodes announce, in a tenth of the time at most. Never returns.
    pub(super) async fn follow_listings(&self) {
        loop {
            let (dirs, began) = (self.blocks.suspects.take_listed(), clock::now());
            let mut unlisted = Vec::new();
            for dir in dirs {
                if let Some(digest) = self.digest_of(&dir, u64::MAX).await {
                    unlisted.extend(self.compare(&dir, Some(&digest)).0);
                }
            }
            let pause = (9 * began.age()).clamp(LISTING_PAUSE, 60 * LISTING_PAUSE);
            self.check(unlisted).await;
            sleep(pause).await;
        }
    }

    /// Checks the paths of each load that begins.
    pub(super) async fn follow_loads(&self) {
        let Some(mut loads) = self.blocks.suspects.take_loads() else {
            return;
        };
        stream::poll_fn(|context| loads.poll_recv(context))
            .for_each_concurrent(MAX_LOADS, |load| async move {
                // The load may need the room of files that were removed a moment ago.
                self.check_changed().await;
                for path in &load.paths {
                    self.check_loaded(path, load.listed_since).await;
                }
                let _ = load.done.send(());
            })
            .await;
    }

    /// Checks the cached files at `loaded`, with the help of listings that were made `since` then.
    async fn check_loaded(&self, loaded: &PathChange, since: Instant) {
        let (placement, mut dirs) = (self.blocks.view.load(), Vec::new());
        for mount in placement.view().mounts.iter() {
            let whole = || loaded.concerns(mount.path.as_str()).then_some("");
            let Some(below) = mount.path.strip(&loaded.path).or_else(whole) else {
                continue;
            };
            let own = self
                .blocks
                .quotas
                .catalog
                .files_at(mount.id, below, Depth::File)
                .collect();
            self.check(own).await;
            if self
                .blocks
                .quotas
                .catalog
                .has_files_at(mount.id, below, Depth::Entries)
            {
                dirs.push(PathInMount {
                    mount: mount.id,
                    below: below.to_owned(),
                });
            }
        }
        while !dirs.is_empty() {
            let some = dirs.split_off(dirs.len().saturating_sub(PARALLEL_DIRS));
            let checks = some.into_iter().map(|dir| async move {
                let digest = self
                    .digest_of(&dir, (since.age() + CLOCK_MARGIN).as_millis() as u64)
                    .await;
                let (unlisted, subdirs) = self.compare(&dir, digest.as_deref());
                self.check(unlisted).await;
                subdirs
            });
            let subdirs = join_all(checks).await;
            if loaded.recursive {
                dirs.extend(subdirs.into_iter().flatten());
            }
        }
    }

    /// Asks the owner of `dir` for the digest of its listing.
    async fn digest_of(&self, dir: &PathInMount, max_age_ms: u64) -> Option<Vec<EntryHash>> {
        let placement = self.blocks.view.load();
        let mount = placement.view().mounts.by_id(dir.mount)?;
        let owner = placement.ring().owner(&dir.ring_key(&mount.ufs))?;
        let call = Digest {
            dir: dir.clone(),
            max_age_ms,
        };
        self.nodes
            .call_once(owner, &call, CALL_TIMEOUT)
            .await
            .ok()??
    }

    /// Returns the cached files of `dir` that `digest` does not confirm, with all in subdirectories
    /// that it lacks. Also returns the other subdirectories with cached files.
    fn compare(
        &self,
        dir: &PathInMount,
        digest: Option<&[EntryHash]>,
    ) -> (Vec<CachedFile>, Vec<PathInMount>) {
        let (catalog, mount) = (&self.blocks.quotas.catalog, dir.mount);
        let is_listed = |hash| digest.map(|digest| digest.binary_search(&hash).is_ok());
        let (mut files, mut subdirs) = (Vec::new(), Vec::new());
        for (file, entry) in catalog.files_at(mount, &dir.below, Depth::Entries) {
            let rest = entry.below.strip_prefix(&*dir.below).unwrap_or_default();
            if let Some((name, _)) = rest.trim_start_matches('/').split_once('/') {
                let below = join(&dir.below, name);
                match is_listed(hash_of_name(name)) {
                    Some(false) => files.extend(
                        catalog
                            .files_at(mount, &below, Depth::Tree)
                            .filter(|(_, entry)| !entry.is_gone),
                    ),
                    _ => subdirs.push(PathInMount { mount, below }),
                }
            } else if is_listed(hash_of_file(file)) != Some(!entry.is_gone) {
                files.push((file, entry));
            }
        }
        (files, subdirs)
    }
}
