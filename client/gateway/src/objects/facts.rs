//! Facts about objects, in the form that S3's responses have.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hyper::header::HeaderValue;
use millpond_client::Attr;
use millpond_proto::{FileId, FileVersion};
use millpond_ufs::Metadata;
use millpond_ufs::digest::{ContentDigest, etag_of_id};
use millpond_ufs::object_call::{ObjectInfo, STORAGE_CLASS};
use s3s::dto::{ETag, Timestamp};

/// Size, ETag and time of an object. Small, since listings hold one for each key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObjectFacts {
    /// Length in bytes.
    pub(crate) size: u64,
    /// `None` if the store's listing does not tell the version of the object.
    tag: Option<ObjectTag>,
    /// `None` if the store keeps no time.
    pub(crate) modified: Option<SystemTime>,
    /// `None` for the standard storage class.
    class: Option<Box<str>>,
}

/// The source of an ETag.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ObjectTag {
    /// The ETag of the store or the digest, with its quotes.
    Store(Arc<str>),
    /// The identity of the content, for stores without ETags.
    Content(FileId),
    /// The object is empty and marks a directory.
    Marker,
}

/// The ETag that S3 gives to empty objects: the MD5 of no bytes.
const EMPTY: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// The `Content-Type` of objects whose name tells none, as in S3.
const UNKNOWN_TYPE: &str = "binary/octet-stream";

/// The latest time that responses can contain, in seconds since 1970: the end of the year 9999.
const LATEST: u64 = 253_402_300_799;

impl ObjectFacts {
    /// Returns the facts about the file with the attributes `attr`.
    pub(crate) fn of_file(attr: &Attr) -> Self {
        let tag = match (&attr.version, attr.file_id) {
            (Some(FileVersion::ETag(tag)), _) => Some(ObjectTag::Store(Arc::clone(tag))),
            (_, Some(id)) => Some(ObjectTag::Content(id)),
            (_, None) => None,
        };
        Self {
            size: attr.size,
            tag,
            modified: attr.mtime,
            class: None,
        }
    }

    /// Returns the facts about an object as its store describes it.
    pub(crate) fn of_stored(metadata: &Metadata) -> Self {
        let tag = match &metadata.version {
            Some(FileVersion::ETag(tag)) => Some(ObjectTag::Store(Arc::clone(tag))),
            _ => metadata.is_directory().then_some(ObjectTag::Marker),
        };
        Self {
            size: metadata.size,
            tag,
            modified: metadata.mtime,
            class: None,
        }
    }

    /// Returns the facts about the directory marker with the description `info`.
    pub(crate) fn of_stored_marker(info: &ObjectInfo) -> Self {
        Self {
            size: ContentDigest::of(&info.headers)
                .unwrap_or_default()
                .marker_content
                .len() as u64,
            // Programs expect a time for each object.
            modified: Some(info.metadata.mtime.unwrap_or(SystemTime::UNIX_EPOCH)),
            ..Self::of_marker()
        }
        .with_info(info)
    }

    /// Adds the storage class from the object's description, and the ETag of its digest.
    pub(crate) fn with_info(mut self, info: &ObjectInfo) -> Self {
        self.class = info
            .headers
            .standard
            .get(STORAGE_CLASS)
            .map(|class| class.as_str().into());
        match ContentDigest::etag_in(&info.headers, self.size) {
            Some(etag) => self.with_etag(etag),
            None => self,
        }
    }

    /// Replaces the ETag by `etag`, which has no quotes.
    pub(crate) fn with_etag(self, etag: &str) -> Self {
        Self {
            tag: Some(ObjectTag::Store(["\"", etag, "\""].concat().into())),
            ..self
        }
    }

    /// Returns the storage class, in one of the S3 library's types for it.
    pub(crate) fn class<T: From<String>>(&self) -> T {
        self.class
            .as_deref()
            .unwrap_or("STANDARD")
            .to_owned()
            .into()
    }

