//! The bytes of a draft, and what is known of them.

pub(crate) mod io;

use std::mem::replace;
use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;
use millpond_proto::{FileId, FileVersion};

use crate::changing::write::content_map::ContentMap;
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::buffer::Buffer;
use crate::changing::write::staging::staged::{IN_MEMORY, NotePhase, Staged, StagedFile};
use crate::changing::write::staging::{StagedBytes, Staging};
use crate::reading::file::FileHandle;

/// Most bytes of a base version that is staged completely when it is first changed.
// So the flushed file is complete, even if the store loses the base version meanwhile.
pub(super) const COPIED_UP: u64 = 8 << 20;

/// The staged bytes of a draft, over its base version.
///
/// It dereferences to the map that says where each byte is. Only this type changes that map,
/// together with the bytes in memory and their budget. It never waits: [`io::ContentIo`] changes
/// the staging file, and the `on_` methods record that afterwards.
#[derive(Debug)]
pub(crate) struct Content {
    map: ContentMap,
    staged: Staged,
    /// The base version; `None` if no store has the file yet.
    base: Option<Arc<FileHandle>>,
    stamp: u64,
    /// The `stamp` at the last call of [`take_new_stamp`](Self::take_new_stamp).
    taken_stamp: u64,
    truncations: u64,
    replaced_inodes: Vec<u64>,
}

impl Deref for Content {
    type Target = ContentMap;

    fn deref(&self) -> &ContentMap {
        &self.map
    }
}

impl Content {
    pub(super) fn new(map: ContentMap, staged: Staged, base: Option<Arc<FileHandle>>) -> Self {
        let stamp = rand::random();
        Self {
            map,
            staged,
            base,
            stamp,
            taken_stamp: stamp,
            truncations: 0,
            replaced_inodes: Vec::new(),
        }
    }

    /// Returns the base version; `None` if no store has the file yet.
    pub(super) const fn base_file(&self) -> Option<&Arc<FileHandle>> {
        self.base.as_ref()
    }

    pub(super) fn base_id(&self) -> Option<FileId> {
        self.base.as_ref().map(|base| base.file_id())
    }

    pub(super) fn base_version(&self) -> Option<&FileVersion> {
        self.base.as_ref().map(|base| &base.source().version)
    }

    /// Returns the length of the base version, or 0.
    pub(super) fn base_size(&self) -> u64 {
        self.base.as_ref().map_or(0, |base| base.attr().size)
    }

    /// Reports whether bytes of the base version were cut off.
    pub(super) fn is_cut(&self) -> bool {
        self.map.base() < self.base_size()
    }

    /// Returns the staging file; `None` if the staged bytes are in memory.
    pub(crate) fn file(&self) -> Option<&Arc<StagedFile>> {
        self.staged.file()
    }

    /// Reports whether `file` is still the staging file.
    pub(super) fn stages_in(&self, file: &StagedFile) -> bool {
        (self.file()).is_some_and(|own| std::ptr::eq(Arc::as_ptr(own), file))
    }

    /// Reports whether the next client would find the staged bytes.
    pub(crate) fn is_recoverable(&self) -> bool {
        (self.file()).is_some_and(|file| file.phase() != NotePhase::Gone)
    }

    /// Reports whether there are changes that would be lost with this process.
    pub(crate) fn is_bound_to_process(&self) -> bool {
        let is_unnamed = |file: &Arc<StagedFile>| file.phase() == NotePhase::Gone;
        self.is_changed() && (self.has_released() || self.file().is_some_and(is_unnamed))
    }

    /// Returns a random number that changes whenever bytes come in that were not written here.
    pub(super) const fn stamp(&self) -> u64 {
        self.stamp
    }

    /// Reports whether the [stamp](Self::stamp) has changed since the last call.
    pub(super) const fn take_new_stamp(&mut self) -> bool {
        replace(&mut self.taken_stamp, self.stamp) != self.stamp
    }

    /// Returns the number of truncations and moves of appended bytes, by which a read notices that
    /// one has overtaken it.
    pub(super) const fn truncations(&self) -> u64 {
        self.truncations
    }

    /// Returns the local files that uploads have replaced, and that other names still hold.
    pub(super) fn replaced_inodes(&self) -> &[u64] {
        &self.replaced_inodes
    }

