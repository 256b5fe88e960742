//! Uploads a new file while it is being written: each part is sent as soon as the writer is past it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use millpond_ufs::{Attributes, Upload};

use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::tasks::Tasks;

use super::commit::abort;
use super::draft::{Draft, DraftState};
use super::note::NoteLine;
use super::part_buffers::BufferUser;
use super::parts::PartLayout;
use super::staged::Staged;

/// Parts of one file that are uploaded at a time.
// One connection to S3 carries about 85 MB/s, so these fill a link of 10 Gbit/s.
pub const PARALLEL_PARTS: usize = 16;

/// An upload of a file that is still being written. Dropping it aborts the upload, unless it has
/// [ended](Self::mark_ended).
// What was sent stays staged until room runs short. So a program can read its own writes, rewrite a header, and repeat
// a failed upload without bytes that the store cannot return yet.
#[derive(Debug)]
pub(super) struct EarlyUpload {
    pub(super) upload: Arc<dyn Upload>,
    /// The attributes with which the upload began.
    pub(super) attributes: Attributes,
    /// The path below the mount for which it began.
    pub(super) below: String,
    pub(super) cut: PartLayout,
    /// The state of each part that was started.
    pub(super) parts: BTreeMap<u32, PartState>,
    /// Number of the first part that was not started.
    pub(super) next: u32,
    /// True while the file is being flushed. Its last part, which may be shorter, is then complete too.
    pub(super) is_whole: bool,
    /// The first failure of a part that was started by the present flush.
    pub(super) failure: Option<ClientError>,
    /// True if an attempt to complete the upload failed, so that parts from `next` on may have been sent too.
    pub(super) is_second_try: bool,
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
pub(super) enum PartState {
    InFlight,
    Sent,
    /// It failed, but the store may still receive it.
    Failed,
}

impl EarlyUpload {
    /// Reports whether any part is in flight.
    pub(super) fn has_parts_in_flight(&self) -> bool {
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
    pub(super) fn can_become(&self, below: &str, size: u64) -> bool {
        self.below == below && size > self.cut.part(0).end && size <= self.cut.end()
    }

    /// Returns the numbers of the parts that overlap `range`.
    pub(super) fn overlapping(&self, range: &Range<u64>) -> Vec<u32> {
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
    pub(super) fn mark_ended(&mut self) {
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
struct UploadStart(Arc<Draft>);

impl Drop for UploadStart {
    fn drop(&mut self) {
        self.0.state().is_upload_starting = false;
        self.0.ended.notify_waiters();
    }
}

impl DraftState {
    /// Reports whether an early upload has to begin, because the file is long enough now. Then marks it as starting.
    fn begins_early_upload(&mut self) -> bool {
        let is_idle = self.sending.is_none() && !self.is_upload_starting;
        let first = PartLayout::for_unknown_size(&self.rules).part(0);
        let begins = is_idle && self.may_send_early() && self.content.prefix() > first.end;
        self.is_upload_starting |= begins;
        begins
    }

    /// Returns the layout of the early upload if a write at `offset` appends to a file that needs one.
    pub(super) fn layout_for_append(&self, offset: u64) -> Option<PartLayout> {
        let cut = PartLayout::for_unknown_size(&self.rules);
        let appends = offset == self.content.size() && offset == self.content.prefix();
        (appends && self.may_send_early() && offset >= cut.part(0).end).then_some(cut)
    }

    /// Marks the next part as in flight, and returns it, if it is complete and may be sent now.
    fn next_part(&mut self) -> Option<PartToSend> {
        if !self.may_send_early() || !matches!(self.staged, Staged::File(_)) {
            return None;
        }
        let (prefix, size) = (self.content.prefix(), self.content.size());
        let sending = self.sending.as_mut()?;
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

impl Draft {
    /// Starts the early upload if the file is long enough, and otherwise sends the parts that are complete. Does not
    /// wait for the store.
    pub(super) fn send_early(&self) {
        let Some(draft) = self.shared_ref() else {
            return;
        };
        if !self.state().begins_early_upload() {
            return self.send_parts();
        }
        let start = UploadStart(draft);
        self.service.cluster.tasks.start(async move {
            let draft = &start.0;
            if let Err(error) = draft.start_early_upload().await {
                tracing::debug!(
                    path = draft.path(),
                    %error,
                    "the early upload could not be started; the file is sent when it is closed"
                );
                draft.state().early_upload_failed = true;
            }
            draft.send_parts();
        });
    }

    /// Starts the upload, without sending a part yet.
    async fn start_early_upload(&self) -> Result<(), ClientError> {
        let Some(path) = self.path() else {
            return Ok(());
        };
        let target = self.service.cluster.writable_target("write", &path).await?;
        let attributes = self.attributes_to_send(&target).await?;
        let upload = target.ufs.upload(&target.below, &attributes).await?;
        self.note(NoteLine::Upload(upload.id().to_owned())).await;
        let Target {
            below, abilities, ..
        } = target;
        let sending = EarlyUpload {
            upload: Arc::from(upload),
            attributes,
            below,
            cut: PartLayout::for_unknown_size(&abilities.parts),
            parts: BTreeMap::new(),
            next: 0,
            is_whole: false,
            failure: None,
            is_second_try: false,
            tasks: self.service.cluster.tasks.clone(),
            _buffers: self.service.staging.buffers.begin_upload(),
            has_ended: false,
        };
        let mut state = self.state();
        // The file may have lost its name meanwhile, or got a base version.
        if state.may_send_early() {
            state.sending = Some(sending);
        }
        Ok(())
    }

    /// Starts to send the parts that are complete, [`PARALLEL_PARTS`] at a time. Each that ends starts the next.
    fn send_parts(&self) {
        let Some(draft) = self.shared_ref() else {
            return;
        };
        loop {
            let Some(part) = self.state().next_part() else {
                return;
            };
            let draft = Arc::clone(&draft);
            self.service.cluster.tasks.start(async move {
                let mut next = Some(part);
                while let Some(part) = next {
                    let sent = draft.send_part(&*part.upload, part.number, part.range.clone());
                    let sent = sent.await;
                    next = draft.finish_part(&part, sent);
                }
            });
        }
    }

    /// Sends the rest of the file in the background, up to its last part, if the early upload can become the file
    /// `below` of `size` bytes. Called for a flush, during which nothing is written.
    pub(super) fn send_last_parts(&self, below: &str, size: u64) {
        if let Some(sending) = &mut self.state().sending {
            sending.is_whole = sending.can_become(below, size);
            sending.failure = None;
        }
        self.send_parts();
    }

    /// Waits for memory, and sends the part `number`, which is `range` of the file.
    pub(super) async fn send_part(
        &self,
        upload: &dyn Upload,
        number: u32,
        range: Range<u64>,
    ) -> Result<(), ClientError> {
        let _memory = self
            .service
            .staging
            .memory_to_send(range.end - range.start)
            .await;
        let data = self.read_part(range.clone()).await?;
        Ok(upload.part(number, range.start, data).await?)
    }

    /// Records the state of the part `number` while the upload is being completed.
    pub(super) fn record_part(&self, number: u32, fate: PartState) {
        if let Some(sending) = &mut self.state().sending {
            sending.parts.insert(number, fate);
        }
    }

    /// Records whether `part` was sent, and wakes callers that wait for parts. Returns the next part to send.
    fn finish_part(&self, part: &PartToSend, sent: Result<(), ClientError>) -> Option<PartToSend> {
        if let Err(error) = &sent {
            tracing::debug!(path = self.path(), number = part.number, %error, "a part was not sent");
        }
        let next = {
            let mut state = self.state();
            // The upload may have been aborted meanwhile, and another one begun.
            if let Some(sending) = &mut state.sending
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
        self.ended.notify_waiters();
        next
    }

    /// Waits until `done` returns a value for the state, which is checked whenever a part has ended.
    pub(super) async fn wait_until<T>(
        &self,
        mut done: impl FnMut(&mut DraftState) -> Option<T>,
    ) -> T {
        loop {
            // It is registered before the check: a part that ends in between wakes only those who wait already.
            let ended = self.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if let Some(found) = done(&mut self.state()) {
                return found;
            }
            ended.await;
        }
    }
}
