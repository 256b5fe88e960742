//! Predicts from earlier reads whether the page cache will pay for a large file. Pure.
//!
//! Time is counted in bytes that the mount has delivered. The *distance* of a file is the time in
//! which it was once read completely, up to its next open: so much must fit into the page cache
//! for its pages to be there when they are read again.

use std::collections::HashMap;
use std::ops::Range;

use super::OpenedVersion;

/// Length in bytes below which a read is short: it is faster through the page cache.
const SHORT_READ: u64 = 32 << 10;

/// Short reads in a row after which a program's files are cached.
const SHORT_RUN: u32 = 64;

/// Length of the kernel's first request for a cached file that shows reads of [`SHORT_READ`] or more.
// Its first readahead has two to four times the length of the program's read.
const LONG_FIRST_REQUEST: u64 = 4 * SHORT_READ;

/// The most programs that are remembered.
const MAX_PROGRAMS: usize = 1024;

/// Number of times that a data set which did not fit is read before it is cached again. It doubles
/// with each failure, up to [`MAX_PASSES`].
const FIRST_PASSES: u64 = 32;
const MAX_PASSES: u64 = 128;

/// Least size in bytes that is assumed for such a data set.
const MIN_DATA_SET: u64 = 256 << 20;

/// Opens of small files that a mount answers before it leaves opens to the kernel, unless direct
/// reads have saved their cost.
const FREE_OPENS: u64 = 2048;

/// Bytes of direct reads that save the CPU time of one open.
const BYTES_PER_OPEN: u64 = 64 << 10;

/// The name of a program, as `caller::program_name` returns it.
type Program = [u8; 16];

/// A thread that opens a file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reader {
    pub(super) program: Program,
    pub(super) tid: u32,
}

/// The reads of large files on one mount.
#[derive(Debug)]
pub(super) struct ReadHistory {
    files: HashMap<u64, FileReads>,
    programs: HashMap<Program, ProgramReads>,
    /// Bytes delivered so far.
    clock: u64,
    /// The part of them that bypassed the page cache.
    direct_bytes: u64,
    small_opens: u64,
    /// The most bytes that the page cache can hold.
    memory: u64,
    /// The longest distance that is cached after an eviction, and the time until which that holds.
    reduced: (u64, u64),
    /// Number of passes for which the next reduction holds.
    passes: u64,
}

/// The reads of one version.
#[derive(Debug)]
struct FileReads {
    file: OpenedVersion,
    /// The program that has opened it last.
    program: Program,
    /// True if that open was direct.
    is_direct: bool,
    /// True once it was mapped.
    is_mapped: bool,
    handles: u32,
    opened_at: u64,
    /// Time between the last two opens.
    pause: u64,
    /// The time at which the present pass over the file began, and the bytes read since.
    pass: (u64, u64),
    /// End of the range that this pass has read in order from the start.
    streamed_to: u64,
    /// `None` before the end of the first pass.
    distance: Option<u64>,
    /// Bytes that were put into the page cache since it was last direct or evicted.
    cached_bytes: u64,
}

/// The reads of one program.
#[derive(Debug, Default)]
struct ProgramReads {
    /// Number of short direct reads since the last long one.
    short_run: u32,
    /// The thread that has last mapped a direct file.
    mapper: Option<u32>,
}

impl ReadHistory {
    /// Returns an empty history, for a page cache of at most `memory` bytes.
    pub(super) fn new(memory: u64) -> Self {
        Self {
            files: HashMap::new(),
            programs: HashMap::new(),
            clock: 0,
            direct_bytes: 0,
            small_opens: 0,
            memory,
            reduced: (0, 0),
            passes: FIRST_PASSES,
        }
    }

    /// Records that `reader` opens `file`. Returns true if it is to bypass the page cache.
    pub(super) fn open(&mut self, file: OpenedVersion, reader: Reader) -> bool {
        let (now, capacity) = (self.clock, self.capacity());
        let new = || FileReads::new(file, now);
        let reads = self.files.entry(file.ino).or_insert_with(new);
        if reads.file.version != file.version {
            *reads = FileReads {
                is_mapped: reads.is_mapped,
                ..new()
            };
        }
        // As when all ranks of a job load one checkpoint: they would each fetch it.
        let is_shared = reads.handles > 0 && reads.streamed_to == reads.pass.1;
        reads.begin_open(reader.program, now);
        let distance = reads.distance.or_else(|| is_shared.then_some(file.size));
        let wants_pages = self.programs.get(&reader.program).is_some_and(|program| {
            program.short_run >= SHORT_RUN || program.mapper == Some(reader.tid)
        });
        let fits = distance.is_some_and(|distance| distance <= capacity);
        reads.is_direct = !(fits || wants_pages || reads.is_mapped);
        if reads.is_direct {
            reads.cached_bytes = 0;
        }
        reads.is_direct
    }