    /// Records that no known name holds the `replaced` files any more.
    pub(super) fn on_relinked(&mut self, replaced: &[u64]) {
        (self.replaced_inodes).retain(|inode| !replaced.contains(inode));
    }

    /// Reports whether a short base version lacks staged bytes that outlast a write to `range` and
    /// a cut to `size`.
    pub(super) fn lacks_short_base(&self, range: &Range<u64>, size: u64) -> bool {
        let kept = self.map.base().min(size);
        let covers = range.start == 0 && range.end >= kept;
        let is_short = self.base.is_some() && self.base_size() <= COPIED_UP;
        is_short && kept > 0 && !covers && self.needs_base()
    }

    /// Returns the line that says that `range` is staged; `None` if none is needed. `copied` says that the bytes come
    /// from the base version.
    pub(super) fn staged_line(&self, range: &Range<u64>, copied: bool) -> Option<NoteLine> {
        // A line is only needed where the base version shows through, and only for the first write.
        let over = range.start..range.end.min(self.map.base());
        if over.is_empty() || (!copied && self.map.is_dirty(&over)) {
            return None;
        }
        Some(match copied {
            true => NoteLine::Copied(over),
            false => NoteLine::Staged(over),
        })
    }

    /// Returns the staged bytes `range`, cut at their end, if they are in memory.
    pub(super) fn read_memory(&mut self, range: &Range<u64>) -> Option<Bytes> {
        self.staged.in_memory(range)
    }

    /// Returns the staged bytes and a range that covers their changes since the last call, if they
    /// are in memory.
    pub(super) fn take_memory_changes(&mut self) -> Option<(&[u8], Range<usize>)> {
        self.buffer().map(Buffer::take_changes)
    }

    /// Writes `data` to `range`. `copied` says that the bytes come from the base version. Returns
    /// `false` if there is a staging file, or no room.
    pub(super) fn write_in_memory(
        &mut self,
        staging: &Arc<Staging>,
        range: &Range<u64>,
        data: &[u8],
        copied: bool,
    ) -> bool {
        let is_staged = self.stage_in_memory(staging, range, data);
        if is_staged {
            self.on_staged(range.clone(), copied);
        }
        is_staged
    }

    /// Fills `range` with zeros. Returns `false` if there is a staging file, or no room.
    pub(super) fn punch_in_memory(&mut self, staging: &Arc<Staging>, range: &Range<u64>) -> bool {
        // The base version has to be covered with real zeros.
        let covered = range.start..range.end.min(self.map.base());
        if !covered.is_empty() {
            let zeros = vec![0; usize_of((covered.end - covered.start).min(IN_MEMORY))];
            if !self.stage_in_memory(staging, &covered, &zeros) {
                return false;
            }
        }
        let Some(bytes) = self.buffer() else {
            return false;
        };
        bytes.clear(usize_of(range.start)..usize_of(range.end));
        self.map.punch(range.clone());
        true
    }

    const fn buffer(&mut self) -> Option<&mut Buffer> {
        match &mut self.staged {
            Staged::Memory { bytes, .. } => Some(bytes),
            Staged::File(_) => None,
        }
    }

    fn stage_in_memory(&mut self, staging: &Arc<Staging>, range: &Range<u64>, data: &[u8]) -> bool {
        let Staged::Memory { bytes, held } = &mut self.staged else {
            return false;
        };
        if range.end > IN_MEMORY {
            return false;
        }
        if usize_of(range.end) > bytes.len() {
            let held = held.get_or_insert_with(|| StagedBytes::in_memory(staging));
            if !held.set(range.end) {
                return false;
            }
        }
        bytes.write(usize_of(range.start), data);
        true
    }

    /// Cuts the content to `size`, or extends it with zeros. Returns the staging file if there is
    /// one, which the caller has to resize.
    pub(super) fn truncate(&mut self, size: u64) -> Option<Arc<StagedFile>> {
        self.map.truncate(size);
        self.truncations += 1;
        match &mut self.staged {
            Staged::Memory { bytes, held } => {
                bytes.truncate(usize_of(size.min(bytes.len() as u64)));
                if let Some(held) = held {
                    held.set(bytes.len() as u64);
                }
                None
            }
            Staged::File(file) => {
                file.held.set(self.map.staged_len());
                Some(Arc::clone(file))
            }
        }
    }

