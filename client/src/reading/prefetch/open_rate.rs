//! Decides when the files of a directory are opened so often that a new listing costs less than
//! their look-ups. Pure: time is an argument.

use std::time::{Duration, Instant};

/// Fewest look-ups that a listing has to save. Stores charge about as much for it.
const MIN_OPENS: u32 = 12;

/// Listed names that take as much CPU time as one look-up.
const NAMES_PER_LOOKUP: u32 = 50;

/// Most files of a directory that is listed again. A longer listing is stale before it is complete.
const MAX_FILES: u32 = 5000;

/// The opens in one directory, in rounds of as many as pay for a listing.
#[derive(Debug, Default)]
pub(super) struct OpenRate {
    began: Option<Instant>,
    opens: u32,
    /// The numbers of the files that were opened, modulo 64. A file that is opened again costs no look-up.
    seen: u64,
}

impl OpenRate {
    /// Counts the open of file number `index` of `files`. If that ends a round, returns its duration.
    pub(super) fn count(&mut self, index: u32, files: u32, now: Instant) -> Option<Duration> {
        let (began, bit) = (*self.began.get_or_insert(now), 1 << (index % 64));
        let is_new = self.seen & bit == 0 || self.seen.count_ones() >= 32;
        self.seen |= bit;
        self.opens += u32::from(is_new);
        if files > MAX_FILES || self.opens < MIN_OPENS.max(files / NAMES_PER_LOOKUP) {
            return None;
        }
        *self = Self::default();
        Some(now - began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of rounds in 1,000 opens of `used` of `files` files.
    fn rounds(used: u32, files: u32) -> usize {
        let (mut rate, now) = (OpenRate::default(), Instant::now());
        let ends = (0..1000).filter_map(|open| rate.count(open % used, files, now));
        ends.count()
    }

    #[test]
    fn a_listing_is_earned_by_opens_of_many_files_and_by_more_the_longer_it_is() {
        assert_eq!([rounds(256, 256), rounds(5000, 5000)], [1000 / 12, 10]);
        assert_eq!([rounds(5, 200), rounds(6000, 6000)], [0, 0]);
    }
}
