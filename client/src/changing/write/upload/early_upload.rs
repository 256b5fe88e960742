//! The upload of a new file that is still being written: each part is sent as soon as the writer is
//! past it. Its draft reports the events, and sends the parts that are returned.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use millpond_ufs::parts::{PartLayout, UploadPart, abort};
use millpond_ufs::window::TransferWindow;
use millpond_ufs::{Attributes, Condition, Upload};

use crate::changing::ChangeService;
use crate::changing::write::content_map::ContentMap;
use crate::changing::write::staging::part_buffers::BufferUser;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::tasks::Tasks;

use super::plan::Requests;
use super::{holes, parts_in};

/// An upload of a file that is still being written. Dropping it aborts the upload, unless it was
/// [completed](Self::mark_completed).
// What was sent stays staged until room runs short. So a program can read its own writes, rewrite a header, and repeat
// a failed upload without bytes that the store cannot return yet.
#[derive(Debug)]
pub(crate) struct EarlyUpload {
    pub(super) upload: Arc<dyn Upload>,
    /// The attributes with which the upload began.
    attributes: Attributes,
    /// True if it would check a condition only just before its end, unlike a new upload.
    misses_conditions: bool,
    /// The path below the mount for which it began.
    below: String,
    window: Arc<TransferWindow>,
    pub(super) cut: PartLayout,
    /// The state of each part that was started.
    pub(super) parts: BTreeMap<u32, PartState>,
    /// Number of the first part that was not started.
    pub(super) next: u32,
    /// True while the file is being flushed. Its last part, which may be shorter, is then complete too.
    is_whole: bool,
    /// The first failure of a part that was started by the present flush.
    failure: Option<ClientError>,
    /// True if an attempt to complete the upload failed, so that parts from `next` on may have been sent too.
    pub(super) is_second_try: bool,
    tasks: Tasks,
    _buffers: BufferUser,
    has_ended: bool,
}

/// A part that was started, and is to be sent.
#[derive(Debug)]
pub(crate) struct PartToSend {
    pub(crate) upload: Arc<dyn Upload>,
    pub(crate) window: Arc<TransferWindow>,
    pub(crate) number: u32,
    pub(crate) range: Range<u64>,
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

/// The effect that a change of the file has on its early upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Continue,
    /// The change has to wait for a part in flight.
    Wait,
    /// The upload cannot become the changed file.
    Abort,
}

impl EarlyUpload {
    /// Returns the state of `upload`, which has just begun. Its first part has the number `next`.
    pub(crate) fn new(
        service: &ChangeService,
        upload: Box<dyn Upload>,
        target: Target,
        attributes: Attributes,
        next: u32,
        is_conditional: bool,
    ) -> Self {
        // Only Google has to know of a condition from the beginning. Write-back checks it itself.
        let must_know =
            target.ufs.uri().starts_with("gs:") && !service.cluster.writes_back(target.mount);
        Self {
            misses_conditions: must_know && !is_conditional,
            upload: Arc::from(upload),
            attributes,
            cut: PartLayout::for_unknown_size(&target.abilities.parts),
            below: target.below,
            window: target.window,
            parts: BTreeMap::new(),
            next,
            is_whole: false,
            failure: None,
            is_second_try: false,
            tasks: service.cluster.tasks.clone(),
            _buffers: service.staging.buffers.begin_upload(),
            has_ended: false,
        }
    }

    /// Returns the number of the first part that was not started.
    pub(crate) const fn next_number(&self) -> u32 {
        self.next
    }

    /// Reports whether any part is in flight.
    pub(crate) fn has_parts_in_flight(&self) -> bool {
        self.parts.values().any(|part| *part == PartState::InFlight)
    }

