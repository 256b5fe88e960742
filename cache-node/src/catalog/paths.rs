//! Finds the files of the catalog by their paths.

use std::ops::Bound;

use millpond_proto::{FileId, MountId};
use parking_lot::RwLock;

use super::CatalogEntry;
use super::records::path_key;
use super::table::{FileTable, Key};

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

type File = (FileId, CatalogEntry);

/// Returns the files at `depth` of `below`. Locks `table` for one step at a time.
pub(super) fn walk<'a>(
    table: &'a RwLock<FileTable>,
    mount: MountId,
    below: &'a str,
    depth: Depth,
) -> impl Iterator<Item = File> + 'a {
    let first = move |from: Bound<Key<'_>>| {
        table
            .read()
            .first(from)
            .filter(|(_, entry)| entry.mount == mount)
    };
    let at = move |path: &str| first(Bound::Included((&path_key(mount, path), FileId([0; 16]))));
    let after =
        move |(file, entry): &File| first(Bound::Excluded((&path_key(mount, &entry.below), *file)));
    let own = std::iter::successors(
        (depth != Depth::Entries).then(|| at(below)).flatten(),
        after,
    )
    .take_while(move |(_, entry)| *entry.below == *below);

    let prefix = if below.is_empty() {
        String::new()
    } else {
        format!("{below}/")
    };
    let start = prefix.len();
    let next = move |file: &File| match file.1.below.get(start..)?.find('/') {
        // `0` follows `/`, so this skips the rest of the subdirectory.
        Some(end) if depth == Depth::Entries => at(&format!("{}0", &file.1.below[..start + end])),
        _ => after(file),
    };
    let inner = std::iter::successors((depth != Depth::File).then(|| at(&prefix)).flatten(), next)
        .take_while(move |(_, entry)| entry.below.starts_with(&prefix));
    own.chain(inner)
        .filter(|(_, entry)| !entry.below.is_empty())
}
