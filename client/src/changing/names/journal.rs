//! Notes on local disk of directory renames in progress.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use millpond_proto::change;
use serde::{Deserialize, Serialize};

use super::move_tree;
use crate::changing::ChangeService;
use crate::changing::notes::{AbandonedNote, Note, NoteDirectory};
use crate::cluster::namespace::MountedPath;
use crate::cluster::target::Target;
use crate::error::ClientError;

/// A directory rename, as it is noted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RenameEntry {
    /// The URIs of the two directories. A mount finishes only renames within its own namespace, which it recognises by
    /// them.
    from_uri: String,
    to_uri: String,
    /// The paths of the two directories in the namespace.
    from: String,
    to: String,
}

/// The notes of renames in progress; `None` if no directory for them is configured.
#[derive(Debug)]
pub(crate) struct RenameJournal(Option<Arc<NoteDirectory>>);

/// The note of one rename in progress.
#[derive(Debug)]
pub(super) struct JournaledRename(Option<Note>);

impl RenameJournal {
    /// Returns the journal in `dir`, which is created on first use.
    pub(crate) fn new(dir: Option<PathBuf>) -> Self {
        Self(dir.map(|dir| Arc::new(NoteDirectory::new(dir))))
    }

    /// Notes that `source` is about to be renamed to `target`. Returns when the note would survive a power failure.
    pub(super) async fn begin(
        &self,
        source: &Target,
        target: &Target,
    ) -> Result<JournaledRename, ClientError> {
        // The note is written before the first copy and removed after the last removal. So there is no moment in which
        // a crash leaves two half directories without a trace.
        let Some(notes) = self.0.clone() else {
            return Ok(JournaledRename(None));
        };
        let entry = RenameEntry {
            from_uri: source.ufs.object_uri(&source.below),
            to_uri: target.ufs.object_uri(&target.below),
            from: source.path.clone(),
            to: target.path.clone(),
        };
        let dir = notes.dir().to_owned();
        let written = tokio::task::spawn_blocking(move || {
            let note = notes.create()?;
            // Notes of written files are not synced, but this one is: after a power failure of this machine, the store
            // still has files at both paths.
            let written = note.add(&entry).and_then(|()| note.sync());
            if written.is_err() {
                note.end();
            }
            written.map(|()| note)
        });
        match written.await.map_err(io::Error::other).flatten() {
            Ok(note) => Ok(JournaledRename(Some(note))),
            Err(error) => Err(ClientError::State {
                action: "write a note in",
                path: dir.display().to_string(),
                source: Arc::new(error),
            }),
        }
    }
}

impl JournaledRename {
    /// Removes the note, since the rename has ended.
    pub(super) async fn end(self) {
        if let Some(note) = self.0 {
            let _ = tokio::task::spawn_blocking(move || note.end()).await;
        }
    }
}

impl ChangeService {
    /// Finishes the directory renames in which an earlier client was interrupted. Returns how many were finished.
    pub(crate) async fn finish_renames(self: &Arc<Self>) -> usize {
        let Some(notes) = self.journal.0.clone() else {
            return 0;
        };
        let dir = notes.dir().to_owned();
        let read = tokio::task::spawn_blocking(move || notes.abandoned::<RenameEntry>()).await;
        let left = match read.map_err(io::Error::other).flatten() {
            Ok(left) => left,
            Err(error) => {
                tracing::warn!(
                    dir = %dir.display(),
                    %error,
                    "cannot look for directory renames that were interrupted"
                );
                return 0;
            }
        };
        let mut finished = 0;
        for AbandonedNote { note, lines } in left {
            let path = note.path().display().to_string();
            let Some(entry) = lines.first() else {
                // The note was incomplete, and no file is copied before it is complete.
                JournaledRename(Some(note)).end().await;
                continue;
            };
            match self.finish_rename(entry).await {
                Ok(true) => {
                    tracing::info!(
                        from = entry.from,
                        to = entry.to,
                        "finished a directory rename"
                    );
                    JournaledRename(Some(note)).end().await;
                    finished += 1;
                }
                Ok(false) => tracing::debug!(note = path, "of another namespace"),
                Err(error) => tracing::error!(
                    from = entry.from,
                    to = entry.to,
                    note = path,
                    error = &error as &dyn std::error::Error,
                    "an interrupted directory rename cannot be finished: its files are divided between both paths"
                ),
            }
        }
        finished
    }

    /// Finishes the rename that `entry` describes. Returns `false` if it concerns another namespace.
    async fn finish_rename(self: &Arc<Self>, entry: &RenameEntry) -> Result<bool, ClientError> {
        // Entries at the new path are copies or newer files, so the rename can simply continue.
        let snapshot = self.cluster.snapshot();
        let is_mounted = |path| {
            let place = MountedPath::of(&snapshot.view().mounts, path);
            place.mount.is_some()
        };
        if !is_mounted(&entry.from) || !is_mounted(&entry.to) {
            return Ok(false);
        }
        let source = self.cluster.writable_target("rename", &entry.from).await?;
        let target = self.cluster.writable_target("rename", &entry.to).await?;
        if source.ufs.object_uri(&source.below) != entry.from_uri
            || target.ufs.object_uri(&target.below) != entry.to_uri
            || source.mount != target.mount
        {
            return Ok(false);
        }
        move_tree::resume(&source, &target).await?;
        let tree = |path: &str| change::PathChange {
            path: path.to_owned(),
            recursive: true,
        };
        self.metadata
            .announce(&[tree(&entry.from), tree(&entry.to)])
            .await;
        Ok(true)
    }
}
