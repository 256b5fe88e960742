//! Notices that programs walk through many small directories of a mount, and decides which keys are
//! listed ahead for them. Pure: time is an argument.
//!
//! A *window* is one page of keys, listed without a delimiter. It has the entries of hundreds of
//! small directories, and expires like their listings. A walk in the order of the store gets the
//! window that begins at its next directory, and the one after that before it is needed. A walk in another order gets a *sweep*: all windows of
//! the directory above, again and again. `find` needs that, since it sorts a large directory by
//! inode numbers. A store that cannot begin at any key gives its windows only in order, from the
//! start of a tree. These are paid for like those of a sweep.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use millpond_names::{DirectoryScan, FlatListing, KeyRange, NamesPage, PageKeys};
use millpond_proto::change::{common_ancestor, is_below, parent};
use millpond_ufs::UfsEntry;

/// Number of entries from which on a page is worth its request.
pub(crate) const LARGE_PAGE: usize = 100;

/// Time without a listing after which a walk is over.
pub(super) const IDLE_LIMIT: Duration = Duration::from_secs(5);

/// Number of small directories that cost a request each before a window is tried.
const REQUESTS_TO_TRY: u32 = 32;

/// Number of directories that a window has to answer for, to earn the next one.
const USEFUL_HITS: u32 = 8;

/// A walk has to read one in so many keys of a window before the next one is listed ahead.
const KEYS_PER_READ_KEY: usize = 4;

/// Number of directories that pay for one window of a sweep.
const SWEPT_WINDOW_PRICE: u32 = 2;

/// Most directories that count towards sweeps. A sweep that needs more is not worth trying.
const MAX_SAVINGS: u32 = 4096;

/// Most windows of a walk without sweeps, and of one with them.
const MAX_WINDOWS: usize = 16;
pub(super) const MAX_SWEPT_WINDOWS: usize = 256;

/// The place at which a window is to begin.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct WindowStart {
    /// The path of the tree whose keys are listed.
    pub(super) root: String,
    /// The key of the first directory that is wanted.
    pub(super) dir: String,
    /// The text after which the store is to begin.
    pub(super) after: String,
}

impl WindowStart {
    /// Returns the start at the directory with the key `dir`, before which no key is known.
    pub(super) fn guessed(root: &str, dir: &str) -> Self {
        Self {
            root: root.to_owned(),
            dir: dir.to_owned(),
            // The dot precedes the slash. So this skips names that only begin with that of `dir`.
            after: format!("{dir}.~"),
        }
    }
}

/// One page of keys.
#[derive(Debug)]
pub(super) struct KeyWindow {
    keys: FlatListing,
    pub(super) asked_at: Instant,
    /// The number of the last change that was known when the store was asked.
    pub(super) seq: u64,
    /// The start of the next window, until that is asked for.
    successor: Option<WindowStart>,
    /// Number of entries that the walk has to read before then.
    entries_to_read: usize,
}

impl KeyWindow {
    /// Returns the window with `entries`, which are all keys of the tree `root` in `range`.
    pub(super) fn new(
        root: &str,
        range: KeyRange,
        entries: &[UfsEntry],
        asked_at: Instant,
        seq: u64,
    ) -> Self {
        let mut keys = FlatListing::new(0, root.to_owned());
        let page = NamesPage::encode(entries).pop();
        keys.add_page(range, page.map_or(PageKeys::None, PageKeys::Resident));
        Self {
            keys,
            asked_at,
            seq,
            successor: None,
            entries_to_read: entries.len() / KEYS_PER_READ_KEY,
        }
    }

    /// Notes that this window begins at the directory with the key `dir`, and is followed by more
    /// keys than `entries`. The next one begins at the directory that this one cuts: one of that
    /// depth, or a subdirectory if `dir` fills this window.
    pub(super) fn set_successor(&mut self, root: &str, dir: &str, entries: &[UfsEntry]) {
        let last = entries.last().map_or("", |entry| &entry.name);
        let levels = dir.split('/').count() + usize::from(is_below(last, dir));
        let ends = last.match_indices('/').take(levels);
        let cut = ends.last().map(|(end, _)| &last[..end]);
        let is_further = |cut: &&str| *cut > dir;
        self.successor = cut.filter(is_further).map(|cut| {
            let mut start = WindowStart::guessed(root, cut);
            // A window proves a directory only if it also has a key before it.
            let earlier = entries.iter().filter(|entry| entry.name < start.after);
            if let Some(entry) = earlier.rev().nth(1) {
                start.after.clone_from(&entry.name);
            }
            start
        });
    }

    /// Returns the entries of `dir`, if all of them lie in this window.
    fn entries_of(&self, dir: &str) -> Option<Vec<UfsEntry>> {
        let mut scan = DirectoryScan::default();
        self.keys.list(dir, &mut scan, usize::MAX, &[]).ok()?;
        Some(scan.entries)
    }

