//! A complete directory listing.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use millpond_proto::{FileVersion, MetadataTrust};
use parking_lot::Mutex;

use crate::attr::{Attr, DirEntry};

/// Bytes that an entry takes besides its strings.
// They are its slot here, its attributes and the headers of two strings.
const ENTRY_OVERHEAD: usize = 360;

/// Most changed names before the whole listing counts as outdated.
const MOST_CHANGED: usize = 1 << 14;

/// A complete directory, as its store listed it. Immutable, and shared by all readers.
#[derive(Debug)]
pub struct Directory {
    entries: Box<[DirEntry]>,
    /// Indexes into `entries`, in the order of the names.
    by_name: Box<[u32]>,
    asked_at: Instant,
    trust: MetadataTrust,
    weight: u32,
    /// Names that changed since the listing.
    changed_names: Mutex<HashSet<Box<str>>>,
    /// True if any name changed, readable without the lock.
    has_changes: AtomicBool,
    /// True if the directory was listed ahead, and no program has listed it since.
    is_unrequested: AtomicBool,
}

impl Directory {
    /// Returns the directory with `entries`, for which the store was asked at `asked_at`; `None` if it is too large for
    /// 32-bit indexes.
    pub(crate) fn new(
        entries: Vec<DirEntry>,
        asked_at: Instant,
        trust: MetadataTrust,
    ) -> Option<Self> {
        let count = u32::try_from(entries.len()).ok()?;
        let mut by_name: Box<[u32]> = (0..count).collect();
        by_name.sort_unstable_by(|a, b| {
            let name = |place: &u32| &entries[*place as usize].name;
            name(a).cmp(name(b))
        });
        let weight = entries.iter().map(weight_of).sum::<u64>();
        Some(Self {
            entries: entries.into(),
            by_name,
            asked_at,
            trust,
            weight: u32::try_from(weight).ok()?,
            changed_names: Mutex::default(),
            has_changes: AtomicBool::new(false),
            is_unrequested: AtomicBool::new(false),
        })
    }

    /// Marks `name` as changed, so that the listing no longer answers for it. Returns `false` if too many names
    /// changed.
    pub(super) fn mark_changed(&self, name: &str) -> bool {
        // A burst of new files would otherwise drop the listing with each file, and ask the store for every name.
        self.has_changes.store(true, Ordering::Release);
        let mut changed_names = self.changed_names.lock();
        changed_names.insert(name.into());
        changed_names.len() <= MOST_CHANGED
    }

    /// Reports whether `name` changed since the listing.
    pub(super) fn is_changed(&self, name: &str) -> bool {
        self.has_changes() && self.changed_names.lock().contains(name)
    }

    /// Reports whether any name changed since the listing.
    pub(super) fn has_changes(&self) -> bool {
        self.has_changes.load(Ordering::Acquire)
    }

    /// Sets whether no program has asked for this listing. Such a listing does not show that a name is absent.
    // Otherwise a program that reads files as another tool adds them would miss the next one, although it never looked
    // for it before.
    pub(crate) fn set_unrequested(&self, is_unrequested: bool) {
        self.is_unrequested.store(is_unrequested, Ordering::Relaxed);
    }

    /// Returns the entries in the order of the listing.
    pub fn entries(&self) -> &[DirEntry] {
        &self.entries
    }

    /// Returns the entry called `name`.
    pub fn get(&self, name: &str) -> Option<&DirEntry> {
        let name_at = |place: &u32| &*self.entries[*place as usize].name;
        let found = self
            .by_name
            .binary_search_by(|place| name_at(place).cmp(name));
        Some(&self.entries[self.by_name[found.ok()?] as usize])
    }

    /// Returns how long the entries are still valid at `now`. The kernel may cache them as long.
    pub fn valid(&self, now: Instant) -> Duration {
        remaining(self.asked_at, self.trust.presence(), now)
    }

    /// Returns how long it is still valid at `now` that names which are not listed do not exist.
    pub fn absence_valid(&self, now: Instant) -> Duration {
        if self.is_unrequested.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        remaining(self.asked_at, self.trust.absence_from_listing(), now)
    }

    /// Returns when the store was asked for the first page.
    pub(crate) const fn asked_at(&self) -> Instant {
        self.asked_at
    }

    /// Returns the settings that limit how long the listing is believed.
    pub(crate) const fn trust(&self) -> MetadataTrust {
        self.trust
    }

    /// Returns the bytes that the directory takes in memory.
    pub(crate) const fn weight(&self) -> u32 {
        self.weight
    }
}

/// Returns how much of `span`, a time that began at `since`, is left at `now`.
pub(crate) fn remaining(since: Instant, span: Duration, now: Instant) -> Duration {
    // During an outage `now` lies in the past, where even a span of zero has not ended.
    span.saturating_add(since.saturating_duration_since(now))
        .saturating_sub(now.saturating_duration_since(since))
}

/// Returns the bytes that `entry` takes in memory.
pub(crate) fn weight_of(entry: &DirEntry) -> u64 {
    (ENTRY_OVERHEAD + entry.name.len() + weight_of_texts(&entry.attr)) as u64
}

/// Returns the bytes that the strings of `attr` take in memory.
pub(super) fn weight_of_texts(attr: &Attr) -> usize {
    let version = match &attr.version {
        Some(FileVersion::Id(text) | FileVersion::ETag(text)) => text.len() + 16,
        _ => 0,
    };
    attr.ufs_uri.len() + version
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use millpond_proto::MetadataMode;
    use proptest::prelude::*;

    use super::*;

    fn directory(names: &[String], trust: MetadataTrust, at: Instant) -> Directory {
        let entry = |name: &String| DirEntry {
            name: name.as_str().into(),
            attr: Arc::new(Attr::virtual_directory()),
        };
        Directory::new(names.iter().map(entry).collect(), at, trust).unwrap()
    }

    const TRUST: MetadataTrust = MetadataTrust {
        mode: MetadataMode::Ttl,
        ttl: Duration::from_secs(4),
    };

    proptest! {
        #[test]
        fn exactly_the_listed_names_are_found(
            names in proptest::collection::hash_set("[ab/.é]{1,4}", 0..40),
            others in proptest::collection::vec("[ab/.é]{1,4}", 0..20),
        ) {
            let listed: Vec<String> = names.iter().cloned().collect();
            let directory = directory(&listed, TRUST, Instant::now());
            prop_assert_eq!(directory.entries().len(), listed.len());
            for (entry, name) in directory.entries().iter().zip(&listed) {
                prop_assert_eq!(&*entry.name, name.as_str());
            }
            for name in names.iter().chain(&others) {
                let found = directory.get(name).map(|entry| &*entry.name);
                prop_assert_eq!(found, names.get(name).map(String::as_str));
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
        assert_eq!(directory.absence_valid(later(1)), Duration::from_secs(1));
        assert_eq!(directory.absence_valid(later(3)), Duration::ZERO);
    }
}
