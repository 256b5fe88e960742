//! Notices directories in which a program creates many files, and keeps what is known of absent names there.
//!
//! Such a program looks up each new name first. Each look-up would ask the store, while one request for a group of names
//! answers for all that begin alike. A group has a limited size: the more names the directory has, the longer is their
//! common beginning. So the cost of a new file does not depend on the size of its directory.
//!
//! Time is an argument, so that tests need not wait.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millpond_proto::PathChange;
use millpond_proto::change::split;
use millpond_ufs::NamePage;
use parking_lot::Mutex;

use crate::name_group::NameGroup;

/// Names within [`WINDOW`] after which groups of names are listed.
const FIRST: u32 = 3;

/// Time within which names count together, and after which a burst ends without any.
const WINDOW: Duration = Duration::from_secs(1);

/// Most names of a group.
// A thousand sequential numbers do not fit, so groups of numbers have a hundred names. Short answers are fast.
pub const LARGEST_GROUP: usize = 512;

/// A group with fewer names than this is small: the next one may have a shorter beginning.
const SMALL: usize = LARGEST_GROUP / 8;

/// New files that are needed for a group to be listed again before it expires.
const FOR_A_GROUP: u32 = 8;

/// Number of listed groups after which their use is judged.
const GROUPS_PER_REVIEW: u32 = 16;

/// Answers that a group has to give on average.
const MIN_ANSWERS_PER_GROUP: u32 = 3;

/// Time for which names are looked up one by one after groups were of little use, or the store could not list them.
const PAUSE: Duration = Duration::from_secs(60);

/// Most directories that are watched at a time.
const DIRECTORIES: usize = 256;

/// Most groups that are kept in all directories together.
const GROUPS: usize = 32;

/// The directories in which names are looked up in vain, or files are created.
#[derive(Debug, Default)]
pub struct CreateBursts(Mutex<HashMap<Box<str>, DirectoryBurst>>);

/// The activity in one directory, and its groups of names.
#[derive(Debug)]
struct DirectoryBurst {
    since: Instant,
    /// Names that were looked up in vain or created since then.
    names: u32,
    /// End of the burst, unless more names come.
    until: Instant,
    /// Names are looked up one by one until then.
    paused_until: Instant,
    /// Bytes that the names of the next group have in common.
    start_len: usize,
    /// Fewest such bytes. With fewer, a group had too many names.
    least_len: usize,
    /// Groups that were listed since their use was judged, and the look-ups that they answered.
    listed: u32,
    answered: u32,
    groups: Vec<NameGroup>,
}

impl DirectoryBurst {
    /// Returns the state of a directory without any activity.
    const fn new(now: Instant) -> Self {
        Self {
            since: now,
            names: 0,
            until: now,
            paused_until: now,
            start_len: 0,
            least_len: 0,
            listed: 0,
            answered: 0,
            groups: Vec::new(),
        }
    }

    /// Counts a name that was looked up in vain or created at `now`.
    fn count_name(&mut self, now: Instant) {
        if now >= self.since + WINDOW {
            (self.since, self.names) = (now, 0);
        }
        self.names = self.names.saturating_add(1);
        if self.names >= FIRST {
            self.until = now + WINDOW;
        }
    }

    /// Reports whether groups of names are to be listed at `now`. Ends that for a while if they were of little use.
    fn may_list(&mut self, now: Instant) -> bool {
        if now >= self.until || now < self.paused_until {
            return false;
        }
        if self.listed >= GROUPS_PER_REVIEW {
            if self.answered < self.listed * MIN_ANSWERS_PER_GROUP {
                self.pause(now);
                return false;
            }
            (self.listed, self.answered) = (0, 0);
        }
        true
    }

    /// Has names looked up one by one for a while.
    fn pause(&mut self, now: Instant) {
        self.paused_until = now + PAUSE;
        (self.listed, self.answered) = (0, 0);
    }
}

impl CreateBursts {
    /// Counts the look-up of an absent name in `dir`, for which the store was asked.
    pub fn count_absence(&self, dir: &str, now: Instant) {
        self.update(dir, now, |burst| burst.count_name(now));
    }

    /// Counts the file `name` that is created in `dir`. Returns the beginning of its group if that is to be listed
    /// again now, before it expires.
    pub fn count_new_file(&self, dir: &str, name: &str, now: Instant) -> Option<String> {
        self.update(dir, now, |burst| {
            burst.count_name(now);
            let mut groups = burst.groups.iter_mut().rev();
            let group = groups.find(|group| group.covers(name))?;
            let is_due = group.count_new_file(FOR_A_GROUP, WINDOW, now);
            let start = is_due.then(|| group.start().to_owned())?;
            burst.may_list(now).then_some(start)
        })
    }

    /// Returns the beginning of the group that is to be listed for the look-up of `name` in `dir`; `None` if the name
    /// has to be looked up by itself.
    pub fn group_to_list(
        &self,
        dir: &str,
        name: &str,
        generation: u64,
        now: Instant,
    ) -> Option<String> {
        let mut bursts = self.0.lock();
        let burst = bursts.get_mut(dir)?;
        let start = beginning(name, burst.start_len)?;
        let mut groups = burst.groups.iter();
        // This group has the name, so it exists or has changed.
        let is_known = groups.any(|group| group.covers(name) && group.is_valid(generation, now));
        (!is_known && burst.may_list(now)).then(|| start.to_owned())
    }

