//! Modes, owners, times and extended attributes.

use std::sync::Arc;
use std::time::SystemTime;

use millpond_proto::wire::manage::{Rename, RenamedFile};
use millpond_proto::{ErrorKind, FileVersion, PathChange, Refusal, compiled_once};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectInfo};
use millpond_ufs::{AttributeChange, Attributes, EntryKind, Metadata, UfsError};

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::metadata::seen::SeenEntry;

impl ChangeService {
    /// Changes attributes of `path`, and returns the new ones. If the file has written data that its store does not
    /// have yet, they are sent together.
    pub(crate) async fn set_attributes(
        self: &Arc<Self>,
        path: &str,
        change: &AttributeChange,
    ) -> Result<Attr, ClientError> {
        let path = namespace::normalize(path)?;
        let target = self
            .cluster
            .writable_target("change the attributes of", path)
            .await?;
        if !target.abilities.attributes {
            if !change.xattrs.is_empty() {
                let why = format!(
                    "{path} cannot have extended attributes: its store does not keep them with \
                     this mount's options (see posix_attributes)"
                );
                return Err(ClientError::Other(ErrorKind::Unsupported, why));
            }
            self.hints.note_ignored(path, change);
            return self.stat(path).await;
        }
        if change.is_empty() {
            return self.stat(path).await;
        }
        if let Some(attr) = self.change_draft(&target, change).await? {
            return Ok(attr);
        }
        // A later flush would set the time again.
        self.flush_inode_at(path).await?;
        self.set_stored(&target, change).await
    }

    /// Gives `path` the present time, and returns its new attributes. In a store that keeps no
    /// attributes, a file is copied onto itself.
    pub(crate) async fn touch(self: &Arc<Self>, path: &str) -> Result<Attr, ClientError> {
        let (path, action) = (namespace::normalize(path)?, "set the time of");
        let target = self.cluster.writable_target(action, path).await?;
        if target.abilities.attributes {
            let change = AttributeChange {
                mtime: Some(SystemTime::now()),
                ..AttributeChange::default()
            };
            return self.set_attributes(path, &change).await;
        }
        if let Some(draft) = self.drafts.changed(path) {
            draft.touch();
            return Ok(draft.attr());
        }
        if self.stat(path).await?.is_dir() {
            return Err(target.refusal(action, Refusal::NotPermitted));
        }
        let call = async {
            let answer = target.ufs.object_call(&target.below, &ObjectCall::Touch);
            Ok(ObjectInfo::try_from(answer.await?)?.metadata)
        };
        self.store_attributes(&target, call).await
    }

    /// Checks that `path` may be changed, as far as the mounts and their options tell. Asks no store.
    ///
    /// # Errors
    /// Refused as `ReadOnly`; the error by which the store could not be opened.
    #[compiled_once]
    pub async fn check_writable(self: &Arc<Self>, path: &str) -> Result<(), ClientError> {
        let path = namespace::normalize(path)?;
        self.cluster.writable_target("change", path).await.map(drop)
    }

    /// Returns the attributes of `path` that the store keeps, extended ones included.
    pub(crate) async fn attributes(
        self: &Arc<Self>,
        path: &str,
    ) -> Result<Attributes, ClientError> {
        let path = namespace::normalize(path)?;
        let snapshot = self.cluster.snapshot();
        let place = namespace::MountedPath::of(&snapshot.view().mounts, path);
        let Some((mount, below)) = place.mount else {
            self.stat(path).await?;
            return Ok(Attributes::default());
        };
        if let Some(attributes) = self.draft_attributes(path).await {
            return attributes;
        }
        let ufs = self.cluster.open_store(&snapshot, mount).await?;
        let limit = self.cluster.config.deadline;
        match tokio::time::timeout(limit, ufs.attributes(&below, None)).await {
            Ok(attributes) => Ok(attributes?),
            Err(_) => Err(self
                .cluster
                .timeout_error("reading the attributes of", path)),
        }
    }

