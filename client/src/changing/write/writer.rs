//! A handle that may write.

use std::ops::Deref;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::error::ClientError;

use super::draft::Draft;
use super::recovery::rescue;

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

    #[doc(hidden)]
    pub fn again(draft: &Arc<Draft>) -> Self {
        Self::reopen(draft)
    }

    /// Reports whether other handles may write the file.
    pub fn is_shared(&self) -> bool {
        self.draft.state().writers > 1
    }

    /// Records that the program will not close this handle, because its mount or the program itself is stopped while it
    /// writes. When the handle is dropped, the written bytes stay in the staging directory for the next mount, unless
    /// another handle sends them.
    pub fn leave_open(&self) {
        self.draft.state().left_open = true;
    }

    /// Reports whether [`leave_open`](Self::leave_open) was called on a handle of this file.
    pub fn is_left_open(&self) -> bool {
        self.draft.state().left_open
    }

    /// Discards the changes that were not sent yet, for all handles. The store keeps its version.
    pub fn discard(self) {
        if let Some(path) = self.draft.path() {
            self.draft.service.drafts.forget(&path, &self.draft);
            // Without a name the draft is never sent, not even when this handle is dropped.
            self.draft.set_path(None);
        }
    }

    /// Sends the changes that were not sent yet. The handle is closed even if that fails.
    ///
    /// # Errors
    /// The errors of [`flush`](Draft::flush).
    pub fn close(self) -> BoxFuture<'static, Result<(), ClientError>> {
        Box::pin(async move {
            let flushed = self.draft.flush().await;
            if let Err(error) = &flushed {
                tracing::debug!(path = self.draft.path(), %error, "a file was closed without being sent");
            }
            flushed
        })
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
        let (is_last, is_left_open) = {
            let mut state = self.draft.state();
            // A handle that was left open counts as open forever.
            state.writers -= usize::from(!state.left_open);
            (state.writers == 0, state.left_open)
        };
        if !is_last && !is_left_open {
            return;
        }
        let draft = Arc::clone(&self.draft);
        if !draft.is_changed() {
            if is_last {
                draft.release_staged();
            }
            return;
        }
        let service = Arc::clone(&draft.service);
        service.cluster.tasks.start(async move {
            match is_left_open {
                true => draft.leave_in_staging().await,
                false => rescue::send_or_keep(draft).await,
            }
        });
    }
}
