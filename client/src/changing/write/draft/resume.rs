//! Continues the drafts that an earlier process of the same mount has saved.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use millpond_proto::compiled_once;

use crate::LockLease;
use crate::changing::ChangeService;
use crate::changing::names::entry_changes;
use crate::changing::write::content_map::ContentMap;
use crate::changing::write::recovery::abort_uploads;
use crate::changing::write::recovery::lost::LostFile;
use crate::changing::write::recovery::note::{self, NoteLine};
use crate::changing::write::staging::StagedBytes;
use crate::changing::write::staging::buffer::Buffer;
use crate::changing::write::staging::staged::{Staged, StagedFile};
use crate::changing::write::writer::Writer;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::reading::file::FileHandle;
use crate::records::{RecordId, RecordKind, SharedRecords};

use super::content::Content;
use super::life::{Life, SavedLife};
use super::other_writers::HeldLock;
use super::retained;
use super::saved::{DraftRecord, SavedDraft};
use super::state::DraftState;
use super::{Draft, log_timer};

/// A draft of an earlier process that this one continues.
#[derive(Debug)]
pub struct ResumedDraft {
    /// The draft's [number](Draft::number).
    pub number: u64,
    /// A handle on it. If it is the last one when it is dropped, the changes are sent.
    pub writer: Writer,
    /// True if the earlier process had a handle that may write.
    pub was_open: bool,
}

/// The staged bytes of a draft, and the place of each byte.
type StagedContent = (Staged, ContentMap);

impl ChangeService {
    /// Continues the drafts that an earlier process has saved in the records. Drafts whose bytes are gone count as
    /// [not stored](crate::FileSystem::not_stored). Must be called before [`finish_writes`](crate::ChangeService::finish_writes), which would put their files aside.
    ///
    /// # Errors
    /// If the records cannot be read, or a store cannot be opened. Nothing has changed then.
    #[compiled_once]
    pub async fn resume_drafts(self: &Arc<Self>) -> Result<Vec<ResumedDraft>, ClientError> {
        let Some(records) = self.staging.records() else {
            return Ok(Vec::new());
        };
        let unreadable = |source| ClientError::State {
            action: "read",
            path: "the saved drafts".to_owned(),
            source: Arc::new(source),
        };
        let all = records.read_all::<SavedDraft<'_>>(RecordKind::Draft);
        let mut all = all.map_err(unreadable)?;
        let lives = records.read_all::<(u64, SavedLife)>(RecordKind::DraftLife);
        let lives = lives.map_err(unreadable)?.into_iter();
        let lives: HashMap<_, _> = lives
            .map(|(id, (number, life))| (number, (id, life)))
            .collect();
        // Of several drafts with one path, the last gets it: one with changes, or else the newest.
        all.sort_by_key(|(_, saved)| (saved.is_changed(), saved.number));

        // Everything that can fail comes first. A draft that was built would be sent when an error drops it.
        let mut found = Vec::with_capacity(all.len());
        for (id, saved) in all {
            let target = self.cluster.find_target(&saved.path).await?;
            if let Some(target) = target.as_ref().filter(|_| saved.may_be_stored) {
                remove_unfinished_copies(target).await;
            }
            if let Some(target) = target.as_ref().filter(|_| saved.is_unannounced) {
                self.metadata.announce(&entry_changes(target)).await;
            }
            let base = match &saved.base {
                Some(base) => self.reading.reopen(base).await?,
                None => None,
            };
            found.push((id, saved, target, base));
        }
        let mut resumed = Vec::with_capacity(found.len());
        for (id, saved, target, base) in found {
            let (life_id, life) = lives.get(&saved.number).copied().unzip();
            let version = base.as_ref().map(FileHandle::file_id);
            let record = DraftRecord::adopt(records, (id, life_id), &saved, version);
            let life = Life::resume(life.unwrap_or_default(), saved.has_name);
            let (target, content) =
                match self.resume_content(&saved, records, target, base.as_ref()) {
                    Ok(found) => found,
                    Err(error) => {
                        self.note_not_resumed(&saved, base.as_ref(), &error);
                        continue;
                    }
                };
            let draft = self.resume_draft(&saved, (record, life), &target, base, content);
            // The earlier process has died while it was giving the draft up.
            if let Some(flaw) = life.given_up() {
                draft.note_lost(&flaw.to_string());
            }
            resumed.push(ResumedDraft {
                number: saved.number,
                writer: Writer::of(draft),
                was_open: saved.is_open,
            });
        }
        Ok(resumed)
    }

