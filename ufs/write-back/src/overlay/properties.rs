//! Attributes, headers, tags and the targets of links.

use std::future::ready;
use std::sync::Arc;

use millpond_proto::{ErrorKind, FileVersion};
use millpond_ufs::digest::DIGEST;
use millpond_ufs::object_call::{
    KeyQuery, KeyState, ObjectAnswer, ObjectCall, ObjectHeaders, ObjectInfo, ObjectTags, WRITE_ID,
};
use millpond_ufs::{AttributeChange, Attributes, Metadata};
use millpond_write_log::{Change, LogOp, LogRefusal, Record, RecordState, WriteId};

use super::changes::CommitKind;
use super::logged::{Logged, last_known};
use super::lookup::{covers, pending_below};
use super::outage::{Answer, store_is_down};
use super::reading::replaced;
use super::{WriteBackUfs, split};
use crate::details::{Amendment, Details, metadata_of};
use crate::failure::{Failure, Result, if_found};
use crate::shared_dir::MARK_XATTR;
use crate::write_id::{WRITE_ID_XATTR, write_id_at};

/// The place that has the properties of a path.
enum Origin {
    Log(Box<Details>),
    /// This path of the store, which for a pending copy is its source.
    Store(String),
}

impl WriteBackUfs {
    /// Returns the record that answers for `path`: a pending one, or a shipped one while the store
    /// is down.
    fn answering_record(&self, path: &str) -> Option<Arc<Record>> {
        self.log
            .read(|log| last_known(log, path).cloned())
            .filter(|record| record.is_pending() || !record.is_direct && self.is_store_down())
    }

    /// Returns the changes of attributes that `origin` lacks, for a path with the records `logged`.
    fn amendments(&self, logged: &Logged, origin: &Origin) -> Vec<Amendment> {
        let mut all = Vec::new();
        if let (Origin::Store(source), Some(copy)) = (origin, &logged.latest)
            && *source != copy.path
        {
            self.log.read(|log| {
                let pending = log
                    .amendments(source, copy.number)
                    .filter(|it| it.is_pending());
                all.extend(pending.filter_map(|it| Amendment::of(it).ok()));
            });
            all.reverse();
        }
        all.extend(logged.amendments(matches!(origin, Origin::Log(_))));
        all
    }

    /// Returns the answer of `ask`, which gets the record of `path` and the origin of its properties.
    ///
    /// A shipper may move the source of a pending rename at any time, and give its name to another
    /// file. So an answer about a source counts only if the source has stayed where it was.
    async fn ask_origin<T, F>(
        &self,
        path: &str,
        ask: impl Fn(Option<Arc<Record>>, Origin) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        loop {
            let record = match self.answering_record(path) {
                None if !self.log.read(|log| covers(log, split(path).0)) => {
                    return ask(None, Origin::Store(path.to_owned())).await;
                }
                Some(record) if !record.change.is_removal() => record,
                _ => return Err(Failure::not_found()),
            };
            let details = Details::of(&record)?;
            let content = record.content().filter(|_| details.attributes.is_none());
            let Some(id) = content.map(|content| content.id) else {
                return ask(Some(record), Origin::Log(Box::new(details))).await;
            };
            let records = self.records_with(id);
            // A source is only removed after its copy is made.
            let source = self.find_object(&records).await?;
            let place = source.as_ref().map_or(path, |(place, _)| place);
            let answer = ask(Some(record), Origin::Store(place.to_owned())).await;
            let has_stayed = self.find_object(&records).await? == source;
            self.log.refresh().await?;
            if has_stayed && count_pending(&self.records_with(id)) == count_pending(&records) {
                return answer;
            }
        }
    }

    pub(super) async fn link_target(&self, path: &str) -> Result<String> {
        let read_link = |_, origin| async move {
            match origin {
                Origin::Log(_) if !self.store.abilities().symlinks => Err(Failure::new(
                    ErrorKind::Unsupported,
                    "this mount has no symbolic links: see the option posix_attributes",
                )),
                Origin::Log(details) => details
                    .target
                    .ok_or_else(|| Failure::new(ErrorKind::Invalid, "it is not a symbolic link")),
                Origin::Store(path) => Ok(self.store.read_link(&path).await?),
            }
        };
        self.ask_origin(path, read_link).await
    }

