//! Recognises directories whose files are opened in order, and predicts the next ones. Pure.
//!
//! The order is that of the last complete listing that this client saw. If the reader follows another order, files whose
//! names rise from open to open count as read in the order of their names. A directory that was not listed yet is listed
//! once names rise. A reader that has gone through one directory in order is expected to do the same in the next.

use std::ops::Range;
use std::sync::Arc;

use hashlink::LinkedHashMap;

use super::FileNames;

/// Most readers of one directory that are followed.
const STREAMS: usize = 4;

/// Consecutive opens, after the first, from which on the next files are fetched.
// In random order, three files in a row come about by chance now and then, and cost a first window of files.
const BELIEVED: u32 = 2;

/// Opens with rising names after which the reader counts as following the order of the names.
const RISING: u32 = 8;

/// Most opens elsewhere between two with rising names, for these to have their directory listed early.
// In a shuffled epoch over many directories, every sixth directory has three rising names by chance.
const MAX_GAP: u64 = 32;

/// Directories that a reader may begin, and is expected to read in order, after it has finished one in order.
// More than one, because its threads may be in several small directories at the same time.
const TRUSTED_DIRECTORIES: u32 = 3;

/// Most names that a reader may skip.
const SLACK: u32 = 3;

/// Number of files that are fetched ahead at first.
const FIRST_WINDOW: u32 = 4;

/// A window of this many files advances by a quarter at a time, so that files on one node can share a request.
const WIDE_WINDOW: u32 = 64;

/// Most bytes of names that are kept for all directories.
const MAX_ALL: usize = 4 << 20;

/// Most directories that are followed.
const MAX_DIRECTORIES: usize = 256;

/// The action to take after a file was opened.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Advice {
    /// Nothing.
    Nothing,
    /// Fetch these files of the directory.
    Fetch(Vec<String>),
    /// List the directory: its files are opened in order, and their names are not known.
    List,
}

/// Limits for the files that are fetched ahead of a reader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SiblingLimits {
    /// The most that are fetched and not opened.
    pub(crate) window: u32,
    /// The most that are added now.
    pub(crate) more: u32,
}

impl SiblingLimits {
    pub(crate) const fn at_most(window: u32) -> Self {
        Self {
            window,
            more: window,
        }
    }
}

/// The directories in which files are opened.
#[derive(Debug, Default)]
pub(crate) struct SiblingPredictor {
    /// The least recently used is first.
    directories: LinkedHashMap<Arc<str>, FollowedDirectory>,
    weight: usize,
    clock: u64,
    walk: TreeWalk,
}

/// A reader that goes through one directory after the other.
#[derive(Debug, Default)]
struct TreeWalk {
    /// Further directories in which it is expected to keep the order.
    trusted: u32,
    /// Files that were fetched ahead of it at the end of its last directory.
    window: u32,
}

/// A directory in which files are opened.
#[derive(Debug, Default)]
struct FollowedDirectory {
    names: Option<FileNames>,
    streams: [OpenSequence; STREAMS],
    /// The name that was opened last.
    last: Box<str>,
    rising: u32,
    /// True once a listing was asked for.
    has_asked: bool,
    used: u64,
}

/// One reader's opens in the order of the directory.
#[derive(Debug, Default, Clone, Copy)]
struct OpenSequence {
    next: u32,
    run: u32,
    window: u32,
    /// End of the range of names that was already suggested.
    ahead: u32,
    /// Time of its last use; 0 if the slot is free.
    used: u64,
}

impl SiblingPredictor {
    /// Reports whether the names in `dir` are known.
    pub(crate) fn knows(&self, dir: &str) -> bool {
        let directory = self.directories.get(dir);
        directory.is_some_and(|directory| directory.names.is_some())
    }

    /// Reports whether anything in `dir` was opened lately.
    pub(crate) fn was_entered(&self, dir: &str) -> bool {
        let directory = self.directories.get(dir);
        directory.is_some_and(|directory| !directory.last.is_empty())
    }

    /// Forgets the names in `dir`.
    pub(crate) fn forget(&mut self, dir: &str) {
        let names = self
            .directories
            .get_mut(dir)
            .and_then(|known| known.names.take());
        self.weight -= names.map_or(0, |names| names.weight());
    }

    /// Stores the names in `dir`, in the order of its listing.
    pub(crate) fn learn(&mut self, dir: &str, mut names: FileNames) {
        names.build_index();
        self.clock += 1;
        self.weight += names.weight();
        let directory = self.directory(dir);
        directory.streams = Default::default();
        // The opens that came before the names count, but the next one still has to confirm the order.
        if let Some(at) = names.index_of(&directory.last) {
            directory.streams[0] = OpenSequence {
                next: at + 1,
                run: directory.rising.min(BELIEVED - 1),
                used: directory.used,
                ..OpenSequence::default()
            };
        }
        let before = directory.names.replace(names);
        let before = before.map_or(0, |names| names.weight());
        self.weight -= before;
        self.make_room();
    }

