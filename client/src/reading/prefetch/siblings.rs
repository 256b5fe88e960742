//! Knows the order of the files in a directory, and which of them come next.
//!
//! The order is that of the last complete listing that this client saw. If the reader follows another order, files whose
//! names rise from open to open count as read in the order of their names. A directory that was not listed yet is listed
//! once names rise, or the reader has just gone through another one.

use std::sync::Arc;
use std::time::Duration;

use hashlink::LinkedHashMap;

use crate::data::readahead::name_streams::{MIN_NAMES, NameGrid, NameLimits, NameStreams};
use crate::metadata::listing::FileNames;

/// Opens in a row, after the first, that are unlikely to be in order by chance.
const IN_ORDER: u32 = MIN_NAMES as u32 - 1;

/// Opens with rising names after which the reader counts as following the order of the names.
const RISING: u32 = 8;

/// Most opens elsewhere between two with rising names, for these to have their directory listed early.
// In a shuffled epoch over many directories, every sixth directory has three rising names by chance.
const MAX_GAP: u64 = 32;

/// Directories that a reader may begin, and that are listed at once, after it has finished one in order.
// More than one, because its threads may be in several small directories at the same time.
const TRUSTED_DIRECTORIES: u32 = 3;

/// Most bytes of names that are kept for all directories.
const MAX_ALL: usize = 4 << 20;

/// Most directories that are followed.
const MAX_DIRECTORIES: usize = 256;

/// The limits for opens that are only recorded.
const NO_NAMES: NameLimits = NameLimits {
    window: 0,
    more: 0,
    lifetime: Duration::MAX,
    is_announced: false,
};

/// The action to take after a file was opened.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// Nothing.
    Nothing,
    /// Fetch these files of the directory.
    Fetch {
        names: Vec<String>,
        /// True if the reader has just opened a file that was foreseen for it.
        is_confirmed: bool,
    },
    /// List the directory: its files are opened in order, and their names are not known.
    List,
}

/// The directories in which files are opened.
#[derive(Debug)]
pub(super) struct SiblingPredictor {
    /// The least recently used is first.
    directories: LinkedHashMap<Arc<str>, FollowedDirectory>,
    weight: usize,
    clock: u64,
    streams: NameStreams,
    /// Further directories that are listed at their first open.
    trusted: u32,
}

/// A directory in which files are opened.
#[derive(Debug, Default)]
struct FollowedDirectory {
    names: Option<FileNames>,
    grid: NameGrid,
    /// The name that was opened last.
    last: Box<str>,
    rising: u32,
    /// True once a listing was asked for.
    has_asked: bool,
    used: u64,
}

impl SiblingPredictor {
    /// Returns a predictor that follows so many `readers` at a time.
    pub(super) fn new(readers: usize) -> Self {
        Self {
            directories: LinkedHashMap::new(),
            weight: 0,
            clock: 0,
            streams: NameStreams::new(readers),
            trusted: 0,
        }
    }

    /// Reports whether the names in `dir` are known.
    pub(super) fn knows(&self, dir: &str) -> bool {
        let directory = self.directories.get(dir);
        directory.is_some_and(|directory| directory.names.is_some())
    }

    /// Reports whether anything in `dir` was opened lately.
    pub(super) fn was_entered(&self, dir: &str) -> bool {
        let directory = self.directories.get(dir);
        directory.is_some_and(|directory| !directory.last.is_empty())
    }

    /// Reports whether `name` in `dir` was fetched ahead, and not opened yet. If its lookup then
    /// `has_expired`, it is fetched again when a reader comes near.
    pub(super) fn is_awaited(&mut self, dir: &str, name: &str, has_expired: bool) -> bool {
        self.directories.get(dir).is_some_and(|it| {
            let index = it.names.as_ref().and_then(|names| names.index_of(name));
            index.is_some_and(|index| self.streams.is_awaited(&it.grid, index, has_expired))
        })
    }

    /// Forgets the names in `dir`.
    pub(super) fn forget(&mut self, dir: &str) {
        let names = self
            .directories
            .get_mut(dir)
            .and_then(|known| known.names.take());
        self.weight -= names.map_or(0, |names| names.weight());
    }

    /// Stores the names in `dir`, in the order of its listing.
    pub(super) fn learn(&mut self, dir: &str, mut names: FileNames) {
        names.build_index();
        self.clock += 1;
        self.weight += names.weight();
        let directory = use_directory(&mut self.directories, dir, self.clock);
        // A listing that was only renewed does not disturb its readers.
        if directory.names.as_ref() != Some(&names) {
            directory.grid = NameGrid::default();
            // The opens that came before the names count.
            if let Some(last) = names.index_of(&directory.last) {
                for index in last.saturating_sub(directory.rising.min(IN_ORDER))..=last {
                    let grid = &mut directory.grid;
                    self.streams.opened(grid, index, names.len(), NO_NAMES);
                }
            }
        }
        let before = directory.names.replace(names);
        self.weight -= before.map_or(0, |names| names.weight());
        self.make_room();
    }

