//! A complete directory listing, decoded.

use std::time::{Duration, Instant};

use millpond_proto::MetadataTrust;
use millpond_ufs::name::UNFINISHED_RENAME;

use super::weight_of_texts;
use crate::attr::DirEntry;

/// Bytes that an entry takes besides its strings.
// They are its slot here, its attributes and the headers of two strings.
pub(super) const ENTRY_OVERHEAD: usize = 360;

/// A complete directory, as its store listed it. Immutable, and shared by all readers.
#[derive(Debug)]
pub struct Directory {
    entries: Box<[DirEntry]>,
    asked_at: Instant,
    trust: MetadataTrust,
    has_mark_or_flag: bool,
}

impl Directory {
    /// Returns the directory with `entries`, for which the store was asked at `asked_at`.
    pub(super) fn new(entries: Vec<DirEntry>, asked_at: Instant, trust: MetadataTrust) -> Self {
        let is_of_rename = |it: &DirEntry| it.attr.is_flagged() || &*it.name == UNFINISHED_RENAME;
        Self {
            has_mark_or_flag: entries.iter().any(is_of_rename),
            entries: entries.into(),
            asked_at,
            trust,
        }
    }

    /// Returns the entries in the order of the listing.
    pub fn entries(&self) -> &[DirEntry] {
        &self.entries
    }

    /// Reports whether any entry tells of an unfinished rename.
    pub(crate) const fn has_mark_or_flag(&self) -> bool {
        self.has_mark_or_flag
    }

    /// Returns how long the entries are still valid at `now`. The kernel may cache them as long.
    pub fn valid(&self, now: Instant) -> Duration {
        remaining(self.asked_at, self.trust.presence(), now)
    }

    /// Returns the bytes that the directory takes in memory.
    pub(super) fn weight(&self) -> u32 {
        let entries: u64 = self.entries.iter().map(weight_of).sum();
        u32::try_from(entries + ENTRY_OVERHEAD as u64).unwrap_or(u32::MAX)
    }
}

/// Returns how much of `span`, a time that began at `since`, is left at `now`.
pub(crate) fn remaining(since: Instant, span: Duration, now: Instant) -> Duration {
    span.saturating_sub(now.saturating_duration_since(since))
}

/// Returns the bytes that `entry` takes in memory.
fn weight_of(entry: &DirEntry) -> u64 {
    (ENTRY_OVERHEAD + entry.name.len() + weight_of_texts(&entry.attr)) as u64
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use millpond_proto::MetadataMode;
    use proptest::prelude::*;

    use super::*;
    use crate::attr::Attr;

    fn directory(names: &[String], trust: MetadataTrust, at: Instant) -> Directory {
        let entry = |name: &String| DirEntry {
            name: name.as_str().into(),
            attr: Arc::new(Attr::virtual_directory()),
        };
        Directory::new(names.iter().map(entry).collect(), at, trust)
    }

    const TRUST: MetadataTrust = MetadataTrust {
        mode: MetadataMode::Ttl,
        ttl: Duration::from_secs(4),
    };

    proptest! {
        #[test]
        fn entries_keep_the_order_of_the_listing(
            names in proptest::collection::hash_set("[ab/.é]{1,4}", 0..40),
        ) {
            let listed: Vec<String> = names.iter().cloned().collect();
            let directory = directory(&listed, TRUST, Instant::now());
            prop_assert_eq!(directory.entries().len(), listed.len());
            for (entry, name) in directory.entries().iter().zip(&listed) {
                prop_assert_eq!(&*entry.name, name.as_str());
            }
        }
    }

    #[test]
    fn validity_begins_with_the_request_to_the_store() {
        let at = Instant::now();
        let directory = directory(&[], TRUST, at);
        let later = |s| at + Duration::from_secs(s);
        assert_eq!(directory.valid(later(3)), Duration::from_secs(1));
        assert_eq!(directory.valid(later(4)), Duration::ZERO);
    }
}