    /// Records that the draft `saved` over the version `base` cannot be continued because of `error`.
    fn note_not_resumed(
        &self,
        saved: &SavedDraft<'_>,
        base: Option<&FileHandle>,
        error: &io::Error,
    ) {
        tracing::error!(
            path = &*saved.path,
            %error,
            "cannot continue a file that was being written: programs that have it open get EIO"
        );
        // An open file may have a mapping, whose pages are refused from now on.
        if saved.has_name && (saved.is_changed() || saved.is_open) {
            let file = LostFile {
                path: (*saved.path).to_owned(),
                inode: base.and_then(|base| base.attr().inode_id()),
                version: base.map(FileHandle::file_id),
                size: saved.content.as_ref().map_or(u64::MAX, |it| it.size()),
                why: format!("the mount's process has ended, and {error}"),
                note: saved.note.as_deref().map(str::to_owned),
                named_at: saved.sharing.named_at,
                ..LostFile::default()
            };
            self.staging.lost.add(saved.number, file);
        }
    }

    /// Finds the bytes of the draft `saved`, and returns them with its `target`.
    fn resume_content(
        &self,
        saved: &SavedDraft<'_>,
        records: &SharedRecords,
        target: Option<Target>,
        base: Option<&FileHandle>,
    ) -> io::Result<(Target, StagedContent)> {
        let target = target.filter(|_| base.is_some() == saved.base.is_some());
        let target = target.ok_or_else(|| io::Error::other("no mount holds its path any more"))?;
        let content = match saved.bytes {
            Some(bytes) => self.resume_memory(saved, records, bytes)?,
            None => self.resume_file(saved, &target, base)?,
        };
        if let (Some(base), Some(note)) = (base, &saved.retained_note) {
            retained::resume(&self.staging, base, note)?;
        }
        Ok((target, content))
    }

    /// Builds the draft `saved` of the file `target`, over the version `base`.
    fn resume_draft(
        self: &Arc<Self>,
        saved: &SavedDraft<'_>,
        (record, life): (DraftRecord, Life),
        target: &Target,
        base: Option<FileHandle>,
        (staged, map): StagedContent,
    ) -> Arc<Draft> {
        let content = Content::new(map, staged, base.map(Arc::new));
        let mut state = DraftState::new(self, target, content);
        let sharing = &saved.sharing;
        if !saved.has_name {
            state.identity.set_path(None);
        }
        state.identity.set_exclusive(saved.exclusive);
        let version = state.content.base_id();
        (state.identity).resume(version, sharing.named_at.time(), sharing.unlinked);
        let initial = saved.attributes.clone().into_owned();
        (state.attributes).resume(initial, saved.change.clone().into_owned(), saved.modified);
        state.life = life;
        if saved.may_be_stored || state.others.has_unanswered() {
            state.note_unanswered_upload();
        }
        if saved.shared && state.content.is_changed() && !state.patches() {
            // The coordinators' locks have ended with the earlier process.
            state
                .others
                .on_lease(HeldLock::Until(Arc::new(LockLease::until(Duration::ZERO))));
        }
        let appends = (sharing.unsent.clone()).filter(|_| !sharing.keeps_offsets);
        state.others.resume(appends, saved.shared);
        if state.content.is_cut() && state.content.base() == 0 {
            state.others.on_emptied();
        }
        state.former = sharing.former_size.map(|size| {
            let content = Content::new(ContentMap::of_base(size), Staged::new(), None);
            Draft::nameless(self, target, content, state.attributes.stored())
        });
        if saved.may_be_stored {
            state.upload.on_doubt();
        }
        let draft = Draft::new(self, state, Some(record)).shared();
        let _ = draft.number.set(saved.number);
        if life.is_log() {
            draft.state().log_timer = log_timer::start(&draft);
        }
        match saved.has_name {
            true if draft.shows_former_file() || draft.is_unlinked() => {
                self.drafts.unlist(&saved.path, &draft)
            }
            true => self.drafts.insert(&saved.path, &draft),
            false => draft.io().disown_staging_file(),
        }
        draft
    }

