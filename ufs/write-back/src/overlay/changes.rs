//! Commits, and the changes of one name.

use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use millpond_ufs::name::{MALFORMED, NameFault, find_fault, is_well_formed};
use millpond_ufs::object_call::ObjectCall;
use millpond_ufs::{Attributes, Condition, EntryKind};
use millpond_write_log::{Append, Change, Commit, Content, LogOp, LogRefusal, NewRecord, WriteId};

use super::WriteBackUfs;
use super::lookup::{Found, covers};
use super::reading::replaced;
use crate::ambient;
use crate::details::Details;
use crate::failure::{Failure, Result, if_found};
use crate::log_copy::Begun;
use crate::shards::Label;

/// Most times that a change is planned again because others were faster.
const MAX_RACES: usize = 1000;

/// Length of a key that every store takes.
const MAX_KEY: usize = 1024;

/// Longest target of a link, as on Linux.
const MAX_TARGET: usize = 4095;

/// The kinds of commit that the log tells apart.
#[derive(Debug, Clone, Copy)]
pub(super) enum CommitKind<'a> {
    Plain,
    /// The removed paths live on under other names.
    Rename,
    /// It brings the new shards with this label.
    Shards(&'a Label),
    /// The store has its changes already.
    Note,
}

/// The records of a commit.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) records: Vec<NewRecord>,
    /// The lengths of the runs that may be shipped together; empty if each follows the last.
    pub(super) steps: Vec<usize>,
    /// As in [`Append`].
    pub(super) keeps_old_names: bool,
}

impl From<Vec<NewRecord>> for Plan {
    fn from(records: Vec<NewRecord>) -> Self {
        Self {
            records,
            ..Self::default()
        }
    }
}

impl Found {
    fn check_directory(&self) -> Result<()> {
        match self.existing()?.is_directory() {
            true => Ok(()),
            false => Err(Failure::refused(Refusal::NotADirectory, "it is a file")),
        }
    }

    /// Returns the record that replaces this state at `path`.
    pub(super) fn then(&self, path: &str, change: Change, details: String) -> NewRecord {
        NewRecord {
            path: path.to_owned(),
            change,
            details,
            replaces: self.replaces.clone(),
        }
    }
}

