//! The output format of files and directories.

use crate::output::printable;
use std::time::{SystemTime, UNIX_EPOCH};

use millpond_client::{Attr, EntryKind};
use millpond_proto::SpecialFile;
use serde::{Serialize, Serializer};

/// A file or directory, as listings print it.
#[derive(Debug, Serialize)]
pub(super) struct FileRow {
    pub(super) path: String,
    #[serde(serialize_with = "as_text")]
    pub(super) kind: EntryKind,
    pub(super) size: u64,
    /// Modification time in UTC, RFC 3339.
    pub(super) mtime: Option<String>,
    /// Permission bits in octal.
    pub(super) mode: Option<String>,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
}

fn as_text<S: Serializer>(kind: &EntryKind, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(kind)
}

impl FileRow {
    /// Converts the attributes of the file at `path`.
    pub(super) fn new(path: impl Into<String>, attr: &Attr) -> Self {
        Self {
            path: path.into(),
            kind: attr.kind,
            size: attr.size,
            mtime: attr.mtime.and_then(format_time),
            mode: attr.mode.map(|mode| format!("{mode:04o}")),
            uid: attr.uid,
            gid: attr.gid,
        }
    }

    /// Returns the name with the mark that `ls -F` adds: `/` for directories, `@` for links, `|` for pipes, `=` for
    /// sockets.
    pub(super) fn marked_name(&self) -> String {
        let mark = match self.kind {
            EntryKind::Directory if !self.path.ends_with('/') => "/",
            EntryKind::Directory | EntryKind::File => "",
            EntryKind::Symlink => "@",
            EntryKind::Special(SpecialFile::Pipe) => "|",
            EntryKind::Special(SpecialFile::Socket) => "=",
            EntryKind::Special(_) => "",
        };
        format!("{}{mark}", printable(&self.path))
    }

    /// Returns a line with kind, mode, owner, size, time and name.
    pub(super) fn long_line(&self) -> String {
        let owner = |id: Option<u32>| id.map_or_else(|| "-".to_owned(), |id| id.to_string());
        format!(
            "{}{:<4} {:>6} {:>6} {:>14} {:<20} {}",
            kind_letter(self.kind),
            self.mode.as_deref().unwrap_or("-"),
            owner(self.uid),
            owner(self.gid),
            self.size,
            self.mtime.as_deref().unwrap_or("-"),
            self.marked_name(),
        )
    }
}

/// Returns the letter for a file kind that `ls -l` prints.
pub(super) fn kind_letter(kind: EntryKind) -> char {
    match kind {
        EntryKind::File => '-',
        EntryKind::Directory => 'd',
        EntryKind::Symlink => 'l',
        EntryKind::Special(SpecialFile::Pipe) => 'p',
        EntryKind::Special(SpecialFile::Socket) => 's',
        EntryKind::Special(SpecialFile::BlockDevice(_)) => 'b',
        EntryKind::Special(SpecialFile::CharDevice(_)) => 'c',
    }
}

/// Formats a time as RFC 3339 with seconds. Returns `None` for times before 1970.
pub(super) fn format_time(time: SystemTime) -> Option<String> {
    // `humantime` panics on such times.
    time.duration_since(UNIX_EPOCH).ok()?;
    Some(humantime::format_rfc3339_seconds(time).to_string())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn names_cannot_control_the_terminal() {
        assert_eq!(printable("a b é"), "a b é");
        assert_eq!(printable("x\u{1b}[2J\n"), "x\\u{1b}[2J\\n");
    }

    #[test]
    fn times_are_rfc_3339_and_those_before_1970_are_left_out() {
        assert_eq!(
            format_time(UNIX_EPOCH).as_deref(),
            Some("1970-01-01T00:00:00Z")
        );
        assert_eq!(format_time(UNIX_EPOCH - Duration::from_secs(1)), None);
    }
}
