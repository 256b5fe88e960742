//! Copying of one file: within its store, from a store to this host, or to a store.

use std::ops::Range;
use std::os::unix::fs::symlink;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use futures::stream::StreamExt;
use millpond_client::{Attr, Attributes, ClientError, Condition, EntryKind, UploadSource};
use millpond_proto::{ErrorKind, Refusal};

use super::comparison::{self, TimeVerdict};
use super::partial::PartialFile;
use super::reader::SourceReader;
use super::{SameFileRule, Transfer, TransferPair};
use crate::fs::local_files::{self, blocking};
use crate::fs::tree_path::{FileTree, LocatedFile, TreePath};

/// Bytes of one read request.
const READ_SIZE: u64 = 1 << 20;
/// Number of read requests in flight for one file.
const PARALLEL_READS: usize = 16;

/// Number of attempts for a file that is replaced in its store while it is copied.
const MAX_ATTEMPTS: usize = 3;

impl Transfer {
    /// Copies one file or link, unless the same file is at the destination.
    pub(super) async fn copy_one(&self, pair: &TransferPair) -> anyhow::Result<()> {
        let TransferPair { from, to, there } = pair;
        if let EntryKind::Special(special) = from.attr.kind {
            // Opening a pipe would block until another process writes to it.
            self.progress.skip_special(&from.place, special);
            return Ok(());
        }
        if let Some(there) = there
            && self.is_already_there(from, to, there).await?
        {
            self.progress.count_skipped();
            return Ok(());
        }
        if self.settings.dry_run {
            self.progress.plan_copy(&from.place, to, from.attr.size);
            return Ok(());
        }
        if from.attr.kind == EntryKind::Symlink {
            copy_link(&from.place, to, there.is_some()).await?;
            self.progress.count_copied(&from.place, 0);
            return Ok(());
        }
        self.progress.expect(from.attr.size);
        let mut tries = 0;
        let bytes = loop {
            tries += 1;
            match self.copy_file(from, to).await {
                Err(error)
                    if was_replaced(&error)
                        && tries < MAX_ATTEMPTS
                        && !self.stop.is_cancelled() =>
                {
                    // The client may believe an old version for a while. Without this, the next attempt would ask for
                    // it again.
                    if let FileTree::Remote(fs) = &from.place.tree {
                        fs.forget(std::slice::from_ref(&from.place.path));
                    }
                }
                copied => break copied?,
            }
        };
        self.progress.count_copied(&from.place, bytes);
        Ok(())
    }

    /// Reports whether the destination has the same file, by the rule in the settings.
    async fn is_already_there(
        &self,
        from: &LocatedFile,
        to: &TreePath,
        there: &Attr,
    ) -> anyhow::Result<bool> {
        let compare = self.settings.compare;
        if compare == SameFileRule::Never || there.kind != from.attr.kind {
            return Ok(false);
        }
        if there.kind == EntryKind::Symlink {
            return Ok(from.place.read_link().await? == to.read_link().await?);
        }
        if there.size != from.attr.size {
            return Ok(false);
        }
        let verdict = match compare {
            SameFileRule::SameContents => TimeVerdict::Unsure,
            _ => comparison::compare_times(from.attr.mtime, there.mtime, self.features.times),
        };
        match verdict {
            TimeVerdict::Same => Ok(true),
            TimeVerdict::Different => Ok(false),
            TimeVerdict::Unsure => {
                let there = LocatedFile {
                    place: to.clone(),
                    attr: there.clone(),
                };
                comparison::have_same_contents(from, &there).await
            }
        }
    }

    /// Copies the file `from`. Returns the number of bytes that were transferred or copied.
    async fn copy_file(&self, from: &LocatedFile, to: &TreePath) -> anyhow::Result<u64> {
        if let Some(attr) = self.copy_within_store(from, to).await? {
            self.progress.advance(attr.size);
            let bytes = attr.size;
            self.verify(from, to, attr).await?;
            return Ok(bytes);
        }
        let reader = SourceReader::open(&from.place).await?;
        match &to.tree {
            FileTree::Local => self.download(from, &reader, to).await,
            FileTree::Remote(fs) => {
                let attributes = Attributes {
                    mode: reader.attr().mode.map(|mode| mode & 0o777),
                    mtime: reader.attr().mtime,
                    ..Attributes::default()
                };
                let sending = UploadReader {
                    transfer: self,
                    reader: &reader,
                };
                let attr = fs
                    .send(&to.path, &attributes, &Condition::Any, &sending)
                    .await?;
                let bytes = attr.size;
                self.verify(from, to, attr).await?;
                Ok(bytes)
            }
        }
    }

    /// Has the store copy the file itself. Returns `None` if the paths are in different stores.
    async fn copy_within_store(
        &self,
        from: &LocatedFile,
        to: &TreePath,
    ) -> anyhow::Result<Option<Attr>> {
        let (FileTree::Remote(fs), FileTree::Remote(to_fs)) = (&from.place.tree, &to.tree) else {
            return Ok(None);
        };
        let copied = tokio::select! {
            copied = fs.copy(&from.place.path, to_fs, &to.path) => copied,
            () = self.stop.cancelled() => bail!(INTERRUPTED),
        };
        match copied {
            Err(error) if error.refusal() == Some(Refusal::OtherMount) => Ok(None),
            copied => Ok(Some(copied?)),
        }
    }

