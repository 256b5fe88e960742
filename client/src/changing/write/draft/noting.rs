//! Writes notes about a draft, for the next client.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::changing::write::recovery::note::{Begun, NoteLine, Whole};
use crate::changing::write::staging::staged::{NotePhase, StagedFile};
use crate::error::ClientError;

use super::Draft;

impl Draft {
    /// Runs blocking `work`, which changes the staging file. Before it, the note says that the store lacks changes;
    /// after it, `line` is added to the note. `action` names the work in errors.
    pub(crate) async fn change_file(
        &self,
        action: &'static str,
        file: &Arc<StagedFile>,
        line: Option<NoteLine>,
        work: impl Fn(&StagedFile) -> io::Result<()> + Send + 'static,
    ) -> Result<(), ClientError> {
        let first = match file.phase() {
            NotePhase::Changing | NotePhase::Gone => None,
            NotePhase::Whole => Some(NoteLine::Changing),
            NotePhase::Stored => self.first_line().await?,
        };
        let file = Arc::clone(file);
        self.blocking(action, move || {
            let staging = file.held.staging();
            staging.with_disk_room(|| file.append_to_note(first.clone()))?;
            staging.with_disk_room(|| work(&file))?;
            staging.with_disk_room(|| file.append_to_note(line.clone()))
        })
        .await
    }

    /// Returns the first line of a note, which names the file and its base version; `None` if no note is to be written.
    pub(super) async fn first_line(&self) -> Result<Option<NoteLine>, ClientError> {
        let staging = &self.service.staging;
        let (path, uri) = match self.path() {
            _ if staging.notes().is_none() => return Ok(None),
            Some(path) => {
                let target = self.service.cluster.writable_target("write", &path).await?;
                (path, target.ufs.object_uri(&target.below))
            }
            // The next process of this mount needs the file for the programs that have it open.
            None if staging.records().is_some() => Default::default(),
            None => return Ok(None),
        };
        let state = self.state();
        let below = state
            .base
            .as_ref()
            .map(|base| base.source().version.clone());
        Ok(Some(NoteLine::Begun(Box::new(Begun {
            path,
            uri,
            below,
            content: state.content.copy_for_note(),
            boot: staging.boot().to_owned(),
        }))))
    }

    /// Returns the line that says that `range` is staged; `None` if none is needed. `copied` says that the bytes come
    /// from the base version.
    pub(super) fn staged_line(&self, range: &Range<u64>, copied: bool) -> Option<NoteLine> {
        // A line is only needed where the base version shows through, and only for the first write.
        let state = self.state();
        let over = range.start..range.end.min(state.content.base());
        if over.is_empty() || (!copied && state.content.is_dirty(&over)) {
            return None;
        }
        Some(match copied {
            true => NoteLine::Copied(over),
            false => NoteLine::Staged(over),
        })
    }

    /// Adds `line` to the note. A failure is only logged: it costs the recovery after a crash.
    pub(crate) async fn note(&self, line: NoteLine) {
        let Some(file) = self.state().staged.file().map(Arc::clone) else {
            return;
        };
        if matches!(file.phase(), NotePhase::Gone | NotePhase::Stored) {
            return;
        }
        let written = self.blocking("write the note of", move || file.append_to_note(Some(line)));
        if let Err(error) = written.await {
            tracing::debug!(path = self.path(), %error, "a note was not written");
        }
    }

    /// Notes that the file is complete, with its size and attributes, so that the next client may send it.
    pub(crate) async fn note_complete(&self) {
        let whole = {
            let state = self.state();
            Whole::new(state.content.size(), &state.attributes, &state.change)
        };
        self.note(NoteLine::Whole(whole)).await;
    }

    /// Reports whether the staged bytes are in a file.
    #[cfg(test)]
    pub(crate) fn has_staging_file(&self) -> bool {
        self.state().staged.file().is_some()
    }

    /// Reports whether the next client would find the staged bytes.
    pub(crate) fn is_recoverable(&self) -> bool {
        let state = self.state();
        let file = state.staged.file();
        file.is_some_and(|file| file.phase() != NotePhase::Gone)
    }

    /// Keeps later mounts from taking the staging file for unsent changes, since the draft has lost its name.
    pub(super) fn disown_staging_file(&self) {
        let file = self.state().staged.file().map(Arc::clone);
        match file {
            Some(file) if self.service.staging.records().is_some() => file.mark_removed(),
            Some(file) => file.unlink(),
            None => {}
        }
    }

    /// Removes the staging file's name and note, so that the next client does not find the bytes. They stay usable
    /// here.
    pub(crate) fn unlink_staging_file(&self) {
        let file = self.state().staged.file().map(Arc::clone);
        if let Some(file) = file {
            file.unlink();
        }
    }
}
