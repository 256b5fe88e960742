//! Replaces the sealed file of a block with a plain one, which a client can map.

use std::io;
use std::path::Path;

use millpond_proto::BlockId;
use tracing::debug;

use super::BlockDir;
use crate::block::Block;
use crate::disk::files::ReadFrom;
use crate::disk::format;
use crate::disk::index::BlockEntry;
use crate::disk::monitor::DiskAccess;
use crate::disk::shared_file::SharedFile;
use crate::disk::write_route::WriteRoute;

impl BlockDir {
    /// Opens the file of a block, after replacing it if it is sealed. Returns `None` if the
    /// directory lacks the block, is encrypted, or cannot be written.
    pub(in crate::disk) fn unseal(&self, id: &BlockId) -> Option<SharedFile> {
        if self.codec.encrypts() || !self.monitor.admits(DiskAccess::Write) {
            return None;
        }
        // All ranks of a job map the same blocks at the same time.
        let _alone = self.unsealing[id.index as usize % self.unsealing.len()].lock();
        let found = self.find(id, ReadFrom::Disk)?;
        let shared = self.open_file(id, &found)?;
        if !shared.checks.is_sealed() {
            return Some(shared);
        }
        let block = self.read_whole(id)?;
        let operation = self.monitor.start(DiskAccess::Write);
        let tmp = self.layout.tmp_path(self.next_number().into());
        let replaced = format::write(&self.files, &tmp, id, &block, WriteRoute::PageCache)
            .and_then(|()| self.replace_file(id, &found.entry, &block, &tmp));
        if let Err(error) = replaced {
            debug!(block = %id, %error, "the block stays sealed");
            // The next start removes it otherwise.
            let _ = self.files.remove(&tmp);
            return None;
        }
        operation.succeeded();
        self.open_file(id, &self.find(id, ReadFrom::Disk)?)
    }

    /// Renames `tmp`, the plain file of `block`, over the file of `old`. The plain file is shorter,
    /// so the entry keeps its space.
    fn replace_file(
        &self,
        id: &BlockId,
        old: &BlockEntry,
        block: &Block,
        tmp: &Path,
    ) -> io::Result<()> {
        let _names = self.lock_names(id);
        let is_unchanged =
            |now: &BlockEntry| now.number == old.number && now.policy == block.policy;
        if !self.index().peek(id).is_some_and(|now| is_unchanged(now)) {
            return Err(io::Error::other("it was evicted or changed meanwhile"));
        }
        self.files.rename(tmp, &self.layout.block_path(id))?;
        // If it was evicted since, the new file is removed in place of the old one.
        if let Some(entry) = self.index().peek(id).filter(|now| now.number == old.number) {
            entry.number = self.next_number();
            entry.file_len = format::file_len(block.len() as u64) as u32;
        }
        self.open_files.close(id);
        Ok(())
    }
}