    /// Reports whether this window has the beginning of `dir`, with many subdirectories.
    fn shows_many_below(&self, dir: &str) -> bool {
        let mut scan = DirectoryScan::default();
        // The scan keeps what it has found up to the end of the window.
        let _ = self.keys.list(dir, &mut scan, LARGE_PAGE, &[]);
        let subdirectories = scan.entries.iter().filter(|it| it.metadata.is_directory());
        subdirectories.count() >= USEFUL_HITS as usize
    }
}

/// The keys to list for a directory that no window has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeysToList {
    None,
    Window,
    WindowAndSweep,
}

/// The listings of one mount that follow each other without a pause.
#[derive(Debug)]
pub(super) struct Walk {
    pub(super) began: Instant,
    used_at: Instant,
    /// The latest is first.
    windows: VecDeque<KeyWindow>,
    /// The last small directories that have cost a request. Listing one again and again is no walk.
    recent: VecDeque<String>,
    /// Number of those since the last window was tried, less the large ones.
    requests: u32,
    /// Number of directories that windows have had since then.
    hits: u32,
    last_hit: String,
    /// The window that is to be listed ahead.
    due_window: Option<WindowStart>,
    /// Number of names in the path of the last tree that was paged from its start.
    paged_depth: usize,
    /// True if the last window had many neighbours of its first directory.
    is_shallow: bool,
    /// Number of small directories that have not yet paid for a sweep.
    savings: u32,
    /// The savings with which a sweep begins. Doubled whenever they do not last.
    savings_to_sweep: u32,
    is_sweeping: bool,
    max_windows: usize,
    /// The smallest tree with all directories so far. No window reaches beyond it.
    root: Option<String>,
}

impl Walk {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            began: now,
            used_at: now,
            windows: VecDeque::new(),
            recent: VecDeque::new(),
            requests: 0,
            hits: 0,
            last_hit: String::new(),
            due_window: None,
            paged_depth: 0,
            is_shallow: false,
            savings: 0,
            savings_to_sweep: REQUESTS_TO_TRY,
            is_sweeping: false,
            max_windows: MAX_WINDOWS,
            root: None,
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        now - self.used_at > IDLE_LIMIT
    }

    /// Reports whether the last directory that a window had lies below `tree`, and was listed after `time`.
    pub(super) fn has_listed_below(&self, tree: &str, time: Instant) -> bool {
        self.used_at > time && is_below(&self.last_hit, tree)
    }

    /// Counts the first page of `dir`, which has cost a request and has `entries` entries.
    pub(super) fn count_request(&mut self, dir: &str, entries: usize, now: Instant) {
        self.used_at = now;
        self.grow_to(dir);
        if entries >= LARGE_PAGE {
            self.requests = self.requests.saturating_sub(1);
        } else if !self.recent.iter().any(|known| known == dir) {
            self.recent.push_front(dir.to_owned());
            self.recent.truncate(REQUESTS_TO_TRY as usize);
            self.requests += 1;
            self.save();
        }
    }

    /// Returns the entries of `dir` from a window that `is_valid`, and the time of that window.
    pub(super) fn list(
        &mut self,
        dir: &str,
        is_valid: impl Fn(&KeyWindow) -> bool,
        now: Instant,
    ) -> Option<(Vec<UfsEntry>, Instant)> {
        let found = self.windows.iter_mut().find_map(|window| {
            let entries = window.entries_of(dir).filter(|_| is_valid(window))?;
            window.entries_to_read = window.entries_to_read.saturating_sub(entries.len());
            if window.entries_to_read == 0 && window.successor.is_some() {
                self.due_window = window.successor.take();
            }
            Some((entries, window.asked_at))
        })?;
        self.used_at = now;
        self.hits = self.hits.saturating_add(1);
        dir.clone_into(&mut self.last_hit);
        self.save();
        Some(found)
    }

    /// Returns the start of the window that the walk will soon need, once.
    pub(super) fn take_due_window(&mut self) -> Option<WindowStart> {
        self.due_window.take().filter(|_| !self.is_sweeping)
    }

    fn save(&mut self) {
        self.savings = MAX_SAVINGS.min(self.savings + 1);
    }

    /// Reports whether the latest windows have reached `dir`, and it has many subdirectories. A
    /// window of its own would hardly reach its end, and would repeat those.
    pub(super) fn has_reached_large(&self, dir: &str) -> bool {
        let mut latest = self.windows.iter().take(2);
        !self.is_sweeping && latest.any(|window| window.shows_many_below(dir))
    }

    /// Decides which keys a directory gets that no window has, and counts them as tried.
    pub(super) fn take_keys_to_list(&mut self) -> KeysToList {
        let was_useful = self.hits >= USEFUL_HITS;
        if !was_useful && self.requests < REQUESTS_TO_TRY {
            return KeysToList::None;
        }
        self.hits = 0;
        self.requests = 0;
        let was_shallow = std::mem::take(&mut self.is_shallow);
        if was_useful || !was_shallow || self.is_sweeping || self.savings < self.savings_to_sweep {
            return KeysToList::Window;
        }
        self.is_sweeping = true;
        self.max_windows = MAX_SWEPT_WINDOWS;
        KeysToList::WindowAndSweep
    }

    /// Decides which tree is paged from its start for `dir`, and counts it as tried. Returns the
    /// number of levels by which it lies above `dir`.
    ///
    /// It is the smallest one with most of the directories that have cost a request. For as long
    /// as that pays, the following trees have the same depth.
    pub(super) fn take_tree_to_page(&mut self, dir: &str) -> Option<usize> {
        if self.savings < self.savings_to_sweep {
            return None;
        }
        let depth = dir.matches('/').count();
        if self.hits < USEFUL_HITS || depth < self.paged_depth {
            let has_most = |tree: &str| {
                let within = self.recent.iter().filter(|dir| is_below(dir, tree));
                within.count() > self.recent.len() / 2
            };
            if self.requests < REQUESTS_TO_TRY {
                return None;
            }
            let mut above = std::iter::successors(Some(dir), |dir| parent(dir));
            self.paged_depth = depth - above.position(has_most)?;
        }
        self.hits = 0;
        self.requests = 0;
        self.max_windows = MAX_SWEPT_WINDOWS;
        Some(depth - self.paged_depth)
    }

    /// Records that the window which begins at the directory with the key `dir` has `entries`.
    /// Above deep trees a sweep would list far more than the walk looks at.
    pub(super) fn note_depth(&mut self, dir: &str, entries: &[UfsEntry]) {
        let above = dir.rfind('/').map_or("", |at| &dir[..=at]);
        self.is_shallow = has_many_directories(entries, above, 1);
    }

    pub(super) fn add_window(&mut self, window: KeyWindow) {
        self.windows.push_front(window);
        self.windows.truncate(self.max_windows);
    }

    /// Takes the price of one window of the sweep from the savings. Returns false if they are used up.
    pub(super) const fn pay_for_swept_window(&mut self) -> bool {
        let can_pay = self.savings >= SWEPT_WINDOW_PRICE;
        self.savings = self.savings.saturating_sub(SWEPT_WINDOW_PRICE);
        can_pay
    }

    /// Records the end of the sweep. Unless it `has_lasted`, the next one needs twice the savings.
    pub(super) const fn end_sweep(&mut self, has_lasted: bool) {
        self.is_sweeping = false;
        if !has_lasted {
            self.savings_to_sweep = self.savings_to_sweep.saturating_mul(2);
        }
    }

    /// Makes the tree of the walk hold `dir`, and returns its root.
    pub(super) fn grow_to(&mut self, dir: &str) -> &str {
        let root = self
            .root
            .as_deref()
            .map_or(dir, |root| common_ancestor(dir, root));
        self.root.insert(root.to_owned())
    }
}

