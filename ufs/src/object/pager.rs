//! Conversion of pages of keys to pages of directory entries.

use std::collections::HashSet;

use crate::metadata::{Metadata, UfsEntry};
use crate::name;
use crate::object::backend::RawPage;

/// Converts the pages of one listing to entries. It leaves out names that cannot be shown, and
/// objects with the same name as a directory, even if the two are on different pages.
// In byte order the object `a` comes before `a-b`, and that before `a/`. So a file is held back as
// long as its directory may still come, which is while `name/` is greater than the last key. All
// such names are prefixes of that key, so there are few.
#[derive(Debug)]
pub(crate) struct EntryPager {
    prefix: String,
    held: Vec<UfsEntry>,
    last_directory: Option<String>,
    /// All directories so far, if the store does not sort. Its files are held back to the last page.
    unsorted: Option<HashSet<String>>,
    /// The names of the directories whose flags were listed. A flag sorts before its directory.
    flagged: HashSet<String>,
    exists: bool,
}

/// Entries that no later page can change, and the number of names that were left out.
#[derive(Debug, Default)]
pub(crate) struct EntryPage {
    pub(crate) entries: Vec<UfsEntry>,
    pub(crate) hidden: u64,
}

impl EntryPager {
    /// Begins the listing of all keys that begin with `prefix` (empty, or with a slash at its end).
    pub(crate) fn new(prefix: &str, is_sorted: bool) -> Self {
        Self {
            prefix: prefix.to_owned(),
            held: Vec::new(),
            last_directory: None,
            unsorted: (!is_sorted).then(HashSet::new),
            flagged: HashSet::new(),
            exists: false,
        }
    }

    /// Reports whether the directory exists: any key was listed, hidden ones included.
    pub(crate) fn exists(&self) -> bool {
        self.exists
    }

    /// Takes the next page, and returns the entries that no later page can change. Holds a file back
    /// while a directory of the same name may follow, which would hide it.
    pub(crate) fn add_page(&mut self, raw: RawPage) -> EntryPage {
        self.exists |= raw.has_keys();
        let mut hidden = raw.hidden - raw.reserved;
        let is_last = raw.next.is_none();

        let mut directories = HashSet::new();
        let mut entries = Vec::with_capacity(raw.prefixes.len() + raw.objects.len());
        for prefix in raw.prefixes {
            match self.name_in(prefix.strip_suffix('/').unwrap_or(&prefix)) {
                Some(name) if self.last_directory.as_deref() == Some(name) => {}
                Some(name) => {
                    directories.insert(name.to_owned());
                    entries.push(UfsEntry {
                        name: name.to_owned(),
                        metadata: Metadata::directory(),
                    });
                }
                None => hidden += 1,
            }
        }
        for object in raw.objects {
            if object.key == self.prefix {
                // This is the marker of the listed directory itself.
                continue;
            }
            match self.name_in(&object.key) {
                Some(name) => entries.push(UfsEntry {
                    name: name.to_owned(),
                    metadata: object.into(),
                }),
                None if is_reserved(&object.key, &self.prefix) => {}
                None => {
                    let name = object.key.strip_prefix(&self.prefix);
                    match name.and_then(name::flagged_directory) {
                        Some(dir) => _ = self.flagged.insert(dir.to_owned()),
                        None => hidden += 1,
                    }
                }
            }
        }
        for entry in &mut entries {
            if entry.metadata.is_directory() && self.flagged.contains(&entry.name) {
                entry.metadata.set_flagged();
            }
        }

        if let Some(earlier) = &mut self.unsorted {
            let is_file = |entry: &UfsEntry| !entry.metadata.is_directory();
            self.held.extend(entries.extract_if(.., |it| is_file(it)));
            // Such a store may name a directory on several pages.
            entries.retain(|dir| earlier.insert(dir.name.clone()));
            if is_last {
                let files = self.held.drain(..);
                let (shown, namesakes): (Vec<_>, Vec<_>) =
                    files.partition(|file| !earlier.contains(&file.name));
                entries.extend(shown);
                hidden += namesakes.len() as u64;
            }
            return EntryPage { entries, hidden };
        }

        let last_key = entries.iter().map(UfsEntry::sort_key).max();
        entries.append(&mut self.held);
        let before = entries.len();
        entries.retain(|entry| entry.metadata.is_directory() || !directories.contains(&entry.name));
        hidden += (before - entries.len()) as u64;
        entries.sort_by_cached_key(UfsEntry::sort_key);
        if !is_last {
            let uncertain = |entry: &UfsEntry| {
                !entry.metadata.is_directory()
                    && last_key
                        .as_ref()
                        .is_none_or(|last| format!("{}/", entry.name) > *last)
            };
            (self.held, entries) = entries.into_iter().partition(uncertain);
        }
        if let Some(directory) = entries.iter().rfind(|entry| entry.metadata.is_directory()) {
            self.last_directory = Some(directory.name.clone());
        }
        EntryPage { entries, hidden }
    }

