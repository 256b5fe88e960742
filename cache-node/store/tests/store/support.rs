//! Creates blocks whose content follows from their id, waits for conditions, and inspects directories.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use millpond_proto::checksum::{crc32c, pieces};
use millpond_proto::{BlockId, FileId};
use millpond_store::{Block, Hit, TierStats};
use millpond_test_cluster::Wait;

/// Longer than any step of these tests takes. A step that exceeds it hangs.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// Returns the id of block `index` of the file with this number.
pub(crate) fn id(file: u8, index: u64) -> BlockId {
    let mut bytes = [0x5a; 16];
    bytes[0] = file;
    bytes[1] = file.wrapping_mul(17);
    BlockId::new(FileId(bytes), index)
}

/// Returns the only correct content of a block of `len` bytes.
pub(crate) fn content(id: &BlockId, len: usize) -> Vec<u8> {
    let mut state = u64::from(id.file.0[0]) * 1_000_003 + id.index * 7919 + 1;
    let mut out = Vec::with_capacity(len + 8);
    while out.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        out.extend_from_slice(&state.to_le_bytes());
    }
    out.truncate(len);
    out
}

/// Returns the block with this id and its only correct content.
pub(crate) fn block(id: &BlockId, len: usize) -> Block {
    Block::new(Bytes::from(content(id, len)))
}

/// Checks that the hit has the correct bytes and checksums of this range.
pub(crate) fn assert_right(hit: &Hit, id: &BlockId, block_len: usize, offset: u32) {
    let start = offset as usize;
    let expected = &content(id, block_len)[start..start + hit.data.len()];
    assert!(hit.data == expected, "wrong bytes of {id}");
    let sums: Vec<u32> = pieces(offset, hit.data.len() as u32)
        .map(|p| crc32c(&hit.data[p.start as usize..(p.start + p.len) as usize]))
        .collect();
    assert_eq!(hit.checksums, sums, "wrong checksums of {id}");
}

/// Waits for a condition. Fails the test with its description, `what`, if it does not become true.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let wait = Wait::at_most(PATIENCE).every(Duration::from_millis(2));
    wait.until_async(what, async || condition()).await;
}

/// Returns the disk space of all block files below `dir` in bytes, including those being written.
pub(crate) fn disk_usage(dir: &Path) -> u64 {
    block_files(dir)
        .iter()
        .filter_map(|path| std::fs::metadata(path).ok())
        .map(|m| (m.blocks() * 512).max(m.size().next_multiple_of(4096)))
        .sum()
}

/// Returns every file below `dir` except the marker and the lock.
pub(crate) fn block_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(next) = dirs.pop() {
        for entry in std::fs::read_dir(&next).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                dirs.push(path);
            } else if next != dir {
                files.push(path);
            }
        }
    }
    files
}

/// Checks that every insert into the disk tier has an outcome, and that every block that was ever on disk is still
/// there or was counted when it left. Valid while no write is running.
pub(crate) fn assert_accounted(stats: &TierStats, inserts: u64) {
    let outcomes =
        stats.disk_writes + stats.disk_present + stats.disk_overtaken + stats.disk_refused.total();
    assert_eq!(outcomes, inserts, "{stats:?}");
    let left = stats.disk_evictions + stats.disk_dropped + stats.disk_removed + stats.disk_lost;
    let came = stats.disk_found + stats.disk_writes;
    assert_eq!(came, stats.disk_blocks + left, "{stats:?}");
}
