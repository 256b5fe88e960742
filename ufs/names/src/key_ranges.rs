//! Plans the requests that list a tree's keys, and decides what their answers prove.
//!
//! A store that can begin at any key is listed in ranges, side by side. Nobody knows in advance where
//! the keys lie, so after a full page a text just above its keys is guessed. The answer proves nothing
//! before its first key: the range below goes on up to that key. A wrong guess costs one request.
//!
//! Any other store is paged from the start, by its own tokens.

use std::collections::{BTreeMap, BTreeSet};

use millpond_ufs::{SortedKeys, UfsEntry};

use crate::page::NamesPage;

/// Most ranges that are listed at a time.
const PARALLEL_RANGES: usize = 16;

/// Number of pages that earn one more split, beyond the first [`PARALLEL_RANGES`].
const PAGES_PER_SPLIT: usize = 8;

/// The keys above one text, up to and including another.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct KeyRange {
    /// The keys are greater than this.
    pub after: String,
    /// The greatest key; `None` if the range goes on to the end of the tree.
    pub last: Option<String>,
}

impl KeyRange {
    /// Returns the range with these bounds.
    pub const fn new(after: String, last: Option<String>) -> Self {
        Self { after, last }
    }

    /// Returns the range of the keys below the directory with the key `dir`, and of its marker.
    pub fn of_directory(dir: &str) -> Self {
        match dir {
            "" => Self::default(),
            // The dot precedes the slash.
            _ => Self::new(
                format!("{dir}.{}", char::MAX),
                Some(format!("{dir}/{}", char::MAX)),
            ),
        }
    }

    /// Reports whether `key` lies in the range.
    pub fn contains(&self, key: &str) -> bool {
        *key > *self.after && self.last.as_deref().is_none_or(|last| key <= last)
    }

    /// Reports whether the range goes on after `key`.
    pub(crate) fn ends_after(&self, key: &str) -> bool {
        self.last.as_deref().is_none_or(|last| key < last)
    }
}

/// The request for the next page of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRequest {
    /// The part of the range that is not listed yet.
    pub range: KeyRange,
    /// The store's token from the page before.
    pub token: Option<String>,
    /// True if the range begins at a guessed text, and still belongs to the one below.
    is_guess: bool,
}

impl KeyRequest {
    const fn first(range: KeyRange) -> Self {
        Self {
            range,
            token: None,
            is_guess: false,
        }
    }
}

/// A store has sent keys out of order, so its pages do not show which keys are absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeysOutOfOrder;

/// The ranges of one listing that wait or are being requested.
#[derive(Debug)]
pub struct RangePlan {
    /// The ranges that no answer has shown yet, by the text after which they begin.
    unlisted: BTreeMap<String, KeyRange>,
    /// The next one is last.
    waiting: Vec<KeyRequest>,
    /// True if one series of requests passes through all ranges.
    is_paged: bool,
    guesses: BTreeSet<String>,
    running: usize,
    pages: usize,
    /// Number of pages that were only requested to get behind them.
    skipped_pages: usize,
}

impl RangePlan {
    /// Returns the plan to list `ranges`, which are sorted, of a store that can begin at any key.
    pub fn new(ranges: Vec<KeyRange>) -> Self {
        let by_start = ranges.iter().map(|it| (it.after.clone(), it.clone()));
        Self {
            unlisted: by_start.collect(),
            waiting: ranges.into_iter().rev().map(KeyRequest::first).collect(),
            is_paged: false,
            guesses: BTreeSet::new(),
            running: 0,
            pages: 0,
            skipped_pages: 0,
        }
    }

    /// Returns the plan to list `ranges`, which are sorted, page by page from the start of the tree.
    pub fn paged(ranges: Vec<KeyRange>) -> Self {
        let start = ranges
            .first()
            .map(|_| KeyRequest::first(KeyRange::default()));
        Self {
            waiting: Vec::from_iter(start),
            is_paged: true,
            ..Self::new(ranges)
        }
    }

    /// Reports whether the plan has listed as many pages as it has skipped. A listing that pauses
    /// only then costs at most three times its pages, however often it has to begin again.
    pub const fn may_pause(&self) -> bool {
        self.pages >= 2 * self.skipped_pages
    }

    /// Returns a request that may be sent now.
    pub fn next_request(&mut self) -> Option<KeyRequest> {
        let request = self.waiting.pop_if(|_| self.running < PARALLEL_RANGES)?;
        self.running += 1;
        Some(request)
    }