/// Reports whether `entries` lie in enough directories to pay for a window. Only those count that
/// are `depth` levels below the text `above`.
pub(super) fn has_many_directories(entries: &[UfsEntry], above: &str, depth: usize) -> bool {
    let dirs = entries.iter().filter_map(|entry| {
        let rest = entry.name.strip_prefix(above)?;
        let (end, _) = rest.match_indices('/').take(depth).last()?;
        Some(&rest[..end])
    });
    let mut dirs: Vec<_> = dirs.collect();
    dirs.dedup();
    dirs.len() >= USEFUL_HITS as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_different_small_directories_earn_a_window() {
        let earned = |dirs: usize, entries: usize| {
            let now = Instant::now();
            let mut walk = Walk::new(now);
            for n in 0..100 {
                walk.count_request(&format!("/d/{}", n % dirs), entries, now);
            }
            walk.take_keys_to_list()
        };
        assert_eq!(earned(100, 3), KeysToList::Window);
        assert_eq!(earned(5, 3), KeysToList::None);
        assert_eq!(earned(100, LARGE_PAGE), KeysToList::None);
    }

    #[test]
    fn the_window_of_the_cut_directory_is_due_once_a_quarter_is_read() {
        let now = Instant::now();
        let entry = |n: usize| UfsEntry {
            name: format!("set/{:02}/{}", n / 4, n % 4),
            metadata: millpond_ufs::Metadata::file(1, None, None),
        };
        let entries: Vec<_> = (0..62).map(entry).collect();
        // The window begins at the first sample, or at the directory of all samples.
        for start in ["set/00", "set"] {
            let range = KeyRange::new(String::new(), Some("set/15/1".to_owned()));
            let mut window = KeyWindow::new("/m", range, &entries, now, 0);
            window.set_successor("/m", start, &entries);
            let mut walk = Walk::new(now);
            walk.add_window(window);
            assert!(walk.has_reached_large("/m/set") && !walk.has_reached_large("/m/set/15"));
            let due = (0..15).filter_map(|sample| {
                walk.list(&format!("/m/set/{sample:02}"), |_| true, now)?;
                Some((sample, walk.take_due_window()?))
            });
            let next = WindowStart {
                root: "/m".to_owned(),
                dir: "set/15".to_owned(),
                after: "set/14/2".to_owned(),
            };
            assert_eq!(due.collect::<Vec<_>>(), [(3, next)]);
        }
    }
}