    /// Returns the content of a short draft, whose `len` staged bytes are in the record `id`.
    fn resume_memory(
        &self,
        saved: &SavedDraft<'_>,
        records: &SharedRecords,
        (id, len): (Option<RecordId>, usize),
    ) -> io::Result<StagedContent> {
        if let Some(note) = &saved.note
            && let Some((unfinished, _)) = StagedFile::resume(&self.staging, note)?
        {
            unfinished.unlink();
        }
        let mut bytes = Buffer::default();
        if let Some(id) = id {
            let transaction = records.begin();
            bytes.write(
                0,
                transaction
                    .bytes(id, len)
                    .ok_or(io::ErrorKind::InvalidData)?,
            );
        }
        let held = StagedBytes::in_memory(&self.staging);
        held.set_beyond_budget(len as u64);
        let held = Some(held);
        let content = saved.content.clone().ok_or(io::ErrorKind::InvalidData)?;
        Ok((Staged::Memory { bytes, held }, content.into_owned()))
    }

    /// Returns the content of a draft that has a staging file.
    fn resume_file(
        &self,
        saved: &SavedDraft<'_>,
        target: &Target,
        base: Option<&FileHandle>,
    ) -> io::Result<StagedContent> {
        let found = match &saved.note {
            Some(note) => StagedFile::resume(&self.staging, note)?,
            None => None,
        };
        let unchanged = base.map(|base| ContentMap::of_base(base.attr().size));
        let Some((file, lines)) = found else {
            let gone =
                || io::Error::other("its bytes are not in a staging directory; see --staging-dir");
            let content = unchanged.filter(|_| saved.content.is_some());
            return Ok((Staged::new(), content.ok_or_else(gone)?));
        };
        let noted = note::read(lines, file.len()?).filter(|_| saved.content.is_none());
        let content = match noted {
            Some(noted) if noted.content.has_released() => {
                return Err(io::Error::other(
                    "its beginning was uploaded and removed to stay within --staging-size",
                ));
            }
            Some(noted) => {
                if noted.whole.is_some() {
                    // The program repeats its `close`. Until then, it may change the file again.
                    file.append_to_note(Some(NoteLine::Changing))?;
                }
                let (target, mut content) = (target.clone(), noted.content);
                let aborting = async move { abort_uploads(&target, &noted.uploads).await };
                self.cluster.tasks.start(aborting);
                // The note counts them as written, which would charge a sparse file with its whole length.
                for hole in file.holes(content.base()..content.size())? {
                    content.unstage(hole);
                }
                content
            }
            // A change that only the note or only the record has was not acknowledged, and the kernel repeats it.
            None => {
                let content = saved.content.clone().map(|content| content.into_owned());
                let content = content.or(unchanged).ok_or(io::ErrorKind::InvalidData)?;
                file.append_to_note(Some(NoteLine::Stored))?;
                file.resize(content.size())?;
                content
            }
        };
        file.held.set_beyond_budget(content.staged_len());
        Ok((Staged::File(Arc::new(file)), content))
    }
}

/// Removes the hidden files in which a dead process was writing `target`, if that is in a local directory. No note has
/// their names, and they would keep the directory from being removed.
async fn remove_unfinished_copies(target: &Target) {
    if !target.abilities.local_files {
        return;
    }
    let dir = target.below.rsplit_once('/').map_or("", |(dir, _)| dir);
    // The first page is that of the directory itself.
    let Some(Ok(page)) = target.ufs.unfinished_uploads(dir).next().await else {
        return;
    };
    let copies = page.into_iter().filter(|copy| copy.path == target.below);
    abort_uploads(target, &copies.map(|copy| copy.id).collect::<Vec<_>>()).await;
}
