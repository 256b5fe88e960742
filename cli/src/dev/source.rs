//! The checksums of the dataset that `millpond dev` reads, taken from its source without the cluster.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use futures::{AsyncRead, AsyncReadExt, TryStreamExt};
use millpond_proto::FileVersion;
use millpond_proto::checksum::crc32c;
use millpond_stack::Role;
use millpond_ufs::{EntryKind, Ufs};
use tokio::runtime::Handle;

/// Bytes of one read request, and of the data that one checksum covers.
pub(crate) const READ_SIZE: usize = 1 << 20;

/// The place from which the expected contents are read.
#[derive(Debug, Clone)]
pub(crate) enum DatasetSource {
    /// A local directory.
    Directory(PathBuf),
    /// Any other store.
    Store(Arc<dyn Ufs>),
}

/// A file to read and compare.
#[derive(Debug, Clone)]
pub(crate) struct SourceFile {
    /// Path relative to the root of the dataset.
    pub(crate) path: String,
    /// Size in bytes.
    pub(crate) size: u64,
    /// Version in the store. `None` for a local file.
    pub(crate) version: Option<FileVersion>,
}

/// Opens the store at `uri` and lists all files in it.
///
/// # Errors
/// If the store cannot be opened or listed, or has no files.
pub(crate) async fn open_store(
    uri: &str,
    options: &BTreeMap<String, String>,
) -> anyhow::Result<(DatasetSource, Vec<SourceFile>)> {
    let context = crate::connect::ufs_context();
    let ufs = millpond_stack::open(uri, options, context, Role::Trial, None).await;
    let ufs = ufs.map_err(crate::connect::classify_ufs_error)?;
    let mut files = Vec::new();
    let mut dirs = vec![String::new()];
    while let Some(dir) = dirs.pop() {
        let mut pages = ufs.list(&dir);
        while let Some(page) = pages.try_next().await? {
            for entry in page {
                let path = millpond_proto::path::join(&dir, &entry.name);
                match entry.metadata.kind {
                    EntryKind::Directory => dirs.push(path),
                    EntryKind::Symlink | EntryKind::Special(_) => {}
                    EntryKind::File => {
                        let mut metadata = entry.metadata;
                        // Some stores give versions only for single files, not in listings.
                        if metadata.version.is_none() {
                            metadata = ufs.stat(&path).await?;
                        }
                        files.push(SourceFile {
                            path,
                            size: metadata.size,
                            version: metadata.version,
                        });
                    }
                }
            }
        }
    }
    anyhow::ensure!(!files.is_empty(), "{} holds no file to read", ufs.uri());
    Ok((DatasetSource::Store(ufs), files))
}

impl DatasetSource {
    /// Reads `file` from the source, and returns the CRC32C of each [`READ_SIZE`] bytes. Blocks. The store's requests
    /// run on `runtime`.
    pub(crate) fn checksums(
        &self,
        file: &SourceFile,
        runtime: &Handle,
    ) -> anyhow::Result<Vec<u32>> {
        match self {
            Self::Directory(root) => Ok(checksums_of(File::open(root.join(&file.path))?)?),
            Self::Store(ufs) => {
                let version = file
                    .version
                    .as_ref()
                    .context("the store gives no version")?;
                let stream = runtime.block_on(ufs.read(&file.path, version, 0..file.size))?;
                let reader = stream.map_err(io::Error::other).into_async_read();
                Ok(checksums_of(BlockingReader(reader, runtime))?)
            }
        }
    }
}

/// Reads from an asynchronous reader by waiting on a runtime.
struct BlockingReader<'a, R>(R, &'a Handle);

impl<R: AsyncRead + Unpin> Read for BlockingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.block_on(self.0.read(buffer))
    }
}

/// Returns the CRC32C of each [`READ_SIZE`] bytes of `source`.
fn checksums_of(mut source: impl Read) -> io::Result<Vec<u32>> {
    let (mut checksums, mut piece) = (Vec::new(), Vec::new());
    while source
        .by_ref()
        .take(READ_SIZE as u64)
        .read_to_end(&mut piece)?
        > 0
    {
        checksums.push(crc32c(&piece));
        piece.clear();
    }
    Ok(checksums)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_do_not_depend_on_how_the_source_cuts_its_bytes() {
        let data: Vec<u8> = (0..2 * READ_SIZE + 5).map(|at| (at % 251) as u8).collect();
        let (head, tail) = data.split_at(READ_SIZE - 3);
        let expected: Vec<u32> = data.chunks(READ_SIZE).map(crc32c).collect();
        assert_eq!(checksums_of(Read::chain(head, tail)).unwrap(), expected);
        assert_eq!(checksums_of(io::empty()).unwrap(), [0u32; 0]);
    }
}