    /// Returns for how long `path` still counts as absent, if a group shows that it is.
    pub fn absence(&self, path: &str, generation: u64, now: Instant) -> Option<Duration> {
        let (dir, name) = split(path)?;
        let mut bursts = self.0.lock();
        let burst = bursts.get_mut(dir)?;
        let mut groups = burst.groups.iter().rev();
        let group = groups.find(|group| group.lacks(name) && group.is_valid(generation, now))?;
        let valid = group.absence_valid(now);
        burst.answered = burst.answered.saturating_add(1);
        burst.count_name(now);
        Some(valid)
    }

    /// Keeps `group`, which was listed in `dir`. `mark_changes` marks the names that changed since then, and returns
    /// `false` if the group is outdated.
    pub fn add_group(
        &self,
        dir: &str,
        mut group: NameGroup,
        now: Instant,
        mark_changes: impl FnOnce(&mut NameGroup) -> bool,
    ) {
        let mut bursts = self.0.lock();
        // The lock is held from here on, so a later change finds the group in place.
        if !mark_changes(&mut group) {
            return;
        }
        let count: usize = bursts.values().map(|burst| burst.groups.len()).sum();
        if count >= GROUPS {
            for burst in bursts.values_mut() {
                burst
                    .groups
                    .retain(|group| !group.absence_valid(now).is_zero());
            }
        }
        let count: usize = bursts.values().map(|burst| burst.groups.len()).sum();
        if count >= GROUPS {
            bursts.values_mut().for_each(|burst| burst.groups.clear());
        }
        if let Some(burst) = bursts.get_mut(dir) {
            burst.groups.retain(|old| !group.covers(old.start()));
            burst.groups.push(group);
        }
    }

    /// Records that `page` was listed in `dir`: the names that begin with `start`, as `name` does. Chooses the beginning
    /// of the next group by their number.
    pub fn record_listing(&self, dir: &str, name: &str, start: &str, page: &NamePage) {
        let mut bursts = self.0.lock();
        let Some(burst) = bursts.get_mut(dir) else {
            return;
        };
        burst.listed += 1;
        if !page.is_complete {
            burst.least_len = burst.least_len.max(start.len() + 1);
            burst.start_len = longer_beginning(name, start, &page.names).max(burst.least_len);
        } else if page.names.len() < SMALL
            && burst.start_len == start.len()
            && burst.start_len > burst.least_len
        {
            burst.start_len -= 1;
        }
    }

    /// Has the names in `dir` looked up one by one for a while, since the store did not list a group.
    pub fn pause(&self, dir: &str, now: Instant) {
        if let Some(burst) = self.0.lock().get_mut(dir) {
            burst.pause(now);
        }
    }

    /// Forgets what the groups tell about the paths that `change` concerns.
    pub fn forget(&self, change: &PathChange) {
        let mut bursts = self.0.lock();
        if bursts.is_empty() {
            return;
        }
        if change.recursive {
            let concerned = bursts.iter_mut().filter(|(dir, _)| change.concerns(dir));
            concerned.for_each(|(_, burst)| burst.groups.clear());
        } else if let Some(burst) = bursts.get_mut(&*change.path) {
            burst.groups.clear();
        }
        if let Some((dir, name)) = split(&change.path)
            && let Some(burst) = bursts.get_mut(dir)
        {
            burst.groups.retain_mut(|group| group.mark_changed(name));
        }
    }

    /// Returns what `update` returns for the activity in `dir`. If too many directories are watched, others are
    /// forgotten.
    fn update<T>(
        &self,
        dir: &str,
        now: Instant,
        update: impl FnOnce(&mut DirectoryBurst) -> T,
    ) -> T {
        let mut bursts = self.0.lock();
        if bursts.len() >= DIRECTORIES && !bursts.contains_key(dir) {
            bursts.retain(|_, burst| now < burst.until || now < burst.paused_until);
            if bursts.len() >= DIRECTORIES {
                // A forgotten burst costs only a few look-ups, until its names are listed again.
                bursts.clear();
            }
        }
        if let Some(known) = bursts.get_mut(dir) {
            return update(known);
        }
        let new = bursts.entry(dir.into());
        update(new.or_insert_with(|| DirectoryBurst::new(now)))
    }
}

/// Returns the first `len` bytes of `name`, or a few more if a character ends later. `None` if that is the whole name:
/// its group would answer for nothing else.
fn beginning(name: &str, len: usize) -> Option<&str> {
    let end = (len..name.len()).find(|end| name.is_char_boundary(*end))?;
    Some(&name[..end])
}

/// Returns the length of a beginning of `name` that is longer than `start`, and that at most half as many names have as
/// a group may have. `some` are the first names that begin with `start`, in order.
fn longer_beginning(name: &str, start: &str, some: &[String]) -> usize {
    let mut ends = (start.len() + 1..name.len()).filter(|end| name.is_char_boundary(*end));
    let is_small = |end: &usize| {
        let alike = some.iter().filter(|other| other.starts_with(&name[..*end]));
        alike.count() <= LARGEST_GROUP / 2
    };
    ends.find(is_small).unwrap_or(name.len())
}

#[cfg(test)]
mod tests;