    /// Records that `file` has got the bytes that were in memory.
    pub(super) fn on_file_made(&mut self, file: Arc<StagedFile>) {
        self.staged = Staged::File(file);
    }

    /// Records that `range` was written, or `copied` from the base version.
    pub(super) fn on_staged(&mut self, range: Range<u64>, copied: bool) {
        match copied {
            true => self.map.copy_up(range),
            false => self.map.write(range),
        }
    }

    /// Records that `range` of the staging file was filled with zeros.
    pub(super) fn on_file_punched(&mut self, range: Range<u64>) {
        self.map.punch(range);
    }

    /// Stops staging `sent`, a part of the early upload, or else a range that the base version has.
    /// Returns the range that the caller has to clear in the staging file, and its line of the note.
    pub(super) fn give_up_range(
        &mut self,
        sent: Option<Range<u64>>,
    ) -> Option<(Range<u64>, NoteLine)> {
        if let Some(part) = sent {
            self.map.release(part.clone());
            return Some((part.clone(), NoteLine::Released(part)));
        }
        let clean = self.map.unstage_clean_range()?;
        Some((clean.clone(), NoteLine::Dropped(clean)))
    }

    /// Records that no program has written `ranges`, so that they follow the base version.
    pub(super) fn unwrite(&mut self, ranges: Vec<Range<u64>>) {
        for range in ranges {
            self.map.unstage(range);
        }
    }

    /// Takes the staged bytes out of an unchanged content.
    pub(super) fn take_staged(&mut self) -> Staged {
        self.map.drop_clean();
        replace(&mut self.staged, Staged::new())
    }

    /// Makes `version` the base, which an upload has made of exactly this content.
    pub(super) fn commit(&mut self, version: Arc<FileHandle>) {
        // The replaced version may live on under other names.
        let linked = (self.base.replace(version)).filter(|base| base.attr().nlink != Some(1));
        let inode = linked.and_then(|base| local_inode(&base.source().version));
        self.replaced_inodes.extend(inode);
        self.map.mark_committed();
    }

    /// Exchanges the base version for one that has the same bytes wherever it shows through.
    pub(super) fn exchange_base(&mut self, base: Option<Arc<FileHandle>>) {
        self.base = base;
    }

    /// Makes `base` the base version, and keeps the bytes written here.
    pub(super) fn rebase(&mut self, base: Arc<FileHandle>) {
        self.map.rebase(self.base_size(), base.attr().size);
        if let Some(file) = self.file() {
            file.held.set(self.staged_len());
        }
        self.base = Some(base);
        self.stamp = rand::random();
    }

    /// Makes `base` the base version, and drops the staged bytes.
    pub(super) fn reset_to(&mut self, base: Arc<FileHandle>) {
        self.map = ContentMap::of_base(base.attr().size);
        self.staged = Staged::new();
        self.base = Some(base);
        self.stamp = rand::random();
    }

    /// Takes other bytes, whose offsets need not match the present ones. Returns the present ones.
    pub(super) fn replace(
        &mut self,
        map: ContentMap,
        staged: Staged,
        base: Option<Arc<FileHandle>>,
    ) -> Self {
        self.stamp = rand::random();
        self.truncations += 1;
        Self::new(
            replace(&mut self.map, map),
            replace(&mut self.staged, staged),
            replace(&mut self.base, base),
        )
    }
}

/// Returns the inode number of a file in a local directory.
pub(crate) const fn local_inode(version: &FileVersion) -> Option<u64> {
    match version {
        FileVersion::Local { ino, .. } => Some(*ino),
        _ => None,
    }
}

/// Returns the byte range that starts at `offset`.
pub(super) fn range(offset: u64, len: u64) -> Range<u64> {
    offset..offset.saturating_add(len)
}

/// Converts a length that is limited by the memory of this host.
pub(super) fn usize_of(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Bytes that are read, compared or moved at a time.
const STEP: u32 = 1 << 20;

/// Divides `range` into parts of at most [`STEP`] bytes.
pub(super) fn steps(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    range
        .step_by(STEP as usize)
        .map(move |at| at..end.min(at + u64::from(STEP)))
}
