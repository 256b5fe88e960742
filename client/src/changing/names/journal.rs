//! Notes on local disk of directory renames in progress.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use millpond_proto::compiled_once;
use serde::{Deserialize, Serialize};

use super::claim::{NameClaim, claim_path};
use super::progress::{Obstacle, Progress, Step};
use super::{rename_changes, tree_move};
use crate::changing::ChangeService;
use crate::changing::notes::{AbandonedNote, Note, NoteDirectory};
use crate::cluster::namespace::MountedPath;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::metadata::turns::Turn;
use crate::metadata::unlinks::outcome_note;
use millpond_names::{UnlinkNote, UnlinkOutcome};

/// A line of a note.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Line {
    Entry(RenameEntry),
    /// Releases up to 0.7.0 write none, and read a note only up to the first.
    Step(Step),
}

/// A directory rename, as it is noted. The last one in a note counts.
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
    /// It has not begun, or its call has returned. Only the claim may have to be removed.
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
    progress: Progress,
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
        let mut rename = JournaledRename {
            note: None,
            entry: entry.clone(),
            progress: Progress::default(),
        };
        if let Some(notes) = self.0.clone() {
            let written = write_note(notes.dir().to_owned(), move || {
                let note = notes.create()?;
                note.add(&entry).inspect_err(|_| note.end())?;
                Ok(note)
            });
            rename.note = Some(Arc::new(written.await?));
        }
        Ok(rename)
    }
}

impl JournaledRename {
    /// Returns the rename that `note` with these `lines` describes; `None` if it has no entry.
    fn of_note(note: &Arc<Note>, lines: Vec<Line>) -> Option<Self> {
        let mut last_entry = None;
        let mut progress = Progress::default();
        for line in lines {
            match line {
                Line::Entry(entry) => last_entry = Some(entry),
                Line::Step(step) => progress.apply(step),
            }
        }
        Some(Self {
            note: Some(Arc::clone(note)),
            entry: last_entry?,
            progress,
        })
    }

    pub(super) const fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Notes the next `stage`. Returns when the note would survive a power failure.
    pub(super) async fn enter(&mut self, stage: Stage) -> Result<(), ClientError> {
        self.entry.stage = stage;
        self.add(Line::Entry(self.entry.clone())).await
    }

    /// Notes the next `step`.
    pub(super) async fn record(&mut self, step: Step) -> Result<(), ClientError> {
        self.add(Line::Step(step.clone())).await?;
        self.progress.apply(step);
        Ok(())
    }

    async fn add(&self, line: Line) -> Result<(), ClientError> {
        let Some(note) = self.note.clone() else {
            return Ok(());
        };
        write_note(note.path().to_owned(), move || {
            note.add(&line)?;
            match line {
                // The line that follows a listing syncs it, and a copy can be recognised without
                // its line.
                Line::Step(Step::Listed(_) | Step::Copied(..)) => Ok(()),
                // After a power failure of this machine, the store still has files at both paths.
                _ => note.sync(),
            }
        })
        .await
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
    /// There was nothing to finish.
    Unbegun,
    /// Both paths stay as they are.
    Dropped(Obstacle),
    /// It concerns another namespace.
    Elsewhere,
}

impl ChangeService {
    /// Finishes the directory renames in which an earlier client was interrupted, as far as they concern this
    /// namespace. Returns how many were finished. Failures are logged, and tried again by the next client.
    #[compiled_once]
    pub async fn finish_renames(self: &Arc<Self>) -> usize {
        let Some(notes) = self.journal.0.clone() else {
            return 0;
        };
        let dir = notes.dir().to_owned();
        let read = tokio::task::spawn_blocking(move || notes.abandoned::<Line>()).await;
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
            let note = Arc::new(note);
            let Some(mut rename) = JournaledRename::of_note(&note, lines) else {
                // The note was incomplete, and no file is copied before it is complete.
                end_note(note).await;
                continue;
            };
            let resumed = Box::pin(self.finish_rename(&mut rename)).await;
            let RenameEntry { from, to, .. } = rename.entry;
            match resumed {
                Ok(Resumed::Finished) => {
                    tracing::info!(from, to, "finished a directory rename");
                    finished += 1;
                }
                Ok(Resumed::Unbegun) => {}
                Ok(Resumed::Dropped(obstacle)) => tracing::warn!(
                    from,
                    to,
                    "an interrupted directory rename is not finished: {obstacle}"
                ),
                Ok(Resumed::Elsewhere) => {
                    tracing::debug!(note = path, "of another namespace");
                    continue;
                }
                Err(error) => {
                    tracing::error!(
                        from,
                        to,
                        note = path,
                        error = &error as &dyn std::error::Error,
                        "an interrupted directory rename cannot be finished: its files are divided between both paths"
                    );
                    continue;
                }
            }
            end_note(note).await;
        }
        finished
    }

    /// Finishes `rename`, unless others have changed its paths.
    async fn finish_rename(
        self: &Arc<Self>,
        rename: &mut JournaledRename,
    ) -> Result<Resumed, ClientError> {
        let entry = rename.entry.clone();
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
        let resuming = async {
            let resumed = match entry.stage {
                Stage::Unbegun => Resumed::Unbegun,
                Stage::Claimed | Stage::Unclaimed => {
                    let needed = (entry.stage == Stage::Claimed).then_some(&claim);
                    let moving = tree_move::resume(self, &source, &target, rename, needed);
                    let lifetime = self.cluster.timeouts().pending();
                    let obstacle = claim.keep_during(lifetime, Box::pin(moving)).await?;
                    obstacle.map_or(Resumed::Finished, Resumed::Dropped)
                }
            };
            claim.release().await?;
            Ok(resumed)
        };
        let mut changes = rename_changes(&source, &target, true);
        let note = self.metadata.unlink_note(&source);
        changes.extend(note.map(UnlinkNote::to_change));
        changes.push(change_of(&claim_path(&target.path)));
        let report = |resumed: &Result<Resumed, ClientError>| {
            let outcome = match resumed {
                Ok(Resumed::Finished) => UnlinkOutcome::Renamed,
                _ => UnlinkOutcome::Unknown,
            };
            Vec::from_iter(outcome_note(note, outcome))
        };
        self.run_change(Turn::Exclusive, &changes, resuming, report)
            .await
    }
}
