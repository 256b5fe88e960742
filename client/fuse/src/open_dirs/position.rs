//! The positions of open directories in the shared records.
//!
//! The kernel names a position by the number of an entry. The next process lists the directory
//! anew, and its numbers differ if entries were made or removed meanwhile. So the names around the
//! position are saved: those of the last reply, of which the kernel may have used any part, and a
//! few that follow.

use std::collections::HashSet;

/// The numbered names around the position of an open directory, in the order of the listing.
#[derive(Debug, Clone)]
pub(crate) struct DirPosition(Vec<(usize, Box<str>)>);

impl DirPosition {
    pub(crate) const fn new(names: Vec<(usize, Box<str>)>) -> Self {
        Self(names)
    }

    /// Reports whether the names tell where entry `number` is.
    pub(crate) fn covers(&self, number: usize) -> bool {
        let ends = self.0.first().zip(self.0.last());
        number > 0 && ends.is_some_and(|(first, last)| (first.0..=last.0 + 1).contains(&number))
    }

    /// Begins to search a new listing for the first entry that was not among those before `number`.
    pub(crate) fn search(&self, number: usize) -> NextEntrySearch<'_> {
        let (returned, unread) = self
            .0
            .split_at(self.0.partition_point(|(at, _)| *at < number));
        let is_sorted = self.0.len() > 1 && self.0.is_sorted_by_key(|(_, name)| name);
        let last_returned = returned.last().or_else(|| unread.first());
        NextEntrySearch {
            returned: returned.iter().map(|(_, name)| &**name).collect(),
            unread: unread.iter().map(|(_, name)| &**name).collect(),
            sorts_after: last_returned.filter(|_| is_sorted).map(|(_, name)| &**name),
            next: None,
        }
    }
}

/// A search for the entry with which a listing continues.
#[derive(Debug)]
pub(crate) struct NextEntrySearch<'a> {
    returned: HashSet<&'a str>,
    unread: HashSet<&'a str>,
    /// If the listing is sorted, a name up to which all were returned. It tells the position if the
    /// program has removed all saved names.
    sorts_after: Option<&'a str>,
    /// The best candidate so far.
    next: Option<Box<str>>,
}

impl NextEntrySearch<'_> {
    /// Looks at the next `name` of the new listing. Returns true if the search is over.
    pub(crate) fn visit(&mut self, name: &str) -> bool {
        if self.unread.contains(name) {
            self.next = Some(name.into());
            return true;
        }
        if self.returned.contains(name) {
            // This is better evidence than the order, which may have looked sorted by chance.
            (self.next, self.sorts_after) = (None, None);
        } else if self.next.is_none() && self.sorts_after.is_none_or(|last| last < name) {
            self.next = Some(name.into());
        }
        false
    }

    /// Returns the name with which the listing continues; `None` if it has ended.
    pub(crate) fn finish(self) -> Option<Box<str>> {
        self.next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the entry of `listing` that follows if `saved` were entries 10, 11, … and the kernel
    /// asks for `number`. Each letter is a name.
    fn next(saved: &str, number: usize, listing: &str) -> Option<String> {
        let names = saved.chars().map(|name| name.to_string().into());
        let position = DirPosition((10..).zip(names).collect());
        assert!(position.covers(number));
        let mut search = position.search(number);
        let _ = listing.chars().any(|name| search.visit(&name.to_string()));
        search.finish().map(Into::into)
    }

    #[test]
    fn a_listing_continues_behind_what_was_returned() {
        for (saved, number, listing, expected) in [
            ("def", 11, "abcdefg", Some("e")),
            ("def", 13, "abcdefg", Some("g")),
            ("def", 13, "abcdef", None),
            // The program removes what it has read.
            ("def", 12, "fgh", Some("f")),
            ("def", 13, "agh", Some("g")),
            ("xfk", 13, "bz", Some("b")),
            // Others have removed the next entry.
            ("def", 11, "abcdfg", Some("f")),
            ("xfk", 13, "axfkb", Some("b")),
        ] {
            let found = next(saved, number, listing);
            assert_eq!(found.as_deref(), expected, "{saved} {number} {listing}");
        }
    }
}
