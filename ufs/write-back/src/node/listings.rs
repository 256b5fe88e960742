//! The last listings of a mount's directories, with which saving goes on while the store is down.
//!
//! A node lists the first directories of a mount at its start, and later those that get records. It
//! keeps them up to date from the shipped records, and on its disk for a restart during an outage.
//! All nodes list a directory again once the store has shown anybody something else.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use futures::future::join_all;
use millpond_proto::path::join;
use millpond_proto::wire::query::{decode, encode};
use millpond_proto::{FileVersion, MountId};
use millpond_ufs::{EntryKind, Metadata, UfsEntry};
use millpond_write_log::{Change, LogPosition, Record, RecordState, WriteLog, ancestors};
use tokio::time::{Instant, sleep};

use super::{Shipper, TICK, WriteBackNode};
use crate::cluster::NodeCall;
use crate::details::{Amendment, is_same_content, metadata_of, stored_version};
use crate::failure::{Result, blocking, if_found};
use crate::overlay::{below, split};
use crate::shared_dir::check_mark;
use crate::sighting::Sighting;

/// Directories that are listed at the start, the outermost first.
const FIRST_DIRS: usize = 16;

/// Most entries of one listing, and of all listings of a mount.
const MAX_ENTRIES: usize = 10_000;
const MAX_TOTAL: usize = 50_000;

/// Age at which a directory that gets a record is listed again.
const MAX_AGE: Duration = Duration::from_secs(600);

/// The first byte of a file with listings. A file with another is ignored.
const FORMAT: u8 = 1;

/// Pause after saving the listings, as a multiple of the time that it took.
const SAVE_PAUSE: u32 = 50;

type Entries = BTreeMap<String, Metadata>;

/// A file with listings, as postcard: format, position of the log, high-water mark, directories.
type Saved = (u8, LogPosition, u64, Vec<(String, Entries)>);

/// The listings of one mount.
#[derive(Debug, Default)]
pub(super) struct Listings {
    /// The time of each listing, and its entries unless there were too many.
    dirs: BTreeMap<String, (Instant, Option<Entries>)>,
    /// The position and the high-water mark of the log up to which they are updated.
    position: LogPosition,
    high_water: u64,
    /// Directories that have got records.
    used: BTreeSet<String>,
    /// The new and old paths of renamed local files. The removal of the old name gives such a file
    /// a version that no record has.
    renamed: BTreeMap<String, String>,
    /// True if the disk has older listings.
    is_unsaved: bool,
}

impl Listings {
    fn to_bytes(&self) -> Result<Vec<u8>> {
        let dirs = self.dirs.iter();
        let dirs = dirs.filter_map(|(dir, (_, entries))| Some((dir, entries.as_ref()?)));
        Ok(encode(&(
            FORMAT,
            self.position,
            self.high_water,
            Vec::from_iter(dirs),
        ))?)
    }

