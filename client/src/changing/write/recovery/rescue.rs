//! Keeps files that could not be sent.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, compiled_once};

use crate::changing::write::content_map::{ByteSource, Stretch};
use crate::changing::write::draft::Draft;
use crate::changing::write::draft::content::io::ContentIo;
use crate::changing::write::staging::create_private;
use crate::changing::write::staging::staged::StagedFile;
use crate::error::ClientError;

use super::unsent::{Unsent, UnsentDir};

/// Bytes that are copied at a time.
const STEP: u64 = 4 << 20;

/// Copies the file, which could not be sent because of `error`, to the directory of unsent files. Logs where it is.
#[compiled_once]
pub(crate) async fn keep_unsent(draft: &Draft, error: &ClientError) {
    let io = draft.io();
    let path = draft.path().unwrap_or_default();
    let kept = match io.service.staging.unsent() {
        Some(dir) => copy_to(io, &dir, &path, error).await.map(Some),
        None => Ok(None),
    };
    let copy = kept.as_ref().ok().and_then(Option::as_deref);
    draft.note_not_stored(&error_chain(error), copy);
    let error = error as &dyn std::error::Error;
    match kept {
        Ok(Some(kept)) => {
            io.unlink_staging_file();
            tracing::error!(
                path,
                error,
                kept = %kept.display(),
                "a file could not be sent; what was written is kept in the staging directory"
            );
        }
        Ok(None) => tracing::error!(
            path,
            error,
            "what was written is lost: a file could not be sent, and there is no --staging-dir to keep it in"
        ),
        Err(why) if io.content().is_recoverable() => tracing::error!(
            path,
            error,
            %why,
            "a file could not be sent; the next mount with this staging directory sees to it"
        ),
        Err(why) => tracing::error!(
            path,
            error,
            %why,
            "what was written is lost: a file could not be sent, nor kept in the staging directory"
        ),
    }
}

/// Copies the file to `dir`, with a description that names `path` and `error`. Returns the path of the copy.
async fn copy_to(
    io: ContentIo<'_>,
    dir: &UnsentDir,
    path: &str,
    error: &ClientError,
) -> Result<PathBuf, ClientError> {
    // It is not moved, since other handles may have it open.
    let (at, name) = (dir.clone(), path.to_owned());
    let making = io.blocking("make", move || {
        let kept = at.unused_path(&name)?;
        Ok((create_private(&kept)?, kept))
    });
    let (copy, kept) = making.await?;
    let filled = fill_copy(io, dir, Arc::new(copy), &kept, path, error).await;
    if filled.is_err() {
        // A part without a description is of no use, and would keep the disk full.
        let _ = std::fs::remove_file(&kept);
    }
    filled.map(|()| kept)
}

/// Writes the file into `copy`, which is open at `kept`, and then its description.
async fn fill_copy(
    io: ContentIo<'_>,
    dir: &UnsentDir,
    copy: Arc<File>,
    kept: &Path,
    path: &str,
    error: &ClientError,
) -> Result<(), ClientError> {
    let size = io.content().size();
    let plan = io.stretches();
    let missing = copy_stretches(io, plan, |range, data| {
        let copy = Arc::clone(&copy);
        io.blocking("keep", move || copy.write_all_at(&data, range.start))
    })
    .await?;
    let unsent = Unsent {
        path: path.to_owned(),
        kept: kept.to_owned(),
        why: error_chain(error),
        missing,
    };
    let (dir, staging) = (dir.clone(), Arc::clone(&io.service.staging));
    io.blocking("keep", move || {
        copy.set_len(size)?;
        // This copy has to survive a power failure: the staging file is removed next, and no store is known to have
        // the bytes.
        copy.sync_all()?;
        dir.write_description(&unsent)?;
        staging.count_unsent();
        Ok(())
    })
    .await
}

