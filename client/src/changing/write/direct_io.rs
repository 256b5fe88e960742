//! Stages bytes around the page cache (`O_DIRECT`), and reads them back in the same way.
//!
//! New pages cost several times the CPU time of a direct write, and push the program's own files out of memory. The kernel
//! keeps both ways to a file consistent, so whatever fails here is simply done through the page cache.

use std::cell::RefCell;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::buffer::spare_capacity;
use rustix::fs::OFlags;
use rustix::io::pread;

/// Offsets, lengths and addresses of direct calls are multiples of this.
const ALIGNMENT: usize = 4096;

/// Fewest bytes of a direct write. It waits for the disk, which takes about as long for fewer.
const SHORTEST: usize = 256 << 10;

/// Most bytes of a direct write.
const LONGEST: usize = 1 << 20;

thread_local! {
    /// Room for an aligned copy of the bytes of one write.
    static COPY: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Opens `path` for direct calls; `None` if its file system has none.
fn open(path: &Path) -> Option<File> {
    let mut options = File::options();
    options.read(true).write(true);
    options.custom_flags(OFlags::DIRECT.bits().cast_signed());
    options.open(path).ok()
}

/// Writes the whole pages of `data`, which belongs at `offset` of the file at `path`. Returns the part of `data` that was
/// written, which may be empty. Blocks the thread.
pub(super) fn write(path: &Path, offset: u64, data: &[u8]) -> Range<usize> {
    let start = (offset.next_multiple_of(ALIGNMENT as u64) - offset) as usize;
    let len = data.len().saturating_sub(start) / ALIGNMENT * ALIGNMENT;
    let Some(file) = (len >= SHORTEST).then(|| open(path)).flatten() else {
        return 0..0;
    };
    let mut end = start;
    COPY.with_borrow_mut(|copy| {
        copy.resize(LONGEST + ALIGNMENT, 0);
        let skipped = copy.as_ptr().align_offset(ALIGNMENT);
        for chunk in data[start..start + len].chunks(LONGEST) {
            let aligned = &mut copy[skipped..][..chunk.len()];
            aligned.copy_from_slice(chunk);
            if file.write_all_at(aligned, offset + end as u64).is_err() {
                break;
            }
            end += chunk.len();
        }
    });
    start..end
}

/// Appends bytes from `offset` of the file at `path` to `buffer`, as many as it has room for, or fewer. Blocks the thread.
pub(super) fn read(path: &Path, offset: u64, buffer: &mut Vec<u8>) {
    // The kernel refuses a buffer that is not aligned. Those of parts are, except for the last one.
    if let Some(file) = open(path) {
        let _ = pread(&file, spare_capacity(buffer), offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_pages_of_long_writes_are_written_and_all_readers_see_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let data: Vec<u8> = (0..3 * LONGEST).map(|at| (at % 251) as u8).collect();
        assert!(write(file.path(), 0, &data[..SHORTEST - 1]).is_empty());
        let written = write(file.path(), 96, &data);
        let is_supported = open(file.path()).is_some();
        let pages = 4000..data.len() - 96;
        assert_eq!(written, if is_supported { pages } else { 0..0 });
        let stored = std::fs::read(file.path()).unwrap();
        assert!(stored.get(ALIGNMENT..).unwrap_or_default() == &data[written.clone()]);
        let mut direct = Vec::with_capacity(LONGEST);
        read(file.path(), ALIGNMENT as u64, &mut direct);
        assert!(data[written].starts_with(&direct));
    }
}
