//! Renames and copies. They put the same content under another name, and move no data.

use std::cmp::Reverse;
use std::time::SystemTime;

use futures::TryStreamExt as _;
use millpond_proto::ErrorKind;
use millpond_ufs::{Attributes, Condition, EntryKind, Metadata, RenameMode};
use millpond_write_log::{
    Change, Content, Expected, LogRefusal, NewRecord, Record, Source, WriteId,
};
use parking_lot::Mutex;

use super::changes::{CommitKind, Plan, exists, is_a_directory};
use super::lookup::Found;
use super::{WriteBackUfs, below};
use crate::ambient;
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
                Ok(Vec::from_iter((from != to).then_some(copy)).into())
            })
        })
        .await?;
        let copied = copied.into_inner().ok_or_else(Failure::not_found)?;
        Ok(self.shown(to, copied))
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
                Err(Failure::Log(LogRefusal::Closed)) if can_rename => {}
                // The caller then copies, as on a plain mount.
                Err(Failure::Log(closed @ LogRefusal::Closed)) => {
                    return Err(Failure::new(ErrorKind::Unsupported, closed.to_string()));
                }
                result => return result,
            }
        }
        self.write_through(&[from, to], self.store.rename(from, to, mode))
            .await
    }

    async fn plan_rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<Plan> {
        let (source, target) = futures::try_join!(self.find(from), self.find(to))?;
        source.existing()?;
        self.check_new_name(to).await?;
        match (source.is_directory(), &target.metadata) {
            (_, Some(_)) if mode == RenameMode::NoReplace => Err(exists()),
            _ if from == to => Ok(Plan::default()),
            _ if below(from, to).is_some() => Err(Failure::new(
                ErrorKind::Invalid,
                "it would lie below itself",
            )),
            (false, _) if target.is_directory() => Err(is_a_directory()),
            (false, _) => Ok(vec![
                copy_record(from, &source, to, &target, true)?,
                source.then(from, Change::Remove, String::new()),
            ]
            .into()),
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
    async fn plan_tree(&self, from: &str, top: Found, to: &str) -> Result<Plan> {
        let mut members = self.tree(from, top).await?;
        // The sort is stable, so directories stay before their members. Stores keep whole seconds,
        // and markers are small.
        members.sort_by_key(|(_, found)| {
            let file = found.metadata.as_ref().filter(|it| !it.is_directory())?;
            Some((
                found.record.as_ref().map(|record| record.number),
                file.mtime,
                Reverse(file.size),
            ))
        });
        let mut steps = steps_of(&members);
        steps.extend(steps.clone().into_iter().rev());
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
            // A node may be unable to take files out of it. The store can rename it as it is.
            let mode = source.existing()?.mode.filter(|_| abilities.local_files);
            if mode.is_some_and(|mode| mode & 0o300 != 0o300) {
                return Err(Failure::new(
                    ErrorKind::Unsupported,
                    "it is write-protected",
                ));
            }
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
        Ok(Plan {
            records,
            steps,
            keeps_old_names: self.store.abilities().atomic_rename,
        })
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
                    let logged = self.logged(&path);
                    // Only a version of the store spares the look-up.
                    let found = match &entry.metadata.version {
                        Some(version) if WriteId::of_version(version).is_none() => {
                            Found::of_stored(Some(entry.metadata), &logged).with(logged)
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

/// Returns the lengths of the runs of sorted `members` in which none can vouch for another.
fn steps_of(members: &[(String, Found)]) -> Vec<usize> {
    let depth = |path: &str| path.matches('/').count();
    let written = |found: &Found| {
        let file = found.metadata.as_ref().filter(|it| !it.is_directory())?;
        let since = file.mtime?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        found.record.is_none().then_some((since, file.size))
    };
    let is_same_second = |one: &Found, other: &Found| {
        let both = written(one).zip(written(other));
        both.is_some_and(|(one, other)| one.0.as_secs() == other.0.as_secs())
    };
    let (mut steps, mut rest) = (Vec::new(), members);
    while let [(path, first), others @ ..] = rest {
        let joins = |(other_path, other): &&(String, Found)| match (&first.record, &other.record) {
            _ if first.is_directory() => other.is_directory() && depth(path) == depth(other_path),
            (Some(first), Some(other)) => other.after < first.number,
            _ => is_same_second(first, other),
        };
        let mut len = 1 + others.iter().take_while(joins).count();
        // Of the stored files of one second, the last ones may be markers.
        if let Some(last) = written(&rest[len - 1].1) {
            let mut run = rest[..len].iter();
            let before = run.rposition(|(_, found)| written(found) != Some(last));
            len = before.map_or(len, |before| before + 1);
        }
        steps.push(len);
        rest = &rest[len..];
    }
    steps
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
    let amendments = source.logged.amendments(true);
    let record = source.record.as_deref();
    let (id, version, details) = match record.zip(record.and_then(Record::content)) {
        // The log adds the shards and details of the original.
        Some((_, content)) if amendments.is_empty() => {
            (content.id, Expected::Earlier, String::new())
        }
        Some((record, content)) => {
            let mut details = Details::of(record)?;
            for amendment in &amendments {
                details.amend(amendment);
            }
            let details = details.to_text().ok_or_else(too_large)?;
            (content.id, Expected::Earlier, details)
        }
        None => (
            WriteId(ambient::random()),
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn stored_files_of_one_second_move_together_and_before_the_smallest() {
        let found = |metadata| Found {
            metadata: Some(metadata),
            ..Found::nothing(Expected::Absent)
        };
        let dirs = ["d", "d/a", "d/b"].map(|path| (path.to_owned(), found(Metadata::directory())));
        let files =
            [(1, 90), (1, 70), (1, 0), (1, 0), (2, 5), (3, 5), (3, 5)].map(|(second, size)| {
                let mtime = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
                (
                    "d/f".to_owned(),
                    found(Metadata::file(size, None, Some(mtime))),
                )
            });
        assert_eq!(steps_of(&[&dirs[..], &files].concat()), [1, 2, 2, 2, 1, 2]);
    }
}
