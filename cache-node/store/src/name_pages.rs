//! The ids of the blocks in which a node keeps pages of names. No file has them.
//!
//! A pinned page outranks held blocks, but never takes the room of a pinned file. In a store with a
//! disk, it is pinned only there.

use millpond_proto::{BlockId, FileId};

/// The second half of their file ids. Those of files are hashes.
const MARK: [u8; 8] = *b"mp:names";

/// Returns the block for the page `number` of a listing with a random id.
pub fn name_page_block(listing: u64, number: u32) -> BlockId {
    let mut file = [0; 16];
    file[..8].copy_from_slice(&listing.to_le_bytes());
    file[8..].copy_from_slice(&MARK);
    BlockId::new(FileId(file), number.into())
}

/// Reports whether the block `id` is a page of names.
pub fn is_name_page(id: &BlockId) -> bool {
    id.file.0.ends_with(&MARK)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hold::HeldBlocks;

    #[test]
    fn a_pinned_page_ranks_between_held_and_pinned_files() {
        let file = |number| BlockId::new(FileId([1; 16]), number);
        let page = name_page_block(7, 0);
        let mut blocks = HeldBlocks::new();
        blocks.pin(file(0), 1, (), 2);
        blocks.insert(file(1), 1, (), 2);
        assert!(blocks.admits_pin(&page, 1, 2));
        assert_eq!(blocks.pin(page, 1, (), 2), [(file(1), ())]);
        assert!(blocks.get(&page).is_some());
        assert_eq!(blocks.pin(file(2), 1, (), 2), [(page, ())]);
        assert!(!blocks.admits_pin(&page, 1, 2));
    }
}
