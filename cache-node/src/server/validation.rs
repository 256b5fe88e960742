//! Checks requests before they are served. Pure, without I/O.

use std::ops::Range;

use millpond_proto::wire::frame::NodeRequest;
use millpond_proto::{BlockSize, ErrorKind};

use crate::refusal::RequestRefusal;

/// The range of a block that a request asks for. It is not empty, and lies within the block and the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BlockRange {
    file: Range<u64>,
    start: u32,
    end: u32,
}

impl BlockRange {
    /// Returns the range of `request`, in a cluster with blocks of `block_size`. Refuses an invalid range.
    pub(crate) fn from_request(
        request: &NodeRequest,
        block_size: BlockSize,
    ) -> Result<Self, RequestRefusal> {
        let index = request.block.index;
        let file = block_size.range(index, request.file_size);
        let block_len = (file.end - file.start) as u32;
        let end = request.offset.checked_add(request.len);
        match end {
            Some(end) if request.len > 0 && end <= block_len => Ok(Self {
                file,
                start: request.offset,
                end,
            }),
            _ => Err(RequestRefusal::new(
                ErrorKind::Invalid,
                format!(
                    "range {}+{} is not within block {index} of a file of {} bytes in blocks of \
                     {block_size}",
                    request.offset, request.len, request.file_size
                ),
            )),
        }
    }

    /// Returns the start of the range in the block.
    pub(crate) const fn start(&self) -> u32 {
        self.start
    }

    /// Returns the end of the range in the block.
    pub(crate) const fn end(&self) -> u32 {
        self.end
    }

    /// Returns the length of the whole block in bytes.
    pub(crate) const fn block_len(&self) -> u32 {
        (self.file.end - self.file.start) as u32
    }

    /// Reports whether the range is the whole block.
    pub(crate) const fn is_whole(&self) -> bool {
        self.start == 0 && self.end as u64 == self.file.end - self.file.start
    }

    /// Returns the range of the file that the whole block covers.
    pub(crate) fn file_range(&self) -> Range<u64> {
        self.file.clone()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use millpond_proto::wire::frame::NodeOp;
    use millpond_proto::{BlockId, Epoch, FileId};

    use super::*;

    fn request(index: u64, offset: u32, len: u32, file_size: u64) -> NodeRequest {
        NodeRequest {
            offset,
            len,
            file_size,
            ..NodeRequest::new(NodeOp::Read, Epoch(1), BlockId::new(FileId([0; 16]), index))
        }
    }

    const SIZE: BlockSize = BlockSize::MIN;
    const B: u32 = 64 << 10;

    #[test]
    fn ranges_outside_the_block_are_invalid() {
        let file_size = u64::from(B) + 10;
        for (index, offset, len) in [
            (0, 0, 0),
            (0, 0, B + 1),
            (0, B, 1),
            (0, u32::MAX, 2),
            (1, 0, 11),
            (2, 0, 1),
            (u64::MAX, 0, 1),
        ] {
            let refused = BlockRange::from_request(&request(index, offset, len, file_size), SIZE);
            let kind = refused.map(|_| ()).unwrap_err().kind;
            assert_eq!(kind, ErrorKind::Invalid, "{index} {offset} {len}");
        }
        let last = BlockRange::from_request(&request(1, 3, 7, file_size), SIZE).unwrap();
        assert_eq!((last.start(), last.end()), (3, 10));
        assert_eq!(last.file_range(), u64::from(B)..file_size);
    }

    proptest! {
        #[test]
        fn accepted_ranges_lie_in_block_and_file(
            index in any::<u64>(),
            offset in any::<u32>(),
            len in any::<u32>(),
            file_size in any::<u64>(),
            bits in 16u32..=26,
        ) {
            let size = BlockSize::new(1 << bits).unwrap();
            if let Ok(range) = BlockRange::from_request(&request(index, offset, len, file_size), size) {
                let file = range.file_range();
                prop_assert!(range.start() < range.end());
                prop_assert!(file.end <= file_size);
                prop_assert!(u64::from(range.end()) <= file.end - file.start);
            }
        }
    }
}
