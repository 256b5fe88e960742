//! Errors of stores: the failed operation, its cause and the remedy.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::{ErrorKind, Refusal};
use serde::{Deserialize, Serialize};

/// Beginning of the cause of every call that failed for lack of credentials.
// A text, because only kind and texts of an error reach a client through a cache node.
pub(crate) const NO_CREDENTIALS: &str = "no credentials are available";

/// Ends the cause of a failed repetition. As text, it also reaches the clients of a cache node.
const AFTER_LOST_ANSWER: &str = ", after an attempt whose outcome is unknown";

/// A failed operation on a store: the operation, the URI, the cause, the time spent on retries, and
/// the remedy. The text never has a secret.
// Every caller that waits for one fill gets the error, so clones have to be cheap.
#[derive(Debug, Clone)]
pub struct UfsError(Arc<ErrorDetail>);

/// The fields of a [`UfsError`], behind one pointer.
#[derive(Debug, Clone)]
struct ErrorDetail {
    kind: ErrorKind,
    refusal: Option<Refusal>,
    op: UfsOp,
    uri: String,
    cause: String,
    tried: Option<Duration>,
    /// True if the call waited for a limit of this process, and was never sent.
    is_unsent: bool,
    /// True if no call to this store can succeed, whatever its path.
    concerns_whole_store: bool,
    /// True if the store has refused only this path, and is not meant to serve every one.
    concerns_one_path: bool,
    hint: Option<String>,
    source: Option<CauseLink>,
}

millpond_proto::label_enum! {
    /// An operation on a store, as errors name it and metrics count it.
    #[derive(Serialize, Deserialize)]
    pub enum UfsOp {
        /// Parsing of the URI and the options, and creation of the driver.
        Open = "open",
        /// [`Ufs::stat`](crate::Ufs::stat).
        Stat = "stat",
        /// [`Ufs::list`](crate::Ufs::list).
        List = "list",
        /// [`Ufs::read`](crate::Ufs::read).
        Read = "read",
        /// [`Ufs::read_link`](crate::Ufs::read_link).
        ReadLink = "read_link",
        /// [`Ufs::put`](crate::Ufs::put).
        Put = "put",
        /// [`Ufs::upload`](crate::Ufs::upload), and each part of one.
        Upload = "upload",
        /// [`Ufs::copy`](crate::Ufs::copy).
        Copy = "copy",
        /// [`Ufs::rename`](crate::Ufs::rename).
        Rename = "rename",
        /// [`Ufs::remove`](crate::Ufs::remove).
        Remove = "remove",
        /// [`Ufs::create_dir`](crate::Ufs::create_dir).
        CreateDir = "create_dir",
        /// [`Ufs::remove_dir`](crate::Ufs::remove_dir).
        RemoveDir = "remove_dir",
        /// [`Ufs::symlink`](crate::Ufs::symlink) and [`Ufs::hard_link`](crate::Ufs::hard_link).
        Link = "link",
        /// [`Ufs::make_special`](crate::Ufs::make_special).
        MakeSpecial = "make_special",
        /// [`Ufs::attributes`](crate::Ufs::attributes).
        GetAttributes = "get_attributes",
        /// [`Ufs::set_attributes`](crate::Ufs::set_attributes).
        SetAttributes = "set_attributes",
        /// [`Ufs::sync`](crate::Ufs::sync).
        Sync = "sync",
    }
}

impl UfsOp {
    /// Reports whether the operation can change the store.
    pub const fn changes(self) -> bool {
        match self {
            Self::Open
            | Self::Stat
            | Self::List
            | Self::Read
            | Self::ReadLink
            | Self::GetAttributes
            | Self::Sync => false,
            Self::Put
            | Self::Upload
            | Self::Copy
            | Self::Rename
            | Self::Remove
            | Self::CreateDir
            | Self::RemoveDir
            | Self::Link
            | Self::MakeSpecial
            | Self::SetAttributes => true,
        }
    }
}

