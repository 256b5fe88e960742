//! All keys of one tree, in the order and the pages in which its store has listed them.
//!
//! Look-ups and listings of directories are answered from the keys as the store would answer them.
//! So a directory takes no memory of its own, however few files it has.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use millpond_proto::PathChange;
use millpond_proto::change::{is_below, parent};
use millpond_ufs::name::{find_fault, flag_of};
use millpond_ufs::{Metadata, UfsEntry};

use crate::key_ranges::KeyRange;
use crate::listing::{ListingId, PageId};
use crate::page::NamesPage;
use crate::wire::NameState;

/// Bytes of a page's place in the index, beside its two bounds.
const PAGE_OVERHEAD: usize = 128;

/// Bytes of a changed path beside its text.
const CHANGE_OVERHEAD: usize = 64;

/// Most changed paths of a listing. With more it is outdated.
const MAX_CHANGES: usize = 1 << 16;

/// The listed ranges of a tree's keys, and the paths that have changed since.
#[derive(Debug)]
pub struct FlatListing {
    id: ListingId,
    /// The tree's path in the namespace. Keys are relative to it.
    root: String,
    /// By the text after which their ranges begin.
    pages: BTreeMap<String, KeyPage>,
    /// The number of all pages that were ever added.
    added_pages: u32,
    /// By path in the namespace. Sorted, so that a tree is a range.
    changed: BTreeMap<String, ChangeReach>,
    bytes: usize,
}

#[derive(Debug)]
struct KeyPage {
    /// As in [`KeyRange`].
    last: Option<String>,
    keys: PageKeys,
}

/// The place of the keys of one range.
#[derive(Debug, Clone)]
pub enum PageKeys {
    /// The range has no keys.
    None,
    /// They are in the listing.
    Resident(NamesPage),
    /// The owner of the listing keeps them elsewhere.
    Spilled(PageId),
}

/// The knowledge that a change of a path outdates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ChangeReach {
    Attributes,
    /// Also the names in it.
    Entries,
    /// Also everything below it.
    Tree,
}

/// The reason why a flat listing has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlatMiss {
    /// Only the store knows, mostly because the path has changed.
    AskStore,
    /// The keys that would tell are not listed yet.
    Unlisted,
    /// The search has to be repeated with this spilled page.
    NeedsPage(PageId),
}

/// A position in the listing of one directory, and the entries before it that are not handed on.
#[derive(Debug, Default)]
pub struct DirectoryScan {
    /// The entries, in the order of the store.
    pub entries: Vec<UfsEntry>,
    /// The least key that is still to come; empty at the start.
    pub next: String,
    /// True if no entry follows.
    pub is_at_end: bool,
}

impl DirectoryScan {
    /// Returns the scan that goes on at the key `next`.
    pub fn at(next: String) -> Self {
        Self {
            next,
            ..Self::default()
        }
    }
}