    pub(super) async fn attributes_of(&self, path: &str) -> Result<Attributes> {
        let amended = self.ask_origin(path, |_, origin| self.amended_attributes(path, origin));
        let Some(mut attributes) = if_found(amended.await)?.flatten() else {
            return Ok(Attributes {
                atime: None,
                ..Attributes::of(self.find(path).await?.existing()?)
            });
        };
        let xattrs = &mut attributes.xattrs;
        xattrs.retain(|name, _| name != WRITE_ID_XATTR && !name.starts_with(MARK_XATTR));
        Ok(attributes)
    }

    /// Returns the attributes that `origin` has for `path`, with the log's changes. `None` if it
    /// keeps none, or the store is down.
    async fn amended_attributes(&self, path: &str, origin: Origin) -> Result<Option<Attributes>> {
        let amendments = self.amendments(&self.logged(path), &origin);
        let mut attributes = match origin {
            Origin::Log(details) => details.attributes,
            Origin::Store(path) => {
                let stored = self.ask_if_up(self.store.attributes(&path, None)).await;
                stored.transpose()?
            }
        };
        if let Some(attributes) = &mut attributes {
            for amendment in &amendments {
                attributes.apply(&amendment.change);
            }
        }
        Ok(attributes)
    }

    /// Checks `attributes` without a request, and without the file's directory, which may be pending.
    pub(super) async fn check_new_attributes(
        &self,
        path: &str,
        attributes: &Attributes,
    ) -> Result<()> {
        let attributes = Attributes {
            replaces: false,
            ..attributes.clone()
        };
        if if_found(self.store.check_attributes(path, &attributes).await)?.is_none() {
            self.store
                .check_attributes(split(path).1, &attributes)
                .await?;
        }
        Ok(())
    }

    pub(super) async fn change_attributes(
        &self,
        path: &str,
        change: &AttributeChange,
    ) -> Result<Metadata> {
        // The first is refused. Programs that copy a tree do the second, and nobody relies on it.
        if !self.store.abilities().attributes || path.is_empty() && change.sets_only_times() {
            return Ok(self.store.set_attributes(path, None, change).await?);
        }
        if self
            .amend(path, Amendment::new(change.clone(), None))
            .await?
        {
            return self.find(path).await?.existing().cloned();
        }
        self.write_through(&[path], self.store.set_attributes(path, None, change))
            .await
    }

    /// Puts a change of attributes into the log. Returns `false` if the store has to make it: no
    /// record can hold it, or the log has nothing to do with it.
    async fn amend(&self, path: &str, amendment: Amendment) -> Result<bool> {
        let (is_idle, last) = self.log.read(|log| {
            let is_idle = log.backlog() == 0 && log.latest(path).is_none_or(|it| it.is_direct);
            (
                is_idle,
                log.pending().rfind(|it| !it.is_upload_part()).cloned(),
            )
        });
        let is_direct = path.is_empty() || is_idle && !self.is_store_down();
        let Some(text) = amendment.to_text().filter(|_| !is_direct) else {
            return Ok(false);
        };
        Box::pin(self.check_amendment(path, &amendment)).await?;
        if let Some(last) = last.filter(|last| last.path == path)
            && self.amend_record(&last, &amendment).await?
        {
            return Ok(true);
        }
        let committed = self.commit(CommitKind::Plain, || {
            Box::pin(async {
                let found = self.find(path).await?;
                found.existing()?;
                Ok(vec![found.then(path, Change::SetAttributes, text.clone())].into())
            })
        });
        match committed.await {
            Err(Failure::Log(LogRefusal::Closed)) => Ok(false),
            committed => committed.map(|()| true),
        }
    }

