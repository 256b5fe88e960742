//! Look-ups and listings. They use the copy of the log as it is: their callers refresh it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use millpond_proto::path::join;
use millpond_ufs::ufs::EntryStream;
use millpond_ufs::{Metadata, NamePage, UfsEntry, UfsError};
use millpond_write_log::{Change, Expected, Record, WriteLog, ancestors};

use super::logged::{Logged, awaits_marker, last_known};
use super::outage::{Answer, store_is_down};
use super::{WriteBackUfs, below, split};
use crate::details::{metadata_of, state_of};
use crate::failure::{Failure, Result, if_found};
use crate::shared_dir::MARK_FILE;
use crate::sighting::Sighting;

/// Entries of a page that comes from the log alone.
const PAGE_LEN: usize = 1000;

/// Most names that a sighting skips. They travel in the head of a request.
const MAX_SKIPPED: usize = 32;

/// The state of a path.
#[derive(Debug, Clone)]
pub(super) struct Found {
    /// `None` if nothing is there.
    pub(super) metadata: Option<Metadata>,
    /// The record that made this state, pending or shipped.
    pub(super) record: Option<Arc<Record>>,
    /// The state that a new record at the path replaces in the store.
    pub(super) replaces: Expected,
    /// The records of the path.
    pub(super) logged: Logged,
}

impl Found {
    pub(super) fn nothing(replaces: Expected) -> Self {
        Self {
            metadata: None,
            record: None,
            replaces,
            logged: Logged::default(),
        }
    }

    /// Returns the state that `record` and the shipped changes of attributes in `logged` leave.
    fn of_record(record: &Arc<Record>, logged: &Logged) -> Result<Self> {
        let mut metadata = metadata_of(record)?;
        if let Some(metadata) = &mut metadata {
            for amendment in logged.amendments(true) {
                amendment.apply(metadata);
            }
        }
        Ok(Self {
            metadata,
            record: Some(Arc::clone(record)),
            ..Self::nothing(Expected::Earlier)
        })
    }

    /// Returns the state that the store reports for a path with the records `logged`.
    pub(super) fn of_stored(metadata: Option<Metadata>, logged: &Logged) -> Self {
        Self {
            record: metadata
                .as_ref()
                .and_then(|it| logged.record_of(it))
                .cloned(),
            replaces: state_of(metadata.as_ref()),
            metadata,
            logged: Logged::default(),
        }
    }

    /// Adds what only the log knows.
    pub(super) fn with(mut self, logged: Logged) -> Self {
        if let Some(metadata) = &mut self.metadata {
            logged.show(metadata);
        }
        if logged.is_amended() {
            self.replaces = Expected::Earlier;
        }
        Self { logged, ..self }
    }

    pub(super) fn is_directory(&self) -> bool {
        self.metadata.as_ref().is_some_and(Metadata::is_directory)
    }

    pub(super) fn existing(&self) -> Result<&Metadata> {
        self.metadata.as_ref().ok_or_else(Failure::not_found)
    }
}

/// The effect of pending records on one name in a directory.
#[derive(Debug)]
enum Pending {
    /// Its record leaves this.
    Entry(Option<Metadata>),
    /// It is a directory, because of records below it. The store may know more.
    Parent,
}

impl WriteBackUfs {
    pub(super) async fn find(&self, path: &str) -> Result<Found> {
        let keeps_attributes = self.store.abilities().attributes;
        let (logged, known, has_members, is_covered) = self.log.read(|log| {
            let mut logged = Logged::of(log, path, keeps_attributes);
            if self.store.abilities().local_files
                && !path.is_empty()
                && let Some(member) = changed_names(log, path).find(|it| split(&it.path).0 == path)
            {
                logged.follow_member(log, member);
            }
            (
                logged,
                last_known(log, path).cloned(),
                pending_below(log, path).any(|(_, record)| !record.change.is_removal())
                    || awaits_marker(log, path),
                covers(log, split(path).0),
            )
        });
        let mut found = match &known {
            Some(record) if record.is_pending() => Found::of_record(record, &logged)?,
            _ if is_covered => Found::nothing(Expected::Absent),
            // The store could add nothing to that.
            _ if has_members && !keeps_attributes => Found::nothing(Expected::Unversioned),
            known => self.find_stored(path, known.as_ref(), &logged).await?,
        };
        if has_members && !found.is_directory() {
            (found.metadata, found.record) = (Some(Metadata::directory()), None);
        }
        Ok(found.with(logged))
    }

