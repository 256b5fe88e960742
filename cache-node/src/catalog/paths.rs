//! Finds the files of the catalog by their paths.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use millpond_proto::{FileId, MountId};
use parking_lot::Mutex;

use super::CatalogEntry;

/// The files that a path stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Depth {
    /// The versions of the file at the path.
    File,
    /// The files in the directory, and the first one below each of its subdirectories.
    Entries,
    /// All files at and below the path.
    Tree,
}

impl Depth {
    /// Returns the depth of a change.
    pub(crate) const fn of_change(recursive: bool) -> Self {
        if recursive { Self::Tree } else { Self::File }
    }
}

type Key = (MountId, Arc<str>, FileId);

/// The files whose paths are known, in the order of these.
#[derive(Debug, Default)]
pub(super) struct PathIndex(BTreeSet<Key>);

impl PathIndex {
    pub(super) fn insert(&mut self, file: FileId, entry: &CatalogEntry) {
        if !entry.below.is_empty() {
            self.0.insert((entry.mount, Arc::clone(&entry.below), file));
        }
    }

    pub(super) fn remove(&mut self, file: FileId, entry: &CatalogEntry) {
        self.0
            .remove(&(entry.mount, Arc::clone(&entry.below), file));
    }
}

/// Returns the files at `depth` of `below`. Locks `index` for one step at a time.
pub(super) fn walk<'a>(
    index: &'a Mutex<PathIndex>,
    mount: MountId,
    below: &'a str,
    depth: Depth,
) -> impl Iterator<Item = FileId> + 'a {
    let first = move |from: Bound<Key>| {
        let key = index
            .lock()
            .0
            .range((from, Bound::Unbounded))
            .next()
            .cloned();
        key.filter(|key| key.0 == mount)
    };
    let at = move |path: &str| first(Bound::Included((mount, path.into(), FileId([0; 16]))));
    let after = move |key: &Key| first(Bound::Excluded(key.clone()));
    let own = std::iter::successors(
        (depth != Depth::Entries).then(|| at(below)).flatten(),
        after,
    )
    .take_while(move |key| *key.1 == *below);

    let prefix = if below.is_empty() {
        String::new()
    } else {
        format!("{below}/")
    };
    let start = prefix.len();
    let next = move |key: &Key| match key.1.get(start..)?.find('/') {
        // `0` follows `/`, so this skips the rest of the subdirectory.
        Some(end) if depth == Depth::Entries => at(&format!("{}0", &key.1[..start + end])),
        _ => after(key),
    };
    let inner = std::iter::successors((depth != Depth::File).then(|| at(&prefix)).flatten(), next)
        .take_while(move |key| key.1.starts_with(&prefix));
    own.chain(inner).map(|key| key.2)
}
