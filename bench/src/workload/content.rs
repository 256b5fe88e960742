//! File content of which every byte can be computed, so that it can be verified at any offset.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use millpond_s3_fixture::pattern;

/// Pseudo-random bytes that follow from a seed and repeat after a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeededContent {
    seed: u64,
    period: u64,
}

/// Bytes that are written or compared at once.
const PIECE: u64 = 1 << 20;

impl SeededContent {
    /// Creates content that repeats after `period` bytes. Its first period is that of [`pattern`].
    pub const fn new(seed: u64, period: u64) -> Self {
        Self { seed, period }
    }

    /// Returns `len` bytes of the content from `offset` on.
    pub fn bytes(&self, offset: u64, len: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = (offset + bytes.len() as u64) % self.period;
            let left = (len - bytes.len()) as u64;
            let piece = left.min(self.period - at).min(PIECE);
            bytes.extend_from_slice(&pattern(self.seed, at, piece as usize));
        }
        bytes
    }

    /// Counts the bytes in which `found` differs from the content from `offset` on.
    pub fn mismatches(&self, offset: u64, found: &[u8]) -> u64 {
        count_differing(&self.bytes(offset, found.len()), found)
    }

    /// Writes the first `size` bytes to a new file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(&self, path: &Path, size: u64) -> Result<()> {
        let write = || {
            let mut file = File::create(path)?;
            for at in (0..size).step_by(PIECE as usize) {
                file.write_all(&self.bytes(at, PIECE.min(size - at) as usize))?;
            }
            // The kernel would otherwise write a long file to the disk during the measurement.
            if size >= PIECE {
                file.sync_all()
            } else {
                Ok(())
            }
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    /// Checks that the file `path` begins with `size` bytes of the content.
    ///
    /// # Errors
    /// If bytes differ, or the file cannot be read.
    pub fn verify(&self, path: &Path, size: u64) -> Result<()> {
        let cannot = || format!("cannot read {}", path.display());
        let file = File::open(path).with_context(cannot)?;
        for at in (0..size).step_by(PIECE as usize) {
            let mut found = vec![0; PIECE.min(size - at) as usize];
            file.read_exact_at(&mut found, at).with_context(cannot)?;
            let wrong = self.mismatches(at, &found);
            ensure!(wrong == 0, "{wrong} bytes of {} are wrong", path.display());
        }
        Ok(())
    }
}

/// Counts the bytes of `found` that differ from `expected`, or go beyond it.
pub(crate) fn count_differing(expected: &[u8], found: &[u8]) -> u64 {
    if expected == found {
        return 0;
    }
    let equal = expected.iter().zip(found).filter(|(a, b)| a == b);
    (found.len() - equal.count()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_piece_is_a_piece_of_the_whole_and_the_whole_repeats() {
        let content = SeededContent::new(7, 4096);
        let whole = content.bytes(0, 10_000);
        for (offset, len) in [(0, 1), (3, 20), (8, 8), (4090, 100), (9_999, 1)] {
            assert_eq!(
                content.bytes(offset as u64, len),
                whole[offset..offset + len]
            );
        }
        assert_eq!(whole[..4096], whole[4096..8192]);
        assert_ne!(whole[..2048], whole[2048..4096]);
        assert_ne!(SeededContent::new(8, 4096).bytes(0, 64), whole[..64]);
    }

    #[test]
    fn a_wrong_byte_and_a_wrong_place_are_found() {
        let content = SeededContent::new(1, 1 << 20);
        let mut bytes = content.bytes(512, 200_000);
        assert_eq!(content.mismatches(512, &bytes), 0);
        bytes[150_000] ^= 1;
        assert_eq!(content.mismatches(512, &bytes), 1);
        assert!(content.mismatches(520, &bytes) > 100_000);
    }

    #[test]
    fn a_file_with_other_or_too_few_bytes_fails_its_verification() {
        let (dir, content) = (tempfile::tempdir().unwrap(), SeededContent::new(3, 1000));
        let path = dir.path().join("file");
        content.write(&path, 2_500_000).unwrap();
        content.verify(&path, 2_500_000).unwrap();
        assert!(content.verify(&path, 2_500_001).is_err());
        assert!(SeededContent::new(4, 1000).verify(&path, 10).is_err());
    }
}
