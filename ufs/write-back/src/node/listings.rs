//! The last listings of a mount's directories, with which saving goes on while the store is down.
//!
//! A node lists the first directories of a mount at its start, and later those that get records. It
//! keeps them up to date from the shipped records.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use futures::TryStreamExt as _;
use millpond_proto::MountId;
use millpond_ufs::{Metadata, UfsEntry};
use millpond_write_log::{Change, Record, RecordState, WriteLog, ancestors};
use tokio::time::{Instant, sleep};

use super::{Shipper, TICK, WriteBackNode};
use crate::details::{Amendment, metadata_of, stored_version};
use crate::failure::{Result, if_found};
use crate::overlay::{below, split};
use crate::shared_dir::check_mark;

/// Directories that are listed at the start, the outermost first.
const FIRST_DIRS: usize = 16;

/// Most entries of one listing, and of all listings of a mount.
const MAX_ENTRIES: usize = 10_000;
const MAX_TOTAL: usize = 50_000;

/// Age at which a directory that gets a record is listed again.
const MAX_AGE: Duration = Duration::from_secs(600);

type Entries = BTreeMap<String, Metadata>;

/// The listings of one mount.
#[derive(Debug, Default)]
pub(super) struct Listings {
    /// The time of each listing, and its entries unless there were too many.
    dirs: BTreeMap<String, (Instant, Option<Entries>)>,
    /// The revision and the high-water mark of the log up to which they are updated.
    revision: u64,
    high_water: u64,
    /// Directories that have got records.
    used: BTreeSet<String>,
}

impl Listings {
    /// Returns the entries of `dir`, or only `name`: `Some(None)` if it does not exist, and `None`
    /// if that is not known.
    pub(super) fn entries(&self, dir: &str, name: Option<&str>) -> Option<Option<Vec<UfsEntry>>> {
        let entry = |(name, metadata): (&String, &Metadata)| UfsEntry {
            name: name.clone(),
            metadata: metadata.clone(),
        };
        match (self.dirs.get(dir), name) {
            (Some((_, Some(entries))), Some(name)) => Some(Some(
                entries.get_key_value(name).map(entry).into_iter().collect(),
            )),
            (Some((_, Some(entries))), None) => Some(Some(entries.iter().map(entry).collect())),
            _ if dir.is_empty() => None,
            _ => {
                let (parent, name) = split(dir);
                self.entries(parent, Some(name))?
                    .iter()
                    .flatten()
                    .all(|it| !it.metadata.is_directory())
                    .then_some(None)
            }
        }
    }

    /// Notes that the store now has `metadata` at `path`. The content of a directory is unknown then.
    pub(super) fn set(&mut self, path: &str, metadata: Option<Metadata>) {
        if path.is_empty() {
            return;
        }
        if self.dirs.remove(path).is_some() {
            self.dirs.retain(|dir, _| below(path, dir).is_none());
        }
        if metadata.as_ref().is_some_and(Metadata::is_directory) {
            self.used.insert(path.to_owned());
        }
        let (dir, name) = split(path);
        if metadata.is_some() {
            self.make_dir(dir, Metadata::directory());
        }
        if let Some((_, Some(entries))) = self.dirs.get_mut(dir) {
            match metadata {
                Some(metadata) => entries.insert(name.to_owned(), metadata),
                None => entries.remove(name),
            };
        }
    }

    /// Adds the directory `path` as empty, if it is known to be missing.
    fn make_dir(&mut self, path: &str, metadata: Metadata) {
        if self.entries(path, Some("")) == Some(None) {
            self.set(path, Some(metadata));
            self.dirs
                .insert(path.to_owned(), (Instant::now(), Some(Entries::new())));
        }
    }

    fn follow(&mut self, log: &WriteLog) {
        if log.header().low_water > self.high_water {
            // Records were released unseen.
            self.used.extend(std::mem::take(&mut self.dirs).into_keys());
        }
        let changed = log.changed_since(self.revision);
        for record in changed.filter(|record| !record.is_upload_part()) {
            for dir in ancestors(&record.path).chain([""]) {
                if !self.used.contains(dir) {
                    self.used.insert(dir.to_owned());
                }
            }
            // A shipped record changes again when a copy of it is shipped, or it gets a new version.
            let is_shipped = |it: &Record| matches!(it.state, RecordState::Shipped(_));
            let later = log
                .history(&record.path)
                .take_while(|it| it.number > record.number);
            let later: Vec<_> = later.filter(|it| is_shipped(it)).collect();
            if is_shipped(record) && later.iter().all(|it| it.change == Change::SetAttributes) {
                self.apply(record);
                later.into_iter().rev().for_each(|it| self.apply(it));
            }
        }
        (self.revision, self.high_water) = (log.header().position.revision, log.high_water());
    }

    /// Notes the effect of a shipped `record`.
    fn apply(&mut self, record: &Record) {
        let (dir, name) = split(&record.path);
        let version = stored_version(record).cloned();
        if record.change == Change::SetAttributes {
            if let Some((_, Some(entries))) = self.dirs.get_mut(dir)
                && let (Some(metadata), Ok(amendment)) =
                    (entries.get_mut(name), Amendment::of(record))
            {
                amendment.apply(metadata);
                metadata.version = version;
            }
            return;
        }
        match metadata_of(record) {
            Ok(Some(metadata)) if record.change == Change::MakeDir && !record.is_direct => {
                self.make_dir(&record.path, metadata);
            }
            Ok(metadata) => self.set(&record.path, metadata.map(|it| Metadata { version, ..it })),
            // Only the store knows what is there, so its directory has to be listed again.
            Err(_) => {
                self.set(&record.path, Some(Metadata::directory()));
                self.dirs.remove(dir);
                self.used.insert(dir.to_owned());
            }
        }
    }

