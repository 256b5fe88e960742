//! Decides when listing a directory costs less than further look-ups in it. Whoever asks the store
//! follows this rule: the owner of the directory, or else a client without nodes.

use std::time::{Duration, Instant};

use millpond_proto::change::parent;
use millpond_ufs::Metadata;

use crate::cache::NameCache;
use crate::listing::Search;

/// Shortest lifetime of answers for which a page is worth more than the look-up that wants it.
pub const LONG_LIFETIME: Duration = Duration::from_secs(10);

/// Price of a LIST request, in HEAD requests.
const LIST_PRICE: u32 = 12;

/// Most pages that one look-up earns. A few look-ups must not list a huge directory.
const MAX_PAGES_PER_LOOK_UP: u32 = 16;

/// Look-ups that earn no page if answers expire soon. A listing then only turns later look-ups from
/// LIST into HEAD requests.
const FREE_LOOK_UPS: u32 = 7;

/// The request that a look-up of an existing name has cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Miss {
    /// A HEAD, for a file that was known.
    Head,
    /// A LIST, for any other name.
    List,
}

/// The look-ups in one directory that the store had to answer.
#[derive(Debug, Default, Clone, Copy)]
pub struct Demand {
    /// Number of LIST requests since the directory was last listed completely.
    lists: u32,
    /// Price of all requests since `since`, in HEAD requests.
    spent: u32,
    since: Option<Instant>,
}

impl Demand {
    /// Counts a request at `now`. Answers in this directory are valid for `lifetime`.
    pub fn count(&mut self, miss: Miss, lifetime: Duration, now: Instant) {
        if self.since.is_none_or(|since| now - since > lifetime) {
            (self.since, self.spent) = (Some(now), 0);
        }
        self.lists = self.lists.saturating_add((miss == Miss::List).into());
        self.spent = self.spent.saturating_add(match miss {
            Miss::Head => 1,
            Miss::List => LIST_PRICE,
        });
    }

    /// Returns how many pages are worth listing at `now`. `known_pages` is the length of the
    /// directory's last complete listing. Such a directory is listed whole or not at all.
    pub(crate) fn earned_pages(
        &self,
        known_pages: Option<u32>,
        lifetime: Duration,
        now: Instant,
    ) -> u32 {
        if let Some(pages) = known_pages {
            let is_recent = self.since.is_some_and(|since| now - since <= lifetime);
            let has_paid = is_recent && self.spent >= LIST_PRICE.saturating_mul(pages + 1);
            return if has_paid { u32::MAX } else { 0 };
        }
        let lists = match lifetime < LONG_LIFETIME {
            true => self.lists.saturating_sub(FREE_LOOK_UPS),
            false => self.lists,
        };
        lists.saturating_mul(lists.min(MAX_PAGES_PER_LOOK_UP))
    }
}

/// The listing that the look-ups in a directory have paid for.
#[derive(Debug, Clone, Copy)]
pub struct EarnedListing {
    /// Most pages to list.
    pub pages: u32,
    /// The same, or the length of the directory if that is known.
    pub expected_pages: u32,
    /// False if only a running listing may go on. One that was given up is only repeated for twice
    /// its length.
    pub may_begin: bool,
}

impl<T> NameCache<T> {
    /// Returns the request that a look-up of `path` costs, whose expired attributes are `known`.
    /// `None` for a new or changed name, whose look-up no listing would save.
    pub fn miss_of(&mut self, path: &str, known: Option<&Metadata>, now: Instant) -> Option<Miss> {
        match self.search(path, &[], now) {
            Search::Changed => None,
            _ if known.is_some_and(|known| known.version.is_some()) => Some(Miss::Head),
            _ => Some(Miss::List),
        }
    }

    /// Counts `miss` for the directory of `path`, whose answer is cached for `lifetime`.
    pub fn count_miss(&mut self, path: &str, miss: Miss, lifetime: Duration, now: Instant) {
        if let Some(demand) = parent(path).and_then(|dir| self.demand(dir)) {
            demand.count(miss, lifetime, now);
        }
    }

    /// Returns the listing that the look-ups in `dir` have earned at `now`, if any.
    pub fn earned_listing(
        &mut self,
        dir: &str,
        lifetime: Duration,
        now: Instant,
    ) -> Option<EarnedListing> {
        let complete = self.listings(dir).find(|it| it.is_complete);
        let known_pages = complete.map(|it| it.pages);
        let pages = self.demand(dir)?.earned_pages(known_pages, lifetime, now);
        (pages > 0).then(|| EarnedListing {
            pages,
            expected_pages: known_pages.unwrap_or(pages),
            may_begin: self.listings(dir).all(|it| pages / 2 >= it.pages),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_unknown_directory_is_listed_as_far_as_its_look_ups_have_earned() {
        let earned = |look_ups: u32, lifetime| {
            let (mut demand, now) = (Demand::default(), Instant::now());
            (0..look_ups).for_each(|_| demand.count(Miss::List, lifetime, now));
            demand.earned_pages(None, lifetime, now)
        };
        let for_long = [0, 1, 6, 100].map(|look_ups| earned(look_ups, LONG_LIFETIME));
        assert_eq!(for_long, [0, 1, 36, 1600]);
        assert_eq!([earned(7, SECOND), earned(8, SECOND)], [0, 1]);
    }

    #[test]
    fn a_known_directory_is_listed_again_if_look_ups_cost_more_within_one_lifetime() {
        let is_listed = |pause: Duration| {
            let (mut demand, mut now) = (Demand::default(), Instant::now());
            (0..1000).any(|_| {
                now += pause;
                demand.count(Miss::Head, SECOND, now);
                demand.earned_pages(Some(10), SECOND, now) > 0
            })
        };
        assert!(is_listed(SECOND / 140));
        assert!(!is_listed(SECOND / 120));
    }
}
