//! Uploads in parts that end under a condition at Google.
//!
//! Google completes an upload whatever its key has by then, but checks the condition of a copy
//! (<https://cloud.google.com/storage/docs/xml-api/put-object-copy>). So the parts make an object
//! under a hidden name beside the key, which is copied into place and deleted.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::{ErrorKind, FileVersion};
use reqwest::Method;
use tokio::sync::OnceCell;

use super::upload::S3Upload;
use super::writer::S3Writer;
use crate::error::{UfsError, UfsOp};
use crate::metadata::Metadata;
use crate::name::{UNFINISHED, unfinished_id, unfinished_name};
use crate::object::backend::{ExtraHeaders, ObjectMeta};
use crate::object::client::StoreRequest;
use crate::write::{Condition, UnfinishedUpload, Upload};

const OP: UfsOp = UfsOp::Upload;

/// Longest key at Google, in bytes.
const MAX_KEY: usize = 1024;

/// The beginning of the id of a hidden upload. The tag of its hidden name, a colon and Google's id
/// follow, so that the upload can be aborted by the key of its file.
const ID_PREFIX: &str = "hidden:";

/// An upload whose parts go to a hidden key. Its paths are keys.
#[derive(Debug)]
pub(super) struct HiddenUpload {
    writer: S3Writer,
    key: String,
    hidden_key: String,
    id: String,
    extra: ExtraHeaders,
    parts: S3Upload,
    /// An upload without parts that lasts as long as the hidden object. By it, `millpond gc` finds
    /// the object after a crash.
    reminder: OnceCell<S3Upload>,
    /// The hidden object, once the parts have made it.
    whole: OnceCell<Metadata>,
}

impl S3Writer {
    /// Begins an upload to `key` that will be completed under a condition. If the key leaves no
    /// room for a hidden name, it is a plain one, whose condition is checked just before its end.
    pub(super) async fn begin_hidden(
        &self,
        key: &str,
        extra: &ExtraHeaders,
    ) -> Result<Box<dyn Upload>, UfsError> {
        let tag = unfinished_id();
        let hidden_key = hidden_key(key, &tag);
        if hidden_key.len() > MAX_KEY {
            return Ok(Box::new(self.begin(OP, key, extra).await?));
        }
        let parts = self.begin(OP, &hidden_key, extra).await?;
        Ok(Box::new(HiddenUpload {
            writer: self.clone(),
            key: key.to_owned(),
            hidden_key,
            id: format!("{ID_PREFIX}{tag}:{}", parts.id()),
            extra: extra.clone(),
            parts,
            reminder: OnceCell::new(),
            whole: OnceCell::new(),
        }))
    }

    /// Aborts the upload `id` of the file at `key`. Of a hidden upload, deletes the object too.
    pub(super) async fn abort_any(&self, key: &str, id: &str) -> Result<(), UfsError> {
        let hidden = id.strip_prefix(ID_PREFIX).and_then(|it| it.split_once(':'));
        let Some((tag, id)) = hidden.filter(|(tag, _)| !tag.contains('/')) else {
            return self.abort_parts(key, id).await;
        };
        let hidden_key = hidden_key(key, tag);
        self.delete_hidden(&hidden_key).await?;
        self.abort_parts(&hidden_key, id).await
    }

    /// Deletes the object at `hidden_key`, if there is one.
    async fn delete_hidden(&self, hidden_key: &str) -> Result<(), UfsError> {
        let Some(object) = self.head(OP, hidden_key).await? else {
            return Ok(());
        };
        let mut request = StoreRequest::new(Method::DELETE, OP, hidden_key);
        // Without its generation, a bucket with versioning would keep the object as an old version.
        if let Some(generation) = object.header("x-goog-generation") {
            request = request.query("generation", generation);
        }
        match self.client.send(&request).await {
            Err(refused) if refused.status != 404 => Err(refused.error),
            _ => Ok(()),
        }
    }
}

/// Returns the hidden key with the random `tag` for the file at `key`.
fn hidden_key(key: &str, tag: &str) -> String {
    let (dir, name) = split_key(key);
    format!("{dir}{}", unfinished_name(name, tag))
}

/// Splits `key` behind its last slash.
fn split_key(key: &str) -> (&str, &str) {
    key.split_at(key.rfind('/').map_or(0, |at| at + 1))
}

/// Gives a `listed` upload the key of its file and its own id, if it is a hidden one.
pub(super) fn reveal(listed: UnfinishedUpload) -> UnfinishedUpload {
    let (dir, name) = split_key(&listed.path);
    let hidden = name.strip_prefix(UNFINISHED);
    match hidden.and_then(|rest| rest.split_once('-')) {
        Some((tag, name)) => UnfinishedUpload {
            path: format!("{dir}{name}"),
            id: format!("{ID_PREFIX}{tag}:{}", listed.id),
            started: listed.started,
        },
        None => listed,
    }
}

impl HiddenUpload {
    /// Makes the hidden object of `size` bytes, unless an earlier call has.
    async fn join_parts(&self, size: u64) -> Result<ObjectMeta, UfsError> {
        let remind = || self.writer.begin(OP, &self.hidden_key, &self.extra);
        self.reminder.get_or_try_init(remind).await?;
        let join = || self.parts.complete(size, &Condition::Any);
        let whole = self.whole.get_or_try_init(join).await?;
        match whole.size == size {
            true => Ok(ObjectMeta::of(&self.hidden_key, whole.clone())),
            false => Err((self.parts).must_resend("the upload has ended with another size")),
        }
    }

    /// Removes what [`join_parts`](Self::join_parts) has made.
    async fn remove_whole(&self) -> Result<(), UfsError> {
        let Some(reminder) = self.reminder.get() else {
            return Ok(());
        };
        self.writer.delete_hidden(&self.hidden_key).await?;
        reminder.abort().await
    }
}

#[async_trait]
impl Upload for HiddenUpload {
    fn id(&self) -> &str {
        &self.id
    }

    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        self.parts.part(number, offset, data).await
    }

    async fn copy_part(
        &self,
        number: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError> {
        (self.parts.copy_part(number, offset, path, version, range)).await
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let writer = &self.writer;
        // Most refusals then cost no object, and leave the upload as it is.
        writer.check_condition(OP, &self.key, condition).await?;
        let whole = self.join_parts(size).await?;
        let copy = writer.copy_object(OP, &whole, &self.key, Some(&self.extra), condition);
        let copied = match copy.await {
            // The caller may try again, and may have the bytes no more.
            Err(error) if error.kind().is_transient() => return Err(error),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err((self.parts).must_resend("the hidden object of the upload was deleted"))
            }
            copied => copied,
        };
        if let Err(error) = self.remove_whole().await {
            tracing::warn!(%error, "the hidden object of an upload is left; `millpond gc` removes it");
        }
        Ok(writer.as_stored(OP, copied?.0).await)
    }

    async fn abort(&self) -> Result<(), UfsError> {
        self.parts.abort().await?;
        self.remove_whole().await
    }
}
