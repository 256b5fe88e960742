//! Lets the files of an object store prove the directories on their paths.
//!
//! The kernel looks up each directory on the way to a file, and each expired one would cost a LIST.
//! So while files of a tree are being opened all the time, a directory that was known there is
//! *presumed* to exist. The HEAD of the file then proves it. Otherwise the store is asked after all.

mod ledger;

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_names::NameState;
use millpond_net::clock::{self, Age as _};
use millpond_proto::change::parent;
use millpond_proto::{MetadataMode, PathChange};
use millpond_ufs::Metadata;
use tokio::time::sleep;

pub(super) use self::ledger::ProofLedger;
use self::ledger::{PROOF_WAIT, Presumption};
use crate::attr::Attr;
use crate::cluster::namespace::MountedPath;
use crate::cluster::snapshot::Snapshot;
use crate::coherence::reader::Scope;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::cache::{CachedAnswer, LookupContext, PathState};

/// Time after its expiry from which on a directory is no longer presumed. It spans the night between
/// a load and its first epoch, in which each directory would else cost a LIST.
const MAX_PRESUMED_AGE: Duration = Duration::from_secs(24 * 3600);

/// Reports whether `state` is a directory of which a key below it tells everything.
fn is_bare_directory(state: &NameState) -> bool {
    state.metadata() == Some(&Metadata::directory())
}

impl MetadataService {
    /// Does the same as [`find_for_reader`](Self::find_for_reader), but may presume a directory.
    /// Tries `by_read` before it asks for a path.
    pub(crate) async fn find_on_path(
        self: &Arc<Self>,
        path: &str,
        by_read: impl Future<Output = Option<CachedAnswer>>,
    ) -> Result<CachedAnswer, ClientError> {
        if let Some(hit) = self.cached_state(path) {
            return Ok(self.use_hit(path, hit).await);
        }
        if self.is_immutable_without_lease(path) {
            return Box::pin(self.find_on_path_without_lease(path)).await;
        }
        let trust = self.present_trust(path);
        if trust.mode != MetadataMode::Ttl {
            return self.find_uncached_for_reader(path).await;
        }
        if let Some(file) = by_read.await {
            return Ok(file);
        }
        if let Some(presumed) = Box::pin(self.presume_directory(path, trust.presence())).await {
            return Ok(presumed);
        }
        let answer = self.find_uncached_for_reader(path).await?;
        if matches!(&answer.known, PathState::Present(attr) if attr.is_dir()) {
            self.proofs.lock().note_look_up(path, clock::now());
        }
        Ok(answer)
    }

    /// Reports whether [`look_up_on_path`](crate::FileSystem::look_up_on_path) has only presumed the directory
    /// `path`. A caller that wants the directory itself must then [look it up](crate::FileSystem::look_up).
    pub fn is_presumed(&self, path: &str) -> bool {
        self.presumed_without_lease(path).is_some() || self.proofs.lock().is_presumed(path)
    }

    /// Answers that `path` is still a directory, if a file below it is likely to prove that soon.
    async fn presume_directory(
        self: &Arc<Self>,
        path: &str,
        lifetime: Duration,
    ) -> Option<CachedAnswer> {
        if !self
            .proofs
            .lock()
            .expects_proof(path, lifetime, clock::now())
        {
            return None;
        }
        let snapshot = self.cluster.snapshot();
        let (attr, watched) = implied_directory(&snapshot, path)?;
        self.watch(Scope::Entries(watched)).await;
        let ticket = self.coherence.ticket(Scope::Entries(watched));
        let is_recent =
            |(_, at): &(NameState, Instant)| at.age().saturating_sub(lifetime) < MAX_PRESUMED_AGE;
        let (known, _) = match self.cache.last_known(path, &snapshot).filter(is_recent) {
            Some(known) => known,
            None => self
                .last_known_at_owner(&snapshot, path)
                .await
                .filter(is_recent)?,
        };
        if !is_bare_directory(&known) {
            return None;
        }
        self.watch(Scope::Entries(path)).await;
        let is_current = self.is_watched(Scope::Entries(path))
            && self.coherence.may_cache(ticket, |it| it.concerns(path));
        if !is_current {
            return None;
        }
        let Presumption { valid, is_new } = self.proofs.lock().presume(path, clock::now())?;
        if is_new {
            let check = Arc::clone(self).check_unless_proven(path.to_owned());
            self.cluster.tasks.start(check);
        }
        Some(CachedAnswer {
            known: PathState::Present(Arc::new(attr)),
            valid: valid.min(lifetime),
        })
    }

    /// Asks the store for the presumed directory `path`, unless a file proves it in time.
    async fn check_unless_proven(self: Arc<Self>, path: String) {
        sleep(PROOF_WAIT).await;
        if self.proofs.lock().is_overdue(&path, clock::now()) {
            let is_checked = self.find(&path).await.is_ok();
            self.proofs.lock().end_unproven(&path, is_checked);
        }
    }

    /// Caches `dir` and the directories above it. The answer to the question `asked` has shown an
    /// entry of `dir`, and none of the changes that `outdates` is true for has come since.
    pub(super) fn prove_directories(
        &self,
        dir: &str,
        asked: LookupContext,
        outdates: impl Fn(&PathChange) -> bool,
    ) {
        let now = clock::now();
        if asked.trust.mode != MetadataMode::Ttl || !self.proofs.lock().note_proof(dir, now) {
            return;
        }
        let snapshot = self.cluster.snapshot();
        if !self.coherence.may_cache(asked.ticket, outdates) {
            return;
        }
        let Some((mount, below)) = snapshot.view().mounts.resolve(dir) else {
            return;
        };
        let store = snapshot.store(mount.id);
        if !store.is_some_and(|store| store.opened().is_some_and(|ufs| ufs.lists_cheaply())) {
            return;
        }
        let in_mount = below.split_terminator('/').count() + 1;
        for dir in std::iter::successors(Some(dir), |dir| parent(dir)).take(in_mount) {
            let cached = self.cache.get(dir, &snapshot, now);
            if cached.is_some_and(|it| it.valid > asked.trust.presence() / 2) {
                continue;
            }
            let known = self.cache.last_known(dir, &snapshot);
            if known.is_none_or(|(known, _)| is_bare_directory(&known))
                && let Some((attr, watched)) = implied_directory(&snapshot, dir)
            {
                let ticket = self.coherence.ticket(Scope::Entries(watched));
                let proof = LookupContext {
                    ticket: ticket.since(asked.ticket.seq),
                    ..asked
                };
                self.cache
                    .put(dir, PathState::Present(Arc::new(attr)), proof);
            }
        }
    }
}

/// Returns the attributes that `path` has if any key lies below it, and the directory whose entries
/// must be watched for them. `None` in a store whose directories have attributes of their own.
fn implied_directory<'a>(snapshot: &Snapshot, path: &'a str) -> Option<(Attr, &'a str)> {
    let place = MountedPath::of(&snapshot.view().mounts, path);
    let watched = match place.mount_here() {
        Some(_) => path,
        None if place.is_fixed_directory() => return None,
        None => parent(path)?,
    };
    let (mount, below) = place.mount?;
    let store = snapshot.store(mount)?;
    let ufs = store.opened().filter(|ufs| ufs.lists_cheaply())?;
    let attr = Attr::from_metadata(Metadata::directory(), mount, &**ufs, &below);
    Some((attr, watched))
}
