//! Predicts from earlier reads whether the page cache will pay for a large file. Pure.
//!
//! A wrong "direct" costs a fetch for each pass until the file is closed, and a wrong "cached" only
//! CPU time. So a file is direct only if its program makes long reads, and has either streamed
//! through much data or read more than fits. Even then a file that is read again is cached if it
//! fits.
//!
//! Time is counted in bytes that the mount has delivered. The *distance* of a file is the time in
//! which it was once read completely, up to its next open: so much must fit into the page cache
//! for its pages to be there when they are read again.

use std::collections::HashMap;
use std::ops::Range;

use super::OpenedVersion;

/// Bytes that a program reads in order before it counts as streaming.
const MIN_STREAMED: u64 = 128 << 20;

/// Most bytes by which a request of a stream misses the end of the one before. The kernel's threads
/// overtake each other.
const MAX_DISORDER: u64 = 2 << 20;

/// Length in bytes below which a read is short: it is faster through the page cache.
const SHORT_READ: u64 = 32 << 10;

/// Short reads in a row after which a program's files are cached.
const SHORT_RUN: u32 = 64;

/// Returns the length of the kernel's first request for a cached file that shows long reads.
// Its first readahead has two to four times the length of the program's read, in whole pages.
fn long_first_request() -> u64 {
    (4 * SHORT_READ).max(4 * rustix::param::page_size() as u64 + 1)
}

/// The most programs that are remembered.
const MAX_PROGRAMS: usize = 1024;

/// Number of times that a dataset which did not fit is read before it is cached again. It doubles
/// with each failure, up to [`MAX_PASSES`].
const FIRST_PASSES: u64 = 32;
const MAX_PASSES: u64 = 128;

/// Least size in bytes that is assumed for such a dataset.
const MIN_DATA_SET: u64 = 256 << 20;

/// Opens of small files that a mount answers before it leaves opens to the kernel, unless direct
/// reads have saved their cost.
const FREE_OPENS: u64 = 2048;

/// Bytes of direct reads that save the CPU time of one open.
const BYTES_PER_OPEN: u64 = 64 << 10;

/// The name of a program, as `caller::program_name` returns it.
type Program = [u8; 16];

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
    /// True if all open handles are direct.
    is_direct: bool,
    /// True once it was mapped through a direct handle.
    is_mapped: bool,
    /// True if its reader has begun with a short read. The kernel's readahead hides the later ones.
    has_short_reads: bool,
    handles: u32,
    opened_at: u64,
    /// Time between the last two opens.
    pause: u64,
    /// The time at which the present pass over the file began, and the bytes read since.
    pass: (u64, u64),
    /// End of the last request.
    position: u64,
    /// `None` before the end of the first pass.
    distance: Option<u64>,
    /// Bytes that were put into the page cache since it was last direct or evicted.
    cached_bytes: u64,
}

/// The reads of one program, since it has last mapped a file or made many short reads.
#[derive(Debug, Default)]
struct ProgramReads {
    /// Number of short reads since the last long one.
    short_run: u32,
    /// Bytes of long reads.
    fetched: u64,
    /// The part of them since the last seek.
    streamed: u64,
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

    /// Records that `program` opens `file`; `None` if the handle must not be direct. Returns true if
    /// it is to bypass the page cache.
    pub(super) fn open(&mut self, file: OpenedVersion, program: Option<Program>) -> bool {
        let (now, capacity) = (self.clock, self.capacity());
        let new = || FileReads::new(file, now);
        let reads = self.files.entry(file.ino).or_insert_with(new);
        if reads.file.version != file.version {
            *reads = FileReads {
                is_mapped: reads.is_mapped,
                handles: reads.handles,
                ..new()
            };
        }
        // As when all ranks of a job load one checkpoint: they would each fetch it.
        let is_reused = reads.handles > 0 || reads.cached_bytes > 0;
        reads.begin_open(program.unwrap_or_default(), now);
        let distance = reads.distance.or_else(|| is_reused.then_some(file.size));
        let fits = distance.is_some_and(|distance| distance <= capacity);
        let habits = program.and_then(|program| self.programs.get(&program));
        let bypasses =
            habits.is_some_and(|it| it.streamed >= MIN_STREAMED || it.fetched > capacity);
        let is_direct = bypasses && !fits && !reads.is_mapped;
        reads.is_direct = is_direct && (reads.is_direct || reads.handles == 1);
        if reads.is_direct {
            reads.cached_bytes = 0;
        }
        is_direct
    }

