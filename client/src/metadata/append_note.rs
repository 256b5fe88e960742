//! Tells other clients that a change only appends to a file, so that its readers may follow it.
//!
//! The note is pending together with the change, as that of a path below the file which no file can
//! have. So nodes of every release pass it on, under each name of the file, and keep nothing of it.

use std::ops::Range;

use millpond_proto::{FileId, PathChange};
use millpond_ufs::name::UNFINISHED;

use super::change_of;

/// An append to a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendNote {
    /// The version that it continues.
    pub base: FileId,
    /// The place of the new bytes.
    pub bytes: Range<u64>,
}

impl AppendNote {
    /// Returns the note for the file `path`. It has to be announced before the change of the file itself.
    pub(crate) fn to_change(&self, path: &str) -> PathChange {
        let Range { start, end } = self.bytes;
        change_of(&format!(
            "{path}/{UNFINISHED}append/{}-{start}-{end}",
            self.base
        ))
    }

    /// Returns the note that `change` is, if it is one for the file `path`.
    pub(crate) fn parse(change: &PathChange, path: &str) -> Option<Self> {
        let below = change.path.strip_prefix(path)?.strip_prefix('/')?;
        let mut fields = below
            .strip_prefix(UNFINISHED)?
            .strip_prefix("append/")?
            .split('-');
        Some(Self {
            base: fields.next()?.parse().ok()?,
            bytes: fields.next()?.parse().ok()?..fields.next()?.parse().ok()?,
        })
    }
}
