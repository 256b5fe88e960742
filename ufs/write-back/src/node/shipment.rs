//! The way of one record into the store. Every step can be repeated by a successor.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use millpond_proto::{ErrorKind, Refusal, compiled_once};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};
use millpond_ufs::{
    AttributeChange, Attributes, Condition, EntryKind, Metadata, RemoveMode, RenameMode, Ufs,
    UfsError, Upload,
};
use millpond_write_log::{
    Change, Content, Expected, LogOp, LogRefusal, Record, Source, WriteLog, ancestors,
};
use parking_lot::Mutex;
use rustix::process::geteuid;

use super::Shipper;
use super::lease::Lease;
use super::sending::part_len;
use crate::details::{Amendment, Details, is_same_content, state_of};
use crate::failure::{Failure, Result, if_found};
use crate::overlay::{awaits_marker, split};
use crate::shared_dir::{check_mark, drop_foreign_owner, parent_time};
use crate::write_id::{is_id_for, write_id_at};

/// The directory for files whose path another program has written meanwhile.
const CONFLICTS_DIR: &str = ".millpond-conflicts";

/// Records among which a removal looks for others that were shipped beside it.
const MAX_NEIGHBOURS: usize = 1024;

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
        let left = match left {
            Ok(left) => left,
            Err(error) => return Box::pin(self.pass_if_refused(&shipment, error)).await,
        };
        if left.is_some() && log.read(|log| log.is_dispensable(record)) {
            self.refusals.end_streak();
        }
        let number = record.number;
        log.change(LogOp::Shipped { number, node, left }).await
    }
}