impl FlatListing {
    /// Returns the listing `id` of the tree at `root`, without pages.
    pub const fn new(id: ListingId, root: String) -> Self {
        Self {
            id,
            root,
            pages: BTreeMap::new(),
            added_pages: 0,
            changed: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Returns the number of the listing.
    pub const fn id(&self) -> ListingId {
        self.id
    }

    /// Returns the bytes that it takes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reports whether `path` is the tree's root or lies below it.
    pub fn covers(&self, path: &str) -> bool {
        path == self.root || is_below(path, &self.root)
    }

    /// Reports whether any range is listed.
    pub fn has_pages(&self) -> bool {
        !self.pages.is_empty()
    }

    /// Reports whether a page reaches beyond all keys of the directory `dir`.
    pub fn has_passed(&self, dir: &str) -> bool {
        let Some((_, page)) = self.pages.last_key_value() else {
            return false;
        };
        let keys = KeyRange::of_directory(self.key_of(dir).unwrap_or_default());
        page.last.as_ref().is_none_or(|last| !keys.ends_after(last))
    }

    /// Reports whether all keys below the directory `dir` are listed.
    pub fn has_all_of(&self, dir: &str) -> bool {
        let keys = KeyRange::of_directory(self.key_of(dir).unwrap_or_default());
        self.gaps_within(&keys).is_empty()
    }

    /// Reports whether some of the range of keys below the directory `dir` is listed.
    pub fn has_any_of(&self, dir: &str) -> bool {
        let keys = self.key_of(dir).map(KeyRange::of_directory);
        keys.is_some_and(|keys| self.gaps_within(&keys) != [keys])
    }

    /// Returns the id under which the next page may be spilled.
    pub const fn next_page_id(&self) -> PageId {
        (self.id, self.added_pages)
    }

    /// Adds `keys`, which are all that the store has in `range`.
    pub fn add_page(&mut self, range: KeyRange, keys: PageKeys) {
        let page = KeyPage {
            last: range.last,
            keys,
        };
        self.added_pages += 1;
        self.bytes += page.bytes(&range.after);
        self.pages.insert(range.after, page);
    }

    /// Records that a spilled page cannot be read back, so that its range is listed again.
    pub fn lose_page(&mut self, id: PageId) {
        self.pages.retain(|after, page| {
            let is_lost = matches!(page.keys, PageKeys::Spilled(spilled) if spilled == id);
            self.bytes -= if is_lost { page.bytes(after) } else { 0 };
            !is_lost
        });
    }

    /// Returns the pages that the owner of the listing keeps elsewhere.
    pub fn spilled_pages(&self) -> impl Iterator<Item = PageId> {
        self.pages.values().filter_map(|page| match page.keys {
            PageKeys::Spilled(id) => Some(id),
            PageKeys::None | PageKeys::Resident(_) => None,
        })
    }

    /// Returns the ranges that are not listed, sorted.
    pub fn gaps(&self) -> Vec<KeyRange> {
        self.gaps_within(&KeyRange::default())
    }

    /// Returns the parts of `range` that are not listed, sorted.
    pub fn gaps_within(&self, range: &KeyRange) -> Vec<KeyRange> {
        let mut gaps = Vec::new();
        let mut listed = &range.after;
        for (after, page) in self.pages_near(range) {
            if listed < after {
                gaps.push(KeyRange::new(listed.clone(), Some(after.clone())));
            }
            match &page.last {
                Some(last) => listed = listed.max(last),
                None => return gaps,
            }
        }
        if range.ends_after(listed) {
            gaps.push(KeyRange::new(listed.clone(), range.last.clone()));
        }
        gaps
    }

    /// Removes the pages near `range` whose keys `later`, a listing of the same tree, has too.
    /// Returns the spilled ones among them.
    pub fn give_way_to(&mut self, later: &Self, range: &KeyRange) -> Vec<PageId> {
        let near = self.pages_near(range);
        let near = near.map(|(after, page)| KeyRange::new(after.clone(), page.last.clone()));
        let replaced: Vec<_> = near.filter(|it| later.gaps_within(it).is_empty()).collect();
        let mut spilled = Vec::new();
        for KeyRange { after, .. } in replaced {
            if let Some(page) = self.pages.remove(&after) {
                self.bytes -= page.bytes(&after);
                if let PageKeys::Spilled(id) = page.keys {
                    spilled.push(id);
                }
            }
        }
        spilled
    }

    /// Returns the pages that begin in `range`, and the one before them.
    fn pages_near<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = (&'a String, &'a KeyPage)> {
        let start = &*range.after;
        let mut before = self.pages.range::<str, _>((Unbounded, Excluded(start)));
        let later = self.pages.range::<str, _>((Included(start), Unbounded));
        let within = later.take_while(|(after, _)| range.ends_after(after));
        before.next_back().into_iter().chain(within)
    }

    /// Keeps the listing from answering for what `change` concerns; with `only_sets_times`, for
    /// the attributes of that directory. Returns false if it then answers for nothing.
    pub fn mark_changed(&mut self, change: &PathChange, only_sets_times: bool) -> bool {
        if change.recursive && change.concerns(&self.root) {
            return false;
        }
        if self.covers(&change.path) {
            let reach = match (change.recursive, only_sets_times) {
                (true, _) => ChangeReach::Tree,
                (false, false) => ChangeReach::Entries,
                (false, true) => ChangeReach::Attributes,
            };
            let known = self.changed.entry(change.path.clone());
            let known = known.or_insert_with_key(|path| {
                self.bytes += CHANGE_OVERHEAD + path.len();
                reach
            });
            *known = reach.max(*known);
        }
        self.changed.len() <= MAX_CHANGES
    }

    /// Returns the largest tree at or above `path` that has changed as a whole.
    pub fn changed_tree<'a>(&self, path: &'a str) -> Option<&'a str> {
        let above = std::iter::successors(Some(path), |dir| parent(dir));
        above
            .filter(|dir| self.changed.get(*dir) == Some(&ChangeReach::Tree))
            .last()
    }

