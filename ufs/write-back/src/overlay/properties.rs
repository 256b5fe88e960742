//! Attributes, headers, tags and the targets of links.

use std::future::ready;
use std::sync::Arc;

use millpond_proto::ErrorKind;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectInfo, TAG_COUNT, WRITE_ID};
use millpond_ufs::{AttributeChange, Attributes, Metadata};
use millpond_write_log::{Change, LogOp, LogRefusal, Record, RecordState};

use super::changes::MAX_RACES;
use super::lookup::{covers, pending_below};
use super::outage::Answer;
use super::reading::replaced;
use super::{WriteBackUfs, split};
use crate::details::{Details, WRITE_ID_XATTR, metadata_of};
use crate::failure::{Failure, Result, if_found};

/// The place that has the properties of a path.
enum Origin {
    Log(Box<Details>),
    /// This path of the store, which for a pending copy is its source.
    Store(String),
}

impl WriteBackUfs {
    /// Returns the record that answers for `path`: a pending one, or any while the store is down.
    fn answering_record(&self, path: &str) -> Option<Arc<Record>> {
        self.log
            .read(|log| log.latest(path).cloned())
            .filter(|record| record.is_pending() || self.is_store_down())
    }

    async fn origin(&self, path: &str, record: Option<&Record>) -> Result<Origin> {
        let record = match record {
            None if !self.log.read(|log| covers(log, split(path).0)) => {
                return Ok(Origin::Store(path.to_owned()));
            }
            Some(record) if !record.change.is_removal() => record,
            _ => return Err(Failure::not_found()),
        };
        let details = Details::of(record)?;
        let Some(content) = record.content().filter(|_| details.attributes.is_none()) else {
            return Ok(Origin::Log(Box::new(details)));
        };
        let records: Vec<_> = self
            .log
            .read(|log| log.with_content(content.id).cloned().collect());
        // A source is only removed after its copy is made.
        Ok(Origin::Store(
            self.find_object(&records)
                .await?
                .map_or_else(|| path.to_owned(), |(source, _)| source),
        ))
    }

    pub(super) async fn link_target(&self, path: &str) -> Result<String> {
        match self
            .origin(path, self.answering_record(path).as_deref())
            .await?
        {
            Origin::Log(details) => details
                .target
                .ok_or_else(|| Failure::new(ErrorKind::Invalid, "it is not a symbolic link")),
            Origin::Store(path) => Ok(self.store.read_link(&path).await?),
        }
    }

    pub(super) async fn attributes_of(&self, path: &str) -> Result<Attributes> {
        let attributes = match if_found(
            self.origin(path, self.answering_record(path).as_deref())
                .await,
        )? {
            Some(Origin::Log(details)) => details.attributes,
            Some(Origin::Store(path)) => match self
                .ask(self.store.attributes(&path), ready(Some(())))
                .await
            {
                Answer::Store(attributes) => if_found(attributes)?,
                Answer::LastKnown(()) => None,
            },
            None => None,
        };
        let Some(mut attributes) = attributes else {
            let &Metadata {
                mode,
                uid,
                gid,
                mtime,
                ..
            } = self.find(path).await?.existing()?;
            return Ok(Attributes {
                mode,
                uid,
                gid,
                mtime,
                ..Attributes::default()
            });
        };
        attributes.xattrs.remove(WRITE_ID_XATTR);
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
        let apply = |details: &mut Details| {
            let mut attributes = details.attributes.take().unwrap_or_default();
            attributes.apply(change);
            details.set_attributes(attributes);
        };
        if self.store.abilities().attributes && self.amend(path, apply).await? {
            return self.find(path).await?.existing().cloned();
        }
        let metadata = match if_found(self.store.set_attributes(path, change).await)? {
            Some(metadata) => metadata,
            None => {
                // A directory that exists only because of pending files.
                self.find(path).await?.existing()?;
                self.log.flush().await?;
                self.store.set_attributes(path, change).await?
            }
        };
        self.tell_nodes(&[path]).await;
        Ok(metadata)
    }

