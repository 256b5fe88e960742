//! The way of one record into the store. Every step can be repeated by a successor.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};
use millpond_ufs::{Attributes, Condition, Metadata, RenameMode, Ufs, UfsError, Upload};
use millpond_write_log::{Change, Content, Expected, LogOp, Record, Source, ancestors};
use parking_lot::Mutex;
use rustix::process::{geteuid, getgroups};

use super::Shipper;
use super::lease::Lease;
use super::sending::part_len;
use crate::details::{Details, is_same_content, state_of};
use crate::failure::{Failure, Result, if_found};
use crate::overlay::split;

/// The directory for files whose path another program has written meanwhile.
const CONFLICTS_DIR: &str = ".millpond-conflicts";

/// One attempt to ship a record.
#[derive(Debug)]
pub(super) struct Shipment<'a> {
    pub(super) shipper: &'a Shipper,
    pub(super) store: &'a dyn Ufs,
    pub(super) record: &'a Record,
    pub(super) lease: Lease<'a>,
    /// The upload that is neither completed nor aborted.
    pub(super) upload: Mutex<Option<Arc<dyn Upload>>>,
}

impl Shipper {
    pub(super) async fn ship(&self, record: &Record) -> Result<()> {
        let (log, node) = (&*self.log, self.node.me);
        let shipment = Shipment {
            shipper: self,
            store: &*self.store,
            record,
            lease: Lease::new(log, record, node),
            upload: Mutex::default(),
        };
        let left = Box::pin(shipment.run()).await;
        shipment.abort_upload().await;
        log.change(LogOp::Shipped {
            number: record.number,
            node,
            left: left?,
        })
        .await
    }
}

