//! The bytes that the kernel has got through an inode, as checksums.
//!
//! An inode switches to a later version of its file only if that has the same
//! bytes at these places. So all that a program reads belongs to one version.

use std::ops::Range;

use millpond_proto::FileId;
use millpond_proto::checksum::crc32c_append;

use super::InodeTable;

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

/// The beginning of a file that was not compared when the inode switched to a longer version.
/// Descriptors from before must not read it, because it may be that of another file.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UncomparedStart {
    /// Its length in bytes.
    pub(crate) len: u64,
    /// The size of the longer version. Descriptors from before have opened a smaller one.
    pub(crate) new_size: u64,
}

impl UncomparedStart {
    /// Reports whether a descriptor that has opened `opened_size` bytes must not read at `offset`.
    pub(crate) fn is_hidden(self, offset: u64, opened_size: u64) -> bool {
        // The kernel reads the last page again for the bytes that follow it.
        let last_page = opened_size - opened_size % rustix::param::page_size() as u64;
        opened_size < self.new_size && offset < self.len.min(last_page)
    }
}

/// The record of what was read of one version.
#[derive(Debug, Clone)]
pub(crate) struct ReadBytes {
    version: FileId,
    /// Sorted by their starts. They may overlap.
    runs: Vec<ReadRun>,
    /// True if more was read than can be summed. `runs` is empty then.
    has_overflowed: bool,
    uncompared: UncomparedStart,
}

impl ReadBytes {
    fn new(version: FileId) -> Self {
        Self {
            version,
            runs: Vec::with_capacity(1),
            has_overflowed: false,
            uncompared: UncomparedStart::default(),
        }
    }

    /// Returns all that was read, sorted; `None` if it is too much.
    pub(crate) fn runs(&self) -> Option<&[ReadRun]> {
        (!self.has_overflowed).then_some(&self.runs)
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

    /// Returns a copy of the record of `ino`.
    pub(crate) fn read_bytes(&mut self, ino: u64) -> Option<ReadBytes> {
        self.read_bytes_mut(ino).cloned()
    }

    /// Returns the run that a read of `range` continues; `None` if it need not be summed. The caller
    /// extends it with the table unlocked, and passes it to [`add_run`](Self::add_run).
    pub(crate) fn run_for(&mut self, ino: u64, range: &Range<u64>) -> Option<ReadRun> {
        self.read_bytes_mut(ino)?.run_for(range)
    }

    /// Records that `run` was read through `ino`.
    pub(crate) fn add_run(&mut self, ino: u64, run: ReadRun) {
        if let Some(read) = self.read_bytes_mut(ino) {
            read.insert(run);
        }
    }

    /// Hides `start` from the descriptors that are open on `ino`, which is about to switch.
    pub(crate) fn hide_start(&mut self, ino: u64, start: UncomparedStart) {
        if let Some(read) = self.read_bytes_mut(ino).filter(|_| start.len > 0) {
            let len = start.len.max(read.uncompared.len);
            read.uncompared = UncomparedStart { len, ..start };
        }
    }

    /// Returns the part of `ino` that is hidden from earlier descriptors.
    pub(crate) fn uncompared_start(&self, ino: u64) -> Option<UncomparedStart> {
        let inode = self.inodes.get(&ino)?;
        let read = inode.read.as_ref().filter(|read| read.uncompared.len > 0)?;
        (inode.pinned_version() == Some(read.version)).then_some(read.uncompared)
    }

    /// Lets the record of `ino` go on for the version that it has just switched to.
    pub(crate) fn carry_read_bytes(&mut self, ino: u64) {
        if let Some(inode) = self.inodes.get_mut_unnoted(ino)
            && let Some(version) = inode.pinned_version()
            && let Some(read) = inode.read.as_mut().filter(|read| read.version != version)
        {
            read.version = version;
            // Otherwise each line of a long log would cost all lines before it.
            if read.summed_len() > MAX_CARRIED {
                read.runs.clear();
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