    /// Returns the ETag as the value of a header.
    pub(crate) fn etag_header(&self) -> Option<HeaderValue> {
        match self.tag.as_ref()? {
            ObjectTag::Store(tag) if tag.starts_with('"') => HeaderValue::from_str(tag).ok(),
            _ => self.etag()?.to_http_header().ok(),
        }
    }

    /// Returns the ETag without quotes; empty if there is none.
    pub(crate) fn etag_text(&self) -> String {
        self.etag()
            .map(|etag| etag.value().to_owned())
            .unwrap_or_default()
    }

    /// Returns the facts about the empty object that marks a directory, without a time.
    pub(crate) const fn of_marker() -> Self {
        Self {
            size: 0,
            tag: Some(ObjectTag::Marker),
            modified: None,
            class: None,
        }
    }

    /// Returns the ETag.
    pub(crate) fn etag(&self) -> Option<ETag> {
        Some(match self.tag.as_ref()? {
            ObjectTag::Store(tag) => match ETag::parse_http_header(tag.as_bytes()) {
                Ok(tag) => tag,
                // A store without quotes around its ETags.
                Err(_) => ETag::Strong(tag.trim_matches('"').to_owned()),
            },
            ObjectTag::Content(id) => ETag::Strong(etag_of_id(*id)),
            ObjectTag::Marker => ETag::Strong(EMPTY.to_owned()),
        })
    }

    /// Returns the time of the last change in whole seconds, as S3 has it.
    pub(crate) fn modified(&self) -> Option<Timestamp> {
        self.modified_second().map(Into::into)
    }

    /// Returns the second of the last change, within the years that HTTP can express.
    pub(crate) fn modified_second(&self) -> Option<SystemTime> {
        let since = self.modified?.duration_since(SystemTime::UNIX_EPOCH);
        let seconds = since.map_or(0, |since| since.as_secs()).min(LATEST);
        Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
    }

    /// Returns the size in the signed type of S3's responses.
    pub(crate) fn length(&self) -> i64 {
        length(self.size)
    }
}

/// Returns a number of bytes in the signed type of S3's responses.
pub(crate) fn length(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns the `Content-Type` of the object `key`, by the extension of its name.
// For objects whose store keeps no type. New objects get theirs by the same rule.
pub(crate) fn content_type(key: &str) -> &'static str {
    mime_guess::from_path(key)
        .first_raw()
        .unwrap_or(UNKNOWN_TYPE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(tag: ObjectTag, modified: SystemTime) -> ObjectFacts {
        ObjectFacts {
            size: 1,
            tag: Some(tag),
            modified: Some(modified),
            class: None,
        }
    }

    #[test]
    fn the_etag_is_that_of_the_store() {
        let etag = |text: &str| {
            let tag = ObjectTag::Store(text.into());
            facts(tag, SystemTime::UNIX_EPOCH).etag().unwrap()
        };
        assert_eq!(etag("\"0a-2\""), ETag::Strong("0a-2".to_owned()));
        assert_eq!(etag("W/\"x\""), ETag::Weak("x".to_owned()));
        assert_eq!(etag("0x8D (1)"), ETag::Strong("0x8D (1)".to_owned()));
        let content = ObjectTag::Content(FileId([1; 16]));
        let etag = facts(content, SystemTime::UNIX_EPOCH).etag().unwrap();
        assert_eq!(etag.value(), format!("{}-1", "01".repeat(16)));
    }

    #[test]
    fn times_are_whole_seconds_that_a_response_can_contain() {
        let modified = |time| facts(ObjectTag::Marker, time).modified();
        let epoch = SystemTime::UNIX_EPOCH;
        let second = Duration::from_secs(1);
        assert_eq!(
            modified(epoch + second * 3 / 2),
            Some((epoch + second).into())
        );
        assert_eq!(modified(epoch - second), Some(epoch.into()));
        let latest = epoch + Duration::from_secs(LATEST);
        assert_eq!(modified(latest + second), Some(latest.into()));
    }

    #[test]
    fn the_content_type_follows_from_the_name() {
        assert_eq!(content_type("a/b.json"), "application/json");
        assert_eq!(content_type("a/b"), UNKNOWN_TYPE);
    }
}
