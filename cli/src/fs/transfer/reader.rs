//! Reading of one version of a file, from this host or a store.

use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::{Bytes, BytesMut};
use millpond_client::{Attr, FileHandle};

use crate::fs::local_files::{attr_of, blocking};
use crate::fs::tree_path::{FileTree, TreePath};

/// Largest single read request to a store, in bytes.
const MAX_READ_SIZE: u64 = 8 << 20;

/// A file that is open for reading.
#[derive(Debug)]
pub(super) enum SourceReader {
    Local {
        file: Arc<File>,
        path: Arc<str>,
        /// Attributes at the time of opening.
        attr: Box<Attr>,
    },
    Remote(Arc<FileHandle>),
}

impl SourceReader {
    /// Opens the file at `place`.
    pub(super) async fn open(place: &TreePath) -> anyhow::Result<Self> {
        let fs = match &place.tree {
            FileTree::Remote(fs) => fs,
            FileTree::Local => {
                let path: Arc<str> = Arc::from(place.path.as_str());
                return blocking(move || Self::open_local(path)).await;
            }
        };
        Ok(Self::Remote(fs.open(&place.path).await?))
    }

    /// Opens a file of this host. Blocks.
    fn open_local(path: Arc<str>) -> anyhow::Result<Self> {
        let cannot = || match path.contains(char::REPLACEMENT_CHARACTER) {
            true => format!("cannot read {path}: file names must be UTF-8"),
            false => format!("cannot read {path}"),
        };
        // Opening a pipe without a writer would block. The listing that found a file may be older than the pipe.
        let file = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(&*path)
            .with_context(cannot)?;
        // Asked of the open file, because the path may lead to something else by now.
        let metadata = file.metadata().with_context(cannot)?;
        ensure!(
            metadata.is_file(),
            "{path} is a pipe, a socket or a device, not a regular file"
        );
        Ok(Self::Local {
            file: Arc::new(file),
            attr: Box::new(attr_of(&metadata)),
            path,
        })
    }

    /// Returns the attributes of the opened version.
    pub(super) fn attr(&self) -> &Attr {
        match self {
            Self::Local { attr, .. } => attr,
            Self::Remote(handle) => handle.attr(),
        }
    }

    /// Reads exactly the bytes `range`.
    pub(super) async fn read(&self, range: Range<u64>) -> anyhow::Result<Bytes> {
        let len = range.end - range.start;
        match self {
            Self::Local { file, path, .. } => {
                let (file, path) = (Arc::clone(file), Arc::clone(path));
                blocking(move || {
                    let mut bytes = vec![0; usize::try_from(len)?];
                    file.read_exact_at(&mut bytes, range.start)
                        .with_context(|| format!("cannot read {path}"))?;
                    Ok(Bytes::from(bytes))
                })
                .await
            }
            Self::Remote(handle) if len <= MAX_READ_SIZE => {
                let bytes = handle.read(range.start, len as u32).await?;
                ensure!(bytes.len() as u64 == len, "the file ended early");
                Ok(bytes)
            }
            Self::Remote(handle) => {
                let mut all = BytesMut::with_capacity(usize::try_from(len)?);
                let mut at = range.start;
                while at < range.end {
                    let bytes = handle
                        .read(at, MAX_READ_SIZE.min(range.end - at) as u32)
                        .await?;
                    ensure!(!bytes.is_empty(), "the file ended early");
                    at += bytes.len() as u64;
                    all.extend_from_slice(&bytes);
                }
                Ok(all.freeze())
            }
        }
    }

    /// Checks that the file was not changed since it was opened.
    ///
    /// # Errors
    /// If it was changed: the bytes that were read may be a mix of both versions.
    pub(super) async fn check_unchanged(&self) -> anyhow::Result<()> {
        let Self::Local { file, path, attr } = self else {
            // A handle of a store only reads the version that was opened.
            return Ok(());
        };
        let (file, path) = (Arc::clone(file), Arc::clone(path));
        let before = (attr.size, attr.mtime);
        blocking(move || {
            let now = file
                .metadata()
                .with_context(|| format!("cannot read {path}"))?;
            ensure!(
                before == (now.len(), now.modified().ok()),
                "{path} changed while it was copied: copy it again"
            );
            Ok(())
        })
        .await
    }
}
