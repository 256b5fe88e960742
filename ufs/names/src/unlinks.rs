//! Tells a file that was written in place from another file of the same name. Stores show only a
//! new version for both.
//!
//! A call that removes, renames or replaces a name announces a note with its changes. Files that were
//! opened before its end count as the old ones. A rename then adds a second note, which names the new
//! one, and returns only when all have heard of its end.
//!
//! A note is the change of a path below that name which no file can have, so nodes of every release pass it on.

use std::time::{Duration, Instant};

use hashlink::LinkedHashMap;
use millpond_proto::change::parent;
use millpond_proto::{FileId, PathChange};
use millpond_ufs::name::UNFINISHED;

/// Most bytes that one log takes.
const MAX_BYTES: usize = 8 << 20;

/// Bytes that an entry takes beside its path.
const ENTRY_BYTES: usize = 256;

/// Says that the file or directory at `path` loses its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnlinkNote<'a> {
    /// The name.
    pub path: &'a str,
    /// A random number, by which the end of a call is told from the beginning of the next.
    pub id: u64,
    /// `Some` in the second note of a rename: the version that has got the name, if that is known.
    pub successor: Option<Option<FileId>>,
}

impl<'a> UnlinkNote<'a> {
    /// Returns the change as which the note is announced.
    pub fn to_change(self) -> PathChange {
        let successor = match self.successor {
            None => String::new(),
            Some(None) => "-".to_owned(),
            Some(Some(version)) => format!("-{version}"),
        };
        PathChange {
            path: format!("{}/{UNFINISHED}unlink/{}{successor}", self.path, self.id),
            recursive: false,
        }
    }

    /// Returns the note that `change` is, if it is one.
    pub fn parse(change: &'a PathChange) -> Option<Self> {
        let (dir, fields) = change.path.rsplit_once('/')?;
        let path = dir.strip_suffix("unlink")?.strip_suffix(UNFINISHED)?;
        let mut fields = fields.split('-');
        Some(Self {
            path: path.strip_suffix('/')?,
            id: fields.next()?.parse().ok()?,
            successor: fields.next().map(|version| version.parse().ok()),
        })
    }
}

/// The names that a node or a client has heard notes of.
#[derive(Debug, Default)]
pub struct UnlinkLog {
    /// The least recently heard first.
    by_path: LinkedHashMap<Box<str>, Unlinks>,
    bytes: usize,
    /// The time up to which notes may be missing.
    gap_end: Option<Instant>,
}

/// The calls that have taken one name.
#[derive(Debug)]
struct Unlinks {
    /// The ids of the running calls, each with the time at which its client counts as dead.
    running: Vec<(u64, Instant)>,
    /// The last time at which one began, and at which one ended.
    began: Instant,
    ended: Instant,
    /// The id of the one that has ended last, and the version to which it has given the name.
    last_id: Option<u64>,
    successor: Option<FileId>,
}

impl Unlinks {
    fn hear(&mut self, note: UnlinkNote<'_>, now: Instant, time_left: Duration) {
        if self.last_id == Some(note.id) {
            self.successor = self.successor.or_else(|| note.successor.flatten());
        } else if note.successor.is_none() {
            if self.running.iter().all(|(id, _)| *id != note.id) {
                self.began = now;
            }
            self.running
                .retain(|(id, end)| *id != note.id && now < *end);
            if time_left.is_zero() {
                self.ended = now;
                self.last_id = Some(note.id);
                self.successor = None;
            } else {
                self.running.push((note.id, now + time_left));
            }
        }
    }

    /// Reports whether a file that had `version` when it was `opened` may have lost the name since.
    fn concern(&self, version: FileId, opened: Instant) -> bool {
        opened < self.began
            || self.running.iter().any(|(_, end)| opened < *end)
            || (opened < self.ended && self.successor != Some(version))
    }
}

