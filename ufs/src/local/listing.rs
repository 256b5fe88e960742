//! Listings of local directories, page by page.

use std::ffi::CString;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::SystemTime;

use futures::stream::try_unfold;
use futures::{StreamExt, TryFutureExt};
use millpond_proto::ErrorKind;
use millpond_proto::path::join;
use rustix::fs::{AtFlags, Dir, FileType, OFlags};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::blocking;
use crate::local::failure::failure;
use crate::local::inode;
use crate::local::root::Root;
use crate::metadata::UfsEntry;
use crate::name::UNFINISHED;
use crate::object_call::{KeyBatch, KeyState};
use crate::ufs::EntryStream;

/// Lists the directory at `dir`, sorted by name.
pub(super) fn list(root: Arc<Root>, dir: String) -> EntryStream {
    let uri = root.uri_of(&dir);
    let pages = async move {
        let names = blocking(UfsOp::List, &uri, move || UnlistedNames::read(&root, &dir)).await?;
        Ok(try_unfold((names, uri), |(names, uri)| async move {
            // An empty directory has one empty page, which shows that it exists.
            if names.started && names.rest.is_empty() {
                return Ok(None);
            }
            let at = uri.clone();
            let (page, names) = blocking(UfsOp::List, &uri, move || names.page(&at)).await?;
            Ok(Some((page, (names, uri))))
        }))
    };
    pages.try_flatten_stream().boxed()
}

/// Returns the paths below `top` that listings hide, with replacement characters in place of the
/// bytes that are not UTF-8.
pub(super) fn list_hidden(root: &Root, top: &str) -> Result<KeyBatch, UfsError> {
    let mut hidden = KeyBatch::default();
    let mut dirs = vec![String::new()];
    while let Some(below) = dirs.pop() {
        let dir = join(top, &below);
        let fail = |errno| failure(errno, UfsOp::List, root.uri_of(&dir));
        let fd = match root.open_below(UfsOp::List, &dir, OFlags::RDONLY | OFlags::DIRECTORY) {
            // It is gone, or its own listing fails too.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied) => {
                continue;
            }
            opened => opened?,
        };
        for entry in Dir::read_from(&fd).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let name = entry.file_name();
            let path = || join(&below, &name.to_string_lossy());
            let is_directory = || match entry.file_type() {
                FileType::Unknown => rustix::fs::statat(&fd, name, AtFlags::SYMLINK_NOFOLLOW)
                    .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_dir()),
                known => known.is_dir(),
            };
            match name.to_str() {
                Ok("." | "..") => {}
                Ok(name) if !name.starts_with(UNFINISHED) && is_directory() => dirs.push(path()),
                Ok(_) => {}
                Err(_) => hidden.keys.push((path(), KeyState::Undescribed)),
            }
            if hidden.keys.len() == KeyBatch::MAX_HIDDEN {
                return Ok(hidden);
            }
        }
    }
    Ok(hidden)
}

/// The names of a directory that no page has returned yet. The next one is the last.
struct UnlistedNames {
    root: Arc<Root>,
    // Kept open, so that all pages are of one directory even if another one takes its name
    // meanwhile.
    fd: OwnedFd,
    rest: Vec<CString>,
    started: bool,
}

impl UnlistedNames {
    /// Reads and sorts the names of the directory `dir`.
    fn read(root: &Arc<Root>, dir: &str) -> Result<Self, UfsError> {
        let fail = |errno| failure(errno, UfsOp::List, root.uri_of(dir));
        let fd = root.open_below(UfsOp::List, dir, OFlags::RDONLY | OFlags::DIRECTORY)?;
        let mut rest = Vec::new();
        let mut hidden = 0;
        for entry in Dir::read_from(&fd).map_err(fail)? {
            let name = entry.map_err(fail)?.file_name().to_owned();
            match name.to_bytes() {
                b"." | b".." => {}
                bytes if bytes.starts_with(UNFINISHED.as_bytes()) => {}
                bytes if std::str::from_utf8(bytes).is_err() => hidden += 1,
                _ => rest.push(name),
            }
        }
        if hidden > 0 {
            root.warn_hidden_names(dir, hidden);
        }
        // In reverse order, so that pages can take names from the end.
        rest.sort_unstable_by(|a, b| b.cmp(a));
        Ok(Self {
            root: Arc::clone(root),
            fd,
            rest,
            started: false,
        })
    }

    /// Returns the next page, and the names after it.
    fn page(mut self, uri: &str) -> Result<(Vec<UfsEntry>, Self), UfsError> {
        self.started = true;
        let mut page = Vec::with_capacity(self.rest.len().min(PAGE));
        while page.len() < PAGE {
            let Some(name) = self.rest.pop() else { break };
            let stat = match rustix::fs::statat(&self.fd, &name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => stat,
                // The entry was deleted after the names were read.
                Err(Errno::NOENT) => continue,
                Err(errno) => return Err(failure(errno, UfsOp::List, uri.to_owned())),
            };
            let Some(mut metadata) = inode::metadata(&stat) else {
                continue;
            };
            // A fresh version could stay the same after another change. Without one, the client
            // stats the file before it reads.
            let fresh = inode::changed_recently(&stat, SystemTime::now());
            if let Some(version) = metadata.version.take_if(|_| fresh)
                && self.root.is_trusted(&version)
            {
                metadata.version = Some(version);
            }
            if let Ok(name) = name.into_string() {
                page.push(UfsEntry { name, metadata });
            }
        }
        Ok((page, self))
    }
}

/// Entries of a page.
const PAGE: usize = 1000;
