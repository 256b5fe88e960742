//! The format of a shard file. The module is pure.
//!
//! ```text
//! page, checksum, page, checksum, …, record, length of the record, its CRC32C, "MPS1"
//! ```
//!
//! Each part of an object is cut into *stripes* of one 64 KiB page for each data disk. The last
//! stripe of a part has shorter pages, padded with zeros. A shard has one page of every stripe, at
//! the same position on all disks. Numbers are 32 bits, little-endian. The record is protobuf, and
//! comes last because an upload's size is only known at its end.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use millpond_proto::checksum::crc32c;
use prost::Message;

use super::code::{ALIGNMENT, Geometry};

/// Bytes of a whole page.
const PAGE: usize = 64 << 10;

/// Bytes of the checksum behind each page.
const CHECKSUM: usize = 4;

/// The last bytes of a shard, with the version of its format.
const MAGIC: [u8; 4] = *b"MPS1";

/// Most bytes behind the last page. The parts of the largest upload take a quarter of them.
pub(super) const MAX_FOOTER: u64 = 1 << 20;

/// A bound for sizes and positions in a record, far above those of any object.
const MAX_POSITION: u64 = 1 << 62;

/// Bytes behind the record.
const TRAILER: usize = 12;

/// Bytes of an object that are read or written in one step, at most. Not part of the format.
const BATCH: usize = 2 << 20;

/// The description of one version of a key. Its shards differ only in `place`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Record {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    /// Random id of the write.
    #[prost(fixed64, tag = "2")]
    pub(super) id: u64,
    /// Orders the versions of a key: Unix nanoseconds, but more than those of the version before.
    #[prost(fixed64, tag = "3")]
    pub(super) sequence: u64,
    /// The version is a tombstone.
    #[prost(bool, tag = "4")]
    pub(super) removed: bool,
    #[prost(uint32, tag = "5")]
    pub(super) place: u32,
    #[prost(string, tag = "6")]
    pub(super) etag: String,
    /// Time of the content, in Unix nanoseconds.
    #[prost(fixed64, tag = "7")]
    pub(super) modified: u64,
    /// The content, in order.
    #[prost(message, repeated, tag = "8")]
    pub(super) runs: Vec<Run>,
    #[prost(btree_map = "string, string", tag = "9")]
    pub(super) headers: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "10")]
    pub(super) user: BTreeMap<String, String>,
}

/// Parts of one length that follow each other both in the object and in its shards.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Run {
    #[prost(uint64, tag = "1")]
    position: u64,
    #[prost(uint64, tag = "2")]
    part_len: u64,
    #[prost(uint64, tag = "3")]
    parts: u64,
}

/// Consecutive stripes of one part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Extent {
    /// Position of the first page in each shard.
    pub(super) position: u64,
    /// Bytes of the object.
    pub(super) len: u64,
}

impl Record {
    pub(super) fn size(&self) -> u64 {
        self.runs.iter().map(|run| run.part_len * run.parts).sum()
    }

    /// Returns a value that is greater for later versions.
    pub(super) fn order(&self) -> (u64, u64) {
        (self.sequence, self.id)
    }

    /// Appends `part` to the content.
    pub(super) fn push(&mut self, geometry: Geometry, part: Extent) {
        let end = |run: &Run| run.position + run.parts * geometry.shard_len(run.part_len);
        match self.runs.last_mut() {
            _ if part.len == 0 => {}
            Some(run) if run.part_len == part.len && end(run) == part.position => run.parts += 1,
            _ => self.runs.push(Run {
                position: part.position,
                part_len: part.len,
                parts: 1,
            }),
        }
    }

    /// Returns the first batch of stripes with bytes of `range`, and those bytes' range within it.
    /// Advances `range` past them.
    pub(super) fn next_batch(
        &self,
        geometry: Geometry,
        range: &mut Range<u64>,
    ) -> Option<(Extent, Range<usize>)> {
        let wanted = range.end.checked_sub(range.start).filter(|len| *len > 0)?;
        let mut offset = range.start;
        for run in &self.runs {
            if let Some(rest) = offset.checked_sub(run.part_len * run.parts) {
                offset = rest;
                continue;
            }
            let (part, offset) = (offset / run.part_len, offset % run.part_len);
            let stripe = geometry.stripe_len() as u64;
            let skipped = offset % stripe;
            let start = offset - skipped;
            let most = (run.part_len - start).min(geometry.batch_len() as u64);
            let len = (skipped + wanted).next_multiple_of(stripe).min(most);
            let position =
                run.position + part * geometry.shard_len(run.part_len) + geometry.shard_len(start);
            let end = len.min(skipped + wanted);
            range.start += end - skipped;
            return Some((Extent { position, len }, skipped as usize..end as usize));
        }
        None
    }

    /// Returns the end of the shard of `place`.
    pub(super) fn to_footer(&self, place: usize) -> Vec<u8> {
        let mut footer = Self {
            place: place as u32,
            ..self.clone()
        }
        .encode_to_vec();
        let trailer = [
            (footer.len() as u32).to_le_bytes(),
            crc32c(&footer).to_le_bytes(),
            MAGIC,
        ];
        footer.extend(trailer.as_flattened());
        footer
    }

