//! The evidence for whether a later version of an open file has only appended to it.
//!
//! A writer in the cluster announces its appends. For other writers, the bytes that the kernel has
//! got through the inode are summed, and the later version must have the same.

use std::collections::BTreeSet;
use std::ops::Range;

use millpond_client::{AppendNote, Attr};
use millpond_proto::checksum::crc32c_append;
use millpond_proto::{FileId, FileVersion};

use super::{InodeTable, SharedInodes};

/// Most bytes of a version that are summed. A switch has to fetch them again.
const MAX_SUMMED: u64 = 64 << 20;

/// Most separate runs of a version that are summed.
const MAX_RUNS: usize = 256;

/// Most bytes that were compared at one switch, and are compared again at the next.
const MAX_CARRIED: u64 = 8 << 20;

/// Adjacent bytes that were read, and their CRC32C.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadRun {
    pub(crate) range: Range<u64>,
    pub(crate) sum: u32,
}

impl ReadRun {
    /// Returns the run of no bytes at `offset`.
    pub(crate) const fn empty(offset: u64) -> Self {
        Self {
            range: offset..offset,
            sum: 0,
        }
    }

    /// Adds `data`, which follows the run in the file.
    pub(crate) fn extend(&mut self, data: &[u8]) {
        self.range.end += data.len() as u64;
        self.sum = crc32c_append(self.sum, data);
    }
}

/// Most announced appends that are remembered.
const MAX_APPENDS: usize = 64;

/// Most bytes that the kernel has read ahead of a program, and asks for again after a switch.
const MAX_KERNEL_LEAD: u64 = 1 << 20;

/// The beginning of a file that was not compared whole when the inode switched to a longer version.
/// Descriptors from before must not read it, because it may be that of another file.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UncomparedStart {
    /// Its length in bytes.
    pub(crate) len: u64,
    /// The size of the longer version. Descriptors from before have opened a smaller one.
    pub(crate) new_size: u64,
}

/// The record of what was read of one version.
#[derive(Debug, Clone)]
pub(crate) struct ReadBytes {
    version: FileId,
    /// The store's name for it, if the inode is bound to it: no handle is kept that would know.
    pub(crate) stored: Option<FileVersion>,
    /// The size of that version, if the inode has switched to it; otherwise 0.
    size: u64,
    /// Sorted by their starts. They may overlap.
    runs: Vec<ReadRun>,
    /// True if more was read than can be summed. `runs` is empty then.
    has_overflowed: bool,
    uncompared: UncomparedStart,
    /// The runs that were compared at the last switch. They are not hidden.
    compared: Vec<Range<u64>>,
    /// The position up to which bytes were read whose sums were dropped.
    dropped_to: u64,
    /// The latest sizes that writers in the cluster have given this version by appends.
    appends: BTreeSet<u64>,
    /// True if a writer in the cluster has changed the file in another way.
    pub(crate) was_rewritten: bool,
}

impl ReadBytes {
    fn new(version: FileId) -> Self {
        Self {
            version,
            stored: None,
            runs: Vec::with_capacity(1),
            size: 0,
            has_overflowed: false,
            uncompared: UncomparedStart::default(),
            compared: Vec::new(),
            dropped_to: 0,
            appends: BTreeSet::new(),
            was_rewritten: false,
        }
    }

    /// Returns the memory that the record takes.
    pub(super) const fn bytes(&self) -> usize {
        size_of::<Self>() + self.runs.capacity() * size_of::<ReadRun>()
    }

    /// Reports whether writers in the cluster have appended up to `size`, and changed nothing else.
    pub(crate) fn was_appended(&self, size: u64) -> bool {
        !self.was_rewritten && self.appends.contains(&size)
    }

    /// Reports whether a descriptor that has opened `opened_size` bytes must not read `bytes`.
    pub(crate) fn hides(&self, bytes: &Range<u64>, opened_size: u64) -> bool {
        // The kernel reads the last page again for the bytes that follow it.
        let last_page = opened_size - opened_size % rustix::param::page_size() as u64;
        let hidden_len = self.uncompared.len.min(last_page.max(self.dropped_to));
        let holds = |run: &Range<u64>| run.start <= bytes.start && bytes.end <= run.end;
        opened_size < self.uncompared.new_size
            && bytes.start < hidden_len
            && !self.compared.iter().any(holds)
    }