    /// Returns the ranges of the parts that the store has.
    pub(crate) fn sent_ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let is_sent = |(_, part): &(&u32, &PartState)| **part == PartState::Sent;
        let sent = self.parts.iter().filter(is_sent);
        sent.map(|(number, _)| self.cut.part(*number))
    }

    /// Marks the next part as in flight, and returns it, if it is complete and may be sent now.
    pub(crate) fn start_part(&mut self, content: &ContentMap) -> Option<PartToSend> {
        let (number, prefix) = (self.next, content.prefix());
        let mut range = self.cut.part(number);
        let is_complete = match self.is_whole {
            true => {
                range.end = range.end.min(content.size());
                !range.is_empty() && prefix >= range.end
            }
            false => prefix > range.end,
        };
        if !is_complete || !self.cut.allows(number) || self.failure.is_some() {
            return None;
        }
        let newest = self.parts.values().rev();
        let mut in_flight = newest.filter(|part| **part == PartState::InFlight);
        if in_flight.nth(parts_in(self.window.width()) - 1).is_some() {
            return None;
        }
        self.next += 1;
        self.parts.insert(number, PartState::InFlight);
        Some(PartToSend {
            upload: Arc::clone(&self.upload),
            window: Arc::clone(&self.window),
            number,
            range,
            is_awaited: self.is_whole,
        })
    }

    /// Records whether `part` was sent.
    pub(crate) fn end_part(&mut self, part: &PartToSend, sent: Result<(), ClientError>) {
        // Its upload may have been aborted meanwhile, and this one begun.
        if Arc::ptr_eq(&self.upload, &part.upload)
            && let Some(state) = self.parts.get_mut(&part.number)
        {
            *state = match sent {
                Ok(()) => PartState::Sent,
                Err(_) => PartState::Failed,
            };
            // Other failed parts are sent again when the file is flushed.
            let failure = sent.err().filter(|_| part.is_awaited);
            self.failure = self.failure.take().or(failure);
        }
    }

    /// Records the state of the part `number` while the upload is being completed.
    pub(crate) fn record_part(&mut self, number: u32, state: PartState) {
        self.parts.insert(number, state);
    }

    /// Prepares a change of `range`: parts that overlap it will be sent again.
    pub(crate) fn before_change(&mut self, range: &Range<u64>) -> Effect {
        // Most writes lie beyond all parts, so the search begins with the newest one.
        let newest = self.parts.iter().rev();
        let (numbers, states): (Vec<u32>, Vec<PartState>) = newest
            .take_while(|(number, _)| range.start < self.cut.part(**number).end)
            .filter(|(number, _)| self.cut.part(**number).start < range.end)
            .map(|(number, state)| (*number, *state))
            .unzip();
        // A part in flight arrives with its old bytes. Only after that is it certain that the
        // repeated part replaces it.
        if states.contains(&PartState::InFlight) {
            return Effect::Wait;
        }
        // A failed part could still arrive, and replace the one that is sent again.
        if states.contains(&PartState::Failed) {
            return Effect::Abort;
        }
        for number in numbers {
            self.parts.remove(&number);
        }
        self.is_whole = false;
        Effect::Continue
    }

    /// Returns the effect of a cut to `size`.
    pub(crate) fn before_cut(&self, size: u64) -> Effect {
        let last = self.parts.keys().next_back();
        if last.is_none_or(|last| self.cut.part(*last).end <= size) {
            Effect::Continue
        } else if self.has_parts_in_flight() {
            Effect::Wait
        } else {
            Effect::Abort
        }
    }

    /// Records that a flush begins, which makes a file of `size` bytes at `below`. Without `below`
    /// it is a patch, which goes to its inode whichever path the upload began with.
    pub(crate) fn begin_flush(&mut self, below: Option<&str>, size: u64) {
        self.is_whole = below.is_none_or(|below| below == self.below)
            && size > self.cut.part(0).end
            && size <= self.cut.end();
        self.failure = None;
    }

    /// Reports whether the upload can become the file of the present flush.
    pub(crate) const fn fits_flush(&self) -> bool {
        self.is_whole
    }

    /// Reports whether the upload can check `condition` as well as a new one could.
    pub(crate) fn fits_condition(&self, condition: &Condition) -> bool {
        *condition == Condition::Any || !self.misses_conditions
    }

    /// Returns the requests that complete the upload. No part may be in flight.
    pub(crate) fn plan_rest(&mut self, content: &ContentMap, keeps_holes: bool) -> Requests {
        let missing = match keeps_holes {
            true => holes::missing_parts(self, content),
            false => (0..)
                .zip(self.cut.parts(content.size()))
                .filter(|(number, _)| self.parts.get(number) != Some(&PartState::Sent))
                .collect(),
        };
        self.is_second_try = true;
        let to_send = |(number, range)| {
            let copied = false;
            (number, UploadPart { range, copied })
        };
        Requests::Rest {
            upload: Arc::clone(&self.upload),
            parts: missing.into_iter().map(to_send).collect(),
            failure: self.failure.take(),
        }
    }

    /// Records that the upload has become a file. Returns the attributes with which it began.
    pub(crate) fn mark_completed(&mut self) -> Attributes {
        self.has_ended = true;
        std::mem::take(&mut self.attributes)
    }

    /// Aborts the upload, and waits for the store.
    pub(crate) async fn abort(mut self: Box<Self>) {
        self.has_ended = true;
        abort(&*self.upload, &self.below).await;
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
