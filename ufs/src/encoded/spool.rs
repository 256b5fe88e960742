//! The parts of an upload that wait for their turn, in a temporary file without a name.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::FallocateFlags;
use tokio::task::spawn_blocking;

/// Bytes of a file that arrive in any order, and leave in order.
// In memory they would escape the limit that writers keep for their parts in flight.
#[derive(Debug)]
pub(super) struct PartSpool {
    file: Arc<File>,
    /// The end of each part by its start.
    parts: BTreeMap<u64, u64>,
    /// All bytes before this offset have left.
    taken: u64,
}

impl PartSpool {
    /// Creates the file in the system's directory for temporary files.
    pub(super) async fn create() -> io::Result<Self> {
        let file = Arc::new(spawn_blocking(tempfile::tempfile).await??);
        Ok(Self {
            file,
            parts: BTreeMap::new(),
            taken: 0,
        })
    }

    /// Returns the offset before which all bytes have left.
    pub(super) const fn taken(&self) -> u64 {
        self.taken
    }

    /// Returns the number of bytes that can leave now: those up to the first missing one.
    pub(super) fn ready(&self) -> u64 {
        let extend = |reached: u64, (start, end): (&u64, &u64)| match *start <= reached {
            true => reached.max(*end),
            false => reached,
        };
        self.parts.iter().fold(self.taken, extend) - self.taken
    }

    /// Adds or replaces the part at `offset`, which must not have left.
    pub(super) async fn add(&mut self, offset: u64, data: Bytes) -> io::Result<()> {
        let (file, end) = (Arc::clone(&self.file), offset + data.len() as u64);
        spawn_blocking(move || file.write_all_at(&data, offset)).await??;
        self.parts.insert(offset, end);
        Ok(())
    }

    /// Removes and returns the next `len` bytes, which must be ready.
    pub(super) async fn take(&mut self, len: u64) -> io::Result<Bytes> {
        let (file, offset) = (Arc::clone(&self.file), self.taken);
        self.taken += len;
        self.parts.retain(|_, end| *end > offset + len);
        let read = move || {
            let mut data = vec![0; len as usize];
            file.read_exact_at(&mut data, offset)?;
            // A file system without holes frees the space when the upload ends.
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let _ = rustix::fs::fallocate(&*file, hole, offset, len);
            Ok(data.into())
        };
        spawn_blocking(read).await?
    }
}
