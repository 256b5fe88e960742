//! Tells other clients that a change only appends to a file, so that its readers may follow it.
//!
//! The note is pending together with the change, as that of a path below the file which no file can
//! have. So nodes of every release pass it on, under each name of the file, and keep nothing of it.

use std::ops::Range;

use millpond_proto::PathChange;
use millpond_ufs::name::UNFINISHED;

use super::change_of;

/// Returns the note that `bytes` are appended to the file `path`. It has to be announced before the
/// change of the file itself.
pub(crate) fn new(path: &str, bytes: &Range<u64>) -> PathChange {
    change_of(&format!(
        "{path}/{UNFINISHED}append/{}-{}",
        bytes.start, bytes.end
    ))
}

/// Returns the appended bytes if `change` is a note for the file `path`.
pub(crate) fn parse(change: &PathChange, path: &str) -> Option<Range<u64>> {
    let below = change.path.strip_prefix(path)?.strip_prefix('/')?;
    let (start, end) = below
        .strip_prefix(UNFINISHED)?
        .strip_prefix("append/")?
        .split_once('-')?;
    Some(start.parse().ok()?..end.parse().ok()?)
}