    /// Returns the next directory that has got a record, and has no recent listing.
    fn next_to_list(&mut self) -> Option<String> {
        while let Some(dir) = self.used.pop_first() {
            let is_recent = self
                .dirs
                .get(&dir)
                .is_some_and(|(at, _)| at.elapsed() < MAX_AGE);
            if !is_recent && self.entries(&dir, Some("")) != Some(None) {
                return Some(dir);
            }
        }
        None
    }

    /// Drops the oldest listings beyond the limit.
    fn trim(&mut self) {
        let mut by_age: Vec<_> = self
            .dirs
            .iter()
            .map(|(dir, (at, entries))| (*at, dir, entries.as_ref().map_or(0, Entries::len)))
            .collect();
        by_age.sort_unstable();
        let mut total = 0;
        let first_dropped = by_age.iter().rev().find(|(_, _, len)| {
            total += len + 1;
            total > MAX_TOTAL
        });
        if let Some(&(limit, ..)) = first_dropped {
            self.dirs.retain(|_, (at, _)| *at > limit);
        }
    }
}

impl WriteBackNode {
    /// Runs `work` on the listings of `mount`, with all shipped records that this node knows.
    pub(super) fn with_listings<T>(
        &self,
        mount: MountId,
        work: impl FnOnce(&mut Listings) -> T,
    ) -> T {
        let mut all = self.listings.lock();
        let listings = all.entry(mount).or_default();
        self.cluster.log(mount).read(|log| listings.follow(log));
        work(listings)
    }
}

impl Shipper {
    pub(super) async fn keep_listings(&self) {
        let (node, mount) = (&self.node, self.log.mount);
        let follow = async {
            let mut changes = self.log.subscribe();
            while changes.changed().await.is_ok() {
                node.with_listings(mount, Listings::trim);
                sleep(TICK / 4).await;
            }
        };
        let list = async {
            let (mut first, mut left) = (VecDeque::from([String::new()]), FIRST_DIRS);
            loop {
                let Some(dir) = first
                    .pop_front()
                    .or_else(|| node.with_listings(mount, Listings::next_to_list))
                else {
                    left = 0;
                    sleep(TICK / 4).await;
                    continue;
                };
                match self.list(&dir).await {
                    Ok(mut subdirs) => {
                        subdirs.truncate(left);
                        left -= subdirs.len();
                        first.extend(subdirs);
                    }
                    Err(error) => {
                        first.extend(error.kind().is_transient().then_some(dir));
                        sleep(TICK).await;
                    }
                }
            }
        };
        tokio::join!(follow, list);
    }

    /// Lists `dir` in the store, and returns its subdirectories.
    async fn list(&self, dir: &str) -> Result<Vec<String>> {
        self.log.refresh().await?;
        check_mark(&*self.store, &self.log).await?;
        let revision = self.log.read(|log| log.header().position.revision);
        let (mut pages, mut entries) = (self.store.list(dir), Entries::new());
        while entries.len() <= MAX_ENTRIES {
            match if_found(pages.try_next().await)? {
                Some(Some(page)) => {
                    entries.extend(page.into_iter().map(|entry| (entry.name, entry.metadata)))
                }
                Some(None) => break,
                None => return Ok(Vec::new()),
            }
        }
        let subdirs = entries
            .iter()
            .filter(|(_, metadata)| metadata.is_directory());
        let subdirs = subdirs
            .map(|(name, _)| format!("{dir}/{name}").trim_start_matches('/').to_owned())
            .collect();
        self.node.with_listings(self.log.mount, |listings| {
            listings.dirs.insert(
                dir.to_owned(),
                (
                    Instant::now(),
                    Some(entries).filter(|it| it.len() <= MAX_ENTRIES),
                ),
            );
            // Records that were shipped during the listing are applied again.
            listings.revision = revision;
            listings.trim();
        });
        Ok(subdirs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listed_directory_proves_that_a_name_is_absent() {
        let mut listings = Listings::default();
        let len = |listings: &Listings, dir| {
            listings
                .entries(dir, None)
                .map(|found| found.map(|it| it.len()))
        };
        assert_eq!(len(&listings, "new"), None);
        listings.dirs.insert(
            String::new(),
            (
                Instant::now(),
                Some([("old".to_owned(), Metadata::directory())].into()),
            ),
        );
        assert_eq!(
            (len(&listings, "new/deep"), len(&listings, "old/deep")),
            (Some(None), None)
        );
        for path in ["new/deep/file", "old/deep/file"] {
            listings.set(path, Some(Metadata::file(1, None, None)));
        }
        assert_eq!(
            (len(&listings, "new/deep"), len(&listings, "old/deep")),
            (Some(Some(1)), None)
        );
        listings.set("new", None);
        assert_eq!(len(&listings, "new/deep"), Some(None));
    }
}
