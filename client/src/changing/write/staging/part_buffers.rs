//! Buffers for the parts of uploads. Those of parts that were sent are used again.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::data::memory::{LocalMemory, TierReservation};

/// Most bytes in free buffers: eight of the usual length.
const MOST_FREE: u64 = 64 << 20;

/// The free buffers of one client, for the next parts.
// A new buffer costs a page fault for every 4 KiB, and these take longer than copying the data into it.
#[derive(Debug)]
pub(crate) struct PartBuffers {
    /// The memory tier, which lends the memory of free buffers.
    tier: Arc<LocalMemory>,
    /// Most bytes in free buffers.
    most_free: u64,
    /// Most bytes in buffers that are being filled.
    most_filling: u64,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    /// Number of uploads in progress.
    uploads: usize,
    /// Bytes in buffers that are being filled.
    filling: u64,
    free: Vec<(Vec<u8>, TierReservation)>,
}

/// An upload in progress. Free buffers are kept until the last one is dropped.
#[derive(Debug)]
pub(crate) struct BufferUser(Arc<PartBuffers>);

/// The buffer of one part. It becomes free when this is dropped.
#[derive(Debug)]
pub(crate) struct PartBuffer {
    pub(crate) bytes: Vec<u8>,
    pool: Arc<PartBuffers>,
}

/// The buffer of a part that is being written, or waits for its turn to be sent.
#[derive(Debug)]
pub(crate) struct FillingBuffer {
    buffer: PartBuffer,
    _share: FillingShare,
}

/// The memory of a [`FillingBuffer`]. Parts that are being sent have a budget of their own, so that idle writers cannot
/// hold them up.
#[derive(Debug)]
struct FillingShare(Arc<PartBuffers>, TierReservation);

impl PartBuffers {
    /// Returns a pool without buffers, for a client that has `sending` bytes of memory for parts.
    pub(crate) fn new(tier: &Arc<LocalMemory>, sending: u64) -> Arc<Self> {
        Arc::new(Self {
            tier: Arc::clone(tier),
            most_free: MOST_FREE.min(sending / 2),
            most_filling: sending / 4,
            state: Mutex::default(),
        })
    }

    /// Keeps free buffers until the returned value is dropped.
    pub(crate) fn begin_upload(self: &Arc<Self>) -> BufferUser {
        self.state.lock().uploads += 1;
        BufferUser(Arc::clone(self))
    }

    /// Returns an empty buffer with room for `len` bytes.
    pub(crate) fn take(self: &Arc<Self>, len: usize) -> PartBuffer {
        let free = {
            let free = &mut self.state.lock().free;
            let fits = free.iter().position(|(bytes, _)| bytes.capacity() >= len);
            fits.map(|index| free.swap_remove(index))
        };
        let bytes = match free {
            Some((mut bytes, _)) => {
                bytes.clear();
                bytes
            }
            None => Vec::with_capacity(len),
        };
        PartBuffer {
            bytes,
            pool: Arc::clone(self),
        }
    }

    /// Returns an empty buffer for a part of `len` bytes that is yet to be written; `None` if too many are being filled.
    pub(crate) fn take_to_fill(self: &Arc<Self>, len: u64) -> Option<FillingBuffer> {
        {
            let filling = &mut self.state.lock().filling;
            *filling = Some(*filling + len).filter(|sum| *sum <= self.most_filling)?;
        }
        Some(FillingBuffer {
            buffer: self.take(len as usize),
            _share: FillingShare(Arc::clone(self), self.tier.lend(len)),
        })
    }

    /// Keeps `buffer` for the next part, if an upload is in progress and there is room.
    fn give_back(&self, buffer: Vec<u8>) {
        let len = buffer.capacity() as u64;
        let mut state = self.state.lock();
        let free: u64 = state.free.iter().map(|(_, room)| room.bytes()).sum();
        if state.uploads > 0 && free + len <= self.most_free {
            let room = self.tier.lend(len);
            state.free.push((buffer, room));
            return;
        }
        // A large buffer is given back to the system page by page, so the lock is released first.
        drop(state);
        drop(buffer);
    }
}

impl FillingBuffer {
    /// Returns the number of bytes that it has.
    pub(crate) fn len(&self) -> u64 {
        self.buffer.bytes.len() as u64
    }

    /// Appends `data`, and returns the copy.
    pub(crate) fn push(&mut self, data: &[u8]) -> &[u8] {
        let bytes = &mut self.buffer.bytes;
        bytes.extend_from_slice(data);
        &bytes[bytes.len() - data.len()..]
    }

    /// Returns the buffer to a caller that has memory for sending it.
    pub(crate) fn into_part(self) -> PartBuffer {
        self.buffer
    }
}

impl Drop for FillingShare {
    fn drop(&mut self) {
        self.0.state.lock().filling -= self.1.bytes();
    }
}

impl Drop for BufferUser {
    fn drop(&mut self) {
        let free = {
            let mut state = self.0.state.lock();
            state.uploads -= 1;
            match state.uploads {
                0 => std::mem::take(&mut state.free),
                _ => Vec::new(),
            }
        };
        drop(free);
    }
}

impl AsRef<[u8]> for PartBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for PartBuffer {
    fn drop(&mut self) {
        self.pool.give_back(std::mem::take(&mut self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_used_again_while_an_upload_is_in_progress() {
        const LEN: usize = 1 << 20;
        let tier = LocalMemory::new(16 << 20);
        let pool = PartBuffers::new(&tier, 4 << 20);
        let fill = |byte| {
            let mut buffer = pool.take(LEN);
            assert!(buffer.bytes.is_empty());
            buffer.bytes.resize(LEN, byte);
            buffer
        };
        drop(fill(1));
        assert_eq!(tier.reserved(), 0, "kept without an upload");

        let (first, second) = (pool.begin_upload(), pool.begin_upload());
        let buffer = fill(2);
        let place = buffer.as_ref().as_ptr();
        drop(buffer);
        assert_eq!(tier.reserved(), LEN as u64);
        let again = fill(3);
        assert_eq!(again.as_ref().as_ptr(), place);
        assert_eq!(tier.reserved(), 0, "a buffer in use counts as free");
        drop([fill(4), fill(5), again]);
        assert_eq!(
            tier.reserved(),
            2 * LEN as u64,
            "more than half of the memory"
        );

        let in_flight = fill(6);
        drop(first);
        assert_eq!(tier.reserved(), LEN as u64);
        drop(second);
        drop(in_flight);
        assert_eq!(tier.reserved(), 0);
    }
}