    /// Records a request of the thread `tid` for `range` of the file `ino`, which `is_direct` or
    /// fills pages.
    pub(super) fn read(&mut self, ino: u64, range: Range<u64>, is_direct: bool, tid: u32) {
        let Some(reads) = self.files.get_mut(&ino) else {
            return;
        };
        let asked = range.end - range.start;
        let len = range.end.min(reads.file.size).saturating_sub(range.start);
        self.clock += len;
        reads.pass.1 += len;
        if range.start == reads.streamed_to {
            reads.streamed_to += len;
        }
        if self.programs.len() >= MAX_PROGRAMS {
            self.programs.clear();
        }
        let program = self.programs.entry(reads.program).or_default();
        if is_direct {
            self.direct_bytes += len;
            program.short_run = match asked {
                ..SHORT_READ => program.short_run.saturating_add(1),
                _ => 0,
            };
        } else if reads.is_direct && reads.handles == 1 {
            // Only a mapping reads pages of a direct file, and each new one would drop them all.
            (reads.is_mapped, program.mapper) = (true, Some(tid));
        } else if !reads.is_mapped {
            if range.start == 0 && asked >= LONG_FIRST_REQUEST {
                program.short_run = 0;
            }
            reads.cached_bytes += len;
            if reads.cached_bytes > reads.file.size {
                reads.cached_bytes = len;
                let distance = reads.distance.unwrap_or(0).max(reads.pause);
                self.note_eviction(distance);
            }
        }
    }

    /// Records that the kernel has asked for pages again, which it got `distance` bytes ago.
    fn note_eviction(&mut self, distance: u64) {
        if self.clock >= self.reduced.1 {
            // The memory may be free again one day.
            self.reduced = (
                self.memory,
                self.clock + self.passes * distance.max(MIN_DATA_SET),
            );
            self.passes = (self.passes * 2).min(MAX_PASSES);
        }
        // Half, because the other files of its data set have about the same distance.
        self.reduced.0 = self.reduced.0.min(distance / 2);
    }

    /// Returns the longest distance for which the page cache is used.
    const fn capacity(&self) -> u64 {
        match self.clock < self.reduced.1 {
            true => self.reduced.0,
            false => self.memory,
        }
    }

    /// Returns the number of open handles of `ino`, if it is large.
    pub(super) fn handles(&self, ino: u64) -> u32 {
        self.files.get(&ino).map_or(0, |reads| reads.handles)
    }

    /// Records that a handle of `ino` was closed.
    pub(super) fn release(&mut self, ino: u64) {
        if let Some(reads) = self.files.get_mut(&ino) {
            reads.handles = reads.handles.saturating_sub(1);
        }
    }

    pub(super) fn forget(&mut self, ino: u64) {
        self.files.remove(&ino);
    }

    /// Counts the open of a small file. Returns true if such opens have cost more than direct reads
    /// have saved.
    pub(super) const fn count_small_open(&mut self) -> bool {
        self.small_opens += 1;
        self.small_opens > FREE_OPENS + self.direct_bytes / BYTES_PER_OPEN
    }
}

impl FileReads {
    /// Returns the history of a version that is first opened `now`.
    const fn new(file: OpenedVersion, now: u64) -> Self {
        Self {
            file,
            program: [0; 16],
            is_direct: false,
            is_mapped: false,
            handles: 0,
            opened_at: now,
            pause: 0,
            pass: (now, 0),
            streamed_to: 0,
            distance: None,
            cached_bytes: 0,
        }
    }

