//! The search for differences between two directories.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
use futures::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use millpond_client::{Attr, EntryKind};
use millpond_proto::path::join;
use millpond_proto::store_kind::SNAPSHOT_OBJECT_PREFIX;
use tokio::sync::mpsc::Sender;

use super::confirmed::{Entries, confirmed_entries};
use super::partial::dir_of;
use super::{Transfer, TransferJob, TransferPair};
use crate::fs::glob::FilterPattern;
use crate::fs::local_files::{self, blocking};
use crate::fs::tree_path::{FileTree, LocatedFile, TreePath};

/// Number of directories that are compared at once.
const PARALLEL_DIRECTORIES: usize = 16;

/// Selects files by their paths below the source directory.
#[derive(Debug, Default, Clone)]
pub(in crate::fs) struct PathFilter {
    pub(in crate::fs) include: Vec<FilterPattern>,
    pub(in crate::fs) exclude: Vec<FilterPattern>,
}

impl PathFilter {
    /// Reports whether the file at `path` is copied.
    ///
    /// Without `exclude`, only files that match `include` are copied. With both, `include` lists exceptions to
    /// `exclude`.
    fn accepts(&self, path: &str) -> bool {
        let covered = |patterns: &[FilterPattern]| patterns.iter().any(|one| one.covers(path));
        if self.include.is_empty() || self.exclude.is_empty() {
            return covered(&self.include) || (self.include.is_empty() && !covered(&self.exclude));
        }
        covered(&self.include) || !covered(&self.exclude)
    }

    /// Reports whether the directory `path` may contain files that are copied.
    fn may_accept_below(&self, path: &str) -> bool {
        // An exception can be at any depth, so no directory can be skipped.
        !self.include.is_empty() || self.accepts(path)
    }

    /// Reports whether all files are copied.
    fn is_empty(&self) -> bool {
        self.include.is_empty() && self.exclude.is_empty()
    }
}

/// A source directory and the destination that is made equal to it.
#[derive(Debug)]
struct DirectoryPair {
    /// `None` if the source does not have the directory. Everything in the destination is then to be removed.
    from: Option<TreePath>,
    to: TreePath,
    /// True if the destination does not exist yet.
    is_new: bool,
    /// Path below the directories that the user named.
    below: String,
}

impl Transfer {
    /// Compares `pairs`, and sends everything that is to be done to `jobs`.
    pub(super) async fn scan(&self, pairs: Vec<TransferPair>, jobs: Sender<TransferJob>) {
        let dirs = pairs.iter().filter(|pair| pair.from.attr.is_dir());
        let sources = Vec::from_iter(dirs.map(|pair| pair.from.place.clone()));
        let checks =
            stream::iter(sources).for_each_concurrent(PARALLEL_DIRECTORIES, |source| async move {
                self.stop
                    .run_until_cancelled(self.report_hidden(&source))
                    .await;
            });
        tokio::join!(checks, self.compare_all(pairs, jobs));
    }

    /// Reports a failure for each object with data below `source` that no listing shows.
    async fn report_hidden(&self, source: &TreePath) {
        let FileTree::Remote(fs) = &source.tree else {
            return;
        };
        let dir = if source.path.is_empty() {
            "/"
        } else {
            &source.path
        };
        let paths = match fs.changing().hidden_objects(dir).await {
            Ok(paths) => paths,
            Err(error) => return self.report_failure(source, &error.into()),
        };
        let error = anyhow!(
            "this object is not copied, because no file can have its key: a directory has the same \
             name, or a part of it is no valid name. Rename it in its store, or --exclude it"
        );
        for path in paths {
            let below = &path[dir.trim_end_matches('/').len() + 1..];
            if self.settings.filter.accepts(below) {
                self.report_failure(&source.at(path), &error);
            }
        }
    }

    async fn compare_all(&self, pairs: Vec<TransferPair>, jobs: Sender<TransferJob>) {
        let mut ahead = Vec::new();
        for pair in pairs {
            match pair.from.attr.is_dir() {
                true => ahead.push(DirectoryPair {
                    from: Some(pair.from.place),
                    is_new: pair.there.is_none(),
                    to: pair.to,
                    below: String::new(),
                }),
                false => send_job(&jobs, TransferJob::Copy(Box::new(pair))).await,
            }
        }
        let mut scanning = FuturesUnordered::new();
        loop {
            while scanning.len() < PARALLEL_DIRECTORIES
                // Depth first: few directories then wait in memory.
                && let Some(pair) = ahead.pop()
            {
                scanning.push(self.compare_directory(pair, &jobs));
            }
            match scanning.next().await {
                Some(found) => ahead.extend(found),
                None => return,
            }
        }
    }

