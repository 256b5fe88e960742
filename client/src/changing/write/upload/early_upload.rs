//! Uploads a new file while it is being written: each part is sent as soon as the writer is past it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use millpond_ufs::{Attributes, Upload};

use crate::changing::write::draft::{Draft, DraftState};
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::part_buffers::BufferUser;
use crate::changing::write::staging::staged::Staged;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::tasks::Tasks;

use super::commit::abort;
use super::parts::{FIRST, PartLayout};

/// Parts of one file that are uploaded at a time.
// One connection to S3 carries about 85 MB/s, so these fill a link of 10 Gbit/s.
pub const PARALLEL_PARTS: usize = 16;

/// The state of the early upload of a draft.
#[derive(Debug, Default)]
pub(crate) enum UploadState {
    /// None has begun.
    #[default]
    None,
    /// The store is being asked for one.
    Starting,
    Running(Box<EarlyUpload>),
    /// One has failed, so the file is sent only when it is flushed.
    Failed,
}

impl UploadState {
    /// Returns the upload if it is running.
    pub(crate) fn running(&self) -> Option<&EarlyUpload> {
        match self {
            Self::Running(upload) => Some(upload),
            _ => None,
        }
    }

    /// Does the same as [`running`](Self::running) for a caller that changes the upload.
    pub(crate) fn running_mut(&mut self) -> Option<&mut EarlyUpload> {
        match self {
            Self::Running(upload) => Some(upload),
            _ => None,
        }
    }

    /// Aborts the upload if it is running. Another one may begin.
    pub(crate) fn abort(&mut self) {
        if let Self::Running(_) = self {
            *self = Self::None;
        }
    }
}

/// An upload of a file that is still being written. Dropping it aborts the upload, unless it has
/// [ended](Self::mark_ended).
// What was sent stays staged until room runs short. So a program can read its own writes, rewrite a header, and repeat
// a failed upload without bytes that the store cannot return yet.
#[derive(Debug)]
pub(crate) struct EarlyUpload {
    pub(crate) upload: Arc<dyn Upload>,
    /// The attributes with which the upload began.
    pub(crate) attributes: Attributes,
    /// The path below the mount for which it began.
    pub(crate) below: String,
    pub(crate) cut: PartLayout,
    /// The state of each part that was started.
    pub(crate) parts: BTreeMap<u32, PartState>,
    /// Number of the first part that was not started.
    pub(crate) next: u32,
    /// True while the file is being flushed. Its last part, which may be shorter, is then complete too.
    pub(crate) is_whole: bool,
    /// The first failure of a part that was started by the present flush.
    pub(crate) failure: Option<ClientError>,
    /// True if an attempt to complete the upload failed, so that parts from `next` on may have been sent too.
    pub(crate) is_second_try: bool,
    tasks: Tasks,
    _buffers: BufferUser,
    has_ended: bool,
}

/// A part that was started, and is to be sent.
#[derive(Debug)]
struct PartToSend {
    upload: Arc<dyn Upload>,
    number: u32,
    range: Range<u64>,
    /// True if it was started by a flush, which fails with it.
    is_awaited: bool,
}

/// The state of a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartState {
    InFlight,
    Sent,
    /// It failed, but the store may still receive it.
    Failed,
}

impl EarlyUpload {
    /// Reports whether any part is in flight.
    pub(crate) fn has_parts_in_flight(&self) -> bool {
        self.parts.values().any(|fate| *fate == PartState::InFlight)
    }

    /// Reports whether as many parts are in flight as may be.
    fn is_saturated(&self) -> bool {
        let mut in_flight = self
            .parts
            .values()
            .rev()
            .filter(|fate| **fate == PartState::InFlight);
        in_flight.nth(PARALLEL_PARTS - 1).is_some()
    }

    /// Reports whether the upload can become the file `below` of `size` bytes.
    pub(crate) fn can_become(&self, below: &str, size: u64) -> bool {
        self.below == below && size > self.cut.part(0).end && size <= self.cut.end()
    }

    /// Returns the numbers of the parts that overlap `range`.
    pub(crate) fn overlapping(&self, range: &Range<u64>) -> Vec<u32> {
        let overlaps = |number: &u32| {
            let part = self.cut.part(*number);
            part.start < range.end && range.start < part.end
        };
        // Most writes lie beyond all parts, so the search begins with the newest one.
        let newest = self.parts.keys().rev();
        let from_newest = newest.take_while(|number| range.start < self.cut.part(**number).end);
        from_newest.copied().filter(overlaps).collect()
    }

