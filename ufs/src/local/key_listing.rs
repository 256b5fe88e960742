//! Listings of one directory as keys, for gateways. They read names, and no inodes.

use std::collections::BinaryHeap;
use std::os::fd::AsFd as _;

use rustix::fs::{AtFlags, Dir, FileType, OFlags};

use super::failure::failure;
use super::headers;
use super::root::Root;
use crate::error::{UfsError, UfsOp};
use crate::object_call::{KeyBatch, KeyQuery, KeyState};

/// Keys of a page for each key that was asked for, since each page reads all names of the directory.
const KEYS_AHEAD: usize = 50;

/// Most bytes of the keys of a page, so that a cache node can pass it on.
const MAX_PAGE_BYTES: usize = 2 << 20;

/// Returns the first keys in the directory `dir` that `query` selects.
pub(super) fn list(root: &Root, dir: &str, query: &KeyQuery) -> Result<KeyBatch, UfsError> {
    let fail = |errno| failure(errno, UfsOp::List, root.uri_of(dir));
    let fd = root.open_below(UfsOp::List, dir, OFlags::RDONLY | OFlags::DIRECTORY)?;
    let is_wanted = |key: &String| match &query.token {
        Some(last) => key > last,
        None => *key > query.after || (key.ends_with('/') && query.after.starts_with(key)),
    };
    let (mut first, mut bytes) = (BinaryHeap::new(), 0);
    // The least key that had no room.
    let mut end: Option<String> = None;
    let mut is_empty = true;
    for entry in Dir::read_from(&fd).map_err(fail)? {
        let entry = entry.map_err(fail)?;
        let name = entry.file_name().to_str().ok();
        if matches!(name, Some("." | "..")) {
            continue;
        }
        is_empty = false;
        let Some(name) = name.filter(|name| name.starts_with(&query.prefix)) else {
            continue;
        };
        let kind = match entry.file_type() {
            FileType::Unknown => rustix::fs::statat(&fd, name, AtFlags::SYMLINK_NOFOLLOW)
                .map_or(FileType::RegularFile, |stat| {
                    FileType::from_raw_mode(stat.st_mode)
                }),
            kind => kind,
        };
        let key = match kind {
            FileType::Directory => format!("{name}/"),
            FileType::RegularFile => name.to_owned(),
            _ => continue,
        };
        if is_wanted(&key) && end.as_ref().is_none_or(|end| key < *end) {
            bytes += key.len();
            first.push(key);
        }
        while first.len() > query.limit as usize * KEYS_AHEAD || bytes > MAX_PAGE_BYTES {
            end = first.pop();
            bytes -= end.as_ref().map_or(0, String::len);
        }
    }
    let next = end.and_then(|_| first.peek().cloned());
    if query.token.is_none() && (is_empty || headers::are_on(fd.as_fd())) {
        first.push(String::new());
    }
    let with_state = |key: String| match key.ends_with('/') {
        true => (key, KeyState::Directory),
        false => (key, KeyState::Undescribed),
    };
    Ok(KeyBatch {
        keys: first.into_iter().map(with_state).collect(),
        next,
        is_unordered: false,
    })
}
