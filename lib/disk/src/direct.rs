//! Writes bytes past the page cache (`O_DIRECT`), and reads them back in the same way.
//!
//! New pages cost several times the CPU time of a direct write, and push other files out of memory. The kernel
//! keeps both ways to a file consistent, so whatever fails here is simply done through the page cache.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::{Errno, ReadWriteFlags, pread, preadv2};

/// Offsets, lengths and addresses of direct calls are multiples of this.
const ALIGNMENT: usize = 4096;

/// Fewest bytes of a direct write. It waits for the disk, which takes about as long for fewer.
const SHORTEST: usize = 256 << 10;

/// Most bytes that are copied at a time, if they are not aligned in memory.
const LONGEST_COPY: usize = 1 << 20;

/// Number of slow writes that show a slow disk, if it has had no fast ones.
const SLOW_WRITES: u32 = 8;

/// A slow disk is left to the page cache for this many times the duration of its slow writes.
const PAUSE_FACTOR: u32 = 16;

/// A file system that has refused a direct write is left to the page cache for this long.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(60);

/// The direct writes to one disk. They pause while it is slow, or refuses them.
#[derive(Debug)]
pub struct DirectWrites {
    /// Bytes per second below which a write is slow.
    least_rate: u64,
    /// Number of slow writes that a fast one excuses.
    excuses: u32,
    speed: Mutex<DiskSpeed>,
}

/// The latest direct writes.
#[derive(Debug, Default)]
struct DiskSpeed {
    /// Number of slow ones that no fast one has excused.
    slow_writes: u32,
    /// The sum of the durations of slow ones, since all were excused.
    slow_time: Duration,
    /// Number of further slow ones that fast ones have excused.
    excused: u32,
    paused_until: Option<Instant>,
}

impl DiskSpeed {
    /// Records a fast write, which `excuses` so many slow ones.
    fn record_fast(&mut self, excuses: u32) {
        let left = excuses.saturating_sub(self.slow_writes);
        self.slow_writes = self.slow_writes.saturating_sub(excuses);
        self.excused = (self.excused + left).min(SLOW_WRITES * excuses);
        if self.slow_writes == 0 {
            self.slow_time = Duration::ZERO;
        }
    }

    /// Records a slow write that has lasted for `time`.
    fn record_slow(&mut self, time: Range<Instant>) {
        self.slow_time += time.end - time.start;
        match self.excused.checked_sub(1) {
            Some(left) => self.excused = left,
            None => self.slow_writes += 1,
        }
        if self.slow_writes == SLOW_WRITES {
            *self = Self {
                paused_until: Some(time.end + self.slow_time * PAUSE_FACTOR),
                ..Self::default()
            };
        }
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }
}

impl DirectWrites {
    /// Returns the writes to a disk on which a fast one moves `least_rate` bytes per second, and
    /// `excuses` so many slow ones.
    pub fn new(least_rate: u64, excuses: u32) -> Self {
        Self {
            least_rate,
            excuses,
            speed: Mutex::default(),
        }
    }

    /// Reports whether `len` bytes are better written directly.
    pub fn suit(&self, len: usize) -> bool {
        len >= SHORTEST && !self.speed.lock().is_paused(Instant::now())
    }

    /// Writes the whole pages of `data`, which belongs at `offset` of the file at `path`, if that is
    /// [worth it](Self::suit). Returns the part of `data` that was written, which may be empty. Blocks the thread.
    pub fn write(&self, path: &Path, offset: u64, data: &[u8]) -> Range<usize> {
        self.write_with(offset, data, |at, pages| {
            write_pages(&open(path)?, at, pages)
        })
    }

    /// Does the same through `file`, which no other thread may use meanwhile.
    ///
    /// # Errors
    /// If `file` cannot be made to use the page cache again.
    pub fn write_to(&self, file: &File, offset: u64, data: &[u8]) -> io::Result<Range<usize>> {
        let flags = fcntl_getfl(file)?;
        let written = self.write_with(offset, data, |at, pages| {
            fcntl_setfl(file, flags | OFlags::DIRECT)?;
            write_pages(file, at, pages)
        });
        fcntl_setfl(file, flags)?;
        Ok(written)
    }

    /// Passes the whole pages of `data` with their offset to `write`, and learns from the outcome.
    fn write_with(
        &self,
        offset: u64,
        data: &[u8],
        write: impl FnOnce(u64, &[u8]) -> io::Result<()>,
    ) -> Range<usize> {
        let start = (offset.next_multiple_of(ALIGNMENT as u64) - offset) as usize;
        let len = data.len().saturating_sub(start) / ALIGNMENT * ALIGNMENT;
        if !self.suit(len) {
            return 0..0;
        }
        let began = Instant::now();
        if let Err(error) = write(offset + start as u64, &data[start..start + len]) {
            if error.kind() == io::ErrorKind::InvalidInput {
                self.speed.lock().paused_until = Some(began + PAUSE_AFTER_REFUSAL);
            }
            return 0..0;
        }
        let allowed = Duration::from_secs_f64(len as f64 / self.least_rate as f64);
        let ended = Instant::now();
        match ended - began <= allowed {
            true => self.speed.lock().record_fast(self.excuses),
            false => self.speed.lock().record_slow(began..ended),
        }
        start..start + len
    }
}