    /// Returns all that was read, sorted; `None` if it is too much.
    pub(crate) fn runs(&self) -> Option<&[ReadRun]> {
        (!self.has_overflowed).then_some(&self.runs)
    }

    /// Reports whether the runs hold all that was read, also before earlier switches.
    pub(crate) const fn is_complete(&self) -> bool {
        !self.has_overflowed && self.dropped_to == 0
    }

    /// Returns the lowest position from which all bytes up to `end` are summed.
    pub(crate) fn summed_from(&self, end: u64) -> u64 {
        let mut joined = 0..0;
        for run in self.runs.iter().filter(|run| run.range.start < end) {
            if run.range.start > joined.end {
                joined.start = run.range.start;
            }
            joined.end = joined.end.max(run.range.end);
        }
        if joined.end >= end { joined.start } else { end }
    }

    fn summed_len(&self) -> u64 {
        self.runs
            .iter()
            .map(|it| it.range.end - it.range.start)
            .sum()
    }

    /// Returns the run to which a read of `range` has to be added; `None` if it need not be summed.
    fn run_for(&self, range: &Range<u64>) -> Option<ReadRun> {
        let mut reached = &ReadRun::empty(range.start);
        for run in self.runs()? {
            if (run.range.start..=run.range.end).contains(&reached.range.end) {
                reached = run;
            }
        }
        (reached.range.end < range.end).then(|| reached.clone())
    }

    /// Adds `run`, in place of those that it holds.
    fn insert(&mut self, run: ReadRun) {
        let Range { start, end } = run.range;
        self.runs
            .retain(|it| it.range.start < start || it.range.end > end);
        let place = self.runs.partition_point(|it| it.range.start < start);
        self.runs.insert(place, run);
        self.has_overflowed |= self.runs.len() > MAX_RUNS || self.summed_len() > MAX_SUMMED;
        if self.has_overflowed {
            self.runs = Vec::new();
        }
    }
}

impl SharedInodes {
    /// Adds `data`, which was read at `offset` through the inode `ino`, to the bytes that a later
    /// version must have to count as an append. Sums them with the table unlocked.
    pub(crate) fn sum_read(&self, ino: u64, offset: u64, data: &[u8]) {
        let range = offset..offset + data.len() as u64;
        let run = (self.lock().read_bytes_mut(ino)).and_then(|read| read.run_for(&range));
        let Some(mut run) = run else {
            return;
        };
        run.extend(&data[(run.range.end - offset) as usize..]);
        if let Some(read) = self.lock().read_bytes_mut(ino) {
            read.insert(run);
        }
    }
}

impl InodeTable {
    /// Returns the record of the version that is open on `ino`, or that it is bound to. Drops that
    /// of another version. Volumes need none, because they know what a write has changed.
    fn read_bytes_mut(&mut self, ino: u64) -> Option<&mut ReadBytes> {
        let version = self
            .pinned_version(ino)
            .filter(|_| !self.is_numbered(ino))?;
        let read = &mut self.inodes.get_mut_unnoted(ino)?.read;
        read.take_if(|read| read.version != version);
        Some(read.get_or_insert_with(|| Box::new(ReadBytes::new(version))))
    }

    /// Remembers the store's name for the version of `attr`, if `ino` is bound to that.
    pub(crate) fn keep_stored_version(&mut self, ino: u64, attr: &Attr) {
        if self.binding == super::InodeBinding::Version
            && let Some(read) = self.read_bytes_mut(ino)
            && attr.file_id == Some(read.version)
        {
            read.stored.clone_from(&attr.version);
        }
    }

    /// Returns a copy of the record of `ino`.
    pub(crate) fn read_bytes(&mut self, ino: u64) -> Option<ReadBytes> {
        self.read_bytes_mut(ino).cloned()
    }