    /// Keeps the drop of this from aborting the upload, since it was completed or aborted already.
    pub(crate) fn mark_ended(&mut self) {
        self.has_ended = true;
    }
}

impl Drop for EarlyUpload {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let (upload, below) = (Arc::clone(&self.upload), std::mem::take(&mut self.below));
        self.tasks
            .start(async move { abort(&*upload, &below).await });
    }
}

/// The beginning of an early upload, until this is dropped.
// It is dropped also if its task is cancelled. Otherwise a flush would wait for it forever.
struct UploadStart {
    draft: Arc<Draft>,
    /// The state that follows.
    outcome: UploadState,
}

impl Drop for UploadStart {
    fn drop(&mut self) {
        let parts = {
            let mut state = self.draft.state();
            if matches!(state.upload, UploadState::Starting) {
                // The file may have lost its name meanwhile, or got a base version.
                state.upload = match state.may_send_early() {
                    true => std::mem::take(&mut self.outcome),
                    false => UploadState::None,
                };
            }
            // Under the same lock, so that a write that waits for room finds parts in flight.
            state.next_parts()
        };
        start_parts(&self.draft, parts);
        self.draft.ended.notify_waiters();
    }
}

impl DraftState {
    /// Returns the number of the first part behind the base version. Only volumes send the parts of a
    /// file that has one early, and theirs all have the first length.
    fn first_early_part(&self) -> u32 {
        self.content.base().div_ceil(FIRST) as u32
    }

    /// Reports whether an early upload has to begin, because the file is long enough now. Then marks it as starting.
    fn begins_early_upload(&mut self) -> bool {
        let is_idle = matches!(self.upload, UploadState::None);
        let first =
            PartLayout::for_unknown_size(&self.abilities.parts).part(self.first_early_part());
        let begins = is_idle && self.may_send_early() && self.content.prefix() > first.end;
        if begins {
            self.upload = UploadState::Starting;
        }
        begins
    }

    /// Returns the layout of the early upload if a write at `offset` appends to a file that needs one.
    pub(crate) fn layout_for_append(&self, offset: u64) -> Option<PartLayout> {
        let cut = PartLayout::for_unknown_size(&self.abilities.parts);
        let appends = offset == self.content.size() && offset == self.content.prefix();
        (appends && self.may_send_early() && offset >= cut.part(self.first_early_part()).end)
            .then_some(cut)
    }

    /// Marks all parts that may be sent now as in flight, and returns them.
    fn next_parts(&mut self) -> Vec<PartToSend> {
        std::iter::from_fn(|| self.next_part()).collect()
    }

    /// Marks the next part as in flight, and returns it, if it is complete and may be sent now.
    fn next_part(&mut self) -> Option<PartToSend> {
        if !self.may_send_early() || !matches!(self.staged, Staged::File(_)) {
            return None;
        }
        let (prefix, size) = (self.content.prefix(), self.content.size());
        let sending = self.upload.running_mut()?;
        let number = sending.next;
        let mut range = sending.cut.part(number);
        let is_complete = match sending.is_whole {
            true => {
                range.end = range.end.min(size);
                !range.is_empty() && prefix >= range.end
            }
            false => prefix > range.end,
        };
        if !is_complete || !sending.cut.allows(number) || sending.failure.is_some() {
            return None;
        }
        if sending.is_saturated() {
            return None;
        }
        sending.next += 1;
        sending.parts.insert(number, PartState::InFlight);
        Some(PartToSend {
            upload: Arc::clone(&sending.upload),
            number,
            range,
            is_awaited: sending.is_whole,
        })
    }
}

/// Starts to send `parts`. Each that ends starts the next.
fn start_parts(draft: &Arc<Draft>, parts: Vec<PartToSend>) {
    for part in parts {
        let owned = Arc::clone(draft);
        draft.service.cluster.tasks.start(async move {
            let mut next = Some(part);
            while let Some(part) = next {
                let sent = send_part(&owned, &*part.upload, part.number, part.range.clone()).await;
                next = finish_part(&owned, &part, sent);
            }
        });
    }
}