    /// Refuses now what the store would refuse after the acknowledgement.
    async fn check_amendment(&self, path: &str, amendment: &Amendment) -> Result<()> {
        if amendment.change.xattrs.is_empty() && amendment.tags.is_none() {
            return Ok(());
        }
        let mut attributes = self.attributes_of(path).await?;
        attributes.apply(&amendment.change);
        attributes.headers = amendment.tags.clone().map(|tags| {
            Box::new(ObjectHeaders {
                tags,
                ..ObjectHeaders::default()
            })
        });
        self.check_new_attributes(path, &attributes).await
    }

    /// Changes the details of the log's `last` record, which saves a request to the store. Returns
    /// `false` if it is too late for that.
    async fn amend_record(&self, last: &Record, amendment: &Amendment) -> Result<bool> {
        // The store makes a copy with the attributes of its source.
        let is_new =
            last.change == Change::MakeDir || last.content().is_some_and(|it| it.source.is_none());
        if !is_new || last.state != RecordState::Waiting {
            return Ok(false);
        }
        let mut details = Details::of(last)?;
        details.amend(amendment);
        let Some(details) = details.to_text() else {
            return Ok(false);
        };
        let op = LogOp::Amend {
            number: last.number,
            revision: last.revision,
            details,
        };
        match self.log.change(op).await {
            Err(Failure::Log(LogRefusal::Outdated)) => Ok(false),
            amended => amended.map(|()| true),
        }
    }

