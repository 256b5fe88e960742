//! Finishes the files that an earlier client was writing when it died: sends them, or keeps them for their user.
//!
//! | module | holds |
//! |---|---|
//! | `lost` | the record of the files that lack accepted bytes in their stores |
//! | `note` | the note beside a staging file |
//! | `rescue`, `unsent` | keeps files that could not be sent; their directory |

pub(super) mod lost;
pub(super) mod note;
pub(super) mod rescue;
pub(super) mod unsent;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::{ErrorKind, compiled_once};
use tokio::sync::oneshot;

use crate::changing::ChangeService;
use crate::changing::notes::{self, AbandonedNote, NoteOwner};
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::content_map::ByteSource;
use super::draft::Draft;
use super::draft::life::Crash;
use super::staging::staged::StagedFile;
use note::{NoteLine, RecoveredNote};
use rescue::move_to_unsent;
use unsent::Unsent;

/// Bytes that are compared at a time.
const STEP: u64 = 1 << 20;

/// Time for which notes that are in use at the start are checked again.
// A mount that is being stopped may still hold its notes when its successor starts.
const WATCH_TIME: Duration = Duration::from_secs(30);

/// Pause between two checks of notes in use.
const WATCH_PAUSE: Duration = Duration::from_millis(250);

/// The outcome for one file.
#[derive(Debug)]
enum RecoveryOutcome {
    /// The file was sent.
    Sent,
    /// The store already had the file, or nothing was written.
    Nothing,
    /// The file was kept for its user.
    Kept(Unsent),
    /// The file belongs to another namespace, and was left alone.
    Elsewhere,
}

impl ChangeService {
    /// Finishes the files that clients with the same staging directory were writing when they died, as far as they lie
    /// in this namespace.
    ///
    /// A file that was being closed or synced is complete: it is sent, if its store still has the version that it
    /// replaces. All others are [kept](crate::ChangeService::unsent) and logged. Returns when that is done, or after `patience`; the
    /// work then goes on in the background.
    #[compiled_once]
    pub async fn finish_writes(self: &Arc<Self>, patience: Duration) {
        let (done, ended) = oneshot::channel::<()>();
        let service = Arc::clone(self);
        self.cluster.tasks.start(async move {
            let in_use = service.finish_abandoned_writes().await;
            // The caller does not wait for clients that still run, since they may do so for long.
            drop(done);
            service.finish_late_writes(in_use).await;
        });
        if tokio::time::timeout(patience, ended).await.is_err() {
            tracing::info!(
                "still sending files of an earlier mount; this continues in the background"
            );
        }
    }

