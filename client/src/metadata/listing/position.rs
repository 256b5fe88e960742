//! The names that a listing has returned, so that another listing can go on where it broke off. Pure.
//!
//! A position must hold although these names are removed, and in stores that list in any order. So
//! it has their hashes. While a listing comes sorted, one name stands for all that lie far behind.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

/// Most places by which a name may be late in a listing that counts as sorted. Object stores keep
/// the order of [`is_after`] between their pages, but not within one.
const MAX_DISORDER: usize = 1 << 13;

/// Number of hashes that a sorted listing drops at a time. It keeps twice as many at most.
const SPAN: usize = 4 * MAX_DISORDER;

/// Most hashes of an unsorted listing: 32 MiB.
const MAX_HASHES: usize = 1 << 22;

/// The position cannot tell which names were returned.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PositionLost;

/// The position that a listing has reached.
#[derive(Debug, Default, Clone)]
pub(super) struct ListingPosition {
    /// All names up to this one were returned.
    floor: Option<String>,
    /// The hashes of the other returned names, in the order of the listing.
    hashes: Vec<u64>,
    /// The greatest of the first [`SPAN`] of these names. It becomes the floor if it stays behind.
    next_floor: Option<String>,
    /// The greatest name so far.
    greatest: String,
    is_unsorted: bool,
    is_lost: bool,
}

impl ListingPosition {
    /// Reports whether no name was returned yet.
    pub(super) const fn is_at_start(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Moves the position past `name`.
    pub(super) fn add(&mut self, name: &str) {
        self.is_lost |= self.hashes.len() == MAX_HASHES || is_up_to(name, self.floor.as_deref());
        if self.is_lost {
            return;
        }
        self.hashes.push(hash_of(name));
        self.is_unsorted |=
            self.hashes.len() > SPAN + MAX_DISORDER && is_up_to(name, self.next_floor.as_deref());
        if self.is_unsorted {
            return;
        }
        if self.greatest.is_empty() || is_after(name, &self.greatest) {
            name.clone_into(&mut self.greatest);
        }
        if self.hashes.len().is_multiple_of(SPAN) {
            self.floor = self.next_floor.replace(self.greatest.clone());
            self.hashes.drain(..self.hashes.len() - SPAN);
        }
    }

    /// Returns the filter for a new listing that continues from here.
    pub(super) fn filter(&self) -> Result<ReturnedNames, PositionLost> {
        if self.is_lost {
            return Err(PositionLost);
        }
        let mut hashes = self.hashes.clone();
        hashes.sort_unstable();
        Ok(ReturnedNames {
            floor: self.floor.clone(),
            hashes,
            above_floor: 0,
        })
    }
}

/// Tells which names of a new listing an earlier one has returned.
#[derive(Debug)]
pub(super) struct ReturnedNames {
    floor: Option<String>,
    /// Sorted.
    hashes: Vec<u64>,
    /// Number of names above the floor that the new listing has brought.
    above_floor: usize,
}

impl ReturnedNames {
    /// Reports whether `name`, the next of the new listing, has yet to be returned. Fails if it shows
    /// that the store only seemed to sort.
    pub(super) fn is_new(&mut self, name: &str) -> Result<bool, PositionLost> {
        if !is_up_to(name, self.floor.as_deref()) {
            self.above_floor += 1;
            return Ok(self.hashes.is_empty() || self.hashes.binary_search(&hash_of(name)).is_err());
        }
        match self.above_floor > MAX_DISORDER {
            true => Err(PositionLost),
            false => Ok(false),
        }
    }
}

/// Compares names as if each ended in a slash. An object store's listing holds a file back until a
/// directory of its name would have come.
fn is_after(name: &str, other: &str) -> bool {
    name.bytes().chain(*b"/").gt(other.bytes().chain(*b"/"))
}

fn is_up_to(name: &str, floor: Option<&str>) -> bool {
    floor.is_some_and(|floor| !is_after(name, floor))
}

fn hash_of(name: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(names: &[String]) -> ListingPosition {
        let mut position = ListingPosition::default();
        names.iter().for_each(|name| position.add(name));
        position
    }

    fn sorted_names() -> Vec<String> {
        (0..4 * SPAN).map(|n| format!("{n:06}")).collect()
    }

    #[test]
    fn a_listing_in_any_order_continues_whatever_was_removed() {
        let mut by_pages = sorted_names();
        by_pages.chunks_mut(1000).for_each(<[_]>::reverse);
        let mut unsorted = sorted_names();
        unsorted.sort_by_cached_key(|name| hash_of(name));
        for (names, is_sorted) in [(by_pages, true), (unsorted, false)] {
            for stop in [1500, 3 * SPAN] {
                let position = after(&names[..stop]);
                assert!(!is_sorted || position.hashes.len() < 2 * SPAN);
                let mut filter = position.filter().unwrap();
                let left = names[..stop / 2].iter().chain(&names[stop..]);
                assert!(
                    left.filter(|it| filter.is_new(it).unwrap())
                        .eq(&names[stop..])
                );
            }
        }
    }

    #[test]
    fn a_store_that_only_seemed_to_sort_gives_an_error_and_no_gap() {
        let names = sorted_names();
        let mut position = after(&names);
        let mut filter = position.filter().unwrap();
        assert!(names.iter().all(|name| filter.is_new(name) == Ok(false)));
        assert_eq!(filter.is_new("000000-late"), Err(PositionLost));
        position.add("000000-late");
        assert!(position.filter().is_err());
    }
}