    /// Returns the state of `path`. `loaded` are spilled pages that an earlier search has asked for.
    ///
    /// # Errors
    /// The reason why the listing does not tell.
    pub fn look_up(
        &self,
        path: &str,
        loaded: &[(PageId, NamesPage)],
    ) -> Result<NameState, FlatMiss> {
        let key = self.key_of(path).filter(|key| !key.is_empty());
        let is_changed = self.changed.contains_key(path)
            || parent(path).is_some_and(|dir| self.have_entries_changed(dir));
        let key = key.filter(|_| !is_changed).ok_or(FlatMiss::AskStore)?;
        // A directory hides the object of its name.
        if self.is_directory(key, loaded)? {
            return self.directory_at(key, loaded).map(NameState::Present);
        }
        // A new file brings its directories along.
        if self.has_changes_below(path) {
            return Err(FlatMiss::AskStore);
        }
        let found = self.first_key(key, key, loaded)?;
        if let Some(found) = found.filter(|entry| entry.name == key) {
            return Ok(NameState::Present(found.metadata));
        }
        // A directory that is not among the keys was never listed, and may have come since.
        match key.rsplit_once('/') {
            Some((dir, _)) if !self.is_directory(dir, loaded)? => Err(FlatMiss::AskStore),
            _ => Ok(NameState::Absent),
        }
    }

    /// Adds entries of the directory `dir` to `scan`, until it has `limit` or is at the end. After
    /// an error it keeps those that were found. A scan that has begun ignores later changes, as a
    /// listing of the store may.
    ///
    /// # Errors
    /// The reason why the listing does not tell the next entry.
    pub fn list(
        &self,
        dir: &str,
        scan: &mut DirectoryScan,
        limit: usize,
        loaded: &[(PageId, NamesPage)],
    ) -> Result<(), FlatMiss> {
        let prefix = match self.key_of(dir).ok_or(FlatMiss::AskStore)? {
            "" => String::new(),
            key => format!("{key}/"),
        };
        if scan.next.is_empty() {
            let is_changed = self.have_entries_changed(dir) || self.has_changes_below(dir);
            // No key is empty.
            let least = if prefix.is_empty() { "\0" } else { &prefix };
            // The store says why a directory cannot be listed.
            if is_changed || self.first_key(&prefix, least, loaded)?.is_none() {
                return Err(FlatMiss::AskStore);
            }
            least.clone_into(&mut scan.next);
        }
        while scan.entries.len() < limit {
            let Some(UfsEntry {
                name: key,
                metadata,
            }) = self.first_key(&prefix, &scan.next, loaded)?
            else {
                scan.is_at_end = true;
                break;
            };
            let rest = &key[prefix.len()..];
            let (name, shown) = match rest.split_once('/') {
                Some((name, _)) => {
                    let dir = self.directory_at(&key[..prefix.len() + name.len()], loaded)?;
                    // The digit follows the slash, and so all keys of that directory.
                    scan.next = format!("{prefix}{name}0");
                    (name, Some(dir))
                }
                None => {
                    let is_hidden = self.is_directory(&key, loaded)?;
                    scan.next = format!("{key}\0");
                    (rest, (!is_hidden).then_some(metadata))
                }
            };
            if let Some(metadata) = shown.filter(|_| find_fault(name).is_none()) {
                let name = name.to_owned();
                scan.entries.push(UfsEntry { name, metadata });
            }
        }
        Ok(())
    }

