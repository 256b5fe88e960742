//! Ends drafts when their mount ends.
//!
//! A file that is still open for writing may be incomplete, so it is not sent. Its bytes stay in the staging directory,
//! where the next mount finds them as after a crash.

use std::time::Duration;

use tokio::time::timeout;

use crate::error::ClientError;

use super::draft::Draft;
use super::drafts::Drafts;
use super::recovery::rescue;
use super::staging::staged::Staged;
use super::upload::commit::abort;
use super::upload::early_upload::UploadState;

/// Longest wait for a store to abort an upload. If it takes longer, the next mount tries again.
const ABORT_TIME: Duration = Duration::from_secs(2);

impl Drafts {
    /// Ends all drafts within about `limit`: sends files that were closed, and leaves those that are open in the
    /// staging directory.
    pub(crate) async fn shut_down(&self, limit: Duration) {
        self.set_ending();
        let drafts = self.in_tree("/").into_iter();
        let ends = drafts.map(|(path, draft)| async move {
            if timeout(limit, draft.send_or_leave()).await.is_ok() {
                return;
            }
            let late = ClientError::Timeout {
                action: "sending",
                path: path.into(),
                after: limit,
            };
            match draft.is_recoverable() {
                true => tracing::error!(
                    path = draft.path(),
                    error = &late as &dyn std::error::Error,
                    "a file that was being closed is not in its store yet; the next mount with this \
                     staging directory sends it"
                ),
                false => rescue::keep_unsent(draft, &late).await,
            }
        });
        futures::future::join_all(ends).await;
    }
}

impl Draft {
    /// Sends the file if all handles were closed, and otherwise leaves it in the staging directory.
    async fn send_or_leave(&self) {
        // If every handle was closed, a background task is sending the file.
        let is_closed = self.state().writers == 0;
        match is_closed && self.is_changed() {
            true => rescue::send_or_keep(self).await,
            false => self.leave_in_staging().await,
        }
    }

    /// Leaves the written bytes in the staging directory, and sends nothing. Waits for a `close` or `fsync` in
    /// progress. A later one still sends the file.
    pub(crate) async fn leave_in_staging(&self) {
        let _lock = self.lock().await;
        let Some(path) = self.path().filter(|_| self.is_changed()) else {
            return;
        };
        // A write that still comes must not begin another upload, which the end of the mount would cut off.
        let upload = std::mem::replace(&mut self.state().upload, UploadState::Failed);
        if let UploadState::Running(mut sending) = upload {
            sending.mark_ended();
            let _ = timeout(ABORT_TIME, abort(&*sending.upload, &path)).await;
        }
        let (is_in_memory, is_written) = {
            let state = self.state();
            let is_in_memory = matches!(state.staged, Staged::Memory { .. });
            (is_in_memory, state.content.has_written())
        };
        if is_in_memory && !is_written {
            // The file was only created or cut, so there are no bytes to lose.
            return;
        }
        let staged = self.staged_file().await;
        if std::mem::replace(&mut self.state().is_reported, true) {
            return;
        }
        match staged {
            Ok(_) if self.is_recoverable() => tracing::warn!(
                path,
                "the mount ends while this file is open for writing: its store keeps the version that \
                 it has; what was written since is in the staging directory, and the next mount names it"
            ),
            Ok(_) => tracing::error!(
                path,
                "what was written is lost: the mount ends while this file is open for writing, and \
                 there is no --staging-dir to keep it in"
            ),
            Err(error) => tracing::error!(
                path,
                error = &error as &dyn std::error::Error,
                "what was written is lost: the mount ends while this file is open for writing, and it \
                 cannot be kept in the staging directory"
            ),
        }
    }
}
