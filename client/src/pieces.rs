//! Cuts files into blocks and pieces. Pure.
//!
//! A **piece** is an aligned part of a block: [`TRANSFER`] bytes long, or the whole block if blocks are smaller. It is
//! the unit of transfer and of the local memory tier.

use std::ops::Range;

use millpond_proto::{BlockId, BlockSize, FileId};

/// Most bytes of one transfer.
// A few transfers of 1 MiB in flight reach the wire's limit, and the kernel makes no larger requests.
pub(crate) const TRANSFER: u64 = 1 << 20;

/// Identifies one piece of one block. Its content is immutable, as the block's is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PieceId {
    pub(crate) block: BlockId,
    /// The piece's number in its block.
    pub(crate) index: u32,
}

/// A piece, and its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) id: PieceId,
    /// Offset of the piece in its block.
    pub(crate) offset: u32,
    /// Its length in bytes, at least 1. Only the last piece of a file is short.
    pub(crate) len: u32,
    /// Offset of the piece in the file.
    pub(crate) start: u64,
}

impl Piece {
    /// Returns the bytes of the file that the piece covers.
    pub(crate) const fn range(&self) -> Range<u64> {
        self.start..self.start + self.len as u64
    }
}

/// A part of a piece.
#[derive(Debug, Clone)]
pub(crate) struct PieceRange {
    pub(crate) piece: Piece,
    /// The byte range within the piece; not empty.
    pub(crate) range: Range<u32>,
}

impl PieceRange {
    /// Returns the length in bytes.
    pub(crate) const fn len(&self) -> u32 {
        self.range.end - self.range.start
    }

    /// Returns the block that holds the range.
    pub(crate) const fn block(&self) -> BlockId {
        self.piece.id.block
    }

    /// Returns where the range starts in its block.
    pub(crate) const fn in_block(&self) -> u32 {
        self.piece.offset + self.range.start
    }

    /// Returns the byte range within the file.
    pub(crate) fn in_file(&self) -> Range<u64> {
        self.piece.start + u64::from(self.range.start)..self.piece.start + u64::from(self.range.end)
    }
}

/// The sizes of blocks and pieces.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout {
    block: BlockSize,
}

impl Layout {
    /// Returns the layout for blocks of the size `block`.
    pub(crate) const fn new(block: BlockSize) -> Self {
        Self { block }
    }

    /// Returns the size of a block.
    pub(crate) const fn block_size(self) -> BlockSize {
        self.block
    }

    /// Returns the length of every piece except a file's last one.
    pub(crate) const fn piece_len(self) -> u64 {
        if self.block.bytes() < TRANSFER {
            self.block.bytes()
        } else {
            TRANSFER
        }
    }

    /// Returns the piece that holds byte `at` of a file of `size` bytes. `at` must be less than `size`.
    pub(crate) fn piece_at(self, file: FileId, size: u64, at: u64) -> Piece {
        let start = at - at % self.piece_len();
        let index = start / self.block.bytes();
        let offset = (start % self.block.bytes()) as u32;
        Piece {
            id: PieceId {
                block: BlockId::new(file, index),
                index: offset / self.piece_len() as u32,
            },
            offset,
            len: self.piece_len().min(size - start) as u32,
            start,
        }
    }

    /// Returns the spans that together cover `[offset, offset + len)` of a file of `size` bytes, in order. They end
    /// with the file.
    pub(crate) fn plan(
        self,
        file: FileId,
        size: u64,
        offset: u64,
        len: u64,
    ) -> impl Iterator<Item = PieceRange> {
        let end = offset.saturating_add(len).min(size);
        let mut at = offset;
        std::iter::from_fn(move || {
            if at >= end {
                return None;
            }
            let piece = self.piece_at(file, size, at);
            let stop = piece.range().end.min(end);
            let range = (at - piece.start) as u32..(stop - piece.start) as u32;
            at = stop;
            Some(PieceRange { piece, range })
        })
    }

    /// Returns all pieces of `block`, in order. Its file has `size` bytes.
    pub(crate) fn pieces_of(self, block: BlockId, size: u64) -> impl Iterator<Item = Piece> {
        let range = self.block.range(block.index, size);
        self.plan(block.file, size, range.start, range.end - range.start)
            .map(|span| span.piece)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE: FileId = FileId([7; 16]);

    proptest! {
        /// The spans of a read cover exactly its bytes, in order. Each lies in one piece, and no piece crosses a block.
        #[test]
        fn spans_partition_the_read(
            bits in 16u32..=24,
            size in 0u64..1 << 27,
            offset in 0u64..1 << 27,
            len in 0u64..1 << 25,
        ) {
            let block = BlockSize::new(1 << bits).unwrap();
            let layout = Layout::new(block);
            let mut at = offset.min(size);
            for span in layout.plan(FILE, size, offset, len) {
                prop_assert_eq!(span.in_file().start, at);
                prop_assert!(!span.range.is_empty());
                prop_assert!(span.range.end <= span.piece.len);
                prop_assert!(u64::from(span.piece.len) <= TRANSFER);
                let block_start = span.piece.id.block.index * block.bytes();
                prop_assert_eq!(block_start + u64::from(span.piece.offset), span.piece.start);
                let block_len = block.block_len(span.piece.id.block.index, size);
                prop_assert!(span.piece.offset + span.piece.len <= block_len);
                at += u64::from(span.len());
            }
            prop_assert_eq!(at, offset.saturating_add(len).min(size).max(offset.min(size)));
        }

        #[test]
        fn pieces_partition_the_block(bits in 16u32..=23, size in 1u64..1 << 25) {
            let block = BlockSize::new(1 << bits).unwrap();
            let layout = Layout::new(block);
            let mut at = 0;
            for index in 0..block.count(size) {
                for (i, piece) in layout.pieces_of(BlockId::new(FILE, index), size).enumerate() {
                    prop_assert_eq!(piece.start, at);
                    prop_assert_eq!(piece.id.index as usize, i);
                    prop_assert_eq!(piece.id.block.index, index);
                    at = piece.range().end;
                }
            }
            prop_assert_eq!(at, size);
        }
    }
}