/// Moves the staging file `file`, which no program has open, to the directory of unsent files. Before that, bytes
/// that are not staged are added from the base version, as far as they are available and there is room.
pub(crate) async fn complete_and_keep(
    io: ContentIo<'_>,
    file: &Arc<StagedFile>,
    why: &str,
) -> Result<Unsent, ClientError> {
    let plan = io
        .stretches()
        .into_iter()
        .filter(|it| it.from != ByteSource::Staged);
    let missing = copy_stretches(io, plan.collect(), |range, data| {
        let file = Arc::clone(file);
        io.blocking("complete", move || {
            let before = file.held.bytes();
            if !file.held.set(before + data.len() as u64) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.write(range.start, &data)
        })
    })
    .await?;
    keep_file(io, file, why, missing).await
}

/// Moves the staging file `file` to the directory of unsent files as it is. Bytes that are not staged are missing.
pub(crate) async fn keep_staged(
    io: ContentIo<'_>,
    file: &Arc<StagedFile>,
    why: &str,
) -> Result<Unsent, ClientError> {
    let plan = io.stretches().into_iter();
    let missing = plan.filter(|it| matches!(it.from, ByteSource::Base | ByteSource::Released));
    keep_file(io, file, why, missing.map(|it| it.range).collect()).await
}

/// Moves the staging file `file`, which lacks the ranges `missing`, to the directory of unsent files.
async fn keep_file(
    io: ContentIo<'_>,
    file: &Arc<StagedFile>,
    why: &str,
    missing: Vec<Range<u64>>,
) -> Result<Unsent, ClientError> {
    let path = io.path().unwrap_or_default();
    let size = io.content().size();
    let (file, why) = (Arc::clone(file), why.to_owned());
    let staging = Arc::clone(&io.service.staging);
    let keeping = io.blocking("keep", move || {
        file.resize(size)?;
        move_to_unsent(&staging, &file, &path, &why, missing)
    });
    keeping.await
}

/// Passes all bytes of `plan` to `write`, a few at a time. Returns the ranges that are not available, or for which
/// there is no room.
async fn copy_stretches<W>(
    io: ContentIo<'_>,
    plan: Vec<Stretch>,
    write: impl Fn(Range<u64>, bytes::Bytes) -> W,
) -> Result<Vec<Range<u64>>, ClientError>
where
    W: Future<Output = Result<(), ClientError>>,
{
    let mut missing = Vec::new();
    for Stretch { range, from } in plan {
        if from == ByteSource::Zeros {
            continue;
        }
        let mut at = range.start;
        while at < range.end {
            let step = at..range.end.min(at + STEP);
            let copied = match io.read_range(step.clone()).await {
                Ok(data) => write(step.clone(), data).await,
                Err(error) => Err(error),
            };
            match copied {
                Ok(()) => at = step.end,
                Err(error) if from != ByteSource::Staged && is_unavailable(&error) => {
                    missing.push(at..range.end);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(missing)
}

/// Moves `file` to the directory of unsent files, with a description. Blocks the thread.
pub(crate) fn move_to_unsent(
    staging: &crate::changing::write::Staging,
    file: &StagedFile,
    path: &str,
    why: &str,
    missing: Vec<Range<u64>>,
) -> io::Result<Unsent> {
    let dir = staging.unsent().ok_or(io::ErrorKind::NotFound)?;
    let unsent = Unsent {
        path: path.to_owned(),
        kept: dir.unused_path(path)?,
        why: why.to_owned(),
        missing,
    };
    // If this process dies in between, the description without its file does no harm.
    dir.write_description(&unsent)?;
    file.move_to(&unsent.kept)?;
    file.held.set_beyond_budget(0);
    staging.count_unsent();
    Ok(unsent)
}

/// Reports whether the error means that bytes are not available, or that there is no room for them.
fn is_unavailable(error: &ClientError) -> bool {
    matches!(error, ClientError::Sent { .. })
        || error.refusal() == Some(millpond_proto::Refusal::NoSpace)
        || matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound)
}
