//! The check of the target `shard_footer` in `fuzz/`.

use millpond_proto::checksum::crc32c;
use prost::encoding;

use super::code::Geometry;
use super::shard::Record;

/// The number of the field `runs` in a record.
const RUNS_TAG: u32 = 8;

/// Parses `bytes` as a footer, as the record of a footer with a right checksum, and as the numbers
/// of its runs. Plans reads of each object that is accepted.
///
/// # Panics
/// If that panics, or a read would not advance.
pub fn check_shard_footer(bytes: &[u8]) {
    Record::from_footer(bytes);
    check_record(bytes);
    let mut record = Vec::new();
    for numbers in bytes.as_chunks::<8>().0.chunks(3) {
        let mut run = Vec::new();
        for (tag, number) in (1..).zip(numbers) {
            encoding::uint64::encode(tag, &u64::from_le_bytes(*number), &mut run);
        }
        encoding::bytes::encode(RUNS_TAG, &run, &mut record);
    }
    check_record(&record);
}

fn check_record(bytes: &[u8]) {
    let trailer = [bytes.len() as u32, crc32c(bytes)].map(u32::to_le_bytes);
    let footer = [bytes, trailer.as_flattened(), b"MPS1"].concat();
    let Some(record) = Record::from_footer(&footer) else {
        return;
    };
    let again = Record::from_footer(&record.to_footer(record.place as usize));
    assert_eq!(again.as_ref(), Some(&record));
    let size = record.size();
    for (data, parity) in [(1, 1), (4, 2), (13, 3)] {
        for start in [0, size / 2, size.saturating_sub(1)] {
            let mut range = start..size;
            let batch = record.next_batch(Geometry { data, parity }, &mut range);
            assert_eq!(batch.is_some(), size > 0);
            if let Some((extent, wanted)) = batch {
                assert!(!wanted.is_empty() && wanted.end as u64 <= extent.len);
                assert_eq!(range.start, start + wanted.len() as u64);
            }
        }
    }
}
