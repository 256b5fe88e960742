//! Stands in for a hard link in a store that has none, where a program publishes a file with it.
//!
//! Lance and zarr write a file under a temporary name, link it to a name that must be free, and
//! remove the first. A copy that is stored only if the name is free does the same. Other programs
//! would take the two files for one, so a mount has to ask for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::TryStreamExt as _;
use hashlink::LruCache;
use millpond_net::clock::{self, Age as _};
use millpond_proto::Refusal;
use millpond_proto::profile::COPY_ON_LINK_OPTION;
use millpond_ufs::Condition;
use parking_lot::Mutex;

use super::entry_changes;
use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::error::ClientError;

/// Largest file that is copied. It goes to the store in one request.
const MAX_COPIED_LEN: u64 = 32 << 20;

/// Time after its writing for which a file is copied.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Most written files that are remembered.
const MAX_WRITTEN: usize = 4096;

/// The files that this client has just written to mounts with [`COPY_ON_LINK_OPTION`].
#[derive(Debug)]
pub(crate) struct WrittenFiles {
    files: Mutex<LruCache<String, (Arc<Attr>, Instant)>>,
    has_named_option: AtomicBool,
}

impl Default for WrittenFiles {
    fn default() -> Self {
        Self {
            files: Mutex::new(LruCache::new(MAX_WRITTEN)),
            has_named_option: AtomicBool::new(false),
        }
    }
}

impl ChangeService {
    /// Records that this client has just stored the file `target` with `attr`.
    pub(crate) fn note_written(&self, target: &Target, attr: &Arc<Attr>) {
        if self.cluster.snapshot().copies_on_link(target.mount) {
            let written = (Arc::clone(attr), clock::now());
            self.written
                .files
                .lock()
                .insert(target.path.clone(), written);
        }
    }

    /// Lets a file that this client has just written count as new under the name `to`, to which it
    /// was renamed. Lance renames a file before it links it.
    pub(super) async fn move_written(&self, from: &str, to: &str) {
        let written = self.written.files.lock().remove(from);
        // The copy that a rename makes may have another version.
        if let Some((_, at)) = written
            && let Ok(moved) = self.metadata.look_up(to).await
        {
            self.written.files.lock().insert(to.to_owned(), (moved, at));
        }
    }

    /// Stores a copy of `source` at `target`, where there must be nothing, and returns its attributes.
    pub(super) async fn link_by_copy(
        self: &Arc<Self>,
        source: &Target,
        target: &Target,
    ) -> Result<Attr, ClientError> {
        let refused = || source.refusal("link", Refusal::NotPermitted);
        if !self.cluster.snapshot().copies_on_link(source.mount) {
            if !self.written.has_named_option.swap(true, Relaxed) {
                tracing::warn!(
                    path = source.path,
                    "refused a hard link, because the store has none. If the program publishes \
                     new files so, as Lance and zarr do, set the store option \
                     {COPY_ON_LINK_OPTION}=true"
                );
            }
            return Err(refused());
        }
        self.check_no_draft("link", &target.path)?;
        let _held = self.lock_drafts(&source.path).await?;
        let attr = self.metadata.look_up(&source.path).await?;
        let written = self.written.files.lock().get(&source.path).cloned();
        let is_new =
            written.is_some_and(|(it, at)| it.version == attr.version && at.age() < MAX_AGE);
        let version = attr.version.as_ref();
        let version = version.filter(|_| is_new && attr.size <= MAX_COPIED_LEN);
        let Some(version) = version else {
            tracing::info!(
                path = source.path,
                "refused a hard link in spite of {COPY_ON_LINK_OPTION}: only files of at most 32 MiB \
                 that this mount has written within a minute are copied"
            );
            return Err(refused());
        };
        let ufs = &source.ufs;
        // Without a condition that the store checks, two publishers could both succeed.
        ufs.find_conditions().await?;
        if !ufs.abilities().if_absent {
            tracing::warn!(
                path = source.path,
                "refused a hard link in spite of {COPY_ON_LINK_OPTION}: the store does not check \
                 that a name is free"
            );
            return Err(refused());
        }
        let _coming = self.emptied.keep_above(&target.path);
        let copy = async {
            self.check_parent_in_turn(target).await?;
            let mut data = Vec::with_capacity(attr.size as usize);
            if attr.size > 0 {
                let mut pieces = ufs.read(&source.below, version, 0..attr.size).await?;
                while let Some(piece) = pieces.try_next().await? {
                    data.extend_from_slice(&piece);
                }
            }
            let attributes = match source.abilities.attributes {
                true => ufs.attributes(&source.below, None).await?,
                false => Default::default(),
            };
            let stored = ufs.put(&target.below, data.into(), &attributes, &Condition::Absent);
            Ok::<_, ClientError>(stored.await?)
        };
        let begun = self.metadata.coherence.seq();
        let changes = entry_changes(target);
        let copied = target.attr(self.make_long_change(&changes, copy).await?);
        (self.staging.lost).note_link_by_copy(&source.path, &target.path);
        self.metadata
            .cache_written(&target.path, Arc::new(copied.clone()), begun);
        Ok(copied)
    }
}