    /// Takes the store's `answer` to `request`. Returns the range of which it shows all keys, with
    /// these keys; `None` if it shows nothing new.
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
        let keys = answer.entries.iter().map(|entry| &entry.name);
        if !std::iter::once(&request.range.after)
            .chain(keys)
            .is_sorted_by(|a, b| a < b)
        {
            return Err(KeysOutOfOrder);
        }
        let Some(shown) = self.shown_range(&request, &answer) else {
            return Ok(None);
        };
        let Some((_, wanted)) = self.unlisted.range(shown.after.clone()..).next() else {
            return Ok(None);
        };
        let wanted = wanted.clone();
        if !shown.ends_after(&wanted.after) {
            self.skipped_pages += usize::from(self.is_paged);
            self.queue_next(wanted, request, shown, answer.next);
            return Ok(None);
        }
        let (listed, entries) = first_part(&wanted, &shown, answer.entries);
        self.unlisted.remove(&wanted.after);
        let end = listed.last.clone().filter(|end| wanted.ends_after(end));
        if let Some(after) = end {
            let rest = KeyRange { after, ..wanted };
            self.unlisted.insert(rest.after.clone(), rest.clone());
            if let Some(first) = entries.first().filter(|_| !self.is_paged) {
                self.guess_within(rest.clone(), &first.name);
            }
            self.queue_next(rest, request, shown, answer.next);
        } else if let Some(next) = self.unlisted.values().next().filter(|_| self.is_paged) {
            self.queue_next(next.clone(), request, shown, answer.next);
        }
        Ok(Some((listed, entries)))
    }

    /// Returns the range of which `answer` has all keys. For a guess, splits the range below at
    /// the answer's first key, or returns `None` if that range has to list these keys itself.
    fn shown_range(&mut self, request: &KeyRequest, answer: &SortedKeys) -> Option<KeyRange> {
        let mut after = &request.range.after;
        if request.is_guess {
            // A store that begins wrongly may also end too early.
            answer.next.as_ref()?;
            after = &answer.entries.first()?.name;
            self.split_at(after)?;
        }
        let greatest = answer.entries.last().map_or(after, |entry| &entry.name);
        Some(KeyRange {
            after: after.clone(),
            last: answer.next.as_ref().map(|_| greatest.clone()),
        })
    }

    /// Makes the keys after `key` a range of their own. Returns `None` if none goes on there.
    fn split_at(&mut self, key: &str) -> Option<()> {
        let below = self.unlisted.range_mut(..key.to_owned()).next_back();
        let (_, lower) = below.filter(|(_, lower)| lower.ends_after(key))?;
        let upper = KeyRange {
            after: key.to_owned(),
            last: lower.last.replace(key.to_owned()),
        };
        self.unlisted.insert(key.to_owned(), upper);
        Some(())
    }

    /// Queues the request that leads to `wanted`, after the one that has `shown` a range.
    fn queue_next(
        &mut self,
        wanted: KeyRange,
        answered: KeyRequest,
        shown: KeyRange,
        token: Option<String>,
    ) {
        self.waiting.push(match shown.last {
            Some(after) if after <= wanted.after => KeyRequest {
                range: KeyRange { after, ..wanted },
                token,
                is_guess: false,
            },
            // The answer had more than was taken from it, so its token would skip keys.
            _ if self.is_paged => answered,
            _ => KeyRequest::first(wanted),
        });
    }

    /// Queues a guess within `rest` if that is worth a request. `first` is the first key of the
    /// page before `rest`.
    fn guess_within(&mut self, mut rest: KeyRange, first: &str) {
        let has_room = self.running + self.waiting.len() + 1 < PARALLEL_RANGES;
        let is_earned = self.guesses.len() < PARALLEL_RANGES + self.pages / PAGES_PER_SPLIT;
        let earlier = self.guesses.range(rest.after.clone()..).next();
        if let Some(earlier) = earlier.filter(|earlier| rest.ends_after(earlier)) {
            rest.last = Some(earlier.clone());
        }
        if has_room
            && is_earned
            && let Some(after) = split_point(first, &rest)
        {
            self.guesses.insert(after.clone());
            self.waiting.push(KeyRequest {
                range: KeyRange { after, ..rest },
                token: None,
                is_guess: true,
            });
        }
    }
}

/// Returns the beginning of `wanted` that lies in `shown` and fits into one page, with its `entries`.
fn first_part(
    wanted: &KeyRange,
    shown: &KeyRange,
    mut entries: Vec<UfsEntry>,
) -> (KeyRange, Vec<UfsEntry>) {
    let mut part = wanted.clone();
    entries.retain(|entry| wanted.contains(&entry.name));
    // Some stores ignore the limit of a page.
    if entries.len() > NamesPage::MAX_ENTRIES {
        entries.truncate(NamesPage::MAX_ENTRIES);
        part.last = entries.last().map(|entry| entry.name.clone());
    } else if shown
        .last
        .as_ref()
        .is_some_and(|end| wanted.ends_after(end))
    {
        part.last.clone_from(&shown.last);
    }
    (part, entries)
}

/// Returns a text within `rest`: the beginning that the last page's keys share, cut short and
/// raised by one. Digits are preferred, because the keys of datasets mostly differ in them.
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
pub(crate) mod tests;
