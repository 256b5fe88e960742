//! Decides what is left to do of a directory rename whose client has died. Pure.
//!
//! Others may have used both paths since. So a rename goes on only if the old path has exactly what
//! the rename has left there. It replaces nothing, and removes only originals that have a copy.
//!
//! A file of a later run can have the name, the ETag and, within a second, the time of an original.
//! But the largest file is removed last, so without that file the others are no originals.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use millpond_proto::FileVersion;
use millpond_ufs::{EntryKind, Metadata};
use serde::{Deserialize, Serialize};

/// Everything below a directory, by relative path; directories included.
pub(super) type Members = BTreeMap<String, Metadata>;

/// The attributes that tell a member from a later file of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    kind: EntryKind,
    size: u64,
    version: Option<FileVersion>,
    /// The time of its last change, since 1970. That of a directory changes with its entries.
    mtime: Option<Duration>,
}

impl Stamp {
    fn of(member: &Metadata) -> Self {
        let mtime = member.mtime.filter(|_| !member.is_directory());
        Self {
            kind: member.kind,
            size: member.size,
            version: member.version.clone(),
            mtime: mtime.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok()),
        }
    }
}

/// A step of a rename, as it is noted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// These are the members to move. All are at the old path.
    Listed(BTreeMap<String, Stamp>),
    /// The file at this relative path has a copy in this version.
    Copied(String, FileVersion),
    /// All members have copies, and the first original is about to be removed.
    Removing,
    /// The [last file](last_file) is about to be removed, and then the directories.
    RemovingLast,
}

impl Step {
    /// Returns the step with which the move of `members` begins.
    pub(super) fn listed(members: &Members) -> Self {
        let stamp = |(path, member): (&String, _)| (path.clone(), Stamp::of(member));
        Self::Listed(members.iter().map(stamp).collect())
    }

    /// Returns the first step of a rename whose note, from 0.7.0 or before, has none: `old` counts as
    /// its members if the store dates all files no later than the last renewal of its claim.
    pub(super) fn inferred(old: &Members, renewed: SystemTime) -> Option<Self> {
        // The time of a file that has attributes is its writer's choice.
        let is_older =
            |file: &Metadata| file.mode.is_none() && file.mtime.is_some_and(|time| time <= renewed);
        let mut files = old.values().filter(|member| !member.is_directory());
        (last_file(old).is_some() && files.all(is_older)).then(|| Self::listed(old))
    }
}

/// Returns the path of the file among `members` that is removed last.
// Small files, such as a configuration, are the ones that two runs have in common.
pub(super) fn last_file(members: &Members) -> Option<&String> {
    largest(members.iter().map(|(path, it)| (path, it.kind, it.size)))
}

fn largest<'a>(members: impl Iterator<Item = (&'a String, EntryKind, u64)>) -> Option<&'a String> {
    let files = members.filter(|(_, kind, _)| *kind != EntryKind::Directory);
    files.max_by_key(|(.., size)| *size).map(|(path, ..)| path)
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Copying,
    Removing,
    RemovingLast,
}

/// A rename's members, copies and phase, as its note records them.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// `None` before the first step.
    members: Option<BTreeMap<String, Stamp>>,
    copies: BTreeMap<String, FileVersion>,
    phase: Phase,
}

/// The reason why a rename does not go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the old path has changed since")]
    OldPathChanged,
    #[error("the new path has changed since")]
    NewPathChanged,
    #[error("it has lost its claim on the new name")]
    ClaimLost,
    #[error("its note does not tell which files it began with")]
    MembersUnknown,
}

/// The members at the old path that are not known to have a copy.
#[derive(Debug, Default)]
pub(super) struct Rest {
    /// Nothing is at their new paths.
    pub(super) uncopied: Members,
    /// A file of the same size is at their new paths. The rename may go on only if it has the same
    /// bytes too.
    pub(super) to_compare: Vec<String>,
}

impl Progress {
    pub(super) fn apply(&mut self, step: Step) {
        match step {
            Step::Listed(members) => {
                self.members = Some(members);
                self.phase = Phase::Copying;
            }
            Step::Copied(path, version) => drop(self.copies.insert(path, version)),
            Step::Removing => self.phase = Phase::Removing,
            Step::RemovingLast => self.phase = Phase::RemovingLast,
        }
    }

    pub(super) const fn knows_members(&self) -> bool {
        self.members.is_some()
    }

    /// Reports whether the removal of originals has not begun.
    pub(super) fn is_copying(&self) -> bool {
        self.phase == Phase::Copying
    }

    /// Reports whether all members have copies, and none of the files `old` at the old path is one.
    pub(super) fn has_moved_all(&self, old: &Members) -> bool {
        let is_member = |(path, now): (&String, &Metadata)| {
            let stamp = self.members.as_ref().and_then(|members| members.get(path));
            !now.is_directory() && stamp == Some(&Stamp::of(now))
        };
        !self.is_copying() && !old.iter().any(is_member)
    }

    /// Returns the steps to note before the first of `old` is removed.
    pub(super) fn steps_to_remove(&self, old: &Members) -> Vec<Step> {
        match self.check_old(old) {
            Ok(()) if self.is_copying() => vec![Step::Removing],
            Ok(()) => Vec::new(),
            // A running rename also moves what was saved meanwhile.
            Err(_) => vec![Step::listed(old), Step::Removing],
        }
    }

    /// Returns what has to be done before `old`, which the old path has now, may be removed. `new`
    /// is what the new path has, if that is a directory.
    pub(super) fn rest(&self, old: &Members, new: Option<&Members>) -> Result<Rest, Obstacle> {
        self.check_old(old)?;
        let nothing = Members::new();
        let new = match new {
            Some(new) => new,
            None if self.is_copying() => &nothing,
            None => return Err(Obstacle::NewPathChanged),
        };
        let mut rest = Rest::default();
        let mut has_copy = false;
        for (path, original) in old {
            let noted = self.copies.get(path);
            match new.get(path) {
                None if self.is_copying() && noted.is_none() => {
                    rest.uncopied.insert(path.clone(), original.clone());
                }
                Some(there) if there.is_directory() && original.is_directory() => {}
                Some(there) if there.kind == original.kind && there.size == original.size => {
                    let version = there.version.as_ref();
                    if version.is_none() || ![noted, original.version.as_ref()].contains(&version) {
                        rest.to_compare.push(path.clone());
                    }
                    has_copy = true;
                }
                _ => return Err(Obstacle::NewPathChanged),
            }
        }
        // Others may add files to the new directory. But one without any copy is not this rename's.
        let has_others = new.keys().any(|path| !old.contains_key(path));
        match self.is_copying() && has_others && !has_copy {
            true => Err(Obstacle::NewPathChanged),
            false => Ok(rest),
        }
    }

    /// Checks that this rename alone can have made `old` of its members.
    fn check_old(&self, old: &Members) -> Result<(), Obstacle> {
        let members = self.members.as_ref().ok_or(Obstacle::MembersUnknown)?;
        let is_member = |(path, now): (&String, _)| members.get(path) == Some(&Stamp::of(now));
        let last = largest(members.iter().map(|(path, it)| (path, it.kind, it.size)));
        let fits_phase = match self.phase {
            Phase::Copying => old.len() == members.len(),
            Phase::Removing => last.is_none_or(|last| old.contains_key(last)),
            Phase::RemovingLast => {
                (old.iter()).all(|(path, now)| now.is_directory() || Some(path) == last)
            }
        };
        match fits_phase && old.iter().all(is_member) {
            true => Ok(()),
            false => Err(Obstacle::OldPathChanged),
        }
    }
}

#[cfg(test)]
mod tests;
