//! The path of a draft, and whether its file is still the one that has it.
//!
//! A file lasts from the creation of its name until a client of the cluster removes, replaces or
//! renames it, whatever versions it gets meanwhile. After that, its path no longer leads to the draft:
//!
//! | the file is | its changes |
//! |---|---|
//! | removed | are dropped, as on a local disk |
//! | moved, or in doubt while the store has another version | fail with `Stale`, and are kept as an unsent file |
//! | in doubt otherwise | may replace only the base version |
//!
//! Appends follow the path instead. A private draft is one upload, and a volume has inodes.

use std::time::Instant;

use millpond_names::Sighting;
use millpond_net::clock;
use millpond_proto::FileId;
use serde::{Deserialize, Serialize};

/// Stands for the version that an upload without an answer has made.
pub(super) const UNKNOWN_VERSION: FileId = FileId([0; 16]);

/// The file that a draft stands for.
#[derive(Debug)]
pub(super) struct Identity {
    /// The normalized path in the namespace; `None` if the file has no name any more. In a volume it
    /// is the last one known, and `None` only if the draft was discarded.
    path: Option<Box<str>>,
    link: Link,
    /// True if the file has lost its name to another one, and not by a rename.
    is_overtaken: bool,
    /// True if the file must not exist when it is sent.
    is_exclusive: bool,
    /// True if the store has the file only as the empty one that its exclusive creation has made.
    is_just_made: bool,
}

/// The relation of a draft's file to its path.
#[derive(Debug, Clone, Copy)]
enum Link {
    /// The file had the name at this sighting, and is not known to have lost it.
    Named(Sighting),
    Unlinked(Unlinked),
}

/// The way in which a file has lost its name on another host.
// The order of the variants is part of the format of the shared records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Unlinked {
    /// It exists no more.
    Removed,
    /// Its changes have no place, but somebody may want them.
    Stranded,
}

impl Identity {
    /// Returns the identity of a file that has `path` now, in `version`.
    pub(super) fn new(path: &str, version: Option<FileId>) -> Self {
        Self {
            path: Some(path.into()),
            link: Link::Named(Sighting::at(clock::now(), version)),
            is_overtaken: false,
            is_exclusive: false,
            is_just_made: false,
        }
    }

    /// Continues from what an earlier process has saved for a draft with the base `version`.
    pub(super) fn resume(
        &mut self,
        version: Option<FileId>,
        named_at: Option<Instant>,
        unlinked: Option<Unlinked>,
    ) {
        let named = Link::Named(Sighting::at(named_at.unwrap_or_else(clock::now), version));
        self.link = unlinked.map_or(named, Link::Unlinked);
    }

    pub(super) fn path(&self) -> Option<&str> {
        self.path.as_deref()
    }

    /// Returns the last sighting at the path, unless the file is known to have lost its name.
    pub(super) const fn sighting(&self) -> Option<Sighting> {
        match self.link {
            Link::Named(seen) => Some(seen),
            Link::Unlinked(_) => None,
        }
    }

    /// Returns the time at which the file was last known to have its name.
    pub(super) fn named_at(&self) -> Option<Instant> {
        self.sighting().map(|seen| seen.answered)
    }

    pub(super) const fn unlinked(&self) -> Option<Unlinked> {
        match self.link {
            Link::Named(_) => None,
            Link::Unlinked(how) => Some(how),
        }
    }

    /// Reports whether the file exists no more, because another host has removed it.
    pub(super) fn is_removed_elsewhere(&self) -> bool {
        self.unlinked() == Some(Unlinked::Removed)
    }

    /// Reports whether the file was removed or replaced, by this client or by another.
    pub(super) fn is_removed(&self) -> bool {
        self.path.is_none() || self.is_removed_elsewhere()
    }

    /// Reports whether another host has given the file another name.
    pub(super) fn is_moved(&self) -> bool {
        self.unlinked() == Some(Unlinked::Stranded) && !self.is_overtaken
    }

    pub(super) const fn is_overtaken(&self) -> bool {
        self.is_overtaken
    }

    pub(super) const fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    pub(super) const fn is_just_made(&self) -> bool {
        self.is_just_made
    }

    pub(super) fn set_path(&mut self, path: Option<String>) {
        self.path = path.map(String::into_boxed_str);
    }

    pub(super) const fn set_exclusive(&mut self, is_exclusive: bool) {
        self.is_exclusive = is_exclusive;
    }

    /// Records that the base version is the empty file of an exclusive creation.
    pub(super) const fn on_just_made(&mut self) {
        self.is_just_made = true;
    }

    /// Records that the path had the file at this sighting.
    pub(super) const fn on_seen(&mut self, seen: Sighting) {
        self.link = Link::Named(seen);
    }

    /// Records that the look-up which has found the file began at `time`.
    pub(super) const fn on_opened(&mut self, time: Instant) {
        if let Link::Named(seen) = &mut self.link {
            seen.asked = time;
        }
    }

    /// Records that the store may have taken a new file, so that other hosts may have renamed it.
    pub(super) fn on_doubt(&mut self) {
        if let Link::Named(seen) = &mut self.link {
            seen.version.get_or_insert(UNKNOWN_VERSION);
        }
    }

    /// Records that the store has taken an upload.
    pub(super) const fn on_stored(&mut self) {
        self.is_exclusive = false;
        self.is_just_made = false;
    }

    pub(super) const fn on_unlinked(&mut self, how: Unlinked) {
        self.link = Link::Unlinked(how);
    }

    /// Records that the path holds another file.
    pub(super) const fn on_overtaken(&mut self) {
        self.is_overtaken = true;
    }
}
