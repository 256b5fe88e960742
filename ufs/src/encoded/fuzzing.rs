//! The check of the target `seek_table` in `fuzz/`.

use super::frames::{MARK, SeekTable};

/// Parses `bytes` as a seek table, and as the entries of one whose other fields are right.
///
/// # Panics
/// If that panics, or a table that is accepted lacks the frame of a byte.
pub fn check_seek_table(bytes: &[u8]) {
    SeekTable::stored_len(bytes);
    SeekTable::parse(bytes, MARK.len() as u64);

    let (entries, _) = bytes.as_chunks::<8>();
    let empty = SeekTable::new().to_bytes();
    let (head, footer) = empty.split_at(16);
    let mut stored = [head, entries.as_flattened(), footer].concat();
    let count = entries.len() as u32 + 1;
    let footer_at = stored.len() - footer.len();
    stored[4..8].copy_from_slice(&(count * 8 + footer.len() as u32).to_le_bytes());
    stored[footer_at..][..4].copy_from_slice(&count.to_le_bytes());
    assert_eq!(SeekTable::stored_len(&stored), Some(stored.len() as u64));

    let stored_len = |entry: &[u8; 8]| u64::from(u64::from_le_bytes(*entry) as u32);
    let at = MARK.len() as u64 + entries.iter().map(stored_len).sum::<u64>();
    if let Some(table) = SeekTable::parse(&stored, at) {
        let frames = SeekTable::covering(&(0..table.size));
        assert_eq!(frames, 0..table.frames());
        for number in frames {
            assert!(table.stored_start(number) < table.stored_start(number + 1));
        }
    }
}