    async fn find_stored(
        &self,
        path: &str,
        known: Option<&Arc<Record>>,
        logged: &Logged,
    ) -> Result<Found> {
        let (dir, name) = split(path);
        let last_known = async {
            if let Some(record) = known {
                return Found::of_record(record, logged).ok();
            }
            let metadata = match path {
                "" => Some(Metadata::directory()),
                _ => self
                    .last_listing(dir, Some(name))
                    .await?
                    .and_then(|mut found| Some(found.pop()?.metadata)),
            };
            Some(Found::of_stored(metadata, logged))
        };
        let sighting = self.begin_sighting(dir, Some(name));
        let metadata = match self.ask(self.store.stat(path), last_known).await {
            Answer::Store(stat) => if_found(stat)?,
            Answer::LastKnown(found) => return Ok(found),
        };
        if let Some(mut sighting) = sighting.filter(|_| !path.is_empty()) {
            metadata.iter().for_each(|found| sighting.add(name, found));
            self.report_sighting(sighting);
        }
        Ok(Found::of_stored(metadata, logged))
    }

    /// Returns an empty sighting for a question about `dir`, or its entry `name`, that is asked
    /// next. `None` if the answer says little, because much of it is being shipped.
    fn begin_sighting(&self, dir: &str, name: Option<&str>) -> Option<Sighting> {
        self.log.read(|log| {
            let skipped: BTreeSet<_> = match name {
                Some(name) if is_being_shipped(log, &join(dir, name)) => return None,
                Some(_) => BTreeSet::new(),
                None => pending_below(log, dir)
                    .filter_map(|(path, _)| path.split('/').next())
                    .collect(),
            };
            (skipped.len() <= MAX_SKIPPED).then(|| Sighting {
                dir: dir.to_owned(),
                name: name.map(str::to_owned),
                revision: log.header().position.revision,
                skipped: skipped.into_iter().map(str::to_owned).collect(),
                digest: 0,
            })
        })
    }

    /// Returns `pages`, and reports them in `sighting` if they are read to their end.
    fn sighted(&self, pages: EntryStream, sighting: Option<Sighting>) -> EntryStream {
        let Some(sighting) = sighting else {
            return pages;
        };
        let start = (self.clone(), pages, sighting);
        let pages = stream::try_unfold(start, |(ufs, mut pages, mut sighting)| async {
            let Some(page) = pages.try_next().await? else {
                ufs.report_sighting(sighting);
                return Ok(None);
            };
            for entry in &page {
                sighting.add(&entry.name, &entry.metadata);
            }
            Ok(Some((page, (ufs, pages, sighting))))
        });
        pages.boxed()
    }

    /// Lists `dir` as programs see it.
    pub(super) async fn shown_entries(&self, dir: &str) -> Result<EntryStream> {
        let mut logged = self.logged_below(dir, |name| !name.contains('/'));
        if self.store.abilities().local_files {
            self.log.read(|log| {
                let mut seen = HashSet::new();
                for member in changed_names(log, dir) {
                    if let Some(name) = below(dir, split(&member.path).0)
                        && !name.contains('/')
                        && seen.insert(name)
                    {
                        let subdir = logged.entry(name.to_owned()).or_default();
                        subdir.follow_member(log, member);
                    }
                }
            });
        }
        let has_mark = dir.is_empty() && self.store.abilities().local_files;
        let show = move |mut page: Vec<UfsEntry>| {
            page.retain(|entry| !(has_mark && entry.name.starts_with(MARK_FILE)));
            for entry in &mut page {
                if let Some(logged) = logged.get(&entry.name) {
                    logged.show(&mut entry.metadata);
                }
            }
            page
        };
        Ok(self.entries(dir).await?.map_ok(show).boxed())
    }

    /// Returns the records of the `wanted` paths below `dir`, by their paths from there.
    pub(super) fn logged_below(
        &self,
        dir: &str,
        wanted: impl Fn(&str) -> bool,
    ) -> HashMap<String, Logged> {
        let keeps_times = self.store.abilities().attributes;
        self.log.read(|log| {
            let of = |path| {
                let name = below(dir, path).filter(|name| wanted(name))?;
                Some((name.to_owned(), Logged::of(log, path, keeps_times)))
            };
            log.paths_below(dir).filter_map(of).collect()
        })
    }

