//! Sets room aside for pinned blocks that are on their way to a disk.

use std::sync::atomic::Ordering;

use super::DiskTier;

/// Room for one pinned block. It is set aside until this value is dropped.
#[derive(Debug, Default)]
pub struct PinRoom(Option<(DiskTier, u64)>);

impl DiskTier {
    /// Returns room for a pinned block of `len` bytes, or `None` if the block would evict another pinned one.
    pub(crate) fn room_to_pin(&self, len: u32) -> Option<PinRoom> {
        let blocks = &self.inner.blocks;
        let size = blocks.codec.footprint(len as usize);
        let of_others = self.inner.arriving_pins.fetch_add(size, Ordering::AcqRel);
        let room = PinRoom(Some((self.clone(), size)));
        let is_full = blocks.index().is_full_of_pins(of_others + size);
        (!is_full).then_some(room)
    }
}

impl Drop for PinRoom {
    fn drop(&mut self) {
        if let Some((tier, size)) = &self.0 {
            tier.inner.arriving_pins.fetch_sub(*size, Ordering::AcqRel);
        }
    }
}
