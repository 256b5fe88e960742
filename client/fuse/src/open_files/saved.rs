//! Open files in the shared records.

use std::sync::Arc;

use millpond_client::{
    Draft, FileHandle, Record, RecordKind, SavedOpenTime, SavedVersion, SharedRecords, Writer,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::OpenFiles;
use crate::callers::caller::RequestNumber;
use crate::callers::writer_processes::WriterProcesses;
use crate::inode::HandleGroup;
use crate::open_files::FuseFile;

/// An open file in the shared records.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedFile<'a> {
    opening: Opening,
    pub(crate) ino: u64,
    /// The version that the handle was opened on, unless that was a draft.
    pub(crate) version: Option<SavedVersion<'a>>,
    /// The number of the draft that it was opened on.
    pub(crate) draft: Option<u64>,
    writes: bool,
    /// The processes whose `close` uploads the file.
    processes: Vec<u32>,
    #[serde(skip_serializing_if = "SavedOpenTime::is_none")]
    pub(crate) opened: SavedOpenTime,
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
pub(super) struct HandleRecord(Mutex<Option<(Opening, Record)>>);

impl SavedFile<'_> {
    /// Returns the kernel's number of the file that the handle is passed through to.
    pub(crate) const fn registration(&self) -> Option<u32> {
        self.opening.registration
    }
}

impl FuseFile {
    /// Gives the new handle `fh` its place in `records`.
    pub(super) fn begin_saving(
        &mut self,
        records: &Arc<SharedRecords>,
        fh: u64,
        request: RequestNumber,
        registration: Option<u32>,
    ) {
        let opening = Opening {
            fh,
            request: request.original(),
            registration,
        };
        self.record = HandleRecord(Mutex::new(Some((opening, records.empty_record()))));
        self.save();
    }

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

impl OpenFiles {
    /// Returns the handle that an earlier process has opened for `request`, if that is resent.
    pub(crate) fn take_unanswered(&self, request: RequestNumber) -> Option<u64> {
        let original = request.is_resent().then(|| request.original())?;
        self.opened_by.lock().remove(&original)
    }

    /// Continues the handle `saved`, which is in `record` and was opened on `file` or `draft`.
    pub(crate) fn resume(
        &self,
        saved: &SavedFile<'_>,
        record: Record,
        file: Option<FileHandle>,
        draft: Option<&Arc<Draft>>,
        group: Arc<HandleGroup>,
    ) {
        let opening = saved.opening;
        let open = FuseFile {
            opened_size: file.as_ref().map_or(0, |file| file.attr().size),
            file: file.map(Arc::new),
            draft: draft.cloned(),
            writer: draft.filter(|_| saved.writes).map(Writer::reopen),
            writer_processes: WriterProcesses::resume(&saved.processes),
            record: HandleRecord(Mutex::new(Some((opening, record)))),
            // Only a new open can prove again that the kernel has no older pages.
            ..FuseFile::new(saved.ino, group, true)
        };
        self.insert(opening.fh, open);
        self.opened_by.lock().insert(opening.request, opening.fh);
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