    /// Returns saved listings. They are listed again as soon as the store answers.
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (FORMAT, position, high_water, dirs) = decode::<Saved>(bytes).ok()? else {
            return None;
        };
        let at = Instant::now()
            .checked_sub(MAX_AGE)
            .unwrap_or_else(Instant::now);
        Some(Self {
            used: dirs.iter().map(|(dir, _)| dir.clone()).collect(),
            dirs: dirs
                .into_iter()
                .map(|(dir, entries)| (dir, (at, Some(entries))))
                .collect(),
            position,
            high_water,
            renamed: BTreeMap::new(),
            is_unsaved: false,
        })
    }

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

    /// Reports whether the store has shown other entries than these listings have.
    fn contradict(&self, sighting: &Sighting) -> bool {
        let Some(known) = self.entries(&sighting.dir, sighting.name.as_deref()) else {
            return false;
        };
        let checksum = |it: &UfsEntry| sighting.checksum(&it.name, &it.metadata);
        known.iter().flatten().map(checksum).sum::<u64>() != sighting.digest
    }

    /// Drops the listing that answers for `dir`, and has it made again.
    pub(super) fn outdate(&mut self, dir: &str) {
        let mut outwards = [""].into_iter().chain(ancestors(dir)).chain([dir]).rev();
        if let Some(listed) = outwards.find(|it| self.dirs.contains_key(*it)) {
            self.dirs.remove(listed);
            self.used.insert(listed.to_owned());
            self.is_unsaved = true;
        }
    }

    /// Notes that the store now has `metadata` at `path`. The content of a directory is unknown then.
    fn set(&mut self, path: &str, metadata: Option<Metadata>) {
        if path.is_empty() {
            return;
        }
        self.is_unsaved = true;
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
        let position = log.header().position;
        if position.log == 0 {
            return;
        }
        if position.log != self.position.log || log.header().low_water > self.high_water {
            // Records were lost, or released unseen.
            self.used.extend(std::mem::take(&mut self.dirs).into_keys());
            self.position.revision = 0;
        }
        self.is_unsaved |= log.high_water() != self.high_water;
        let changed = log.changed_since(self.position.revision);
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
        (self.position, self.high_water) = (position, log.high_water());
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
        if let Some(source) = record.content().and_then(|it| it.source.as_ref())
            && source.is_moved
            && matches!(version, Some(FileVersion::Local { .. }))
            && self.renamed.len() < MAX_TOTAL
        {
            self.renamed
                .insert(record.path.clone(), source.path.clone());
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

    /// Gives the file at `path` the version `present`, if that has the listed bytes.
    fn renew_version(&mut self, path: &str, present: FileVersion) {
        let (dir, name) = split(path);
        if let Some((_, Some(entries))) = self.dirs.get_mut(dir)
            && let Some(listed) = entries.get_mut(name).and_then(|it| it.version.as_mut())
            && is_same_content(listed, &present)
        {
            *listed = present;
            self.is_unsaved = true;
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
    /// Keeps the last listings of stores in `dir`, and reads those that are there. It blocks.
    pub fn keep_listings_in(&self, dir: PathBuf) {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let mount = entry.file_name().to_str().and_then(|it| it.parse().ok());
            let bytes = self.shards.read_file(&entry.path()).ok();
            let listings = bytes.and_then(|bytes| Listings::from_bytes(&bytes));
            self.listings
                .lock()
                .extend(mount.map(MountId).zip(listings));
        }
        self.listings_dir.get_or_init(|| dir);
    }

    fn listings_file(&self, mount: MountId) -> Option<PathBuf> {
        Some(self.listings_dir.get()?.join(mount.0.to_string()))
    }

    /// Drops the listings of the mounts that are not `wanted`.
    pub(super) fn retain_listings(&self, wanted: impl Fn(MountId) -> bool) {
        self.listings.lock().retain(|mount, _| {
            if let Some(file) = self.listings_file(*mount).filter(|_| !wanted(*mount)) {
                let _ = fs::remove_file(file);
            }
            wanted(*mount)
        });
    }

    /// Writes the listings of `mount` to the disk if they have changed.
    async fn save_listings(&self, mount: MountId) -> Result<()> {
        let bytes = self.with_listings(mount, |listings| {
            std::mem::take(&mut listings.is_unsaved).then(|| listings.to_bytes())
        });
        let (Some(bytes), Some(file)) = (bytes.transpose()?, self.listings_file(mount)) else {
            return Ok(());
        };
        let shards = Arc::clone(&self.shards);
        blocking(move || shards.write_file(&file, &bytes)).await
    }

    /// Answers [`NodeCall::Seen`].
    pub(super) async fn compare_listing(&self, mount: MountId, sighting: Sighting) -> Result<()> {
        let contradicts = || self.with_listings(mount, |listings| listings.contradict(&sighting));
        if !contradicts() {
            return Ok(());
        }
        // The difference may come from a record that was shipped meanwhile.
        let log = self.cluster.log(mount);
        log.refresh().await?;
        if !contradicts() || log.read(|log| has_changed_during(log, &sighting)) {
            return Ok(());
        }
        let mut calls = Vec::new();
        for node in self.cluster.running_nodes() {
            let call = NodeCall::Outdated(sighting.dir.clone());
            calls.push(self.cluster.call(node, mount, call, None));
        }
        // A node that misses the call lists the directory when it starts again.
        join_all(calls).await;
        Ok(())
    }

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

/// Reports whether a record of an entry that counts in `sighting` has changed since its question.
fn has_changed_during(log: &WriteLog, sighting: &Sighting) -> bool {
    let looked_up = sighting.name.as_ref().map(|it| join(&sighting.dir, it));
    let counts = |path: &str| match &looked_up {
        Some(asked) => path == asked || below(asked, path).is_some(),
        None => below(&sighting.dir, path)
            .and_then(|rest| rest.split('/').next())
            .is_some_and(|name| !sighting.skipped.contains(name)),
    };
    let mut changed = log.changed_since(sighting.revision);
    changed.any(|record| counts(&record.path))
}

impl Shipper {
    pub(super) async fn keep_listings(&self) {
        let (node, mount) = (&self.node, self.log.mount);
        let follow = async {
            let mut changes = self.log.watched().subscribe();
            loop {
                changes.next().await;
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
        let save = async {
            loop {
                let began = Instant::now();
                if let Err(error) = node.save_listings(mount).await {
                    tracing::debug!(%error, "the last listings will not outlast a restart");
                }
                sleep((SAVE_PAUSE * began.elapsed()).clamp(TICK / 4, 10 * TICK)).await;
            }
        };
        let renew = async {
            loop {
                self.renew_renamed().await;
                sleep(TICK / 4).await;
            }
        };
        tokio::join!(follow, list, save, renew);
    }

    /// Asks the store for the versions of the renamed files that have lost their old names.
    async fn renew_renamed(&self) {
        let mount = self.log.mount;
        let renamed = self
            .node
            .with_listings(mount, |it| std::mem::take(&mut it.renamed));
        let mut left = BTreeMap::new();
        let mut is_down = false;
        for (new, old) in renamed {
            let has_old_name = |log: &WriteLog| {
                log.history(&old)
                    .any(|it| it.is_pending() && it.change.is_removal())
            };
            if is_down || self.log.read(has_old_name) {
                left.insert(new, old);
                continue;
            }
            match self.store.stat(&new).await.map(|it| it.version) {
                Ok(Some(present)) => self
                    .node
                    .with_listings(mount, |it| it.renew_version(&new, present)),
                Err(error) if error.kind().is_transient() => {
                    is_down = true;
                    left.insert(new, old);
                }
                _ => {}
            }
        }
        self.node.with_listings(mount, |it| it.renamed.extend(left));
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
        // A local file that has just changed is listed without the version that a save replaces.
        let lacks_version = |it: &Metadata| it.kind == EntryKind::File && it.version.is_none();
        for (name, listed) in entries.iter_mut().filter(|(_, it)| lacks_version(it)) {
            if let Some(found) = if_found(self.store.stat(&join(dir, name)).await)? {
                *listed = found;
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
            (listings.position.revision, listings.is_unsaved) = (revision, true);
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
