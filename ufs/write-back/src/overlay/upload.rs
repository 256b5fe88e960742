//! Files on their way to the nodes.
//!
//! Nothing is acknowledged with fewer shards than the mount asks for. If nodes are missing or full,
//! the file goes to the store itself, with the parts that the nodes have got so far, and appears
//! there after all earlier records.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use millpond_ufs::parts::send_parts;
use millpond_ufs::{Attributes, Condition, EntryKind, Metadata, UfsError, UfsOp, Upload};
use millpond_write_log::{
    Change, Content, Expected, Layout, LogRefusal, Record, WriteId, WriteLog,
};
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

use super::WriteBackUfs;
use super::changes::CommitKind;
use super::logged::last_known;
use super::lookup::{Found, pending_below};
use crate::ambient;
use crate::details::Details;
use crate::failure::{Failure, Result, if_found};
use crate::log_copy::Begun;
use crate::shards::PIECE;
use crate::shards::writer::{SentPart, ShardWriter};
use crate::write_id::new_id_for;

/// The beginning of the ids of uploads to the nodes.
pub(super) const UPLOAD_PREFIX: &str = "write-back-";

/// Parts that are moved from the nodes to the store at a time.
const PARALLEL_PARTS: usize = 4;

/// A file that is to be written.
#[derive(Debug)]
struct NewFile {
    ufs: WriteBackUfs,
    path: String,
    attributes: Attributes,
}

/// The end of an attempt to commit a file.
enum Attempt {
    Committed(Metadata),
    /// It has to go to the store itself, for this reason.
    Bypass(Failure),
}