    /// Records a request for `range` of the file `ino`, which `is_direct` or fills pages.
    pub(super) fn read(&mut self, ino: u64, range: Range<u64>, is_direct: bool) {
        let Some(reads) = self.files.get_mut(&ino) else {
            return;
        };
        let asked = range.end - range.start;
        let len = range.end.min(reads.file.size).saturating_sub(range.start);
        self.clock += len;
        reads.pass.1 += len;
        let position = std::mem::replace(&mut reads.position, range.end);
        if range.start == 0 {
            reads.has_short_reads = !is_direct && asked < long_first_request();
        }
        if self.programs.len() >= MAX_PROGRAMS {
            self.programs.clear();
        }
        let program = self.programs.entry(reads.program).or_default();
        // Only a mapping reads pages of a direct file, and each new one would drop them all.
        reads.is_mapped |= reads.is_direct && !is_direct;
        match asked < SHORT_READ || reads.has_short_reads {
            _ if reads.is_mapped && !is_direct => *program = ProgramReads::default(),
            true => program.count_short(),
            false => program.count_long(len, position.abs_diff(range.start) <= MAX_DISORDER),
        }
        if is_direct {
            self.direct_bytes += len;
        } else if !reads.is_mapped {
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
        // Half, because the other files of its dataset have about the same distance.
        self.reduced.0 = self.reduced.0.min(distance / 2);
    }

    /// Returns the longest distance for which the page cache is used.
    const fn capacity(&self) -> u64 {
        match self.clock < self.reduced.1 {
            true => self.reduced.0,
            false => self.memory,
        }
    }

    /// Reports whether `ino` is large, and has a handle.
    pub(super) fn is_open(&self, ino: u64) -> bool {
        self.files.get(&ino).is_some_and(|reads| reads.handles > 0)
    }

    /// Records that a handle of `ino` was closed. Reports whether it was the last of a large file.
    pub(super) fn release(&mut self, ino: u64) -> bool {
        self.files.get_mut(&ino).is_some_and(|reads| {
            reads.handles = reads.handles.saturating_sub(1);
            reads.handles == 0
        })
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

impl ProgramReads {
    fn count_short(&mut self) {
        self.short_run += 1;
        if self.short_run == SHORT_RUN {
            *self = Self::default();
        }
    }

    const fn count_long(&mut self, len: u64, is_in_order: bool) {
        self.short_run = 0;
        self.fetched += len;
        self.streamed = if is_in_order { self.streamed + len } else { 0 };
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
            has_short_reads: false,
            handles: 0,
            opened_at: now,
            pause: 0,
            pass: (now, 0),
            position: 0,
            distance: None,
            cached_bytes: 0,
        }
    }

    /// Counts an open by `program`. It begins a new pass if the file was read completely.
    const fn begin_open(&mut self, program: Program, now: u64) {
        if self.handles == 0 {
            (self.position, self.has_short_reads) = (0, false);
        }
        (self.program, self.handles) = (program, self.handles + 1);
        (self.pause, self.opened_at) = (now - self.opened_at, now);
        // Readers skip headers and padding.
        if self.pass.1 >= self.file.size / 8 * 7 {
            self.distance = Some(now - self.pass.0);
            self.pass = (now, 0);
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

    const PROGRAM: Option<Program> = Some([1; 16]);

    /// Reads the file `ino` in order, in requests of `len` bytes, and closes it. Returns whether it
    /// was direct.
    fn stream(history: &mut ReadHistory, ino: u64, len: u64) -> bool {
        let is_direct = history.open(file(ino), PROGRAM);
        for at in (0..SIZE).step_by(len as usize) {
            history.read(ino, at..at + len, is_direct);
        }
        history.release(ino);
        is_direct
    }

    /// Returns the history of a host with `memory` on which [`PROGRAM`] counts as streaming.
    fn after_streaming(memory: u64) -> ReadHistory {
        let mut history = ReadHistory::new(memory);
        for ino in 0..MIN_STREAMED / SIZE {
            stream(&mut history, 1000 + ino, MIB);
        }
        history
    }

    /// Reads `files` files in each of `epochs` epochs, on a host with `memory` whose kernel keeps
    /// `kept` files. Returns how many files were put into the page cache, and found there, in each.
    fn train(memory: u64, kept: usize, files: u64, epochs: usize) -> Vec<(u64, u64)> {
        let (mut history, mut pages) = (after_streaming(memory), VecDeque::new());
        let epoch = |_| {
            let (mut filled, mut found) = (0, 0);
            for ino in 0..files {
                let is_direct = history.open(file(ino), PROGRAM);
                if !is_direct && pages.contains(&ino) {
                    found += 1;
                } else {
                    for at in (0..SIZE).step_by(MIB as usize) {
                        history.read(ino, at..at + MIB, is_direct);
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
    fn only_a_program_that_has_streamed_through_much_data_bypasses_the_cache() {
        let mut history = ReadHistory::new(100 * SIZE);
        let first_direct = (0..).find(|ino| stream(&mut history, *ino, MIB));
        assert_eq!(first_direct, Some(MIN_STREAMED / SIZE));
        assert!(!history.open(file(50), Some([2; 16])), "another program");
        assert!(!history.open(file(51), None));
    }

    #[test]
    fn short_reads_a_seek_or_a_mapping_end_that() {
        let ends: [fn(&mut ReadHistory); 3] = [
            |history| (0..64).for_each(|page| history.read(1, page << 12..(page + 1) << 12, true)),
            |history| history.read(1, 9 * MIB..10 * MIB, true),
            |history| history.read(1, 0..MIB, false),
        ];
        for end in ends {
            let mut history = after_streaming(100 * SIZE);
            assert!(history.open(file(1), PROGRAM));
            end(&mut history);
            assert!(!history.open(file(2), PROGRAM));
        }
    }

    #[test]
    fn short_reads_are_recognised_behind_the_readahead_of_the_kernel() {
        let mut history = ReadHistory::new(5 * SIZE);
        for ino in 0..20 {
            assert!(!history.open(file(ino), PROGRAM));
            history.read(ino, 0..32 << 10, false);
            for at in (32 << 10..SIZE).step_by(128 << 10) {
                history.read(ino, at..at + (128 << 10), false);
            }
        }
    }

    #[test]
    fn long_random_reads_bypass_the_cache_only_when_more_was_read_than_fits() {
        let mut history = ReadHistory::new(20 * SIZE);
        let mut shuffle = |ino: &u64| {
            let is_direct = history.open(file(*ino), PROGRAM);
            for at in (0..64).map(|n| n * 27 % 64 * MIB) {
                history.read(*ino, at..at + MIB, is_direct);
            }
            is_direct
        };
        assert_eq!((0..).find(|ino| shuffle(ino)), Some(21));
    }

    #[test]
    fn all_further_readers_of_an_open_file_share_its_pages() {
        let mut history = after_streaming(100 * SIZE);
        for rank in 0..4 {
            assert_eq!(history.open(file(1), PROGRAM), rank == 0);
            history.read(1, 0..MIB, rank == 0);
        }
        assert!(!history.files[&1].is_mapped);
    }

    #[test]
    fn direct_reads_pay_for_the_opens_of_small_files() {
        let mut history = after_streaming(100 * SIZE);
        assert!(stream(&mut history, 1, MIB));
        let answered = (0..).take_while(|_| !history.count_small_open()).count();
        assert_eq!(answered as u64, FREE_OPENS + SIZE / BYTES_PER_OPEN);
    }
}
