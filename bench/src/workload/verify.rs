//! Verification of the bytes that a source returns.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;

use super::layout::BlockRead;
use super::{Access, BlockLayout, DataSource, FileInfo, SeededFiles};
use crate::record::Row;

/// Bytes that are compared at once.
const BLOCK: u64 = 1 << 20;

/// The result of a verification.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VerifyResult {
    /// Bytes that were equal.
    pub(crate) bytes: u64,
    /// Files that differ.
    pub(crate) mismatches: u64,
    /// Path and kind of the first difference.
    pub(crate) first: Option<String>,
}

impl VerifyResult {
    /// Counts a file that differs, and keeps path and reason if it is the first.
    pub(crate) fn record_difference(&mut self, path: &str, why: &str) {
        self.mismatches += 1;
        self.first.get_or_insert_with(|| format!("{path}: {why}"));
    }
}

/// Records in each of `rows` how many bytes were right and how many files differ, and adds the first difference to its
/// note.
pub(crate) fn add_to_rows(verified: &VerifyResult, rows: &mut [Row]) {
    for row in rows {
        row.proof.verified_bytes = Some(verified.bytes);
        row.proof.mismatches = Some(verified.mismatches);
        if let Some(first) = &verified.first {
            let note = row.note.take();
            row.note = Some(match note {
                Some(note) => format!("{first}; {note}"),
                None => first.clone(),
            });
        }
    }
}

/// Reads every file of `dataset` through `source` and compares every byte with its seed.
pub(crate) fn compare_with_seed(source: &DataSource, dataset: &SeededFiles) -> VerifyResult {
    let layout = BlockLayout::new(dataset.files(), BLOCK);
    let mut reader = source.reader(&layout, Access::Buffered);
    compare(&layout, |piece| {
        let found = reader.read(piece)?;
        let wrong = dataset.mismatches(piece.file, piece.offset, found);
        Ok(found.len() == piece.len && wrong == 0)
    })
}

/// Reads `files` through `source` and compares every byte with the files of the same names in `dir`.
pub(crate) fn compare_with_dir(
    source: &DataSource,
    files: &Arc<[FileInfo]>,
    dir: &Path,
) -> VerifyResult {
    let layout = BlockLayout::new(files, BLOCK);
    let expected = DataSource::Dir(dir.to_owned());
    let (mut ours, mut theirs) = (
        source.reader(&layout, Access::Buffered),
        expected.reader(&layout, Access::Buffered),
    );
    let mut verified = compare(&layout, |piece| {
        let (ours, theirs) = (ours.read(piece)?, theirs.read(piece)?);
        Ok(ours == theirs && ours.len() == piece.len)
    });
    for info in &**files {
        let size = dir.join(&info.path).metadata().map(|found| found.len());
        if size.as_ref().ok() != Some(&info.size) {
            let size = size.map_or_else(|_| "missing".to_owned(), |size| format!("{size} bytes"));
            let why = format!("{} bytes, in {} {size}", info.size, dir.display());
            verified.record_difference(&info.path, &why);
        }
    }
    verified
}

/// Calls `same` for all blocks in order. It reports whether the block is right. After the first wrong block or error,
/// the rest of the file is skipped and the file counts as different.
fn compare(layout: &BlockLayout, mut same: impl FnMut(BlockRead) -> Result<bool>) -> VerifyResult {
    let mut verified = VerifyResult::default();
    let mut bad = None;
    for number in 0..layout.blocks() {
        let piece = layout.position(number);
        // A file that cannot be read would otherwise report an error for each of its blocks.
        if bad == Some(piece.file) {
            continue;
        }
        let why = match same(piece) {
            Ok(true) => {
                verified.bytes += piece.len as u64;
                continue;
            }
            Ok(false) => "bytes differ".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        bad = Some(piece.file);
        let path = &layout.files[piece.file].path;
        verified.record_difference(path, &format!("at {}: {why}", piece.offset));
    }
    verified
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_wrong_bytes_short_ones_and_missing_ones_differ() {
        let dir = tempfile::tempdir().unwrap();
        let files: Arc<[FileInfo]> = ["good", "wrong", "short", "missing"]
            .map(|path| FileInfo {
                path: path.to_owned(),
                size: 2_500_000,
            })
            .into();
        let dataset = SeededFiles::write(dir.path(), files, 1).unwrap();
        let source = DataSource::Dir(dir.path().to_owned());
        let whole = compare_with_seed(&source, &dataset);
        assert_eq!((whole.bytes, whole.mismatches), (10_000_000, 0));

        let mut bytes = std::fs::read(dir.path().join("wrong")).unwrap();
        bytes[2_000_000] ^= 1;
        std::fs::write(dir.path().join("wrong"), &bytes).unwrap();
        std::fs::write(dir.path().join("short"), &bytes[..100]).unwrap();
        std::fs::remove_file(dir.path().join("missing")).unwrap();
        let found = compare_with_seed(&source, &dataset);
        assert_eq!(found.mismatches, 3, "{found:?}");
        assert!(found.first.unwrap().starts_with("wrong: at 1048576"));
        let itself = compare_with_dir(&source, dataset.files(), dir.path());
        // The missing file cannot be read through the source, and does not exist in the directory either.
        assert_eq!(itself.mismatches, 2 + 2, "{itself:?}");
    }
}