    /// Makes `changes` by `call`, which keeps the bytes of `target` and returns its new metadata.
    /// Reports a new version as a rename to the same path, which readers follow.
    pub(super) async fn change_beside_content(
        self: &Arc<Self>,
        action: &'static str,
        target: &Target,
        changes: &[PathChange],
        call: impl Future<Output = Result<Metadata, UfsError>>,
    ) -> Result<Metadata, ClientError> {
        // In volumes and with write-back, the call leaves the version as it is.
        if self.cluster.peers.is_none()
            || target.ufs.inodes().is_some()
            || self.cluster.writes_back(target.mount)
        {
            return self.make_change(action, target, changes, call).await;
        }
        let call = async {
            let before = match target.is_file_system() {
                true => target.ufs.stat(&target.below).await.ok(),
                false => None,
            };
            let after = call.await?;
            Ok((versions_of_content(target, before, &after).await, after))
        };
        let changing = async {
            let (file, after) = self.within_deadline(action, target, call).await?;
            if file.is_some() {
                let rename = Rename {
                    from: target.below.clone(),
                    to: target.below.clone(),
                    file,
                };
                Box::pin(
                    self.metadata
                        .announcements
                        .report_renames(target.mount, [rename]),
                )
                .await;
            }
            Ok(after)
        };
        self.make_long_change(changes, changing).await
    }

    /// Changes the attributes of `target` in its store, and returns the new ones.
    async fn set_stored(
        self: &Arc<Self>,
        target: &Target,
        change: &AttributeChange,
    ) -> Result<Attr, ClientError> {
        // An object store tells itself which version it has copied.
        let draft = (self.drafts.get(&target.path)).filter(|_| target.is_file_system());
        let seen = self.metadata.seen(&target.path);
        let call = async {
            let before = match draft {
                Some(_) => target.ufs.stat(&target.below).await?.version,
                None => None,
            };
            let seen = seen.as_ref().and_then(SeenEntry::current);
            let after = target
                .ufs
                .set_attributes(&target.below, seen, change)
                .await?;
            if let (Some(draft), Some(old), Some(new)) = (&draft, &before, &after.version) {
                draft.note_copy(old, Some(new)).await;
            }
            Ok(after)
        };
        self.store_attributes(target, call).await
    }

    /// Runs `call`, which changes the attributes of `target` in its store and returns the new ones.
    async fn store_attributes(
        self: &Arc<Self>,
        target: &Target,
        call: impl Future<Output = Result<Metadata, UfsError>>,
    ) -> Result<Attr, ClientError> {
        let changes = [change_of(&target.path)];
        let begun = self.metadata.coherence.seq();
        let metadata = Box::pin(self.change_beside_content(
            "changing the attributes of",
            target,
            &changes,
            call,
        ))
        .await?;
        let attr = Arc::new(target.attr(metadata));
        if !target.is_fixed {
            self.metadata
                .cache_written(&target.path, Arc::clone(&attr), begun);
        }
        self.rebase_draft(target, &attr).await;
        Ok((*attr).clone())
    }
}

/// Returns the versions of `target` around a change of attributes, if they differ and have the same
/// bytes. Another writer may have come between `before` and the change.
async fn versions_of_content(
    target: &Target,
    before: Option<Metadata>,
    after: &Metadata,
) -> Option<RenamedFile> {
    let new = after
        .version
        .clone()
        .filter(|_| after.kind == EntryKind::File && after.size > 0)?;
    let old = if let FileVersion::Local { mtime_ns, ino, .. } = new {
        let old = before.filter(|it| it.size == after.size)?.version?;
        let is_same = matches!(old, FileVersion::Local { mtime_ns: time, ino: number, .. } if (time, number) == (mtime_ns, ino));
        is_same.then_some(old)?
    } else {
        let call = ObjectCall::FormerVersion(new.clone());
        let Ok(ObjectAnswer::FormerVersion(old)) =
            target.ufs.object_call(&target.below, &call).await
        else {
            return None;
        };
        old
    };
    (old != new).then_some(RenamedFile {
        size: after.size,
        old,
        new: Some(new),
    })
}