impl UnlinkLog {
    /// Records `note`, whose call may go on for `time_left`.
    pub fn hear(&mut self, note: UnlinkNote<'_>, now: Instant, time_left: Duration) {
        if let Some(unlinks) = self.by_path.to_back(note.path) {
            return unlinks.hear(note, now, time_left);
        }
        let mut unlinks = Unlinks {
            running: Vec::new(),
            began: now,
            ended: now,
            last_id: None,
            successor: None,
        };
        unlinks.hear(note, now, time_left);
        self.by_path.insert(note.path.into(), unlinks);
        self.bytes += note.path.len() + ENTRY_BYTES;
        while self.bytes > MAX_BYTES
            && let Some((path, dropped)) = self.by_path.pop_front()
        {
            self.bytes -= path.len() + ENTRY_BYTES;
            self.note_gap(dropped.ended.max(dropped.began));
        }
    }

    /// Records that notes may have been missed until `end`.
    pub fn note_gap(&mut self, end: Instant) {
        self.gap_end = self.gap_end.max(Some(end));
    }

    /// Reports whether no note was missed since `time`.
    pub fn is_complete_since(&self, time: Instant) -> bool {
        self.gap_end < Some(time)
    }

    /// Reports whether the file that had `version` at `path` when it was `opened` has lost that name.
    pub fn was_unlinked(&self, path: &str, version: FileId, opened: Instant) -> bool {
        let names = std::iter::successors(Some(path), |it| parent(it));
        let mut heard = names.filter_map(|name| self.by_path.get(name));
        heard.any(|unlinks| unlinks.concern(version, opened))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const OLD: FileId = FileId([1; 16]);
    const NEW: FileId = FileId([2; 16]);

    fn note(path: &str) -> UnlinkNote<'_> {
        UnlinkNote {
            path,
            id: 7,
            successor: None,
        }
    }

    #[test]
    fn a_note_is_read_as_it_was_written() {
        for successor in [None, Some(None), Some(Some(NEW))] {
            let note = UnlinkNote {
                successor,
                ..note("/a-b/unlink")
            };
            assert_eq!(UnlinkNote::parse(&note.to_change()), Some(note));
        }
        let plain = PathChange {
            path: "/unlink/1-".to_owned(),
            recursive: false,
        };
        assert_eq!(UnlinkNote::parse(&plain), None);
    }

    #[test]
    fn a_note_concerns_the_files_that_were_opened_before_the_store_changed() {
        let start = Instant::now();
        let mut log = UnlinkLog::default();
        log.hear(note("/d/f"), start + SECOND, 10 * SECOND);
        log.hear(note("/d/f"), start + 3 * SECOND, Duration::ZERO);
        let second = UnlinkNote {
            successor: Some(Some(NEW)),
            ..note("/d/f")
        };
        log.hear(second, start + 3 * SECOND, 10 * SECOND);
        let verdicts = |path, version| {
            [0, 2, 4].map(|at| log.was_unlinked(path, version, start + at * SECOND))
        };
        assert_eq!(verdicts("/d/f", OLD), [true, true, false]);
        assert_eq!(verdicts("/d/f", NEW), [true, false, false]);
        assert_eq!(verdicts("/d/f/below", OLD), [true, true, false]);
        assert_eq!(verdicts("/d/ff", OLD), [false; 3]);
    }

    #[test]
    fn a_full_log_knows_that_it_is_incomplete() {
        let start = Instant::now();
        let mut log = UnlinkLog::default();
        for id in 0..(MAX_BYTES / ENTRY_BYTES) as u64 {
            let note = UnlinkNote {
                id,
                ..note("/journal")
            };
            log.hear(note, start + SECOND, Duration::ZERO);
        }
        assert!(log.is_complete_since(start));
        for n in 0..MAX_BYTES / ENTRY_BYTES {
            log.hear(note(&format!("/{n}")), start + SECOND, Duration::ZERO);
        }
        assert!(!log.is_complete_since(start) && log.is_complete_since(start + 2 * SECOND));
    }
}
