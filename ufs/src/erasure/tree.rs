//! The tree of keys on one disk.
//!
//! The key `a/b` is the file `a.d/b.o`. The endings let `a` stand beside `a/b`, and make names such
//! as `..` and the empty one harmless. A name that is too long for its ending continues in a
//! directory: `FIRST.c/REST.o`.

use std::io;
use std::path::{Path, PathBuf};

use super::disk::if_present;

const OBJECT: &str = ".o";
const DIRECTORY: &str = ".d";
const CONTINUED: &str = ".c";

/// Most bytes of a key's name in one file name.
pub(super) const MAX_PIECE: usize = 250;

/// Splits `key` behind its last slash.
pub(super) fn split(key: &str) -> (&str, &str) {
    key.split_at(key.rfind('/').map_or(0, |slash| slash + 1))
}

/// Appends the path of the directory `dir`, which is empty or ends in a slash, to `root`.
pub(super) fn directory_path(root: PathBuf, dir: &str) -> PathBuf {
    dir.split_terminator('/')
        .fold(root, |path, name| join(path, name, DIRECTORY))
}

/// Appends the path of the shard of `key` to `root`.
pub(super) fn shard_path(root: PathBuf, key: &str) -> PathBuf {
    let (dir, name) = split(key);
    join(directory_path(root, dir), name, OBJECT)
}

fn join(mut path: PathBuf, mut name: &str, ending: &str) -> PathBuf {
    while name.len() > MAX_PIECE {
        let (first, rest) = name.split_at(name.floor_char_boundary(MAX_PIECE));
        path.push([first, CONTINUED].concat());
        name = rest;
    }
    path.push([name, ending].concat());
    path
}

/// Returns about `most` of the names in the directory at `path` that begin with `start`, or all if
/// there are fewer, in no order. Those of directories end in a slash.
pub(super) fn read_names(path: &Path, start: &str, most: usize) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in if_present(path.read_dir())?.into_iter().flatten() {
        let file = entry?.file_name();
        let text = file.to_str().unwrap_or_default();
        match text.split_at_checked(text.len().saturating_sub(OBJECT.len())) {
            Some((name, OBJECT)) if name.starts_with(start) => names.push(name.to_owned()),
            Some((name, DIRECTORY)) if name.starts_with(start) => names.push(format!("{name}/")),
            Some((first, CONTINUED)) => {
                let rests = read_names(&path.join(text), "", most)?;
                let whole = rests.iter().map(|rest| format!("{first}{rest}"));
                names.extend(whole.filter(|name| name.starts_with(start)));
            }
            _ => {}
        }
        if names.len() >= most {
            break;
        }
    }
    Ok(names)
}
