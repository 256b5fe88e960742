//! Groups of names: all names in a directory that begin with the same text.
//!
//! One request finds a group, however large its directory is. It shows which names with that beginning do not exist.

use std::collections::HashSet;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Most names of a group, with those that changed. A group with more is dropped.
const MOST_NAMES: usize = 1 << 12;

/// A group as its store returned it. It tells which names are absent, and nothing about the others.
// Some stores take a request for the attributes of each name, and a program that creates files needs none.
#[derive(Debug)]
pub struct NameGroup {
    start: Box<str>,
    /// The names that existed, and those that changed since.
    names: HashSet<Box<str>>,
    /// The generation of the mount table in which the directory was resolved.
    generation: u64,
    /// The time from which on the group shows no absence.
    expires_at: Instant,
    /// Time from which on the group is listed again if files are being created in it.
    renewed_at: Instant,
    /// Files that were created in it since it was listed.
    new_files: u32,
}

impl NameGroup {
    /// Returns the group of `names`, which begin with `start`. It is `valid` from the question to the
    /// store on, whose answer came at `now`.
    pub fn new(
        start: &str,
        names: Vec<String>,
        generation: u64,
        valid: Range<Instant>,
        now: Instant,
    ) -> Self {
        let took = now.saturating_duration_since(valid.start);
        // The next answer may take twice as long. A store that is slower still is asked half of the time at most.
        let in_time = (valid.end - valid.start).saturating_sub(2 * took);
        Self {
            start: start.into(),
            names: names.into_iter().map(Box::from).collect(),
            generation,
            expires_at: valid.end,
            renewed_at: valid.start + in_time.max(2 * took),
            new_files: 0,
        }
    }

    /// Returns the text with which all names of the group begin.
    pub(crate) fn start(&self) -> &str {
        &self.start
    }

    /// Reports whether `name` would be in the group if it existed.
    pub(crate) fn covers(&self, name: &str) -> bool {
        name.starts_with(&*self.start)
    }

    /// Reports whether the group still answers at `now`, in this `generation` of the mount table.
    pub(crate) fn is_valid(&self, generation: u64, now: Instant) -> bool {
        self.generation == generation && !self.absence_valid(now).is_zero()
    }

    /// Returns how long it is still valid at `now` that names which the group lacks do not exist.
    pub(crate) fn absence_valid(&self, now: Instant) -> Duration {
        self.expires_at.saturating_duration_since(now)
    }

    /// Reports whether the store had no `name`, and it did not change since.
    pub(crate) fn lacks(&self, name: &str) -> bool {
        self.covers(name) && !self.names.contains(name)
    }

    /// Marks `name` as changed, so that the group no longer answers for it. Returns `false` if too many names changed.
    pub fn mark_changed(&mut self, name: &str) -> bool {
        if self.covers(name) {
            self.names.insert(name.into());
        }
        self.names.len() <= MOST_NAMES
    }

    /// Counts a file that is created in the group at `now`. Returns whether the group is to be listed again now, which
    /// takes at least `enough` new files.
    pub(crate) fn count_new_file(&mut self, enough: u32, pause: Duration, now: Instant) -> bool {
        self.new_files = self.new_files.saturating_add(1);
        let is_due = self.new_files >= enough && now >= self.renewed_at;
        if is_due {
            // The group is not listed again while this listing runs.
            (self.new_files, self.renewed_at) = (0, now + pause);
        }
        is_due
    }
}