    /// Records that `name` in `dir` was opened, and returns what to fetch or list next.
    pub(super) fn opened(&mut self, dir: &str, name: &str, limits: NameLimits) -> Advice {
        self.clock += 1;
        let walks_in = self.trusted > 0 && !self.was_entered(dir);
        self.trusted -= u32::from(walks_in);
        let last_open = self.directories.get(dir).map(|known| known.used);
        let is_close = last_open.is_some_and(|used| self.clock - used <= MAX_GAP);
        let directory = use_directory(&mut self.directories, dir, self.clock);
        if *directory.last == *name {
            return Advice::Nothing;
        }
        directory.note_rising(name);
        let Some(names) = &mut directory.names else {
            let rising_to_list = if is_close { IN_ORDER } else { RISING };
            let lists = !directory.has_asked && (walks_in || directory.rising >= rising_to_list);
            directory.has_asked |= lists;
            self.make_room();
            return if lists { Advice::List } else { Advice::Nothing };
        };
        if directory.rising == RISING && !names.is_sorted() {
            *names = names.in_order();
            directory.grid = NameGrid::default();
        }
        let Some(index) = names.index_of(name) else {
            return Advice::Nothing;
        };
        let open = (self.streams).opened(&mut directory.grid, index, names.len(), limits);
        if index + 1 == names.len() && open.run > IN_ORDER.into() {
            self.trusted = TRUSTED_DIRECTORIES;
        }
        match open.next.is_empty() {
            true => Advice::Nothing,
            false => Advice::Fetch {
                names: open
                    .next
                    .iter()
                    .map(|it| names.name(*it).to_owned())
                    .collect(),
                is_confirmed: open.is_foreseen,
            },
        }
    }

    /// Forgets the least recently used directories until the limits are met, but not the last one.
    fn make_room(&mut self) {
        while (self.weight > MAX_ALL || self.directories.len() > MAX_DIRECTORIES)
            && self.directories.len() > 1
        {
            let gone = self
                .directories
                .pop_front()
                .and_then(|(_, gone)| gone.names);
            self.weight -= gone.map_or(0, |names| names.weight());
        }
    }
}

/// Returns the state of `dir`, which is used at the time `clock`. It is new if there was none.
fn use_directory<'a>(
    directories: &'a mut LinkedHashMap<Arc<str>, FollowedDirectory>,
    dir: &str,
    clock: u64,
) -> &'a mut FollowedDirectory {
    // This also moves a known directory to the end.
    let directory = directories
        .entry(Arc::from(dir))
        .or_insert_with(FollowedDirectory::default);
    directory.used = clock;
    directory
}

