//! The conditions under which S3 answers a request: `If-Match` and its kin.

use hyper::HeaderMap;
use hyper::header::{IF_MATCH, IF_NONE_MATCH};
use millpond_client::{Attr, ClientError, Condition, FileSystem};
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use s3s::dto::{ETagCondition, Timestamp};
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::error::{is_missing, not_implemented, read_error, s3_error};
use crate::objects::facts::ObjectFacts;
use crate::objects::headers::validators;
use crate::objects::lookup;

/// The conditions of a read. Those that are `None` were not sent.
#[derive(Debug, Default)]
pub(crate) struct ReadConditions {
    pub(crate) if_match: Option<ETagCondition>,
    pub(crate) if_none_match: Option<ETagCondition>,
    pub(crate) if_modified_since: Option<Timestamp>,
    pub(crate) if_unmodified_since: Option<Timestamp>,
}

/// Returns the conditions on the object that a request copies.
macro_rules! copy_conditions {
    ($input:ident) => {
        $crate::objects::conditions::ReadConditions {
            if_match: $input.copy_source_if_match,
            if_none_match: $input.copy_source_if_none_match,
            if_modified_since: $input.copy_source_if_modified_since,
            if_unmodified_since: $input.copy_source_if_unmodified_since,
        }
    };
}

pub(crate) use copy_conditions;

impl ReadConditions {
    /// Reports whether there is no condition.
    pub(crate) const fn is_empty(&self) -> bool {
        self.if_match.is_none()
            && self.if_none_match.is_none()
            && self.if_modified_since.is_none()
            && self.if_unmodified_since.is_none()
    }

    /// Checks the conditions for an object, in the order of RFC 9110, section 13.2.2: a condition on the ETag replaces
    /// the one on the time.
    ///
    /// # Errors
    /// `PreconditionFailed` (412), `NotModified` (304).
    pub(crate) fn check(&self, object: &ObjectFacts) -> S3Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        let (etag, modified) = (object.etag(), object.modified());
        let is_same = |condition: &ETagCondition| match condition {
            ETagCondition::Any => true,
            ETagCondition::ETag(other) => etag
                .as_ref()
                .is_some_and(|etag| lists(other.value(), etag.value())),
        };
        // Without a time, a condition on it has no effect.
        let is_later = |since: &Timestamp| modified.as_ref().map(|modified| modified > since);
        let is_expected = match (&self.if_match, &self.if_unmodified_since) {
            (Some(condition), _) => is_same(condition),
            (None, Some(since)) => is_later(since) != Some(true),
            (None, None) => true,
        };
        if !is_expected {
            return Err(precondition_failed());
        }
        let is_known = match (&self.if_none_match, &self.if_modified_since) {
            (Some(condition), _) => is_same(condition),
            (None, Some(since)) => is_later(since) == Some(false),
            (None, None) => false,
        };
        match is_known {
            true => Err(not_modified(object)),
            false => Ok(()),
        }
    }
}

/// Returns the ETag that the file with `attr` had before write-back shipped it, if `list` has that.
pub(crate) async fn former_etag(
    fs: &FileSystem,
    path: &str,
    attr: &Attr,
    list: &str,
) -> Option<String> {
    let former = ObjectFacts::of_file(&fs.former_attr(path, attr).await?);
    Some(former.etag_text()).filter(|etag| lists(list, etag))
}

/// Reports whether `etag` is among the ETags in `list`, weak or strong.
// The S3 library takes a list for one ETag, and removes only its outer quotes.
fn lists(list: &str, etag: &str) -> bool {
    let mut listed = list.split(',');
    list == etag || listed.any(|one| one.trim().trim_start_matches("W/").trim_matches('"') == etag)
}

/// Returns the answer 304, which tells caches the version that they have.
fn not_modified(object: &ObjectFacts) -> S3Error {
    let mut error = S3Error::new(S3ErrorCode::NotModified);
    error.set_headers(validators(object));
    error
}

/// The condition of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WriteCondition {
    None,
    /// There must be no object.
    Absent,
    /// The object must have this ETag, which has no quotes. `*` stands for any.
    Matches(String),
    /// There must be no object with this ETag.
    Differs(String),
}

impl WriteCondition {
    /// Reads `If-Match` and `If-None-Match`.
    pub(crate) fn from_headers(headers: &HeaderMap) -> S3Result<Self> {
        let text = |name| {
            headers
                .get(name)
                .map(|value| String::from_utf8_lossy(value.as_bytes()))
        };
        match (text(IF_MATCH), text(IF_NONE_MATCH)) {
            (None, None) => Ok(Self::None),
            (None, Some(any)) if any == "*" => Ok(Self::Absent),
            (None, Some(etag)) => Ok(Self::Differs(etag.trim_matches('"').to_owned())),
            (Some(etag), None) => Ok(Self::Matches(etag.trim_matches('"').to_owned())),
            _ => Err(not_implemented(
                "writes with both If-Match and If-None-Match",
            )),
        }
    }

