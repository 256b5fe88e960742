//! Local files, in the form in which files of stores are described.

use std::fs::{self, Metadata, ReadDir};
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use futures::stream::{BoxStream, StreamExt, TryStreamExt, try_unfold};
use millpond_client::{Attr, DirEntry, EntryKind};
use millpond_proto::SpecialFile;

/// Prefix of the names of incomplete downloads. Commands do not list such files.
pub(super) const PARTIAL_PREFIX: &str = ".millpond-part-";

/// Number of directory entries that are read in one go.
const PAGE_SIZE: usize = 1000;

/// Returns the attributes of `path`, and follows links. Returns `None` if nothing is there.
pub(super) async fn find_attr(path: &str) -> anyhow::Result<Option<Attr>> {
    let path = path.to_owned();
    blocking(move || match fs::metadata(&path) {
        Ok(metadata) => Ok(Some(attr_of(&metadata))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot look at {path}")),
    })
    .await
}

/// Returns `path` as an absolute path, without links as far as it exists.
pub(super) fn resolved(path: &str) -> PathBuf {
    let whole = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let real = |known: &Path| {
        Some(
            known
                .canonicalize()
                .ok()?
                .join(whole.strip_prefix(known).ok()?),
        )
    };
    let found = whole.ancestors().find_map(real);
    found.unwrap_or(whole)
}

/// Lists `dir` page by page. Does not follow links.
pub(super) fn list(dir: &str) -> BoxStream<'static, anyhow::Result<Vec<DirEntry>>> {
    let dir: Arc<str> = Arc::from(if dir.is_empty() { "." } else { dir });
    let pages = try_unfold(None, move |open: Option<ReadDir>| {
        let dir = Arc::clone(&dir);
        blocking(move || {
            let cannot = || format!("cannot list {dir}");
            let mut entries = match open {
                Some(entries) => entries,
                None => fs::read_dir(&*dir).with_context(cannot)?,
            };
            let mut page = Vec::new();
            // An empty page does not end the listing: all its entries may have been removed.
            let mut more = false;
            for entry in entries.by_ref().take(PAGE_SIZE) {
                more = true;
                let entry = entry.with_context(cannot)?;
                let name = entry.file_name();
                match entry.metadata() {
                    Ok(metadata) => page.push(DirEntry {
                        // A name that is not UTF-8 gets replacement characters here. Opening the file then fails with a
                        // message that explains this.
                        name: Arc::from(name.to_string_lossy()),
                        attr: Arc::new(attr_of(&metadata)),
                    }),
                    // It was removed since the directory was read.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => {
                        let name = Path::new(&*dir).join(name);
                        let cannot = format!("cannot look at {}", name.display());
                        return Err(error).context(cannot);
                    }
                }
            }
            Ok(more.then_some((page, Some(entries))))
        })
    });
    let is_seen = |entry: &DirEntry| !entry.name.starts_with(PARTIAL_PREFIX);
    pages
        .map_ok(move |page| page.into_iter().filter(is_seen).collect())
        .boxed()
}

/// Converts the kernel's metadata of a local file.
pub(super) fn attr_of(metadata: &Metadata) -> Attr {
    let kind = match metadata.file_type() {
        kind if kind.is_dir() => EntryKind::Directory,
        kind if kind.is_symlink() => EntryKind::Symlink,
        kind if kind.is_fifo() => EntryKind::Special(SpecialFile::Pipe),
        kind if kind.is_socket() => EntryKind::Special(SpecialFile::Socket),
        kind if kind.is_block_device() => {
            EntryKind::Special(SpecialFile::BlockDevice(metadata.rdev()))
        }
        kind if kind.is_char_device() => {
            EntryKind::Special(SpecialFile::CharDevice(metadata.rdev()))
        }
        _ => EntryKind::File,
    };
    Attr::unmounted(millpond_ufs::Metadata {
        kind,
        size: metadata.len(),
        mtime: metadata.modified().ok(),
        atime: metadata.accessed().ok(),
        ctime: None,
        mode: Some(metadata.mode() & 0o7777),
        uid: Some(metadata.uid()),
        gid: Some(metadata.gid()),
        nlink: None,
        version: None,
    })
}

/// Runs `work` on a thread that may block.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
