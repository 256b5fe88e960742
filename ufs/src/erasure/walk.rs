//! The keys that any disk has a file for, in byte order. Tombstones may be among them.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::disk::{Disk, OBJECTS, TOMBSTONES, if_present};
use super::fault::Fault;
use super::members::Members;
use super::{ErasureStore, tree};

/// Fewest names of a directory that is cached.
const MIN_CACHED_NAMES: usize = 1000;

/// Most bytes of cached names.
const MAX_CACHED_BYTES: u64 = 64 << 20;

/// Age from which the time of a directory differs from that of its next change.
const MIN_CACHED_AGE: Duration = Duration::from_secs(2);

/// Sorted names in a directory. Those of directories end in a slash.
type Names = Arc<Vec<String>>;

/// The time of a directory's last change, by place.
type ChangeTimes = Vec<(usize, Option<SystemTime>)>;

/// The names in large directories, by directory and the text with which they begin. Without it,
/// each page of a listing would read and sort the whole directory.
pub(super) type NameCache = moka::sync::Cache<String, (ChangeTimes, Names)>;

pub(super) fn new_name_cache() -> NameCache {
    let weigh = |_: &String, (_, names): &(ChangeTimes, Names)| {
        let bytes: usize = names
            .iter()
            .map(|name| name.len() + size_of::<String>())
            .sum();
        u32::try_from(bytes).unwrap_or(u32::MAX)
    };
    let builder = NameCache::builder().eviction_policy(moka::policy::EvictionPolicy::lru());
    builder
        .max_capacity(MAX_CACHED_BYTES)
        .weigher(weigh)
        .build()
}

/// A key, or a common prefix with its slash.
pub(super) enum Entry {
    Key(String),
    Prefix(String),
}

/// A depth-first walk, which holds the names of one directory at each level.
pub(super) struct Walk<'a> {
    store: &'a ErasureStore,
    after: Option<String>,
    /// Directories are entered, and not returned as prefixes.
    is_flat: bool,
    /// The tombstones that were set aside are included.
    has_tombstones: bool,
    levels: Vec<Level>,
}

struct Level {
    dir: String,
    names: Names,
    next: usize,
}

impl<'a> Walk<'a> {
    /// Begins with the first entry that begins with `prefix` and is greater than `after`.
    pub(super) async fn new(
        store: &'a ErasureStore,
        prefix: &str,
        after: Option<String>,
        is_flat: bool,
    ) -> Result<Self, Fault> {
        let mut walk = Self {
            store,
            after,
            is_flat,
            has_tombstones: false,
            levels: Vec::new(),
        };
        walk.enter(prefix).await?;
        Ok(walk)
    }

    /// Begins a walk through all keys that are greater than `after`, with all tombstones.
    pub(super) async fn for_repair(
        store: &'a ErasureStore,
        after: Option<String>,
    ) -> Result<Self, Fault> {
        let mut walk = Self {
            store,
            after,
            is_flat: true,
            has_tombstones: true,
            levels: Vec::new(),
        };
        walk.enter("").await?;
        Ok(walk)
    }

    pub(super) async fn next(&mut self) -> Result<Option<Entry>, Fault> {
        while let Some(level) = self.levels.last_mut() {
            let Some(name) = level.names.get(level.next) else {
                self.levels.pop();
                continue;
            };
            level.next += 1;
            match Entry::new(&level.dir, name) {
                Entry::Prefix(dir) if self.is_flat => self.enter(&dir).await?,
                entry => return Ok(Some(entry)),
            }
        }
        Ok(None)
    }

    async fn enter(&mut self, prefix: &str) -> Result<(), Fault> {
        let (dir, mut names) = (tree::split(prefix).0, self.store.all_names(prefix).await?);
        if self.has_tombstones {
            let mut all = self.store.names_in(TOMBSTONES, prefix, usize::MAX).await?;
            if !all.is_empty() {
                all.extend_from_slice(&names);
                all.sort();
                all.dedup();
                names = Arc::new(all);
            }
        }
        let is_passed = |name: &String, after: &str| match Entry::new(dir, name) {
            Entry::Prefix(below) if self.is_flat && after.starts_with(&below) => false,
            entry => entry.text() <= after,
        };
        let next = self.after.as_ref().map_or(0, |after| {
            names.partition_point(|name| is_passed(name, after))
        });
        self.levels.push(Level {
            dir: dir.to_owned(),
            names,
            next,
        });
        Ok(())
    }
}

