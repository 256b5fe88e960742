//! Divides the listing of a tree's keys into ranges that are requested side by side.
//!
//! Nobody knows in advance where the keys lie. So a range is split after it has given a full page,
//! at a text just above that page's keys. A wrong guess costs one request.

use millpond_ufs::{SortedKeys, UfsEntry};
use serde::{Deserialize, Serialize};

use crate::page::NamesPage;

/// Most ranges that are listed at a time.
const PARALLEL_RANGES: usize = 16;

/// Number of pages that earn one more split, beyond the first [`PARALLEL_RANGES`].
const PAGES_PER_SPLIT: usize = 8;

/// The keys above one text, up to and including another.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyRange {
    /// The keys are greater than this.
    pub after: String,
    /// The greatest key; `None` if the range goes on to the end of the tree.
    pub last: Option<String>,
}

/// The request for the next page of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyRequest {
    /// The part of the range that is not listed yet.
    pub range: KeyRange,
    /// The store's token from the page before.
    pub token: Option<String>,
}

/// A store has sent keys out of order, so its pages do not show which keys are absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeysOutOfOrder;

/// The ranges of one listing that wait or are being requested.
#[derive(Debug)]
pub struct RangePlan {
    /// The next one is last.
    waiting: Vec<KeyRequest>,
    running: usize,
    pages: usize,
    splits: usize,
}

impl RangePlan {
    /// Returns the plan to list `ranges`, which are sorted.
    pub fn new(ranges: Vec<KeyRange>) -> Self {
        let request = |range| KeyRequest { range, token: None };
        Self {
            waiting: ranges.into_iter().rev().map(request).collect(),
            running: 0,
            pages: 0,
            splits: 0,
        }
    }

    /// Returns a request that may be sent now.
    pub fn next_request(&mut self) -> Option<KeyRequest> {
        let request = self.waiting.pop_if(|_| self.running < PARALLEL_RANGES)?;
        self.running += 1;
        Some(request)
    }

    /// Takes the store's `answer` to `request`. Returns the range of which it shows all keys, with
    /// these keys; `None` if it shows nothing.
    ///
    /// # Errors
    /// The keys do not ascend from the start of the range.
    pub fn take_answer(
        &mut self,
        request: KeyRequest,
        answer: SortedKeys,
    ) -> Result<Option<(KeyRange, Vec<UfsEntry>)>, KeysOutOfOrder> {
        self.running -= 1;
        self.pages += 1;
        let KeyRange { after, last } = request.range;
        let mut entries = answer.entries;
        let keys = std::iter::once(&after).chain(entries.iter().map(|entry| &entry.name));
        if !keys.is_sorted_by(|a, b| a < b) {
            return Err(KeysOutOfOrder);
        }
        let is_before_end = |entry: &UfsEntry| last.as_ref().is_none_or(|last| entry.name < *last);
        let ends_range = answer.next.is_none() || !entries.iter().all(is_before_end);
        entries.retain(|entry| last.as_ref().is_none_or(|last| entry.name <= *last));
        // Some stores ignore the limit of a page.
        let is_cut = entries.len() > NamesPage::MAX_ENTRIES;
        entries.truncate(NamesPage::MAX_ENTRIES);
        if ends_range && !is_cut {
            return Ok(Some((KeyRange { after, last }, entries)));
        }
        let token = answer.next.filter(|_| !is_cut);
        let (Some(first), Some(greatest)) = (entries.first(), entries.last()) else {
            let range = KeyRange { after, last };
            self.waiting.push(KeyRequest { range, token });
            return Ok(None);
        };
        let rest = KeyRange {
            after: greatest.name.clone(),
            last,
        };
        let listed = KeyRange {
            after,
            last: Some(rest.after.clone()),
        };
        let range = self.split_off(rest, &first.name);
        self.waiting.push(KeyRequest { range, token });
        Ok(Some((listed, entries)))
    }

    /// Queues the upper part of `rest` by itself if that is worth a request, and returns the lower
    /// one. `first` is the first key of the page before `rest`.
    fn split_off(&mut self, mut rest: KeyRange, first: &str) -> KeyRange {
        let has_room = self.running + self.waiting.len() + 1 < PARALLEL_RANGES;
        let is_earned = self.splits < PARALLEL_RANGES + self.pages / PAGES_PER_SPLIT;
        if has_room
            && is_earned
            && let Some(middle) = split_point(first, &rest)
        {
            self.splits += 1;
            let last = rest.last.replace(middle.clone());
            let range = KeyRange {
                after: middle,
                last,
            };
            self.waiting.push(KeyRequest { range, token: None });
        }
        rest
    }
}

