//! A handle that may write.

use std::ops::Deref;
use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_proto::compiled_once;

use crate::error::ClientError;

use super::draft::Draft;
use super::draft::life::{Event, WriterDeath};

/// A file that is open for writing.
///
/// [`close`](Self::close) sends the changes that were not sent yet. If the last handle of a file is dropped without it,
/// they are sent in the background, and failures are only logged. After [`leave_open`](Self::leave_open) nothing is
/// sent.
#[derive(Debug)]
pub struct Writer {
    draft: Arc<Draft>,
}

impl Writer {
    /// Returns a new handle on `draft`.
    pub(crate) fn of(draft: Arc<Draft>) -> Self {
        draft.add_writer();
        Self { draft }
    }

    /// Returns the draft, for callers that only read it.
    pub fn draft(&self) -> &Arc<Draft> {
        &self.draft
    }

    /// Opens another handle on `draft`.
    pub fn reopen(draft: &Arc<Draft>) -> Self {
        Self::of(Arc::clone(draft))
    }

    /// Reports whether other handles may write the file.
    pub fn is_shared(&self) -> bool {
        self.draft.life().handles() > 1
    }

    /// Records that the program will not close this handle, because its mount is stopped. When the last handle is
    /// dropped, the written bytes stay in the staging directory for the next mount, unless they were flushed or are a log.
    pub fn leave_open(&self) {
        self.draft.note_left_open();
    }

    /// Makes the file a log, until its last handle is dropped. It is then also sent every
    /// [`log_interval`](crate::ClientConfig::log_interval), and when its writer dies or its client shuts down.
    pub fn make_log(&self) {
        self.draft.make_log();
    }

    /// Discards the changes that were not sent yet, for all handles. The store keeps its version.
    pub fn discard(self) {
        self.draft.discard();
    }

    /// Closes the handle of a program that gives up because of an error. A log is sent, and other changes are discarded.
    #[compiled_once]
    pub async fn abort(self) {
        if let Err(error) = self.draft.handle(Event::Aborted).await {
            tracing::debug!(path = self.draft.path(), %error, "a file was closed without being sent");
        }
    }

    /// Sends the changes of a program that was killed, unless they are a [replacement](Draft::is_replacement) and no
    /// log. That stays in the draft if another program can finish it, and is otherwise moved to the
    /// [unsent files](crate::ChangeService::unsent).
    ///
    /// # Errors
    /// The errors of [`flush`](Draft::flush).
    pub fn abandon(&self, death: WriterDeath) -> BoxFuture<'_, Result<(), ClientError>> {
        self.draft.handle(Event::Killed(death))
    }

    /// Sends the changes as [`close`](Self::close) does, and keeps the handle.
    ///
    /// # Errors
    /// The errors of [`flush`](Draft::flush).
    pub fn finish(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        self.draft.handle(Event::Close)
    }

    /// Sends the changes that were not sent yet. The handle is closed even if that fails. After a failed write, a
    /// [replacement](Draft::is_replacement) or a private file is discarded.
    ///
    /// # Errors
    /// The errors of [`flush`](Draft::flush).
    #[compiled_once]
    pub async fn close(self) -> Result<(), ClientError> {
        let flushed = self.finish().await;
        if let Err(error) = &flushed {
            tracing::debug!(path = self.draft.path(), %error, "a file was closed without being sent");
        }
        flushed
    }
}

impl Deref for Writer {
    type Target = Draft;

    fn deref(&self) -> &Draft {
        &self.draft
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.draft.remove_writer();
    }
}
