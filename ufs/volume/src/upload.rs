//! New versions of files: whole ones, and patches.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{FileVersion, Refusal};
use millpond_ufs::inodes::{Patch, PatchUpload, Patched};
use millpond_ufs::{Attributes, Condition, EntryKind, Metadata, UfsError, UfsOp, Upload};
use parking_lot::Mutex;
use rangemap::RangeSet;

use crate::blocks::PARALLEL_REQUESTS;
use crate::database::{Access, Transaction, pack_time};
use crate::extents::{self, CHUNK, ExtentMap, MAX_FILE_SIZE, Source, len, split, within};
use crate::failure::{Failure, Result};
use crate::inodes::Inode;
use crate::names::{self, Entry};
use crate::slices::PendingSlice;
use crate::{Volume, block_map, compaction, lookup};

/// Slices for one file. They become visible together, or garbage when this is dropped.
#[derive(Debug)]
pub(crate) struct VolumeUpload {
    volume: Arc<Volume>,
    path: String,
    attributes: Attributes,
    sent: Mutex<Sent>,
}

#[derive(Debug, Clone, Default)]
struct Sent {
    slices: Vec<Arc<PendingSlice>>,
    extents: ExtentMap,
}

impl VolumeUpload {
    pub(crate) fn new(volume: &Arc<Volume>, path: &str, attributes: &Attributes) -> Result<Self> {
        names::check_name(path)?;
        Ok(Self {
            volume: Arc::clone(volume),
            path: path.to_owned(),
            attributes: attributes.clone(),
            sent: Mutex::default(),
        })
    }

    /// Stores `data`, the bytes of `ranges`, as one slice for each chunk.
    async fn write(&self, ranges: &[Range<u64>], mut data: Bytes) -> Result<()> {
        check_size(ranges.last().map_or(0, |last| last.end))?;
        let ranges: Vec<_> = ranges
            .iter()
            .flat_map(|range| split(range.clone(), CHUNK))
            .collect();
        if ranges.iter().map(len).sum::<u64>() != data.len() as u64 {
            return Err(Failure::invalid(
                "the ranges do not have the length of the data",
            ));
        }
        let mut writes = Vec::new();
        for ranges in ranges.chunk_by(|a, b| a.start / CHUNK == b.start / CHUNK) {
            let bytes = data.split_to(ranges.iter().map(len).sum::<u64>() as usize);
            writes.push(self.write_slice(ranges, bytes));
        }
        stream::iter(writes)
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_collect()
            .await
    }

    async fn write_slice(&self, ranges: &[Range<u64>], data: Bytes) -> Result<()> {
        // So punched holes take no room.
        if data
            .chunks(4096)
            .all(|page| *page == [0; 4096][..page.len()])
        {
            ranges
                .iter()
                .for_each(|range| self.sent.lock().extents.remove(range.clone()));
            return Ok(());
        }
        let slice = PendingSlice::write(&self.volume, data).await?;
        let mut sent = self.sent.lock();
        sent.extents.extend(slice.extents(ranges));
        sent.slices.push(Arc::new(slice));
        Ok(())
    }
}

impl Sent {
    /// Returns `patch` without the long ranges that are holes both before and after it, so that the
    /// cost of a hole does not grow with its length.
    fn without_holes(&self, tx: &Transaction<'_>, inode: &Inode, patch: &Patch) -> Result<Patch> {
        let ranges = patch.written.iter().filter(|range| !range.is_empty());
        let mut written: RangeSet<_> = ranges.clone().cloned().collect();
        let holes = ranges.flat_map(|range| self.extents.gaps(range));
        for hole in holes.filter(|hole| len(hole) > CHUNK) {
            let stored = extents::load(tx, inode, inode.generation, &hole)?;
            written.remove(hole);
            written.extend(stored.into_iter().map(|(range, _)| range));
        }
        let ends = patch.written.iter().map(|range| range.end);
        Ok(Patch {
            written: written.into_iter().collect(),
            min_size: ends.fold(patch.min_size, u64::max),
            attributes: patch.attributes.clone(),
            ..*patch
        })
    }

    /// Cuts `inode` to `cut`, gives `ranges` the sent bytes, and commits the slices that have them.
    /// The caller sets the new size.
    fn lay_over(
        &self,
        tx: &Transaction<'_>,
        inode: &mut Inode,
        cut: u64,
        ranges: &[Range<u64>],
    ) -> Result<()> {
        let mut ranges: RangeSet<_> = ranges
            .iter()
            .filter(|range| !range.is_empty())
            .cloned()
            .collect();
        let extents: ExtentMap = ranges
            .iter()
            .flat_map(|range| within(&self.extents, range.clone()))
            .collect();
        let used: HashSet<_> = extents.iter().map(|(_, source)| source.slice).collect();
        for slice in self
            .slices
            .iter()
            .filter(|slice| used.contains(&slice.id()))
        {
            slice.commit(tx)?;
        }
        ranges.extend((cut < inode.size).then_some(cut..inode.size));
        extents::replace(tx, inode, &ranges, &extents)
    }
}

#[async_trait]
impl Upload for VolumeUpload {
    fn id(&self) -> &str {
        // Nobody has to abort it by an id: its slices end with the session.
        ""
    }

    fn as_patch(&self) -> Option<&dyn PatchUpload> {
        Some(self)
    }

    async fn part(&self, _: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        let range = offset..offset.saturating_add(data.len() as u64);
        self.send(&[range], data).await
    }