    /// Compares one directory. Returns its subdirectories.
    async fn compare_directory(
        &self,
        pair: DirectoryPair,
        jobs: &Sender<TransferJob>,
    ) -> Vec<DirectoryPair> {
        let mut found = Vec::new();
        if self.stop.is_cancelled() {
            return found;
        }
        if let Err(error) = self.compare_entries(&pair, jobs, &mut found).await {
            self.report_failure(pair.from.as_ref().unwrap_or(&pair.to), &error);
        }
        found
    }

    /// Compares the entries of one directory, and adds its subdirectories to `found`.
    async fn compare_entries(
        &self,
        pair: &DirectoryPair,
        jobs: &Sender<TransferJob>,
        found: &mut Vec<DirectoryPair>,
    ) -> anyhow::Result<()> {
        let mut there = Entries::new();
        if !pair.is_new {
            let mut pages = pair.to.tree.list(&pair.to.path);
            while let Some(page) = pages.try_next().await? {
                there.extend(page.into_iter().map(|entry| (entry.name, entry.attr)));
            }
        } else if self.features.directories {
            // The directory must exist before the first job for a file in it is sent.
            self.create_dir(&pair.to).await?;
        }
        let mut is_empty = true;
        if let Some(from) = &pair.from {
            let mut pages = match &from.tree {
                FileTree::Remote(fs) if self.settings.delete && !there.is_empty() => {
                    stream::iter([confirmed_entries(fs, &from.path, &there).await]).boxed()
                }
                tree => tree.list(&from.path),
            };
            while let Some(page) = pages.try_next().await? {
                for entry in page {
                    is_empty = false;
                    let old = there.remove(&entry.name);
                    let path = join(&pair.below, &entry.name);
                    let one = LocatedFile {
                        place: from.entry(&entry.name),
                        attr: (*entry.attr).clone(),
                    };
                    let to = pair.to.entry(&entry.name);
                    let place = one.place.clone();
                    match self.decide(one, to, old, path).await {
                        Ok(Some(ScannedEntry::File(pair))) => {
                            send_job(jobs, TransferJob::Copy(pair)).await
                        }
                        Ok(Some(ScannedEntry::Directory(pair))) => found.push(pair),
                        Ok(None) => {}
                        Err(error) => self.report_failure(&place, &error),
                    }
                }
                if self.stop.is_cancelled() {
                    return Ok(());
                }
            }
        }
        // Stores without real directories need a marker object for an empty one.
        if is_empty && pair.is_new && !self.features.directories {
            self.create_dir(&pair.to).await?;
        }
        if self.settings.delete {
            // Snapshots are no files of the dataset, and outlast its updates.
            there.retain(|name, _| !name.starts_with(SNAPSHOT_OBJECT_PREFIX));
            self.remove_rest(pair, there, jobs, found).await;
        }
        Ok(())
    }

    /// Decides about one entry of a source directory. Returns `None` if the entry is skipped.
    ///
    /// `old` has the attributes of the entry with the same name in the destination.
    async fn decide(
        &self,
        mut from: LocatedFile,
        to: TreePath,
        old: Option<Arc<Attr>>,
        below: String,
    ) -> anyhow::Result<Option<ScannedEntry>> {
        if from.attr.kind == EntryKind::Symlink && !self.features.links {
            from.attr = follow_link(&from.place).await?;
        }
        let is_dir = from.attr.is_dir();
        let is_taken = match is_dir {
            true => self.settings.filter.may_accept_below(&below),
            false => self.settings.filter.accepts(&below),
        };
        if !is_taken {
            return Ok(None);
        }
        let mut there = old.map(|attr| (*attr).clone());
        if let Some(attr) = there.take_if(|there| there.is_dir() != is_dir) {
            if !self.settings.delete {
                let (new, old) = if is_dir {
                    ("directory", "file")
                } else {
                    ("file", "directory")
                };
                bail!("it is a {new}, but {to} is a {old}: remove {to}, or use `sync --delete`");
            }
            let place = to.clone();
            // Not as a job: jobs run in any order, and the new entry needs the name.
            self.remove(&LocatedFile { place, attr }).await?;
        }
        Ok(Some(match is_dir {
            true => ScannedEntry::Directory(DirectoryPair {
                from: Some(from.place),
                is_new: there.is_none(),
                to,
                below,
            }),
            false => ScannedEntry::File(Box::new(TransferPair { from, to, there })),
        }))
    }