    /// Lists `dir`, with the versions that the store has given. Returns with the first page.
    pub(super) async fn entries(&self, dir: &str) -> Result<EntryStream> {
        let (pending, is_covered, is_made) = self.log.read(|log| {
            let is_made = log
                .latest(dir)
                .is_some_and(|it| it.is_pending() && it.change == Change::MakeDir);
            let is_made = is_made || awaits_marker(log, dir);
            (pending_names(log, dir, ""), covers(log, dir), is_made)
        });
        let pending = pending?;
        let stored = if is_covered {
            None
        } else {
            self.stored_pages(dir).await?
        };
        let pages = match stored {
            Some(pages) if pending.is_empty() => return Ok(pages),
            Some(pages) => pages,
            None if is_made
                || pending
                    .values()
                    .any(|name| !matches!(name, Pending::Entry(None))) =>
            {
                stream::empty().boxed()
            }
            None => return Err(Failure::not_found()),
        };
        Ok(lay_over(
            pages,
            pending,
            !self.store.abilities().local_files,
        ))
    }

    /// Returns the store's listing of `dir`; `None` if it has no such directory.
    async fn stored_pages(&self, dir: &str) -> Result<Option<EntryStream>> {
        let sighting = self.begin_sighting(dir, None);
        let mut pages = self.sighted(self.store.list(dir), sighting).fuse();
        let answer = self
            .ask(pages.try_next(), self.last_listing(dir, None))
            .await;
        Ok(match answer {
            Answer::Store(first) => {
                if_found(first)?.map(|first| stream::iter(first.map(Ok)).chain(pages).boxed())
            }
            Answer::LastKnown(entries) => {
                entries.map(|entries| stream::iter(entries).chunks(PAGE_LEN).map(Ok).boxed())
            }
        })
    }

    /// Returns the names in `dir` that begin with `start`.
    pub(super) async fn search(&self, dir: &str, start: &str, most: usize) -> Result<NamePage> {
        let (pending, is_covered) = self
            .log
            .read(|log| (pending_names(log, dir, start), covers(log, dir)));
        let pending = pending?;
        let mut page = NamePage {
            names: Vec::new(),
            is_complete: true,
        };
        if !is_covered {
            let stored = self.ask_if_up(self.store.names(dir, start, most)).await;
            page = stored.ok_or_else(store_is_down)??;
        }
        page.names.retain(|name| !pending.contains_key(name));
        let present = pending
            .into_iter()
            .filter(|(_, pending)| !matches!(pending, Pending::Entry(None)));
        page.names.extend(present.map(|(name, _)| name));
        page.is_complete &= page.names.len() <= most;
        page.names.truncate(most);
        Ok(page)
    }
}

/// Returns the pending records that say what is below `dir`, each with its path from there.
pub(super) fn pending_below<'a>(
    log: &'a WriteLog,
    dir: &'a str,
) -> impl Iterator<Item = (&'a str, &'a Arc<Record>)> {
    // Most paths have nothing below them, which the index tells without a pass over the backlog.
    let candidates = log
        .paths_below(dir)
        .next()
        .into_iter()
        .flat_map(|_| log.pending());
    let members = candidates.filter_map(move |record| Some((below(dir, &record.path)?, record)));
    members.filter(|(_, record)| match record.change {
        // Only the last one counts, so that each path is examined once.
        Change::SetAttributes => {
            let mut amendments = log.amendments(&record.path, u64::MAX);
            amendments
                .next()
                .is_some_and(|last| last.number == record.number)
                && awaits_marker(log, &record.path)
        }
        _ => (log.latest(&record.path)).is_some_and(|latest| latest.number == record.number),
    })
}

/// Reports whether a record waits for `path`, or for something below it.
fn is_being_shipped(log: &WriteLog, path: &str) -> bool {
    log.history(path).any(|it| it.is_pending()) || pending_below(log, path).next().is_some()
}

/// Returns the pending records that add or remove names, the latest first; or none, if nothing
/// below `dir` has a record.
fn changed_names<'a>(
    log: &'a WriteLog,
    dir: &str,
) -> impl Iterator<Item = &'a Arc<Record>> + use<'a> {
    let pending = log.paths_below(dir).next().map(|_| log.pending().rev());
    let pending = pending.into_iter().flatten();
    pending.filter(|it| it.change != Change::SetAttributes)
}

