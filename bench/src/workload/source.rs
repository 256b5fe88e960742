//! The data to read: a directory through the kernel, or a namespace through the client library.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use futures::TryStreamExt;
use millpond_client::{EntryKind, FileHandle, FileSystem};
use tokio::runtime::Handle;

use super::Access;
use super::layout::{BlockLayout, BlockRead, FileInfo};
use super::pages::{self, Mapping};
use crate::record::KernelCache;

/// Maximum number of files that one reader keeps open.
const OPEN_FILES: usize = 128;
/// Alignment in bytes that `O_DIRECT` requires of buffers on any device.
const ALIGNMENT: usize = 4096;

/// The origin of the bytes.
#[derive(Debug, Clone)]
pub(crate) enum DataSource {
    Dir(PathBuf),
    Library(LibrarySource),
}

/// A namespace, or a directory of it, that a library client in this process reads.
#[derive(Debug, Clone)]
pub(crate) struct LibrarySource {
    pub(crate) filesystem: FileSystem,
    /// Absolute path of the directory that contains the files.
    root: String,
    pub(crate) runtime: Handle,
}

impl DataSource {
    /// Describes the directory `root` of the namespace that `filesystem` shows.
    pub(crate) fn library(filesystem: &FileSystem, root: &str, runtime: &Handle) -> Self {
        Self::Library(LibrarySource {
            filesystem: filesystem.clone(),
            root: root.to_owned(),
            runtime: runtime.clone(),
        })
    }

    /// Lists all files, including those in subdirectories, sorted by path.
    pub(crate) fn files(&self) -> Result<Arc<[FileInfo]>> {
        let mut files = match self {
            Self::Dir(root) => {
                let mut files = Vec::new();
                list_files(root, "", &mut files)?;
                files
            }
            Self::Library(library) => library.runtime.block_on(library.list())?,
        };
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(files.into())
    }

    /// Creates a reader of the files in `layout`, for one thread. `access` has no effect on the library.
    pub(crate) fn reader(&self, layout: &BlockLayout, access: Access) -> BlockReader {
        BlockReader {
            source: self.clone(),
            access,
            files: Arc::clone(&layout.files),
            open: HashMap::new(),
            // Not zeros: the kernel provides zeroed memory only when it is first used, which would be measured, too.
            buffer: vec![1; layout.block_size() as usize + ALIGNMENT],
        }
    }

    /// Returns the path of a file or directory: in the file system, or in the namespace.
    pub(crate) fn path(&self, below: &str) -> PathBuf {
        match self {
            Self::Dir(dir) => dir.join(below),
            Self::Library(library) => library.absolute(below).into(),
        }
    }

    /// Returns the directory, or `None` for a library source.
    pub(crate) fn dir(&self) -> Option<&Path> {
        match self {
            Self::Dir(dir) => Some(dir),
            Self::Library(_) => None,
        }
    }

    /// Makes the kernel drop its pages of `files`, and returns the result. Returns `None` for the library, which uses
    /// no pages of the kernel.
    pub(crate) fn drop_pages(&self, files: &[FileInfo]) -> Result<Option<KernelCache>> {
        self.dir()
            .map(|dir| pages::drop_pages(dir, files))
            .transpose()
    }
}

impl LibrarySource {
    /// Returns the absolute path of the file `path`.
    fn absolute(&self, path: &str) -> String {
        format!("{}/{path}", self.root.trim_end_matches('/'))
    }

    /// Lists all files of the directory and below it.
    async fn list(&self) -> Result<Vec<FileInfo>> {
        let mut files = Vec::new();
        let mut dirs = vec![String::new()];
        while let Some(dir) = dirs.pop() {
            let at = self.absolute(&dir);
            let mut pages = self.filesystem.list(&at);
            let cannot = || format!("listing {at}");
            while let Some(page) = pages.try_next().await.with_context(cannot)? {
                for entry in page {
                    let path = match &*dir {
                        "" => entry.name.to_string(),
                        dir => format!("{dir}/{}", entry.name),
                    };
                    match entry.attr.kind {
                        EntryKind::Directory => dirs.push(path),
                        EntryKind::File => files.push(FileInfo {
                            path,
                            size: entry.attr.size,
                        }),
                        EntryKind::Symlink | EntryKind::Special(_) => {}
                    }
                }
            }
        }
        Ok(files)
    }
}