    /// Returns the key of `path`; `None` if it lies outside of the tree, or no file can have it.
    fn key_of<'a>(&self, path: &'a str) -> Option<&'a str> {
        let rest = path
            .strip_prefix(&self.root)
            .filter(|_| self.covers(path))?;
        let key = rest.trim_start_matches('/');
        let is_shown = key.is_empty() || key.split('/').all(|name| find_fault(name).is_none());
        is_shown.then_some(key)
    }

    /// Reports whether a change concerns all names in `dir`.
    fn have_entries_changed(&self, dir: &str) -> bool {
        self.changed.get(dir) >= Some(&ChangeReach::Entries) || self.changed_tree(dir).is_some()
    }

    fn has_changes_below(&self, dir: &str) -> bool {
        let prefix = format!("{}/", dir.trim_end_matches('/'));
        let mut later = self
            .changed
            .range::<str, _>((Included(&*prefix), Unbounded));
        later
            .next()
            .is_some_and(|(path, _)| path.starts_with(&prefix))
    }

    /// Returns the attributes of the directory at `key`, with its flag if that is among the keys.
    fn directory_at(
        &self,
        key: &str,
        loaded: &[(PageId, NamesPage)],
    ) -> Result<Metadata, FlatMiss> {
        let (flag, mut metadata) = (flag_of(key), Metadata::directory());
        match self.first_key(&flag, &flag, loaded) {
            Ok(Some(found)) if found.name == flag => metadata.set_flagged(),
            Ok(_) | Err(FlatMiss::Unlisted) => {}
            Err(miss) => return Err(miss),
        }
        Ok(metadata)
    }

    fn is_directory(&self, key: &str, loaded: &[(PageId, NamesPage)]) -> Result<bool, FlatMiss> {
        let prefix = format!("{key}/");
        Ok(self.first_key(&prefix, &prefix, loaded)?.is_some())
    }

    /// Returns the first key from `least` on, if it begins with `prefix`.
    fn first_key(
        &self,
        prefix: &str,
        least: &str,
        loaded: &[(PageId, NamesPage)],
    ) -> Result<Option<UfsEntry>, FlatMiss> {
        let mut least = least.to_owned();
        while least.starts_with(prefix) {
            let mut before = self.pages.range::<str, _>((Unbounded, Excluded(&*least)));
            let page = before.next_back().map(|(_, page)| page);
            let page = page
                .filter(|page| page.last.as_ref().is_none_or(|last| least <= *last))
                .ok_or(FlatMiss::Unlisted)?;
            let found = match &page.keys {
                PageKeys::None => None,
                PageKeys::Resident(keys) => keys.first_from(&least),
                PageKeys::Spilled(id) => {
                    let keys = loaded.iter().find(|(of, _)| of == id);
                    keys.ok_or(FlatMiss::NeedsPage(*id))?.1.first_from(&least)
                }
            };
            match (found, &page.last) {
                (Some(found), _) => return Ok(Some(found).filter(|it| it.name.starts_with(prefix))),
                // The page ends where its directory does.
                (None, Some(last)) if last.strip_suffix(char::MAX) == Some(prefix) => break,
                (None, Some(last)) => least = format!("{last}\0"),
                (None, None) => break,
            }
        }
        Ok(None)
    }
}

impl KeyPage {
    /// Returns the bytes of this page, whose range begins `after` that text.
    fn bytes(&self, after: &str) -> usize {
        let keys = match &self.keys {
            PageKeys::Resident(keys) => keys.bytes().len(),
            PageKeys::None | PageKeys::Spilled(_) => 0,
        };
        PAGE_OVERHEAD + after.len() + self.last.as_ref().map_or(0, String::len) + keys
    }
}

#[cfg(test)]
mod tests;
