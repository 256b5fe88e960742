//! Changes of a file whose early upload is in progress.

use std::ops::Range;

use millpond_proto::Refusal;

use crate::changing::write::upload::early_upload::Effect;
use crate::error::ClientError;

use super::{Draft, DraftState};

impl DraftState {
    /// Prepares a change of `range`: parts that overlap it will be sent again. Returns `false` if bytes of it were sent
    /// and released, and `None` if a part in flight has to be waited for.
    pub(super) fn free_parts(&mut self, range: &Range<u64>) -> Option<bool> {
        if self.content.is_released(range) {
            return Some(false);
        }
        // A write beyond the end of the file also changes the bytes before it, to zeros.
        let range = range.start.min(self.content.size())..range.end;
        let effect = self.upload.running_mut().map(|it| it.before_change(&range));
        self.accept(effect, true)
    }

    /// Does the same as [`free_parts`](Self::free_parts) for a cut to `size`.
    fn free_parts_beyond(&mut self, size: u64) -> Option<bool> {
        let effect = self.upload.running().map(|it| it.before_cut(size));
        self.accept(effect, size > 0)
    }

    /// Applies the `effect` of a change to the early upload, and answers as
    /// [`free_parts`](Self::free_parts) does. `keeps_bytes` says that the change leaves bytes.
    fn accept(&mut self, effect: Option<Effect>, keeps_bytes: bool) -> Option<bool> {
        match effect {
            Some(Effect::Wait) => return None,
            // Released bytes exist only in the upload.
            Some(Effect::Abort) if keeps_bytes && self.content.has_released() => {
                return Some(false);
            }
            Some(Effect::Abort) => self.upload.abort(),
            Some(Effect::Continue) | None => {}
        }
        Some(true)
    }
}

impl Draft {
    /// Prepares a change of `range`: parts that overlap it will be sent again. Must be called
    /// before the change.
    ///
    /// # Errors
    /// Refused as `NoSpace` if that needs bytes which were sent and released.
    pub(super) async fn prepare_change(&self, range: &Range<u64>) -> Result<(), ClientError> {
        self.check_free(self.wait_until(|state| state.free_parts(range)).await)
    }

    /// Prepares a cut to `size`: abandons the upload if parts beyond it were sent.
    pub(super) async fn prepare_cut(&self, size: u64) -> Result<(), ClientError> {
        self.check_free(self.wait_until(|state| state.free_parts_beyond(size)).await)
    }

    /// Fails for a change that needs released bytes, and logs the cause.
    fn check_free(&self, is_free: bool) -> Result<(), ClientError> {
        if is_free {
            return Ok(());
        }
        tracing::warn!(
            path = self.path(),
            limit = self.service.staging.limit(),
            "cannot change bytes that were uploaded and removed to stay within --staging-size; close the file first, or raise the limit"
        );
        Err(self.refusal_error("change", Refusal::NoSpace))
    }
}