/// Adds all files of `dir` and below it to `files`. Their paths are relative to `dir` and get the prefix `prefix`.
fn list_files(dir: &Path, prefix: &str, files: &mut Vec<FileInfo>) -> Result<()> {
    let cannot = || format!("cannot list {}", dir.display());
    for entry in fs::read_dir(dir).with_context(cannot)? {
        let entry = entry.with_context(cannot)?;
        let Ok(name) = entry.file_name().into_string() else {
            // No store could contain a file of that name.
            continue;
        };
        let path = format!("{prefix}{name}");
        let kind = entry.file_type().with_context(cannot)?;
        if kind.is_dir() {
            list_files(&entry.path(), &format!("{path}/"), files)?;
        } else if kind.is_file() {
            let size = entry.metadata().with_context(cannot)?.len();
            files.push(FileInfo { path, size });
        }
    }
    Ok(())
}

/// Reads blocks of the files in a layout, for one thread.
pub(crate) struct BlockReader {
    source: DataSource,
    access: Access,
    files: Arc<[FileInfo]>,
    /// The open files, by their index.
    open: HashMap<usize, OpenFile>,
    buffer: Vec<u8>,
}

enum OpenFile {
    File(File),
    Mapping(Mapping),
    Library(Arc<FileHandle>, Handle),
}

impl BlockReader {
    /// Opens the file `index`, unless it is open. Closes all others first if there are 128.
    pub(crate) fn open(&mut self, index: usize) -> Result<()> {
        if !self.open.contains_key(&index) {
            if self.open.len() >= OPEN_FILES {
                self.open.clear();
            }
            let info = &self.files[index];
            let path = self.source.path(&info.path);
            let opened = self.open_path(&path, info.size);
            let opened = opened.with_context(|| format!("opening {}", path.display()))?;
            self.open.insert(index, opened);
        }
        Ok(())
    }

    fn open_path(&self, path: &Path, size: u64) -> Result<OpenFile> {
        Ok(match (&self.source, self.access) {
            (DataSource::Library(library), _) => {
                let path = path.to_string_lossy();
                let handle = library.runtime.block_on(library.filesystem.open(&path))?;
                OpenFile::Library(handle, library.runtime.clone())
            }
            (_, Access::Buffered) => OpenFile::File(File::open(path)?),
            (_, Access::Direct) => {
                let mut options = File::options();
                OpenFile::File(options.read(true).custom_flags(libc::O_DIRECT).open(path)?)
            }
            (_, Access::Mapped) => {
                let file = File::open(path)?;
                // An access past the end of the file would end the process with SIGBUS.
                let size = usize::try_from(size.min(file.metadata()?.len()))?;
                OpenFile::Mapping(Mapping::new(&file, size)?)
            }
        })
    }

    /// Returns the bytes of a block. They are fewer if the file has become shorter.
    pub(crate) fn read(&mut self, piece: BlockRead) -> Result<&[u8]> {
        self.open(piece.file)?;
        let start = match self.access {
            Access::Direct => self.buffer.as_ptr().align_offset(ALIGNMENT),
            Access::Buffered | Access::Mapped => 0,
        };
        let into = &mut self.buffer[start..start + piece.len];
        let mut filled = 0;
        match &self.open[&piece.file] {
            OpenFile::File(file) => {
                while filled < piece.len {
                    match file.read_at(&mut into[filled..], piece.offset + filled as u64)? {
                        0 => break,
                        n => filled += n,
                    }
                }
            }
            OpenFile::Mapping(mapping) => {
                mapping.copy(usize::try_from(piece.offset)?, into);
                filled = piece.len;
            }
            OpenFile::Library(handle, runtime) => {
                let len = u32::try_from(piece.len)?;
                let data = match handle.try_read(piece.offset, len) {
                    Some(data) => data,
                    None => runtime.block_on(handle.read(piece.offset, len))?,
                };
                // The library returns a view of its own memory, which costs next to nothing. A copy makes the result
                // comparable with reads of a file.
                filled = data.len();
                into[..filled].copy_from_slice(&data);
            }
        }
        Ok(&into[..filled])
    }
}
