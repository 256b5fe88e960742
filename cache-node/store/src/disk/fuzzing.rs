//! The check of the target `block_file` in `fuzz/`.
#![allow(clippy::unwrap_used, reason = "only fuzzing runs this")]

use bytes::Bytes;
use millpond_proto::checksum::{PAGE_SIZE, crc32c};
use millpond_proto::{BlockId, FileId};

use super::files::DiskFiles;
use super::format;
use crate::block::Block;

/// Writes a block, damages its file as `script` says, and reads a range of it.
///
/// The script has the block's length, the range, the number of bytes that are cut off, and bytes
/// that are XORed over the file's end. The footer's checksum may then be made right again.
///
/// # Panics
/// If that panics, an intact file is refused, or other bytes are returned than were written.
pub fn check_block_file(script: &[u8]) {
    let Some((&[pages, extra, start, end, cut, reseals], damage)) = script.split_first_chunk()
    else {
        return;
    };
    let len = (u32::from(pages % 6) * PAGE_SIZE + u32::from(extra)).saturating_sub(128);
    let data = Bytes::from([1, 2, 3, 4, 5, 6, 7].repeat(len as usize / 7 + 1));
    let data = data.slice(..len as usize);
    let id = BlockId::new(FileId([7; 16]), 3);
    let dir = std::env::temp_dir();
    let path = dir.join(format!("millpond-fuzz-{}", std::process::id()));
    let files = DiskFiles::new(&dir, None);
    format::write(
        &files,
        &path,
        &id,
        &Block::new(data.clone()),
        super::WriteRoute::PageCache,
    )
    .unwrap();

    let intact = std::fs::read(&path).unwrap();
    let mut stored = intact[..intact.len().saturating_sub(cut.into())].to_vec();
    for (byte, mask) in stored.iter_mut().rev().zip(damage) {
        *byte ^= mask;
    }
    let stored_len = format::block_len(stored.len() as u64);
    if let Some(stored_len) = stored_len.filter(|_| reseals % 2 == 1) {
        let (covered, sum) = stored[stored_len as usize..]
            .split_last_chunk_mut()
            .unwrap();
        *sum = crc32c(covered).to_le_bytes();
    }
    std::fs::write(&path, &stored).unwrap();
    let file = files.open(&path).unwrap();
    std::fs::remove_file(&path).unwrap();

    let Some(stored_len) = stored_len else {
        return assert!(stored != intact);
    };
    assert!(format::verify(&file, &id, stored_len, &mut 0).is_ok() || stored != intact);
    let [start, end] = [start.min(end), start.max(end)].map(|it| stored_len * u32::from(it) / 255);
    match format::read(&file, &id, stored_len, start, end - start) {
        // Whoever can write right checksums can write any block.
        Ok(hit) => assert!(hit.data == data[start as usize..end as usize] || reseals % 2 == 1),
        Err(error) => assert!(stored != intact, "{error:?}"),
    }
}
