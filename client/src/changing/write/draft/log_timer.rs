//! Sends logs regularly while they are open.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Draft;
use super::life::Event;

/// Most bytes of one log that are uploaded in an interval, on average.
const UPLOADED_PER_INTERVAL: u64 = 32 << 20;

/// The same for a store that copies the unchanged bytes itself.
const COPIED_PER_INTERVAL: u64 = 1 << 30;

/// Least ratio of a pause to the upload before it. Writes wait for an upload, so they lose a tenth of the time at most.
const PAUSE_PER_UPLOAD_TIME: u32 = 10;

/// Longest interval for the files of a volume.
const PATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Starts to send the log `draft`, until the result is dropped. Returns `None` if the client sends no open logs.
pub(super) fn start(draft: &Arc<Draft>) -> Option<DropGuard> {
    let cluster = &draft.service.cluster;
    let interval = Some(cluster.config.log_interval).filter(|it| !it.is_zero())?;
    let (stop, draft) = (CancellationToken::new(), Arc::downgrade(draft));
    let guard = stop.clone().drop_guard();
    cluster.tasks.start(async move {
        let patches = draft.upgrade().is_some_and(|draft| draft.inode().is_some());
        let interval = if patches {
            interval.min(PATCH_INTERVAL)
        } else {
            interval
        };
        let (mut pause, mut last_part) = (interval, None);
        while stop.run_until_cancelled(sleep(pause)).await.is_some() {
            let Some(draft) = draft.upgrade() else { return };
            // A flush would stop a writer whose parts are being sent anyway.
            let part = draft
                .state()
                .upload
                .running()
                .map(|upload| upload.next_number());
            let is_streaming = patches && part > std::mem::replace(&mut last_part, part);
            pause = match draft.is_changed() && !is_streaming && draft.belongs_to_path() {
                true => send(&draft, interval).await,
                false => interval,
            };
        }
    });
    Some(guard)
}

/// Sends the log, and returns the pause before the next time.
async fn send(draft: &Draft, interval: Duration) -> Duration {
    let began = Instant::now();
    if let Err(error) = draft.handle(Event::LogIsDue).await {
        tracing::warn!(
            path = draft.path(),
            error = &error as &dyn std::error::Error,
            "an open log could not be sent; this is tried again"
        );
    }
    let copies = draft.state().upload.abilities().copy_parts;
    let rewritten = if draft.inode().is_some() {
        0
    } else {
        draft.size()
    };
    pause_after(interval, rewritten, copies, began.elapsed())
}

/// Returns the pause after an upload of a log of `size` bytes that `took` so long. `copies` says that the store copies
/// unchanged bytes.
fn pause_after(interval: Duration, size: u64, copies: bool, took: Duration) -> Duration {
    // Stores take only whole objects. With a fixed pause, the cost of a log would grow with the square of its length.
    let per_interval = if copies {
        COPIED_PER_INTERVAL
    } else {
        UPLOADED_PER_INTERVAL
    };
    let intervals = u32::try_from(size.div_ceil(per_interval).max(1)).unwrap_or(u32::MAX);
    interval
        .saturating_mul(intervals)
        .max(took * PAUSE_PER_UPLOAD_TIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_logs_and_slow_stores_get_longer_pauses() {
        let pause = |size, copies, took| {
            pause_after(
                Duration::from_secs(30),
                size,
                copies,
                Duration::from_secs(took),
            )
            .as_secs()
        };
        assert_eq!(
            [
                pause(0, false, 0),
                pause(32 << 20, false, 3),
                pause(1 << 30, true, 1)
            ],
            [30; 3]
        );
        assert_eq!(
            [pause(1 << 30, false, 20), pause(4 << 30, true, 1)],
            [960, 120]
        );
        assert_eq!(pause(100, true, 30), 300);
    }
}