impl FollowedDirectory {
    /// Counts how many names in a row were each greater than the one before.
    fn note_rising(&mut self, name: &str) {
        let rises = !self.last.is_empty() && *self.last < *name;
        self.rising = if rises {
            self.rising.saturating_add(1)
        } else {
            0
        };
        self.last = name.into();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn names(names: &[String]) -> FileNames {
        let mut order = FileNames::default();
        for name in names {
            order.push(name);
        }
        order
    }

    fn at_most(window: u32) -> NameLimits {
        NameLimits {
            window,
            more: window,
            ..NO_NAMES
        }
    }

    fn numbered(count: u32) -> Vec<String> {
        (0..count).map(|n| format!("f{n:05}")).collect()
    }

    fn fetched(advice: Advice) -> Vec<String> {
        match advice {
            Advice::Fetch { names, .. } => names,
            Advice::Nothing | Advice::List => Vec::new(),
        }
    }

    #[test]
    fn files_are_fetched_ahead_once_and_within_the_window() {
        let files = numbered(200);
        let mut siblings = SiblingPredictor::new(32);
        siblings.learn("/d", names(&files));
        let mut ahead = 0;
        for (at, name) in files.iter().enumerate() {
            let more = fetched(siblings.opened("/d", name, at_most(64)));
            assert!(at > 0 || more.is_empty());
            if let Some(first) = more.first() {
                assert_eq!(*first, files[ahead.max(at + 1)]);
                ahead = ahead.max(at + 1) + more.len();
            }
            assert!(ahead <= at + 1 + 64);
        }
        assert_eq!(ahead, 200);
    }

    #[test]
    fn several_readers_of_one_directory_are_each_followed() {
        let files = numbered(400);
        let mut siblings = SiblingPredictor::new(32);
        siblings.learn("/d", names(&files));
        let mut count = [0; 4];
        for step in 0..100 {
            for (reader, count) in count.iter_mut().enumerate() {
                let name = &files[reader * 100 + step];
                *count += fetched(siblings.opened("/d", name, at_most(16))).len();
            }
        }
        assert!(count.iter().all(|count| *count >= 90), "{count:?}");
    }

    #[test]
    fn readers_in_the_order_of_names_are_followed_whatever_the_listing() {
        let files = numbered(50);
        let listed: Vec<_> = files
            .iter()
            .rev()
            .step_by(2)
            .chain(files.iter().rev().skip(1).step_by(2))
            .cloned()
            .collect();
        let mut siblings = SiblingPredictor::new(32);
        siblings.learn("/d", names(&listed));
        let mut count = 0;
        for name in &files {
            count += fetched(siblings.opened("/d", name, at_most(64))).len();
        }
        assert!(count >= 35, "{count}");
    }

    #[test]
    fn an_unknown_directory_is_listed_once_if_its_names_rise() {
        let files = numbered(50);
        for (step, expected) in [(1, vec![2]), (27, vec![])] {
            let mut siblings = SiblingPredictor::new(32);
            let mut open = |at: usize| siblings.opened("/d", &files[at * step % 50], at_most(64));
            let asked: Vec<_> = (0..50).filter(|at| open(*at) == Advice::List).collect();
            assert_eq!(asked, expected);
        }
    }

    #[test]
    fn a_reader_of_one_directory_after_the_other_is_followed_from_the_first_file() {
        let files = numbered(10);
        let mut siblings = SiblingPredictor::new(32);
        for dir in ["/a", "/b", "/c"] {
            siblings.learn(dir, names(&files));
        }
        for name in &files {
            siblings.opened("/a", name, at_most(64));
        }
        assert_eq!(
            fetched(siblings.opened("/b", &files[0], at_most(64))),
            files[1..]
        );
        // This may be the batch of another worker.
        assert_eq!(
            fetched(siblings.opened("/c", &files[6], at_most(64))),
            files[7..]
        );
        assert_eq!(siblings.opened("/d", &files[0], at_most(64)), Advice::List);
        // It has finished none of the last three.
        assert_eq!(
            siblings.opened("/e", &files[0], at_most(64)),
            Advice::Nothing
        );
    }

    #[test]
    fn opens_before_the_listing_count() {
        let files = numbered(10);
        let mut siblings = SiblingPredictor::new(32);
        for name in &files[..3] {
            siblings.opened("/d", name, at_most(64));
        }
        siblings.learn("/d", names(&files));
        assert_eq!(
            fetched(siblings.opened("/d", &files[3], at_most(64))),
            files[4..]
        );
    }

    #[test]
    fn the_memory_for_names_and_directories_is_bounded() {
        let mut siblings = SiblingPredictor::new(32);
        let long: Vec<_> = (0..20_000).map(|n| format!("{n:0100}")).collect();
        for dir in 0..20 {
            siblings.learn(&format!("/{dir}"), names(&long));
            let weight: usize = siblings
                .directories
                .values()
                .filter_map(|d| d.names.as_ref())
                .map(FileNames::weight)
                .sum();
            assert_eq!(weight, siblings.weight);
            assert!(weight <= MAX_ALL);
        }
        for dir in 0..1000 {
            siblings.opened(&format!("/many/{dir}"), "x", at_most(64));
            assert!(siblings.directories.len() <= MAX_DIRECTORIES);
        }
    }

    proptest! {
        // In a directory of a few hundred files, the last ones lie between opened ones, and are fetched.
        #[test]
        fn files_in_random_order_are_seldom_fetched_ahead(order in Just((0u32..3000).collect::<Vec<_>>()).prop_shuffle()) {
            let files = numbered(3000);
            let mut siblings = SiblingPredictor::new(32);
            siblings.learn("/d", names(&files));
            let mut count = 0;
            for at in &order[..1000] {
                count += fetched(siblings.opened("/d", &files[*at as usize], at_most(64))).len();
            }
            // The first two files may come in a row by chance, and cost an initial window.
            prop_assert!(count <= 100, "{} files fetched", count);
        }

        /// Whatever is opened, only files of the directory are fetched that lie ahead, and no more than the limit at a time.
        #[test]
        fn fetches_keep_to_the_limit(opens in proptest::collection::vec(0u32..20, 0..300), limit in 1u32..10) {
            let files = numbered(20);
            let mut siblings = SiblingPredictor::new(32);
            siblings.learn("/d", names(&files));
            for at in opens {
                let more = fetched(siblings.opened("/d", &files[at as usize], at_most(limit)));
                prop_assert!(more.len() <= limit as usize);
                for name in &more {
                    let number = files.iter().position(|f| f == name);
                    prop_assert!(number.is_some_and(|n| n > at as usize && n < 20));
                }
            }
        }
    }
}