    /// Downloads a file, and continues an interrupted download. Returns the number of transferred bytes.
    async fn download(
        &self,
        from: &LocatedFile,
        reader: &SourceReader,
        to: &TreePath,
    ) -> anyhow::Result<u64> {
        let attr = reader.attr().clone();
        let (size, path) = (attr.size, to.path.clone());
        let version = attr.file_id.map(|id| id.to_string());
        let mut partial = blocking(move || PartialFile::open(path.as_ref(), size, version)).await?;
        let begun_at = partial.len();
        self.progress.advance(begun_at);
        let mut pieces = futures::stream::iter(read_ranges(begun_at, size))
            .map(|range| reader.read(range))
            // In order: the file is written by appending, and a later download can only continue a beginning without
            // gaps.
            .buffered(PARALLEL_READS)
            // All pieces that are ready go to the disk in one call, because each call needs a switch to another thread.
            .ready_chunks(PARALLEL_READS);
        loop {
            let ready = tokio::select! {
                ready = pieces.next() => ready,
                () = self.stop.cancelled() => bail!(INTERRUPTED),
            };
            let Some(ready) = ready else { break };
            // Data before a failed read is kept for the next attempt.
            let good: Vec<Bytes> = ready
                .iter()
                .map_while(|piece| piece.as_ref().ok())
                .cloned()
                .collect();
            let len: u64 = good.iter().map(|piece| piece.len() as u64).sum();
            partial = blocking(move || partial.append(&good)).await?;
            self.progress.advance(len);
            if let Some(error) = ready.into_iter().find_map(Result::err) {
                return Err(error);
            }
        }
        ensure!(
            partial.len() == size,
            "{} ended early, at {} of {size} bytes",
            from.place,
            partial.len()
        );
        // Before the file gets its name: it may have been written to while it was read.
        reader.check_unchanged().await?;
        if self.settings.verify {
            let aside = to.at(partial.path().to_string_lossy().into_owned());
            let found = local_files::find_attr(&aside.path).await?;
            let found = found.ok_or_else(|| anyhow!("{aside} is gone"))?;
            if let Err(error) = self.verify(from, &aside, found).await {
                // The next attempt would otherwise take the wrong data for the beginning of the file.
                blocking(move || partial.discard()).await?;
                return Err(error);
            }
        }
        blocking(move || partial.finish(&attr)).await?;
        Ok(size - begun_at)
    }

    /// Compares the copy at `to`, whose attributes are `attr`, with its source, if the settings ask for it.
    ///
    /// # Errors
    /// If the contents differ.
    async fn verify(&self, from: &LocatedFile, to: &TreePath, attr: Attr) -> anyhow::Result<()> {
        if !self.settings.verify {
            return Ok(());
        }
        let place = to.clone();
        let is_same = comparison::have_same_contents(from, &LocatedFile { place, attr }).await?;
        ensure!(is_same, "the copy {to} differs from its source");
        Ok(())
    }
}

/// Splits the bytes from `at` to `size` into read requests. All but the first begin at a multiple of [`READ_SIZE`].
fn read_ranges(at: u64, size: u64) -> impl Iterator<Item = Range<u64>> {
    let end = size.div_ceil(READ_SIZE);
    let first = if at < size { at / READ_SIZE } else { end };
    (first..end).map(move |index| (index * READ_SIZE).max(at)..((index + 1) * READ_SIZE).min(size))
}

/// Supplies the upload of a file with data from its source.
struct UploadReader<'a> {
    transfer: &'a Transfer,
    reader: &'a SourceReader,
}

impl UploadSource for UploadReader<'_> {
    type Error = anyhow::Error;

    fn size(&self) -> u64 {
        self.reader.attr().size
    }

    async fn read(&self, range: Range<u64>) -> anyhow::Result<Bytes> {
        self.reader.read(range).await
    }

    fn sent(&self, bytes: u64) {
        self.transfer.progress.advance(bytes);
    }

    async fn check(&self) -> anyhow::Result<()> {
        self.reader.check_unchanged().await
    }

    async fn given_up(&self) -> anyhow::Error {
        self.transfer.stop.cancelled().await;
        anyhow!(INTERRUPTED)
    }
}

/// Creates a symbolic link at `to` with the target of the one at `from`. `is_there` says that something is to be
/// replaced.
async fn copy_link(from: &TreePath, to: &TreePath, is_there: bool) -> anyhow::Result<()> {
    let target = from.read_link().await?;
    match &to.tree {
        FileTree::Local => {
            let path = to.path.clone();
            let cannot = format!("cannot make the link {to}");
            let make = move || {
                if is_there {
                    // `symlink` does not replace an existing name.
                    std::fs::remove_file(&path)?;
                }
                symlink(target, path)
            };
            blocking(move || make().context(cannot)).await
        }
        FileTree::Remote(fs) => {
            if is_there {
                fs.unlink(&to.path).await?;
            }
            let attributes = Attributes::default();
            let made = fs.symlink(&to.path, &target, &attributes).await;
            Ok(made.map(drop)?)
        }
    }
}

/// Reports whether the file was replaced in its store.
fn was_replaced(error: &anyhow::Error) -> bool {
    let client = error.downcast_ref::<ClientError>();
    client.is_some_and(|error| error.kind() == ErrorKind::Stale)
}

const INTERRUPTED: &str = "interrupted";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_ranges_cover_the_rest_of_the_file_without_gaps() {
        let pieces = |at, size| read_ranges(at, size).collect::<Vec<_>>();
        assert_eq!(pieces(0, 0), []);
        assert_eq!(pieces(5, 5), []);
        assert_eq!(pieces(0, 10), std::slice::from_ref(&(0..10)));
        assert_eq!(
            pieces(5, 2 * READ_SIZE + 1),
            [
                5..READ_SIZE,
                READ_SIZE..2 * READ_SIZE,
                2 * READ_SIZE..2 * READ_SIZE + 1
            ]
        );
    }
}