    /// Parses the last bytes of a shard. Returns `None` if they are damaged or too few.
    pub(super) fn from_footer(tail: &[u8]) -> Option<Self> {
        let (rest, trailer) = tail.split_last_chunk::<TRAILER>()?;
        let &[len, checksum, MAGIC] = trailer.as_chunks().0 else {
            return None;
        };
        let record = &rest[rest.len().checked_sub(u32::from_le_bytes(len) as usize)?..];
        let record = (crc32c(record).to_le_bytes() == checksum).then(|| Self::decode(record));
        record?.ok().filter(Self::has_possible_runs)
    }

    /// Reports whether the runs lie within [`MAX_POSITION`], so that no sum of them overflows.
    fn has_possible_runs(&self) -> bool {
        let add = |total: u64, run: &Run| {
            // In a shard, a part never takes a page more than twice its bytes.
            let part_len = run.part_len.checked_mul(2)?.checked_add(PAGE as u64)?;
            let total = total.checked_add(part_len.checked_mul(run.parts)?)?;
            (total.max(run.position) <= MAX_POSITION).then_some(total)
        };
        self.runs.iter().try_fold(0, add).is_some()
    }
}

impl Geometry {
    /// Returns the bytes of an object in a whole stripe.
    pub(super) fn stripe_len(self) -> usize {
        self.data * PAGE
    }

    /// Returns the bytes of an object in a whole batch.
    pub(super) fn batch_len(self) -> usize {
        BATCH - BATCH % self.stripe_len()
    }

    /// Returns the length of the pages in the first stripe of `len` bytes.
    pub(super) fn page_len(self, len: usize) -> usize {
        len.div_ceil(self.data)
            .next_multiple_of(ALIGNMENT)
            .min(PAGE)
    }

    /// Returns the bytes that a part of `len` bytes takes in each shard.
    pub(super) fn shard_len(self, len: u64) -> u64 {
        let stripe = self.stripe_len() as u64;
        let last_page = self.page_len((len % stripe) as usize) as u64;
        len / stripe * PAGE as u64 + last_page + len.div_ceil(stripe) * CHECKSUM as u64
    }

    /// Cuts `data` into stripes with a page for each place. Only padded pages are copied.
    pub(super) fn encode(self, mut data: Bytes) -> Vec<Vec<Bytes>> {
        let mut stripes = Vec::new();
        while !data.is_empty() {
            let len = self.page_len(data.len());
            let page = |_| match data.len() >= len {
                true => data.split_to(len),
                false => {
                    let mut padded = std::mem::take(&mut data).to_vec();
                    padded.resize(len, 0);
                    padded.into()
                }
            };
            stripes.push((0..self.data).map(page).collect());
        }
        self.add_parity(&mut stripes);
        stripes
    }
}

/// The address of consecutive pages. It is part of their checksums, so that an intact page of
/// another write, disk or position counts as damaged.
#[derive(Debug, Clone, Copy)]
pub(super) struct PageAddress {
    pub(super) id: u64,
    pub(super) place: usize,
    pub(super) position: u64,
}

impl PageAddress {
    /// Returns the checksum of `page`, and advances to the next one.
    pub(super) fn next_checksum(&mut self, page: &[u8]) -> [u8; CHECKSUM] {
        let address = [self.id, self.place as u64, self.position].map(u64::to_le_bytes);
        self.position += (page.len() + CHECKSUM) as u64;
        (crc32c(page) ^ crc32c(address.as_flattened())).to_le_bytes()
    }

    /// Splits the `stored` bytes of an extent into pages. Damaged ones are `None`.
    pub(super) fn verify(mut self, stored: &Bytes) -> Vec<Option<Bytes>> {
        let verified = |chunk: &[u8]| {
            let (page, checksum) = chunk.split_last_chunk()?;
            (self.next_checksum(page) == *checksum).then(|| stored.slice_ref(page))
        };
        stored.chunks(PAGE + CHECKSUM).map(verified).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_byte_of_a_footer_is_noticed() {
        let record = Record {
            key: "a/b".into(),
            id: 7,
            ..Record::default()
        };
        let footer = record.to_footer(0);
        assert_eq!(Record::from_footer(&footer), Some(record));
        for index in 0..footer.len() {
            let mut damaged = footer.clone();
            damaged[index] ^= 1;
            assert_eq!(Record::from_footer(&damaged), None);
            assert_eq!(Record::from_footer(&footer[..index]), None);
        }
    }

    #[test]
    fn a_footer_with_impossible_sizes_is_damaged_despite_its_checksum() {
        let is_accepted = |position, part_len, parts| {
            let run = Run {
                position,
                part_len,
                parts,
            };
            let record = Record {
                runs: vec![run; 2],
                ..Record::default()
            };
            Record::from_footer(&record.to_footer(0)).is_some()
        };
        assert!(is_accepted(1 << 50, 5 << 30, 10_000));
        assert!(!is_accepted(0, 1 << 32, 1 << 32));
        assert!(!is_accepted(0, 1 << 63, 1));
        assert!(!is_accepted(u64::MAX, 1, 2));
    }

    #[test]
    fn a_page_is_valid_only_at_its_address() {
        let at = |id, place, position| PageAddress {
            id,
            place,
            position,
        };
        let stored = Bytes::from([*b"page", at(1, 2, 3).next_checksum(b"page")].concat());
        assert_eq!(at(1, 2, 3).verify(&stored), [Some("page".into())]);
        for other in [at(0, 2, 3), at(1, 0, 3), at(1, 2, 0)] {
            assert_eq!(other.verify(&stored), [None]);
        }
    }
}
