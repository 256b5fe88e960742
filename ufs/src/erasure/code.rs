//! Reed-Solomon coding of stripes, and the quorums that follow from it. The module is pure.

use bytes::Bytes;
use reed_solomon_simd::engine::{DefaultEngine, Engine as _, GfElement, tables, utils};
use reed_solomon_simd::{ReedSolomonDecoder, ReedSolomonEncoder};
use serde::{Deserialize, Serialize};

/// Most disks of a store.
pub(super) const MAX_DISKS: usize = 32;

/// Lengths of coded pages are multiples of this.
// Only for those does the library keep its output the same across releases.
pub const ALIGNMENT: usize = 64;

/// The library fails only for wrong numbers or lengths of pages.
const CHECKED: &str = "the geometry is valid, and the pages of a stripe are aligned and alike";

/// The numbers of data and parity shards. Places below `data` hold data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Geometry {
    /// Number of shards that hold data.
    pub data: usize,
    /// Number of shards that may be lost.
    pub parity: usize,
}

impl Geometry {
    /// Returns the geometry of `disks` of which `parity` may fail, or the limit that they break.
    pub(super) fn new(disks: usize, parity: usize) -> Result<Self, String> {
        if !(2..=MAX_DISKS).contains(&disks) {
            return Err(format!("a store has 2 to {MAX_DISKS} disks, not {disks}"));
        }
        if !(1..=disks / 2).contains(&parity) {
            return Err(format!(
                "the parity must be at least 1 and at most half of the {disks} disks, not {parity}"
            ));
        }
        let data = disks - parity;
        Ok(Self { data, parity })
    }

    pub(super) fn disks(self) -> usize {
        self.data + self.parity
    }

    /// Returns the number of disks that a change needs: enough to decode it, and a majority.
    pub(super) fn write_quorum(self) -> usize {
        self.data.max(self.disks() / 2 + 1)
    }

    /// Returns the number of disks among which one has seen each acknowledged change.
    pub(super) fn witnesses(self) -> usize {
        self.disks() - self.write_quorum() + 1
    }

    /// Appends the parity pages to each of `stripes`, which have their data pages.
    pub fn add_parity(self, stripes: &mut [Vec<Bytes>]) {
        let mut encoder =
            ReedSolomonEncoder::new(self.data, self.parity, ALIGNMENT).expect(CHECKED);
        for stripe in stripes {
            encoder
                .reset(self.data, self.parity, stripe[0].len())
                .expect(CHECKED);
            for page in &*stripe {
                encoder.add_original_shard(page).expect(CHECKED);
            }
            let parity = encoder.encode().expect(CHECKED);
            stripe.extend(parity.recovery_iter().map(Bytes::copy_from_slice));
        }
    }
}

/// The factors with which the pages of some places add up to the missing data pages.
// The library's decoder solves for the missing places at every call, which takes far longer than
// the arithmetic on a page. The code is linear, so decoding a unit matrix once gives the factors.
#[derive(Debug)]
pub struct Recovery {
    /// The factor of each source, by data place. Empty for the sources themselves.
    factors: Vec<Vec<GfElement>>,
}

impl Recovery {
    /// Solves for `sources`, which are as many different places as there are data shards.
    pub fn new(geometry: Geometry, sources: &[usize]) -> Self {
        // A block has the low bytes of 32 field elements, and then their high bytes.
        const HIGH: usize = ALIGNMENT / 2;
        let Geometry { data, parity } = geometry;
        let one = tables::get_exp_log().exp[0];
        let mut decoder = ReedSolomonDecoder::new(data, parity, ALIGNMENT).expect(CHECKED);
        for (lane, &place) in sources.iter().enumerate() {
            let mut block = [0; ALIGNMENT];
            [block[lane], block[HIGH + lane]] = one.to_le_bytes();
            let added = match place.checked_sub(data) {
                None => decoder.add_original_shard(place, block),
                Some(index) => decoder.add_recovery_shard(index, block),
            };
            added.expect(CHECKED);
        }
        let mut factors = vec![Vec::new(); data];
        for (place, block) in decoder.decode().expect(CHECKED).restored_original_iter() {
            let factor = |lane| GfElement::from_le_bytes([block[lane], block[HIGH + lane]]);
            factors[place] = (0..data).map(factor).collect();
        }
        Self { factors }
    }

    /// Computes the missing data page of `place` from the `pages` of the sources, in their order.
    pub fn restore(&self, place: usize, pages: &[&Bytes]) -> Bytes {
        /// Blocks at a time, so that the terms stay in the first-level cache.
        const STEP: usize = 128;
        let (engine, log) = (DefaultEngine::new(), &tables::get_exp_log().log);
        let mut restored = vec![0; pages[0].len()];
        let mut term = [[0; ALIGNMENT]; STEP];
        for (index, sum) in restored.as_chunks_mut().0.chunks_mut(STEP).enumerate() {
            let term = &mut term[..sum.len()];
            // No factor is zero, since no page follows from fewer than all sources.
            for (page, &factor) in pages.iter().zip(&self.factors[place]) {
                term.copy_from_slice(&page.as_chunks().0[index * STEP..][..sum.len()]);
                engine.mul(term, log[usize::from(factor)]);
                utils::xor(sum, term);
            }
        }
        restored.into()
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    fn all_geometries() -> impl Iterator<Item = Geometry> {
        let pairs = (0..40).flat_map(|disks| (0..40).map(move |parity| (disks, parity)));
        pairs.filter_map(|(disks, parity)| Geometry::new(disks, parity).ok())
    }

    #[test]
    fn every_geometry_restores_its_data_from_any_places() {
        let mut random = StdRng::seed_from_u64(1);
        for geometry in all_geometries() {
            let page = |_| Bytes::copy_from_slice(&random.random::<[u8; 192]>());
            let mut stripes = [(0..geometry.data).map(page).collect()];
            geometry.add_parity(&mut stripes);
            let sources = (0..geometry.disks()).sample(&mut random, geometry.data);
            let pages: Vec<_> = sources.iter().map(|&place| &stripes[0][place]).collect();
            let recovery = Recovery::new(geometry, &sources);
            for place in (0..geometry.data).filter(|place| !sources.contains(place)) {
                assert_eq!(
                    recovery.restore(place, &pages),
                    stripes[0][place],
                    "{geometry:?}"
                );
            }
        }
    }

    #[test]
    fn the_disks_that_miss_a_change_cannot_decode_the_old_version() {
        for geometry in all_geometries() {
            assert!(geometry.disks() - geometry.write_quorum() < geometry.data);
            assert!(geometry.write_quorum() > geometry.parity);
        }
    }
}
