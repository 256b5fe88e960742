//! The written bytes of a draft: in memory while they are few, and then in a staging file.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use millpond_ufs::parts::PartLayout;
use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::fs::{FallocateFlags, MemfdFlags, SeekFrom, fallocate, memfd_create, seek};
use rustix::io::{Errno, pread};

use crate::changing::notes::{self, Note, NoteOwner};
use crate::changing::write::recovery::note::NoteLine;

use super::buffer::Buffer;
use super::filled_parts::FilledParts;
use super::{StagedBytes, Staging};

/// Most bytes of a draft that stay in memory.
pub(crate) const IN_MEMORY: u64 = 1 << 20;

/// The written bytes of a draft, at their offsets in the file.
pub(crate) enum Staged {
    /// Few bytes, or none.
    Memory {
        bytes: Buffer,
        /// The memory that they take.
        held: Option<StagedBytes>,
    },
    /// A staging file.
    File(Arc<StagedFile>),
}

/// A staging file. It has the length of the draft, and zeros where nothing is staged beyond the base version.
///
/// It is deleted with its last user, unless it has a name and changes that the store does not have. Then the next
/// client finds it.
#[derive(Debug)]
pub(crate) struct StagedFile {
    data: Mutex<StagedData>,
    pub(crate) held: StagedBytes,
    named: Option<NotedFile>,
    pub(crate) filled: FilledParts,
}

/// The access to the bytes of a staging file.
#[derive(Debug)]
enum StagedData {
    /// By name, opened for each call.
    // So a named file takes only the descriptor of its note.
    Named(PathBuf),
    Open(Arc<File>),
}

/// The note beside a named staging file.
#[derive(Debug)]
struct NotedFile {
    state: Mutex<(NotePhase, Option<Note>)>,
    /// The name of the note in the staging directory.
    name: Box<str>,
    /// True if the draft has lost its name, so that no later mount wants its changes.
    is_removed: AtomicBool,
}

/// The state of a file, as its note tells it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotePhase {
    /// The store has the whole file.
    Stored,
    /// The file is being changed.
    Changing,
    /// The file is being closed or synced, and is complete.
    Whole,
    /// There is no note any more.
    Gone,
}

/// Length from which on a note is emptied when the store has the whole file.
const LONG_NOTE: u64 = 1 << 20;

impl Staged {
    /// Returns an empty buffer in memory.
    pub(crate) fn new() -> Self {
        Self::Memory {
            bytes: Buffer::default(),
            held: None,
        }
    }

    /// Returns the staging file, if there is one.
    pub(crate) fn file(&self) -> Option<&Arc<StagedFile>> {
        match self {
            Self::Memory { .. } => None,
            Self::File(file) => Some(file),
        }
    }

    /// Returns the bytes `range`, cut at the end, if the draft is in memory.
    pub(crate) fn in_memory(&mut self, range: &Range<u64>) -> Option<Bytes> {
        match self {
            Self::Memory { bytes, .. } => {
                Some(bytes.read(range.start as usize..range.end as usize))
            }
            Self::File(_) => None,
        }
    }
}

impl StagedFile {
    /// Creates an empty file without a name, which only this process can reach. It is in memory if no directory is
    /// writable.
    pub(crate) fn unnamed(staging: &Arc<Staging>) -> io::Result<Self> {
        match staging.create_unnamed() {
            Ok(file) => Ok(Self::open(file, StagedBytes::on_disk(staging))),
            Err(error) => Self::in_memory(staging, error),
        }
    }

    /// Creates an empty file that the next client would find, if a staging directory is configured.
    pub(crate) fn create(staging: &Arc<Staging>) -> io::Result<Self> {
        let Some(notes) = staging.notes() else {
            return Self::unnamed(staging);
        };
        let created = staging.with_disk_room(|| {
            let note = notes.create()?;
            let data = data_of(&note);
            match super::create_private(&data) {
                Ok(_) => Ok((data, note)),
                Err(error) => {
                    note.end();
                    Err(error)
                }
            }
        });
        match created {
            Ok((data, note)) => Ok(Self::named(staging, data, note, NotePhase::Stored)),
            Err(error) => Self::in_memory(staging, error),
        }
    }