/// Opens `path` for direct calls. Fails if its file system has none.
fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true);
    options.custom_flags(OFlags::DIRECT.bits().cast_signed());
    options.open(path)
}

/// Writes `pages` to the direct `file`, from an aligned copy if they are not aligned in memory.
fn write_pages(file: &File, offset: u64, pages: &[u8]) -> io::Result<()> {
    if pages.as_ptr().addr().is_multiple_of(ALIGNMENT) {
        return file.write_all_at(pages, offset);
    }
    // Our allocator keeps buffers of just this size for reuse, and aligns them. Others may not.
    let mut copy: Vec<u8> = Vec::with_capacity(LONGEST_COPY);
    if !copy.as_ptr().addr().is_multiple_of(ALIGNMENT) {
        copy = Vec::with_capacity(LONGEST_COPY + ALIGNMENT);
    }
    let skipped = copy.as_ptr().align_offset(ALIGNMENT);
    for (at, chunk) in (offset..)
        .step_by(LONGEST_COPY)
        .zip(pages.chunks(LONGEST_COPY))
    {
        copy.resize(skipped, 0);
        copy.extend_from_slice(chunk);
        file.write_all_at(&copy[skipped..], at)?;
    }
    Ok(())
}

/// Reports whether the byte at `offset` of `file` would have to be read from the disk.
pub fn is_uncached(file: &File, offset: u64) -> bool {
    let mut byte = [0];
    let buffers = &mut [IoSliceMut::new(&mut byte)];
    preadv2(file, buffers, offset, ReadWriteFlags::NOWAIT) == Err(Errno::AGAIN)
}

/// Appends bytes from `offset` of the file at `path` to `buffer`, as many as it has room for, or fewer. Blocks the thread.
pub fn read(path: &Path, offset: u64, buffer: &mut Vec<u8>) {
    // The kernel refuses a buffer that is not aligned. Those of parts are, except for the last one.
    if let Ok(file) = open(path) {
        let _ = pread(&file, spare_capacity(buffer), offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_pages_of_long_writes_are_written_and_all_readers_see_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let data: Vec<u8> = (0..3 * LONGEST_COPY).map(|at| (at % 251) as u8).collect();
        let writes = DirectWrites::new(1, 1);
        let short = &data[..SHORTEST - 1];
        assert!(writes.write(file.path(), 0, short).is_empty());
        let written = writes.write(file.path(), 96, &data);
        let is_supported = open(file.path()).is_ok();
        let pages = 4000..data.len() - 96;
        assert_eq!(written, if is_supported { pages } else { 0..0 });
        let stored = std::fs::read(file.path()).unwrap();
        assert!(stored.get(ALIGNMENT..).unwrap_or_default() == &data[written.clone()]);
        assert!(!is_uncached(file.as_file(), ALIGNMENT as u64));
        let mut direct = Vec::with_capacity(LONGEST_COPY);
        read(file.path(), ALIGNMENT as u64, &mut direct);
        assert!(data[written].starts_with(&direct));
    }

    #[test]
    fn a_file_system_that_refuses_is_not_asked_again_but_a_full_one_is() {
        let writes = DirectWrites::new(1, 1);
        for (errno, is_asked_again) in [(Errno::NOSPC, true), (Errno::INVAL, false)] {
            let written = writes.write_with(0, &vec![0; SHORTEST], |_, _| Err(errno.into()));
            assert!(written.is_empty());
            assert_eq!(writes.suit(SHORTEST), is_asked_again, "{errno}");
        }
    }

    #[test]
    fn a_disk_that_was_fast_needs_more_slow_writes_to_be_left_to_the_page_cache() {
        let now = Instant::now();
        let slow = Duration::from_millis(8);
        for (fast_writes, excused) in [(0, 0), (1, 16), (999, 128)] {
            let mut speed = DiskSpeed::default();
            (0..fast_writes).for_each(|_| speed.record_fast(16));
            let slow_writes = SLOW_WRITES + excused;
            (1..slow_writes).for_each(|_| speed.record_slow(now - slow..now));
            assert!(!speed.is_paused(now));
            speed.record_slow(now - slow..now);
            let pause = slow * slow_writes * PAUSE_FACTOR;
            assert_eq!(speed.paused_until, Some(now + pause));
        }
    }

    #[test]
    fn a_throttled_disk_that_lets_some_writes_through_at_once_is_slow() {
        let now = Instant::now();
        let mut speed = DiskSpeed::default();
        for _ in 0..SLOW_WRITES {
            speed.record_fast(1);
            (0..2).for_each(|_| speed.record_slow(now - Duration::from_millis(80)..now));
        }
        assert!(speed.is_paused(now));
    }
}
