//! Divides the memory for fills among the callers, so that one with a slow link holds up no other.
//!
//! A block counts against that memory until its replies have memory of their own. While it is
//! short, callers take turns. One that [lags](Reply::is_lagging) gets none of its second half, and
//! its waiting replies give up their blocks if another fill needs the room.
//!
//! Replies wait for their own memory while they hold that of fills, so none may wait the other way
//! round. One whose block was evicted while it waited gives its memory back, unless it can fill at once.

use std::time::Duration;

use millpond_net::block_server::Reply;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{sleep, timeout};

use super::{NodeService, RequestRefusal};
use crate::fill::{FillJob, JoinedFill};

/// Pause between two looks whether a lagging caller may start a fill.
const LAGGING_PAUSE: Duration = Duration::from_millis(10);

impl NodeService {
    /// Joins the fill of `job` for `reply`, or starts it when the caller has its turn.
    pub(super) async fn join_fill(
        &self,
        job: FillJob,
        reply: &Reply,
    ) -> Result<JoinedFill, RequestRefusal> {
        let needs_memory = || !self.fills.is_filling_or_cached(&job.block);
        let turn = self.wait_for_turn(reply, job.block_len(), needs_memory);
        let turn = turn.await?;
        let joined = self.fills.join(job)?;
        if let JoinedFill::Filling(reader) = &joined
            && reader.lacks_memory()
        {
            reply.release_memory();
            reader.wait_for_memory().await;
        }
        drop(turn);
        Ok(joined)
    }

    /// Waits until the caller of `reply` may ask for `len` bytes of the memory for fills, or
    /// `needs_memory` turns false. Hold the returned turn until the memory is reserved.
    pub(super) async fn wait_for_turn(
        &self,
        reply: &Reply,
        len: u32,
        needs_memory: impl Fn() -> bool,
    ) -> Result<Option<OwnedMutexGuard<()>>, RequestRefusal> {
        let can_send = !reply.is_lagging() || reply.has_memory();
        if can_send && self.fills.has_memory(len) || !needs_memory() {
            return Ok(None);
        }
        reply.release_memory();
        let turn = reply.turn();
        let waiting = async {
            let turn = turn.await;
            while reply.is_lagging() && !self.fills.is_half_free(0) && needs_memory() {
                sleep(LAGGING_PAUSE).await;
            }
            turn
        };
        let turn = timeout(self.fills.patience(), waiting).await;
        turn.map(Some).map_err(|_| RequestRefusal::out_of_memory())
    }

    /// Waits for the memory of a reply that holds memory for fills meanwhile, which slows the fills
    /// to the pace of the link. Returns `false` if the reply has to give that up.
    pub(super) async fn reserve_reply(
        &self,
        reply: &mut Reply,
        len: u32,
    ) -> Result<bool, RequestRefusal> {
        let reserved = reply.reserve_unless_stuck(len, || self.fills.lacks_memory());
        reserved.await.map_err(|_| RequestRefusal::out_of_memory())
    }
}
