//! Renames and copies. They put the same content under another name, and move no data.

use std::cmp::Reverse;

use futures::TryStreamExt as _;
use millpond_proto::ErrorKind;
use millpond_ufs::{Attributes, Condition, EntryKind, Metadata, RenameMode};
use millpond_write_log::{Change, Content, Expected, NewRecord, Source, WriteId};
use parking_lot::Mutex;

use super::changes::{CommitKind, exists, is_a_directory};
use super::lookup::Found;
use super::{WriteBackUfs, below};
use crate::details::{Details, state_of};
use crate::failure::{Failure, Result};

/// Most members of a directory that is renamed in one commit, and most bytes of their paths.
const MAX_MEMBERS: usize = 2000;
const MAX_PATH_BYTES: usize = 1 << 20;

impl WriteBackUfs {
    pub(super) async fn copy_file(
        &self,
        from: &str,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata> {
        self.check_new_name(to).await?;
        let copied = Mutex::new(None);
        self.commit(CommitKind::Plain, || {
            Box::pin(async {
                let (source, target) =
                    futures::try_join!(self.find(from), self.find_replaceable(to, condition))?;
                let copy = copy_record(from, &source, to, &target, false)?;
                let id = copy.change.content().map(|content| content.id);
                let metadata = source.existing()?.clone();
                *copied.lock() = Some(
                    match id.filter(|_| from != to && metadata.version.is_some()) {
                        Some(id) => Metadata {
                            version: Some(id.version()),
                            ..metadata
                        },
                        None => metadata,
                    },
                );
                Ok(if from == to { Vec::new() } else { vec![copy] })
            })
        })
        .await?;
        copied.into_inner().ok_or_else(Failure::not_found)
    }

    pub(super) async fn move_entry(&self, from: &str, to: &str, mode: RenameMode) -> Result<()> {
        let can_rename = self.store.abilities().atomic_rename;
        if can_rename {
            self.log.refresh().await?;
        }
        // With nothing to wait for, a local directory does it best itself.
        let is_direct =
            can_rename && !self.is_store_down() && self.log.read(|log| log.backlog() == 0);
        if !is_direct && mode != RenameMode::Exchange {
            match self
                .commit(CommitKind::Rename, || {
                    Box::pin(self.plan_rename(from, to, mode))
                })
                .await
            {
                Err(error) if error.kind() == ErrorKind::Unsupported && can_rename => {}
                result => return result,
            }
        }
        self.write_through(&[from, to], self.store.rename(from, to, mode))
            .await
    }

    async fn plan_rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<Vec<NewRecord>> {
        let (source, target) = futures::try_join!(self.find(from), self.find(to))?;
        source.existing()?;
        self.check_new_name(to).await?;
        match (source.is_directory(), &target.metadata) {
            (_, Some(_)) if mode == RenameMode::NoReplace => Err(exists()),
            _ if from == to => Ok(Vec::new()),
            _ if below(from, to).is_some() => Err(Failure::new(
                ErrorKind::Invalid,
                "it would lie below itself",
            )),
            (false, _) if target.is_directory() => Err(is_a_directory()),
            (false, _) => Ok(vec![
                copy_record(from, &source, to, &target, true)?,
                source.then(from, Change::Remove, String::new()),
            ]),
            (true, there) => {
                if there.is_some() {
                    self.check_empty_directory(to, &target).await?;
                }
                self.plan_tree(from, source, to).await
            }
        }
    }

    /// Plans the rename of a directory. Its files appear in the order in which they were written,
    /// and their old names go in the opposite one, so that a `DONE` file is never alone.
    async fn plan_tree(&self, from: &str, top: Found, to: &str) -> Result<Vec<NewRecord>> {
        let mut members = self.tree(from, top).await?;
        // The sort is stable, so directories stay before their members. Stores keep whole seconds, and markers are small.
        members.sort_by_key(|(_, found)| {
            let file = found.metadata.as_ref().filter(|it| !it.is_directory())?;
            Some((
                found.record.as_ref().map(|record| record.number),
                file.mtime,
                Reverse(file.size),
            ))
        });
        let (mut records, mut removals) = (Vec::new(), Vec::new());
        for (old, source) in members {
            let new = format!("{to}{}", &old[from.len()..]);
            self.check_new_name(&new).await?;
            let is_logged = self
                .log
                .read(|log| log.latest(&new).is_some_and(|record| record.is_pending()));
            let target = Found::nothing(if is_logged {
                Expected::Earlier
            } else {
                Expected::Absent
            });
            if !source.is_directory() {
                records.push(copy_record(&old, &source, &new, &target, true)?);
                removals.push(source.then(&old, Change::Remove, String::new()));
                continue;
            }
            let abilities = self.store.abilities();
            let attributes = if abilities.attributes {
                self.attributes_of(&old).await?
            } else {
                Attributes::default()
            };
            let mut details = Details::new(EntryKind::Directory, &attributes, abilities);
            records.push(target.then(
                &new,
                Change::MakeDir,
                details.to_text().ok_or_else(too_large)?,
            ));
            details.target = Some(new);
            removals.push(source.then(
                &old,
                Change::RemoveDir,
                details.to_text().ok_or_else(too_large)?,
            ));
        }
        records.extend(removals.into_iter().rev());
        if records
            .iter()
            .map(|record| record.path.len() + record.details.len())
            .sum::<usize>()
            > MAX_PATH_BYTES
        {
            return Err(too_large());
        }
        Ok(records)
    }

    /// Returns the directory `path` and everything below it, each directory before its members.
    async fn tree(&self, path: &str, top: Found) -> Result<Vec<(String, Found)>> {
        let (mut members, mut dirs) = (vec![(path.to_owned(), top)], vec![path.to_owned()]);
        while let Some(dir) = dirs.pop() {
            let mut pages = self.entries(&dir).await?;
            while let Some(page) = pages.try_next().await? {
                if members.len() - 1 + page.len() > MAX_MEMBERS {
                    return Err(too_large());
                }
                for entry in page {
                    let path = format!("{dir}/{}", entry.name);
                    let latest = self.log.read(|log| log.latest(&path).cloned());
                    // Only a version of the store spares the look-up.
                    let found = match &entry.metadata.version {
                        Some(version) if WriteId::of_version(version).is_none() => {
                            Found::of_stored(Some(entry.metadata), latest)
                        }
                        _ => self.find(&path).await?,
                    };
                    dirs.extend(found.is_directory().then(|| path.clone()));
                    members.extend(found.metadata.is_some().then_some((path, found)));
                }
            }
        }
        Ok(members)
    }
}

/// Returns the record that puts the file `source` at `to`, in place of `target`.
fn copy_record(
    from: &str,
    source: &Found,
    to: &str,
    target: &Found,
    is_moved: bool,
) -> Result<NewRecord> {
    let metadata = source.existing()?;
    if metadata.is_directory() {
        return Err(is_a_directory());
    }
    let (id, version, details) = match source.record.as_ref().and_then(|record| record.content()) {
        // The log adds the shards and details of the original.
        Some(content) => (content.id, Expected::Earlier, String::new()),
        None => (
            WriteId(rand::random()),
            state_of(Some(metadata)),
            Details::of_stored(metadata.clone())
                .to_text()
                .ok_or_else(too_large)?,
        ),
    };
    let source = Some(Source {
        path: from.to_owned(),
        version,
        is_moved,
    });
    Ok(target.then(
        to,
        Change::Put(Content {
            id,
            size: metadata.size,
            shards: None,
            source,
        }),
        details,
    ))
}

fn too_large() -> Failure {
    Failure::new(
        ErrorKind::Unsupported,
        "the directory is too large to be renamed in one step",
    )
}
