//! The bytes that are written.

use bytes::Bytes;
use millpond_s3_fixture::{Content, pattern};

use crate::workload::content::count_differing;

/// Length in bytes after which the content repeats.
// No multiple of a part or a block, so that a part in the wrong place does not match.
const STRETCH: usize = (61 << 20) + 4104;

/// Maximum length of a piece in bytes.
pub(crate) const LONGEST: usize = 8 << 20;

/// Distance in bytes between the beginnings of the contents of two consecutive files.
const NEXT: u64 = 1_000_003;

/// The content of any number of files.
#[derive(Debug, Clone)]
pub(crate) struct FileData(Bytes);

impl FileData {
    /// Generates the content in memory.
    pub(crate) fn new() -> Self {
        // Generated before the clock starts: a program that writes has its data in memory.
        let stretch = pattern(0, 0, STRETCH);
        // The beginning follows once more, so that no piece has to wrap around.
        Self([&stretch[..], &stretch[..LONGEST]].concat().into())
    }

    /// Returns `len` bytes of the file `number` from `offset` on, but at most [`LONGEST`].
    pub(crate) fn piece(&self, number: u64, offset: u64, len: usize) -> Bytes {
        let start = number.wrapping_mul(NEXT).wrapping_add(offset) % STRETCH as u64;
        let start = start as usize;
        self.0.slice(start..start + len.min(LONGEST))
    }

    /// Counts the bytes in which `content` differs from the whole file `number` of `size` bytes. Missing and surplus
    /// bytes count, too.
    pub(crate) fn count_differing(&self, number: u64, size: u64, content: &Content) -> u64 {
        let mut wrong = content.len().abs_diff(size);
        let mut offset = 0;
        while offset < size {
            let found = content.chunk(offset, 1 << 20);
            if found.is_empty() {
                break;
            }
            wrong += self.count_differing_at(number, offset, &found);
            offset += found.len() as u64;
        }
        wrong
    }

    /// Counts the bytes in which `found` differs from the part of the file `number` that begins at `offset`.
    pub(crate) fn count_differing_at(&self, number: u64, offset: u64, found: &[u8]) -> u64 {
        count_differing(&self.piece(number, offset, found.len()), found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swapped_and_missing_parts_are_found() {
        let data = FileData::new();
        let size = 3_u64 << 20;
        let parts = |order: [u64; 3]| {
            let part = |at: &u64| Content::from(data.piece(7, at << 20, 1 << 20));
            Content::Parts(order.iter().map(part).collect())
        };
        assert_eq!(data.count_differing(7, size, &parts([0, 1, 2])), 0);
        assert!(data.count_differing(7, size, &parts([1, 0, 2])) > 1 << 20);
        assert!(data.count_differing(8, size, &parts([0, 1, 2])) > 1 << 20);
        assert_eq!(data.count_differing(7, size + 5, &parts([0, 1, 2])), 5);
        let far = STRETCH as u64 - 3;
        assert_eq!(data.piece(0, far, 6)[3..], data.piece(0, 0, 3)[..]);
    }
}
