//! The note beside a staging file, from which the next client rebuilds the draft if this one dies.
//!
//! The staging file of a new file is complete by itself, so nothing is noted while it is written. Only over a base
//! version it has to be known which bytes were written.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::SystemTime;

use bytes::Bytes;
use millpond_proto::FileVersion;
use millpond_ufs::{AttributeChange, Attributes};
use serde::{Deserialize, Serialize};

use crate::changing::write::content_map::ContentMap;

/// A line of a note.
// The serialized names of the variants and fields are on users' disks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum NoteLine {
    /// From here on, the staging file has changes that the store does not have.
    Begun(Box<Begun>),
    /// These bytes were written and are staged.
    Staged(Range<u64>),
    /// These bytes were copied from the base version and are staged.
    Copied(Range<u64>),
    /// These bytes are no longer staged, since the base version has them.
    Dropped(Range<u64>),
    /// These bytes are no longer staged, and exist only in an incomplete upload.
    #[serde(rename = "GivenUp")]
    Released(Range<u64>),
    /// The file was cut to this length, within the base version.
    Cut(u64),
    /// An upload with this id was started.
    Upload(String),
    /// The file is being closed or synced, and is complete.
    Whole(Whole),
    /// The file is being changed again.
    Changing,
    /// The store has the whole file.
    Stored,
    /// The file has lost its name, so only programs that have it open need it.
    Removed,
}

/// The file that a note is about.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Begun {
    /// The path in the namespace; empty if the file has no name any more.
    pub(crate) path: String,
    /// The URI of the object in its store.
    pub(crate) uri: String,
    /// The base version; `None` for a new file.
    pub(crate) below: Option<FileVersion>,
    pub(crate) content: ContentMap,
    /// The [id](boot_id) of the boot in which the note was begun.
    pub(crate) boot: String,
}

/// The final size and attributes of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Whole {
    size: u64,
    mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
    mtime: Option<SystemTime>,
    atime: Option<SystemTime>,
    xattrs: BTreeMap<String, Option<Vec<u8>>>,
}

impl Whole {
    /// Returns the state of a complete file of `size` bytes. Its attributes are `initial`, with `change` applied.
    pub(crate) fn new(size: u64, initial: &Attributes, change: &AttributeChange) -> Self {
        let initial_xattrs = initial.xattrs.iter();
        let changed_xattrs = change.xattrs.iter();
        Self {
            size,
            mode: change.mode.or(initial.mode),
            uid: change.uid.or(initial.uid),
            gid: change.gid.or(initial.gid),
            mtime: change.mtime.or(initial.mtime),
            atime: change.atime.or(initial.atime),
            xattrs: initial_xattrs
                .map(|(name, value)| (name.clone(), Some(value.to_vec())))
                .chain(changed_xattrs.map(|(name, value)| {
                    let value = value.as_ref().map(|value| value.to_vec());
                    (name.clone(), value)
                }))
                .collect(),
        }
    }

    /// Returns the change that gives a file these attributes.
    pub(crate) fn change(&self) -> AttributeChange {
        let value = |value: &Option<Vec<u8>>| value.as_ref().map(|v| Bytes::copy_from_slice(v));
        let xattrs = self.xattrs.iter();
        AttributeChange {
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            mtime: self.mtime,
            atime: self.atime,
            xattrs: xattrs.map(|(name, v)| (name.clone(), value(v))).collect(),
        }
    }
}

/// The contents of a note about a file that its store does not have.
// A file is sent only if it is known to be complete and to replace nothing else. Half a checkpoint must never appear
// under the name of a whole one.
#[derive(Debug)]
pub(crate) struct RecoveredNote {
    pub(crate) begun: Begun,
    /// The place of each byte.
    pub(crate) content: ContentMap,
    /// The final state, if the file was being closed or synced.
    pub(crate) whole: Option<Whole>,
    /// Uploads that may still exist.
    pub(crate) uploads: Vec<String>,
    /// True if the file has no name any more.
    pub(crate) is_removed: bool,
}

/// Evaluates the lines of a note beside a staging file of `len` bytes; `None` if the store has the whole file.
pub(crate) fn read(lines: Vec<NoteLine>, len: u64) -> Option<RecoveredNote> {
    let mut note: Option<RecoveredNote> = None;
    for line in lines {
        if let NoteLine::Begun(begun) = line {
            note = Some(RecoveredNote {
                content: begun.content.clone(),
                is_removed: begun.path.is_empty(),
                begun: *begun,
                whole: None,
                uploads: Vec::new(),
            });
            continue;
        }
        let Some(now) = &mut note else { continue };
        match line {
            NoteLine::Begun(_) => {}
            NoteLine::Staged(range) => now.content.write(range),
            NoteLine::Copied(range) => now.content.copy_up(range),
            NoteLine::Dropped(range) => now.content.unstage(range),
            NoteLine::Released(range) => now.content.release(range),
            NoteLine::Cut(size) => now.content.truncate(size),
            NoteLine::Upload(id) => now.uploads.push(id),
            NoteLine::Whole(whole) => now.whole = Some(whole),
            NoteLine::Changing => now.whole = None,
            NoteLine::Stored => note = None,
            NoteLine::Removed => now.is_removed = true,
        }
    }
    let mut note = note?;
    let size = note.whole.as_ref().map_or(len, |whole| whole.size);
    note.content.assume_staged(size);
    note.content.is_changed().then_some(note)
}

/// Returns the id of the present boot of the system.
pub(crate) fn boot_id() -> String {
    // After another boot, data that was not synced may be lost.
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    id.unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_keep_the_format_of_the_first_release() {
        let lines = [
            r#"{"Begun":{"path":"/f","uri":"s3://lake/f","below":null,"content":{"size":100,"base":0,"staged":[{"start":0,"end":10}],"staged_len":10,"dirty":[{"start":0,"end":10}],"given_up":[{"start":10,"end":100}],"changed":true},"boot":"b"}}"#,
            r#"{"Staged":{"start":0,"end":10}}"#,
            r#"{"Copied":{"start":0,"end":10}}"#,
            r#"{"Dropped":{"start":0,"end":10}}"#,
            r#"{"GivenUp":{"start":0,"end":10}}"#,
            r#"{"Cut":10}"#,
            r#"{"Upload":"id"}"#,
            r#"{"Whole":{"size":10,"mode":420,"uid":null,"gid":null,"mtime":null,"atime":null,"xattrs":{"user.a":[1],"user.b":null}}}"#,
            r#""Changing""#,
            r#""Stored""#,
        ];
        for line in lines {
            let parsed: NoteLine = serde_json::from_str(line).unwrap();
            assert_eq!(serde_json::to_string(&parsed).unwrap(), line);
        }
    }
}
