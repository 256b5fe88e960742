//! Notes on local disk of directory renames in progress.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use millpond_proto::change;
use serde::{Deserialize, Serialize};

use super::claim::{NameClaim, claim_path};
use super::move_tree;
use crate::changing::ChangeService;
use crate::changing::notes::{AbandonedNote, Note, NoteDirectory};
use crate::cluster::namespace::MountedPath;
use crate::cluster::target::Target;
use crate::error::ClientError;

/// A directory rename, as it is noted. The last line of a note counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RenameEntry {
    /// The URIs of the two directories. A mount finishes only renames within its own namespace, which it recognises by
    /// them.
    from_uri: String,
    to_uri: String,
    /// The paths of the two directories in the namespace.
    from: String,
    to: String,
    /// The id of its [claim](super::claim). Releases up to 0.6.0 have none.
    #[serde(default)]
    id: u64,
    #[serde(default)]
    stage: Stage,
}

/// The progress of a rename, which tells the next mount what to do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Neither directory has changed. Only the claim may have to be removed.
    Unbegun,
    /// It is to be finished if it still has its claim.
    Claimed,
    /// It is to be finished, and needs no claim.
    #[default]
    Unclaimed,
}

/// The notes of renames in progress; `None` if no directory for them is configured.
#[derive(Debug)]
pub(crate) struct RenameJournal(Option<Arc<NoteDirectory>>);

/// The note of one rename in progress.
#[derive(Debug)]
pub(super) struct JournaledRename {
    note: Option<Arc<Note>>,
    entry: RenameEntry,
}

impl RenameJournal {
    /// Returns the journal in `dir`, which is created on first use.
    pub(crate) fn new(dir: Option<PathBuf>) -> Self {
        Self(dir.map(|dir| Arc::new(NoteDirectory::new(dir))))
    }

    /// Notes that the rename `id` of `source` is about to claim `target`.
    pub(super) async fn begin(
        &self,
        source: &Target,
        target: &Target,
        id: u64,
    ) -> Result<JournaledRename, ClientError> {
        // The note is written before the first copy and removed after the last removal. So there is no moment in which
        // a crash leaves two half directories without a trace.
        let entry = RenameEntry {
            from_uri: source.ufs.object_uri(&source.below),
            to_uri: target.ufs.object_uri(&target.below),
            from: source.path.clone(),
            to: target.path.clone(),
            id,
            stage: Stage::Unbegun,
        };
        let Some(notes) = self.0.clone() else {
            return Ok(JournaledRename { note: None, entry });
        };
        let line = entry.clone();
        let written = write_note(notes.dir().to_owned(), move || {
            let note = notes.create()?;
            note.add(&line).inspect_err(|_| note.end())?;
            Ok(note)
        });
        let note = Some(Arc::new(written.await?));
        Ok(JournaledRename { note, entry })
    }
}

impl JournaledRename {
    pub(super) const fn stage(&self) -> Stage {
        self.entry.stage
    }

    /// Notes the next `stage`. Returns when that would survive a power failure.
    pub(super) async fn enter(&mut self, stage: Stage) -> Result<(), ClientError> {
        if let Some(note) = self.note.clone() {
            let line = RenameEntry {
                stage,
                ..self.entry.clone()
            };
            // Notes of written files are not synced, but this one is: after a power failure of this machine, the store
            // still has files at both paths.
            write_note(note.path().to_owned(), move || {
                note.add(&line).and_then(|()| note.sync())
            })
            .await?;
        }
        self.entry.stage = stage;
        Ok(())
    }

    /// Removes the note, since the rename has ended.
    pub(super) async fn end(self) {
        if let Some(note) = self.note {
            end_note(note).await;
        }
    }
}

/// Runs blocking `work`, which writes a note at `path`.
async fn write_note<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ClientError> {
    let written = tokio::task::spawn_blocking(work).await;
    written
        .map_err(io::Error::other)
        .flatten()
        .map_err(|error| ClientError::State {
            action: "write a note in",
            path: path.display().to_string(),
            source: Arc::new(error),
        })
}

async fn end_note(note: Arc<Note>) {
    let _ = tokio::task::spawn_blocking(move || note.end()).await;
}

/// The outcome for the note of an earlier client.
enum Resumed {
    Finished,
    /// The rename had not begun, or another one has got the name.
    Dropped,
    /// It concerns another namespace.
    Elsewhere,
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
            let Some(entry) = lines.last() else {
                // The note was incomplete, and no file is copied before it is complete.
                end_note(Arc::new(note)).await;
                continue;
            };
            match self.finish_rename(entry).await {
                Ok(Resumed::Finished) => {
                    tracing::info!(
                        from = entry.from,
                        to = entry.to,
                        "finished a directory rename"
                    );
                    end_note(Arc::new(note)).await;
                    finished += 1;
                }
                Ok(Resumed::Dropped) => end_note(Arc::new(note)).await,
                Ok(Resumed::Elsewhere) => tracing::debug!(note = path, "of another namespace"),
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

    /// Finishes the rename that `entry` describes.
    async fn finish_rename(self: &Arc<Self>, entry: &RenameEntry) -> Result<Resumed, ClientError> {
        // Entries at the new path are copies or newer files, so the rename can simply continue.
        let snapshot = self.cluster.snapshot();
        let is_mounted = |path| {
            let place = MountedPath::of(&snapshot.view().mounts, path);
            place.mount.is_some()
        };
        if !is_mounted(&entry.from) || !is_mounted(&entry.to) {
            return Ok(Resumed::Elsewhere);
        }
        let source = self.cluster.writable_target("rename", &entry.from).await?;
        let target = self.cluster.writable_target("rename", &entry.to).await?;
        if source.ufs.object_uri(&source.below) != entry.from_uri
            || target.ufs.object_uri(&target.below) != entry.to_uri
            || source.mount != target.mount
        {
            return Ok(Resumed::Elsewhere);
        }
        let claim = NameClaim::new(&target, entry.id);
        let goes_on = match entry.stage {
            Stage::Unbegun => false,
            Stage::Claimed => claim.is_held().await? || source.stat(None).await?.is_none(),
            Stage::Unclaimed => true,
        };
        if goes_on {
            let moving = Box::pin(move_tree::resume(&self.metadata, &source, &target));
            claim
                .keep_during(self.cluster.timeouts().pending(), moving)
                .await?;
        } else if entry.stage == Stage::Claimed {
            tracing::warn!(
                from = entry.from,
                to = entry.to,
                "an interrupted directory rename is not finished: it has lost its claim on the new name"
            );
        }
        claim.release().await?;
        let tree = |path: &str| change::PathChange {
            path: path.to_owned(),
            recursive: true,
        };
        self.metadata
            .announce(&[
                tree(&entry.from),
                tree(&entry.to),
                tree(&claim_path(&entry.to)),
            ])
            .await;
        Ok(if goes_on {
            Resumed::Finished
        } else {
            Resumed::Dropped
        })
    }
}