    /// Records a change of `ino` by a writer in the cluster: these `appends`, or another if there are none.
    pub(crate) fn note_announced(&mut self, ino: u64, mut appends: Vec<AppendNote>) {
        let Some(read) = self.read_bytes_mut(ino) else {
            return;
        };
        read.was_rewritten |= appends.is_empty();
        appends.sort_by_key(|note| note.bytes.start);
        for note in appends {
            // The version that an append makes is not known beforehand, so the next is matched by its size.
            if note.base == read.version
                || (note.bytes.start > read.size && read.appends.contains(&note.bytes.start))
            {
                read.appends.insert(note.bytes.end);
            }
            if read.appends.len() > MAX_APPENDS {
                read.appends.pop_first();
            }
        }
    }

    /// Reports whether writers in the cluster have appended to `ino` beyond `size`, and changed nothing else.
    pub(crate) fn has_appends_beyond(&self, ino: u64, size: u64) -> bool {
        let read = self.inodes.get(&ino).and_then(|inode| inode.read.as_ref());
        read.is_some_and(|read| !read.was_rewritten && read.appends.last() > Some(&size))
    }

    /// Records that the runs of `ino` were compared, and hides the rest of `start` from the
    /// descriptors that are open.
    pub(crate) fn note_compared(&mut self, ino: u64, start: UncomparedStart, runs: &[ReadRun]) {
        let Some(read) = self.read_bytes_mut(ino) else {
            return;
        };
        if start.len > 0 {
            let is_first = read.uncompared.len == 0;
            let len = start.len.max(read.uncompared.len);
            read.uncompared = UncomparedStart { len, ..start };
            // Later runs may have been read by descriptors that were opened since.
            if is_first || runs.is_empty() {
                read.compared = runs.iter().map(|run| run.range.clone()).collect();
            }
        }
    }

    /// Returns the record of `ino`, if a part of the file is hidden from earlier descriptors.
    pub(crate) fn partly_hidden(&self, ino: u64) -> Option<&ReadBytes> {
        let inode = self.inodes.get(&ino)?;
        let read = inode
            .read
            .as_deref()
            .filter(|read| read.uncompared.len > 0)?;
        (inode.pinned_version() == Some(read.version)).then_some(read)
    }

    /// Lets the record of `ino` go on for the version that it has just switched to.
    pub(crate) fn carry_read_bytes(&mut self, ino: u64, size: u64, has_grown: bool) {
        if let Some(inode) = self.inodes.get_mut_unnoted(ino)
            && let Some(version) = inode.pinned_version()
            && let Some(read) = inode.read.as_mut().filter(|read| read.version != version)
        {
            read.version = version;
            read.stored = None;
            read.size = size;
            if std::mem::take(&mut read.was_rewritten) {
                read.appends.clear();
            }
            // Otherwise each line of a long log would cost all lines before it.
            if has_grown && read.appends.is_empty() && read.summed_len() > MAX_CARRIED {
                let end = read.runs.drain(..).map(|run| run.range.end).max();
                read.dropped_to = end.unwrap_or(0).saturating_sub(MAX_KERNEL_LEAD);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::checksum::crc32c;

    use super::*;

    fn after_reads(file: &[u8], reads: impl IntoIterator<Item = Range<u64>>) -> ReadBytes {
        let mut read = ReadBytes::new(FileId([1; 16]));
        for range in reads {
            if let Some(mut run) = read.run_for(&range) {
                run.extend(&file[run.range.end as usize..range.end as usize]);
                read.insert(run);
            }
        }
        read
    }

    #[test]
    fn overlapping_and_repeated_reads_are_summed_once() {
        let file: Vec<u8> = (0..100).collect();
        let read = after_reads(&file, [0..10, 80..90, 5..20, 0..8, 60..80, 70..100]);
        let expected = [0..20, 60..80, 80..100].map(|range: Range<u64>| ReadRun {
            sum: crc32c(&file[range.start as usize..range.end as usize]),
            range,
        });
        assert_eq!(read.runs().unwrap(), expected);
        assert_eq!([20, 40, 100].map(|end| read.summed_from(end)), [0, 40, 60]);
    }

    #[test]
    fn too_many_scattered_reads_end_the_record() {
        let read = after_reads(&[0; 1000], (0..500).map(|n| 2 * n..2 * n + 1));
        assert!(read.runs().is_none() && read.runs.is_empty());
    }
}
