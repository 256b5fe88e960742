//! The files of a job, in a temporary file: the store is listed once, and memory does not grow with the job.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use millpond_client::BlockNames;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::wire::manage::MAX_CALL_BLOCKS;
use millpond_proto::{BlockId, BlockSize};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

/// Number of files that are written and read together.
const PAGE_FILES: usize = 2 * MAX_CALL_BLOCKS;
/// Most bytes of their paths.
const PAGE_BYTES: usize = 1 << 20;

/// One version of a file that is not empty.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ManifestFile {
    /// Its place among all files, which [`Manifest::add`] sets.
    pub(super) number: u64,
    /// Its path in the namespace.
    pub(super) path: String,
    pub(super) source: BlockSource,
    pub(super) size: u64,
    pub(super) names: BlockNames,
}

/// A file during one pass.
#[derive(Debug)]
pub(super) struct FileInPass {
    pub(super) file: ManifestFile,
    /// Number of its blocks that the pass has not finished.
    blocks_left: AtomicU64,
    has_failed: AtomicBool,
}

/// A block during one pass.
#[derive(Debug)]
pub(super) struct BlockInPass {
    pub(super) id: BlockId,
    pub(super) len: u64,
    pub(super) of: Arc<FileInPass>,
}

/// The files of a job.
#[derive(Debug)]
pub(super) struct Manifest {
    file: Arc<File>,
    /// The position and the length of each page in the file.
    pages: Vec<(u64, usize)>,
    unwritten: Vec<ManifestFile>,
    /// The bytes of the paths in `unwritten`.
    unwritten_bytes: usize,
    count: u64,
}

impl Manifest {
    /// Creates an empty manifest in `dir`. Its file has no name, so that even a crash leaves nothing behind.
    pub(super) async fn create(dir: PathBuf) -> io::Result<Self> {
        let file = spawn_blocking(move || tempfile::tempfile_in(dir)).await??;
        Ok(Self {
            file: Arc::new(file),
            pages: Vec::new(),
            unwritten: Vec::new(),
            unwritten_bytes: 0,
            count: 0,
        })
    }

    /// Adds a file.
    pub(super) async fn add(&mut self, mut file: ManifestFile) -> io::Result<()> {
        file.number = self.count;
        self.count += 1;
        self.unwritten_bytes += file.path.len();
        self.unwritten.push(file);
        match self.unwritten.len() < PAGE_FILES && self.unwritten_bytes < PAGE_BYTES {
            true => Ok(()),
            false => self.flush().await,
        }
    }

    /// Writes the files that were added, so that passes see them.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.unwritten_bytes = 0;
        let page =
            postcard::to_vec(&std::mem::take(&mut self.unwritten)).map_err(io::Error::other)?;
        let (file, at) = (
            Arc::clone(&self.file),
            self.pages.last().map_or(0, |(at, len)| at + *len as u64),
        );
        self.pages.push((at, page.len()));
        spawn_blocking(move || file.write_all_at(&page, at)).await?
    }

    /// Returns all files, a page at a time.
    pub(super) fn pages(&self) -> BoxStream<'static, io::Result<Vec<ManifestFile>>> {
        let file = Arc::clone(&self.file);
        let pages = stream::iter(self.pages.clone()).then(move |(at, len)| {
            let file = Arc::clone(&file);
            async move { spawn_blocking(move || read_page(&file, at, len)).await? }
        });
        pages.boxed()
    }

    /// Returns all blocks for a pass, in batches that belong to one mount and fit into one call.
    pub(super) fn batches(
        &self,
        block_size: BlockSize,
    ) -> BoxStream<'static, io::Result<Vec<BlockInPass>>> {
        self.pages()
            .map_ok(move |files| stream::iter(batches(files, block_size).map(Ok)))
            .try_flatten()
            .boxed()
    }
}

/// Reads the files of one page.
fn read_page(file: &File, at: u64, len: usize) -> io::Result<Vec<ManifestFile>> {
    let mut page = vec![0; len];
    file.read_exact_at(&mut page, at)?;
    postcard::from_bytes(&page).map_err(io::Error::other)
}

/// Cuts the blocks of `files` into batches.
fn batches(
    files: Vec<ManifestFile>,
    block_size: BlockSize,
) -> impl Iterator<Item = Vec<BlockInPass>> {
    let blocks = files.into_iter().flat_map(move |file| {
        let (size, count) = (file.size, block_size.count(file.size));
        let of = Arc::new(FileInPass {
            file,
            blocks_left: count.into(),
            has_failed: false.into(),
        });
        (0..count).map(move |index| BlockInPass {
            id: of.file.names.get(block_size, index).id,
            len: block_size.block_len(index, size).into(),
            of: Arc::clone(&of),
        })
    });
    let mut blocks = blocks.peekable();
    std::iter::from_fn(move || {
        let mount = blocks.peek()?.of.file.source.mount;
        let of_mount =
            std::iter::from_fn(|| blocks.next_if(|block| block.of.file.source.mount == mount));
        Some(of_mount.take(MAX_CALL_BLOCKS).collect())
    })
}

impl FileInPass {
    /// Counts a finished block. Returns true if it was the last one of the file.
    pub(super) fn finish_block(&self) -> bool {
        self.blocks_left.fetch_sub(1, Relaxed) == 1
    }

    /// Marks the file as failed. Returns true the first time.
    pub(super) fn fail(&self) -> bool {
        !self.has_failed.swap(true, Relaxed)
    }

    /// Reports whether the file has failed in this pass.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }
}