    /// Counts an open by `program`. It begins a new pass if the file was read completely.
    const fn begin_open(&mut self, program: Program, now: u64) {
        (self.program, self.handles) = (program, self.handles + 1);
        (self.pause, self.opened_at) = (now - self.opened_at, now);
        // Readers skip headers and padding.
        if self.pass.1 >= self.file.size / 8 * 7 {
            self.distance = Some(now - self.pass.0);
            (self.pass, self.streamed_to) = ((now, 0), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use millpond_proto::FileId;

    use super::*;

    const MIB: u64 = 1 << 20;
    const SIZE: u64 = 64 * MIB;

    fn file(ino: u64) -> OpenedVersion {
        let (version, size) = (FileId([1; 16]), SIZE);
        OpenedVersion { ino, version, size }
    }

    const fn reader(program: u8, tid: u32) -> Reader {
        let program = [program; 16];
        Reader { program, tid }
    }

    /// Reads `files` files in each of `epochs` epochs, on a host with `memory` whose kernel keeps
    /// `kept` files. Returns how many files were put into the page cache, and found there, in each.
    fn train(memory: u64, kept: usize, files: u64, epochs: usize) -> Vec<(u64, u64)> {
        let (mut history, mut pages) = (ReadHistory::new(memory), VecDeque::new());
        let epoch = |_| {
            let (mut filled, mut found) = (0, 0);
            for ino in 0..files {
                let is_direct = history.open(file(ino), reader(1, 1));
                if !is_direct && pages.contains(&ino) {
                    found += 1;
                } else {
                    for at in (0..SIZE).step_by(MIB as usize) {
                        history.read(ino, at..at + MIB, is_direct, 1);
                    }
                    if !is_direct {
                        filled += 1;
                        pages.push_front(ino);
                        pages.truncate(kept);
                    }
                }
                history.release(ino);
            }
            (filled, found)
        };
        (0..epochs).map(epoch).collect()
    }

    #[test]
    fn a_data_set_that_fits_is_free_from_the_third_epoch_on() {
        let epochs = train(100 * SIZE, 100, 10, 4);
        assert_eq!(epochs, [(0, 0), (10, 0), (0, 10), (0, 10)]);
    }

    #[test]
    fn a_data_set_larger_than_the_memory_is_never_cached() {
        assert_eq!(train(5 * SIZE, 5, 10, 4), [(0, 0); 4]);
    }

    #[test]
    fn after_an_eviction_the_page_cache_is_tried_ever_less_often() {
        let filled: Vec<u64> = train(100 * SIZE, 5, 10, 100)
            .iter()
            .map(|it| it.0)
            .collect();
        assert_eq!(filled[..5], [0, 10, 1, 0, 0]);
        assert!((20..70).contains(&filled.iter().sum::<u64>()), "{filled:?}");
    }

    #[test]
    fn a_program_gets_pages_while_its_reads_are_short() {
        let mut history = ReadHistory::new(100 * SIZE);
        assert!(history.open(file(1), reader(1, 1)));
        for page in 0..u64::from(SHORT_RUN) {
            history.read(1, page * 4096..(page + 1) * 4096, true, 1);
        }
        assert!(history.open(file(2), reader(2, 2)), "another program");
        assert!(!history.open(file(3), reader(1, 3)));
        history.read(3, 0..16 << 10, false, 3);
        assert!(!history.open(file(4), reader(1, 4)));
        history.read(4, 0..MIB, false, 4);
        assert!(history.open(file(5), reader(1, 5)));
    }

    #[test]
    fn a_mapped_file_and_the_further_files_of_its_thread_are_cached() {
        let mut history = ReadHistory::new(100 * SIZE);
        assert!(history.open(file(1), reader(1, 1)));
        history.read(1, 0..MIB, false, 1);
        history.release(1);
        assert!(!history.open(file(1), reader(2, 2)));
        assert!(!history.open(file(2), reader(1, 1)));
        assert!(history.open(file(3), reader(1, 3)));
    }

    #[test]
    fn further_readers_of_a_stream_share_pages_and_random_readers_do_not() {
        let mut history = ReadHistory::new(100 * SIZE);
        for (ino, at, is_direct) in [(1, 0, false), (2, 9 * MIB, true)] {
            assert!(history.open(file(ino), reader(1, 1)));
            history.read(ino, at..at + MIB, true, 1);
            assert_eq!(history.open(file(ino), reader(1, 2)), is_direct);
        }
    }

    #[test]
    fn direct_reads_pay_for_the_opens_of_small_files() {
        let mut history = ReadHistory::new(100 * SIZE);
        history.open(file(1), reader(1, 1));
        history.read(1, 0..MIB, true, 1);
        let answered = (0..).take_while(|_| !history.count_small_open()).count();
        assert_eq!(answered as u64, FREE_OPENS + MIB / BYTES_PER_OPEN);
    }
}
