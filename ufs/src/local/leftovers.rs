//! Removes the files that a killed gateway leaves: long headers that no object has, and temporary
//! files on file systems that have no files without a name.
//!
//! While such a file is in doubt, a *note* `.millpond-headers/note.SUBJECT` has the path of its
//! object and the name of its writer's host. The writer keeps the note locked, so one of this host
//! that can be locked is left from a crash. The locks of other hosts may not be visible here, so
//! their notes must also be old.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use millpond_disk::LockableFile;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, Mode, OFlags};

use super::name_in_dir::NameInDir;
use super::root::Root;
use super::{long_headers, unfinished, unnamed};
use crate::environment::host_name;
use crate::error::UfsOp;
use crate::name::{LONG_HEADERS_DIR, is_well_formed};

/// Beginning of the name of a note.
const NOTE_PREFIX: &str = "note.";

/// Most bytes that are read of a note.
const MAX_NOTE_LEN: u64 = 1 << 16;

/// Shortest time between two sweeps.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Age from which the note of another host can count as abandoned.
const FOREIGN_NOTE_AGE: Duration = Duration::from_secs(24 * 3600);

/// A note. If it is dropped without being [removed](Self::remove), a sweep settles it.
#[derive(Debug)]
pub(super) struct Note {
    /// The name of long headers, or the id of a temporary file.
    subject: String,
    file: Option<(NameInDir, LockableFile)>,
}

/// The earliest time of the next sweep.
#[derive(Debug, Default)]
pub(super) struct SweepSchedule(Mutex<Option<Instant>>);

impl Note {
    /// Notes that `subject` belongs to the object at `path`. The change goes on if the note cannot
    /// be written, so that a full disk can be emptied.
    pub(super) fn new(root: &Root, subject: &str, path: &str) -> Self {
        let write = || {
            let own = long_headers::path_of(&format!("{NOTE_PREFIX}{subject}"));
            let place = unnamed::make_parents(root, UfsOp::Put, &own, 1).ok()?;
            let flags = OFlags::CREATE | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let mode = Mode::from_raw_mode(0o666);
            let fd = rustix::fs::openat(place.dir(), place.name(), flags, mode).ok()?;
            let mut file = LockableFile::from(File::from(fd));
            // The zero byte tells a whole path from the beginning of one.
            let is_written = file.try_lock().is_ok()
                && file.set_len(0).is_ok()
                && file
                    .write_all(format!("{path}\0{}", host_name()).as_bytes())
                    .is_ok();
            if is_written && root.is_durable() && file.sync_all().is_ok() {
                let _ = place.sync(root);
            }
            Some((place, file))
        };
        Self {
            file: write(),
            ..Self::unwritten(subject)
        }
    }

    /// Returns a note that exists only in memory.
    pub(super) fn unwritten(subject: &str) -> Self {
        Self {
            subject: subject.to_owned(),
            file: None,
        }
    }

    pub(super) fn subject(&self) -> &str {
        &self.subject
    }

    pub(super) fn remove(&self) {
        if let Some((place, _)) = &self.file {
            // The sweep removes one that stays.
            let _ = rustix::fs::unlinkat(place.dir(), place.name(), AtFlags::empty());
        }
    }
}

/// Settles the notes of writers that are gone, unless that was done just now. Servers call this
/// before their changes.
pub(super) fn sweep_if_due(root: &Root) {
    let begun = Instant::now();
    let is_due = |next: &Option<Instant>| root.is_server() && next.is_none_or(|next| next <= begun);
    let Some(mut next) = root.sweeps.0.try_lock().filter(|next| is_due(next)) else {
        return;
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW;
    let dir = root.open_below(UfsOp::List, LONG_HEADERS_DIR, flags).ok();
    let entries = dir.and_then(|dir| Dir::new(dir).ok());
    for entry in entries.into_iter().flatten().map_while(Result::ok) {
        let name = entry.file_name().to_str().unwrap_or_default();
        if let Some(subject) = name.strip_prefix(NOTE_PREFIX) {
            settle_if_abandoned(root, name, subject);
        }
    }
    // However many headers there are, sweeps take a thousandth of the time.
    *next = Some(begun + MIN_SWEEP_INTERVAL.max(begun.elapsed() * 1000));
}

fn settle_if_abandoned(root: &Root, name: &str, subject: &str) -> Option<()> {
    let place = NameInDir::open_parent(root, UfsOp::Remove, &long_headers::path_of(name)).ok()?;
    // NFS locks only files that are open for writing.
    let fd = place.open(OFlags::RDWR | OFlags::NONBLOCK).ok()?;
    let (file, mut text) = (LockableFile::from(File::from(fd)), String::new());
    file.try_lock().ok()?;
    (&*file).take(MAX_NOTE_LEN).read_to_string(&mut text).ok()?;
    if let Some((path, host)) = text
        .split_once('\0')
        .filter(|(path, _)| is_well_formed(path))
    {
        // Notes of 0.5.0 name no host.
        let is_foreign = !host.is_empty() && host != host_name();
        if is_foreign && file.metadata().ok()?.modified().ok()?.elapsed().ok()? < FOREIGN_NOTE_AGE {
            return None;
        }
        match subject.contains('-') {
            true => long_headers::remove_unless_at(root, subject, path),
            false => drop(unfinished::abort(root, path, subject)),
        }
    }
    rustix::fs::unlinkat(place.dir(), place.name(), AtFlags::empty()).ok()
}