impl Entry {
    pub(super) fn new(dir: &str, name: &str) -> Self {
        match name.ends_with('/') {
            true => Self::Prefix([dir, name].concat()),
            false => Self::Key([dir, name].concat()),
        }
    }

    pub(super) fn text(&self) -> &str {
        match self {
            Self::Key(text) | Self::Prefix(text) => text,
        }
    }
}

impl ErasureStore {
    /// Returns the names in the directory of `prefix` that begin with the rest of it.
    async fn all_names(&self, prefix: &str) -> Result<Names, Fault> {
        if let Some((times, names)) = self.names.get(prefix)
            && times == self.change_times(prefix).await?
        {
            return Ok(names);
        }
        let settled = SystemTime::now() - MIN_CACHED_AGE;
        let names = Arc::new(self.some_names(prefix, usize::MAX).await?);
        // A change among continued names leaves the time of the directory as it is.
        if names.len() >= MIN_CACHED_NAMES && names.iter().all(|name| name.len() <= tree::MAX_PIECE)
        {
            let times = self.change_times(prefix).await?;
            if times.iter().all(|(_, time)| *time < Some(settled)) {
                self.names
                    .insert(prefix.to_owned(), (times, Arc::clone(&names)));
            }
        }
        Ok(names)
    }

    /// Returns about `most` names from each disk, sorted. If the result has fewer, it is complete.
    pub(super) async fn some_names(&self, prefix: &str, most: usize) -> Result<Vec<String>, Fault> {
        self.names_in(OBJECTS, prefix, most).await
    }

    /// Does the same as [`some_names`](Self::some_names) in the tree `root` of the disks.
    async fn names_in(
        &self,
        root: &'static str,
        prefix: &str,
        most: usize,
    ) -> Result<Vec<String>, Fault> {
        let start = tree::split(prefix).1.to_owned();
        let read = move |path: &Path| {
            let mut names = tree::read_names(path, &start, most)?;
            names.sort_unstable();
            Ok(names)
        };
        let mut lists = self.in_directory(root, prefix, read).await?;
        lists.dedup_by(|a, b| a.1 == b.1);
        let mut names: Vec<_> = lists.into_iter().flat_map(|(_, names)| names).collect();
        names.sort();
        names.dedup();
        Ok(names)
    }

    async fn change_times(&self, prefix: &str) -> Result<ChangeTimes, Fault> {
        self.in_directory(OBJECTS, prefix, |path| {
            if_present(path.metadata().and_then(|dir| dir.modified()))
        })
        .await
    }

    /// Runs `job` with the path of the directory of `prefix` on all disks. Fails unless those that
    /// answer have every key between them.
    async fn in_directory<T: Send + 'static>(
        &self,
        root: &'static str,
        prefix: &str,
        job: impl Fn(&Path) -> io::Result<T> + Send + Sync + 'static,
    ) -> Result<Vec<(usize, T)>, Fault> {
        let dir = tree::split(prefix).0.to_owned();
        let run = Arc::new(move |disk: &Arc<Disk>| {
            let value = job(&tree::directory_path(disk.home.join(root), &dir))?;
            disk.check_present().map(|()| (disk.place, value))
        });
        let ask = |members: Arc<Members>| {
            let (quorum, run) = (self.reading(self.geometry.data), Arc::clone(&run));
            let answers = quorum.each(&members.disks, move |disk| run(disk));
            async move {
                let answers = answers.await.enough()?;
                let whole = answers.done.iter().filter(|(disk, _)| !disk.is_rebuilding);
                match (whole.count(), self.geometry.witnesses()) {
                    (have, need) if have < need => Err(Fault::TooFewDisks {
                        have,
                        need,
                        failures: Vec::new(),
                    }),
                    _ => Ok(answers.values()),
                }
            }
        };
        self.with_members(ask, |_| false).await
    }
}