impl WriteBackUfs {
    /// Commits the records that `plan` makes from the present state. It is called again if another
    /// process changes their paths meanwhile, and after a wait for room in the log.
    pub(super) async fn commit<'a>(
        &self,
        kind: CommitKind<'_>,
        plan: impl Fn() -> BoxFuture<'a, Result<Plan>> + Sync,
    ) -> Result<()> {
        self.check_writable()?;
        self.commit_begun(&self.log.begin().await?, kind, &plan)
            .await
    }

    /// Does the same for a change that has `begun` earlier.
    pub(super) async fn commit_begun<'a>(
        &self,
        begun: &Begun<'_>,
        kind: CommitKind<'_>,
        plan: &(dyn Fn() -> BoxFuture<'a, Result<Plan>> + Sync),
    ) -> Result<()> {
        let (id, mut absent_until) = (ambient::random(), None);
        Box::pin(self.check_share()).await?;
        if !self.log.is_recent() {
            self.log.refresh().await?;
        }
        for _ in 0..MAX_RACES {
            let (mut log, seen) = self
                .log
                .read(|log| (log.header().position.log, log.header().head));
            let Plan {
                records,
                steps,
                keeps_old_names,
            } = plan().await?;
            if matches!(kind, CommitKind::Plain) {
                let mut saves = records.iter().filter(|it| it.change.content().is_some());
                saves.try_for_each(|save| self.check_not_refused(&save.path))?;
            }
            let count = records.len();
            let Some(first) = records.first().map(|first| first.path.clone()) else {
                return Ok(());
            };
            let mut term = None;
            if let CommitKind::Shards(label) = kind {
                (log, term) = (label.log, Some(label.term));
            }
            let is_rename = matches!(kind, CommitKind::Rename);
            let commit = Commit {
                id,
                log,
                seen,
                absent_until: absent_until.unwrap_or(seen),
                term,
                is_rename,
                records,
            };
            let op = match kind {
                CommitKind::Note => LogOp::Note(commit),
                _ => LogOp::Append(Append {
                    commit,
                    began: begun.head,
                    steps,
                    keeps_old_names,
                }),
            };
            begun.gather().await;
            let refusal = match self.log.change(op).await {
                Err(Failure::Log(refusal @ (LogRefusal::Outdated | LogRefusal::Full))) => refusal,
                result => return result,
            };
            // A repetition of the call may have been applied after the one that was answered.
            let (head, is_done) = self.log.read(|log| {
                (
                    log.header().head,
                    log.history(&first).any(|it| it.commit == id),
                )
            });
            if is_done {
                return Ok(());
            }
            absent_until = Some(head);
            if refusal == LogRefusal::Full {
                self.wait_for_room(count).await?;
            }
        }
        Err(LogRefusal::Outdated.into())
    }

    /// Slows the writer of `records` to the pace of shipping while the log is full.
    pub(super) async fn wait_for_room(&self, records: usize) -> Result<()> {
        self.log
            .ship_until(|log| log.has_room_for(records))
            .await
            .map_err(|error| match error.kind() {
                ErrorKind::Timeout => Failure::refused(
                    Refusal::NoSpace,
                    format!("the write-back log is full, and {error}"),
                ),
                _ => error,
            })
    }

    /// Refuses a path that the store could not take. Ordinary ones pass without a call, which would
    /// queue behind the requests to a slow store.
    pub(super) async fn check_new_name(&self, path: &str) -> Result<()> {
        let fault = path.split('/').find_map(find_fault);
        if fault.is_some() || path.contains('\\') || self.store.uri().len() + path.len() > MAX_KEY {
            self.store.check_name(path).await?;
        }
        match fault {
            Some(NameFault::TooLong) => Err(Failure::refused(
                Refusal::NameTooLong,
                "a name is longer than 255 bytes",
            )),
            Some(NameFault::Reserved) => {
                Err(Failure::new(ErrorKind::Invalid, "the name is reserved"))
            }
            _ if path.is_empty() => Err(is_a_directory()),
            _ => check_form(path),
        }
    }

    pub(super) fn check_writable(&self) -> Result<()> {
        match self.store.abilities().write {
            true => Ok(()),
            false => Err(Failure::refused(
                Refusal::ReadOnly,
                "this store is read-only",
            )),
        }
    }

    /// Returns the state of `path` if a file may be put there under `condition`.
    pub(super) async fn find_replaceable(
        &self,
        path: &str,
        condition: &Condition,
    ) -> Result<Found> {
        let found = self.find(path).await?;
        match condition {
            Condition::Absent if found.metadata.is_some() => return Err(exists()),
            // An object store keeps a key beside a prefix of its name.
            _ if found.is_directory() && self.store.abilities().local_files => {
                return Err(is_a_directory());
            }
            Condition::Version(wanted) => {
                let version = found
                    .metadata
                    .as_ref()
                    .and_then(|it| it.version.as_ref())
                    .ok_or_else(replaced)?;
                let logged = found
                    .record
                    .as_ref()
                    .and_then(|record| record.content())
                    .map(|content| content.id);
                let is_same = version == wanted
                    || logged.is_some() && logged == self.write_id_of(path, wanted)
                    || WriteId::of_version(version).is_none()
                        && self.stored_condition(path, condition).await?
                            == Condition::Version(version.clone());
                if !is_same {
                    return Err(replaced());
                }
            }
            _ => {}
        }
        Ok(found)
    }

    /// Returns `condition` with the version that the store has given to a shipped file.
    pub(super) async fn stored_condition(
        &self,
        path: &str,
        condition: &Condition,
    ) -> Result<Condition> {
        let Condition::Version(version) = condition else {
            return Ok(condition.clone());
        };
        let Some(id) = WriteId::of_version(version) else {
            return Ok(condition.clone());
        };
        if_found(self.shipped_version(path, id).await)?
            .flatten()
            .map(Condition::Version)
            .ok_or_else(replaced)
    }

    pub(super) async fn remove_file(
        &self,
        path: &str,
        change: Change,
        kind: CommitKind<'_>,
    ) -> Result<()> {
        self.commit(kind, || {
            Box::pin(async {
                let found = self.find(path).await?;
                match &found.metadata {
                    None if change == Change::RemoveMember => Ok(Plan::default()),
                    _ if found.existing()?.is_directory() => Err(is_a_directory()),
                    _ => Ok(vec![found.then(path, change.clone(), String::new())].into()),
                }
            })
        })
        .await
    }

    /// Removes the old name of a renamed file, if it still holds the version that was `copied`.
    pub(super) async fn remove_file_in_version(
        &self,
        path: &str,
        copied: &FileVersion,
    ) -> Result<()> {
        self.commit(CommitKind::Rename, || {
            Box::pin(async {
                let found = self.find(path).await?;
                let is_same = match &found.existing()?.version {
                    Some(now) => {
                        now == copied
                            || self.version_before_shipping(path, now).await?.as_ref()
                                == Some(copied)
                    }
                    None => false,
                };
                if !is_same {
                    return Err(Failure::new(ErrorKind::Stale, "the file was replaced"));
                }
                Ok(vec![found.then(path, Change::Remove, String::new())].into())
            })
        })
        .await
    }

    pub(super) async fn remove_directory(&self, path: &str) -> Result<()> {
        if path.is_empty() {
            return Err(Failure::refused(
                Refusal::InUse,
                "it is the root of the mount",
            ));
        }
        self.commit(CommitKind::Plain, || {
            Box::pin(async {
                let found = self.find(path).await?;
                self.check_empty_directory(path, &found).await?;
                Ok(vec![found.then(path, Change::RemoveDir, String::new())].into())
            })
        })
        .await
    }

    pub(super) async fn check_empty_directory(&self, path: &str, found: &Found) -> Result<()> {
        found.check_directory()?;
        let mut pages = self.entries(path).await?;
        while let Some(page) = pages.try_next().await? {
            if !page.is_empty() {
                return Err(Failure::refused(Refusal::NotEmpty, "it is not empty"));
            }
        }
        if self.log.read(|log| covers(log, path)) {
            return Ok(());
        }
        // Without an answer the change goes on: its shipper deletes no data either.
        let check = || self.store.object_call(path, &ObjectCall::CheckHidden);
        if let Some(Err(error)) = self.ask_if_up(check()).await
            && error.refusal() == Some(Refusal::NotEmpty)
        {
            // Pending records may take the keys along, or uncover a file of the directory's name.
            self.log.flush().await?;
            check().await?;
            self.find(path).await?.check_directory()?;
        }
        Ok(())
    }

    pub(super) async fn make_directory(&self, path: &str, attributes: &Attributes) -> Result<()> {
        let mut details = Details::new(EntryKind::Directory, attributes, self.store.abilities());
        // A directory without a marker goes with its last entry. The marker that keeps it has no
        // attributes of its own, and must not undo those that are still in the log.
        if *attributes == Attributes::default() {
            for amendment in self.logged(path).amendments(false) {
                details.amend(&amendment);
            }
        }
        match details.to_text() {
            Some(details) => self.make_entry(path, Change::MakeDir, details).await,
            None => {
                self.write_through(&[path], self.store.create_dir(path, attributes))
                    .await
            }
        }
    }

    pub(super) async fn make_link(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<()> {
        let abilities = self.store.abilities();
        let mut details = Details::new(EntryKind::Symlink, attributes, abilities);
        details.target = Some(target.to_owned());
        // No record may be acknowledged that the store could refuse.
        let is_usual = abilities.symlinks
            && target.trim() == target
            && (1..=MAX_TARGET).contains(&target.len());
        let Some(details) = details.to_text().filter(|_| is_usual) else {
            return self
                .write_through(&[path], self.store.symlink(path, target, attributes))
                .await;
        };
        let change = put_without_bytes(target.len() as u64);
        self.make_entry(path, change, details).await
    }

    async fn make_entry(&self, path: &str, change: Change, details: String) -> Result<()> {
        self.commit(CommitKind::Plain, || {
            Box::pin(async {
                let found = self.find_replaceable(path, &Condition::Absent).await?;
                self.check_new_name(path).await?;
                Ok(vec![found.then(path, change.clone(), details.clone())].into())
            })
        })
        .await
    }
}

pub(super) fn check_form(path: &str) -> Result<()> {
    match is_well_formed(path) {
        true => Ok(()),
        false => Err(Failure::new(ErrorKind::Invalid, MALFORMED)),
    }
}

/// Returns the change that puts a new content of `size` bytes, which the log does not keep.
pub(super) fn put_without_bytes(size: u64) -> Change {
    Change::Put(Content {
        id: WriteId(ambient::random()),
        size,
        shards: None,
        source: None,
    })
}

pub(super) fn exists() -> Failure {
    Failure::refused(Refusal::Exists, "a file or directory of that name exists")
}

pub(super) fn is_a_directory() -> Failure {
    Failure::refused(Refusal::IsADirectory, "it is a directory")
}
