//! Checks the size of a file before it is extended.

use std::ops::Range;

use futures::future::BoxFuture;
use millpond_proto::Refusal;

use crate::changing::write::content::ByteSource;
use crate::error::ClientError;

use super::Draft;

/// Longest file in bytes.
// Offsets are signed in the system's calls.
const LONGEST: u64 = i64::MAX as u64;

/// Number of unwritten bytes that is always allowed, however small the staging directory is.
const LEAST_HOLES: u64 = 1 << 30;

impl Draft {
    /// Checks that the file may extend to `end`, and returns `end`. Bytes between the present end and `written` will be
    /// a hole.
    ///
    /// # Errors
    /// Refused as `TooLarge`.
    pub(crate) fn checked_end(
        &self,
        action: &'static str,
        written: u64,
        end: Option<u64>,
    ) -> Result<u64, ClientError> {
        // A store without holes is sent zeros for unwritten bytes, and callers should not wait for that without limit.
        let (longest, holes) = {
            let state = self.state();
            let content = &state.content;
            let holes = match state.keeps_holes() || written <= content.size() {
                true => 0,
                false => content.holes_up_to(written),
            };
            (state.abilities.parts.object.min(LONGEST), holes)
        };
        let Some(end) = end.filter(|end| *end <= longest) else {
            return Err(self.refusal_error(action, Refusal::TooLarge));
        };
        let most = self.service.staging.limit().max(LEAST_HOLES);
        if holes > most {
            tracing::warn!(
                path = self.path(),
                holes,
                most,
                "this store keeps no holes, so unwritten bytes are sent as zeros; they may not exceed --staging-size"
            );
            return Err(self.refusal_error(action, Refusal::TooLarge));
        }
        Ok(end)
    }

    /// Checks that the store has room for `range`. With `extends` the file is extended to its end.
    ///
    /// # Errors
    /// Refused as `NoSpace` if the store has no room for it, and the errors of [`truncate`](Self::truncate).
    pub fn allocate(
        &self,
        range: Range<u64>,
        extends: bool,
    ) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            let _lock = self.lock().await;
            self.checked_end("fallocate", 0, Some(range.end))?;
            let needed = {
                let content = &self.state().content;
                let there = content.plan(range.clone()).into_iter();
                let there = there.filter(|stretch| stretch.from != ByteSource::Zeros);
                let there: u64 = there.map(|it| it.range.end - it.range.start).sum();
                (range.end - range.start).saturating_sub(there)
            };
            if let Some(path) = self.path() {
                let target = self
                    .service
                    .cluster
                    .writable_target("fallocate", &path)
                    .await?;
                let space = target.ufs.space().await?;
                if space.is_some_and(|space| needed > space.free) {
                    return Err(self.refusal_error("fallocate", Refusal::NoSpace));
                }
            }
            match extends {
                true => self.extend_locked(range.end).await,
                false => Ok(()),
            }
        })
    }
}