impl UfsError {
    /// Creates an error of `kind` for `op` on `uri`. `cause` is in lower case, without a full stop,
    /// and free of secrets.
    pub fn new(
        kind: ErrorKind,
        op: UfsOp,
        uri: impl Into<String>,
        cause: impl Into<String>,
    ) -> Self {
        Self(Arc::new(ErrorDetail {
            kind,
            refusal: None,
            op,
            uri: uri.into(),
            cause: cause.into(),
            tried: None,
            is_unsent: false,
            concerns_whole_store: false,
            concerns_one_path: false,
            hint: None,
            source: None,
        }))
    }

    /// Creates the error of a change that is refused for the reason `refusal`; the other arguments
    /// are those of [`new`](Self::new).
    pub fn refused(
        refusal: Refusal,
        op: UfsOp,
        uri: impl Into<String>,
        cause: impl Into<String>,
    ) -> Self {
        Self::new(refusal.kind(), op, uri, cause).with_refusal(Some(refusal))
    }

    /// Sets the reason for which a change was refused, which must fit the kind.
    pub(crate) fn with_refusal(self, refusal: Option<Refusal>) -> Self {
        self.edit(|detail| detail.refusal = refusal)
    }

    /// Adds the remedy, which messages show after the cause.
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        self.edit(|detail| detail.hint = Some(hint.into()))
    }

    /// Adds the time that was spent on the operation, retries included.
    pub fn with_tried(self, tried: Duration) -> Self {
        self.edit(|detail| detail.tried = Some(tried))
    }

    /// Adds the texts of the underlying errors, outermost first and free of secrets.
    // Kept as text because the errors of foreign libraries print URLs and headers.
    pub fn with_source(self, chain: Vec<String>) -> Self {
        let source = chain.into_iter().rev().fold(None, |inner, text| {
            Some(CauseLink {
                text,
                inner: inner.map(Box::new),
            })
        });
        self.edit(|detail| detail.source = source)
    }

    /// Returns the kind, which tells callers what to do next.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Reports whether the store could not be reached, or only said that it is broken. Throttling
    /// and refusals are answers, and missing credentials say nothing about the store.
    pub fn is_unanswered(&self) -> bool {
        let is_silence = matches!(self.0.kind, ErrorKind::Unavailable | ErrorKind::Timeout);
        self.0.is_unsent || (is_silence && !self.0.cause.starts_with(NO_CREDENTIALS))
    }

    /// Marks the error as that of a repetition, if an earlier attempt is `maybe_done`.
    pub(crate) fn after_attempt(self, maybe_done: bool) -> Self {
        match maybe_done && !self.follows_lost_answer() {
            true => self.edit(|detail| detail.cause.push_str(AFTER_LOST_ANSWER)),
            false => self,
        }
    }

    /// Reports whether a write may have been refused because an earlier attempt of it took place.
    pub fn follows_lost_answer(&self) -> bool {
        self.0.cause.contains(AFTER_LOST_ANSWER)
    }

    /// Marks the error as that of a call which waited for a limit of this process in vain.
    pub(crate) fn unsent(self) -> Self {
        self.edit(|detail| detail.is_unsent = true)
    }

    /// Reports whether the call waited for a limit of this process, and was never sent.
    pub(crate) fn is_unsent(&self) -> bool {
        self.0.is_unsent
    }

    /// Marks the error as one that every call to the store gets, as when its bucket is gone.
    pub(crate) fn of_whole_store(self) -> Self {
        self.edit(|detail| detail.concerns_whole_store = true)
    }

    /// Marks the error as the refusal of a path that says nothing against the store or the mount.
    pub(crate) fn of_one_path(self) -> Self {
        self.edit(|detail| detail.concerns_one_path = true)
    }

    /// Reports whether the error was [marked so](Self::of_one_path).
    pub(crate) fn concerns_one_path(&self) -> bool {
        self.0.concerns_one_path
    }

    /// Reports whether the store cannot be used at all: it does not open, its bucket is gone, or it
    /// knows no such credentials.
    pub(crate) fn concerns_whole_store(&self) -> bool {
        self.0.concerns_whole_store || self.0.op == UfsOp::Open
    }

    /// Returns the reason for which a change was refused, or `None` for other failures.
    pub fn refusal(&self) -> Option<Refusal> {
        self.0.refusal
    }

    /// Returns the operation that failed.
    pub fn op(&self) -> UfsOp {
        self.0.op
    }

    /// Returns the URI on which the operation failed.
    pub fn uri(&self) -> &str {
        &self.0.uri
    }

    /// Returns the remedy, if one is known.
    pub fn hint(&self) -> Option<&str> {
        self.0.hint.as_deref()
    }

    /// Returns the cause alone, without the operation and the URI.
    pub(crate) fn cause(&self) -> &str {
        &self.0.cause
    }

    /// Returns a copy of the error after `change`.
    fn edit(mut self, change: impl FnOnce(&mut ErrorDetail)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }
}