    /// Expects the next directory that is entered to be read in order, with `window` names fetched ahead at once.
    pub(crate) fn expect_order(&mut self, window: u32) {
        let trusted = self.walk.trusted.max(1);
        self.walk = TreeWalk { trusted, window };
    }

    /// Records that `name` in `dir` was opened, and returns what to fetch or list next.
    pub(crate) fn opened(&mut self, dir: &str, name: &str, limits: SiblingLimits) -> Advice {
        self.clock += 1;
        let before = self.weight;
        let walks_in = self.walk.trusted > 0 && !self.was_entered(dir);
        self.walk.trusted -= u32::from(walks_in);
        let window = self.walk.window;
        let last_open = self.directories.get(dir).map(|known| known.used);
        let is_close = last_open.is_some_and(|used| self.clock - used <= MAX_GAP);
        let directory = self.directory(dir);
        if *directory.last == *name {
            return Advice::Nothing;
        }
        directory.note_rising(name);
        if walks_in {
            directory.streams[0] = OpenSequence {
                run: BELIEVED,
                window,
                used: directory.used,
                ..OpenSequence::default()
            };
        }
        let rising_to_list = if is_close { BELIEVED } else { RISING };
        let mut change = 0;
        match &directory.names {
            Some(names) if directory.rising == RISING && !names.is_sorted() => {
                let in_order = names.in_order();
                change = in_order.weight() as isize - names.weight() as isize;
                directory.names = Some(in_order);
                directory.streams = Default::default();
            }
            None if !directory.has_asked && (walks_in || directory.rising >= rising_to_list) => {
                directory.has_asked = true;
                self.make_room();
                return Advice::List;
            }
            Some(_) | None => {}
        }
        let ahead = directory.advance(name, limits);
        let advice = match (ahead, &directory.names) {
            (Some(ahead), Some(names)) => {
                Advice::Fetch(ahead.map(|number| names.name(number).to_owned()).collect())
            }
            _ => Advice::Nothing,
        };
        if let Some(window) = directory.window_at_end() {
            let trusted = TRUSTED_DIRECTORIES;
            self.walk = TreeWalk { trusted, window };
        }
        self.weight = before.saturating_add_signed(change);
        self.make_room();
        advice
    }

