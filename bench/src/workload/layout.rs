//! All files as one sequence of numbered blocks. Pure.

use std::sync::Arc;

/// A file to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileInfo {
    /// Path relative to the directory or store, without a leading slash.
    pub(crate) path: String,
    /// Length in bytes.
    pub(crate) size: u64,
}

impl FileInfo {
    /// Describes `count` files of `size` bytes, which are named `prefix` and their number.
    pub(crate) fn numbered(prefix: &str, count: u64, size: u64) -> Arc<[Self]> {
        let path = |number| format!("{prefix}{number:06}");
        (0..count)
            .map(path)
            .map(|path| Self { path, size })
            .collect()
    }

    /// Describes a single file.
    pub(crate) fn single(path: &str, size: u64) -> Arc<[Self]> {
        let path = path.to_owned();
        Arc::new([Self { path, size }])
    }
}

/// The position of one read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockRead {
    /// Index of the file.
    pub(crate) file: usize,
    /// Offset in the file.
    pub(crate) offset: u64,
    /// Number of bytes, at least 1.
    pub(crate) len: usize,
}

/// The blocks of all files, numbered consecutively. The last block of a file may be short, and an empty file has none.
#[derive(Debug, Clone)]
pub(crate) struct BlockLayout {
    pub(crate) files: Arc<[FileInfo]>,
    block: u64,
    /// Number of the first block of each file, followed by the number of all blocks.
    starts: Vec<u64>,
}

impl BlockLayout {
    /// Divides `files` into blocks of `block` bytes, which must be at least 1.
    pub(crate) fn new(files: &Arc<[FileInfo]>, block: u64) -> Self {
        let mut starts = vec![0];
        let mut total = 0;
        for file in &**files {
            total += file.size.div_ceil(block);
            starts.push(total);
        }
        Self {
            files: Arc::clone(files),
            block,
            starts,
        }
    }

    /// Returns the number of all blocks.
    pub(crate) fn blocks(&self) -> u64 {
        self.starts.last().copied().unwrap_or(0)
    }

    /// Returns the size of a block in bytes.
    pub(crate) const fn block_size(&self) -> u64 {
        self.block
    }

    /// Returns file, offset and length of block `number`, which must be less than [`blocks`](Self::blocks).
    pub(crate) fn position(&self, number: u64) -> BlockRead {
        // The last file that starts at or before the block. An empty file has the same start as its successor.
        let file = self.starts.partition_point(|start| *start <= number) - 1;
        let offset = (number - self.starts[file]) * self.block;
        let len = self.block.min(self.files[file].size - offset);
        BlockRead {
            file,
            offset,
            len: len as usize,
        }
    }
}

/// Returns the total size of `files`.
pub(crate) fn total_bytes(files: &[FileInfo]) -> u64 {
    files.iter().map(|file| file.size).sum()
}

/// Describes the first `bytes` bytes of `files`. The file at the limit is shortened, and the rest is left out.
pub(crate) fn first_bytes(files: &[FileInfo], bytes: u64) -> Arc<[FileInfo]> {
    let mut left = Some(bytes);
    let shortened = |info: &FileInfo| {
        let size = info.size.min(left?);
        left = left?.checked_sub(info.size);
        Some(FileInfo {
            size,
            ..info.clone()
        })
    };
    files.iter().map_while(shortened).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn blocks_cover_every_byte_once(
            sizes in prop::collection::vec(0u64..50, 0..12),
            block in 1u64..20,
        ) {
            let file = |(n, size): (usize, &u64)| FileInfo {
                path: n.to_string(),
                size: *size,
            };
            let files: Arc<[FileInfo]> = sizes.iter().enumerate().map(file).collect();
            let layout = BlockLayout::new(&files, block);
            let mut covered = vec![0; sizes.len()];
            for number in 0..layout.blocks() {
                let piece = layout.position(number);
                prop_assert_eq!(piece.offset, covered[piece.file]);
                prop_assert!(piece.len >= 1);
                covered[piece.file] += piece.len as u64;
            }
            prop_assert_eq!(&covered, &sizes);
            prop_assert_eq!(total_bytes(&first_bytes(&files, 60)), total_bytes(&files).min(60));
            prop_assert_eq!(total_bytes(&files), sizes.iter().sum::<u64>());
        }
    }
}
