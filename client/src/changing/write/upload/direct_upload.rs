//! Sends complete files from where they are, without staging them.

use std::sync::Arc;

use millpond_proto::Refusal;
use millpond_ufs::digest::{DIGEST, MAX_WHOLE, SPLIT_PART};
use millpond_ufs::parts::{self, PartLayout, abort_on_error, send_parts};
use millpond_ufs::{Attributes, Condition, Metadata, UfsError};

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::changing::names::entry_changes;
use crate::changing::names::validation::check_name;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::turns::Turn;

use super::{UploadSource, parts_in, send_part};

impl ChangeService {
    /// Replaces the content of the file `path` by `source`, in one step. Long files are sent in parts.
    pub(crate) async fn send<S: UploadSource>(
        self: &Arc<Self>,
        path: &str,
        attributes: &Attributes,
        condition: &Condition,
        source: &S,
    ) -> Result<Attr, S::Error> {
        // The bytes are already in one place, so staging them would only write them to disk once more.
        let target = self.target_to_send(path, condition).await?;
        let sending = self.send_to_store(&target, attributes, condition, source);
        self.replace_file(&target, condition, sending).await
    }

    /// Returns the target for a file at `path`, if one can be sent there under `condition`.
    pub(crate) async fn target_to_send(
        self: &Arc<Self>,
        path: &str,
        condition: &Condition,
    ) -> Result<Target, ClientError> {
        let path = namespace::normalize(path)?;
        let target = self.existing_target("write", path).await?;
        check_name(&target).await?;
        self.check_no_draft("write", path)?;
        if *condition != Condition::Any {
            // Some stores ignore conditions. Their driver then checks them itself, once it knows.
            target.ufs.find_conditions().await?;
        }
        Ok(target)
    }

    /// Sends `source` to the store, and tells nobody of the new file.
    pub(crate) async fn send_to_store<S: UploadSource>(
        &self,
        target: &Target,
        attributes: &Attributes,
        condition: &Condition,
        source: &S,
    ) -> Result<Metadata, S::Error> {
        let rules = &target.abilities.parts;
        if source.size() > rules.object {
            return Err(target.refusal("write", Refusal::TooLarge).into());
        }
        let (max_whole, part_len) = match &attributes.headers {
            Some(headers) if headers.user.contains_key(DIGEST) => (MAX_WHOLE, SPLIT_PART),
            _ => (parts::FIRST, parts::FIRST),
        };
        match source.size() <= max_whole.min(rules.max) {
            true => self.put_whole(target, attributes, condition, source).await,
            false => {
                self.upload_whole(target, part_len, attributes, condition, source)
                    .await
            }
        }
    }

    /// Replaces the file at `target` by `send`, as a change that all clients know of. Returns its attributes.
    pub(crate) async fn replace_file<E>(
        &self,
        target: &Target,
        condition: &Condition,
        send: impl Future<Output = Result<Metadata, E>>,
    ) -> Result<Attr, E> {
        let (begun, changes) = (self.metadata.coherence.seq(), entry_changes(target));
        let turn = Turn::of_upload(condition);
        let change = Box::pin(self.metadata.change(&changes, turn, Box::pin(send)));
        let metadata = self.with_new_parents(target, change).await?;
        let attr = target.attr(metadata);
        self.metadata
            .cache_written(&target.path, Arc::new(attr.clone()), begun);
        Ok(attr)
    }

    /// Sends a short file with one request.
    async fn put_whole<S: UploadSource>(
        &self,
        target: &Target,
        attributes: &Attributes,
        condition: &Condition,
        source: &S,
    ) -> Result<Metadata, S::Error> {
        let size = source.size();
        let put = async {
            let _memory = self.staging.memory_to_send(size).await;
            let data = source.read(0..size).await?;
            // A put is visible at once, so this is the last moment at which a mixed file can be stopped.
            source.check().await?;
            let put = target.ufs.put(&target.below, data, attributes, condition);
            let metadata = put.await.map_err(store_error::<S>)?;
            source.sent(size);
            Ok(metadata)
        };
        tokio::select! {
            put = put => put,
            why = source.given_up() => Err(why),
        }
    }

    /// Sends a long file in parts. Aborts the upload if that fails.
    async fn upload_whole<S: UploadSource>(
        &self,
        target: &Target,
        part_len: u64,
        attributes: &Attributes,
        condition: &Condition,
        source: &S,
    ) -> Result<Metadata, S::Error> {
        let is_conditional = *condition != Condition::Any;
        let begun = (target.ufs).upload(&target.below, attributes, is_conditional);
        let upload = begun.await.map_err(store_error::<S>)?;
        let size = source.size();
        let cut = PartLayout::with_parts_of(part_len, &target.abilities.parts, size);
        let sending = async {
            let send =
                |part| send_part(&self.staging, &target.window, &*upload, part, source, || {});
            send_parts(
                (0..).zip(cut.parts(size)),
                parts_in(target.window.widest()),
                send,
            )
            .await?;
            source.check().await?;
            let completed = upload.complete(size, condition).await;
            completed.map_err(store_error::<S>)
        };
        let sent = tokio::select! {
            sent = sending => sent,
            why = source.given_up() => Err(why),
        };
        abort_on_error(&*upload, &target.path, sent).await
    }
}

/// Converts an error of the store to that of the source.
fn store_error<S: UploadSource>(error: UfsError) -> S::Error {
    ClientError::from(error).into()
}