    /// Returns the name of an entry from its key, or `None` if it cannot be shown.
    fn name_in<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(&self.prefix)
            .filter(|name| name::find_fault(name).is_none())
    }
}

/// Reports whether `key`, in the directory `prefix`, is one of Millpond's own objects, such as that of
/// a trial. These are hidden without a warning.
pub(super) fn is_reserved(key: &str, prefix: &str) -> bool {
    let name = key.strip_prefix(prefix);
    name.is_some_and(|name| name.starts_with(name::UNFINISHED))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::backend::ObjectMeta;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn raw(prefix: &str, keys: &BTreeSet<String>, page: usize, index: usize) -> RawPage {
        let mut items: Vec<(String, bool)> = Vec::new();
        for key in keys.iter().filter(|key| key.starts_with(prefix)) {
            let item = match key[prefix.len()..].split_once('/') {
                Some((name, _)) => (format!("{prefix}{name}/"), true),
                None => (key.clone(), false),
            };
            if items.last() != Some(&item) {
                items.push(item);
            }
        }
        items.sort();
        let mut out = RawPage::default();
        for (key, is_prefix) in items.iter().skip(page * index).take(page) {
            if *is_prefix {
                out.prefixes.push(key.clone());
            } else {
                out.objects.push(ObjectMeta {
                    key: key.clone(),
                    size: 1,
                    version: None,
                    mtime: None,
                });
            }
        }
        out.next = (items.len() > page * (index + 1)).then(|| (index + 1).to_string());
        out
    }

    fn list(prefix: &str, keys: &[&str], page: usize) -> (Vec<String>, u64) {
        let keys = keys.iter().map(|key| (*key).to_owned()).collect();
        let mut pager = EntryPager::new(prefix, true);
        let (mut names, mut hidden) = (Vec::new(), 0);
        for index in 0.. {
            let raw = raw(prefix, &keys, page, index);
            let more = raw.next.is_some();
            let out = pager.add_page(raw);
            names.extend(out.entries.iter().map(UfsEntry::sort_key));
            hidden += out.hidden;
            if !more {
                break;
            }
        }
        (names, hidden)
    }

    #[test]
    fn directory_hides_the_object_of_its_name_across_pages() {
        let keys = ["a", "a b", "a-c", "a.d", "a/x", "b"];
        for page in 1..=6 {
            let (mut names, hidden) = list("", &keys, page);
            names.sort();
            assert_eq!(names, ["a b", "a-c", "a.d", "a/", "b"], "pages of {page}");
            assert_eq!(hidden, 1);
        }
    }

    #[test]
    fn odd_names_are_hidden_and_counted() {
        let keys = ["d/", "d/.", "d/..", "d//x", "d/ok", "d/../y", "d/a\nb"];
        assert_eq!(list("d/", &keys, 100), (vec!["ok".into()], 5));
    }

    #[test]
    fn reserved_names_are_hidden_without_a_count() {
        let keys = ["d/.millpond-unfinished-trial-0", "d/ok"];
        assert_eq!(list("d/", &keys, 100), (vec!["ok".into()], 0));
    }

    #[test]
    fn a_flag_shows_on_its_directory_across_pages() {
        let keys = [
            "a/x",
            &name::flag_of("b"),
            "b-c",
            "b/x",
            &name::flag_of("c"),
        ];
        let keys = keys.map(str::to_owned).into();
        for size in 1..=5 {
            let mut pager = EntryPager::new("", true);
            let pages =
                (0..5_usize.div_ceil(size)).map(|at| pager.add_page(raw("", &keys, size, at)));
            let entries = pages.flat_map(|page| page.entries);
            let shown = Vec::from_iter(entries.map(|it| (it.name, it.metadata.is_flagged())));
            let expected = [("a", false), ("b-c", false), ("b", true)];
            assert_eq!(shown, expected.map(|(name, flag)| (name.to_owned(), flag)));
        }
    }

    proptest! {
        #[test]
        fn any_page_size_shows_each_name_once_and_directories_before_objects(
            keys in proptest::collection::btree_set("[ab.-](/|[ab.-]){0,4}", 0..24),
            page in 1_usize..6,
        ) {
            let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
            let mut expected: BTreeMap<String, bool> = BTreeMap::new();
            for key in &keys {
                match key.split_once('/') {
                    Some((name, _)) => { expected.insert(name.to_owned(), true); }
                    None => { expected.entry((*key).to_owned()).or_insert(false); }
                }
            }
            expected.retain(|name, _| name::find_fault(name).is_none());
            let mut expected: Vec<String> = expected
                .into_iter()
                .map(|(name, directory)| if directory { format!("{name}/") } else { name })
                .collect();
            expected.sort();
            let (mut names, _) = list("", &keys, page);
            names.sort();
            prop_assert_eq!(names, expected);
        }
    }
}
