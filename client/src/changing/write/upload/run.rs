//! Sends the requests of a [`FlushPlan`].

use millpond_ufs::inodes::Patched;
use millpond_ufs::parts::{UploadPart, abort_on_error, send_parts};
use millpond_ufs::{Attributes, Condition, Metadata, Upload};

use crate::changing::write::Staging;
use crate::changing::write::staging::staged::IN_MEMORY;
use crate::cluster::target::Target;
use crate::error::ClientError;

use super::early_upload::PartState;
use super::plan::{FlushPlan, Requests};
use super::{PARALLEL_PARTS, UploadSource, parts_in, patch, send_part};

/// A file that is being flushed. It hears of each step, since the flush may be cancelled or die.
pub(crate) trait FlushSource: UploadSource<Error = ClientError> {
    /// Called when the store has begun the upload `id`, before its first part.
    fn upload_begun(&self, id: &str) -> impl Future<Output = ()> + Send;

    /// Called before and after the part `number` of an early upload is sent.
    fn record_part(&self, number: u32, state: PartState);

    /// Reports whether a patch may go over the changes of other clients, since it is locked.
    fn may_overwrite(&self) -> bool;
}

/// The version that a flush has made.
#[derive(Debug)]
pub(crate) enum Stored {
    /// It may lack its time of modification.
    Object(Metadata),
    Patch(Patched),
}

/// Sends the requests of `plan`, which make `source` the file at `target`. A new object gets
/// `attributes`.
pub(crate) async fn run(
    staging: &Staging,
    target: &Target,
    plan: &FlushPlan,
    attributes: &Attributes,
    source: &impl FlushSource,
) -> Result<Stored, ClientError> {
    let (size, condition) = (plan.size, &plan.condition);
    let metadata = match &plan.requests {
        Requests::Put => {
            // Shorter files are in memory already, and are sent from there.
            let _memory = match size > IN_MEMORY {
                true => Some(staging.memory_to_send(size).await),
                false => None,
            };
            let data = source.read(0..size).await?;
            (target.ufs.put(&target.below, data, attributes, condition)).await?
        }
        Requests::Parts(parts) => {
            let _buffers = staging.buffers.begin_upload();
            let is_conditional = *condition != Condition::Any;
            let begun = (target.ufs).upload(&target.below, attributes, is_conditional);
            let upload = begun.await?;
            source.upload_begun(upload.id()).await;
            let sent = complete(staging, target, plan, &*upload, parts, source).await;
            abort_on_error(&*upload, &target.path, sent).await?
        }
        Requests::Rest {
            upload,
            parts,
            failure,
        } => match failure {
            Some(failure) => return Err(failure.clone()),
            None => complete(staging, target, plan, &**upload, parts, source).await?,
        },
        Requests::Patch(patch) => {
            let sending = patch::send(staging, target, patch, condition.clone(), source);
            return Box::pin(sending).await.map(Stored::Patch);
        }
    };
    Ok(Stored::Object(metadata))
}

/// Sends or copies `parts`, several at a time, and completes `upload`.
async fn complete(
    staging: &Staging,
    target: &Target,
    plan: &FlushPlan,
    upload: &dyn Upload,
    parts: &[(u32, UploadPart)],
    source: &impl FlushSource,
) -> Result<Metadata, ClientError> {
    let send = |(number, UploadPart { range, copied })| async move {
        if let Some(base) = plan.base.as_ref().filter(|_| copied) {
            let base = base.source();
            let copied = upload.copy_part(number, range.start, &base.below, &base.version, range);
            return (copied.await).map_err(|error| ClientError::of_ufs(error, &target.path));
        }
        // The part counts as failed until it is known to have arrived, also if this is cancelled.
        source.record_part(number, PartState::Failed);
        send_part(
            staging,
            &target.window,
            upload,
            (number, range),
            source,
            || {},
        )
        .await?;
        source.record_part(number, PartState::Sent);
        Ok(())
    };
    // Copies within the store do not pass the window.
    let at_once = match parts.iter().filter(|(_, part)| part.copied).count() {
        ..=PARALLEL_PARTS => parts_in(target.window.widest()),
        _ => PARALLEL_PARTS,
    };
    send_parts(parts.iter().cloned(), at_once, send).await?;
    Ok(upload.complete_undated(plan.size, &plan.condition).await?)
}
