//! Files cut into shards. This module has the geometry, and is pure.
//!
//! A file arrives in parts of any length and order. Each part is cut into *stripes* of k MiB, and
//! each stripe into k *pieces*, to which m of parity are added. A *shard* has the pieces of one
//! place, each in a numbered *slot*. So no part has to wait for another.

pub(crate) mod file;
pub(crate) mod reader;
pub(crate) mod store;
pub(crate) mod target;
pub(crate) mod writer;

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use millpond_proto::checksum::crc32c;
use millpond_ufs::erasure::code::{ALIGNMENT, Geometry, Recovery};
use millpond_write_log::{Layout, WriteId};
use serde::{Deserialize, Serialize};

/// Longest piece in bytes.
pub(crate) const PIECE: u64 = 1 << 20;

/// The slot of a file's first stripe. The one before it has the label.
pub(crate) const FIRST_SLOT: u64 = 1;

/// One shard of one content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ShardId {
    pub(crate) content: WriteId,
    /// The index among the shards. The first k hold data.
    pub(crate) place: usize,
}

/// The description in a sealed shard, with which its file can be rebuilt without the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Label {
    /// The identity of the log, and its term, when the shard was sealed.
    pub(crate) log: u64,
    pub(crate) term: u64,
    /// The time of writing, in Unix milliseconds.
    pub(crate) written_ms: u64,
    /// The path under which the file was written.
    pub(crate) path: String,
    pub(crate) layout: Layout,
    /// Lengths of parts, and how many in a row have each.
    pub(crate) parts: Vec<(u64, u32)>,
}

/// The bytes of a file that are coded together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stripe {
    pub(crate) slot: u64,
    pub(crate) range: Range<u64>,
}

impl Stripe {
    /// Returns the stripes of the part `number`, which has the bytes `part` of its file.
    pub(crate) fn of_part(
        layout: Layout,
        number: u32,
        part: Range<u64>,
    ) -> impl Iterator<Item = Self> {
        let (len, end) = (PIECE * layout.data() as u64, part.end);
        // Each earlier part may end with a short stripe.
        let slots = FIRST_SLOT + part.start / len + u64::from(number)..;
        slots
            .zip(part.step_by(len as usize))
            .map(move |(slot, start)| Self {
                slot,
                range: start..end.min(start + len),
            })
    }

    /// Returns the stripes that overlap `range` of a file with `parts`.
    pub(crate) fn within(
        layout: Layout,
        parts: &[(u64, u32)],
        range: Range<u64>,
    ) -> impl Iterator<Item = Self> {
        let (start, end) = (range.start, range.end);
        let lens = parts
            .iter()
            .flat_map(|&(len, count)| std::iter::repeat_n(len, count as usize));
        let ranges = lens.scan(0, |at, len| Some(std::mem::replace(at, *at + len)..*at));
        (0..)
            .zip(ranges)
            .filter(move |(_, part)| part.end > start)
            .flat_map(move |(number, part)| Self::of_part(layout, number, part))
            .skip_while(move |stripe| stripe.range.end <= start)
            .take_while(move |stripe| stripe.range.start < end)
    }

    /// Returns the length of each piece. The last data pieces are filled up with zeros.
    pub(crate) const fn piece_len(&self, layout: Layout) -> usize {
        let len = (self.range.end - self.range.start) as usize;
        match layout.data() {
            1 => len,
            data => len.div_ceil(data).next_multiple_of(ALIGNMENT),
        }
    }

    /// Cuts the stripe's `bytes` into its data pieces.
    pub(crate) fn cut(&self, layout: Layout, mut bytes: Bytes) -> Vec<Bytes> {
        let len = self.piece_len(layout);
        let next = || {
            if bytes.len() >= len {
                return bytes.split_to(len);
            }
            let mut last = BytesMut::from(&*std::mem::take(&mut bytes));
            last.resize(len, 0);
            last.freeze()
        };
        std::iter::repeat_with(next).take(layout.data()).collect()
    }
}

/// Returns all pieces of a stripe with the data pieces `pieces`.
pub(crate) fn with_parity(layout: Layout, mut pieces: Vec<Bytes>) -> Vec<Bytes> {
    match &pieces[..] {
        [only] => return vec![only.clone(); layout.shards()],
        _ => geometry(layout).add_parity(std::slice::from_mut(&mut pieces)),
    }
    pieces
}

/// Returns the data pieces of a stripe from any k pieces with their places.
pub(crate) fn decode(layout: Layout, found: &[(usize, Bytes)]) -> Vec<Bytes> {
    if let [(_, copy)] = found {
        return vec![copy.clone()];
    }
    let (places, pieces): (Vec<_>, Vec<_>) =
        found.iter().map(|(place, piece)| (*place, piece)).unzip();
    let recovery = std::cell::LazyCell::new(|| Recovery::new(geometry(layout), &places));
    let piece = |place| match places.iter().position(|it| *it == place) {
        Some(index) => pieces[index].clone(),
        None => recovery.restore(place, &pieces),
    };
    (0..layout.data()).map(piece).collect()
}

/// Returns the term that a piece with these page checksums adds to the digest of its shard.
pub(crate) fn piece_digest(slot: u64, checksums: &[u32]) -> u64 {
    let bytes: Vec<u8> = checksums.iter().flat_map(|sum| sum.to_le_bytes()).collect();
    (u64::from(crc32c(&bytes)) + 1).wrapping_mul(2 * slot + 1)
}

const fn geometry(layout: Layout) -> Geometry {
    Geometry {
        data: layout.data(),
        parity: layout.parity(),
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn stripes_cover_any_parts_and_share_no_slot() {
        let mut rng = StdRng::seed_from_u64(1);
        for layout in ["3", "2+1", "5+2"].repeat(30) {
            let parts: Vec<_> = (0..4)
                .map(|_| (rng.random_range(1..12 << 20), rng.random_range(1..4)))
                .collect();
            let stripes: Vec<_> =
                Stripe::within(layout.parse().unwrap(), &parts, 0..u64::MAX).collect();
            assert_eq!((stripes[0].slot, stripes[0].range.start), (1, 0));
            assert!(stripes.is_sorted_by(|a, b| a.slot < b.slot && a.range.end == b.range.start));
            let size: u64 = parts
                .iter()
                .map(|(len, count)| len * u64::from(*count))
                .sum();
            assert_eq!(stripes.last().unwrap().range.end, size);
        }
    }

    #[test]
    fn any_k_pieces_give_the_stripe() {
        let mut rng = StdRng::seed_from_u64(2);
        for layout in ["2", "2+1", "4+2", "2+5", "31+1"] {
            let layout: Layout = layout.parse().unwrap();
            for len in [1, 63, 64, 129, 10_001] {
                let bytes: Vec<u8> = (0..len).map(|_| rng.random()).collect();
                let data = Stripe {
                    slot: 1,
                    range: 0..len,
                }
                .cut(layout, bytes.clone().into());
                let mut pieces: Vec<_> =
                    with_parity(layout, data).into_iter().enumerate().collect();
                pieces.shuffle(&mut rng);
                assert!(
                    decode(layout, &pieces[..layout.data()])
                        .concat()
                        .starts_with(&bytes),
                    "{layout}, {len}"
                );
            }
        }
    }
}
