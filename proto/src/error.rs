//! Error kinds: what the caller should do about a failure.

use std::error::Error;
use std::fmt;

use serde::{Deserialize, Serialize};

crate::named_enum! {
    /// A kind of failure, named after what the caller should do. Every public error type of every
    /// package returns one from `kind()`; no code decides by the text of a message.
    ///
    /// `wire/status.rs` maps the kinds to codes of gRPC and QUIC, `errno.rs` of the FUSE adapter to
    /// errno, and `error.rs` of the gateway to codes of S3. No other place may map them.
    // The names are values of metric labels, by which dashboards and alerts select.
    #[derive(Serialize, Deserialize)]
    pub enum ErrorKind {
        /// The object does not exist: give up.
        NotFound = "not_found",
        /// The call or the configuration is wrong: correct it.
        Invalid = "invalid",
        /// This side never supports the operation: do not retry.
        Unsupported = "unsupported",
        /// The caller lacks a permission, or the mount is read-only: get the permission.
        Denied = "denied",
        /// The epoch or version is outdated: refresh it and retry once. If the object changed, reopen it.
        Stale = "stale",
        /// A queue or quota is full: back off, or use the next replica or the UFS.
        Busy = "busy",
        /// The other side cannot be reached: use the next replica, then the UFS.
        Unavailable = "unavailable",
        /// The deadline passed: act as for `Unavailable` if time is left.
        Timeout = "timeout",
        /// A checksum did not match: drop the copy and fetch the data again.
        Corrupt = "corrupt",
        /// An invariant is broken: report a bug.
        Internal = "internal",
    }
}

impl ErrorKind {
    /// Reports whether the same call to the same side may succeed a moment later.
    pub const fn is_transient(self) -> bool {
        match self {
            Self::Busy | Self::Unavailable | Self::Timeout => true,
            Self::NotFound
            | Self::Invalid
            | Self::Unsupported
            | Self::Denied
            | Self::Stale
            | Self::Corrupt
            | Self::Internal => false,
        }
    }

    /// Reports whether another source (a replica or the UFS) may succeed where this one failed.
    pub const fn try_next_source(self) -> bool {
        match self {
            Self::Busy | Self::Unavailable | Self::Timeout | Self::Corrupt | Self::Internal => true,
            Self::NotFound | Self::Invalid | Self::Unsupported | Self::Denied | Self::Stale => {
                false
            }
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotFound => "not found",
            other => other.name(),
        })
    }
}

/// Returns the message of `error` and those of its causes, joined by `: `. A cause that the text already quotes is
/// left out.
pub fn error_chain(error: &dyn Error) -> String {
    append_causes(error.to_string(), error)
}

/// Appends the messages of the causes of `error` to `text`, as [`error_chain`] does.
pub(crate) fn append_causes(mut text: String, error: &dyn Error) -> String {
    let mut source = error.source();
    while let Some(cause) = source {
        let message = cause.to_string();
        if !text.contains(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_the_displayed_text_in_one_word() {
        for kind in ErrorKind::ALL {
            assert_eq!(kind.name(), kind.to_string().replace(' ', "_"));
        }
    }

    #[test]
    fn a_cause_that_the_message_before_it_quotes_is_left_out() {
        #[derive(Debug, thiserror::Error)]
        #[error("{text}")]
        struct Layer {
            text: &'static str,
            source: Option<Box<Self>>,
        }
        let layer = |text, source| Layer { text, source };
        let inner = layer("no route", None);
        let quoting = layer("no route to 10.0.0.1", Some(Box::new(inner)));
        let outer = layer("join failed", Some(Box::new(quoting)));
        assert_eq!(error_chain(&outer), "join failed: no route to 10.0.0.1");
    }
}