    pub(super) async fn call_object(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer> {
        match call {
            ObjectCall::Describe(None) | ObjectCall::DescribeMarker | ObjectCall::Tags(None) => {
                let describe = |record, origin| self.describe(path, call, record, origin);
                return self.ask_origin(path, describe).await;
            }
            ObjectCall::SetTags(None, tags) => {
                let amendment = Amendment::new(AttributeChange::default(), Some(tags.clone()));
                if self.amend(path, amendment).await? {
                    return Ok(ObjectAnswer::Done);
                }
                self.log.flush().await?;
            }
            ObjectCall::RemoveIf(_) => {
                let cause = "the log has no conditional removals";
                return Err(Failure::new(ErrorKind::Unsupported, cause));
            }
            ObjectCall::ListKeys(query) => return self.list_keys(path, query).await,
            ObjectCall::FormerVersion(version) => {
                let former = self.version_before_shipping(path, version).await?;
                return former
                    .map(ObjectAnswer::FormerVersion)
                    .ok_or_else(Failure::not_found);
            }
            ObjectCall::Versioning => {
                let answer = self.ask_if_up(self.store.object_call(path, call)).await;
                return Ok(answer.ok_or_else(store_is_down)??);
            }
            // The version that comes to light keeps its time, which a record would not.
            ObjectCall::RemoveVersion(_) => {
                let answer = self
                    .write_through(&[], self.store.object_call(path, call))
                    .await?;
                return self.note_unknown(&[path]).await.map(|()| answer);
            }
            ObjectCall::PutMarker(_) | ObjectCall::RemoveMarker | ObjectCall::Touch => {
                return self
                    .write_through(&[path], self.store.object_call(path, call))
                    .await;
            }
            _ => {}
        }
        Ok(without_write_id(self.store.object_call(path, call).await?))
    }

    async fn list_keys(&self, dir: &str, query: &KeyQuery) -> Result<ObjectAnswer> {
        // The caller then lists directory by directory, which includes the log.
        let unsupported = || {
            let cause = "the store cannot list all keys at the moment";
            Err(Failure::new(ErrorKind::Unsupported, cause))
        };
        let is_wanted = |key: &str| key.starts_with(&query.prefix);
        let is_first = query.token.is_none();
        if is_first
            && self.log.read(|log| {
                covers(log, dir) || pending_below(log, dir).any(|(key, _)| is_wanted(key))
            })
        {
            return unsupported();
        }
        let (logged, call) = (
            self.logged_below(dir, is_wanted),
            ObjectCall::ListKeys(query.clone()),
        );
        let listed = self.ask(
            self.store.object_call(dir, &call),
            ready(is_first.then_some(())),
        );
        let Answer::Store(answer) = listed.await else {
            return unsupported();
        };
        let mut answer = answer?;
        if let ObjectAnswer::Keys(batch) = &mut answer {
            for (key, state) in &mut batch.keys {
                if let (Some(logged), KeyState::Described(info)) = (logged.get(key), state) {
                    show_listed(logged, info);
                }
            }
        }
        Ok(answer)
    }

    /// Answers [`ObjectCall::FormerVersion`] from the write id on the object.
    pub(super) async fn version_before_shipping(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<FileVersion>> {
        if WriteId::of_version(version).is_none()
            && let Some((id, stored)) = write_id_at(&*self.store, path).await?
            && stored == *version
        {
            return Ok(Some(id.version()));
        }
        Ok(None)
    }

    async fn describe(
        &self,
        path: &str,
        call: &ObjectCall,
        record: Option<Arc<Record>>,
        origin: Origin,
    ) -> Result<ObjectAnswer> {
        let logged = self.logged(path);
        let wants_marker = *call == ObjectCall::DescribeMarker;
        if record
            .as_ref()
            .is_some_and(|record| (record.change == Change::MakeDir) != wants_marker)
        {
            return Err(Failure::not_found());
        }
        let amendments = self.amendments(&logged, &origin);
        let mut answer = match origin {
            Origin::Store(path) => {
                // An outage leaves only this to be known: that there is no such object.
                let is_absent = async {
                    self.find(&path)
                        .await
                        .ok()
                        .filter(|it| it.metadata.is_none() || it.is_directory())
                };
                match Box::pin(self.ask(self.store.object_call(&path, call), is_absent)).await {
                    Answer::Store(answer) => without_write_id(answer?),
                    Answer::LastKnown(_) => return Err(Failure::not_found()),
                }
            }
            Origin::Log(details) => {
                let mut headers = *details.headers.unwrap_or_default();
                let tags = std::mem::take(&mut headers.tags);
                let mut answer = match call {
                    ObjectCall::Tags(_) => ObjectAnswer::Tags(ObjectTags::new()),
                    _ => ObjectAnswer::Info(Box::new(ObjectInfo {
                        metadata: details.metadata,
                        headers,
                        version_id: None,
                    })),
                };
                set_tags(&mut answer, tags);
                answer
            }
        };
        if let ObjectAnswer::Info(info) = &mut answer {
            if let Some(record) = record {
                info.metadata = metadata_of(&record)?.ok_or_else(replaced)?;
                info.version_id = None;
            }
            logged.show(&mut info.metadata);
        }
        if let Some(tags) = amendments.into_iter().rev().find_map(|it| it.tags) {
            set_tags(&mut answer, tags);
        }
        Ok(answer)
    }
}

fn count_pending(records: &[Arc<Record>]) -> usize {
    records.iter().filter(|it| it.is_pending()).count()
}

/// Makes `answer` tell of `tags`.
fn set_tags(answer: &mut ObjectAnswer, tags: ObjectTags) {
    match answer {
        ObjectAnswer::Tags(old) => *old = tags,
        ObjectAnswer::Info(info) => info.headers.set_tag_count(tags.len()),
        _ => {}
    }
}

/// Turns the description of a listed key into what programs see.
fn show_listed(logged: &Logged, info: &mut ObjectInfo) {
    // The store's version was the ETag that a gateway has announced. Now the digest has to give it.
    let details = logged
        .record_of(&info.metadata)
        .and_then(|it| Details::of(it).ok());
    if let Some(digest) = details.and_then(|it| it.headers?.user.remove(DIGEST)) {
        info.headers.user.insert(DIGEST.to_owned(), digest);
    }
    logged.show(&mut info.metadata);
}

/// Hides the write id, so that no copy with other content inherits it.
fn without_write_id(mut answer: ObjectAnswer) -> ObjectAnswer {
    if let ObjectAnswer::Info(info) = &mut answer {
        info.headers.user.remove(WRITE_ID);
    }
    answer
}