/// Starts the early upload if the file is long enough, and otherwise sends the parts that are complete. Does not
/// wait for the store.
pub(crate) fn send_early(draft: &Draft) {
    let Some(owned) = draft.shared_ref() else {
        return;
    };
    if !draft.state().begins_early_upload() {
        let parts = draft.state().next_parts();
        return start_parts(&owned, parts);
    }
    let start = UploadStart {
        draft: owned,
        outcome: UploadState::None,
    };
    draft.service.cluster.tasks.start(async move {
        // The whole guard has to move into the task.
        let mut start = start;
        let started = start_early_upload(&start.draft).await;
        start.outcome = started.unwrap_or_else(|error| {
            tracing::debug!(
                path = start.draft.path(),
                %error,
                "the early upload could not be started; the file is sent when it is closed"
            );
            UploadState::Failed
        });
    });
}

/// Starts the upload, without sending a part yet.
async fn start_early_upload(draft: &Draft) -> Result<UploadState, ClientError> {
    let Some(path) = draft.path() else {
        return Ok(UploadState::None);
    };
    let target = draft
        .service
        .cluster
        .writable_target("write", &path)
        .await?;
    let attributes = draft.attributes_to_send(&target).await?;
    let upload = target.ufs.upload(&target.below, &attributes).await?;
    draft.note(NoteLine::Upload(upload.id().to_owned())).await;
    let Target {
        below, abilities, ..
    } = target;
    let sending = EarlyUpload {
        upload: Arc::from(upload),
        attributes,
        below,
        cut: PartLayout::for_unknown_size(&abilities.parts),
        parts: BTreeMap::new(),
        next: draft.state().first_early_part(),
        is_whole: false,
        failure: None,
        is_second_try: false,
        tasks: draft.service.cluster.tasks.clone(),
        _buffers: draft.service.staging.buffers.begin_upload(),
        has_ended: false,
    };
    Ok(UploadState::Running(Box::new(sending)))
}

/// Sends the rest of the file in the background, up to its last part, if the early upload can become the file
/// `below` of `size` bytes. Called for a flush, during which nothing is written.
pub(crate) fn send_last_parts(draft: &Draft, below: &str, size: u64) {
    let Some(owned) = draft.shared_ref() else {
        return;
    };
    let parts = {
        let mut state = draft.state();
        if let Some(sending) = state.upload.running_mut() {
            sending.is_whole = sending.can_become(below, size);
            sending.failure = None;
        }
        state.next_parts()
    };
    start_parts(&owned, parts);
}

/// Waits for memory, and sends the part `number`, which is `range` of the file.
pub(crate) async fn send_part(
    draft: &Draft,
    upload: &dyn Upload,
    number: u32,
    range: Range<u64>,
) -> Result<(), ClientError> {
    let _memory = draft
        .service
        .staging
        .memory_to_send(range.end - range.start)
        .await;
    let data = draft.read_part(range.clone()).await?;
    Ok(upload.part(number, range.start, data).await?)
}

/// Records the state of the part `number` while the upload is being completed.
pub(crate) fn record_part(draft: &Draft, number: u32, fate: PartState) {
    if let Some(sending) = draft.state().upload.running_mut() {
        sending.parts.insert(number, fate);
    }
}

/// Records whether `part` was sent, and wakes callers that wait for parts. Returns the next part to send.
fn finish_part(
    draft: &Draft,
    part: &PartToSend,
    sent: Result<(), ClientError>,
) -> Option<PartToSend> {
    if let Err(error) = &sent {
        tracing::debug!(path = draft.path(), number = part.number, %error, "a part was not sent");
    }
    let next = {
        let mut state = draft.state();
        // The upload may have been aborted meanwhile, and another one begun.
        if let Some(sending) = state.upload.running_mut()
            && Arc::ptr_eq(&sending.upload, &part.upload)
            && let Some(fate) = sending.parts.get_mut(&part.number)
        {
            *fate = match sent {
                Ok(()) => PartState::Sent,
                Err(_) => PartState::Failed,
            };
            // Other failed parts are sent again when the file is flushed.
            let failure = sent.err().filter(|_| part.is_awaited);
            sending.failure = sending.failure.take().or(failure);
        }
        // Under the same lock, so that a flush never finds no part in flight before the last one was sent.
        state.next_part()
    };
    draft.ended.notify_waiters();
    next
}

/// Waits until `done` returns a value for the state, which is checked whenever a part has ended.
pub(crate) async fn wait_until<T>(
    draft: &Draft,
    mut done: impl FnMut(&mut DraftState) -> Option<T>,
) -> T {
    loop {
        // It is registered before the check: a part that ends in between wakes only those who wait already.
        let ended = draft.ended.notified();
        tokio::pin!(ended);
        ended.as_mut().enable();
        if let Some(found) = done(&mut draft.state()) {
            return found;
        }
        ended.await;
    }
}
