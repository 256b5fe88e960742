//! Records which paths of the namespace changed, so that caches know what to drop.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// A path of the namespace that changed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PathChange {
    /// The absolute, normalized path.
    pub path: String,
    /// True if everything below the path may have changed too.
    pub recursive: bool,
}

impl PathChange {
    /// Returns a change that affects every path.
    pub fn everything() -> Self {
        Self {
            path: "/".to_owned(),
            recursive: true,
        }
    }

    /// Reports whether the change makes cached attributes, or the cached absence, of `path` invalid.
    pub fn concerns(&self, path: &str) -> bool {
        path == self.path || (self.recursive && is_below(path, &self.path))
    }

    /// Reports whether the change makes a cached listing of the directory `dir` invalid. It does if the changed path is
    /// an entry of `dir`, is `dir` itself, or is a directory above it whose whole tree changed.
    pub fn concerns_listing(&self, dir: &str) -> bool {
        self.concerns(dir) || parent(&self.path) == Some(dir)
    }

    /// Reports whether this change only gives a directory new times, and leaves its names as they
    /// are. That holds if `call`, all changes of the same call, begins with one of its entries.
    pub fn only_sets_times(&self, call: &[Self]) -> bool {
        let is_entry = |change: &Self| parent(&change.path) == Some(&self.path);
        !self.recursive && call.iter().take(2).any(is_entry)
    }
}

/// Reports whether `path` lies below the directory `dir`.
pub fn is_below(path: &str, dir: &str) -> bool {
    match path.strip_prefix(dir) {
        Some(rest) if dir == "/" => !rest.is_empty(),
        Some(rest) => rest.starts_with('/'),
        None => false,
    }
}

/// Returns the directory that holds the absolute `path`; `None` for the root.
pub fn parent(path: &str) -> Option<&str> {
    match path.rfind('/')? {
        0 if path.len() == 1 => None,
        0 => Some("/"),
        at => Some(&path[..at]),
    }
}

/// Returns the deepest path that is `a` or lies above it, and is `b` or lies above that.
pub fn common_ancestor<'a>(a: &'a str, b: &str) -> &'a str {
    let mut above = std::iter::successors(Some(a), |path| parent(path));
    above
        .find(|dir| *dir == b || is_below(b, dir))
        .unwrap_or("/")
}

/// Splits the absolute `path` into its directory and its name there; `None` for the root.
pub fn split(path: &str) -> Option<(&str, &str)> {
    Some((parent(path)?, path.rsplit('/').next()?))
}

/// A bounded log of the latest changes, numbered from 1.
///
/// A cache must not keep an answer that was overtaken by a change. So it reads [`seq`](Self::seq) before it asks the
/// store, and checks [`since`](Self::since) that number when the answer arrives.
#[derive(Debug)]
pub struct ChangeLog {
    // Changes are numbered instead of timed: the clocks of two hosts need not agree.
    latest: VecDeque<PathChange>,
    seq: u64,
    capacity: usize,
}

impl ChangeLog {
    /// Returns an empty log that keeps the latest `capacity` changes.
    pub const fn new(capacity: usize) -> Self {
        Self {
            latest: VecDeque::new(),
            seq: 0,
            capacity,
        }
    }

    /// Returns the number of the latest change; 0 if there was none.
    pub const fn seq(&self) -> u64 {
        self.seq
    }

    /// Appends a change and returns its number.
    pub fn push(&mut self, change: PathChange) -> u64 {
        self.seq += 1;
        self.latest.push_back(change);
        if self.latest.len() > self.capacity {
            self.latest.pop_front();
        }
        self.seq
    }

    /// Returns the changes after number `seq`. `None` means that the log dropped some of them, or never reached `seq`:
    /// then the caller must treat everything as changed.
    pub fn since(&self, seq: u64) -> Option<impl Iterator<Item = &PathChange>> {
        // A number from the future belongs to another log, such as that of a node before its restart.
        let new = usize::try_from(self.seq.checked_sub(seq)?).ok()?;
        let first = self.latest.len().checked_sub(new)?;
        Some(self.latest.range(first..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(path: &str, recursive: bool) -> PathChange {
        PathChange {
            path: path.to_owned(),
            recursive,
        }
    }

    #[test]
    fn a_change_concerns_its_path_and_the_listing_of_its_directory() {
        let file = change("/a/b", false);
        assert!(file.concerns("/a/b"));
        assert!(!file.concerns("/a/b/c") && !file.concerns("/a") && !file.concerns("/a/bc"));
        assert!(file.concerns_listing("/a") && file.concerns_listing("/a/b"));
        assert!(!file.concerns_listing("/") && !file.concerns_listing("/a/b/c"));
    }

    #[test]
    fn a_recursive_change_concerns_everything_below_its_path() {
        let tree = change("/a", true);
        assert!(tree.concerns("/a/b/c") && tree.concerns_listing("/a/b"));
        assert!(!tree.concerns("/ab") && !tree.concerns("/"));
        assert!(tree.concerns_listing("/"));
        let all = PathChange::everything();
        assert!(all.concerns("/") && all.concerns("/x/y") && all.concerns_listing("/x"));
    }

    #[test]
    fn the_parent_of_a_path_is_its_directory() {
        assert_eq!(parent("/"), None);
        assert_eq!(parent("/a"), Some("/"));
        assert_eq!(parent("/a/b"), Some("/a"));
    }

    #[test]
    fn a_log_returns_later_changes_or_none_if_it_lacks_some() {
        let mut log = ChangeLog::new(2);
        let news = |log: &ChangeLog, seq| -> Option<Vec<String>> {
            Some(log.since(seq)?.map(|c| c.path.clone()).collect())
        };
        assert_eq!(news(&log, 0), Some(vec![]));
        for path in ["/1", "/2", "/3"] {
            log.push(change(path, false));
        }
        assert_eq!(log.seq(), 3);
        assert_eq!(news(&log, 3), Some(vec![]));
        assert_eq!(news(&log, 1), Some(vec!["/2".into(), "/3".into()]));
        assert_eq!(news(&log, 0), None, "the first is forgotten");
        assert_eq!(news(&log, 4), None, "another log's number");
    }
}
