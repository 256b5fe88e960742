//! Notes on local disk of work in progress. If a client dies, the next one finds them.
//!
//! A note is a file of lines. Each is a JSON value with its checksum, so that a half-written line is recognised. The
//! file is locked while its client lives, so that work in progress is not taken for interrupted work.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use millpond_disk::{LockableFile, make_private_dir};
use millpond_proto::checksum::crc32c;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// File name extension of notes.
const EXTENSION: &str = "note";

/// A directory of notes. Several clients may share it.
#[derive(Debug)]
pub(crate) struct NoteDirectory {
    dir: PathBuf,
    next: AtomicU64,
}

/// An open note, with its lock. The file remains when this is dropped, unless the note was [ended](Self::end).
#[derive(Debug)]
pub(crate) struct Note {
    path: PathBuf,
    file: LockableFile,
}

/// A note whose client has died.
#[derive(Debug)]
pub(crate) struct AbandonedNote<T> {
    pub(crate) note: Note,
    /// The values of its lines, up to the first damaged one.
    pub(crate) lines: Vec<T>,
}

impl NoteDirectory {
    /// Returns the directory of notes `dir`, which is created on first use.
    pub(crate) const fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            next: AtomicU64::new(0),
        }
    }

    /// Returns the directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Creates an empty note.
    pub(crate) fn create(&self) -> io::Result<Note> {
        make_private_dir(&self.dir)?;
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let (random, process) = (rand::random::<u32>(), std::process::id());
            let name = format!("{random:08x}-{process}-{number}.{EXTENSION}");
            let path = self.dir.join(name);
            let file = OpenOptions::new()
                .append(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)
                .map(LockableFile::from)?;
            // Another client that looks for abandoned notes may have locked the file first, and removed it because it
            // was empty.
            if lock(&file)? && file.metadata()?.nlink() > 0 {
                return Ok(Note { path, file });
            }
        }
    }

    /// Takes over all notes whose clients have died.
    pub(crate) fn abandoned<T: DeserializeOwned>(&self) -> io::Result<Vec<AbandonedNote<T>>> {
        Ok(self.scan()?.0)
    }

    /// Takes over all notes whose clients have died, and also returns the paths of notes that are in use.
    pub(crate) fn scan<T: DeserializeOwned>(
        &self,
    ) -> io::Result<(Vec<AbandonedNote<T>>, Vec<PathBuf>)> {
        let (mut left, mut in_use) = (Vec::new(), Vec::new());
        let files = match fs::read_dir(&self.dir) {
            Ok(files) => files,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((left, in_use)),
            Err(error) => return Err(error),
        };
        for file in files {
            let path = file?.path();
            if path.extension().is_none_or(|ext| ext != EXTENSION) {
                continue;
            }
            match take_over(&path)? {
                NoteOwner::Abandoned(note) => left.push(note),
                NoteOwner::InUse => in_use.push(path),
                NoteOwner::Gone => {}
            }
        }
        Ok((left, in_use))
    }
}

/// The state of a note's client.
#[derive(Debug)]
pub(crate) enum NoteOwner<T> {
    /// The client has died, and the caller has taken over the note.
    Abandoned(AbandonedNote<T>),
    /// The client lives.
    InUse,
    /// The client has ended the note.
    Gone,
}

/// Takes over the note at `path`, if its client has died.
pub(crate) fn take_over<T: DeserializeOwned>(path: &Path) -> io::Result<NoteOwner<T>> {
    let file = match OpenOptions::new().append(true).open(path) {
        Ok(file) => LockableFile::from(file),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(NoteOwner::Gone),
        Err(error) => return Err(error),
    };
    if !lock(&file)? {
        return Ok(NoteOwner::InUse);
    }
    // The client may have ended the note after it was opened here and before it was locked. The file then has no name,
    // and nothing is left to be done.
    if file.metadata()?.nlink() == 0 {
        return Ok(NoteOwner::Gone);
    }
    let text = fs::read(path)?;
    let lines = parse(&text);
    if text.last().is_some_and(|last| *last != b'\n') {
        // Lines that are added behind half a line could not be read.
        let last_line_feed = text.iter().rposition(|byte| *byte == b'\n');
        file.set_len(last_line_feed.map_or(0, |at| at as u64 + 1))?;
    }
    let path = path.to_owned();
    Ok(NoteOwner::Abandoned(AbandonedNote {
        note: Note { path, file },
        lines,
    }))
}