    /// Finishes the files of dead clients, and returns the paths of the notes of living ones.
    async fn finish_abandoned_writes(self: &Arc<Self>) -> Vec<PathBuf> {
        let staging = Arc::clone(&self.staging);
        let looking = tokio::task::spawn_blocking(move || {
            staging.count_unsent();
            match staging.notes() {
                Some(notes) => notes.scan::<NoteLine>(),
                None => Ok((Vec::new(), Vec::new())),
            }
        });
        let (left, in_use) = match looking.await.map_err(io::Error::other).flatten() {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(%error, "cannot look for unfinished files of earlier mounts");
                return Vec::new();
            }
        };
        for left in left {
            self.finish_note(left).await;
        }
        in_use
    }

    /// Finishes the files of clients that end shortly after this one has started. `in_use` are the paths of their
    /// notes.
    async fn finish_late_writes(self: &Arc<Self>, mut in_use: Vec<PathBuf>) {
        let end = tokio::time::Instant::now() + WATCH_TIME;
        while !in_use.is_empty() && tokio::time::Instant::now() < end {
            tokio::time::sleep(WATCH_PAUSE).await;
            let looking = tokio::task::spawn_blocking(move || {
                let mut left = Vec::new();
                in_use.retain(|path| match notes::take_over::<NoteLine>(path) {
                    Ok(NoteOwner::InUse) => true,
                    Ok(NoteOwner::Abandoned(note)) => {
                        left.push(note);
                        false
                    }
                    Ok(NoteOwner::Gone) | Err(_) => false,
                });
                (left, in_use)
            });
            let Ok((left, still_in_use)) = looking.await else {
                return;
            };
            for left in left {
                self.finish_note(left).await;
            }
            in_use = still_in_use;
        }
    }

    /// Finishes the file of one note, and logs the outcome.
    async fn finish_note(self: &Arc<Self>, AbandonedNote { note, lines }: AbandonedNote<NoteLine>) {
        let at = note.path().display().to_string();
        let path = lines.iter().rev().find_map(|line| match line {
            NoteLine::Begun(begun) => Some(begun.path.clone()),
            _ => None,
        });
        let name = note.name().to_owned();
        let outcome = self.finish_write(AbandonedNote { note, lines }).await;
        let lost = &self.staging.lost;
        match &outcome {
            Ok(RecoveryOutcome::Sent) => lost.note_recovered(&name, None),
            Ok(RecoveryOutcome::Kept(unsent)) => lost.note_recovered(&name, Some(&unsent.kept)),
            _ => {}
        }
        match outcome {
            Ok(RecoveryOutcome::Sent) => tracing::info!(
                path,
                "sent a file that was being closed when an earlier mount ended"
            ),
            Ok(RecoveryOutcome::Kept(unsent)) => tracing::error!(
                path = unsent.path,
                kept = %unsent.kept.display(),
                missing = unsent.missing.len(),
                "a mount before this one ended while a file was written, and it is not in its \
                 store: {}",
                unsent.why
            ),
            Ok(RecoveryOutcome::Nothing) => {}
            Ok(RecoveryOutcome::Elsewhere) => tracing::debug!(note = at, "of another namespace"),
            Err(error) => tracing::error!(
                path,
                note = at,
                error = &error as &dyn std::error::Error,
                "cannot finish a file that an earlier mount was writing; the next mount tries again"
            ),
        }
    }

    /// Opens the staging file beside a note, and finishes the file.
    async fn finish_write(
        self: &Arc<Self>,
        left: AbandonedNote<NoteLine>,
    ) -> Result<RecoveryOutcome, ClientError> {
        let AbandonedNote { note, lines } = left;
        let at = note.path().display().to_string();
        let failed = |source| ClientError::State {
            action: "open the staging file of",
            path: at,
            source: Arc::new(source),
        };
        let staging = Arc::clone(&self.staging);
        let opening = tokio::task::spawn_blocking(move || {
            let Some(file) = StagedFile::recovered(&staging, note)? else {
                return Ok(None);
            };
            let len = file.len()?;
            if lines.is_empty() && len > 0 {
                // The note did not reach the disk before the power failed.
                let why = "its note cannot be read";
                return move_to_unsent(&staging, &file, "", why, Vec::new())
                    .map(|kept| Some(Err(kept)));
            }
            let recovered = note::read(lines, len).filter(|note| !note.is_removed);
            if recovered.is_none() {
                file.unlink();
            }
            Ok(recovered.map(|recovered| Ok((file, recovered))))
        });
        match opening.await.map_err(io::Error::other).flatten() {
            Ok(Some(Ok((file, recovered)))) => self.finish_recovered(file, recovered).await,
            Ok(Some(Err(kept))) => Ok(RecoveryOutcome::Kept(kept)),
            Ok(None) => Ok(RecoveryOutcome::Nothing),
            Err(error) => Err(failed(error)),
        }
    }

    /// Sends the file if it was complete and its store still has the base version. Otherwise keeps it for its user.
    async fn finish_recovered(
        self: &Arc<Self>,
        file: StagedFile,
        recovered: RecoveredNote,
    ) -> Result<RecoveryOutcome, ClientError> {
        // The dead client's upload cannot be continued, since only the store knows its parts. It is aborted, and the
        // file is sent again.
        let Some(target) = self.target_of_note(&recovered).await? else {
            return Ok(RecoveryOutcome::Elsewhere);
        };
        abort_uploads(&target, &recovered.uploads).await;
        let below = recovered.begun.below.as_ref();
        let inode = below.and_then(|version| Some(version.inode()?.0));
        let now = self.stored_version(&target, inode).await?;
        let is_same =
            now.as_ref().map(|now| &now.source().version) == recovered.begun.below.as_ref();
        let crash = Crash {
            // A volume shows files while they are written, so it also gets unfinished ones.
            was_sending: recovered.whole.is_some()
                || now.as_ref().is_some_and(|now| now.attr().inode().is_some()),
            had_power: recovered.begun.boot == self.staging.boot(),
            has_all_bytes: !recovered.content.has_released(),
            is_base_current: is_same,
        };
        let base = now.filter(|_| is_same);
        let file = Arc::new(file);
        let draft = Draft::recovered(self, &target, base, &recovered, &file);
        if recovered.whole.is_some() && self.has_all_bytes(&draft, &target).await? {
            // The file had arrived, but its client died before it heard of that.
            draft.io().unlink_staging_file();
            return Ok(RecoveryOutcome::Nothing);
        }
        if let Some(why) = crash.reason_to_keep() {
            return rescue::complete_and_keep(draft.io(), &file, why)
                .await
                .map(RecoveryOutcome::Kept);
        }
        match draft.flush().await {
            Ok(()) => Ok(RecoveryOutcome::Sent),
            Err(error) if is_transient_failure(&error) => Err(error),
            // The last request of the dead client may arrive as late as this.
            Err(_) if self.has_all_bytes(&draft, &target).await? => {
                draft.io().unlink_staging_file();
                Ok(RecoveryOutcome::Nothing)
            }
            Err(error) => {
                let why = format!("it could not be sent: {error}");
                rescue::complete_and_keep(draft.io(), &file, &why)
                    .await
                    .map(RecoveryOutcome::Kept)
            }
        }
    }

    /// Returns the store path of the file that the note names; `None` if it belongs to another namespace.
    async fn target_of_note(
        &self,
        recovered: &RecoveredNote,
    ) -> Result<Option<Target>, ClientError> {
        match self
            .cluster
            .writable_target("write", &recovered.begun.path)
            .await
        {
            Ok(target) if target.ufs.object_uri(&target.below) == recovered.begun.uri => {
                Ok(Some(target))
            }
            Ok(_) => Ok(None),
            Err(error) if error.refusal().is_some() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Opens the version that the store has now at `target`, or of the file `inode` in a volume;
    /// `None` if there is no file.
    async fn stored_version(
        self: &Arc<Self>,
        target: &Target,
        inode: Option<u64>,
    ) -> Result<Option<FileHandle>, ClientError> {
        let Some(metadata) = target.stat(inode).await? else {
            return Ok(None);
        };
        let attr = target.attr(metadata);
        if !attr.is_file() {
            return Ok(None);
        }
        self.reading.open_target(target, Arc::new(attr)).map(Some)
    }

    /// Reports whether the store has a file of the same length, with all bytes that are staged in `draft`.
    pub(crate) async fn has_all_bytes(
        self: &Arc<Self>,
        draft: &Draft,
        target: &Target,
    ) -> Result<bool, ClientError> {
        let Some(stored) = self.stored_version(target, draft.inode()).await? else {
            return Ok(false);
        };
        let size = draft.size();
        if stored.attr().size != size {
            return Ok(false);
        }
        let plan = draft.io().stretches();
        let is_local = |from| matches!(from, ByteSource::Staged | ByteSource::Zeros);
        for stretch in plan.into_iter().filter(|stretch| is_local(stretch.from)) {
            let mut at = stretch.range.start;
            while at < stretch.range.end {
                if stretch.from == ByteSource::Zeros && at > stretch.range.start {
                    // Of a long hole only both ends are compared.
                    at = at.max(stretch.range.end.saturating_sub(STEP));
                }
                let len = (stretch.range.end - at).min(STEP) as u32;
                let theirs = match stored.read(at, len).await {
                    Ok(data) => data,
                    Err(error) if error.kind() == ErrorKind::Stale => return Ok(false),
                    Err(error) => return Err(error),
                };
                if draft.io().read_range(at..at + u64::from(len)).await? != theirs {
                    return Ok(false);
                }
                at += u64::from(len);
            }
        }
        Ok(true)
    }
}

/// Aborts the `uploads` to `target` that a dead client has begun.
pub(crate) async fn abort_uploads(target: &Target, uploads: &[String]) {
    // The newest first: earlier successors of that client have probably aborted the others.
    for upload in uploads.iter().rev() {
        if let Err(error) = target.ufs.abort_upload(&target.below, upload).await {
            tracing::warn!(
                path = target.path,
                upload,
                error = &error as &dyn std::error::Error,
                "an upload could not be aborted; `millpond gc` removes its parts"
            );
        }
    }
}

/// Reports whether another attempt may succeed later.
fn is_transient_failure(error: &ClientError) -> bool {
    error.refusal().is_none()
        && matches!(
            error.kind(),
            ErrorKind::Timeout | ErrorKind::Unavailable | ErrorKind::Busy | ErrorKind::Internal
        )
}

#[cfg(test)]
mod tests;
