//! Recognises readers that take the parts of a whole file in random order.
//!
//! They have no position to read ahead of. One stage of a pipeline stays in a part of the file, a
//! reader of some columns only moves forward, and a reader of a few tensors stops early.

/// Number of equal zones into which a file is divided.
const ZONES: u32 = u64::BITS;

/// Fewest places that were read apart from all others, and fewest of them that lay far back.
const MIN_PLACES: u32 = 6;
const MIN_PLACES_BACK: u32 = 2;

/// Zones behind the farthest one from which on a place lies far back.
const FAR_BACK: u32 = ZONES / 8;

/// Fewest zones from the first place to the last.
const MIN_SPAN: u32 = ZONES * 5 / 8;

/// The zones of a file in which long runs were read.
#[derive(Debug, Default)]
pub(super) struct Spread {
    /// One bit for each.
    zones: u64,
    places: u32,
    places_back: u32,
}

impl Spread {
    /// Records a long run at `piece` of a file with so many `pieces`.
    pub(super) fn note(&mut self, piece: u64, pieces: u64) {
        let zone = piece * u64::from(ZONES) / pieces;
        let bit = 1_u64 << zone;
        if self.zones & (bit << 1 | bit | bit >> 1) == 0 {
            self.places += 1;
            self.places_back += u32::from(self.zones >> zone >> FAR_BACK != 0);
        }
        self.zones |= bit;
    }

    /// Reports whether the runs lie all over the file, in no order.
    pub(super) const fn is_shuffled(&self) -> bool {
        self.places >= MIN_PLACES
            && self.places_back >= MIN_PLACES_BACK
            && self.zones.leading_zeros() + self.zones.trailing_zeros() <= ZONES - MIN_SPAN
    }
}
