//! Decides when listing a directory costs less than further look-ups in it.

use std::time::{Duration, Instant};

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
#[non_exhaustive]
pub enum Miss {
    /// A HEAD, for a file that was known.
    Head,
    /// A LIST, for any other name.
    List,
}

/// The look-ups in one directory that the store had to answer.
#[derive(Debug, Default, Clone, Copy)]
#[non_exhaustive]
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
    pub fn earned_pages(&self, known_pages: Option<u32>, lifetime: Duration, now: Instant) -> u32 {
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