    /// Creates a file in memory, since `error` prevented one on disk. Returns `error` if the process lacks resources.
    fn in_memory(staging: &Arc<Staging>, error: io::Error) -> io::Result<Self> {
        let errno = Errno::from_io_error(&error);
        if matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)) {
            return Err(error);
        }
        staging.warn_of_memory(&error);
        let file = memfd_create("millpond-staging", MemfdFlags::CLOEXEC)?;
        Ok(Self::open(
            file.into(),
            StagedBytes::in_memory_files(staging),
        ))
    }

    /// Returns the staging file for an open file without a name.
    fn open(file: File, held: StagedBytes) -> Self {
        Self {
            data: Mutex::new(StagedData::Open(Arc::new(file))),
            held,
            named: None,
            filled: FilledParts::default(),
        }
    }

    /// Opens the staging file that a dead client left beside `note`; `None` if there is none.
    pub(crate) fn recovered(staging: &Arc<Staging>, note: Note) -> io::Result<Option<Self>> {
        let data = data_of(&note);
        match data.metadata() {
            Ok(metadata) => {
                let found = Self::named(staging, data, note, NotePhase::Changing);
                found.held.set_beyond_budget(metadata.blocks() * 512);
                Ok(Some(found))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                note.end();
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Opens the staging file that a dead client left beside the note `name`, and returns it with the lines of the note;
    /// `None` if there is none.
    pub(crate) fn resume(
        staging: &Arc<Staging>,
        name: &str,
    ) -> io::Result<Option<(Self, Vec<NoteLine>)>> {
        let Some(dir) = staging.notes().map(|notes| notes.dir()) else {
            return Ok(None);
        };
        let NoteOwner::Abandoned(left) = notes::take_over(&dir.join(name))? else {
            return Ok(None);
        };
        Ok(Self::recovered(staging, left.note)?.map(|file| (file, left.lines)))
    }

    /// Creates an empty file for bytes that nobody has changed. A later mount deletes it.
    pub(crate) fn for_copy(staging: &Arc<Staging>) -> io::Result<Self> {
        let file = Self::create(staging)?;
        if let Some(named) = &file.named
            && let (_, Some(note)) = &*named.state.lock()
        {
            // An empty note would be taken for one that a power failure has cost its lines.
            note.add(&NoteLine::Stored)?;
        }
        Ok(file)
    }

    /// Returns the staging file at `data`, with its note.
    fn named(staging: &Arc<Staging>, data: PathBuf, note: Note, phase: NotePhase) -> Self {
        Self {
            data: Mutex::new(StagedData::Named(data)),
            held: StagedBytes::on_disk(staging),
            named: Some(NotedFile {
                name: note.name().into(),
                is_removed: AtomicBool::new(false),
                state: Mutex::new((phase, Some(note))),
            }),
            filled: FilledParts::default(),
        }
    }

    /// Returns the open file. A named one is opened for the caller.
    fn file(&self) -> io::Result<Arc<File>> {
        match &*self.data.lock() {
            StagedData::Open(file) => Ok(Arc::clone(file)),
            StagedData::Named(path) => {
                let file = File::options().read(true).write(true).open(path)?;
                Ok(Arc::new(file))
            }
        }
    }

    /// Returns the length in bytes. Blocks the thread.
    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.file()?.metadata()?.len())
    }

    /// Returns the name of the note; `None` if the file never had one.
    pub(crate) fn note_name(&self) -> Option<&str> {
        self.named.as_ref().map(|named| &*named.name)
    }

    /// Returns the parts of `range` that are holes, as far as the file system tells. Blocks the thread.
    pub(crate) fn holes(&self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        let (file, mut holes, mut at) = (self.file()?, Vec::new(), range.start);
        while at < range.end {
            let start = seek(&*file, SeekFrom::Hole(at)).unwrap_or(range.end);
            at = match seek(&*file, SeekFrom::Data(start)) {
                Ok(data) if data > start => data.min(range.end),
                Err(Errno::NXIO) => range.end,
                Ok(_) | Err(_) => break,
            };
            holes.extend((start < at).then_some(start..at));
        }
        Ok(holes)
    }

    /// Returns the state of the file, as the note tells it.
    pub(crate) fn phase(&self) -> NotePhase {
        let named = self.named.as_ref();
        named.map_or(NotePhase::Gone, |named| named.state.lock().0)
    }

    /// Adds `line` to the note, if there is one and it is about changes that the store does not have. Blocks the
    /// thread.
    pub(crate) fn append_to_note(&self, line: Option<NoteLine>) -> io::Result<()> {
        // Notes are not synced. After `kill -9` the kernel has everything that was written; after a power failure
        // nothing is sent anyway, but kept for its user.
        let (Some(named), Some(line)) = (&self.named, line) else {
            return Ok(());
        };
        let mut state = named.state.lock();
        let (phase, Some(note)) = &mut *state else {
            return Ok(());
        };
        let next = match (*phase, &line) {
            (NotePhase::Gone, _) => return Ok(()),
            (_, NoteLine::Begun(_)) => NotePhase::Changing,
            (NotePhase::Stored, _) => return Ok(()),
            (_, NoteLine::Changing) => NotePhase::Changing,
            (_, NoteLine::Whole(_)) => NotePhase::Whole,
            (_, NoteLine::Stored) => NotePhase::Stored,
            (same, _) => same,
        };
        if next == NotePhase::Stored && note.len()? > LONG_NOTE {
            note.clear()?;
        }
        note.add(&line)?;
        *phase = next;
        Ok(())
    }

    /// Removes the name and the note, so that no other client finds the file. It stays usable here. Blocks the thread.
    pub(crate) fn unlink(&self) {
        let opened = match self.phase() {
            NotePhase::Gone => return,
            _ => self.file(),
        };
        match opened {
            Ok(file) => {
                let named = std::mem::replace(&mut *self.data.lock(), StagedData::Open(file));
                self.remove(named);
            }
            // Too many files are open. The file is deleted with its last user, and the note tells the next client to
            // ignore it.
            Err(_) => {
                let _ = self.append_to_note(Some(NoteLine::Stored));
            }
        }
    }

    /// Records that the draft has lost its name. Unlike after [`unlink`](Self::unlink), the next process of this mount
    /// still finds the file; a later mount deletes it. Blocks the thread.
    pub(crate) fn mark_removed(&self) {
        if let Some(named) = &self.named {
            named.is_removed.store(true, Ordering::Relaxed);
        }
        if self.append_to_note(Some(NoteLine::Removed)).is_err() {
            self.unlink();
        }
    }

    /// Deletes the file that `data` names, and its note.
    fn remove(&self, data: StagedData) {
        let (Some(named), StagedData::Named(path)) = (&self.named, data) else {
            return;
        };
        let (_, note) = std::mem::replace(&mut *named.state.lock(), (NotePhase::Gone, None));
        // The note goes last: without one, the file would never be found.
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::warn!(
                file = %path.display(),
                %error,
                "cannot remove a staging file that is no longer needed"
            ),
            Ok(()) | Err(_) => {
                if let Some(note) = note {
                    note.end();
                }
            }
        }
    }

    /// Moves the file to `path`, in the same directory or below it, and ends its note. Blocks the thread.
    pub(crate) fn move_to(&self, path: &Path) -> io::Result<()> {
        let Some(named) = &self.named else {
            return Ok(());
        };
        let mut data = self.data.lock();
        if let StagedData::Named(before) = &*data {
            fs::rename(before, path)?;
            *data = StagedData::Named(path.to_owned());
            let (_, note) = std::mem::replace(&mut *named.state.lock(), (NotePhase::Gone, None));
            if let Some(note) = note {
                note.end();
            }
        }
        Ok(())
    }

    /// Cuts the file to `size`, or extends it with zeros. Blocks the thread.
    pub(crate) fn resize(&self, size: u64) -> io::Result<()> {
        self.filled.forget(&(size..u64::MAX));
        match self.file()?.set_len(size) {
            // This file system allows no file of that length. The bytes there are zeros until they are written, which
            // then fails.
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Ok(()),
            result => result,
        }
    }

    /// Writes `data` at `offset`. Blocks the thread.
    pub(crate) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.filled.forget(&(offset..offset + data.len() as u64));
        // The bytes are not synced. That would make every write slower, for a file that its program does not expect to
        // be safe yet.
        self.file()?.write_all_at(data, offset)
    }

    /// Does the same as [`write`](Self::write) at the end of a file that is sent in the parts of `cut` meanwhile. If the
    /// disk is fast, long writes bypass the page cache, and their parts are kept in memory until they are sent.
    pub(crate) fn append(&self, cut: &PartLayout, offset: u64, data: &[u8]) -> io::Result<()> {
        let Some(path) = self.path() else {
            return self.write(offset, data);
        };
        let Staging {
            buffers, direct, ..
        } = self.held.staging();
        let begin = |len| direct.suit(data.len()).then(|| buffers.take_to_fill(len))?;
        self.filled.append(cut, (offset, data), begin, |at, piece| {
            let done = direct.write(&path, at, piece);
            if done.len() < piece.len() {
                let file = self.file()?;
                file.write_all_at(&piece[..done.start], at)?;
                file.write_all_at(&piece[done.end..], at + done.end as u64)?;
            }
            Ok(())
        })
    }

    /// Returns the path of the file; `None` if it has none.
    fn path(&self) -> Option<PathBuf> {
        match &*self.data.lock() {
            StagedData::Named(path) => Some(path.clone()),
            StagedData::Open(_) => None,
        }
    }

    /// Does the same as [`read_into`](Self::read_into) for a part of an upload, which is read once.
    pub(crate) fn read_part(&self, buffer: &mut Vec<u8>, range: Range<u64>) -> io::Result<()> {
        // The first and the last page may be cached although the rest was written directly.
        if let Some(path) = self.path()
            && millpond_disk::direct::is_uncached(&*self.file()?, range.start.midpoint(range.end))
        {
            millpond_disk::direct::read(&path, range.start, buffer);
        }
        self.read_into(buffer, range)
    }

    /// Returns the bytes `range`, with zeros beyond the end of the file. Blocks the thread.
    pub(crate) fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let len = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        let mut buffer = Vec::with_capacity(len);
        self.read_into(&mut buffer, range)?;
        Ok(buffer)
    }

    /// Reads the bytes `range` into `buffer`, behind those that it has, with zeros beyond the end of the file. Blocks
    /// the thread.
    fn read_into(&self, buffer: &mut Vec<u8>, range: Range<u64>) -> io::Result<()> {
        let len = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        // The buffer is not cleared first, since parts of an upload are long.
        buffer.reserve_exact(len.saturating_sub(buffer.len()));
        let file = self.file()?;
        while buffer.len() < len {
            let at = range.start + buffer.len() as u64;
            match pread(&*file, spare_capacity(buffer), at) {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        // The buffer may have more capacity than requested.
        buffer.resize(len, 0);
        Ok(())
    }

    /// Fills `range` with zeros, and frees its disk space. Blocks the thread.
    pub(crate) fn clear(&self, range: Range<u64>) -> io::Result<()> {
        self.filled.forget(&range);
        let file = self.file()?;
        let range = range.start..range.end.min(file.metadata()?.len());
        if range.is_empty() {
            return Ok(());
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match fallocate(&*file, flags, range.start, range.end - range.start) {
            Ok(()) => Ok(()),
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => write_zeros(&file, range),
            Err(errno) => Err(errno.into()),
        }
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        let is_removed = |named: &NotedFile| named.is_removed.load(Ordering::Relaxed);
        let is_unwanted = match self.phase() {
            NotePhase::Stored => true,
            NotePhase::Changing | NotePhase::Whole => self.named.as_ref().is_some_and(is_removed),
            NotePhase::Gone => false,
        };
        if is_unwanted {
            let data = std::mem::replace(self.data.get_mut(), StagedData::Named(PathBuf::new()));
            self.remove(data);
        }
    }
}

/// Returns the path of the staging file that belongs to `note`.
fn data_of(note: &Note) -> PathBuf {
    note.path().with_extension("data")
}

/// Overwrites the data in `range` with zeros. Skips holes, however long they are.
fn write_zeros(file: &File, range: Range<u64>) -> io::Result<()> {
    let zeros = vec![0; 1 << 20];
    let mut at = range.start;
    while at < range.end {
        at = match seek(file, SeekFrom::Data(at)) {
            Ok(data) => data,
            Err(Errno::NXIO) => break,
            // The file system does not report its holes.
            Err(_) => at,
        };
        let end = seek(file, SeekFrom::Hole(at)).unwrap_or(range.end);
        let end = end.min(range.end);
        while at < end {
            let len = (end - at).min(zeros.len() as u64);
            file.write_all_at(&zeros[..len as usize], at)?;
            at += len;
        }
    }
    Ok(())
}

impl fmt::Debug for Staged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory { bytes, .. } => f.debug_tuple("Memory").field(&bytes.len()).finish(),
            Self::File(file) => f.debug_tuple("File").field(file).finish(),
        }
    }
}
