//! The notes of a call that takes a name, and the paths as which they travel.

use millpond_proto::{FileId, PathChange};
use millpond_ufs::name::UNFINISHED;

/// The directories of first and of second notes.
const BEGUN: &str = "unlink";
const ENDED: &str = "unlinked";

/// Says that the file or directory at `path` loses its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnlinkNote<'a> {
    /// The name.
    pub path: &'a str,
    /// The call.
    pub id: UnlinkId,
    /// `Some` in the second note of the call.
    pub outcome: Option<UnlinkOutcome>,
}

/// Tells the end of a call from the beginning of the next, and a client's calls from those of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnlinkId(u64);

/// The effect of a call on the file or directory that had the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnlinkOutcome {
    /// The file is gone. A directory of that name stays, as in a bucket.
    Removed,
    /// The directory is gone, with all that was in it.
    TreeRemoved,
    /// The file is gone, and a rename has given its name to this version, if that is known.
    Replaced(Option<FileId>),
    /// It has another name.
    Renamed,
    /// It still has the name.
    Failed,
    /// Any of these.
    Unknown,
}

impl UnlinkId {
    /// Returns the id of a call of `client`, from a `random` number.
    pub const fn new(client: u64, random: u32) -> Self {
        Self(client << 32 | random as u64)
    }

    /// Reports whether the call is one of `client`.
    pub const fn is_of(self, client: u64) -> bool {
        self.0 >> 32 == client << 32 >> 32
    }
}

impl<'a> UnlinkNote<'a> {
    /// Returns the second note of the same call.
    #[must_use]
    pub const fn with_outcome(self, outcome: UnlinkOutcome) -> Self {
        Self {
            outcome: Some(outcome),
            ..self
        }
    }

    /// Returns the change as which the note is announced.
    pub fn to_change(self) -> PathChange {
        let (name, UnlinkId(id)) = (self.path, self.id);
        let ended = |word: &str| format!("{name}/{UNFINISHED}{ENDED}/{id}-{word}");
        let path = match self.outcome {
            None => format!("{name}/{UNFINISHED}{BEGUN}/{id}"),
            Some(UnlinkOutcome::Removed) => ended("removed"),
            Some(UnlinkOutcome::TreeRemoved) => ended("tree"),
            Some(UnlinkOutcome::Replaced(None)) => ended("replaced"),
            Some(UnlinkOutcome::Replaced(Some(new))) => ended(&format!("replaced-{new}")),
            Some(UnlinkOutcome::Renamed) => ended("renamed"),
            Some(UnlinkOutcome::Failed) => ended("failed"),
            Some(UnlinkOutcome::Unknown) => ended("unknown"),
        };
        PathChange {
            path,
            recursive: false,
        }
    }

    /// Returns the note that `change` is, if it is one.
    pub fn parse(change: &'a PathChange) -> Option<Self> {
        let (dir, fields) = change.path.rsplit_once('/')?;
        let (path, kind) = dir.rsplit_once('/')?;
        let (id, outcome) = match kind.strip_prefix(UNFINISHED)? {
            BEGUN => (fields, None),
            ENDED => {
                let mut fields = fields.split('-');
                let id = fields.next()?;
                let outcome = match fields.next()? {
                    "removed" => UnlinkOutcome::Removed,
                    "tree" => UnlinkOutcome::TreeRemoved,
                    "replaced" => {
                        UnlinkOutcome::Replaced(fields.next().and_then(|new| new.parse().ok()))
                    }
                    "renamed" => UnlinkOutcome::Renamed,
                    "failed" => UnlinkOutcome::Failed,
                    _ => UnlinkOutcome::Unknown,
                };
                (id, Some(outcome))
            }
            _ => return None,
        };
        let id = UnlinkId(id.parse().ok()?);
        Some(Self { path, id, outcome })
    }
}