impl WriteBackUfs {
    pub(super) async fn put_file(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata> {
        let (file, size) = (self.new_file(path, attributes).await?, data.len() as u64);
        let attempt = match file.writer(if size < PIECE {
            self.layout.as_copies()
        } else {
            self.layout
        }) {
            _ if size == 0 => {
                let begun = self.log.begin().await?;
                file.commit(&begun, None, 0, condition).await?
            }
            Ok(writer) => {
                let (begun, sent) = futures::join!(
                    self.log.begin(),
                    Box::pin(writer.send_file(&self.log, path, &data))
                );
                let begun = begun?;
                let attempt = match sent {
                    Ok(()) => file.commit(&begun, Some(&writer), size, condition).await,
                    Err(reason) => Ok(Attempt::Bypass(reason)),
                };
                if !matches!(attempt, Ok(Attempt::Committed(_))) {
                    writer.abort().await;
                }
                attempt?
            }
            Err(reason) => Attempt::Bypass(reason),
        };
        let reason = match attempt {
            Attempt::Committed(metadata) => return Ok(metadata),
            Attempt::Bypass(reason) => reason,
        };
        let put =
            |condition| async move { self.store.put(path, data, attributes, &condition).await };
        file.publish(condition, &reason, put)
            .await
            .map_err(|error| explain(&reason, error))
    }

    pub(super) async fn begin_upload(
        &self,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Box<dyn Upload>> {
        let file = self.new_file(path, attributes).await?;
        let writer = file.writer(self.layout).map(Arc::new);
        Ok(Box::new(WriteBackUpload {
            id: format!("{UPLOAD_PREFIX}{:016x}", ambient::random::<u64>()),
            file,
            _keep_alive: writer
                .clone()
                .ok()
                .map(|writer| self.cluster.spawn(writer.keep_alive())),
            bypass: writer
                .clone()
                .err()
                .map_or_else(OnceLock::new, OnceLock::from),
            writer: writer.ok(),
            direct: OnceCell::new(),
            is_conditional,
        }))
    }

    /// Refuses now what the store would refuse after the acknowledgement.
    async fn new_file(&self, path: &str, attributes: &Attributes) -> Result<NewFile> {
        self.check_writable()?;
        self.check_new_name(path).await?;
        if attributes.headers.is_some() || !attributes.xattrs.is_empty() {
            self.check_new_attributes(path, attributes).await?;
        }
        Ok(NewFile {
            ufs: self.clone(),
            path: path.to_owned(),
            attributes: attributes.clone(),
        })
    }
}

impl NewFile {
    fn writer(&self, layout: Layout) -> Result<ShardWriter> {
        ShardWriter::new(&self.ufs.cluster, self.ufs.log.mount, self.new_id(), layout)
    }

    fn new_id(&self) -> WriteId {
        new_id_for(&self.ufs.store.object_uri(&self.path))
    }

    /// Seals the shards of `writer`, and commits the file.
    async fn commit(
        &self,
        begun: &Begun<'_>,
        writer: Option<&ShardWriter>,
        size: u64,
        condition: &Condition,
    ) -> Result<Attempt> {
        let (ufs, path) = (&self.ufs, &*self.path);
        let details = Details::new(EntryKind::File, &self.attributes, ufs.store.abilities());
        let Some(text) = details.to_text() else {
            return Ok(Attempt::Bypass(Failure::new(
                ErrorKind::Unsupported,
                "its attributes are too long for a record",
            )));
        };
        if ufs.is_for_store_to_decide(path).await {
            return Ok(Attempt::Bypass(Failure::new(
                ErrorKind::Unavailable,
                "the store refuses files in several top-level directories",
            )));
        }
        ufs.check_not_refused(path)?;
        ufs.wait_for_room(1).await?;
        let (id, shards, label) = match writer {
            None => (self.new_id(), None, None),
            Some(writer) => match Box::pin(writer.seal(&ufs.log, path, size)).await {
                Ok((shards, label)) => (writer.content, Some(shards), Some(label)),
                Err(reason) => return Ok(Attempt::Bypass(reason)),
            },
        };
        let change = Change::Put(Content {
            id,
            size,
            shards,
            source: None,
        });
        let kind = label.as_ref().map_or(CommitKind::Plain, CommitKind::Shards);
        let committed = ufs
            .commit_begun(begun, kind, &|| {
                Box::pin(async {
                    let found = self.replaced(condition).await?;
                    Ok(vec![found.then(path, change.clone(), text.clone())].into())
                })
            })
            .await;
        match committed {
            Ok(()) => Ok(Attempt::Committed(
                ufs.shown(path, details.describe(id, size)),
            )),
            Err(reason @ Failure::Log(LogRefusal::Expired | LogRefusal::Closed)) => {
                Ok(Attempt::Bypass(reason))
            }
            Err(reason) if reason.kind() == ErrorKind::Unsupported => Ok(Attempt::Bypass(reason)),
            Err(error) => Err(error),
        }
    }

    /// Returns the state that the file replaces. A writer that has seen no file of another program
    /// must not replace one, and so need not wait for the store.
    async fn replaced(&self, condition: &Condition) -> Result<Found> {
        let path = &*self.path;
        if self.attributes.is_new
            && *condition == Condition::Any
            && let Some(state) = self.ufs.log.read(|log| self.logged_state(log))
        {
            return Ok(Found::nothing(state));
        }
        let found = self.ufs.find_replaceable(path, condition).await?;
        if found.is_directory() {
            return Err(Failure::new(
                ErrorKind::Unsupported,
                "a directory has the same name",
            ));
        }
        Ok(found)
    }

    /// Returns the state that the file replaces if its writer has seen nothing but the log. `None`
    /// if the path has to be looked up.
    fn logged_state(&self, log: &WriteLog) -> Option<Expected> {
        let is_directory = |it: &Record| it.is_pending() && it.change == Change::MakeDir;
        match last_known(log, &self.path) {
            _ if pending_below(log, &self.path).next().is_some() => None,
            Some(record) => (!is_directory(record)).then_some(Expected::Earlier),
            // A share may have no place for the write id, by which shippers know a released file.
            None if self.attributes.replaces && self.ufs.store.abilities().local_files => None,
            None => Some(Expected::Absent),
        }
    }

    /// Waits for earlier records, and has `write` make the file appear in the store.
    async fn publish<F>(
        &self,
        condition: &Condition,
        reason: &Failure,
        write: impl FnOnce(Condition) -> F,
    ) -> Result<Metadata>
    where
        F: Future<Output = Result<Metadata, UfsError>>,
    {
        let (ufs, path) = (&self.ufs, &*self.path);
        tracing::warn!(path, %reason, "a file is written to the store without write-back");
        let publish = async {
            if *condition != Condition::Any {
                ufs.store.find_conditions().await?;
            }
            let metadata = write(ufs.stored_condition(path, condition).await?).await?;
            if ufs.store.abilities().local_files {
                if_found(ufs.store.sync(path).await)?;
            }
            Ok::<_, Failure>(metadata)
        };
        let metadata = Box::pin(ufs.write_through(&[path], publish)).await?;
        Ok(ufs.shown(path, metadata))
    }
}

/// Adds to the `error` of a write to the store the `reason` for which the nodes did not take it.
fn explain(reason: &Failure, error: Failure) -> Failure {
    let both = format!(
        "the cache nodes cannot take the file ({reason}), and neither can the store: {error}"
    );
    match reason.kind() {
        _ if !error.kind().is_transient() || error.refusal().is_some() => error,
        ErrorKind::Busy => Failure::refused(Refusal::NoSpace, both),
        _ => Failure::new(error.kind(), both),
    }
}

/// A file that is written in parts.
#[derive(Debug)]
struct WriteBackUpload {
    id: String,
    file: NewFile,
    writer: Option<Arc<ShardWriter>>,
    _keep_alive: Option<AbortOnDropHandle<()>>,
    /// The reason for which the shards take no further parts.
    bypass: OnceLock<Failure>,
    /// The upload to the store that takes them then.
    direct: OnceCell<Box<dyn Upload>>,
    /// True if the writer has announced a condition, which that upload has to know.
    is_conditional: bool,
}

impl WriteBackUpload {
    async fn send_direct(&self, number: u32, offset: u64, data: Bytes) -> Result<()> {
        self.direct().await?.part(number, offset, data).await?;
        if let Some(writer) = &self.writer {
            writer.forget_part(number);
        }
        Ok(())
    }

    async fn direct(&self) -> Result<&dyn Upload> {
        let NewFile {
            ufs,
            path,
            attributes,
        } = &self.file;
        let begin = || async {
            // The file's directory may still be in the log.
            if ufs.store.abilities().local_files {
                ufs.wait_for_earlier_changes(&[path]).await?;
            }
            let begun = ufs.store.upload(path, attributes, self.is_conditional);
            Ok::<_, Failure>(begun.await?)
        };
        Ok(&**self.direct.get_or_try_init(begin).await?)
    }

    async fn finish(&self, size: u64, condition: &Condition) -> Result<Metadata> {
        let reason = match (&self.writer, self.bypass.get()) {
            (_, Some(reason)) => reason.clone(),
            (writer, None) => {
                let begun = self.file.ufs.log.begin().await?;
                // Sealed shards never change, and are committed at most once.
                let _ = self.bypass.set(Failure::new(
                    ErrorKind::Unavailable,
                    "an earlier attempt has failed",
                ));
                match self
                    .file
                    .commit(
                        &begun,
                        writer.as_deref().filter(|_| size > 0),
                        size,
                        condition,
                    )
                    .await?
                {
                    Attempt::Committed(metadata) => return Ok(metadata),
                    Attempt::Bypass(reason) => reason,
                }
            }
        };
        let direct = async {
            let upload = self.direct().await?;
            self.move_parts().await?;
            self.file
                .publish(condition, &reason, |condition| async move {
                    upload.complete(size, &condition).await
                })
                .await
        };
        direct.await.map_err(|error| explain(&reason, error))
    }

    /// Moves the parts that only the nodes have to the store.
    async fn move_parts(&self) -> Result<()> {
        let Some(writer) = &self.writer else {
            return Ok(());
        };
        let send = |part: SentPart| async move {
            // With this refusal, the caller sends the whole file again.
            let data = writer
                .read_part(&part)
                .await
                .map_err(|error| Failure::refused(Refusal::InUse, error.to_string()))?;
            self.send_direct(part.number, part.range.start, data).await
        };
        send_parts(writer.sent_parts(), PARALLEL_PARTS, send).await?;
        writer.abort().await;
        Ok(())
    }

    fn error(&self, failure: Failure) -> UfsError {
        failure.of_call(
            UfsOp::Upload,
            self.file.ufs.store.object_uri(&self.file.path),
        )
    }
}

#[async_trait]
impl Upload for WriteBackUpload {
    fn id(&self) -> &str {
        &self.id
    }

    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        if let (Some(writer), None) = (&self.writer, self.bypass.get()) {
            let Err(reason) = writer.send_part(number, offset, &data).await else {
                return Ok(());
            };
            let _ = self.bypass.set(reason);
        }
        let sent = self.send_direct(number, offset, data).await;
        sent.map_err(|error| {
            self.error(match self.bypass.get() {
                Some(reason) => explain(reason, error),
                None => error,
            })
        })
    }

    async fn copy_part(
        &self,
        _: u32,
        _: u64,
        _: &str,
        _: &FileVersion,
        _: Range<u64>,
    ) -> Result<(), UfsError> {
        Err(self.error(Failure::new(
            ErrorKind::Unsupported,
            "with write-back, a changed file is sent whole",
        )))
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        self.finish(size, condition)
            .await
            .map_err(|error| self.error(error))
    }

    async fn abort(&self) -> Result<(), UfsError> {
        if let Some(writer) = &self.writer {
            writer.abort().await;
        }
        match self.direct.get() {
            Some(upload) => upload.abort().await,
            None => Ok(()),
        }
    }
}