impl fmt::Display for UfsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ErrorDetail {
            op,
            uri,
            cause,
            tried,
            hint,
            ..
        } = &*self.0;
        write!(f, "cannot {op} {uri}: {cause}")?;
        if let Some(tried) = tried {
            write!(f, " (tried for {:.1} s)", tried.as_secs_f64())?;
        }
        if let Some(hint) = hint {
            write!(f, "; {hint}")?;
        }
        Ok(())
    }
}

impl Error for UfsError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source.as_ref().map(|s| s as &(dyn Error + 'static))
    }
}

/// Returns the value of a call, or `None` if it has failed with `NotFound`.
///
/// # Errors
/// The other errors of the call.
pub fn if_found<T>(result: Result<T, UfsError>) -> Result<Option<T>, UfsError> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The text of one underlying error, free of secrets, with the next one below it.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{text}")]
struct CauseLink {
    text: String,
    #[source]
    inner: Option<Box<Self>>,
}

impl fmt::Display for UfsOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ReadLink => "read the link",
            Self::Put => "write",
            Self::CreateDir => "create the directory",
            Self::RemoveDir => "remove the directory",
            Self::Link => "create the link",
            Self::MakeSpecial => "create the special file",
            Self::GetAttributes => "read the attributes of",
            Self::SetAttributes => "set the attributes of",
            // The names of the others are verbs.
            _ => self.name(),
        })
    }
}

/// Returns the texts of `error` and of its sources, outermost first. `scrub` removes secrets from
/// each.
// Many libraries repeat the text of the source in their own, so repetitions are left out.
pub(crate) fn chain(error: &dyn Error, scrub: impl Fn(&str) -> String) -> Vec<String> {
    let mut texts: Vec<String> = Vec::new();
    let mut next = Some(error);
    while let Some(error) = next {
        let text = scrub(&error.to_string());
        if !texts.last().is_some_and(|last| last.contains(&text)) {
            texts.push(text);
        }
        next = error.source();
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_operation_uri_cause_duration_and_remedy() {
        let error = UfsError::new(
            ErrorKind::Unavailable,
            UfsOp::Stat,
            "s3://bucket/key",
            "no answer",
        )
        .with_tried(Duration::from_millis(10_240))
        .with_hint("check endpoint");
        assert_eq!(
            error.to_string(),
            "cannot stat s3://bucket/key: no answer (tried for 10.2 s); check endpoint"
        );
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }

    #[test]
    fn sources_come_outermost_first() {
        let error = UfsError::new(ErrorKind::Internal, UfsOp::Read, "u", "c")
            .with_source(vec!["outer".into(), "inner".into()]);
        let outer = error.source().expect("first link");
        assert_eq!(outer.to_string(), "outer");
        assert_eq!(outer.source().expect("second link").to_string(), "inner");
    }
}