    /// Returns the state of `dir`, which is new if there was none.
    fn directory(&mut self, dir: &str) -> &mut FollowedDirectory {
        let entry = self.directories.entry(Arc::from(dir));
        // This also moves a known directory to the end.
        let directory = entry.or_insert_with(FollowedDirectory::default);
        directory.used = self.clock;
        directory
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

    /// Returns the window of the reader that has just opened the last file, if it came there in order.
    fn window_at_end(&self) -> Option<u32> {
        let count = self.names.as_ref()?.len();
        let has_ended =
            |s: &&OpenSequence| s.used == self.used && s.next == count && s.run >= BELIEVED;
        Some(self.streams.iter().find(has_ended)?.window)
    }

    /// Records that `name` was opened, and returns the indexes of the names to fetch; `None` if it follows no order.
    fn advance(&mut self, name: &str, limits: SiblingLimits) -> Option<Range<u32>> {
        let names = self.names.as_ref()?;
        let (at, count) = (names.index_of(name)?, names.len());
        let continues = |s: &OpenSequence| {
            let slack = if s.run >= BELIEVED { SLACK } else { 0 };
            s.used > 0 && (s.next..=s.next + slack).contains(&at)
        };
        let Some(stream) = self.streams.iter_mut().find(|s| continues(s)) else {
            // Threads that share one order overtake each other. The late ones are no further readers.
            let is_late =
                |s: &OpenSequence| s.run >= BELIEVED && at < s.next && s.next - at <= SLACK + 1;
            if self.streams.iter().any(is_late) {
                return None;
            }
            let free = self.streams.iter_mut().min_by_key(|s| s.used)?;
            *free = OpenSequence {
                next: at + 1,
                used: self.used,
                ..OpenSequence::default()
            };
            return None;
        };
        stream.used = self.used;
        stream.next = at + 1;
        stream.run = stream.run.saturating_add(1);
        if stream.run < BELIEVED {
            return None;
        }
        stream.window = (stream.window * 2).max(FIRST_WINDOW).min(limits.window);
        let from = stream.ahead.max(stream.next);
        let to = (stream.next + stream.window).min(count);
        let is_worth = stream.window < WIDE_WINDOW || to == count || to >= from + stream.window / 4;
        let to = to.min(from + limits.more);
        if from >= to || !is_worth {
            return None;
        }
        stream.ahead = to;
        Some(from..to)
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

    fn numbered(count: u32) -> Vec<String> {
        (0..count).map(|n| format!("f{n:05}")).collect()
    }

    fn fetched(advice: Advice) -> Vec<String> {
        match advice {
            Advice::Fetch(names) => names,
            Advice::Nothing | Advice::List => Vec::new(),
        }
    }

    #[test]
    fn files_are_fetched_ahead_from_the_third_in_order_on() {
        let files = numbered(200);
        let mut siblings = SiblingPredictor::default();
        siblings.learn("/d", names(&files));
        let mut ahead = 0;
        for (at, name) in files.iter().enumerate() {
            let more = fetched(siblings.opened("/d", name, SiblingLimits::at_most(64)));
            if at < 2 {
                assert_eq!(more, [] as [&str; 0]);
            }
            if at == 2 {
                assert_eq!(more, files[3..7]);
            }
            if let Some(first) = more.first() {
                assert_eq!(*first, files[ahead.max(at + 1)]);
                ahead = ahead.max(at + 1) + more.len();
            }
            assert!(ahead <= at + 1 + 64);
        }
        assert_eq!(ahead, 200, "all but the first three");
    }

    #[test]
    fn several_readers_of_one_directory_are_each_followed() {
        let files = numbered(400);
        let mut siblings = SiblingPredictor::default();
        siblings.learn("/d", names(&files));
        let mut count = [0; 4];
        for step in 0..100 {
            for (reader, count) in count.iter_mut().enumerate() {
                let name = &files[reader * 100 + step];
                *count += fetched(siblings.opened("/d", name, SiblingLimits::at_most(16))).len();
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
        let mut siblings = SiblingPredictor::default();
        siblings.learn("/d", names(&listed));
        let mut count = 0;
        for name in &files {
            count += fetched(siblings.opened("/d", name, SiblingLimits::at_most(64))).len();
        }
        assert!(count >= 35, "{count}");
    }

    #[test]
    fn an_unknown_directory_is_listed_once_if_its_names_rise() {
        let files = numbered(50);
        for (step, expected) in [(1, vec![2]), (27, vec![])] {
            let mut siblings = SiblingPredictor::default();
            let mut open = |at: usize| {
                siblings.opened("/d", &files[at * step % 50], SiblingLimits::at_most(64))
            };
            let asked: Vec<_> = (0..50).filter(|at| open(*at) == Advice::List).collect();
            assert_eq!(asked, expected);
        }
    }

    #[test]
    fn a_reader_of_one_directory_after_the_other_is_followed_from_the_first_file() {
        let files = numbered(10);
        let mut siblings = SiblingPredictor::default();
        for dir in ["/a", "/b", "/c", "/e"] {
            siblings.learn(dir, names(&files));
        }
        for name in &files {
            siblings.opened("/a", name, SiblingLimits::at_most(64));
        }
        assert_eq!(
            fetched(siblings.opened("/b", &files[0], SiblingLimits::at_most(64))),
            files[1..]
        );
        assert_eq!(
            siblings.opened("/c", &files[6], SiblingLimits::at_most(64)),
            Advice::Nothing
        );
        assert_eq!(
            siblings.opened("/d", &files[0], SiblingLimits::at_most(64)),
            Advice::List
        );
        // It has finished none of the last three.
        assert_eq!(
            siblings.opened("/e", &files[0], SiblingLimits::at_most(64)),
            Advice::Nothing
        );
    }

    #[test]
    fn opens_before_the_listing_count() {
        let files = numbered(10);
        let mut siblings = SiblingPredictor::default();
        for name in &files[..3] {
            siblings.opened("/d", name, SiblingLimits::at_most(64));
        }
        siblings.learn("/d", names(&files));
        assert_eq!(
            fetched(siblings.opened("/d", &files[3], SiblingLimits::at_most(64))),
            files[4..8]
        );
    }

    #[test]
    fn the_memory_for_names_and_directories_is_bounded() {
        let mut siblings = SiblingPredictor::default();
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
            siblings.opened(&format!("/many/{dir}"), "x", SiblingLimits::at_most(64));
            assert!(siblings.directories.len() <= MAX_DIRECTORIES);
        }
    }

    proptest! {
        #[test]
        fn files_in_random_order_are_not_fetched_ahead(order in Just((0u32..300).collect::<Vec<_>>()).prop_shuffle()) {
            let files = numbered(300);
            let mut siblings = SiblingPredictor::default();
            siblings.learn("/d", names(&files));
            let mut count = 0;
            for at in &order {
                count += fetched(siblings.opened("/d", &files[*at as usize], SiblingLimits::at_most(64))).len();
            }
            // Three files in a row may come about by chance, and cost a first window. In 100,000 random orders, at most
            // 41 files were fetched.
            prop_assert!(count <= 100, "{} files fetched", count);
        }

        /// Whatever is opened, only files of the directory are fetched, and no more than the limit ahead of a reader.
        #[test]
        fn fetches_keep_to_the_limit(opens in proptest::collection::vec(0u32..20, 0..300), limit in 1u32..10) {
            let files = numbered(20);
            let mut siblings = SiblingPredictor::default();
            siblings.learn("/d", names(&files));
            for at in opens {
                let more = fetched(siblings.opened("/d", &files[at as usize], SiblingLimits::at_most(limit)));
                prop_assert!(more.len() <= limit as usize);
                for name in &more {
                    let number = files.iter().position(|f| f == name);
                    prop_assert!(number.is_some_and(|n| n > at as usize && n <= (at + limit) as usize));
                }
            }
        }
    }
}
