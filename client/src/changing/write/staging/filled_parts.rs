//! Copies of appended bytes in the buffers from which their parts are sent, so that nobody reads them back from the disk.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use millpond_ufs::parts::PartLayout;
use parking_lot::Mutex;

use super::part_buffers::{FillingBuffer, PartBuffer};

/// The parts of one staging file that are being filled or wait to be sent, by their offsets.
///
/// Each has the same bytes as the file. So whoever changes the file in another way [forgets](Self::forget) them first.
#[derive(Debug, Default)]
pub(crate) struct FilledParts(Mutex<BTreeMap<u64, FillingBuffer>>);

impl FilledParts {
    /// Adds `data`, which is appended at `offset`, to the parts of `cut`. Calls `begin` with the length of each part that
    /// begins in it, for a buffer, and `write` with each piece and its offset, from that buffer if there is one.
    pub(crate) fn append(
        &self,
        cut: &PartLayout,
        (mut offset, mut data): (u64, &[u8]),
        begin: impl Fn(u64) -> Option<FillingBuffer>,
        mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.forget(&(offset..u64::MAX));
        while !data.is_empty() {
            let Some(part) = cut.part_at(offset) else {
                return write(offset, data);
            };
            let len = (part.end - offset).min(data.len() as u64);
            let (piece, rest) = data.split_at(len as usize);
            // The buffer leaves the map, so that no lock is held while the disk is written.
            let buffer = match offset == part.start {
                true => begin(part.end - part.start),
                false => self.remove(&(part.start..offset)),
            };
            match buffer {
                Some(mut buffer) => {
                    write(offset, buffer.push(piece))?;
                    self.0.lock().insert(part.start, buffer);
                }
                None => write(offset, piece)?,
            }
            (offset, data) = (offset + len, rest);
        }
        Ok(())
    }

    /// Removes the part that has exactly the bytes `range`, and returns it for sending.
    pub(crate) fn take(&self, range: &Range<u64>) -> Option<PartBuffer> {
        self.remove(range).map(FillingBuffer::into_part)
    }

    /// Removes the part that begins where `range` does. Returns it if it also ends there.
    fn remove(&self, range: &Range<u64>) -> Option<FillingBuffer> {
        let buffer = self.0.lock().remove(&range.start)?;
        (range.start + buffer.len() == range.end).then_some(buffer)
    }

    /// Drops the parts that have any byte of `range`.
    pub(crate) fn forget(&self, range: &Range<u64>) {
        let parts = &mut *self.0.lock();
        parts.retain(|start, buffer| start + buffer.len() <= range.start || range.end <= *start);
    }
}

#[cfg(test)]
mod tests {
    use millpond_ufs::PartRules;
    use proptest::prelude::*;

    use super::*;
    use crate::changing::write::staging::part_buffers::PartBuffers;
    use crate::data::memory::LocalMemory;

    /// Length of the parts of these tests.
    const PART: u64 = 10;

    fn layout() -> PartLayout {
        PartLayout::for_unknown_size(&PartRules {
            min: 1,
            max: PART,
            count: 12,
            ..PartRules::default()
        })
    }

    #[test]
    fn appended_parts_are_kept_while_there_is_memory() {
        let tier = LocalMemory::new(16 << 20);
        let (pool, parts) = (PartBuffers::new(&tier, 8 * PART), FilledParts::default());
        let data: Vec<u8> = (0..45).collect();
        let append = |range: Range<usize>| {
            let piece = (range.start as u64, &data[range]);
            let begin = |len| pool.take_to_fill(len);
            parts
                .append(&layout(), piece, begin, |_, _| Ok(()))
                .unwrap();
        };
        let take = |range| parts.take(&range).map(|part| part.bytes.clone());
        append(7..13);
        append(13..35);
        assert_eq!(tier.reserved(), 2 * PART);
        assert_eq!(take(0..10), None, "its beginning was not appended");
        assert_eq!(take(10..20).unwrap(), data[10..20]);
        append(35..45);
        assert_eq!(take(20..30).unwrap(), data[20..30]);
        assert_eq!(take(30..40), None, "there was no memory for it");
        assert_eq!(take(40..45).unwrap(), data[40..]);
        assert_eq!(tier.reserved(), 0);
    }

    proptest! {
        #[test]
        fn kept_parts_have_the_bytes_of_the_file(
            steps in prop::collection::vec((0..8_u8, 0..150_usize, 1..25_usize), 0..30),
        ) {
            let tier = LocalMemory::new(16 << 20);
            let (pool, parts) = (PartBuffers::new(&tier, 1000), FilledParts::default());
            let mut file = Vec::new();
            for (byte, (kind, at, len)) in (1..).zip(steps) {
                let (at, size) = (at.min(file.len()), file.len() as u64);
                match kind {
                    0 => {
                        parts.forget(&(at as u64..u64::MAX));
                        file.truncate(at);
                    }
                    1 => {
                        parts.forget(&(at as u64..(at + len) as u64));
                        file.resize(file.len().max(at + len), 0);
                        file[at..at + len].fill(byte);
                    }
                    _ => {
                        let write = |offset, piece: &[u8]| {
                            assert_eq!(offset, file.len() as u64);
                            if kind == 2 && offset > size {
                                return Err(io::ErrorKind::StorageFull.into());
                            }
                            file.extend_from_slice(piece);
                            Ok(())
                        };
                        let data = (size, &vec![byte; len][..]);
                        let written = parts.append(&layout(), data, |len| pool.take_to_fill(len), write);
                        prop_assert!(written.is_err() || file.len() as u64 == size + len as u64);
                    }
                }
            }
            for range in layout().parts(file.len() as u64) {
                if let Some(part) = parts.take(&range) {
                    prop_assert_eq!(&part.bytes, &file[range.start as usize..range.end as usize]);
                }
            }
        }
    }
}