    async fn copy_part(
        &self,
        _: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError> {
        let work = async {
            let (version, wanted) = (version.clone(), range.clone());
            let found = self.volume.database.transact(Access::Snapshot, move |tx| {
                let (inode, generation, size) = Inode::of_version(tx, &version)?;
                if wanted.end > size {
                    return Err(Failure::invalid("the range ends beyond the file"));
                }
                extents::load(tx, &inode, generation, &wanted)
            });
            let found = found.await?;
            check_size(offset)?;
            let extents = &mut self.sent.lock().extents;
            if !range.is_empty() {
                extents.remove(offset..offset + len(&range));
            }
            for (at, source) in found {
                let start = offset + at.start - range.start;
                let moved = Source::new(source.slice, start, source.offset_of(at.start));
                extents.insert(start..start + len(&at), moved);
            }
            Ok(())
        };
        self.volume.call(UfsOp::Copy, path, work).await
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let (path, attributes) = (self.path.clone(), self.attributes.clone());
        let condition = condition.clone();
        let work = async {
            check_size(size)?;
            let sent = self.sent.lock().clone();
            let commit = self.volume.database.transact(Access::Change, move |tx| {
                let mut inode = file_to_replace(tx, &path, &attributes, &condition)?;
                // A new file that stays empty has its final row already.
                if size > 0 || inode.revision.is_some() {
                    sent.lay_over(tx, &mut inode, 0, std::slice::from_ref(&(0..size)))?;
                    inode.size = size;
                    block_map::start_anew(tx, &mut inode)?;
                    inode.save(tx)?;
                }
                Ok(inode.metadata())
            });
            commit.await
        };
        self.volume.call(UfsOp::Put, &self.path, work).await
    }

    async fn abort(&self) -> Result<(), UfsError> {
        *self.sent.lock() = Sent::default();
        Ok(())
    }
}

#[async_trait]
impl PatchUpload for VolumeUpload {
    async fn send(&self, ranges: &[Range<u64>], data: Bytes) -> Result<(), UfsError> {
        self.volume
            .call(UfsOp::Upload, &self.path, self.write(ranges, data))
            .await
    }

    async fn apply(&self, patch: Patch, condition: &Condition) -> Result<Patched, UfsError> {
        let (path, condition, number) = (self.path.clone(), condition.clone(), patch.inode);
        let work = async {
            check_size(
                patch
                    .written
                    .iter()
                    .map(|range| range.end)
                    .max()
                    .unwrap_or(0),
            )?;
            let sent = self.sent.lock().clone();
            let commit = self.volume.database.transact(Access::Change, move |tx| {
                let mut inode = Inode::find(tx, number)?
                    .filter(|inode| inode.kind == EntryKind::File)
                    .ok_or_else(Failure::stale)?;
                check_condition(Some(&inode), &condition)?;
                let patch = sent.without_holes(tx, &inode, &patch)?;
                let overdue = compaction::note_patch(tx, &inode, &patch)?;
                apply_patch(tx, &mut inode, &patch, &sent)?;
                let path = if inode.links == 0 {
                    None
                } else if lookup::number_at(tx, &path)? == Some(number) {
                    Some(path.clone())
                } else {
                    lookup::paths_of(tx, number, 1)?.pop()
                };
                Ok((
                    Patched {
                        metadata: inode.metadata(),
                        path,
                    },
                    overdue,
                ))
            });
            commit.await
        };
        let (patched, overdue) = self.volume.call(UfsOp::Put, &self.path, work).await?;
        // The writer waits, so that it cannot fragment a file faster than that is undone.
        for chunk in overdue {
            if let Err(error) = compaction::compact_chunk(&self.volume, number, chunk).await {
                tracing::warn!(path = self.path, %error, "a file could not be compacted");
            }
        }
        Ok(patched)
    }
}

fn apply_patch(tx: &Transaction<'_>, inode: &mut Inode, patch: &Patch, sent: &Sent) -> Result<()> {
    inode.next_generation(tx)?;
    let (old_size, cut) = (inode.size, patch.cut.unwrap_or(u64::MAX));
    sent.lay_over(tx, inode, cut, &patch.written)?;
    let ends = patch.written.iter().map(|range| range.end);
    inode.size = ends.fold(old_size.min(cut).max(patch.min_size), u64::max);
    check_size(inode.size)?;
    block_map::note_patch(tx, inode, old_size, patch)?;
    // These are the times that the writer has shown since its last write.
    inode.mtime = pack_time(patch.modified);
    inode.ctime = inode.ctime.max(inode.mtime);
    if !patch.attributes.is_empty() {
        inode.ctime = inode.ctime.max(tx.now);
    }
    inode.change(tx, &patch.attributes)?;
    inode.save(tx)
}

/// Returns the file at `path` in a new generation. It is made if there is none.
fn file_to_replace(
    tx: &Transaction<'_>,
    path: &str,
    attributes: &Attributes,
    condition: &Condition,
) -> Result<Inode> {
    let entry = Entry::at(tx, path, Refusal::IsADirectory)?;
    check_condition(entry.inode.as_ref(), condition)?;
    match entry.inode.clone() {
        Some(mut inode) if inode.kind == EntryKind::File => {
            inode.next_generation(tx)?;

            (inode.mtime, inode.ctime) = (tx.now, tx.now);
            inode.set_all(tx, attributes)?;
            return Ok(inode);
        }
        Some(_) => entry.remove(tx, false)?,
        None => {}
    }
    entry.create(tx, EntryKind::File, attributes)
}

fn check_condition(inode: Option<&Inode>, condition: &Condition) -> Result<()> {
    match condition {
        Condition::Absent if inode.is_some() => Err(Refusal::Exists.into()),
        Condition::Version(wanted) if inode.is_none_or(|inode| inode.version() != *wanted) => {
            Err(Failure::stale())
        }
        _ => Ok(()),
    }
}

fn check_size(size: u64) -> Result<()> {
    match size <= MAX_FILE_SIZE {
        true => Ok(()),
        false => Err(Refusal::TooLarge.into()),
    }
}