impl Shipment<'_> {
    /// Returns the new state of the path; `None` after a conflict.
    async fn run(&self) -> Result<Option<Expected>> {
        let (record, log) = (self.record, &self.shipper.log);
        // A predecessor whose turn it was may have finished, which is checked before any upload.
        let may_be_done = record.claim().is_some() && log.read(|log| log.is_turn_of(record));
        let long = record
            .content()
            .filter(|it| !may_be_done && it.source.is_none() && part_len(it).is_some());
        // A record stays unclaimed while the store is down, so that a rename can still replace it.
        match long {
            Some(content) => _ = self.begin_upload(&record.path, content).await?,
            None => self.lease.renew().await?,
        }
        let work = async {
            let own = self.upload.lock().clone();
            if let Some(id) = record.claim().and_then(|claim| claim.upload.as_ref())
                && own.as_ref().is_none_or(|own| own.id() != id)
                && let Err(error) = self.store.abort_upload(&record.path, id).await
            {
                tracing::debug!(%error, "the upload of an earlier shipper is left to `millpond gc`");
            }
            if let Some((content, upload)) = long.zip(own) {
                self.send_parts(&*upload, content).await?;
            }
            let _ = log.subscribe().wait_for(|log| log.is_turn_of(record)).await;
            Box::pin(self.publish()).await
        };
        tokio::select! {
            left = work => left,
            refusal = self.lease.keep() => Err(refusal),
        }
    }

    async fn publish(&self) -> Result<Option<Expected>> {
        let (record, path) = (self.record, &*self.record.path);
        let expected = self
            .shipper
            .log
            .read(|log| log.expected(log.record(record.number).map_or(record, |now| &**now)));
        let left = match &record.change {
            Change::Put(content) => Box::pin(self.put(content, &expected)).await?,
            Change::Remove | Change::RemoveMember => self.remove(&expected).await?,
            Change::MakeDir => self.make_dir().await?,
            Change::RemoveDir => self.remove_dir().await?,
        };
        match &left {
            Some(Expected::Version(_)) => self.sync(path).await?,
            Some(_) => self.sync(split(path).0).await?,
            None => tracing::warn!(
                path,
                "another program has changed this path in the store: its change stays, and a written file goes to {CONFLICTS_DIR}"
            ),
        }
        Ok(left)
    }

    async fn put(&self, content: &Content, expected: &Expected) -> Result<Option<Expected>> {
        let (path, abilities) = (&*self.record.path, self.store.abilities());
        // A store that checks conditions tells of a conflict itself, which saves a request.
        let is_plain = self.record.claim().is_none()
            && content.source.is_none()
            && self.upload.lock().is_none();
        if is_plain
            && abilities.if_absent
            && abilities.if_version
            && self.shipper.knows_conditions.load(Ordering::Relaxed)
        {
            let condition = match expected {
                Expected::Version(version) => Condition::Version(version.clone()),
                _ => Condition::Absent,
            };
            match self.write(path, content, &condition).await {
                Err(error) if is_in_the_way(&error) || error.kind() == ErrorKind::NotFound => {}
                written => return Ok(written?.map(|it| state_of(Some(&it)))),
            }
        }
        let there = if_found(self.store.stat(path).await)?;
        let condition = match &there {
            None => Condition::Absent,
            Some(there) if is_expected(expected, there) => there
                .version
                .clone()
                .map_or(Condition::Any, Condition::Version),
            Some(there) if self.is_own(content, there).await? => {
                return Ok(Some(state_of(Some(there))));
            }
            Some(_) => return self.put_aside(content).await,
        };
        match self.write(path, content, &condition).await {
            Err(error) if error.refusal() == Some(Refusal::NotADirectory) => {
                self.put_aside(content).await
            }
            written => Ok(written?.map(|it| state_of(Some(&it)))),
        }
    }

    /// Saves a file whose path belongs to another program now.
    async fn put_aside(&self, content: &Content) -> Result<Option<Expected>> {
        self.abort_upload().await;
        let mut path = format!("{CONFLICTS_DIR}/{}/{}", content.id, self.record.path);
        if self.store.check_name(&path).await.is_err() {
            path = format!(
                "{CONFLICTS_DIR}/{}/{}",
                content.id,
                split(&self.record.path).1
            );
        }
        self.write(&path, content, &Condition::Any).await?;
        self.sync(&path).await?;
        Ok(None)
    }

    /// Writes the file or link to `path`. Returns `None` if another program has removed its only source.
    fn write<'a>(
        &'a self,
        path: &'a str,
        content: &'a Content,
        condition: &'a Condition,
    ) -> BoxFuture<'a, Result<Option<Metadata>>> {
        Box::pin(async move {
            let details = Details::of(self.record)?;
            let is_only_stored = details.attributes.is_none();
            if let Some(source) = &content.source
                && let Some(there) = if_found(self.store.stat(&source.path).await)?
                && (is_expected(&source.version, &there) || is_only_stored && !there.is_directory())
            {
                return self
                    .lease
                    .within(self.with_parents(path, || self.copy(source, path, condition)))
                    .await
                    .map(Some);
            }
            let attributes = self.plain_attributes()?;
            match &details.target {
                _ if is_only_stored => Ok(None),
                None => self.send_file(path, content, condition).await.map(Some),
                Some(target) => {
                    if *condition != Condition::Absent {
                        if_found(self.lease.within(self.store.remove_member(path)).await)?;
                    }
                    self.lease
                        .within(
                            self.with_parents(path, || {
                                self.store.symlink(path, target, &attributes)
                            }),
                        )
                        .await?;
                    Ok(Some(details.metadata))
                }
            }
        })
    }

    /// Has the store give the content of `source` the name `path`.
    async fn copy(
        &self,
        source: &Source,
        path: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        if !source.is_moved || !self.store.abilities().atomic_rename {
            return self.store.copy(&source.path, path, condition).await;
        }
        // With a link, the old name stays until its own record removes it.
        if *condition != Condition::Absent
            || self.store.hard_link(&source.path, path).await.is_err()
        {
            self.store
                .rename(&source.path, path, RenameMode::Replace)
                .await?;
        }
        self.store.stat(path).await
    }

    async fn remove(&self, expected: &Expected) -> Result<Option<Expected>> {
        let path = &*self.record.path;
        let removal = match if_found(self.store.stat(path).await)? {
            None => return Ok(Some(Expected::Absent)),
            Some(there) if !is_expected(expected, &there) => return Ok(None),
            Some(_) if self.record.change == Change::Remove => self.store.remove(path),
            Some(_) => self.store.remove_member(path),
        };
        if_found(self.lease.within(removal).await)?;
        Ok(Some(Expected::Absent))
    }

    async fn make_dir(&self) -> Result<Option<Expected>> {
        let (path, attributes) = (&*self.record.path, self.plain_attributes()?);
        match self
            .lease
            .within(self.with_parents(path, || self.store.create_dir(path, &attributes)))
            .await
        {
            Err(error) if is_in_the_way(&error) => Ok(if_found(self.store.stat(path).await)?
                .filter(Metadata::is_directory)
                .map(|_| Expected::Unversioned)),
            made => made.map(|()| Some(Expected::Unversioned)),
        }
    }

    async fn remove_dir(&self) -> Result<Option<Expected>> {
        let path = &*self.record.path;
        // Keys that listings hide belong to their directory, and follow its rename.
        if let Ok(Details {
            target: Some(new), ..
        }) = Details::of(self.record)
            && !self.store.abilities().local_files
        {
            let copy = ObjectCall::CopyHidden(new);
            let copied = self.lease.within(self.store.object_call(path, &copy));
            if copied.await? != ObjectAnswer::Count(0) {
                let removal = self.store.object_call(path, &ObjectCall::RemoveHidden);
                self.lease.within(removal).await?;
            }
        }
        match if_found(self.lease.within(self.store.remove_dir(path)).await) {
            Err(error) if is_in_the_way(&error) => Ok(None),
            removed => removed.map(|_| Some(Expected::Absent)),
        }
    }

    /// Returns the record's attributes. In a local directory only root can give a file away, and
    /// the refusal would block the log.
    pub(super) fn plain_attributes(&self) -> Result<Attributes> {
        let mut attributes = Details::of(self.record)?.to_attributes();
        if self.store.abilities().local_files && !geteuid().is_root() {
            let groups = getgroups().unwrap_or_default();
            attributes.uid = None;
            attributes
                .gid
                .take_if(|gid| groups.iter().all(|own| own.as_raw() != *gid));
        }
        Ok(attributes)
    }

    /// Runs `make`, and again after creating the parents of `path` if a local directory lacks them.
    pub(super) async fn with_parents<T, F>(&self, path: &str, make: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T, UfsError>>,
    {
        match make().await {
            Err(error)
                if error.kind() == ErrorKind::NotFound && self.store.abilities().local_files => {}
            made => return Ok(made?),
        }
        for dir in ancestors(path).collect::<Vec<_>>() {
            match self.store.create_dir(dir, &Attributes::default()).await {
                Err(error) if error.refusal() != Some(Refusal::Exists) => return Err(error.into()),
                _ => self.sync(split(dir).0).await?,
            }
        }
        Ok(make().await?)
    }

    /// Makes a change of a local directory survive a power failure, since its shards will go.
    async fn sync(&self, path: &str) -> Result<()> {
        if self.store.abilities().local_files {
            if_found(self.store.sync(path).await)?;
        }
        Ok(())
    }
}

/// Reports whether the file or link `there` is the one that a record means to replace.
fn is_expected(expected: &Expected, there: &Metadata) -> bool {
    match (expected, &there.version) {
        _ if there.is_directory() => false,
        (Expected::Version(expected), Some(version)) => is_same_content(expected, version),
        (Expected::Unversioned, None) => true,
        (Expected::OlderThan(time_ms), _) => {
            let changed = there
                .ctime
                .or(there.mtime)
                .and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
            // Most stores keep whole seconds. In doubt both files are kept.
            changed.is_some_and(|since| since.as_secs() < time_ms / 1000)
        }
        _ => false,
    }
}

/// Reports whether a change has failed because of what is at its path.
fn is_in_the_way(error: &Failure) -> bool {
    error.kind() == ErrorKind::Stale
        || matches!(
            error.refusal(),
            Some(
                Refusal::Exists
                    | Refusal::IsADirectory
                    | Refusal::NotADirectory
                    | Refusal::NotEmpty
            )
        )
}