/// Returns a text within `rest`: the beginning that the last page's keys share, cut short and
/// raised by one. Digits are preferred, because the keys of data sets mostly differ in them.
fn split_point(first: &str, rest: &KeyRange) -> Option<String> {
    let shared = first.bytes().zip(rest.after.bytes());
    let shared = shared.take_while(|(a, b)| a == b).map(|(byte, _)| byte);
    let raised = |(at, byte): (usize, u8)| {
        let point = format!("{}{}", &rest.after[..at], char::from(byte + 1));
        let is_within = rest.last.as_ref().is_none_or(|last| point < *last);
        is_within.then_some(point)
    };
    let places = |is_wanted: fn(&u8) -> bool| {
        let places = shared.clone().enumerate();
        places.filter(move |(_, byte)| is_wanted(byte))
    };
    places(u8::is_ascii_hexdigit)
        .chain(places(u8::is_ascii_alphanumeric))
        .find_map(raised)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;
    use std::ops::Bound::{Excluded, Unbounded};

    use millpond_ufs::Metadata;

    use super::*;

    /// Returns the page of a store with `keys` that follows `after`.
    fn page(keys: &BTreeSet<String>, after: &str, page_len: usize) -> SortedKeys {
        let mut rest = keys.range::<str, _>((Excluded(after), Unbounded));
        let entry = |key: &String| UfsEntry {
            name: key.clone(),
            metadata: Metadata::file(key.len() as u64, None, None),
        };
        let entries = rest.by_ref().take(page_len).map(entry).collect();
        SortedKeys::new(entries, rest.next().cloned())
    }

    /// Lists `ranges` of `keys`, and passes each page to `take`. Returns the number of requests,
    /// and of the rounds in which they are sent.
    pub(crate) fn list(
        keys: &BTreeSet<String>,
        ranges: Vec<KeyRange>,
        page_len: usize,
        mut take: impl FnMut(KeyRange, Vec<UfsEntry>),
    ) -> (usize, usize) {
        let mut plan = RangePlan::new(ranges);
        for round in 0.. {
            let requests: Vec<_> = std::iter::from_fn(|| plan.next_request()).collect();
            if requests.is_empty() {
                return (plan.pages, round);
            }
            for request in requests {
                let answer = page(keys, &request.range.after, page_len);
                if let Some((range, entries)) = plan.take_answer(request, answer).unwrap() {
                    take(range, entries);
                }
            }
        }
        unreachable!()
    }

    #[test]
    fn common_layouts_are_listed_side_by_side_for_few_more_requests() {
        let layouts: [fn(u32) -> String; 4] = [
            |n| format!("train/{:06}/file-{}", n / 3, n % 3),
            |n| {
                let hash = format!("{:08x}", n.wrapping_mul(0x9e37_79b1));
                format!("{}/{}/{hash}", &hash[..2], &hash[2..4])
            },
            |n| {
                format!(
                    "year={}/day={:03}/hour={:02}/p",
                    n / 8760,
                    n / 24 % 365,
                    n % 24
                )
            },
            |n| format!("store.zarr/c/{}/{}/{}", n / 1000, n / 10 % 100, n % 10),
        ];
        for layout in layouts {
            let keys: BTreeSet<_> = (0..100_000).map(layout).collect();
            let mut listed = Vec::new();
            let whole = vec![KeyRange::default()];
            let (requests, rounds) = list(&keys, whole, 100, |_, entries| listed.extend(entries));
            listed.sort_by(|a, b| a.name.cmp(&b.name));
            assert!(listed.iter().map(|entry| &entry.name).eq(&keys));
            let summary = format!("{}: {requests} requests in {rounds} rounds", layout(0));
            assert!(requests <= 1200 && rounds <= 250, "{summary}");
        }
    }

    #[test]
    fn a_store_that_does_not_sort_or_ignores_the_start_is_found_out() {
        let keys = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        let mut reversed = page(&keys, "", 2);
        reversed.entries.reverse();
        for (after, answer) in [("", reversed), ("a", page(&keys, "", 2))] {
            let range = KeyRange {
                after: after.to_owned(),
                last: None,
            };
            let mut plan = RangePlan::new(vec![range]);
            let request = plan.next_request().unwrap();
            assert_eq!(plan.take_answer(request, answer), Err(KeysOutOfOrder));
        }
    }

    #[test]
    fn an_empty_page_with_a_token_does_not_end_its_range() {
        let mut plan = RangePlan::new(vec![KeyRange::default()]);
        let request = plan.next_request().unwrap();
        let answer = SortedKeys::new(Vec::new(), Some("more".to_owned()));
        assert_eq!(plan.take_answer(request, answer), Ok(None));
        assert_eq!(plan.next_request().unwrap().token.unwrap(), "more");
    }

    #[test]
    fn pages_that_are_longer_than_asked_for_lose_no_key() {
        let keys: BTreeSet<_> = (0..5000).map(|n| n.to_string()).collect();
        let mut count = 0;
        list(&keys, vec![KeyRange::default()], 9999, |_, entries| {
            assert!(entries.len() <= NamesPage::MAX_ENTRIES);
            count += entries.len();
        });
        assert_eq!(count, keys.len());
    }
}