impl Shipment<'_> {
    /// Returns the new state of the path; `None` after a conflict.
    async fn run(&self) -> Result<Option<Expected>> {
        let (record, log) = (self.record, &self.shipper.log);
        check_mark(self.store, log).await?;
        // A predecessor whose turn it was may have finished, which is checked before any upload.
        let may_be_done = record.claim().is_some() && log.read(|log| log.is_turn_of(record));
        let long = record
            .content()
            .filter(|it| !may_be_done && it.source.is_none() && part_len(it).is_some());
        // A record stays unclaimed while the store is down, so that a rename can still replace it.
        match long {
            Some(content) => {
                self.shipper.wait_for_own_second(record).await;
                self.begin_upload(&record.path, content).await?;
            }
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
            // Behind a record that fails, only an upload is worth a claim, unless it takes the
            // room of that record.
            let is_over = |now: &WriteLog| {
                let is_blocked = now.header().blocked.is_some();
                now.is_turn_of(record) || is_blocked && (long.is_none() || log.is_store_full())
            };
            log.watched().wait_for(is_over).await;
            if long.is_none() {
                self.shipper.wait_for_own_second(record).await;
            }
            // Meanwhile it may have been discarded, or have learnt the version of its source.
            let me = self.shipper.node.me;
            let now = log.read(|log| {
                let now = log.record(record.number).filter(|it| log.is_turn_of(it))?;
                now.claim().filter(|claim| claim.node == me)?;
                Some((Arc::clone(now), log.expected(now)))
            });
            let (now, expected) = now.ok_or(LogRefusal::Outdated)?;
            let left = Box::pin(self.publish(&now, &expected)).await?;
            check_mark(self.store, log).await.map(|()| left)
        };
        tokio::select! {
            biased;
            left = work => left,
            refusal = self.lease.keep() => Err(refusal),
        }
    }

    /// Makes the change of `record`, as the log has it now, in place of `expected`.
    async fn publish(&self, record: &Record, expected: &Expected) -> Result<Option<Expected>> {
        let path = &*record.path;
        let left = match &record.change {
            Change::Put(content) => Box::pin(self.put(content, expected)).await,
            Change::Remove | Change::RemoveMember => self.remove(expected).await,
            Change::MakeDir => self.make_dir().await,
            Change::RemoveDir => self.remove_dir().await,
            Change::SetAttributes => Box::pin(self.set_attributes(expected)).await,
        }?;
        self.restore_parent_time().await;
        match &left {
            Some(Expected::Version(_)) => self.sync(path).await?,
            Some(Expected::Absent) => self.keep_parent().await?,
            Some(_) => self.sync(split(path).0).await?,
            None => tracing::warn!(
                path,
                "another program has changed this path in the store: its change stays, and a written file goes to {CONFLICTS_DIR}"
            ),
        }
        Ok(left)
    }

    /// Gives the record's directory the time of the change, in place of that of its shipping.
    async fn restore_parent_time(&self) {
        if !self.store.abilities().local_files {
            return;
        }
        let change = AttributeChange {
            mtime: self.shipper.log.read(|log| parent_time(log, self.record)),
            ..AttributeChange::default()
        };
        let dir = split(&self.record.path).0;
        if change.mtime.is_some()
            && let Err(error) = self.store.set_attributes(dir, None, &change).await
        {
            tracing::debug!(dir, %error, "a directory keeps the time of shipping");
        }
    }

    /// Makes the directory of a removed entry last. In an object store, removals that are shipped
    /// together each count on the other's key for that.
    async fn keep_parent(&self) -> Result<()> {
        let (record, dir) = (self.record, split(&self.record.path).0);
        let is_beside = |other: &Arc<Record>| {
            other.change.is_removal()
                && other.commit != record.commit
                && (other.after < record.number || other.concurrent.contains(&record.number))
                && split(&other.path).0 == dir
        };
        let followed = match record.concurrent.is_empty() {
            true => record.after,
            false => record.concurrent.start - 1,
        };
        let is_at_risk = !self.store.abilities().local_files
            && record.change != Change::RemoveMember
            && !dir.is_empty()
            && self.shipper.log.read(|log| {
                log.records_after(followed)
                    .take(MAX_NEIGHBOURS)
                    .any(is_beside)
            });
        if !is_at_risk {
            return self.sync(dir).await;
        }
        let none = Attributes::default();
        match self.lease.within(self.store.create_dir(dir, &none)).await {
            Err(error) if error.kind().is_transient() => Err(error),
            _ => Ok(()),
        }
    }

    async fn set_attributes(&self, expected: &Expected) -> Result<Option<Expected>> {
        let (store, path) = (self.store, &*self.record.path);
        // An earlier attempt may have given the file another version.
        let is_meant = |there: &Metadata| {
            there.is_directory() || self.record.claim().is_some() || is_expected(expected, there)
        };
        let needs_marker = || {
            !store.abilities().local_files && self.shipper.log.read(|log| awaits_marker(log, path))
        };
        match if_found(store.stat(path).await)? {
            Some(there) if is_meant(&there) => {}
            // The directory has gone with a key whose deletion was shipped before.
            None if needs_marker() => {
                let none = Attributes::default();
                match self.lease.within(store.create_dir(path, &none)).await {
                    Err(error) if is_in_the_way(&error) => {}
                    made => made?,
                }
            }
            _ => return Ok(None),
        }
        let Amendment {
            mut change, tags, ..
        } = Amendment::of(self.record)?;
        drop_foreign_owner(store, &mut change.uid, &mut change.gid);
        if change.xattrs.values().any(Option::is_none) {
            let present = store.attributes(path, None).await?.xattrs;
            change
                .xattrs
                .retain(|name, value| value.is_some() || present.contains_key(name));
        }
        if let Some(tags) = tags {
            let call = ObjectCall::SetTags(None, tags);
            self.lease.within(store.object_call(path, &call)).await?;
        }
        let now = match change.is_empty() {
            true => store.stat(path).await?,
            false => {
                self.lease
                    .within(store.set_attributes(path, None, &change))
                    .await?
            }
        };
        Ok(Some(state_of(Some(&now))))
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
                written => return self.state_after(written?),
            }
        }
        let there = if_found(self.store.stat(path).await)?;
        let in_place_of = |it: &Metadata| {
            it.version
                .clone()
                .map_or(Condition::Any, Condition::Version)
        };
        let condition = match &there {
            None => Condition::Absent,
            // Links have no versions, so one that an earlier attempt has moved here looks like the
            // one that it replaced.
            Some(there)
                if there.version.is_none()
                    && self.record.claim().is_some()
                    && self.has_moved(content, there).await? =>
            {
                return Ok(Some(state_of(Some(there))));
            }
            Some(there) if is_expected(expected, there) => in_place_of(there),
            Some(there) if self.is_own(content, there).await? => {
                return Ok(Some(state_of(Some(there))));
            }
            Some(there) if *expected == Expected::Absent && self.is_earlier_save(there).await? => {
                in_place_of(there)
            }
            Some(_) => return self.put_aside(content).await,
        };
        match self.write(path, content, &condition).await {
            Err(error) if error.refusal() == Some(Refusal::NotADirectory) => {
                self.put_aside(content).await
            }
            written => self.state_after(written?),
        }
    }

    /// Returns the state that the record leaves with the entry `written`, as `stat` shows it. A
    /// link has no version there, even if the store has answered its copy with one.
    fn state_after(&self, written: Option<Metadata>) -> Result<Option<Expected>> {
        let is_file = Details::of(self.record)?.metadata.kind == EntryKind::File;
        Ok(written.map(|written| match is_file {
            true => state_of(Some(&written)),
            false => Expected::Unversioned,
        }))
    }

    /// Reports whether the file `there` is an earlier save through this log, whose record was
    /// released while the writer had the file open. As on a plain mount, the last close wins.
    async fn is_earlier_save(&self, there: &Metadata) -> Result<bool> {
        let (Some(version), path) = (&there.version, &*self.record.path) else {
            return Ok(false);
        };
        let found = write_id_at(self.store, path).await?;
        let uri = self.store.object_uri(path);
        Ok(found.is_some_and(|(id, its)| its == *version && is_id_for(id, &uri)))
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
    #[compiled_once]
    async fn write(
        &self,
        path: &str,
        content: &Content,
        condition: &Condition,
    ) -> Result<Option<Metadata>> {
        let details = Details::of(self.record)?;
        let is_only_stored = details.attributes.is_none();
        if let Some(source) = &content.source
            && let Some(there) = if_found(self.store.stat(&source.path).await)?
            && (is_expected(&source.version, &there) || is_only_stored && !there.is_directory())
        {
            let copy = || self.copy(source, path, condition);
            return self.make(path, copy).await.map(Some);
        }
        let attributes = self.plain_attributes()?;
        match &details.target {
            _ if is_only_stored => Ok(None),
            None => self.send_file(path, content, condition).await.map(Some),
            Some(target) => {
                if *condition != Condition::Absent {
                    if_found(
                        self.lease
                            .within(self.store.remove(path, RemoveMode::Member))
                            .await,
                    )?;
                }
                let link = || self.store.symlink(path, target, &attributes);
                self.make(path, link).await?;
                Ok(Some(details.metadata))
            }
        }
    }

    /// Has the store give the content of `source` the name `path`.
    async fn copy(
        &self,
        source: &Source,
        path: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        if !source.is_moved || !self.store.abilities().atomic_rename {
            return self.store.copy(&source.path, None, path, condition).await;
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
            Some(there) if Box::pin(self.is_vouched_for(&there)).await? => return Ok(None),
            Some(_) if self.record.change == Change::Remove => {
                self.store.remove(path, RemoveMode::Any)
            }
            Some(_) => self.store.remove(path, RemoveMode::Member),
        };
        if_found(self.lease.within(removal).await)?;
        Ok(Some(Expected::Absent))
    }

    async fn make_dir(&self) -> Result<Option<Expected>> {
        let (path, attributes) = (&*self.record.path, self.plain_attributes()?);
        Box::pin(self.rename_whole_directory()).await?;
        let create = || self.store.create_dir(path, &attributes);
        match self.make(path, create).await {
            Err(error) if is_in_the_way(&error) => {}
            made => return made.map(|()| Some(Expected::Unversioned)),
        }
        if !if_found(self.store.stat(path).await)?.is_some_and(|it| it.is_directory()) {
            return Ok(None);
        }
        // An earlier attempt, or a file below it, has made the directory without its attributes.
        if attributes.mode.is_some() {
            let change = AttributeChange {
                atime: None,
                ..attributes.to_change()
            };
            match self
                .lease
                .within(self.store.set_attributes(path, None, &change))
                .await
            {
                Err(error) if error.kind().is_transient() => return Err(error),
                Err(error) => tracing::warn!(path, %error, "a directory keeps its old attributes"),
                Ok(_) => {}
            }
        }
        Ok(Some(Expected::Unversioned))
    }

    /// If the record begins the rename of a directory, and the store can do that in one call, has it
    /// done so. The other records of the rename then find their work done.
    async fn rename_whole_directory(&self) -> Result<()> {
        if !self.store.abilities().atomic_rename {
            return Ok(());
        }
        let Some(old) = self.shipper.log.read(|log| old_name(log, self.record)) else {
            return Ok(());
        };
        let new = &*self.record.path;
        let rename = || self.store.rename(&old, new, RenameMode::Replace);
        match self.make(new, rename).await {
            Ok(()) => self.sync(split(&old).0).await,
            Err(error) if error.kind().is_transient() => Err(error),
            // An earlier attempt has done it, or the members have to go one by one.
            Err(_) => Ok(()),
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
        drop_foreign_owner(self.store, &mut attributes.uid, &mut attributes.gid);
        Ok(attributes)
    }

    /// Makes the entry at `path` as [`Self::with_parents`] does, while the lease holds.
    pub(super) async fn make<T, F>(&self, path: &str, make: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T, UfsError>>,
    {
        self.lease.within(self.with_parents(path, make)).await
    }

    /// Runs `make`, and again if a local directory lacks the parents of `path` or protects it.
    async fn with_parents<T, F>(&self, path: &str, make: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T, UfsError>>,
    {
        let error = match make().await {
            Err(error) if self.store.abilities().local_files && is_of_parent(&error) => error,
            made => return Ok(made?),
        };
        if error.kind() == ErrorKind::Denied {
            // The mount has allowed the file: root wrote it, or it was open during a `chmod`.
            let dir = split(path).0;
            let Metadata { mode, uid, .. } = self.store.stat(dir).await?;
            let is_own = uid == Some(geteuid().as_raw());
            let mode = mode
                .filter(|mode| is_own && mode & 0o200 == 0)
                .ok_or(error)?;
            self.set_mode(dir, mode | 0o200).await?;
            let made = make().await;
            self.set_mode(dir, mode).await?;
            return Ok(made?);
        }
        for dir in ancestors(path).collect::<Vec<_>>() {
            match self.store.create_dir(dir, &Attributes::default()).await {
                Err(error) if error.refusal() != Some(Refusal::Exists) => return Err(error.into()),
                _ => self.sync(split(dir).0).await?,
            }
        }
        Ok(make().await?)
    }

    async fn set_mode(&self, path: &str, mode: u32) -> Result<()> {
        let change = AttributeChange {
            mode: Some(mode),
            ..AttributeChange::default()
        };
        self.store.set_attributes(path, None, &change).await?;
        Ok(())
    }

    /// Makes a change of a local directory survive a power failure, since its shards will go.
    async fn sync(&self, path: &str) -> Result<()> {
        if !self.store.abilities().local_files {
            return Ok(());
        }
        match self.store.sync(path).await {
            // It is gone, or its mode forbids even its owner to open it.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied) => Ok(()),
            synced => Ok(synced?),
        }
    }
}

/// Returns the old name of the directory that `first` makes, if its commit renames that, and the
/// store has all members under their old names.
fn old_name(log: &WriteLog, first: &Record) -> Option<String> {
    let later = log.records_after(first.number);
    let rest: Vec<_> = later.take_while(|it| it.commit == first.commit).collect();
    let last = rest.last().filter(|it| it.change == Change::RemoveDir)?;
    let is_whole = |it: &&Arc<Record>| {
        it.is_pending() && it.content().is_none_or(|content| content.source.is_some())
    };
    let is_rename = Details::of(last).ok()?.target? == first.path;
    (is_rename && rest.iter().all(is_whole)).then(|| last.path.clone())
}

/// Reports whether the file or link `there` is the one that a record means to replace.
pub(super) fn is_expected(expected: &Expected, there: &Metadata) -> bool {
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

/// Reports whether a new entry in a local directory may have failed because of its parent.
pub(super) fn is_of_parent(error: &UfsError) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied)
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