/// Reports whether the log alone says what is in `dir`: that or a directory above it is yet to be
/// made or removed.
pub(super) fn covers(log: &WriteLog, dir: &str) -> bool {
    let mut records = ancestors(dir)
        .chain([dir])
        .filter_map(|dir| log.latest(dir));
    records.any(|record| {
        record.is_pending() && matches!(record.change, Change::MakeDir | Change::RemoveDir)
    })
}

fn pending_names(log: &WriteLog, dir: &str, start: &str) -> Result<BTreeMap<String, Pending>> {
    let (mut names, mut parents) = (BTreeMap::new(), HashSet::new());
    for (path, record) in pending_below(log, dir).filter(|(path, _)| path.starts_with(start)) {
        match path.split_once('/') {
            None if record.change == Change::SetAttributes => _ = parents.insert(path),
            None => _ = names.insert(path.to_owned(), Pending::Entry(metadata_of(record)?)),
            Some((name, _)) if !record.change.is_removal() => _ = parents.insert(name),
            Some(_) => {}
        }
    }
    for name in parents {
        if !matches!(names.get(name), Some(Pending::Entry(Some(metadata))) if metadata.is_directory())
        {
            names.insert(name.to_owned(), Pending::Parent);
        }
    }
    Ok(names)
}

/// Merges the `pending` names into the store's `pages`, in their order if they have one.
fn lay_over(
    pages: EntryStream,
    pending: BTreeMap<String, Pending>,
    is_sorted: bool,
) -> EntryStream {
    let key = UfsEntry::sort_key;
    let entry = |(name, pending): (&String, &Pending)| {
        let metadata = match pending {
            Pending::Entry(metadata) => metadata.clone()?,
            Pending::Parent => Metadata::directory(),
        };
        let entry = UfsEntry {
            name: name.clone(),
            metadata,
        };
        Some((key(&entry), entry))
    };
    let mut unlisted: BTreeMap<_, _> = pending.iter().filter_map(entry).collect();
    let merge = move |page: Option<Vec<UfsEntry>>| {
        let mut entries: Vec<UfsEntry> = match page {
            None => std::mem::take(&mut unlisted).into_values().collect(),
            Some(mut page) => {
                let last = page.last().filter(|_| is_sorted).map(key);
                page.retain(|entry| match pending.get(&entry.name) {
                    Some(Pending::Parent) => unlisted.remove(&key(entry)).is_some(),
                    logged => logged.is_none(),
                });
                while let Some(next) = unlisted
                    .first_entry()
                    .filter(|next| Some(next.key()) <= last.as_ref())
                {
                    page.push(next.remove());
                }
                page
            }
        };
        entries.sort_by_cached_key(key);
        stream::iter(entries).chunks(PAGE_LEN).map(Ok)
    };
    // The pages, then `None`; after an error, nothing.
    let with_end = stream::try_unfold(Some(pages), |pages: Option<EntryStream>| async {
        let Some(mut pages) = pages else {
            return Ok::<_, UfsError>(None);
        };
        let page = pages.try_next().await?;
        let rest = page.is_some().then_some(pages);
        Ok(Some((page, rest)))
    });
    with_end.map_ok(merge).try_flatten().boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pending_names_replace_stored_ones_in_their_order() {
        let file = |size| Metadata::file(size, None, None);
        let entry = |name: &str, metadata| UfsEntry {
            name: name.to_owned(),
            metadata,
        };
        let private = Metadata {
            mode: Some(0o700),
            ..Metadata::directory()
        };
        let pages = [
            vec![entry("b", file(1)), entry("c", file(1))],
            vec![entry("d", private.clone()), entry("e", file(1))],
        ];
        let pending = [
            ("a", Pending::Entry(Some(file(2)))),
            ("b", Pending::Entry(None)),
            ("c", Pending::Entry(Some(file(2)))),
            ("d", Pending::Parent),
            ("f", Pending::Parent),
        ];
        let merged = lay_over(
            stream::iter(pages).map(Ok).boxed(),
            pending.map(|(name, it)| (name.to_owned(), it)).into(),
            true,
        );
        let expected = [
            entry("a", file(2)),
            entry("c", file(2)),
            entry("d", private),
            entry("e", file(1)),
            entry("f", Metadata::directory()),
        ];
        assert_eq!(merged.try_concat().await.unwrap(), expected);
    }
}