impl Note {
    /// Returns the path of the note.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the name of the note in its directory.
    pub(crate) fn name(&self) -> &str {
        let name = self.path.file_name().and_then(|name| name.to_str());
        name.unwrap_or_default()
    }

    /// Adds a line. It survives the death of this process at once, and a power failure after [`sync`](Self::sync).
    pub(crate) fn add(&self, line: &impl Serialize) -> io::Result<()> {
        let json = serde_json::to_vec(line)?;
        let mut text = format!("{:08x} ", crc32c(&json)).into_bytes();
        text.extend_from_slice(&json);
        text.push(b'\n');
        // The whole line is written in one call, so that a process that dies leaves at most its last line incomplete.
        let written = (&*self.file).write(&text)?;
        if written < text.len() {
            // Lines after a part of one would not be read.
            self.file.set_len(self.len()? - written as u64)?;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Removes all lines.
    pub(crate) fn clear(&self) -> io::Result<()> {
        self.file.set_len(0)
    }

    /// Returns the length of the note in bytes.
    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Syncs the note and its directory to disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()?;
        let dir = self.path.parent().unwrap_or_else(|| Path::new("."));
        // Without a sync of the directory, a power failure could lose the name of the file although its bytes are on
        // disk.
        File::open(dir)?.sync_all()
    }

    /// Deletes the note, since the work has ended.
    pub(crate) fn end(&self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(
                note = %self.path.display(),
                %error,
                "cannot remove a note that is no longer needed"
            );
        }
    }
}

/// Locks the file for this process. Returns `false` if another process has the lock.
fn lock(file: &LockableFile) -> io::Result<bool> {
    // The kernel releases the lock when the process dies, however it dies.
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Parses the lines of a note, up to the first damaged one.
fn parse<T: DeserializeOwned>(text: &[u8]) -> Vec<T> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    let value = |line: &[u8]| {
        let (sum, json) = line.strip_suffix(b"\n")?.split_at_checked(9)?;
        let sum = u32::from_str_radix(std::str::from_utf8(sum).ok()?.trim_end(), 16).ok()?;
        let value = serde_json::from_slice(json).ok()?;
        (crc32c(json) == sum).then_some(value)
    };
    lines.map_while(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_read_up_to_its_first_damaged_line_once_its_client_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let notes = NoteDirectory::new(dir.path().join("notes"));
        assert!(notes.abandoned::<String>().unwrap().is_empty());
        let note = notes.create().unwrap();
        note.add(&"one").unwrap();
        note.add(&"two").unwrap();
        assert!(
            notes.abandoned::<String>().unwrap().is_empty(),
            "the note is in use"
        );
        let path = note.path().to_owned();
        let _in_a_child = note.file.try_clone().unwrap();
        drop(note);
        let read = || {
            let left = notes.abandoned::<String>().unwrap();
            left.into_iter().flat_map(|left| left.lines).collect()
        };
        let lines: Vec<String> = read();
        assert_eq!(lines, ["one", "two"]);
        // The second line is cut off. Then the first one is changed too.
        let mut text = fs::read(&path).unwrap();
        text.pop();
        fs::write(&path, &text).unwrap();
        let lines: Vec<String> = read();
        assert_eq!(lines, ["one"]);
        text[11] ^= 1;
        fs::write(&path, &text).unwrap();
        let lines: Vec<String> = read();
        assert!(lines.is_empty());
        notes.abandoned::<String>().unwrap()[0].note.end();
        assert!(notes.abandoned::<String>().unwrap().is_empty());
    }
}
