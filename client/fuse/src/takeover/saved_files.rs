//! Open files in the shared records.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use fuser::FileHandle;
use millpond_client::{
    Draft, FileHandle as ClientFile, Record, RecordId, RecordKind, SavedOpenTime, SavedVersion,
    Writer,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::SavedState;
use crate::callers::caller::RequestNumber;
use crate::callers::writer_processes::WriterProcesses;
use crate::mount_state::MountState;
use crate::open_files::FuseFile;
use crate::open_files::locked_appends::AppendChecks;

/// An open file in the shared records.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedFile<'a> {
    opening: Opening,
    pub(super) ino: u64,
    /// The version that the handle was opened on, unless that was a draft.
    pub(super) version: Option<SavedVersion<'a>>,
    /// The number of the draft that it was opened on.
    draft: Option<u64>,
    writes: bool,
    /// The processes whose `close` uploads the file.
    processes: Vec<u32>,
    #[serde(skip_serializing_if = "SavedOpenTime::is_none")]
    pub(super) opened: SavedOpenTime,
}

/// The facts about a handle that only its record needs.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Opening {
    fh: u64,
    /// The number of the request that has opened it.
    request: u64,
    /// The kernel's number of the file that the handle is passed through to.
    registration: Option<u32>,
}

/// The record of an open file, if the mount saves its state and the handle is not released.
#[derive(Debug, Default)]
pub(crate) struct HandleRecord(Mutex<Option<(Opening, Record)>>);

/// Adds `open` to the open files of `mount`, saves it, and returns its number. `request` has opened
/// it; `registration` is the kernel's number of the file that it is passed through to.
pub(crate) fn add_file(
    mount: &MountState,
    mut open: FuseFile,
    request: RequestNumber,
    registration: Option<u32>,
) -> FileHandle {
    let fh = mount.open.files.new_number();
    if let Some(saved) = &mount.saved {
        let opening = Opening {
            fh,
            request: request.original(),
            registration,
        };
        open.record = HandleRecord(Mutex::new(Some((opening, saved.records.empty_record()))));
        open.save();
    }
    mount.open.files.insert_at(fh, open);
    let count = mount.open.files.len();
    mount.metrics.exported.open_files.set(count as i64);
    FileHandle(fh)
}

impl FuseFile {
    /// Saves the handle, if it has a record.
    pub(crate) fn save(&self) {
        let Some((opening, record)) = &mut *self.record.0.lock() else {
            return;
        };
        let saved = SavedFile {
            opening: *opening,
            ino: self.ino,
            version: self.file.as_ref().map(|file| file.saved_version()),
            draft: self.draft.as_ref().and_then(|draft| draft.number()),
            writes: self.writer.is_some(),
            processes: self.writer_processes.processes(),
            opened: SavedOpenTime::of(self.file.as_deref()),
        };
        record.save(RecordKind::FileHandle, &saved);
    }

    /// Removes the record of the handle for good.
    pub(crate) fn stop_saving(&self) {
        *self.record.0.lock() = None;
    }
}

impl SavedState {
    /// Returns the handle that an earlier process has opened for `request`, if that is resent.
    pub(crate) fn take_unanswered(&self, request: RequestNumber) -> Option<u64> {
        let original = request.is_resent().then(|| request.original())?;
        self.opened_by.lock().remove(&original)
    }

    /// Continues the handle `saved`, whose record is `id` and whose version is `file`. The handles of
    /// its inode read the draft with the number `inode_draft`. Returns false if the version or a
    /// draft is missing.
    pub(super) fn resume_file(
        &self,
        mount: &MountState,
        (id, saved): (RecordId, SavedFile<'_>),
        file: Option<ClientFile>,
        inode_draft: Option<u64>,
        drafts: &HashMap<u64, Arc<Draft>>,
    ) -> bool {
        let record = self.records.adopt(id);
        let find = |number: Option<u64>| {
            number
                .map(|number| drafts.get(&number).ok_or(()))
                .transpose()
        };
        let (Ok(draft), Ok(inode_draft)) = (find(saved.draft), find(inode_draft)) else {
            return false;
        };
        if file.is_none() && draft.is_none() {
            return false;
        }
        let (ino, opening) = (saved.ino, saved.opening);
        let stored = file.as_ref().map(|file| {
            (
                file.file_id(),
                mount.attr_defaults.file_attr(ino, file.attr()),
            )
        });
        let group = {
            let mut inodes = mount.inodes.lock();
            inodes.resume_open(ino, stored, inode_draft);
            inodes.handle_group(ino)
        };
        let backing = || file.as_ref()?.backing();
        mount
            .kernel
            .passthrough
            .resume_open(ino, opening.registration, backing);
        let open = FuseFile {
            ino,
            opened_size: file.as_ref().map_or(0, |file| file.attr().size),
            file: file.map(Arc::new),
            draft: draft.cloned(),
            writer: draft.filter(|_| saved.writes).map(Writer::reopen),
            writer_processes: WriterProcesses::resume(&saved.processes),
            append_checks: AppendChecks::default(),
            group,
            // Only a new open can prove again that the kernel has no older pages.
            pages_unconfirmed: AtomicBool::new(false),
            record: HandleRecord(Mutex::new(Some((opening, record)))),
        };
        mount.open.files.insert_at(opening.fh, open);
        self.opened_by.lock().insert(opening.request, opening.fh);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_unchanged() {
        let saved = SavedFile {
            opening: Opening {
                fh: 1,
                request: 2,
                registration: Some(3),
            },
            ino: 4,
            version: None,
            draft: Some(5),
            writes: true,
            processes: vec![6, 7],
            opened: SavedOpenTime::default(),
        };
        crate::takeover::assert_format(&saved, 0xdab1_7a96);
    }
}