    /// Sends jobs that remove the entries `there`, which the source does not have. Excluded files are kept.
    async fn remove_rest(
        &self,
        pair: &DirectoryPair,
        there: Entries,
        jobs: &Sender<TransferJob>,
        found: &mut Vec<DirectoryPair>,
    ) {
        let filter = &self.settings.filter;
        for (name, attr) in there {
            let (place, below) = (pair.to.entry(&name), join(&pair.below, &name));
            if !attr.is_dir() && !filter.accepts(&below) {
                continue;
            }
            if !attr.is_dir() || filter.is_empty() {
                let attr = (*attr).clone();
                send_job(
                    jobs,
                    TransferJob::Remove(Box::new(LocatedFile { place, attr })),
                )
                .await;
            } else if filter.may_accept_below(&below) {
                // Some files in it may be excluded, and have to stay.
                found.push(DirectoryPair {
                    from: None,
                    to: place,
                    is_new: false,
                    below,
                });
            }
        }
    }

    /// Creates the directory, except in a dry run.
    async fn create_dir(&self, place: &TreePath) -> anyhow::Result<()> {
        match self.settings.dry_run {
            true => Ok(()),
            false => place.create_dir().await,
        }
    }
}

/// An entry that needs work.
enum ScannedEntry {
    File(Box<TransferPair>),
    Directory(DirectoryPair),
}

/// Sends a job.
async fn send_job(jobs: &Sender<TransferJob>, job: TransferJob) {
    // The receiver is only gone if the whole copy has ended.
    let _ = jobs.send(job).await;
}

/// Returns the attributes of the target of the link `place`, for a destination that cannot store links.
///
/// # Errors
/// If the target is missing, or is a directory above the link.
async fn follow_link(place: &TreePath) -> anyhow::Result<Attr> {
    if !place.is_local() {
        bail!("the destination cannot store symbolic links");
    }
    let Some(attr) = local_files::find_attr(&place.path).await? else {
        bail!("the target of the symbolic link does not exist");
    };
    if attr.is_dir() {
        let path = place.path.clone();
        blocking(move || {
            let dir = dir_of(Path::new(&path));
            let cannot = || format!("cannot look at {path}");
            // Such a link would be followed forever.
            let leads_up = dir
                .canonicalize()
                .with_context(cannot)?
                .starts_with(Path::new(&path).canonicalize().with_context(cannot)?);
            match leads_up {
                true => bail!("the symbolic link points to a directory above it"),
                false => Ok(()),
            }
        })
        .await?;
    }
    Ok(attr)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn include_alone_selects_and_with_exclude_makes_exceptions() {
        let filter = |include: &[&str], exclude: &[&str]| {
            let texts = |list: &[&str]| list.iter().map(|text| text.parse().unwrap()).collect();
            PathFilter {
                include: texts(include),
                exclude: texts(exclude),
            }
        };
        let all = filter(&[], &[]);
        assert!(all.accepts("a/x.jpg") && all.may_accept_below("a"));
        let only = filter(&["*.jpg"], &[]);
        assert!(only.accepts("a/x.jpg") && !only.accepts("a/x.png") && only.may_accept_below("a"));
        let without = filter(&[], &["tmp", "*.log"]);
        assert!(without.accepts("a/x") && !without.accepts("a/x.log"));
        assert!(
            !without.accepts("tmp/x")
                && !without.may_accept_below("a/tmp")
                && without.may_accept_below("a")
        );
        let but = filter(&["*.jpg"], &["*"]);
        assert!(but.accepts("a/x.jpg") && !but.accepts("a/x.png") && but.may_accept_below("a"));
    }
}