    /// Changes the details in the record of `path`. If it is too late for that, waits until the
    /// store has the record and all copies of the file, and returns `false`.
    async fn amend(&self, path: &str, edit: impl Fn(&mut Details)) -> Result<bool> {
        for _ in 0..MAX_RACES {
            let Some(record) = self
                .log
                .read(|log| log.latest(path).filter(|it| it.is_pending()).cloned())
            else {
                break;
            };
            if record.change.is_removal() {
                return Err(Failure::not_found());
            }
            let mut details = Details::of(&record)?;
            edit(&mut details);
            self.check_new_attributes(path, &details.to_attributes())
                .await?;
            // The store makes a copy with the attributes of its source.
            let is_open = record.state == RecordState::Waiting
                && record.content().is_none_or(|it| it.source.is_none());
            let Some(details) = details.to_text().filter(|_| is_open) else {
                break;
            };
            match self
                .log
                .change(LogOp::Amend {
                    number: record.number,
                    revision: record.revision,
                    details,
                })
                .await
            {
                Err(Failure::Log(LogRefusal::Outdated)) => {}
                result => return result.map(|()| true),
            }
        }
        let concerns = |record: &Arc<Record>| {
            record.path == path
                || record
                    .content()
                    .and_then(|it| it.source.as_ref())
                    .is_some_and(|it| it.path == path)
        };
        self.log
            .ship_until(|log| !log.pending().any(concerns))
            .await?;
        Ok(false)
    }

    pub(super) async fn call_object(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer> {
        match call {
            ObjectCall::Describe(None) | ObjectCall::DescribeMarker | ObjectCall::Tags(None) => {
                return self.describe(path, call).await;
            }
            ObjectCall::SetTags(None, tags) => {
                let set_tags = |details: &mut Details| {
                    details
                        .headers
                        .get_or_insert_default()
                        .tags
                        .clone_from(tags);
                };
                if self.amend(path, set_tags).await? {
                    return Ok(ObjectAnswer::Done);
                }
            }
            ObjectCall::ListKeys(query) if query.token.is_none() => {
                let is_logged = self.log.read(|log| {
                    covers(log, path)
                        || pending_below(log, path).any(|(key, _)| key.starts_with(&query.prefix))
                });
                if !is_logged
                    && let Answer::Store(keys) = self
                        .ask(self.store.object_call(path, call), ready(Some(())))
                        .await
                {
                    return Ok(keys?);
                }
                // The caller then lists directory by directory, which includes the log.
                return Err(Failure::new(
                    ErrorKind::Unsupported,
                    "the store cannot list all keys at the moment",
                ));
            }
            ObjectCall::Versioning => {
                return match self
                    .ask(self.store.object_call(path, call), ready(Some(())))
                    .await
                {
                    Answer::Store(answer) => Ok(answer?),
                    Answer::LastKnown(()) => {
                        Err(Failure::new(ErrorKind::Unavailable, "the store is down"))
                    }
                };
            }
            ObjectCall::PutMarker(_) | ObjectCall::RemoveMarker | ObjectCall::RemoveVersion(_) => {
                return self
                    .write_through(&[path], self.store.object_call(path, call))
                    .await;
            }
            _ => {}
        }
        Ok(without_write_id(self.store.object_call(path, call).await?))
    }

    async fn describe(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer> {
        let record = self.answering_record(path);
        let wants_marker = *call == ObjectCall::DescribeMarker;
        if record
            .as_ref()
            .is_some_and(|record| (record.change == Change::MakeDir) != wants_marker)
        {
            return Err(Failure::not_found());
        }
        let mut answer = match self.origin(path, record.as_deref()).await? {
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
                if *call == ObjectCall::Tags(None) {
                    return Ok(ObjectAnswer::Tags(tags));
                }
                headers.standard.extend(
                    (!tags.is_empty()).then(|| (TAG_COUNT.to_owned(), tags.len().to_string())),
                );
                ObjectAnswer::Info(Box::new(ObjectInfo {
                    metadata: details.metadata,
                    headers,
                    version_id: None,
                }))
            }
        };
        if let (ObjectAnswer::Info(info), Some(record)) = (&mut answer, record) {
            (info.metadata, info.version_id) = (metadata_of(&record)?.ok_or_else(replaced)?, None);
        }
        Ok(answer)
    }
}

/// Hides the write id, so that no copy with other content inherits it.
fn without_write_id(mut answer: ObjectAnswer) -> ObjectAnswer {
    if let ObjectAnswer::Info(info) = &mut answer {
        info.headers.user.remove(WRITE_ID);
    }
    answer
}