    /// Returns the condition that the store checks when it writes the file at `path`.
    ///
    /// # Errors
    /// `PreconditionFailed` or `NoSuchKey` if the file has another ETag now.
    pub(crate) async fn for_store(&self, fs: &FileSystem, path: &str) -> S3Result<Condition> {
        let (etag, must_match) = match self {
            Self::None => return Ok(Condition::Any),
            Self::Absent => return Ok(Condition::Absent),
            Self::Matches(etag) => (etag, true),
            Self::Differs(etag) => (etag, false),
        };
        // The client may know of a later version than the caches do.
        fs.refresh(path, false).await.map_err(read_error)?;
        let (attr, info) = match lookup::describe_file(fs, path).await {
            Err(error) if !must_match && is_missing(&error) => return Ok(Condition::Absent),
            found => found.map_err(read_error)?,
        };
        let is_same = etag == "*"
            || lists(
                etag,
                &ObjectFacts::of_file(&attr).with_info(&info).etag_text(),
            )
            || former_etag(fs, path, &attr, etag).await.is_some();
        attr.metadata
            .version
            .filter(|_| is_same == must_match)
            .map(Condition::Version)
            .ok_or_else(precondition_failed)
    }

    /// Returns the answer for a write under this condition that failed with `error`.
    pub(crate) fn explain(&self, error: ClientError) -> S3Error {
        match self {
            Self::Absent | Self::Differs(_) if error.refusal() == Some(Refusal::Exists) => {
                precondition_failed()
            }
            Self::Matches(_) | Self::Differs(_) if error.kind() == ErrorKind::Stale => {
                precondition_failed()
            }
            _ => s3_error(error),
        }
    }
}

/// The conditions of a delete. Those that are `None` were not sent.
#[derive(Debug)]
pub(crate) struct DeleteCondition {
    /// Without quotes. `*` stands for any.
    pub(crate) etag: Option<String>,
    pub(crate) modified: Option<Timestamp>,
    pub(crate) size: Option<i64>,
}

impl DeleteCondition {
    /// Reports whether every object meets the conditions.
    pub(crate) fn holds_for_all(&self) -> bool {
        self.etag.as_deref().is_none_or(|etag| etag == "*")
            && self.modified.is_none()
            && self.size.is_none()
    }

    /// Returns the version of the file at `path`, or `None` if there is no file.
    ///
    /// # Errors
    /// `PreconditionFailed` if it does not meet the conditions.
    pub(crate) async fn version(
        &self,
        fs: &FileSystem,
        path: &str,
    ) -> S3Result<Option<FileVersion>> {
        fs.refresh(path, false).await.map_err(read_error)?;
        let (attr, info) = match lookup::describe_file(fs, path).await {
            Err(error) if is_missing(&error) => return Ok(None),
            found => found.map_err(read_error)?,
        };
        let facts = ObjectFacts::of_file(&attr).with_info(&info);
        let holds = match &self.etag {
            Some(etag) if etag != "*" && !lists(etag, &facts.etag_text()) => {
                former_etag(fs, path, &attr, etag).await.is_some()
            }
            _ => true,
        } && self.size.is_none_or(|size| size == facts.length())
            && (self.modified.is_none() || self.modified == facts.modified());
        let version = attr.metadata.version.filter(|_| holds);
        version.map(Some).ok_or_else(precondition_failed)
    }
}

/// Returns the answer 412.
pub(crate) fn precondition_failed() -> S3Error {
    S3Error::with_message(
        S3ErrorCode::PreconditionFailed,
        "A condition of the request does not hold.",
    )
}

#[cfg(test)]
mod tests {
    use s3s::dto::ETag;

    use super::*;

    /// Returns the status with which a read of an empty object, whose store keeps no time, is refused; 200 if not.
    fn status(conditions: ReadConditions) -> u16 {
        match conditions.check(&ObjectFacts::of_marker()) {
            Ok(()) => 200,
            Err(error) => error.status_code().unwrap().as_u16(),
        }
    }

    #[test]
    fn a_condition_on_the_etag_decides_alone() {
        let etag = ObjectFacts::of_marker().etag().unwrap();
        let same = || Some(ETagCondition::ETag(etag.clone()));
        let other = || Some(ETagCondition::ETag(ETag::Strong("x".to_owned())));
        for (if_match, if_none_match, expected) in [
            (same(), None, 200),
            (Some(ETagCondition::Any), None, 200),
            (other(), None, 412),
            (None, same(), 304),
            (None, other(), 200),
            (same(), same(), 304),
            (other(), same(), 412),
        ] {
            let conditions = ReadConditions {
                if_match,
                if_none_match,
                if_modified_since: Some(Timestamp::default()),
                if_unmodified_since: Some(Timestamp::default()),
            };
            let text = format!("{conditions:?}");
            assert_eq!(status(conditions), expected, "{text}");
        }
    }

    #[test]
    fn a_condition_on_an_unknown_time_has_no_effect() {
        let conditions = ReadConditions {
            if_modified_since: Some(Timestamp::default()),
            if_unmodified_since: Some(Timestamp::default()),
            ..ReadConditions::default()
        };
        assert_eq!(status(conditions), 200);
    }
}
