//! Retains versions that their store is about to lose, for handles that have them open.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use millpond_proto::Refusal;
use tokio::time::timeout;

use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::Staging;
use crate::changing::write::staging::staged::StagedFile;
use crate::data::fetch::retained::RetainedVersion;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::content::io::ContentIo;

/// Bytes that are copied at a time.
const STEP: u32 = 1 << 20;

/// Longest file of a local store that is copied although it could be held open, so that it survives this process.
const MOST_COPIED_LOCAL: u64 = 64 << 20;

/// All bytes of one version of a file, on a disk of this machine.
#[derive(Debug)]
enum RetainedFile {
    /// The store's own file, held open, and when it was last modified.
    InStore(File, SystemTime),
    /// A copy in the staging directory.
    Copy(Arc<StagedFile>),
}

impl RetainedVersion for RetainedFile {
    fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let (file, modified) = match self {
            Self::Copy(copy) => return copy.read(range).map(Bytes::from),
            Self::InStore(file, modified) => (file, modified),
        };
        let len = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, range.start)?;
        // The time is compared after the read, so that a write during the read is noticed too.
        match file.metadata()?.modified()? == *modified {
            true => Ok(bytes.into()),
            false => Err(io::Error::new(io::ErrorKind::InvalidData, "it was written")),
        }
    }
}

/// Lets `version` read from the copy that an earlier process has made beside the note `name`, if that still exists.
pub(crate) fn resume(staging: &Arc<Staging>, version: &FileHandle, name: &str) -> io::Result<()> {
    if let Some((copy, _)) = StagedFile::resume(staging, name)? {
        // So it is deleted with its last user.
        copy.append_to_note(Some(NoteLine::Stored))?;
        let copy = RetainedFile::Copy(Arc::new(copy));
        let _ = version.source().retained.set(Arc::new(copy));
    }
    Ok(())
}

/// Lets `version` be read after its store has lost it. `is_saved` says that another process may
/// continue the draft. Returns the copy that this call has made in the staging directory, if any.
pub(super) async fn keep(
    io: ContentIo<'_>,
    version: &FileHandle,
    is_saved: bool,
) -> Result<Option<Arc<StagedFile>>, ClientError> {
    let (cluster, source) = (&io.service.cluster, version.source());
    if source.retained.get().is_some() {
        return Ok(None);
    }
    let retained = timeout(cluster.config.deadline / 2, retain(io, version, is_saved)).await;
    let retained = Arc::new(retained.map_err(|_| cluster.timeout_error("keeping", &source.path))??);
    // If another caller retained the version at the same time, it has the same bytes.
    let is_first = source.retained.set(Arc::clone(&retained) as _).is_ok();
    Ok(match &*retained {
        RetainedFile::Copy(copy) if is_first => Some(Arc::clone(copy)),
        _ => None,
    })
}

/// Returns the bytes of the version `below` for good: opens the store's own file if it is on this machine, and
/// otherwise copies the version to the staging directory.
async fn retain(
    io: ContentIo<'_>,
    below: &FileHandle,
    is_saved: bool,
) -> Result<RetainedFile, ClientError> {
    let file = below.source();
    if file.ufs.abilities().local_files {
        let opened = file.ufs.open_local(&file.below, &file.version).await;
        let opened = opened.map_err(|error| ClientError::of_ufs(error, &file.path))?;
        if let Some(opened) = opened
            && let Ok(modified) = opened.metadata().and_then(|metadata| metadata.modified())
        {
            if is_saved
                && file.size <= MOST_COPIED_LOCAL
                && let Ok(copy) = copy_to_staging(io, below).await
            {
                return Ok(copy);
            }
            return Ok(RetainedFile::InStore(opened, modified));
        }
    }
    copy_to_staging(io, below).await
}

/// Copies the version `below` to the staging directory.
async fn copy_to_staging(
    io: ContentIo<'_>,
    below: &FileHandle,
) -> Result<RetainedFile, ClientError> {
    let file = below.source();
    let staging = Arc::clone(&io.service.staging);
    let making = io.blocking("keep", move || StagedFile::for_copy(&staging));
    let copy = Arc::new(making.await?);
    while !copy.held.set(file.size) {
        if !io.free_unsent().await? {
            return Err(io.refusal_error("keep", Refusal::NoSpace));
        }
    }
    let mut at = 0;
    while at < file.size {
        let data = below.read(at, STEP).await?;
        let (next, into) = (at + data.len() as u64, Arc::clone(&copy));
        io.blocking("keep", move || into.write(at, &data)).await?;
        at = next;
    }
    Ok(RetainedFile::Copy(copy))
}
