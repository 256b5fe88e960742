//! Names the store option that a program lacks, once for each kind of call.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use millpond_ufs::AttributeChange;

const REMEDY: &str = "For a working directory, set the store option shared=true; for links and \
                      modes alone, posix_attributes=full";

/// Remembers which hints were logged.
#[derive(Debug, Default)]
pub(crate) struct OptionHints {
    has_logged_link: AtomicBool,
    has_logged_mode: AtomicBool,
}

impl OptionHints {
    /// Logs the first symbolic link that a store cannot keep.
    pub(crate) fn note_refused_link(&self, path: &str) {
        if !self.has_logged_link.swap(true, Relaxed) {
            tracing::warn!(
                path,
                "refused a symbolic link, because the store keeps none. {REMEDY}"
            );
        }
    }

    /// Logs the first `change` of a mode that a store cannot keep.
    pub(crate) fn note_ignored(&self, path: &str, change: &AttributeChange) {
        if change.mode.is_some() && !self.has_logged_mode.swap(true, Relaxed) {
            tracing::warn!(
                path,
                "ignored a chmod, because the store keeps no modes. {REMEDY}"
            );
        }
    }
}
